#!/bin/sh
# Drops every frame on the interface of $HOST for the time $MINUTES, except what ssh needs. It filters frames and not
# IP packets, because nodes claim addresses through packet sockets. The machine's pods still reach each other.
#
# The argument is $SSH_CONNECTION. $UNITS is systemd's directory, and $SERVER the server's unit.
set -e
read -r _ _ ssh_address port << END
$1
END
device=$(ip -o address show to "$HOST" | awk '{ print $2; exit }')
: "${device:?no interface has the address $HOST}"

ports="{ 22, ${port:-22} }"
# ssh needs the machine to keep its address, its route and its multicast groups.
keep="tcp dport $ports accept; tcp sport $ports accept; udp dport { 67, 68, 546, 547 } accept
    icmpv6 type { nd-router-solicit, nd-router-advert, mld-listener-query, mld-listener-report, mld2-listener-report } accept"
inbound="icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept"
outbound="ip6 saddr fe80::/10 icmpv6 type nd-neighbor-solicit accept"
# ARP and NDP work only for the machine's own addresses, so that it cannot announce that of a load balancer.
for own in "$HOST" "${ssh_address%%%*}"; do
    case $own in
    *:*)
        outbound="$outbound; ip6 saddr $own icmpv6 type nd-neighbor-solicit accept"
        outbound="$outbound; ip6 saddr $own ip6 daddr != ff00::/8 icmpv6 type nd-neighbor-advert accept"
        ;;
    *.*)
        inbound="$inbound; arp daddr ip $own accept"
        outbound="$outbound; arp saddr ip $own accept"
        ;;
    esac
done

rules=$UNITS/pintle-drill.nft
cat > "$rules" << END
add table netdev pintle-drill; delete table netdev pintle-drill
table netdev pintle-drill {
    set uplink { type iface_index; timeout ${MINUTES}m; elements = { "$device" }; }
    chain inbound { type filter hook ingress device "$device" priority -400; $keep; $inbound; iif @uplink drop; }
    chain outbound { type filter hook egress device "$device" priority -400; $keep; $outbound; oif @uplink drop; }
}
END
nft -f "$rules"

# A watchdog may reset the machine. The next boot then loads the rules again, unless they have expired.
unit=$UNITS/pintle-drill.service
wants=$UNITS/multi-user.target.wants
cat > "$unit" << END
[Unit]
Description=Continue the isolation of a failover drill
Wants=network-online.target
After=network-online.target nftables.service
Before=$SERVER pintle-agent.service kubelet.service
[Service]
Type=oneshot
ExecStart=/bin/sh -c "find $rules -mmin -$MINUTES -exec nft -f {} +; rm -f $rules $unit $wants/pintle-drill.service"
END
mkdir -p "$wants"
ln -sf "$unit" "$wants"
sync "$rules" "$unit" "$wants" "$UNITS"
