# shellcheck shell=bash disable=SC2016,SC2154
# The steps of the variant `site`: one machine with one address serves a site to the outside world of tests/outside.

# shellcheck disable=SC2034 # read by tests/machines/run
SITE_STEPS=(
    install_behind_a_router
    the_site_is_served_on_port_443
    another_program_keeps_port_80
    no_service_takes_the_ssh_port
    a_new_address_is_followed
    a_new_address_is_followed_after_a_reboot
    uninstall_keeps_the_administrators_mount
)

site_responds_at() { prints 'hello from PostgreSQL' outside_fetch "$1" / in_world; }
fetch_port_80() { in_world curl -sS -m 20 --noproxy '*' -i -H "Host: $OUTSIDE_SITE" http://192.168.77.1/; }

install_behind_a_router() {
    outside_start "$work/outside" 192.168.77.254/24
    outside_push_images
    ip link add lan up type bridge
    ip tuntap add tap1 mode tap
    ip link set tap1 up master lan
    ip link set uplink master lan

    LAN_TAP=tap1 prepare 1
    on 1 'install -D -m 644 /dev/stdin /etc/ssl/certs/outside.pem; systemctl restart containerd' < "$OUTSIDE_CA"
    on 1 'set -e; mkdir -p /srv/disk /var/lib/pintle-agent/local-volumes; mount --bind /srv/disk /var/lib/pintle-agent/local-volumes'
    on 1 pintle install
    on 1 pintle kubeconfig | sed 's/192.168.77.1:6443/127.0.0.1:6441/' > "$KUBECONFIG"
    # After the agent has started, as when DHCP brings a resolver.
    on 1 "echo DNS=$OUTSIDE_RESOLVER >> /etc/systemd/resolved.conf; systemctl restart systemd-resolved"
}

the_site_is_served_on_port_443() {
    outside_site_manifests | kubectl apply -f -
    kubectl rollout status statefulset/db --timeout=900s
    kubectl rollout status deployment/site --timeout=600s
    eventually 120 prints '^192.168.77.1$' field ingress/site '.status.loadBalancer.ingress[0].ip'
    eventually 120 site_responds_at 192.168.77.1
    eventually 120 prints 'partner sees 192.168.77.1' outside_fetch 192.168.77.1 /partner in_world
    eventually 120 prints 'hello from PostgreSQL' fetch_port_80
}

another_program_keeps_port_80() {
    on 1 'mkdir /srv/www; echo other program > /srv/www/index.html; systemd-run -u other busybox httpd -f -h /srv/www'
    eventually 180 prints 'other program' fetch_port_80
    eventually 180 prints 'PortConflict.*80' kubectl describe ingress site
    eventually 60 site_responds_at 192.168.77.1

    on 1 systemctl stop other
    eventually 180 prints 'hello from PostgreSQL' fetch_port_80
}

no_service_takes_the_ssh_port() {
    fails_with 'external IPs is denied' kubectl expose deployment site --name ssh --port 22 --external-ip 192.168.77.1
    kubectl expose deployment site --name ssh --type LoadBalancer --port 22 --target-port 80
    eventually 120 prints 'Warning.*22' kubectl describe service ssh
    prints 'ssh-ed25519' in_world ssh-keyscan -T 60 -t ed25519 192.168.77.1
    kubectl delete service ssh
}

is_at() {
    eventually 600 prints "1/1 nodes Ready. API at https://$1:6443" on 1 pintle status
    on 1 grep "$1:6443" /etc/pintle/admin.kubeconfig
    eventually 300 prints "^$1\$" field node/m1 '.status.addresses[0].address'
    eventually 300 prints "^$1\$" field endpointslice/kubernetes '.endpoints[*].addresses[*]'
    eventually 300 prints "^$1\$" field pod/db-0 .status.hostIP
    eventually 900 site_responds_at "$1"
}

a_new_address_is_followed() {
    local containers='.items[*].status.containerStatuses[*].containerID'
    local services='systemctl show -p MainPID -p ActiveState pintle-server pintle-agent'
    field pods "$containers" > "$work/containers"
    on 1 "$services" > "$work/services"

    on 1 'sed -i s,192.168.77.1/,192.168.77.9/, /etc/systemd/network/m1.network; networkctl reload'
    is_at 192.168.77.9
    field pods "$containers" | diff "$work/containers" -
    on 1 "$services" | diff "$work/services" -
}

a_new_address_is_followed_after_a_reboot() {
    on 1 'sed -i s,192.168.77.9/,192.168.77.8/, /etc/systemd/network/m1.network
        echo "/srv/disk /var/lib/pintle-agent/local-volumes none bind" >> /etc/fstab'
    on 1 systemctl reboot --no-block || true
    wait_until_off 1
    LAN_TAP=tap1 boot 1
    is_at 192.168.77.8
}

uninstall_keeps_the_administrators_mount() {
    on 1 pintle uninstall
    on 1 mountpoint /var/lib/pintle-agent/local-volumes
    prints PG_VERSION on 1 find /srv/disk -name PG_VERSION
}
