//! Turns forwarding on for the host's interfaces while any cluster is open, and off again after the last.
//!
//! The open clusters of all homes share one record, under a lock. It is in `/run`, so a reboot ends it together with the
//! settings that it describes.
//!
//! Invariant: a switch that we turn on is recorded, and restricted by a routing rule, from before it is on until after
//! it is off. A crash at any point therefore leaves no router behind, and the next command finishes the work.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::net::if_::if_nametoindex;
use pintle_common::pki::{private_directory, write_private};
use serde::{Deserialize, Serialize};

use super::interfaces::{Family, Host, set_forwarding, validate_sources_with_mark};
use super::routing_rules;
use super::ruleset::{self, EGRESS_TABLE};
use crate::state::NetworkState;

const DIRECTORY: &str = "/run/pintle-egress";

/// Forwarding switches, each by its family and the index of its interface.
pub(super) type Switches = BTreeSet<(Family, u32)>;

#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    /// The open clusters, by the index of their bridge.
    clusters: BTreeMap<u32, NetworkState>,
    /// The switches that were off before we turned them on.
    switches: Switches,
}

pub(super) fn join(network: &NetworkState) -> Result<()> {
    let bridge = network.bridge.as_str();
    let index = if_nametoindex(bridge).with_context(|| format!("find the bridge {bridge}"))?;
    validate_sources_with_mark(bridge)?;
    update(|record| {
        record.clusters.insert(index, network.clone());
    })
}

pub(super) fn leave(network: &NetworkState) -> Result<()> {
    if record_path()?.exists() {
        update(|record| record.clusters.retain(|_, open| open.bridge != network.bridge))?;
    }
    Family::ALL.into_iter().try_for_each(|family| set_forwarding(family, &network.bridge, false))
}

/// Adapts to new interfaces, and repairs what other programs have reset.
pub(super) fn refresh() -> Result<()> {
    update(|_| ())
}

/// Each network namespace has its own interfaces, and so its own record.
fn record_path() -> Result<PathBuf> {
    let namespace = fs::metadata("/proc/self/ns/net").context("identify the network namespace")?;
    Ok(Path::new(DIRECTORY).join(format!("{}.json", namespace.ino())))
}

fn update(change: impl FnOnce(&mut Record)) -> Result<()> {
    private_directory(Path::new(DIRECTORY))?;
    let lock = File::open(DIRECTORY).with_context(|| format!("open {DIRECTORY}"))?;
    lock.lock().with_context(|| format!("lock {DIRECTORY}"))?;

    let path = record_path()?;
    let stored = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        text => Some(text.with_context(|| format!("read {}", path.display()))?),
    };
    let mut record = match &stored {
        Some(text) => serde_json::from_str(text).with_context(|| format!("parse {}", path.display()))?,
        None => Record::default(),
    };
    change(&mut record);
    if stored.is_none() && record.clusters.is_empty() {
        return Ok(());
    }

    let host = Host::read()?;
    let released = plan(&mut record, &host);
    set_all(&host, &released, false)?;
    if record.clusters.is_empty() {
        routing_rules::apply(&Switches::new(), &host)?;
        ruleset::delete(EGRESS_TABLE)?;
        return fs::remove_file(&path).with_context(|| format!("remove {}", path.display()));
    }

    let text = serde_json::to_string(&record)?;
    if stored.as_ref() != Some(&text) {
        write_private(&path, &text)?;
    }
    let rules = ruleset::egress(record.clusters.values(), &record.switches, &host);
    let applied = ruleset::apply(EGRESS_TABLE, &rules).and(routing_rules::apply(&record.switches, &host));

    // Without the rules, nothing may be forwarded.
    set_all(&host, &record.switches, applied.is_ok())?;
    for network in record.clusters.values() {
        for family in families(network) {
            set_forwarding(*family, &network.bridge, applied.is_ok())?;
        }
    }
    applied
}

/// Updates the record to what the open clusters need on this host, and returns the switches to turn off.
fn plan(record: &mut Record, host: &Host) -> Switches {
    record.clusters.retain(|index, open| host.interfaces.get(index).is_some_and(|bridge| bridge.name == open.bridge));
    // Whoever has turned the global switch on, such as Docker, now relies on all switches and has its own rules.
    record.switches.retain(|(family, index)| !host.routes.contains(family) && host.interfaces.contains_key(index));

    let needed: BTreeSet<Family> = record.clusters.values().flat_map(families).copied().collect();
    let (kept, released) = record.switches.iter().partition(|(family, _)| needed.contains(family));
    record.switches = kept;

    for family in needed.difference(&host.routes) {
        for (index, interface) in &host.interfaces {
            // The bridge of a local cluster forwards only if that cluster is open.
            let is_uplink = interface.addressed.contains(family) && !interface.name.starts_with("pintle");
            if is_uplink && interface.off.contains(family) {
                record.switches.insert((*family, *index));
            }
        }
    }
    released
}

pub(super) fn families(network: &NetworkState) -> &'static [Family] {
    if network.ipv6_only {
        &[Family::Ipv6]
    } else if network.dual_stack {
        &Family::ALL
    } else {
        &[Family::Ipv4]
    }
}

fn set_all(host: &Host, switches: &Switches, is_on: bool) -> Result<()> {
    for (family, index) in switches {
        if let Some(interface) = host.interfaces.get(index) {
            set_forwarding(*family, &interface.name, is_on)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::egress::interfaces::Interface;

    const UPLINK: (Family, u32) = (Family::Ipv4, 1);

    /// A host with an uplink, an interface that already forwards, an open cluster and an isolated one.
    fn opened() -> (Record, Host) {
        let mut host = Host::default();
        for (index, name) in (1..).zip(["eth0", "forwards", "pintle0", "pintle1"]) {
            let off = if name == "forwards" { BTreeSet::new() } else { Family::ALL.into() };
            let interface = Interface { name: name.into(), addressed: Family::ALL.into(), off, ..Interface::default() };
            host.interfaces.insert(index, interface);
        }
        let network = NetworkState { bridge: "pintle0".into(), octet: 0, dual_stack: false, ipv6_only: false };
        let mut record = Record { clusters: [(3, network)].into(), switches: Switches::new() };
        assert!(plan(&mut record, &host).is_empty());
        (record, host)
    }

    #[test]
    fn only_uplinks_that_were_off_are_turned_on() {
        assert_eq!(opened().0.switches, Switches::from([UPLINK]));
    }

    #[test]
    fn a_new_bridge_of_the_same_name_is_not_open() {
        let (mut record, mut host) = opened();
        let bridge = host.interfaces.remove(&3).expect("the bridge");
        host.interfaces.insert(9, bridge);

        assert_eq!(plan(&mut record, &host), Switches::from([UPLINK]));
        assert!(record.clusters.is_empty());
    }

    #[test]
    fn switches_stay_on_once_another_program_has_enabled_forwarding() {
        let (mut record, mut host) = opened();
        host.routes.insert(Family::Ipv4);
        record.clusters.clear();

        assert!(plan(&mut record, &host).is_empty());
        assert!(record.switches.is_empty());
    }
}
