//! Members, mostly three, in one process on a simulated clock and a simulated network ([`crate::simulated`]), with
//! faults drawn from a seed.
//!
//! Randomness is seeded (`pintle_base::rng`). The network delays, loses and doubles messages, and is cut, also one-way.
//! Checked: at most one leader for a term, all apply the same entries at the same indexes and without gaps, logs agree,
//! no acknowledged write is lost, reads and writes are linearizable ([`history`]), everything works again once it is
//! healed, every member opens what its crash left behind.
//!
//! Not simulated: the disk's faults. What is written to files takes no time but what is drawn for a sync, a crash
//! cannot tear files, and disks neither fail nor fill up (the tests of `log` damage files instead). Snapshots are read
//! and written by tokio's blocking threads, during which the simulated clock stands still. TLS and HTTP/2 are left to
//! `tests/cluster.rs`.
//!
//! Not exact: tokio chooses at random in which order it wakes several waiters of one watch channel, and lets that be
//! seeded only where it is built as unstable. So a seed repeats what is drawn for faults, network, disks, clients and
//! election timeouts, but two of its runs drift apart in time. A run that fails names its seed;
//! `PINTLE_RAFT_SEED=<seed> TEST_ONLY=raft/unit TEST_NAME=sim::nothing make test` repeats that seed
//! until it fails again; `RAFT_TEST_LOG=debug` shows what happens. `PINTLE_RAFT_SEEDS=<count>` runs more seeds.

mod conditions;
mod histories;
mod history;
mod member;
mod membership;
mod run;
mod world;

use std::time::Duration;

use pintle_base::clock;

use crate::refusal::Refused;
use crate::simulated::Weather;
use run::{Cluster, Report, crashes, random, simulate, simulate_members};

/// Seeds of each of the tests below, which run beside each other.
const SEEDS: u64 = 8;

/// Runs of a seed that is to fail again.
const REPETITIONS: usize = 50;

/// Simulated time with faults, for each seed.
const LENGTH: Duration = Duration::from_secs(25);

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{variable} is no number: {text}")))
}

fn log() {
    if let Ok(filter) = std::env::var("RAFT_TEST_LOG") {
        // Another test may have been faster.
        let _ = pintle_base::telemetry::init(&filter, pintle_base::telemetry::Format::Text, &[]);
    }
}

fn run(seed: u64) -> Report {
    let report = simulate(seed, |cluster| random(cluster, seed, LENGTH));
    assert!(
        report.violations.is_empty(),
        "PINTLE_RAFT_SEED={seed} TEST_ONLY=raft/unit TEST_NAME=sim::nothing make test\n{}",
        report.violations.join("\n")
    );
    report
}

fn run_all(first: u64) {
    log();
    if let Some(seed) = number("PINTLE_RAFT_SEED") {
        for _ in (0..REPETITIONS).take_while(|_| first == 0) {
            println!("seed {seed}: {}", run(seed));
        }
        return;
    }
    let count = number("PINTLE_RAFT_SEEDS").unwrap_or(SEEDS);
    let (mut calls, mut acknowledged, mut terms) = (0, 0, 0);
    for seed in (first..).step_by(4).take(usize::try_from(count).unwrap_or(usize::MAX)) {
        let report = run(seed);
        calls += report.calls;
        acknowledged += report.acknowledged;
        terms += report.terms;
    }
    println!(
        "{count} seeds from {first}: {calls} calls, {acknowledged} writes acknowledged, {terms} terms with a leader"
    );
    assert!(acknowledged > 0 && terms as u64 > count, "the faults leave room for work, and leaders change");
}

#[test]
fn nothing_acknowledged_is_lost_a() {
    run_all(0);
}

#[test]
fn nothing_acknowledged_is_lost_b() {
    run_all(1);
}

#[test]
fn nothing_acknowledged_is_lost_c() {
    run_all(2);
}

#[test]
fn nothing_acknowledged_is_lost_d() {
    run_all(3);
}

/// The case of docs/internals/adr/0005: an old leader that was cut off meets a member that has forgotten the new one.
#[test]
fn wiped_member_does_not_help_stale_leader_undo_acknowledged_writes() {
    log();
    for seed in 0..4 {
        let report = simulate(seed, |cluster| async move {
            let second = Duration::from_secs(1);
            let old = cluster.leader_within(second * 30, |_| true).await.expect("a leader");
            let at = |id: u64| cluster.member(id).running().expect("it runs");
            assert!(cluster.append(&at(old), "before".to_owned(), second * 10).await);
            cluster.net.isolate(old, cluster.others(old));
            let new = cluster.leader_within(second * 30, |leader| leader != old).await.expect("a leader");
            assert!(cluster.append(&at(new), "acknowledged".to_owned(), second * 10).await);
            let wiped = cluster.others(old).find(|other| *other != new).expect("a third");
            cluster.member(new).crash().await;
            cluster.restart(wiped, second / 10, true).await;
            cluster.net.heal();
            // The two of them are a majority, and must not act as one.
            let undone = cluster.append(&at(old), "instead".to_owned(), second * 20).await;
            assert!(!undone, "the wiped member helped the old leader");
            cluster.member(new).start().await;
            assert!(cluster.append(&at(wiped), "after".to_owned(), second * 30).await, "it takes part again");
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}

/// A leader that was cut off does not know that it was replaced: what makes it sure of itself is what the others say
/// when it asks, and none of them speaks for it who may have forgotten a vote.
#[test]
fn deposed_leader_cannot_confirm_leadership() {
    log();
    for seed in 0..SEEDS {
        let report = simulate(seed, |cluster| async move {
            let second = Duration::from_secs(1);
            let old = cluster.leader_within(second * 30, |_| true).await.expect("a leader");
            let at = |id: u64| cluster.member(id).running().expect("it runs");
            assert!(cluster.append(&at(old), "before".to_owned(), second * 10).await);
            let index = at(old).node.confirm().await.expect("it leads");
            assert!(index >= at(old).node.applying.last(), "seed {seed}");
            cluster.net.isolate(old, cluster.others(old));
            let new = cluster.leader_within(second * 30, |leader| leader != old).await.expect("a leader");
            assert!(cluster.append(&at(new), "acknowledged".to_owned(), second * 10).await);
            assert_eq!(at(old).node.confirm().await, Err(Refused::NotLeader(None)), "seed {seed}: cut off");

            let wiped = cluster.others(old).find(|other| *other != new).expect("a third");
            cluster.restart(wiped, second / 10, true).await;
            assert!(at(wiped).node.newest_term().is_err(), "seed {seed}: it may have forgotten its vote");
            let acknowledged = at(new).node.applying.last();
            cluster.net.heal();
            if let Ok(index) = at(old).node.confirm().await {
                assert!(index >= acknowledged, "seed {seed}: {index} is before {acknowledged}");
            }
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}

#[test]
fn isolated_leader_relies_on_its_lease_only_for_calls_and_only_briefly() {
    log();
    for seed in 0..SEEDS {
        let report = simulate(seed, |cluster| async move {
            let leader = cluster.running(cluster.formed().await);
            let (id, term) = (leader.node.me().id, cluster.term());
            cluster.net.set_weather(Weather { slowest: 200, ..Weather::FAIR });
            // A confirmation gives no lease if it has to open a stream, or if the membership changes meanwhile.
            clock::sleep(Duration::from_secs(1)).await;
            for _ in 0..20 {
                leader.node.confirm().await.expect("it leads");
                if leader.node.holds_lease(term) {
                    break;
                }
            }

            cluster.net.isolate(id, cluster.others(id));
            assert!(leader.node.confirm_term(term).await.is_ok(), "seed {seed}");
            assert!(!leader.node.holds_lease(term + 1), "seed {seed}");
            let late_call = async {
                clock::sleep(crate::limits::LEADER_LEASE).await;
                leader.node.confirm_term(term).await
            };
            let (read, late_call) = tokio::join!(leader.node.confirm(), late_call);
            assert!(read.is_err() && late_call.is_err(), "seed {seed}");

            drop(leader);
            cluster.net.heal();
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}

/// A killed process takes its connections with it and its port refuses new ones: nobody waits for the election timeout.
#[test]
fn leader_is_replaced_immediately_after_its_process_exits() {
    log();
    for seed in 0..SEEDS {
        let report = simulate(seed, |cluster| async move {
            let second = Duration::from_secs(1);
            let old = cluster.leader_within(second * 30, |_| true).await.expect("a leader");
            let at = |id: u64| cluster.member(id).running().expect("it runs");
            assert!(cluster.append(&at(old), "before".to_owned(), second * 10).await);
            clock::sleep(second).await; // both followers vote and have heard of it
            let began = clock::now();
            let write = async {
                let new = cluster.leader_within(second * 30, |leader| leader != old).await.expect("a leader");
                assert!(cluster.append(&at(new), "after".to_owned(), second * 10).await);
                began.elapsed()
            };
            let ((), took) = tokio::join!(cluster.member(old).crash(), write);
            let shortest = cluster.member(old).options.silence();
            assert!(took < shortest / 2, "seed {seed}: {took:?}, an election by silence begins after {shortest:?}");
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}

/// A busy machine delays messages, and some break their connection. A leader that speaks leads on, even if its port
/// refuses new connections.
#[test]
fn no_follower_campaigns_while_leader_is_alive() {
    log();
    for seed in 0..SEEDS {
        let report = simulate(seed, |cluster| async move {
            let second = Duration::from_secs(1);
            let leader = cluster.leader_within(second * 30, |_| true).await.expect("a leader");
            let at = cluster.member(leader).running().expect("it runs");
            assert!(cluster.append(&at, "before".to_owned(), second * 10).await);
            clock::sleep(second).await;
            let terms = cluster.world.terms();
            cluster.net.set_weather(Weather { lost: 10, doubled: 0, slowest: 45_000 });
            cluster.net.refuse(leader);
            for number in 0..20 {
                cluster.append(&at, format!("meanwhile/{number}"), second * 10).await;
                clock::sleep(second).await;
            }
            assert_eq!((cluster.leader(), cluster.world.terms()), (Some(leader), terms), "seed {seed}");
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}

/// Its heartbeats go on, but nothing that it leads is acknowledged.
#[test]
fn leader_with_hung_disk_is_replaced() {
    let hang = |cluster: &Cluster, leader| cluster.member(leader).disk.slow(Some(Duration::from_secs(600)));
    another_leads_after(hang, async |cluster, leader| {
        cluster.restart(leader, Duration::from_secs(1), false).await;
        cluster.member(leader).disk.slow(None);
    });
}

/// Its heartbeats arrive, its entries do not: a router loses large packets.
#[test]
fn leader_that_cannot_replicate_is_replaced() {
    another_leads_after(|cluster, leader| cluster.net.withhold_entries(leader), async |cluster, _| cluster.net.heal());
}

/// Harms the leader, and demands that a follower can write again before that is healed.
fn another_leads_after(harm: fn(&Cluster, u64), heal: impl AsyncFn(&Cluster, u64) + Copy) {
    log();
    for seed in 0..SEEDS {
        let report = simulate(seed, |cluster| async move {
            let second = Duration::from_secs(1);
            let old = cluster.leader_within(second * 30, |_| true).await.expect("a leader");
            let at = |id: u64| cluster.member(id).running().expect("it runs");
            assert!(cluster.append(&at(old), "before".to_owned(), second * 10).await);
            clock::sleep(second).await;
            let began = clock::now();
            harm(&cluster, old);
            let follower = at(cluster.others(old).next().expect("a follower"));
            let mut number = 0;
            while !cluster.append(&follower, format!("meanwhile/{number}"), second).await {
                number += 1;
                assert!(began.elapsed() < second * 10, "seed {seed}: nobody else leads");
            }
            heal(&cluster, old).await;
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}

/// Requests to a partitioned or paused leader get no response. Requests to the next leader do not wait for them.
#[test]
fn requests_to_unresponsive_leader_do_not_block_requests_to_next_leader() {
    log();
    for seed in 0..SEEDS {
        let report = simulate(seed, |cluster| async move {
            let second = Duration::from_secs(1);
            let old = cluster.leader_within(second * 30, |_| true).await.expect("a leader");
            let at = |id: u64| cluster.member(id).running().expect("it runs");
            assert!(cluster.append(&at(old), "before".to_owned(), second * 10).await);
            clock::sleep(second).await;
            cluster.net.isolate(old, cluster.others(old));
            let followers: Vec<_> = cluster.others(old).map(at).collect();
            // More than may be in flight at once.
            let early = (0..20).map(|number: u32| {
                let (cluster, follower) = (&cluster, &followers[number as usize % 2]);
                async move {
                    clock::sleep(Duration::from_millis(10) * number).await;
                    cluster.read(follower).await;
                    cluster.append(follower, format!("early/{number}"), second * 10).await;
                }
            });
            let late = async {
                cluster.leader_within(second * 30, |leader| leader != old).await.expect("a leader");
                clock::sleep(Duration::from_millis(50)).await; // both have heard of it
                for (number, follower) in followers.iter().enumerate() {
                    let began = clock::now();
                    assert!(cluster.append(follower, format!("late/{number}"), second * 10).await);
                    cluster.read(follower).await;
                    assert!(began.elapsed() < Duration::from_millis(200), "seed {seed}: {:?}", began.elapsed());
                }
            };
            tokio::join!(futures::future::join_all(early), late);
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}

#[test]
fn leader_knows_which_followers_have_watchers() {
    log();
    let report = simulate(0, |cluster| async move {
        let second = Duration::from_secs(1);
        let leader = cluster.leader_within(second * 30, |_| true).await.expect("a leader");
        let at = cluster.member(leader).running().expect("it runs");
        assert!(cluster.append(&at, "a write".to_owned(), second * 10).await);
        clock::sleep(second).await; // all have answered
        for other in cluster.others(leader) {
            let link = at.node.link(other).expect("a member");
            assert_eq!(link.is_watched(), other != 1, "member {other}");
        }
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}

/// A member of etcd that was alone answered its clients while its log was still being written: the quorum of one was
/// itself, and it counted before its sync. A crash then lost what was acknowledged. Here an entry counts only from the
/// callback of the synced write, however many members there are: what a crash leaves of a member alone holds all that
/// was acknowledged, and all that anybody has read.
#[test]
fn etcd_14370_a_member_alone_acknowledges_and_shows_nothing_before_it_is_synced() {
    log();
    let mut acknowledged = 0;
    for seed in 0..SEEDS {
        let report = simulate_members(1, seed, |cluster| crashes(cluster, seed, LENGTH));
        assert_eq!(report.violations, [""; 0], "seed {seed}");
        acknowledged += report.acknowledged;
    }
    assert!(acknowledged > 0, "the crashes leave room for work");
}
