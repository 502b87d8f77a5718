//! The detector on a simulated network.

use std::net::Ipv4Addr;

use pintle_base::rng;

use super::Status::{Down, NeverReplied, Recovering, Up};
use super::*;

#[derive(Default)]
struct Network {
    detector: Detector,
    verdicts: Verdicts,
    /// The ticks by which replies are late.
    delay: usize,
    in_flight: VecDeque<Vec<Probe>>,
    sent: usize,
}

fn node(index: u32) -> IpAddr {
    Ipv4Addr::from(0x0a00_0000 + index).into()
}

impl Network {
    fn new(peers: u32) -> Self {
        let target = |index: u32| Target { gateway: Some(node(0x1_0000 + index)), ..Target::default() };
        let mut network = Self::default();
        network.detector.set_targets(&(0..peers).map(|index| (node(index), target(index))).collect());
        network
    }

    fn healthy(peers: u32) -> Self {
        let mut network = Self::new(peers);
        network.run(200, |_| true);
        network
    }

    /// Returns the status of the first path: node, pods and full size.
    fn run(&mut self, ticks: u64, passes: impl Fn(&Probe) -> bool) -> [Status; 3] {
        for _ in 0..ticks {
            let probes = self.detector.tick();
            self.sent += probes.len();
            self.in_flight.push_back(probes.into_iter().filter(&passes).collect());
            if self.in_flight.len() > self.delay {
                for probe in self.in_flight.pop_front().unwrap_or_default() {
                    self.detector.record_reply(probe.path, probe.kind);
                }
            }
        }
        if let Some(verdicts) = self.detector.changed_verdicts() {
            self.verdicts = verdicts;
        }
        let verdict = self.verdicts[&node(0)];
        [verdict.node, verdict.pods, verdict.full_size]
    }
}

#[test]
fn dead_node_is_down_within_six_ticks_and_no_other_is() {
    for seed in 0..100 {
        rng::seed(seed);
        let mut network = Network::healthy(1 + u32::try_from(rng::below(64)).expect("small"));
        network.run(rng::below(40), |_| true);
        assert_eq!(network.run(6, |probe| probe.path != node(0)), [Down; 3], "seed {seed}");
        assert_eq!(network.verdicts.values().filter(|verdict| verdict.full_size != Up).count(), 1, "seed {seed}");
    }
}

#[test]
fn verdict_tells_an_mtu_black_hole_from_dropped_pod_addresses() {
    assert_eq!(Network::healthy(2).run(6, |probe| probe.kind != Kind::FullSize), [Up, Up, Down]);
    assert_eq!(Network::healthy(2).run(6, |probe| probe.kind == Kind::Node), [Up, Down, Down]);
    assert_eq!(Network::healthy(2).run(30, |probe| probe.kind != Kind::Node), [Down, Up, Up]);
}

#[test]
fn filtered_probes_are_never_down() {
    let mut network = Network::new(2);
    assert_eq!(network.run(100, |_| false), [NeverReplied; 3]);
    assert_eq!(network.run(30, |probe| probe.kind == Kind::Node), [Up, NeverReplied, NeverReplied]);
    assert_eq!(network.run(6, |_| false), [Down, NeverReplied, NeverReplied]);
}

#[test]
fn machine_that_may_have_rebooted_is_not_trusted_without_a_quorum() {
    let mut network = Network::healthy(1);
    network.run(50, |_| false);
    for _ in 0..100 {
        network.detector.record_no_quorum();
        assert_eq!(network.run(10, |_| true), [Recovering; 3]);
    }
    assert_eq!(network.run(limits::REBOOT_HOLD_TICKS, |_| true), [Up; 3]);

    network.detector.record_no_quorum();
    network.run(10, |_| false);
    assert_eq!(network.run(30, |_| true), [Up; 3], "too short for a reboot");
}

#[test]
fn path_with_twenty_percent_loss_each_way_stays_in_use() {
    let mut avoided = 0;
    for seed in 0..20 {
        rng::seed(seed);
        let mut network = Network::healthy(1);
        avoided += (0..6000).filter(|_| network.run(1, |_| rng::below(100) < 64) != [Up; 3]).count();
    }
    assert!(avoided < 120, "{avoided} of 120,000 ticks");
}

#[test]
fn long_round_trip_time_is_no_failure() {
    for delay in 1..=3 {
        let mut network = Network { delay, ..Network::new(1) };
        network.run(10, |_| true);
        assert!((0..1000).all(|_| network.run(1, |_| true) == [Up; 3]), "{delay} ticks");
    }
}

#[test]
fn machine_that_may_have_rebooted_is_trusted_later_than_after_a_short_gap() {
    let after_gap = |gap, ticks| {
        let mut network = Network::healthy(1);
        network.run(gap, |_| false);
        network.run(ticks, |_| true)
    };
    assert_eq!(after_gap(10, 20), [Up; 3]);
    assert_eq!(after_gap(50, 140), [Recovering; 3]);
    assert_eq!(after_gap(50, 170), [Up; 3]);
    assert_eq!(after_gap(600, 20), [Up; 3], "the servers have long removed its endpoints");
}

#[test]
fn flapping_path_stays_avoided_until_it_is_stable() {
    let mut network = Network::healthy(1);
    let mut recoveries = 0;
    for _ in 0..20 {
        network.run(10, |_| false);
        recoveries += usize::from(network.run(50, |_| true) == [Up; 3]);
    }
    assert_eq!(recoveries, 3);
    assert_eq!(network.run(limits::HOLD_TICKS_MAX, |_| true), [Up; 3]);
}

#[test]
fn cost_is_bounded_with_five_thousand_nodes() {
    let mut network = Network::healthy(5000);
    assert!(network.sent <= 200 * limits::ROUNDS_PER_TICK * 3);
    assert_eq!(network.run(170, |probe| probe.path != node(0)), [Down; 3]);

    network.sent = 0;
    network.run(400, |_| false);
    assert!(network.sent <= 400 * limits::OPEN_ROUNDS * limits::RETRIES_PER_TICK * 3);
    assert!(network.verdicts.values().all(|verdict| verdict.node == Down));
}
