# shellcheck shell=bash disable=SC2016,SC2154
# The steps of the variant `fencing`: machine 1 is a node with an emulated watchdog card. Three servers and a simulated
# second node run outside it, because emulation is too slow for them.

# shellcheck disable=SC2034 # read by tests/machines/run
FENCING_STEPS=(
    start_servers_with_fencing
    a_node_without_a_watchdog_is_refused
    a_node_with_a_watchdog_arms
    a_stopped_agent_resets_nothing
    a_hung_agent_is_reset_before_its_pod_moves
    stop_fencing_servers
)
fencing_pids=()

start_servers_with_fencing() {
    local number pintle=$work/package/usr/bin/pintle
    dpkg-deb -x "$package" "$work/package"
    ip tuntap add fencing mode tap
    ip link set fencing up
    for number in 1 2 3; do
        ip address add "192.168.77.10$number/24" dev fencing
        mkdir "$work/s$number"
        [ "$number" = 1 ] || cp -a "$work/s1/pki" "$work/s$number/"
        "$pintle" init --name "s$number" --directory "$work/s$number" --data-dir "$work/s$number/data" \
            --server s1=192.168.77.101 --server s2=192.168.77.102 --server s3=192.168.77.103
        sed -i "s/0\.0\.0\.0:/192.168.77.10$number:/; \$a fencing: true" "$work/s$number/server.yaml"
        "$pintle" server --config "$work/s$number/server.yaml" > "$work/s$number/log" 2>&1 &
        fencing_pids+=($!)
    done
    cp "$work/s1/admin.kubeconfig" "$KUBECONFIG"
    eventually 120 kubectl get --raw /readyz

    "$pintle" token create --kubeconfig "$KUBECONFIG" > "$work/token"
    "$pintle" agent --name spare --runtime simulated --server 192.168.77.101:6443 --node-ip 192.168.77.101 \
        --token-file "$work/token" --data-dir "$work/spare" > "$work/spare.log" 2>&1 &
    fencing_pids+=($!)
    eventually 120 kubectl cordon spare
}

install_with_fencing() { on 1 pintle install --fencing --join 192.168.77.101 --token "$(cat "$work/token")"; }
pod_process() { on 1 'pgrep -fx "sleep 100000"'; }
fencing_is() { prints "^$1\$" field node/m1 '.status.conditions[?(@.type=="FencingArmed")].reason'; }

a_node_without_a_watchdog_is_refused() {
    LAN_TAP=fencing WATCHDOG=i6300esb prepare 1
    # Otherwise udev may load the driver after it was removed.
    on 1 'udevadm settle --timeout=300; modprobe -r i6300esb'
    fails_with 'no watchdog at /dev/watchdog' install_with_fencing
    on 1 modprobe i6300esb
}

a_node_with_a_watchdog_arms() {
    install_with_fencing
    eventually 120 fencing_is Armed
    prints '^7$' on 1 cat /sys/class/watchdog/watchdog0/timeout
    apply fencing
    pods_ready pod/single-0
    kubectl uncordon spare
}

a_stopped_agent_resets_nothing() {
    local process
    process=$(pod_process)
    on 1 systemctl stop pintle-agent
    prints '^inactive$' on 1 cat /sys/class/watchdog/watchdog0/state
    # Longer than the watchdog's timeout, and than the leader's wait.
    sleep 30
    fencing_is Disarmed
    on 1 systemctl start pintle-agent
    eventually 300 fencing_is Armed
    prints '^active$' on 1 cat /sys/class/watchdog/watchdog0/state
    prints "^$process\$" pod_process
}

a_hung_agent_is_reset_before_its_pod_moves() {
    on 1 systemctl kill --kill-whom=main --signal=STOP pintle-agent
    wait_until_off 1
    fencing_is Armed
    prints '^m1$' field pod/single-0 .spec.nodeName
    eventually 60 prints '^spare$' field pod/single-0 .spec.nodeName
    eventually 60 fencing_is Fenced
}

stop_fencing_servers() {
    [ "${#fencing_pids[@]}" -gt 0 ] || return 0
    kill "${fencing_pids[@]}" 2> /dev/null || true
    wait "${fencing_pids[@]}" || true
    fencing_pids=()
    ip link delete fencing
}
