//! Nodes and a client in one segment, with power cuts, pauses, restarts, broken links and lost frames.

use pintle_base::rng;

use super::*;

const ADDRESS: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 200));
const SECOND: u64 = 10;
const LEASE: u64 = 3 * SECOND;

struct Machine {
    peer: Peer,
    /// `None` while no process runs.
    election: Option<Election>,
    inbox: Inbox,
    fitness: Fitness,
    lost: BTreeSet<NodeId>,
    leased_until: u64,
    predecessor: Option<Peer>,
    is_paused: bool,
    is_unplugged: bool,
    refuses_leases: bool,
}

#[derive(Default)]
struct Network {
    now: u64,
    /// By rank.
    machines: Vec<Machine>,
    /// The order in which the machines tick.
    phases: Vec<usize>,
    /// From and to.
    broken: BTreeSet<(usize, usize)>,
    loss_percent: u64,
    /// The machine in the client's ARP cache, and how often that has changed.
    cached: Option<usize>,
    moves: usize,
}

impl Network {
    /// Returns three to six machines, of which the first holds the address.
    fn settled() -> Self {
        let mut network = Self::default();
        for index in 0..3 + rng::below(4) as u8 {
            let mac = [2, rng::below(256) as u8, 0, 0, 0, index];
            network.phases.push(index.into());
            network.machines.push(Machine {
                peer: Peer { mac, node: index.into(), source: [192, 0, 2, index].into() },
                election: Some(Election::new(mac)),
                inbox: Inbox::default(),
                fitness: Fitness::Fit,
                lost: BTreeSet::new(),
                leased_until: 0,
                predecessor: None,
                is_paused: false,
                is_unplugged: false,
                refuses_leases: false,
            });
        }
        rng::shuffle(&mut network.phases);
        network.run(3 * SECOND + rng::below(15 * SECOND));
        network.assert_holder(0, 1);
        network.moves = 0;
        network
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.now += 1;
            for at in self.phases.clone() {
                self.step(at);
            }
        }
    }

    fn step(&mut self, at: usize) {
        let is_leased = self.has_address(at);
        let machine = &mut self.machines[at];
        let (Some(election), false) = (&mut machine.election, machine.is_paused) else { return };
        let standings = [(ADDRESS, Standing { fitness: machine.fitness, rank: at as u16, is_leased })].into();
        let actions = election.tick(&standings, &machine.lost, &std::mem::take(&mut machine.inbox));
        machine.leased_until = if actions.wanted.is_empty() || machine.refuses_leases { 0 } else { self.now + LEASE };
        machine.predecessor = actions.wanted.get(&ADDRESS).copied().flatten();

        let sender = machine.peer;
        for to in 0..self.machines.len() {
            if actions.sends_heartbeat && self.delivers(at, to) {
                self.machines[to].inbox.heartbeats.push(Heartbeat { sender, notices: actions.notices.clone() });
            }
            if !actions.probes.is_empty() && self.has_address(to) && self.delivers(at, to) {
                self.show(to, at, false);
            }
        }
        if !actions.announcements.is_empty() {
            assert!(is_leased, "announced before the kernel has the address");
            self.announce(at);
        }
    }

    fn announce(&mut self, from: usize) {
        for to in 0..self.machines.len() {
            self.show(from, to, true);
        }
        if !self.machines[from].is_unplugged && rng::below(100) >= self.loss_percent {
            self.moves += usize::from(self.cached.replace(from) != Some(from));
        }
    }

    fn show(&mut self, from: usize, to: usize, is_announcement: bool) {
        if self.delivers(from, to) {
            let mac = self.machines[from].peer.mac;
            self.machines[to].inbox.sightings.push(Sighting { address: ADDRESS, mac, is_announcement });
        }
    }

    fn delivers(&self, from: usize, to: usize) -> bool {
        let is_plugged = !self.machines[from].is_unplugged && !self.machines[to].is_unplugged;
        from != to && is_plugged && !self.broken.contains(&(from, to)) && rng::below(100) >= self.loss_percent
    }

    fn cut_power(&mut self, at: usize) {
        self.machines[at].election = None;
        self.machines[at].leased_until = 0;
    }

    fn start(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.election = Some(Election::new(machine.peer.mac));
        machine.inbox = Inbox::default();
    }

    fn has_address(&self, at: usize) -> bool {
        self.machines[at].leased_until > self.now
    }

    fn holders(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|at| self.has_address(*at)).collect()
    }

    #[track_caller]
    fn assert_holder(&self, at: usize, most_moves: usize) {
        assert_eq!((self.holders(), self.cached), (vec![at], Some(at)));
        assert!(self.moves <= most_moves, "{} moves", self.moves);
    }
}

fn simulate(story: impl Fn(&mut Network)) {
    // `make test-all` sets it.
    let seeds = if std::env::var("TEST_ALL").is_ok_and(|value| value == "1") { 100 } else { 10 };
    for seed in 0..seeds {
        rng::seed(seed);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| story(&mut Network::settled())));
        assert!(outcome.is_ok(), "seed {seed}");
    }
}

fn pick(count: usize) -> usize {
    rng::below(count as u64) as usize
}

#[test]
fn power_cut_moves_address_within_a_second_and_recovery_does_not() {
    simulate(|network| {
        network.cut_power(0);
        network.run(SECOND);
        network.assert_holder(1, 1);

        network.start(0);
        network.run(10 * SECOND);
        network.assert_holder(1, 1);
    });
}

#[test]
fn failover_works_after_link_loss_of_holder() {
    simulate(|network| {
        network.machines[0].is_unplugged = true;
        network.run(3 * SECOND);
        network.machines[0].is_unplugged = false;
        network.run(SECOND);
        // The returning node may announce once before it hears its successor.
        network.assert_holder(1, 3);

        network.cut_power(1);
        network.run(SECOND);
        network.assert_holder(0, 4);
    });
}

#[test]
fn isolated_standby_does_not_displace_holder() {
    simulate(|network| {
        network.machines[1].is_unplugged = true;
        network.run(SECOND + rng::below(10 * SECOND));
        network.machines[1].is_unplugged = false;
        network.run(SECOND);
        network.assert_holder(0, 2);
    });
}

#[test]
fn broken_link_between_two_nodes_moves_nothing() {
    simulate(|network| {
        network.broken.extend([(0, 1), (1, 0)].into_iter().take(1 + pick(2)));
        network.run(40 * SECOND);
        network.assert_holder(0, 0);
    });
}

#[test]
fn restart_or_short_pause_moves_nothing_but_hang_does() {
    simulate(|network| {
        for at in [0, 1] {
            network.machines[at].is_paused = true;
            network.run(2 * SECOND);
            network.machines[at].is_paused = false;
            network.run(SECOND);
            network.start(at);
            network.run(2 * SECOND);
        }
        network.assert_holder(0, 0);

        network.machines[0].is_paused = true;
        network.run(LEASE + 2 * SECOND);
        let successor = network.holders()[0];
        network.machines[0].is_paused = false;
        network.run(2 * SECOND);
        network.assert_holder(successor, 3);
    });
}

#[test]
fn planned_move_has_no_gap_and_passes_on_open_connections() {
    simulate(|network| {
        network.machines[0].fitness = [Fitness::Unable, Fitness::Leaving, Fitness::Stale, Fitness::Cordoned][pick(4)];
        for _ in 0..20 * SECOND {
            network.run(1);
            assert!(network.cached.is_some_and(|at| network.has_address(at)));
            assert!(network.cached == Some(0) || network.machines[1].predecessor == Some(network.machines[0].peer));
        }
        network.assert_holder(1, 1);

        network.cut_power(0);
        network.run(limits::ADDRESS_ABSENCE_TICKS + SECOND);
        assert_eq!(network.machines[1].predecessor, None);
    });
}

#[test]
fn last_able_node_keeps_address() {
    simulate(|network| {
        for machine in &mut network.machines {
            machine.fitness = Fitness::Unable;
        }
        network.machines[0].fitness = Fitness::Leaving;
        network.run(10 * SECOND);
        network.assert_holder(0, 0);

        network.machines[0].fitness = Fitness::Unable;
        network.run(4 * SECOND);
        assert!(network.holders().is_empty());
    });
}

#[test]
fn stale_or_failing_standby_is_passed_over() {
    simulate(|network| {
        if pick(2) == 0 {
            network.machines[1].fitness = Fitness::Stale;
        } else {
            network.machines[1].refuses_leases = true;
        }
        network.cut_power(0);
        network.run(6 * SECOND);
        network.assert_holder(2, 1);
    });
}

#[test]
fn nodes_that_believe_each_other_lost_do_not_take_turns() {
    simulate(|network| {
        network.machines[0].lost.insert(1);
        network.machines[1].lost.insert(0);
        network.run(10 * SECOND);
        network.assert_holder(1, 1);
    });
}

#[test]
fn agent_without_heartbeats_keeps_what_it_announces() {
    simulate(|network| {
        network.cut_power(2);
        network.run(4 * SECOND);
        network.machines[2].leased_until = u64::MAX;
        network.announce(2);
        network.run(30 * SECOND);
        network.assert_holder(2, 1);

        network.cut_power(2);
        network.run(2 * SECOND);
        network.assert_holder(network.holders()[0], 4);
    });
}

#[test]
fn one_of_the_fittest_nodes_holds_address_after_random_faults() {
    simulate(|network| {
        let count = network.machines.len();
        network.loss_percent = rng::below(40);
        for _ in 0..40 {
            let at = pick(count);
            match pick(7) {
                0 => network.cut_power(at),
                1 | 2 => network.start(at),
                3 => network.machines[at].is_paused ^= true,
                4 => network.machines[at].is_unplugged ^= true,
                5 => network.broken.extend([(at, pick(count))]),
                _ => network.machines[at].fitness = [Fitness::Stale, Fitness::Cordoned, Fitness::Fit][pick(3)],
            }
            network.run(rng::below(2 * SECOND));
        }

        network.loss_percent = 0;
        network.broken.clear();
        for at in 0..count {
            network.machines[at].is_paused = false;
            network.machines[at].is_unplugged = false;
            if network.machines[at].election.is_none() {
                network.start(at);
            }
        }
        network.run(8 * SECOND);
        let holder = network.holders()[0];
        assert!(network.machines.iter().all(|other| other.fitness <= network.machines[holder].fitness));

        network.moves = 0;
        network.run(15 * SECOND);
        network.assert_holder(holder, 0);
    });
}

/// Returns what the running machines report, without repetitions.
fn occupants(network: &Network, members: &[NodeId]) -> Vec<(IpAddr, Mac)> {
    let members: BTreeSet<NodeId> = members.iter().copied().collect();
    let elections = network.machines.iter().filter_map(|machine| machine.election.as_ref());
    Vec::from_iter(BTreeSet::from_iter(elections.flat_map(|election| election.occupants(&members))))
}

#[test]
fn standby_names_node_of_other_cluster_or_foreign_machine() {
    simulate(|network| {
        let expected = [(ADDRESS, network.machines[1].peer.mac)];
        network.cut_power(0);
        network.run(2 * SECOND);
        network.start(0);
        network.run(SECOND);
        assert!(occupants(network, &[0, 1]).is_empty());
        assert_eq!(occupants(network, &[0]), expected);

        network.cut_power(1);
        network.machines[1].leased_until = u64::MAX;
        network.start(0);
        network.run(3 * SECOND);
        assert_eq!(occupants(network, &[0, 1]), expected);

        network.machines[0].fitness = Fitness::Unable;
        network.start(2);
        network.run(2 * SECOND);
        assert_eq!(occupants(network, &[0, 1]), expected);
    });
}

#[test]
fn holder_names_machine_that_gets_address_without_announcing_it() {
    simulate(|network| {
        network.cut_power(2);
        network.machines[2].leased_until = u64::MAX;
        network.run(21 * SECOND);
        assert_eq!(occupants(network, &[0]), [(ADDRESS, network.machines[2].peer.mac)]);

        network.cut_power(2);
        network.run(15 * SECOND);
        assert!(occupants(network, &[0]).is_empty());
        network.assert_holder(0, 0);
    });
}
