//! Lets the traffic of a local cluster through the host's firewall.
//!
//! With `br_netfilter`, packets between two nodes on the bridge pass the host's FORWARD chain, which Docker and ufw set
//! to DROP, and so do packets to the outside. An agent's connection to a server passes INPUT.
//!
//! An accept in a table of our own cannot overrule a drop in
//! another table, so the rules go into the iptables chains themselves. Other nftables tables belong to their owners:
//! for those, the user is given the command.
//!
//! Every rule names the cluster's bridge, and a chain that filters nothing is not touched.

use anyhow::{Context, Result};
use pintle_common::host::run;
use serde_json::Value;

use super::egress::Egress;
use super::state::{ClusterState, NetworkState};
use super::up::MAX_SERVERS;

const PROGRAMS: [&str; 2] = ["iptables", "ip6tables"];
const CHAINS: [&str; 2] = ["FORWARD", "INPUT"];
/// Tells the rules of an open cluster from the same ones of an administrator.
const EGRESS_COMMENT: &str = "-m comment --comment pintle-local-egress";

/// An iptables rule that accepts packets.
#[derive(Debug, PartialEq, Eq)]
struct Rule {
    program: &'static str,
    chain: &'static str,
    /// As `iptables -S` prints them.
    matches: String,
}

impl Rule {
    fn arguments(&self, verb: &str) -> String {
        format!("-w 10 {verb} {} {} -j ACCEPT", self.chain, self.matches)
    }

    fn apply(&self, verb: &str) -> Result<()> {
        run(self.program, &self.arguments(verb).split(' ').collect::<Vec<_>>()).map(drop)
    }
}

/// The lowest and the highest API port. Only these and DNS are opened: pods must not reach other services of the host.
fn api_ports(state: &ClusterState) -> (u16, u16) {
    let ports = || state.servers.iter().map(|server| server.api.port());
    (ports().min().unwrap_or_default(), ports().max().unwrap_or_default())
}

fn rules(network: &NetworkState, (first, last): (u16, u16), egress: Egress) -> Vec<Rule> {
    let bridge = &network.bridge;
    let ports = if first == last { first.to_string() } else { format!("{first}:{last}") };
    let program = if network.ipv6_only { "ip6tables" } else { "iptables" };
    let mut rules = vec![Rule { program, chain: "INPUT", matches: api_matches(network) + &ports }];

    for &program in programs(network) {
        rules.push(Rule { program, chain: "FORWARD", matches: format!("-i {bridge} -o {bridge}") });
        if egress == Egress::Isolated {
            continue;
        }
        for (chain, matches) in [
            ("FORWARD", format!("-i {bridge}")),
            ("FORWARD", format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED")),
            // The host's resolver may be on one of its own addresses.
            ("INPUT", format!("-i {bridge} -p udp -m udp --dport 53")),
            ("INPUT", format!("-i {bridge} -p tcp -m tcp --dport 53")),
        ] {
            rules.push(Rule { program, chain, matches: format!("{matches} {EGRESS_COMMENT}") });
        }
    }
    rules
}

fn programs(network: &NetworkState) -> &'static [&'static str] {
    if network.dual_stack { &PROGRAMS } else { &["iptables"] }
}

/// The matches of the rule for the API, up to its ports.
fn api_matches(network: &NetworkState) -> String {
    let prefix = if network.ipv6_only { 128 } else { 32 };
    format!("-d {}/{prefix} -i {} -p tcp -m tcp --dport ", network.primary(1), network.bridge)
}

/// Whether the cluster has added a rule with these matches, perhaps while it had other servers or was open.
fn is_ours(network: &NetworkState, matches: &str) -> bool {
    if let Some(ports) = matches.strip_prefix(&api_matches(network)) {
        let api = 6444..=6443 + u16::from(MAX_SERVERS);
        return ports.split(':').all(|port| port.parse::<u16>().is_ok_and(|port| api.contains(&port)));
    }
    rules(network, (0, 0), Egress::Open).iter().any(|rule| rule.matches == matches)
}

/// Adds the `wanted` rules to the chains that filter, and removes the cluster's other rules.
fn reconcile(network: &NetworkState, wanted: &[Rule]) -> Result<()> {
    for &program in programs(network) {
        for chain in CHAINS {
            let listing = listing(program, chain);
            let prefix = format!("-A {chain} ");
            let present: Vec<Rule> = listing
                .lines()
                .filter_map(|line| line.strip_prefix(&prefix)?.strip_suffix(" -j ACCEPT"))
                .filter(|matches| is_ours(network, matches))
                .map(|matches| Rule { program, chain, matches: matches.to_owned() })
                .collect();

            for rule in wanted.iter().filter(|rule| rule.program == program && rule.chain == chain) {
                if filters(&listing) && !present.contains(rule) && rule.apply("-C").is_err() {
                    rule.apply("-I").with_context(|| {
                        format!("let the cluster through the firewall; run: sudo {program} {}", rule.arguments("-I"))
                    })?;
                }
            }
            for rule in present.iter().filter(|rule| !wanted.contains(rule)) {
                // The balancer may have removed it meanwhile.
                if let Err(error) = rule.apply("-D")
                    && rule.apply("-C").is_ok()
                {
                    return Err(error);
                }
            }
        }
    }
    Ok(())
}

/// The chain as `iptables -S` prints it, without the quotes of older versions; empty on a machine without iptables.
fn listing(program: &str, chain: &str) -> String {
    run(program, &["-w", "10", "-S", chain]).unwrap_or_default().replace('"', "")
}

/// Whether a chain may drop packets: it has a rule, or a policy other than ACCEPT.
fn filters(listing: &str) -> bool {
    listing.lines().any(|line| line.starts_with("-A ") || (line.starts_with("-P ") && !line.ends_with(" ACCEPT")))
}

/// Brings the cluster's iptables rules up to date.
pub(crate) fn update(state: &ClusterState, egress: Egress) -> Result<()> {
    let Some(network) = &state.network else { return Ok(()) };
    reconcile(network, &rules(network, api_ports(state), egress))
}

/// Like [`update`], and returns a warning for each other firewall that may still drop the traffic.
pub(crate) fn open(state: &ClusterState, egress: Egress) -> Result<Vec<String>> {
    let Some(network) = &state.network else { return Ok(Vec::new()) };
    update(state, egress)?;

    let chains = run("nft", &["-j", "list", "chains"]).ok().and_then(|text| serde_json::from_str(&text).ok());
    let quoted = format!("\"{}\"", network.bridge);
    // A rule from the bridge to itself is not enough for an open cluster.
    let admits = |rule: &str| match egress {
        Egress::Open => rule.matches(&quoted).count() == 1,
        Egress::Isolated => rule.contains(&quoted),
    };
    let names_bridge = |object: &str| run("nft", &["list", object]).is_ok_and(|text| text.lines().any(admits));
    let mut warnings = warnings(&chains.unwrap_or_default(), &network.bridge, api_ports(state), egress, names_bridge);

    // Forwarded packets do not pass OUTPUT.
    if egress == Egress::Open && listing("iptables", "OUTPUT").starts_with("-P OUTPUT DROP") {
        warnings.push(format!(
            "the firewall restricts this machine's outgoing traffic, but not the cluster's; to block that: {}",
            state.command("cluster up --isolated")
        ));
    }
    Ok(warnings)
}

/// Warnings about the `chains` of `nft -j list chains` that drop by default and have no rule for the bridge.
fn warnings(
    chains: &Value,
    bridge: &str,
    (first, last): (u16, u16),
    egress: Egress,
    names_bridge: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for entry in chains["nftables"].as_array().into_iter().flatten() {
        let [family, table, name, hook, policy] =
            ["family", "table", "name", "hook", "policy"].map(|key| entry["chain"][key].as_str().unwrap_or_default());
        let chain = format!("{family} {table} {name}");
        let insert = |matches: String| format!("nft insert rule {chain} iifname {bridge} {matches} accept");
        let (object, command) = match (family, hook, policy) {
            // firewalld rejects by rules instead of a policy, and keeps an interface in the chains of its zone.
            ("inet", "input", _) if table == "firewalld" => {
                ("table inet firewalld".to_owned(), format!("firewall-cmd --zone=trusted --add-interface={bridge}"))
            }
            ("ip" | "inet", "input", "drop") => (format!("chain {chain}"), insert(format!("tcp dport {first}-{last}"))),
            ("ip" | "inet", "forward", "drop") if egress == Egress::Open => {
                let requests = format!("insert rule {chain} iifname {bridge} accept");
                let responses = format!("insert rule {chain} oifname {bridge} ct state established,related accept");
                (format!("chain {chain}"), format!("nft '{requests}; {responses}'"))
            }
            ("ip" | "inet", "forward", "drop") => (format!("chain {chain}"), insert(format!("oifname {bridge}"))),
            _ => continue,
        };
        if !names_bridge(&object) {
            warnings
                .push(format!("the firewall (nftables {object}) may drop the cluster's traffic; run: sudo {command}"));
        }
    }
    warnings
}

/// Removes the rules that [`open`] added.
pub fn close(state: &ClusterState) -> Result<()> {
    let Some(network) = &state.network else { return Ok(()) };
    reconcile(network, &[])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_chain_that_filters_needs_a_rule() {
        assert!(!filters("") && !filters("-P FORWARD ACCEPT\n"));
        assert!(filters("-P FORWARD DROP\n") && filters("-P INPUT ACCEPT\n-A INPUT -j REJECT\n"));
    }

    #[test]
    fn rules_admit_only_the_bridge_and_the_api_ports() {
        let network = NetworkState { bridge: "pintle7".into(), octet: 7, dual_stack: true, ipv6_only: false };
        let line = |rule: &Rule| format!("{} {} {}", rule.program, rule.chain, rule.matches);
        assert_eq!(
            rules(&network, (6444, 6446), Egress::Isolated).iter().map(line).collect::<Vec<_>>(),
            [
                "iptables INPUT -d 10.199.7.1/32 -i pintle7 -p tcp -m tcp --dport 6444:6446",
                "iptables FORWARD -i pintle7 -o pintle7",
                "ip6tables FORWARD -i pintle7 -o pintle7",
            ]
        );
    }

    #[test]
    fn rules_for_earlier_servers_are_ours_and_those_of_the_administrator_are_not() {
        let network = NetworkState { bridge: "pintle7".into(), octet: 7, dual_stack: false, ipv6_only: false };
        assert!(is_ours(&network, &(api_matches(&network) + "6445:6447")));
        assert!(!is_ours(&network, &(api_matches(&network) + "5000")));
        assert!(!is_ours(&network, "-i pintle7"));
        assert!(!is_ours(&network, "-i pintle70 -o pintle70"));
    }

    #[test]
    fn other_firewalls_get_a_warning_with_their_command() {
        let chain = |table, hook, policy| json!({"chain": {"family": "inet", "table": table, "name": hook, "hook": hook, "policy": policy}});
        let chains = json!({"nftables": [
            {"metainfo": {}},
            chain("open", "forward", "accept"),
            chain("filter", "forward", "drop"),
            chain("filter", "input", "drop"),
            chain("firewalld", "input", "accept"),
            chain("firewalld", "forward", "accept"),
        ]});
        let found = warnings(&chains, "pintle7", (6444, 6446), Egress::Isolated, |_| false);
        assert_eq!(
            found.iter().filter_map(|warning| Some(warning.split_once("run: sudo ")?.1)).collect::<Vec<_>>(),
            [
                "nft insert rule inet filter forward iifname pintle7 oifname pintle7 accept",
                "nft insert rule inet filter input iifname pintle7 tcp dport 6444-6446 accept",
                "firewall-cmd --zone=trusted --add-interface=pintle7",
            ]
        );
        assert_eq!(warnings(&chains, "pintle7", (6444, 6446), Egress::Isolated, |_| true), Vec::<String>::new());
    }
}
