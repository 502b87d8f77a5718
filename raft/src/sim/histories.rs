//! Members of two histories of one cluster meet: they have the same cluster id, member ids and addresses.

use std::time::Duration;

use pintle_base::clock;

use super::run::{Cluster, simulate};
use super::{SEEDS, log};
use crate::history::Tag;
use crate::history::file::{self, Stored};
use crate::offline;

const SECOND: Duration = Duration::from_secs(1);
/// Finer than `Cluster::leader_within`: the first entry commits within a few milliseconds.
const POLL: Duration = Duration::from_millis(1);

/// Writes through member `id`, once that can reach a leader.
async fn write(cluster: &Cluster, id: u64, value: &str) {
    let at = cluster.member(id).running().expect("it runs");
    let has_leader = async {
        while at.reads.read_index().await.is_err() {
            clock::sleep(POLL).await;
        }
    };
    clock::timeout(SECOND * 60, has_leader).await.expect("a leader");
    assert!(cluster.append(&at, value.to_owned(), SECOND * 10).await, "{value} through member {id}");
}

async fn read(cluster: &Cluster, id: u64) -> Option<Vec<String>> {
    let at = cluster.member(id).running()?;
    clock::timeout(SECOND * 10, at.reads.read_index()).await.ok()?.ok()?;
    Some(at.ledger.commands())
}

/// Gives the cluster a write and a term above any that a new history reaches soon.
async fn age(cluster: &Cluster) {
    write(cluster, 1, "old").await;
    for _ in 0..4 {
        let leader = cluster.leader_within(SECOND * 30, |_| true).await.expect("a leader");
        cluster.restart(leader, SECOND * 3, false).await;
    }
    for member in &cluster.members {
        assert_eq!(read(cluster, member.id()).await.expect("a read"), ["old"]);
    }
}

#[track_caller]
fn assert_only_stopped(violations: &[String], id: u64, reason: &str) {
    let is_expected = |text: &String| text.starts_with(&format!("member {id} has stopped")) && text.contains(reason);
    assert!(matches!(violations, [only] if is_expected(only)), "{violations:?}");
}

#[test]
fn member_that_missed_new_bootstrap_is_rejected_and_stops() {
    log();
    for seed in 0..SEEDS {
        let report = simulate(seed, |cluster| async move {
            age(&cluster).await;
            for member in &cluster.members {
                member.crash().await;
            }
            cluster.world.begin_history();
            for id in [1, 2] {
                cluster.restart(id, Duration::ZERO, true).await;
            }
            write(&cluster, 1, "new").await;
            let leader = (cluster.leader(), cluster.world.terms());
            cluster.member(3).start().await;
            assert_eq!(read(&cluster, 3).await, None, "seed {seed}");
            assert_eq!((cluster.leader(), cluster.world.terms()), leader, "seed {seed}");

            // It has replayed its own log, whose entries differ from those of the new history.
            cluster.world.begin_history();
            cluster.restart(3, SECOND, true).await;
            write(&cluster, 3, "joined").await;
            for id in 1..=3 {
                assert_eq!(read(&cluster, id).await.expect("a read"), ["new", "joined"], "seed {seed}");
            }
            cluster.end().await
        });
        assert_only_stopped(&report.violations, 3, "another history");
    }
}

/// As kubeadm founds a store: the flags of the first member name only itself.
#[test]
fn sole_founder_that_lost_its_disk_stops_without_harming_cluster() {
    log();
    for seed in 0..SEEDS {
        let report = simulate(seed, |mut cluster| async move {
            age(&cluster).await;
            cluster.member(1).crash().await;
            cluster.member(1).wipe();
            cluster.members[0].options.peers.truncate(1);
            write(&cluster, 2, "before").await;
            let leader = (cluster.leader(), cluster.world.terms());
            // Half of the runs give it the time to found, and to become its own leader.
            let is_late = seed % 2 == 1;
            if is_late {
                cluster.net.isolate(1, cluster.others(1));
            }
            cluster.member(1).start().await;
            if is_late {
                assert_eq!(read(&cluster, 1).await.expect("it cannot know better"), [""; 0]);
                cluster.world.begin_history();
                cluster.net.heal();
            }
            clock::sleep(SECOND * 5).await;
            cluster.member(1).crash().await;
            write(&cluster, 3, "after").await;
            assert_eq!(cluster.leader(), leader.0, "seed {seed}");
            assert_eq!(read(&cluster, 2).await.expect("a read"), ["old", "before", "after"], "seed {seed}");
            let again = file::open(&cluster.member(1).options.data_dir, true).expect_err("it does not start again");
            assert!(again.to_string().contains("--initial-cluster-state=existing"), "{again}");
            cluster.end().await
        });
        assert_only_stopped(&report.violations, 1, "its old cluster still runs");
    }
}

#[test]
fn forced_member_and_old_cluster_reject_each_other() {
    log();
    for seed in 0..SEEDS {
        let report = simulate(seed, |cluster| async move {
            age(&cluster).await;
            cluster.member(1).crash().await;
            write(&cluster, 2, "majority").await;
            clock::sleep(SECOND).await;
            let mut expected = vec!["old".to_owned(), "majority".to_owned()];
            cluster.world.begin_history();
            offline::force_alone(&cluster.member(1).options.data_dir).expect("forced");
            cluster.member(1).start().await;
            clock::sleep(SECOND * 5).await;
            write(&cluster, 1, "alone").await;
            assert_eq!(read(&cluster, 1).await.expect("a read"), ["old", "alone"], "seed {seed}");
            cluster.world.begin_history();
            write(&cluster, 3, "still").await;
            expected.push("still".to_owned());
            assert_eq!(read(&cluster, 2).await, Some(expected), "seed {seed}");
            cluster.end().await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}

#[test]
fn directories_without_history_file_keep_working_and_admit_empty_member() {
    log();
    let report = simulate(0, |cluster| async move {
        age(&cluster).await;
        for member in &cluster.members {
            member.crash().await;
            std::fs::remove_file(member.options.data_dir.join("history")).expect("remove");
        }
        cluster.member(3).wipe();
        for member in &cluster.members {
            member.start().await;
        }
        write(&cluster, 3, "new").await;
        let stored = file::read(&cluster.member(3).options.data_dir).expect("read");
        assert_eq!(stored, Some(Stored::Active(Tag::LEGACY)));
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}

/// The first leader may die before a majority knows its id. The founders must end up with one id all the same.
#[test]
fn founders_agree_on_history_id_despite_crashes() {
    log();
    for seed in 0..SEEDS * 5 {
        let report = simulate(seed, |cluster| async move {
            let elected = async {
                while cluster.leader().is_none() {
                    clock::sleep(POLL).await;
                }
            };
            clock::timeout(SECOND * 30, elected).await.expect("a leader");
            // Simulated time: the seed chooses the moment of the crash.
            clock::sleep(Duration::from_millis(seed % 10)).await;
            let first = cluster.leader().expect("a leader");
            cluster.net.isolate(first, cluster.others(first));
            cluster.restart(first, SECOND * 5, false).await;
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0], "seed {seed}");
    }
}
