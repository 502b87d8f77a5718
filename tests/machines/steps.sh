# shellcheck shell=bash disable=SC2016,SC2154
# The steps of tests/machines/run, in order. Each starts from what the previous ones left. Machine 1 is server and node.

# shellcheck disable=SC2034 # read by tests/machines/run
STEPS=(
    prepare_the_first_machine
    bad_input_is_refused_with_the_next_step
    install_survives_an_interruption
    a_second_install_changes_nothing
    the_readme_example_runs
    a_network_policy_denies
    memory_limits_kill
    a_host_port_survives_a_flushed_ruleset
    nfs_and_apparmor_work
    manifests_and_images_are_loaded
    a_clean_reboot_lets_pods_finish
    a_power_cut_loses_nothing
    a_second_machine_joins
    the_api_address_is_held
    keys_rotate
    uninstall_leaves_nothing
)

# fails_with PATTERN COMMAND...
fails_with() {
    local output
    if output=$("${@:2}" 2>&1); then echo "succeeded: $output" && return 1; fi
    echo "$output"
    grep -qE -- "$1" <<< "$output"
}
# prints PATTERN COMMAND...
prints() {
    local output
    output=$("${@:2}") && echo "$output" && grep -qE -- "$1" <<< "$output"
}
field() { kubectl get "$1" -o "jsonpath={$2}"; }
pods_ready() { eventually 600 kubectl wait --for=condition=Ready --timeout=20s "$@"; }
fetch_from() { kubectl exec "$1" -- wget -T 10 -qO- "$2"; }
apply() { kubectl apply -f tests/machines/pods.yaml -l "step=$1"; }

# What pintle could leave behind, without counters and lifetimes.
inventory() {
    on "$1" 'ip -br link | cut -d " " -f 1; ip -br -4 address; ip route; ip rule; ip netns; nft list tables
        iptables-save | grep -i pintle; findmnt -rno TARGET | grep -E "pintle|kubelet|netns|containerd/"
        ctr -n k8s.io containers list -q; pgrep -c containerd-shim
        find /sys/fs/cgroup /run/systemd/system* -maxdepth 1 -name "kubepods*"; find /run /dev/shm -maxdepth 1 -name "pintle*"
        find /etc/cni/net.d /var/log/pods /var/log/containers /var/lib/kubelet -mindepth 1 2> /dev/null; true' | sort
}

prepare() {
    boot "$1"
    if [ "$variant" = kubeadm ]; then
        on "$1" 'set -e; systemctl stop containerd; cp /share/containerd2/bin/* /usr/bin/; cp /share/containerd2/sbin/* /usr/sbin/
            containerd config default | sed "s/SystemdCgroup = false/SystemdCgroup = true/" > /etc/containerd/config.toml
            grep -q "SystemdCgroup = true" /etc/containerd/config.toml
            mkdir -p /opt/cni; ln -s /usr/lib/cni /opt/cni/bin; systemctl start containerd
            ufw allow 22/tcp; ufw --force enable'
        prints ' v?2\.' on "$1" containerd --version
    else
        # Debian's installer sets up swap. A container that could use it would outlive its memory limit.
        on "$1" 'set -e; fallocate -l 512M /swap; chmod 600 /swap; mkswap /swap; echo "/swap none swap sw" >> /etc/fstab; swapon -a'
    fi
    on "$1" '[ ! -e /share/librocksdb.so ] || cp /share/librocksdb.so /usr/lib/; dpkg -i /share/pintle.deb'
    if [ "$variant" = kubeadm ]; then
        # Open exactly the ports that `pintle check` asks for.
        on "$1" "set -e; command=\$(pintle check ${2:-} | sed -n 's/.*firewall.*; run: //p'); test -n \"\$command\"; eval \"\$command\""
    fi
    eventually 300 on "$1" pintle check "${2:-}"
    inventory "$1" > "$work/before$1"
}

prepare_the_first_machine() { prepare 1; }

bad_input_is_refused_with_the_next_step() {
    fails_with 'needs root.*sudo' on 1 setpriv --reuid 65534 pintle install
    on 1 'systemctl stop containerd'
    fails_with 'systemctl enable --now containerd' on 1 pintle install
    on 1 'systemctl start containerd; busybox httpd -p 6443'
    fails_with 'port 6443 is in use' on 1 pintle install
    on 1 'pkill -f "^busybox httpd"; test -z "$(ls /etc/pintle)"'
}

install_survives_an_interruption() {
    on 1 'pintle install & until [ -e /etc/pintle/server.yaml ]; do sleep 0.1; done; kill -KILL $!; wait'
    on 1 pintle install | tee "$work/installed"
    grep -q 'pintle install --join 192.168.77.1:6443 --token ' "$work/installed"
    on 1 pintle kubeconfig | sed 's/192.168.77.1:6443/127.0.0.1:6441/' > "$KUBECONFIG"
    eventually 120 prints '1/1 servers up, m1 leads.*1/1 nodes Ready' on 1 pintle status
    eventually 120 prints control-plane kubectl get node m1
    prints '^-999$' on 1 'cat /proc/$(systemctl show --value -p MainPID pintle-server)/oom_score_adj'
}

a_second_install_changes_nothing() {
    local state='find /etc/pintle /var/lib/pintle-agent/pki -printf "%p %T@\n"; pintle token list
        systemctl show -p MainPID pintle-server pintle-agent'
    on 1 "$state" > "$work/state"
    on 1 pintle install | diff "$work/installed" -
    on 1 "$state" | diff "$work/state" -
}

the_readme_example_runs() {
    on 1 cat /usr/share/doc/pintle/examples/web.yaml | kubectl apply -f -
    kubectl rollout status deployment/web --timeout=600s
    eventually 60 prints '^web-' fetch_from deploy/web http://web
    # Four pods at once also race to enable the cgroup controllers.
    local failures
    failures=$(kubectl get events --field-selector reason=FailedCreatePodSandBox -o name)
    test -z "$failures"
    if [ "$variant" = kubeadm ]; then on 1 test -d /sys/fs/cgroup/kubepods.slice; else on 1 test -d /sys/fs/cgroup/kubepods; fi
    kubectl scale deployment/web --replicas=1
    apply client && pods_ready pod/client
    # Pods reach the API server of their own machine, also behind ufw.
    kubectl exec client -- nc -w 10 kubernetes.default.svc.cluster.local 443 -e /bin/true
}

a_network_policy_denies() {
    eventually 60 prints '^web-' fetch_from client http://web
    apply policy
    eventually 60 fails_with 'timed out|refused' fetch_from client http://web
    kubectl delete networkpolicy deny-web
    eventually 60 prints '^web-' fetch_from client http://web
}

memory_limits_kill() {
    apply memory
    local pod
    for pod in child-over-limit over-pod-limit; do
        eventually 600 prints OOMKilled field "pod/$pod" '.status.containerStatuses[0].state.terminated.reason'
    done
    kubectl delete pod child-over-limit over-pod-limit
}

a_host_port_survives_a_flushed_ruleset() {
    eventually 60 prints '^client$' on 1 curl -sm 10 http://192.168.77.1:8080
    # As a reload of nftables.service does. It removes ufw's rules, too.
    on 1 'nft flush ruleset; if grep -qx ENABLED=yes /etc/ufw/ufw.conf; then /usr/lib/ufw/ufw-init start; fi'
    eventually 120 prints '^client$' on 1 curl -sm 10 http://192.168.77.1:8080
    eventually 120 prints '^web-' fetch_from client http://web
}

nfs_and_apparmor_work() {
    on 1 'set -e; mkdir -p /srv/nfs; echo "/srv/nfs *(rw,no_root_squash,no_subtree_check)" > /etc/exports
        exportfs -ra; systemctl restart nfs-server
        echo "#include <tunables/global>
            profile deny-tmp flags=(attach_disconnected) { file, signal, unix, deny /tmp/** w, }" | apparmor_parser -r'
    apply nfs && pods_ready pod/confined
    eventually 300 prints '^written$' on 1 cat /srv/nfs/file
    prints 'deny-tmp \(enforce\)' kubectl exec confined -- cat /proc/1/attr/current
    fails_with 'Permission denied' kubectl exec confined -- touch /tmp/file
    kubectl delete pod confined --timeout=300s
    on 1 test -e /srv/nfs/file
}

manifests_and_images_are_loaded() {
    on 1 'echo "{apiVersion: v1, kind: ConfigMap, metadata: {name: from-file}, data: {key: one}}" > /etc/pintle/manifests/a.yaml'
    eventually 60 prints '^one$' field configmap/from-file .data.key
    on 1 'set -e; ctr -n k8s.io images tag pintle.local/busybox:1 pintle.local/copy:1
        ctr -n k8s.io images export /tmp/copy.tar pintle.local/copy:1; ctr -n k8s.io images rm pintle.local/copy:1
        pintle images import /tmp/copy.tar'
    eventually 60 prints 'pintle.local/copy:1' on 1 pintle images list
}

# The Node and the pods are still Ready in the API after a boot, so only a request through them proves something.
works_again() {
    eventually 600 on 1 pintle status
    eventually 600 prints '^web-' fetch_from deploy/web http://web
    # The StatefulSet's volume has a line for each start.
    echo start >> "$work/starts"
    eventually 600 prints "^$(grep -c . "$work/starts")\$" kubectl exec visits-0 -- grep -c . /data/starts
}

a_clean_reboot_lets_pods_finish() {
    kubectl apply -f examples/visits.yaml && apply slow
    pods_ready pod/visits-0 pod/slow
    echo start > "$work/starts"
    on 1 'echo "shutdown-grace-period: 90s" >> /etc/pintle/agent.yaml; systemctl restart pintle-agent'
    eventually 120 kubectl exec slow -- true
    on 1 systemctl reboot --no-block || true
    wait_until_off 1
    boot 1
    # The pod needs 40 s, more than the unit's stop timeout, and gets one SIGTERM. The server stops after the agent.
    prints '^term finished $' on 1 'tr "\n" " " < /srv/slow/log'
    prints '^agent server $' on 1 'journalctl -b -1 -o cat | sed -n "s/^Stopp\(ed pintle-\(agent\)\|ing pintle-\(server\)\).service.*/\2\3/p" | tail -n 2 | tr "\n" " "'
    prints 'Deactivated successfully' on 1 'journalctl -b -1 -u pintle-agent -o cat | grep ^pintle-agent.service | tail -n 3'
    works_again
    kubectl delete pod client slow --timeout=300s
}

a_power_cut_loses_nothing() {
    # A sandbox that is being created leaves half-written CNI state.
    apply client
    eventually 300 prints . field pod/client .status.podIP
    kubectl create configmap acknowledged
    cut_power 1
    boot 1
    works_again
    kubectl get configmap acknowledged
    kubectl delete pod client --timeout=300s
}

a_second_machine_joins() {
    prepare 2 '--join 192.168.77.1'
    local join expired
    join=$(grep -o 'pintle install --join .*' "$work/installed")
    expired=$(on 1 pintle token create --ttl 1)
    fails_with 'cannot reach 192.168.77.9:6443' on 2 "${join/77.1:/77.9:}"
    fails_with 'rejects the token.*pintle token create' on 2 "${join%????}0000"
    fails_with 'rejects the token' on 2 "${join% *} $expired"
    on 2 "$join"
    prints 'Node m2 is Ready' on 2 pintle status
    apply second && pods_ready pod/second
    eventually 120 prints '^web-' fetch_from second http://web
    eventually 120 prints '^second$' fetch_from deploy/web "http://$(field pod/second .status.podIP)"
}

# The unit must leave the server the capabilities for it.
the_api_address_is_held() {
    on 1 'echo "api-address: 192.168.77.100" >> /etc/pintle/server.yaml; systemctl restart pintle-server'
    eventually 120 prints '^ok$' on 2 curl -sm 10 --cacert /var/lib/pintle-agent/pki/ca.crt https://192.168.77.100:6443/readyz
    on 1 'sed -i /^api-address/d /etc/pintle/server.yaml; systemctl restart pintle-server'
    eventually 600 on 1 pintle status
}

# The unit makes /etc read-only, except for the keys.
keys_rotate() {
    on 1 'set -e; pintle rotate ca; pintle rotate service-account-key --grace 0; pintle rotate encryption-key'
    fails_with 'logged in' kubectl get nodes
    on 1 pintle kubeconfig | sed 's/192.168.77.1:6443/127.0.0.1:6441/' > "$KUBECONFIG"
    on 1 systemctl restart pintle-server pintle-agent
    prints 'Add a node, with a token from' on 1 pintle install
    on 2 systemctl restart pintle-agent
    eventually 600 prints 'Node m2 is Ready' on 2 pintle status
    eventually 120 prints '^web-' fetch_from second http://web
}

uninstall_leaves_nothing() {
    on 2 'set -e; nft add table ip foreign; mkdir /mnt/foreign; mount -t tmpfs tmpfs /mnt/foreign
        ctr -n k8s.io run --detach pintle.local/busybox:1 foreign sleep 10000
        pintle uninstall --delete-data
        nft delete table ip foreign; umount /mnt/foreign; ctr -n k8s.io tasks list | grep "foreign.*RUNNING"
        ctr -n k8s.io tasks delete --force foreign; ctr -n k8s.io containers delete foreign
        test ! -e /var/lib/pintle-agent; test ! -e /etc/pintle/agent.yaml'
    eventually 60 is_as_before 2
    cut_power 2
    kubectl delete node m2

    on 1 pintle uninstall
    eventually 60 is_as_before 1
    on 1 pintle install
    works_again
    on 1 'set -e; pintle uninstall --delete-data; test ! -e /var/lib/pintle; test ! -e /var/lib/pintle-agent; dpkg --purge pintle'
    eventually 60 is_as_before 1
}

is_as_before() { inventory "$1" | diff "$work/before$1" -; }
