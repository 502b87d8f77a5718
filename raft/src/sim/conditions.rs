//! Progress under lasting conditions: slow disks and slow networks, with the timing of a server.

use std::time::Duration;

use pintle_base::clock;

use super::log;
use super::run::{Cluster, random, simulate, simulate_members};

const MS: Duration = Duration::from_millis(1);

/// Sync time and round trip, in milliseconds.
const CONDITIONS: [(u32, u32); 9] =
    [(0, 0), (30, 0), (100, 0), (250, 0), (700, 0), (0, 60), (0, 130), (0, 250), (700, 250)];

async fn slow_down(cluster: &mut Cluster, sync: u32, round_trip: u32) -> u64 {
    cluster.net.set_conditions(MS * round_trip, MS * round_trip / 10, 0);
    cluster.members.iter().for_each(|member| member.disk.set_delay(MS * sync));
    cluster.use_server_timing().await;

    cluster.time_to_write(cluster.formed().await).await;
    clock::sleep(MS * 4000).await;
    cluster.formed().await
}

#[test]
fn slow_cluster_keeps_its_leader() {
    log();
    for (sync, round_trip) in CONDITIONS.into_iter().chain([(2000, 0), (0, 800)]) {
        let report = simulate(1, |mut cluster| async move {
            slow_down(&mut cluster, sync, round_trip).await;
            let term = cluster.term();
            for number in 0..12 {
                let written = cluster.append(&cluster.running(1 + number % 3), number.to_string(), MS * 5000).await;
                assert!(written, "sync {sync} ms, round trip {round_trip} ms");
                clock::sleep(MS * 1500).await;
            }
            assert_eq!(cluster.term(), term, "sync {sync} ms, round trip {round_trip} ms");
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0]);
    }
}

#[test]
fn requests_on_a_slow_network_do_not_wait_for_earlier_ones() {
    log();
    let report = simulate(1, |mut cluster| async move {
        let leader = slow_down(&mut cluster, 0, 200).await;
        let follower = cluster.others(leader).next().expect("a follower");

        for (member, limit) in [(leader, MS * 330), (follower, MS * 600)] {
            let at = cluster.running(member);
            let write_and_read = async |number: u32| {
                clock::sleep(MS * 70 * number).await;
                assert!(cluster.append(&at, format!("{member}-{number}"), limit).await, "write {number} at {member}");
                let began = clock::now();
                cluster.read(&at).await;
                assert!(began.elapsed() < limit, "read {number} at {member}: {:?}", began.elapsed());
            };
            futures::future::join_all((0..50).map(write_and_read)).await;
        }
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}

#[test]
fn slow_cluster_replaces_its_leader_in_one_election() {
    log();
    for (sync, round_trip) in CONDITIONS {
        for seed in 0..8 {
            let report = simulate(seed, |mut cluster| async move {
                let case = format!("seed {seed}, sync {sync} ms, round trip {round_trip} ms");
                let old = slow_down(&mut cluster, sync, round_trip).await;
                let term = cluster.term();

                let fail = async {
                    if seed % 2 == 0 {
                        cluster.member(old).crash().await;
                    } else {
                        cluster.net.isolate(old, cluster.others(old));
                    }
                };
                let recover = async {
                    let began = clock::now();
                    let new = cluster.leader_within(MS * 30_000, |leader| leader != old).await.expect(&case);
                    cluster.time_to_write(new).await;
                    began.elapsed()
                };
                let ((), outage) = tokio::join!(fail, recover);

                // Two votes, the first entry of the term, and the write.
                assert!(outage < MS * (1000 + 4 * sync + 12 * round_trip), "{case}: {outage:?}");
                assert_eq!(cluster.term(), term + 1, "{case}");
                cluster.settle().await
            });
            assert_eq!(report.violations, [""; 0]);
        }
    }
}

/// As when the datastore that all virtual machines share is busy.
#[test]
fn leader_stays_when_all_disks_become_slow_at_once() {
    log();
    let report = simulate(0, |mut cluster| async move {
        let leader = slow_down(&mut cluster, 0, 0).await;
        let term = cluster.term();
        for delay in [3000, 0, 600, 1500] {
            cluster.members.iter().for_each(|member| member.disk.set_delay(MS * delay));
            cluster.time_to_write(leader).await;
        }
        assert_eq!(cluster.term(), term);
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}

/// Five members: one is down, and the leader reaches only a follower without which the others have no majority.
#[test]
fn leader_of_a_minority_releases_its_follower() {
    log();
    for seed in 0..4 {
        let report = simulate_members(5, seed, |mut cluster| async move {
            let old = slow_down(&mut cluster, 0, 0).await;
            let others: Vec<u64> = cluster.others(old).collect();
            cluster.member(others[0]).crash().await;
            cluster.net.isolate(old, [others[1], others[2]]);
            assert!(cluster.time_to_write(others[1]).await < MS * 10_000, "seed {seed}");
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0]);
    }
}

#[test]
fn no_acknowledged_write_is_lost_to_faults_in_a_slow_cluster() {
    log();
    for (seed, (sync, round_trip)) in (0..).zip(CONDITIONS) {
        let report = simulate(seed, |mut cluster| async move {
            slow_down(&mut cluster, sync, round_trip).await;
            random(cluster, seed, super::LENGTH).await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}

#[test]
fn new_leader_finds_the_end_of_a_short_log_in_one_step() {
    log();
    let report = simulate(0, |mut cluster| async move {
        cluster.members.iter_mut().for_each(|member| member.options.snapshot_entries = 10_000);
        let old = slow_down(&mut cluster, 0, 250).await;
        let [behind, ahead] = cluster.others(old).collect::<Vec<_>>()[..] else { panic!("two followers") };
        for _ in 0..200 {
            cluster.time_to_write(old).await;
        }
        cluster.net.isolate(old, [behind]);
        cluster.time_to_write(old).await;
        cluster.net.isolate(old, [ahead]);

        cluster.leader_within(MS * 30_000, |leader| leader == ahead).await.expect("a leader");
        let took = cluster.time_to_write(ahead).await;
        assert!(took < MS * 2000, "{took:?}");
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}
