//! Membership changes and leadership transfers that meet a failure.

use std::time::Duration;

use pintle_base::clock;

use super::log;
use super::run::{Cluster, simulate, simulate_members};
use crate::members::{Change, ChangeError, change};

const MS: Duration = Duration::from_millis(1);

/// The leader and two followers, once all have the log.
async fn roles(cluster: &Cluster) -> [u64; 3] {
    let leader = cluster.formed().await;
    cluster.time_to_write(leader).await;
    clock::sleep(MS * 1000).await;
    let followers: Vec<u64> = cluster.others(leader).collect();
    [leader, followers[0], followers[1]]
}

#[test]
fn next_leader_completes_a_change_wherever_it_was_interrupted() {
    log();
    let mut joint_crashes = 0;
    for step in 0..16 {
        let joint_crashes = &mut joint_crashes;
        let report = simulate_members(4, step.into(), |cluster| async move {
            let [leader, leaving, staying] = roles(&cluster).await;
            cluster.net.set_conditions(MS * 40, Duration::ZERO, 0);
            let voter_sets = |id| cluster.running(id).node.membership().get_joint_config().clone();

            let _ =
                clock::timeout(MS * 25 * step, change(&cluster.running(leader).node, Change::Remove(leaving))).await;
            *joint_crashes += usize::from(voter_sets(staying).len() == 2);
            cluster.restart(leader, MS * 100, false).await;
            clock::sleep(MS * 10_000).await;

            let sets = voter_sets(staying);
            assert_eq!(sets.len(), 1, "step {step}: {sets:?}");
            let is_listed = cluster.running(staying).node.fresh().peer(leaving).is_some();
            assert_eq!(is_listed, sets[0].contains(&leaving), "step {step}: it must not remain as a learner");
            if !is_listed {
                cluster.member(leaving).crash().await;
            }
            cluster.member(leader).crash().await;
            cluster.time_to_write(staying).await;
            cluster.end().await
        });
        assert_eq!(report.violations, [""; 0]);
    }
    assert!(joint_crashes > 0, "no crash hit the joint configuration");
}

#[test]
fn removal_is_refused_right_after_another_member_failed() {
    log();
    let report = simulate(0, |cluster| async move {
        let [leader, failed, leaving] = roles(&cluster).await;
        cluster.net.isolate(failed, cluster.others(failed));
        let removed = change(&cluster.running(leader).node, Change::Remove(leaving)).await;
        assert!(matches!(removed, Err(ChangeError::Unhealthy(_))), "{removed:?}");
        cluster.time_to_write(leader).await;
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}

#[test]
fn removal_is_refused_while_the_disk_of_a_remaining_member_hangs() {
    log();
    let report = simulate(0, |cluster| async move {
        let [leader, hung, leaving] = roles(&cluster).await;
        cluster.member(hung).disk.set_delay(MS * 20_000);
        cluster.time_to_write(leader).await;
        clock::sleep(MS * 3000).await;
        cluster.member(hung).disk.set_delay(Duration::ZERO);

        let removed = change(&cluster.running(leader).node, Change::Remove(leaving)).await;
        assert!(matches!(removed, Err(ChangeError::Unhealthy(_))), "{removed:?}");
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}

#[test]
fn transfer_to_a_dead_member_fails_without_an_election() {
    log();
    let report = simulate(0, |cluster| async move {
        let [leader, dead, alive] = roles(&cluster).await;
        let term = cluster.term();
        cluster.member(dead).crash().await;

        let moved = change(&cluster.running(leader).node, Change::TransferLeader(Some(dead))).await;
        assert!(matches!(moved, Err(ChangeError::Unhealthy(_))), "{moved:?}");
        cluster.time_to_write(leader).await;
        assert_eq!(cluster.term(), term);

        assert_eq!(change(&cluster.running(leader).node, Change::TransferLeader(None)).await, Ok(()));
        assert_eq!((cluster.leader(), cluster.term()), (Some(alive), term + 1));
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}
