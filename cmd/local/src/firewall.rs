//! Lets the traffic of a local cluster through the host's firewall.
//!
//! With `br_netfilter`, packets between two nodes on the bridge pass the host's FORWARD chain, which Docker and ufw set
//! to DROP. An agent's connection to a server passes INPUT. An accept in a table of our own cannot overrule a drop in
//! another table, so the rules go into the iptables chains themselves. Other nftables tables belong to their owners:
//! for those, the user is given the command.
//!
//! Every rule names the cluster's bridge, and a chain that filters nothing is not touched.

use anyhow::{Context, Result};
use pintle_common::host::run;
use serde_json::Value;

use super::state::{ClusterState, NetworkState};

/// An iptables rule that accepts packets.
#[derive(Debug)]
struct Rule {
    program: &'static str,
    chain: &'static str,
    matches: String,
}

impl Rule {
    fn arguments(&self, verb: &str) -> String {
        format!("-w 10 {verb} {} {} -j ACCEPT", self.chain, self.matches)
    }

    fn apply(&self, verb: &str) -> Result<()> {
        run(self.program, &self.arguments(verb).split(' ').collect::<Vec<_>>()).map(drop)
    }

    /// The chain as `iptables -S` prints it; empty on a machine without iptables.
    fn listing(&self) -> String {
        run(self.program, &["-w", "10", "-S", self.chain]).unwrap_or_default()
    }
}

/// The lowest and the highest API port. Only these are opened: pods must not reach other services of the host.
fn api_ports(state: &ClusterState) -> (u16, u16) {
    let ports = || state.servers.iter().map(|server| server.api.port());
    (ports().min().unwrap_or_default(), ports().max().unwrap_or_default())
}

fn rules(network: &NetworkState, (first, last): (u16, u16)) -> Vec<Rule> {
    let (bridge, gateway) = (&network.bridge, network.primary(1));
    let forward = |program| Rule { program, chain: "FORWARD", matches: format!("-i {bridge} -o {bridge}") };
    let api = format!("-i {bridge} -d {gateway} -p tcp --dport {first}:{last}");
    let program = if network.ipv6_only { "ip6tables" } else { "iptables" };
    let mut rules = vec![forward("iptables"), Rule { program, chain: "INPUT", matches: api }];
    rules.extend(network.dual_stack.then(|| forward("ip6tables")));
    rules
}

/// Whether a chain may drop packets: it has a rule, or a policy other than ACCEPT.
fn filters(listing: &str) -> bool {
    listing.lines().any(|line| line.starts_with("-A ") || (line.starts_with("-P ") && !line.ends_with(" ACCEPT")))
}

/// Adds the missing iptables rules. Returns a warning for each other firewall that may still drop the traffic.
pub fn open(state: &ClusterState) -> Result<Vec<String>> {
    let Some(network) = &state.network else { return Ok(Vec::new()) };
    let ports = api_ports(state);
    for rule in rules(network, ports) {
        if filters(&rule.listing()) && rule.apply("-C").is_err() {
            rule.apply("-I").with_context(|| {
                format!("let the cluster through the firewall; run: sudo {} {}", rule.program, rule.arguments("-I"))
            })?;
        }
    }
    let chains = run("nft", &["-j", "list", "chains"]).ok().and_then(|text| serde_json::from_str(&text).ok());
    let quoted = format!("\"{}\"", network.bridge);
    let names_bridge = |object: &str| run("nft", &["list", object]).is_ok_and(|text| text.contains(&quoted));
    Ok(warnings(&chains.unwrap_or_default(), &network.bridge, ports, names_bridge))
}

/// Warnings about the `chains` of `nft -j list chains` that drop by default and have no rule for the bridge.
fn warnings(
    chains: &Value,
    bridge: &str,
    (first, last): (u16, u16),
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
    for rule in rules(network, api_ports(state)) {
        if rule.apply("-C").is_ok() {
            rule.apply("-D")?;
        }
    }
    Ok(())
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
            rules(&network, (6444, 6446)).iter().map(line).collect::<Vec<_>>(),
            [
                "iptables FORWARD -i pintle7 -o pintle7",
                "iptables INPUT -i pintle7 -d 10.199.7.1 -p tcp --dport 6444:6446",
                "ip6tables FORWARD -i pintle7 -o pintle7",
            ]
        );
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
        let found = warnings(&chains, "pintle7", (6444, 6446), |_| false);
        assert_eq!(
            found.iter().filter_map(|warning| Some(warning.split_once("run: sudo ")?.1)).collect::<Vec<_>>(),
            [
                "nft insert rule inet filter forward iifname pintle7 oifname pintle7 accept",
                "nft insert rule inet filter input iifname pintle7 tcp dport 6444-6446 accept",
                "firewall-cmd --zone=trusted --add-interface=pintle7",
            ]
        );
        assert_eq!(warnings(&chains, "pintle7", (6444, 6446), |_| true), Vec::<String>::new());
    }
}
