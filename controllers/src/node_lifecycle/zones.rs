//! Rate limits eviction from lost nodes per zone: the more of a zone is lost, the slower. Pure.
//!
//! A lost node asks for its turn before it gets the `NoExecute` taint. Each zone has a token bucket of size one, whose
//! rate depends on the zone's state. That state counts as healthy only nodes that are Ready and have sent a heartbeat
//! in this term, so a new leader that has seen none evicts nothing. This follows upstream's node-eviction-rate,
//! secondary-node-eviction-rate, large-cluster-size-threshold and unhealthy-zone-threshold.
//!
//! Invariants: turns are granted in request order, as long as waiting nodes retry when told. When a zone's rate
//! changes, its waiting nodes are returned to the caller, so that none waits for an outdated time.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt;
use pintle_base::clock::Instant;

use crate::limits;

/// The labels of a node's region and zone. As upstream, the deprecated ones come first.
const REGION: [&str; 2] = ["failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"];
const ZONE: [&str; 2] = ["failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"];

/// True if the node's health counts neither for the state of its zone, nor for that of the cluster.
pub(super) fn is_excluded(node: &Node) -> bool {
    node.labels().contains_key("node.kubernetes.io/exclude-disruption")
}

/// The name of the zone of `node`. Nodes without labels share one zone.
pub fn zone_of(node: &Node) -> String {
    let label = |keys: [&str; 2]| keys.iter().find_map(|key| node.labels().get(*key)).map_or("", String::as_str);
    // A label value cannot contain a slash, so the name is unambiguous.
    format!("{}/{}", label(REGION), label(ZONE))
}

/// How much of a zone is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    Normal,
    PartialDisruption,
    FullDisruption,
}

impl State {
    /// The state of a zone with so many nodes, of which so many are healthy.
    pub fn of(nodes: usize, healthy: usize) -> Self {
        let lost = nodes.saturating_sub(healthy);
        if healthy == 0 && lost > 0 {
            Self::FullDisruption
        } else if lost > limits::ZONE_LOSSES && lost * 100 >= nodes * limits::ZONE_LOST_PERCENT {
            Self::PartialDisruption
        } else {
            Self::Normal
        }
    }
}

/// The result of a lost node's request for its eviction turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    Now,
    /// Ask again after this long.
    In(Duration),
    /// Not until the state of the zones changes.
    Never,
}

/// A token bucket that holds at most one turn, and whose rate may change.
#[derive(Clone, Copy, Debug)]
struct Bucket {
    turns: f64,
    at: Instant,
}

impl Bucket {
    /// Refills the bucket at one turn per `period`, or not at all without a period.
    fn fill(&mut self, period: Option<Duration>, now: Instant) {
        let passed = now.saturating_duration_since(self.at);
        if let Some(period) = period {
            self.turns = (self.turns + passed.as_secs_f64() / period.as_secs_f64()).min(1.0);
        }
        self.at = self.at.max(now);
    }

    fn take(&mut self) -> bool {
        // Thousands of small additions may leave a full bucket short of one by some bits.
        let full = self.turns > 1.0 - 1e-6;
        if full {
            self.turns = 0.0;
        }
        full
    }

    /// The time until the turn of a node that has `ahead` others before it.
    fn wait(&self, ahead: usize, period: Duration) -> Duration {
        let turns = u32::try_from(ahead).unwrap_or(u32::MAX);
        period.saturating_mul(turns).saturating_add(period.mul_f64(1.0 - self.turns.clamp(0.0, 1.0)))
    }
}

#[derive(Debug)]
struct Zone {
    nodes: usize,
    healthy: usize,
    /// Ready nodes whose first heartbeat of this term is still to come.
    unconfirmed: usize,
    /// Nodes that take turns here, but are not counted in `nodes`.
    excluded: usize,
    bucket: Bucket,
    /// Lost nodes that have asked and got no turn yet; the oldest first.
    waiting: Vec<String>,
}

impl Zone {
    fn state(&self) -> State {
        State::of(self.nodes, self.healthy)
    }

    /// How many others wait before `name`, which waits from now on.
    fn ahead_of(&mut self, name: &str) -> usize {
        self.waiting.iter().position(|waiting| waiting == name).unwrap_or_else(|| {
            self.waiting.push(name.to_owned());
            self.waiting.len() - 1
        })
    }
}

/// A node's zone and health.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Home {
    zone: String,
    health: Health,
}

/// How a node counts for the state of its zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    Healthy,
    /// Ready and within its grace period, but without a heartbeat in this term.
    Unconfirmed,
    Lost,
    Excluded,
}

/// The zones of the cluster, as one leader knows them.
#[derive(Debug, Default)]
pub struct Zones {
    zones: BTreeMap<String, Zone>,
    homes: HashMap<String, Home>,
}

impl Zones {
    /// Records the zone and health of `name`. Returns the nodes that should ask again.
    pub fn set(&mut self, name: &str, zone: &str, healthy: bool, now: Instant) -> Vec<String> {
        self.set_health(name, zone, if healthy { Health::Healthy } else { Health::Lost }, now)
    }

    /// As [`set`](Self::set), for any kind of health.
    pub(super) fn set_health(&mut self, name: &str, zone: &str, health: Health, now: Instant) -> Vec<String> {
        let home = Home { zone: zone.to_owned(), health };
        if self.homes.get(name) == Some(&home) {
            return Vec::new();
        }
        self.change(now, |zones| {
            zones.leave(name);
            zones.enter(name, home, now);
        })
    }

    /// Removes a deleted node. Returns the nodes that should ask again.
    pub fn forget(&mut self, name: &str, now: Instant) -> Vec<String> {
        self.change(now, |zones| zones.leave(name))
    }

    /// Asks for the turn of the lost node `name`, and gives it if it has come.
    pub fn request_turn(&mut self, name: &str, now: Instant) -> Turn {
        let Some(home) = self.homes.get(name) else { return Turn::Never };
        let period = self.periods().remove(&home.zone).flatten();
        let Some(zone) = self.zones.get_mut(&home.zone) else { return Turn::Never };
        zone.bucket.fill(period, now);
        let ahead = zone.ahead_of(name);
        let Some(period) = period else { return Turn::Never };
        if zone.bucket.take() {
            zone.waiting.retain(|waiting| waiting != name);
            return Turn::Now;
        }
        Turn::In(zone.bucket.wait(ahead, period))
    }

    /// `name` does not want a turn any more.
    pub fn withdraw(&mut self, name: &str) {
        if let Some(zone) = self.homes.get(name).and_then(|home| self.zones.get_mut(&home.zone)) {
            zone.waiting.retain(|waiting| waiting != name);
        }
    }

    /// Returns a turn that `name` did not use.
    pub fn give_back(&mut self, name: &str) {
        if let Some(zone) = self.homes.get(name).and_then(|home| self.zones.get_mut(&home.zone)) {
            zone.bucket.turns = 1.0;
        }
    }

    /// Applies `change`, after filling the buckets up to `now` at the old rates. Returns the nodes that wait in zones
    /// whose rate changed.
    fn change(&mut self, now: Instant, change: impl FnOnce(&mut Self)) -> Vec<String> {
        let before = self.periods();
        for (name, zone) in &mut self.zones {
            zone.bucket.fill(before.get(name).copied().flatten(), now);
        }
        change(self);
        self.zones.retain(|_, zone| zone.nodes + zone.excluded > 0);
        let after = self.periods();
        let changed = self.zones.iter().filter(|(name, _)| before.get(*name) != after.get(*name));
        changed.flat_map(|(_, zone)| zone.waiting.iter().cloned()).collect()
    }

    /// The current time per turn of each zone; `None` if it grants none.
    ///
    /// A fully disrupted zone has the normal rate, because other zones can take its pods. If all zones are, the fault
    /// is more likely the control plane's, and no node could take them.
    fn periods(&self) -> BTreeMap<String, Option<Duration>> {
        let all_lost =
            self.zones.values().any(|zone| zone.nodes > 0) && self.zones.values().all(|zone| zone.healthy == 0);
        let period = |zone: &Zone| match zone.state() {
            _ if all_lost => None,
            // The zone may turn out to be only partially disrupted.
            State::FullDisruption if zone.unconfirmed > 0 => None,
            State::Normal | State::FullDisruption => Some(limits::EVICTION_PERIOD),
            State::PartialDisruption => (zone.nodes > limits::LARGE_ZONE).then_some(limits::EVICTION_PERIOD_REDUCED),
        };
        self.zones.iter().map(|(name, zone)| (name.clone(), period(zone))).collect()
    }

    fn enter(&mut self, name: &str, home: Home, now: Instant) {
        let full = Bucket { turns: 1.0, at: now };
        let fresh = || Zone { nodes: 0, healthy: 0, unconfirmed: 0, excluded: 0, bucket: full, waiting: Vec::new() };
        let zone = self.zones.entry(home.zone.clone()).or_insert_with(fresh);
        zone.nodes += usize::from(home.health != Health::Excluded);
        zone.excluded += usize::from(home.health == Health::Excluded);
        zone.healthy += usize::from(home.health == Health::Healthy);
        zone.unconfirmed += usize::from(home.health == Health::Unconfirmed);
        self.homes.insert(name.to_owned(), home);
    }

    fn leave(&mut self, name: &str) {
        self.withdraw(name);
        let Some(home) = self.homes.remove(name) else { return };
        let Some(zone) = self.zones.get_mut(&home.zone) else { return };
        zone.nodes -= usize::from(home.health != Health::Excluded);
        zone.excluded -= usize::from(home.health == Health::Excluded);
        zone.healthy -= usize::from(home.health == Health::Healthy);
        zone.unconfirmed -= usize::from(home.health == Health::Unconfirmed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct World {
        zones: Zones,
        now: Instant,
        out: Vec<String>,
    }

    impl World {
        fn set(&mut self, name: &str, zone: &str, healthy: bool) {
            let woken = self.zones.set(name, zone, healthy, self.now);
            self.woken(&woken);
        }

        fn woken(&mut self, names: &[String]) {
            if !names.is_empty() {
                self.out.push(format!("wake:{}", names.join(",")));
            }
        }

        fn line(&mut self, line: &str) {
            let words: Vec<&str> = line.split_whitespace().collect();
            match words[..] {
                ["up", zone, names] => names.split(',').for_each(|name| self.set(name, zone, true)),
                ["down", zone, names] => names.split(',').for_each(|name| self.set(name, zone, false)),
                ["crowd", zone, up, down] => {
                    let count = |text: &str| text.parse::<usize>().expect("count");
                    (0..count(up)).for_each(|n| self.set(&format!("{zone}-up{n}"), zone, true));
                    (0..count(down)).for_each(|n| self.set(&format!("{zone}-down{n}"), zone, false));
                }
                ["gone", name] => {
                    let woken = self.zones.forget(name, self.now);
                    self.woken(&woken);
                }
                ["ask", name] => self.out.push(match self.zones.request_turn(name, self.now) {
                    Turn::Now => "now".to_owned(),
                    Turn::In(wait) => format!("{:.0}s", wait.as_secs_f64()),
                    Turn::Never => "never".to_owned(),
                }),
                ["withdraw", name] => self.zones.withdraw(name),
                ["back", name] => self.zones.give_back(name),
                ["tick", seconds] => self.now += Duration::from_secs(seconds.parse().expect("seconds")),
                _ => panic!("unknown line {line}"),
            }
        }
    }

    #[track_caller]
    fn check(script: &str, want: &str) {
        let mut world = World { zones: Zones::default(), now: pintle_base::clock::now(), out: Vec::new() };
        script.split(';').map(str::trim).for_each(|line| world.line(line));
        assert_eq!(world.out.join(" "), want, "{script}");
    }

    #[test]
    fn zone_state_follows_share_of_unhealthy_nodes() {
        use State::{FullDisruption, Normal, PartialDisruption};
        for (nodes, healthy, want) in [
            (0, 0, Normal),
            (1, 1, Normal),
            (1, 0, FullDisruption),
            (2, 1, Normal),
            (3, 1, Normal), // two losses are few
            (4, 1, PartialDisruption),
            (6, 3, Normal),             // 50 %
            (20, 9, PartialDisruption), // 55 %
            (20, 10, Normal),
            (20, 0, FullDisruption),
        ] {
            assert_eq!(State::of(nodes, healthy), want, "{healthy} of {nodes}");
        }
    }

    #[test]
    fn zone_key_combines_region_and_zone() {
        let node = |labels: serde_json::Value| -> Node {
            serde_json::from_value(serde_json::json!({"metadata": {"name": "n", "labels": labels}})).expect("node")
        };
        assert_eq!(zone_of(&node(serde_json::json!({(REGION[0]): "r", (ZONE[0]): "z"}))), "r/z");
        assert_eq!(zone_of(&node(serde_json::json!({(ZONE[0]): "z"}))), "/z");
        assert_eq!(zone_of(&Node::default()), "/");
    }

    #[test]
    fn first_failed_node_of_two_is_evicted_immediately() {
        check("up z a,b; down z b; ask b", "now");
    }

    #[test]
    fn evictions_are_granted_in_order_one_per_ten_seconds() {
        check("up z a,b,c,d,e; down z c,d; ask c; ask d; tick 4; ask d; tick 6; ask d", "now 10s 6s now");
        check(
            "up z a,b,c,d,e,f; down z d,e; ask d; ask e; down z f; ask f; tick 10; ask e; ask f",
            "now 10s 20s now 10s",
        );
        check("up z a,b,c; down z c; tick 100; ask c; ask c", "now 10s");
    }

    #[test]
    fn each_zone_has_its_own_rate_limit() {
        check("up x a,b; up y c,d; down x b; down y d; ask b; ask d", "now now");
        check("up x a,b; up y c,d; down y c,d; ask c; ask d; tick 10; ask d", "now 10s now");
    }

    #[test]
    fn small_zone_in_partial_disruption_stops_evictions() {
        check("up z a,b,c,d; down z b,c,d; ask b; tick 1000; ask b", "never never");
        check("up z a,b,c,d; down z b,c,d; ask b; ask c; up z d; ask b; ask c", "never never wake:b,c now 10s");
    }

    #[test]
    fn large_zone_in_partial_disruption_evicts_at_a_tenth_of_the_rate() {
        check(
            "crowd z 20 31; ask z-down0; ask z-down1; tick 50; ask z-down1; tick 50; ask z-down1",
            "now 100s 50s now",
        );
        check("crowd z 20 30; ask z-down0", "never"); // 50 nodes are not large
    }

    #[test]
    fn rate_limiter_credit_carries_over_a_rate_change() {
        let crowd = "crowd z 23 28; ask z-down0; ask z-down1";
        check(&format!("{crowd}; tick 5; down z z-up0; ask z-down1"), "now 10s wake:z-down1 50s");
        check(
            &format!("{crowd}; down z z-up0; tick 50; up z z-up0; ask z-down1"),
            "now 10s wake:z-down1 wake:z-down1 5s",
        );
    }

    #[test]
    fn evictions_stop_while_no_zone_has_a_healthy_node() {
        check("down x a,b; down y c; ask a; ask c; tick 1000; ask a", "never never never");
        check("down x a,b; down y c; ask a; ask c; up y c; ask a", "never never wake:a now");
        check(
            "up x a,b; down x b; ask b; down x a; ask a; ask b; tick 60; up x b; ask a",
            "now never never wake:a 10s",
        );
    }

    #[test]
    fn recovered_or_deleted_node_leaves_eviction_queue() {
        check("up z a,b,c,d,e,f; down z d,e; ask d; ask e; down z f; ask f; up z e; ask f", "now 10s 20s 10s");
        check("up z a,b,c,d,e,f; down z d,e; ask d; ask e; down z f; ask f; gone e; ask f", "now 10s 20s 10s");
        check("up z a,b,c,d,e,f; down z d,e; ask d; ask e; down z f; ask f; withdraw e; ask f", "now 10s 20s 10s");
        check("ask a; up z a; gone a; ask a", "never never");
    }

    #[test]
    fn unused_eviction_token_is_returned() {
        check("up z a,b,c; down z b; ask b; back b; ask b", "now now");
    }

    #[test]
    fn node_is_evicted_under_the_rate_limit_of_its_current_zone() {
        check("up x a,b; up y c; down x b; ask b; down y b; ask b", "now now");
        check("down x a; up y c; gone c; ask a; up y c; ask a", "never wake:a now");
    }

    #[test]
    fn excluded_nodes_do_not_count_as_disrupted() {
        let now = pintle_base::clock::now();
        let mut zones = Zones::default();
        zones.set_health("excluded", "a", Health::Excluded, now);
        assert_eq!(zones.request_turn("excluded", now), Turn::Now);

        zones.set("lost", "b", false, now);
        assert_eq!(zones.request_turn("lost", now), Turn::Never);
    }
}
