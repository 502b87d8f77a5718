//! Policy routing rules that make forwarding fail closed: an interface whose switch we turned on routes only marked
//! packets. Unlike the nftables table that marks them, these rules survive `nft flush ruleset`.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use pintle_common::host::run;
use serde_json::Value;

use super::forwarding::Switches;
use super::interfaces::{Family, Host};

/// The bit of the packet mark that our table sets.
pub(super) const MARK: u32 = 0x1000_0000;
/// Identifies our rules.
const PROTOCOL: &str = "199";
/// Before the usual rules of VPNs. It leaves room below, because the kernel numbers a rule without a priority
/// downwards from the first one.
const PRIORITY: u64 = 2000;
const LOCAL_TABLE: &str = "255";

/// Rules, each by its priority and incoming interface.
type Rules<'a> = BTreeSet<(u64, &'a str)>;

/// Gives each switch a rule, and removes our other rules.
pub(super) fn apply(switches: &Switches, host: &Host) -> Result<()> {
    for family in Family::ALL {
        let guarded = host.interfaces.iter().filter(|(index, _)| switches.contains(&(family, **index)));
        let names: Vec<&str> = guarded.map(|(_, interface)| interface.name.as_str()).collect();
        let listing = match run("ip", &[family.flag(), "-json", "-N", "rule"]) {
            // The kernel may lack this family.
            Err(_) if names.is_empty() => continue,
            listing => listing?,
        };
        let listing: Vec<Value> = serde_json::from_str(&listing).context("parse the output of `ip rule`")?;

        let priority = priority(&listing);
        let wanted: Rules<'_> = names.into_iter().map(|name| (priority, name)).collect();
        let present = own_rules(&listing);
        for rule in wanted.difference(&present) {
            change(family, "add", *rule)?;
        }
        for rule in present.difference(&wanted) {
            change(family, "del", *rule)?;
        }
    }
    Ok(())
}

/// Our rules must follow those that deliver packets to the host itself, which a host with VRFs has moved. Of rules with
/// the same priority, the older comes first.
fn priority(listing: &[Value]) -> u64 {
    let local = listing.iter().filter(|rule| rule["table"] == LOCAL_TABLE || rule.get("l3mdev").is_some());
    local.filter_map(|rule| rule["priority"].as_u64()).fold(PRIORITY, u64::max)
}

fn own_rules(listing: &[Value]) -> Rules<'_> {
    let own = listing.iter().filter(|rule| rule["protocol"] == PROTOCOL && rule["fwmark"] == "0");
    own.filter_map(|rule| rule["priority"].as_u64().zip(rule["iif"].as_str())).collect()
}

fn change(family: Family, verb: &str, (priority, interface): (u64, &str)) -> Result<()> {
    // Any mark passes, because transparent proxies use their own to deliver packets to the host.
    let rule = format!("priority {priority} iif {interface} fwmark 0/0xffffffff blackhole protocol {PROTOCOL}");
    let mut arguments = vec![family.flag(), "rule", verb];
    arguments.extend(rule.split(' '));
    run("ip", &arguments).map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_never_precede_local_delivery() {
        let main = json!({ "priority": 32766, "table": "254" });
        assert_eq!(priority(&[json!({ "priority": 0, "table": "255" }), main.clone()]), PRIORITY);
        assert_eq!(priority(&[json!({ "priority": 32765, "table": "255" }), main]), 32765);
    }
}
