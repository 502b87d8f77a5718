# shellcheck shell=bash
# What open and isolated clusters do to their host: it routes for nobody else, and gets its settings back.

small_cluster() { up --name "$1" --servers 1 --agents 1 --port 0 "${@:2}"; }
inside() { nsenter --net="/run/netns/$1" "${@:2}"; }
ping_from() { inside "$1" busybox ping -c 1 -W 1 "$2"; }
group_has_ended() { ! kill -0 -- "-$1"; }

reaches_partner() { # NAMESPACE
    eventually "^partner sees $HOST_ADDRESS\$" inside "$1" curl -sS --max-time 2 "http://$OUTSIDE_SERVER"
}

# Counts at the receiver, because a packet may arrive although its response does not.
is_blocked() { # FROM_NAMESPACE TO_NAMESPACE ADDRESS
    inside "$2" nft 'table inet probe { chain input { type filter hook prerouting priority 0; icmp type echo-request counter; icmpv6 type echo-request counter; }; }'
    fails_with '1 packets transmitted' ping_from "$1" "$3"
    prints 'packets 0 .*packets 0 ' inside "$2" nft list table inet probe
    inside "$2" nft delete table inet probe
}

# A virtual machine on the host's bridge `guests`, with the host as its gateway.
add_guest() { # NAME ADDRESS
    ip netns add "$1"
    ip link add name "$1" master guests up type veth peer name eth0 netns "$1"
    inside "$1" ip link set eth0 up
    inside "$1" ip address add "$2/24" dev eth0
    inside "$1" ip route add default via 203.0.113.1
}

router=outside-router-$$
ip link add name guests up type bridge
add_guest guest1 203.0.113.11
add_guest guest2 203.0.113.12
# The router also plays a neighbour that uses the host as a gateway.
in_router ip route add 203.0.113.0/24 via "$HOST_ADDRESS"
in_router ip route add 10.199.0.0/16 via "$HOST_ADDRESS"
save_host_settings

step "an isolated cluster stays so next to an open one, also after an up without the flag"
small_cluster a
small_cluster b --isolated
up --name b
reaches_partner pintle0-w1
is_blocked pintle1-w1 "$router" 192.0.2.1

step "nodes reach a network that the host joins later"
ip address add 203.0.113.1/24 dev guests
eventually '' ping_from pintle0-w1 203.0.113.11

step "the host routes for nobody else, and its other bridges still work"
is_blocked "$router" guest1 203.0.113.11
is_blocked "$router" pintle0-w1 10.199.0.11
is_blocked guest1 "$router" 192.0.2.1
eventually '' ping_from guest1 203.0.113.12
inside guest1 sysctl -qw net.ipv4.conf.{all,eth0}.accept_redirects=0
inside guest1 ip route add 203.0.113.12 via 203.0.113.1
is_blocked guest1 guest2 203.0.113.12

step "the host routes for nobody while its rules are flushed, and they come back"
balancer=$(cut -d ' ' -f 1 "$PINTLE_HOME/a/balancer/pid")
kill -STOP "$balancer"
nft flush ruleset
is_blocked "$router" guest1 203.0.113.11
is_blocked "$router" pintle0-w1 10.199.0.11
eventually '' ping_from "$router" "$HOST_ADDRESS"
kill -CONT "$balancer"
reaches_partner pintle0-w1
is_blocked "$router" guest1 203.0.113.11
is_blocked pintle1-w1 "$router" 192.0.2.1

step "connections adapt to a route with a small MTU"
ip route add "$OUTSIDE_SERVER" via 192.0.2.1 mtu 1300
in_world nft 'table inet small { chain input { type filter hook input priority 0; tcp option maxseg size > 1260 drop; }; }'
reaches_partner pintle0-w1
in_world nft delete table inet small
ip route del "$OUTSIDE_SERVER"

step "nodes and new pods get the MTU of the uplink"
ip link set uplink mtu 1300
eventually 'mtu 1300' inside pintle0-w1 ip route show default
eventually '' grep -rqE --include '*.conflist' '"mtu": ?1300' "$PINTLE_HOME/a/w1"
reaches_partner pintle0-w1
ip link set uplink mtu 1500
eventually 'mtu 1500' inside pintle0-w1 ip route show default

step "both addresses of systemd-resolved are relayed, over TCP too"
use_local_resolver 127.0.0.54 proxy.outside.test
use_local_resolver 127.0.0.53 tcp.outside.test
eventually "$OUTSIDE_SERVER" inside pintle0-w1 env RES_OPTIONS=use-vc getent ahostsv4 tcp.outside.test
eventually "$OUTSIDE_SERVER" inside pintle0-w1 busybox nslookup -type=a proxy.outside.test 127.0.0.54

step "a stopped resolver on loopback fails without a timeout"
use_resolver 127.0.0.9
eventually SERVFAIL inside pintle0-w1 sh -c '! busybox nslookup -type=a partner.outside.test'
use_resolver 127.0.0.53

step "the last open cluster restores the host, also after a crash"
up --name b --isolated=false
cut -d ' ' -f 1 "$PINTLE_HOME"/{a,b}/*/pid | xargs kill -KILL
down --name a
reaches_partner pintle1-w1
is_blocked "$router" guest1 203.0.113.11
ip link del pintle1
down --name b
ip address flush dev guests
check_host_settings

if is_long; then
    step "down restores the host after an up that was killed"
    for delay in 0.{0,1,2,3}{2,5,8}; do
        setsid timeout --foreground -s KILL "$delay" "$PINTLE" cluster up --servers 1 --agents 0 --port 0 &> /dev/null &
        group=$!
        wait "$group" || true
        # A command that `up` has started may still run.
        eventually '' group_has_ended "$group"
        prints '' pintle cluster down
        check_host_settings
        rm -f /var/lib/pintle/networks/*
    done
fi

if is_long && [ -e /proc/sys/net/ipv6/conf/all/force_forwarding ]; then
    step "pods of a dual-stack cluster reach the outside over IPv6"
    small_cluster dual --dual-stack
    start_pod client pintle.local/busybox:1
    eventually '^partner sees 2001:db8::2$' kubectl exec client -- timeout 3 wget -qO- "http://[$OUTSIDE_SERVER_V6]"
    in_router ip route add fd70:199::/64 via 2001:db8::2
    is_blocked "$router" pintle0-w1 fd70:199::b
    down --name dual
    check_host_settings
fi

step "Docker starts later: the cluster still gets out, and Docker keeps its forwarding"
small_cluster c
add_docker_rules
ip address add 203.0.113.1/24 dev guests
iptables -A DOCKER-USER -s 203.0.113.0/24 -j ACCEPT
iptables -A DOCKER-USER -d 203.0.113.0/24 -j ACCEPT
reaches_partner pintle0-w1
eventually '' ping_from "$router" 203.0.113.11
is_blocked "$router" pintle0-w1 10.199.0.11
down --name c --keep
eventually '' ping_from "$router" 203.0.113.11

step "Docker runs first, and a server is added under ufw's rules"
add_ufw_rules
save_host_settings
up --name c
reaches_partner pintle0-w1
prints s2 pintle cluster add-server --name c
eventually '' inside pintle0-w1 curl -ksS --max-time 5 https://10.199.0.1:6445/livez

step "a running cluster is isolated, on a host that forwards everything"
up --name c --isolated
iptables -P FORWARD ACCEPT
sysctl -qw net.ipv4.conf.pintle00.forwarding=1
is_blocked pintle0-w1 "$router" 192.0.2.1
iptables -P FORWARD DROP
down --name c
check_host_settings
