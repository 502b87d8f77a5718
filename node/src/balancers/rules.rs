//! The nftables rules of load balancer addresses: they close the machine's own ports, and pass the packets of
//! connections that were open during a move to the previous holder.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pintle_api::family::Family;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_netlink::floating::mac_text;
use tokio::sync::watch;

use super::heartbeat::Peer;
use crate::network::names::BALANCERS_TABLE;
use crate::program::ProgramError;
use crate::{limits, nft};

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Rules {
    /// All addresses that this node may come to hold, so that a failover does not wait for `nft`.
    pub closed: BTreeSet<IpAddr>,
    pub predecessors: BTreeMap<IpAddr, Predecessor>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Predecessor {
    pub peer: Peer,
    pub interface: String,
}

/// Keeps the table of `family` as `wanted`, and publishes what it has. Leaves it alone while `wanted` is `None`.
pub(super) async fn maintain(
    family: Family,
    mut wanted: watch::Receiver<Option<Rules>>,
    loaded: &watch::Sender<Option<Rules>>,
) {
    if !nft::families().contains(&family) {
        return;
    }
    loop {
        let rules = wanted.borrow_and_update().as_ref().map(|rules| rules.of(family));
        let is_loaded = *loaded.borrow() == rules;
        if let Some(rules) = rules
            && !(is_loaded && is_intact(family, &rules).await)
        {
            let outcome = load(family, &rules).await;
            if let Err(error) = &outcome {
                tracing::warn!(error = %Chain(error), "rules of load balancer addresses not loaded, will retry");
            }
            loaded.send_replace(outcome.is_ok().then_some(rules));
        }
        if let Ok(Err(_)) = clock::timeout(limits::ROUTES_VERIFY, wanted.changed()).await {
            return;
        }
    }
}

async fn load(family: Family, rules: &Rules) -> Result<(), ProgramError> {
    let closing = rules.render_closing(family);
    if !rules.predecessors.is_empty() {
        let Err(error) = nft::load(closing.clone() + &rules.render_passing(family)).await else { return Ok(()) };
        tracing::warn!(
            error = %Chain(&error),
            "open connections do not survive the move of a load balancer address; run `modprobe -a nft_dup_ipv4 \
             nft_dup_ipv6`"
        );
    }
    nft::load(closing).await
}

async fn is_intact(family: Family, rules: &Rules) -> bool {
    let shape = nft::Shape { chains: [("input".to_owned(), 1)].into(), ..nft::Shape::default() };
    rules.closed.is_empty() || nft::is_intact(nft::Table(family, BALANCERS_TABLE), &shape).await
}

impl Rules {
    /// Whether these rules have all that `wanted` has for `address`.
    pub(super) fn cover(&self, wanted: &Self, address: IpAddr) -> bool {
        let predecessor = wanted.predecessors.get(&address);
        self.closed.contains(&address) && (predecessor.is_none() || predecessor == self.predecessors.get(&address))
    }

    fn of(&self, family: Family) -> Self {
        let mut rules = self.clone();
        rules.closed.retain(|address| Family::of(*address) == family);
        rules.predecessors.retain(|address, _| Family::of(*address) == family);
        rules
    }

    /// Renders a table that drops everything but ICMP to the host at the addresses.
    fn render_closing(&self, family: Family) -> String {
        let table = nft::Table(family, BALANCERS_TABLE);
        if self.closed.is_empty() {
            return table.removed();
        }
        let (ip, icmp) = (nft::header(family), family.choose("icmp", "icmpv6"));
        let closed: Vec<String> = self.closed.iter().map(ToString::to_string).collect();
        let mut text = table.emptied();
        text += &format!("add set {table} closed {{ type {} ; }}\n", nft::address_type(family));
        text += &format!("add element {table} closed {{ {} }}\n", closed.join(", "));
        // Runs after the service proxy has rejected traffic to Services without endpoints.
        text += &format!("add chain {table} input {{ type filter hook input priority filter + 10 ; }}\n");
        // The machine's own connections to such an address may have it as their source too, so replies must pass.
        let unsolicited = "ct state { new, invalid, untracked }";
        text + &format!("add rule {table} input {ip} daddr @closed meta l4proto != {icmp} {unsolicited} drop\n")
    }

    /// Renders the chain for packets from the middle of a TCP connection that conntrack does not know. The previous
    /// holder still has the NAT entry, and replies to the client directly.
    fn render_passing(&self, family: Family) -> String {
        let mut groups: BTreeMap<&Predecessor, Vec<String>> = BTreeMap::new();
        for (address, predecessor) in &self.predecessors {
            groups.entry(predecessor).or_default().push(address.to_string());
        }

        let table = nft::Table(family, BALANCERS_TABLE);
        let ip = nft::header(family);
        // After conntrack's lookup, and before NAT. A dropped packet leaves no entry, so the next one matches too.
        let mut text = format!("add chain {table} moved {{ type filter hook prerouting priority mangle ; }}\n");
        for (Predecessor { peer, interface }, addresses) in groups {
            // A packet that the previous holder does not know either may come back, and must not go round.
            text += &format!(
                "add rule {table} moved {ip} daddr {{ {} }} tcp flags & syn == 0 ct state {{ new, invalid }} \
                 ether saddr != {} dup to {} device \"{interface}\" drop\n",
                addresses.join(", "),
                mac_text(peer.mac),
                peer.source,
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::testing::{alone, sh};

    #[test]
    fn held_address_accepts_replies_but_no_connections() {
        alone(|| async {
            let held = IpAddr::from([198, 51, 100, 1]);
            sh("ip link set lo up; ip address add 198.51.100.1/32 dev lo").await;
            load(Family::V4, &Rules { closed: [held].into(), ..Rules::default() }).await.expect("loaded");
            let open = tokio::net::TcpListener::bind("0.0.0.0:80").await.expect("bind");

            let client = tokio::net::TcpSocket::new_v4().expect("socket");
            client.bind((held, 0).into()).expect("bind");
            client.connect(([127, 0, 0, 1], 80).into()).await.expect("the reply arrives");

            let to_held = tokio::net::TcpStream::connect((held, 80));
            assert!(tokio::time::timeout(std::time::Duration::from_millis(200), to_held).await.is_err());
            drop(open);
        });
    }
}
