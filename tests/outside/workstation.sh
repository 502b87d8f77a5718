# shellcheck shell=bash
# Sets up the namespaces of tests/outside/run like a workstation on the outside world's LAN.

HOST_ADDRESS=192.0.2.2

start_workstation() {
    # With its own /run and /etc, it sees none of the machine's resolvers, and changes none of its files.
    mkdir -p /var/lib/pintle/networks
    mount -t tmpfs tmpfs /var/lib/pintle/networks
    mount -t tmpfs tmpfs /run
    make_private /etc
    mount --make-rshared /
    echo '127.0.0.1 localhost' > /etc/hosts

    # A new namespace inherits the machine's setting.
    sysctl -qw net.ipv4.ip_forward=0
    # As systemd sets it.
    sysctl -qw net.ipv4.conf.default.rp_filter=2
    outside_start "$WORK/outside" 192.0.2.1/24
    ip address add "$HOST_ADDRESS/24" dev uplink
    ip address add 2001:db8::2/64 dev uplink nodad
    ip route add default via 192.0.2.1
    ip route add default via 2001:db8::1
    use_resolver "$OUTSIDE_RESOLVER"
    rm -rf /etc/containerd/certs.d
    install -D "$OUTSIDE_CA" "/etc/containerd/certs.d/$OUTSIDE_REGISTRY/ca.crt"
}

make_private() { # DIRECTORY
    mkdir -p "/run/overlay$1"/{upper,work}
    mount -t overlay overlay -o "lowerdir=$1,upperdir=/run/overlay$1/upper,workdir=/run/overlay$1/work" "$1"
}

# Replaces the file, as a DHCP client does.
use_resolver() { # ADDRESS
    printf 'nameserver %s\nsearch .\n' "$1" > /etc/resolv.conf.new
    mv /etc/resolv.conf.new /etc/resolv.conf
}

# Switches to a new forwarding resolver on the host. It alone knows NAME, as another name of the partner.
use_local_resolver() { # ADDRESS NAME
    dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --pid-file --bind-interfaces --listen-address="$1" \
        --server="$OUTSIDE_RESOLVER" --local="/$2/" --host-record="$2,$OUTSIDE_SERVER"
    use_resolver "$1"
}

# What Docker's daemon does to a host when it starts.
add_docker_rules() {
    sysctl -qw net.ipv4.ip_forward=1
    iptables -P FORWARD DROP
    iptables -N DOCKER-USER
    iptables -I FORWARD -i docker0 -j ACCEPT
    iptables -I FORWARD -j DOCKER-USER
    iptables -t nat -A POSTROUTING -s 172.17.0.0/16 ! -o docker0 -j MASQUERADE
}

# The default policy of ufw.
add_ufw_rules() {
    iptables -P FORWARD DROP
    iptables -P INPUT DROP
    iptables -A INPUT -i lo -j ACCEPT
    iptables -A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
}

# Installs and enables ufw itself.
enable_ufw() {
    local package=$PINTLE_TOOLS/outside
    [ "$(realpath /lib)" = /usr/lib ] || fail "ufw can be installed privately only if /lib is a link to /usr/lib"
    make_private /usr
    cp -r "$package/usr/share/ufw" /usr/share
    cp -r "$package/lib/ufw" /usr/lib
    cp -r "$package/etc/ufw" /etc
    cp "$package/etc/default/ufw" /etc/default
    cp /usr/share/ufw/{ufw.conf,iptables/*.rules} /etc/ufw
    export PYTHONPATH=$package/usr/lib/python3/dist-packages PYTHONDONTWRITEBYTECODE=1
    ufw logging off
    ufw --force enable
}

# Everything that `cluster down` must restore.
host_settings() {
    iptables -S
    ip6tables -S
    nft list tables | grep -v '^table ip6\? ' || true
    ip route
    ip rule
    ip -6 rule
    ip netns list | cut -d ' ' -f 1 | sort
    grep . /proc/sys/net/ipv[46]/conf/*/{*forwarding,accept_redirects}
    find /run -path '/run/pintle-egress/*'
}

save_host_settings() { host_settings > "$WORK/settings"; }
check_host_settings() { host_settings | diff "$WORK/settings" - || fail "the host's settings were not restored"; }
