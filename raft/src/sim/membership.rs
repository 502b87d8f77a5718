//! Membership changes and leadership transfers that meet a failure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use pintle_base::clock;

use super::log;
use super::run::{Cluster, simulate, simulate_members};
use crate::core::Membership;
use crate::machine::Peer;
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

/// Restarts the leader during the removal of `leaving`. The cluster must end with one set of voters, and survive the loss
/// of a member. Returns whether the removal took effect.
async fn interrupt_removal(cluster: &Cluster, [leader, leaving, staying]: [u64; 3]) -> bool {
    cluster.restart(leader, MS * 100, false).await;
    clock::sleep(MS * 10_000).await;

    let membership = cluster.running(staying).node.membership();
    let sets = membership.get_joint_config();
    assert_eq!(sets.len(), 1, "{sets:?}");
    let is_removed = !sets[0].contains(&leaving);
    assert_eq!(membership.get_node(&leaving).is_none(), is_removed, "it must not remain as a learner");

    if is_removed {
        cluster.member(leaving).crash().await;
    }
    cluster.member(leader).crash().await;
    cluster.time_to_write(staying).await;
    is_removed
}

#[test]
fn interrupted_change_takes_effect_wholly_or_not_at_all() {
    log();
    let mut outcomes = BTreeSet::new();
    for step in 0..16 {
        let outcomes = &mut outcomes;
        let report = simulate_members(4, step.into(), |cluster| async move {
            let roles @ [leader, leaving, _] = roles(&cluster).await;
            cluster.net.set_conditions(MS * 40, Duration::ZERO, 0);
            let _ =
                clock::timeout(MS * 15 * step, change(&cluster.running(leader).node, Change::Remove(leaving))).await;
            outcomes.insert(interrupt_removal(&cluster, roles).await);
            cluster.end().await
        });
        assert_eq!(report.violations, [""; 0]);
    }
    assert_eq!(outcomes.len(), 2, "the crashes must span the change");
}

/// Releases up to `98433dc5` pass through one for every change of the voters.
#[test]
fn next_leader_leaves_a_joint_configuration() {
    log();
    let report = simulate_members(4, 0, |cluster| async move {
        let roles @ [leader, leaving, _] = roles(&cluster).await;
        let node = cluster.running(leader).node;
        let _unfinished = Arc::clone(&node.changing).lock_owned().await;

        let sets = vec![node.membership().voter_ids().collect(), cluster.others(leaving).collect()];
        let joint = Membership::new(sets, node.given.clone()).expect("a membership");
        node.raft.append_membership(joint, EntryPayload::Blank, []).await.expect("committed");
        assert_eq!(node.membership().get_joint_config().len(), 2);
        drop(node);

        assert!(interrupt_removal(&cluster, roles).await);
        cluster.end().await
    });
    assert_eq!(report.violations, [""; 0]);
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
fn removal_keeps_the_quorum_when_a_disk_hangs_in_an_idle_cluster() {
    log();
    for (hung, leaving) in [(1, 2), (1, 0), (2, 0)] {
        let report = simulate(0, |cluster| async move {
            let roles = roles(&cluster).await;
            let node = cluster.running(roles[0]).node;
            cluster.member(roles[hung]).disk.set_delay(MS * 20_000);

            let removed = change(&node, Change::Remove(roles[leaving])).await;
            assert!(removed.is_err());
            clock::sleep(MS * 10_000).await;
            assert_eq!(node.membership().voter_ids().count(), 3, "{removed:?}");

            drop(node);
            cluster.member(roles[hung]).disk.set_delay(Duration::ZERO);
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0]);
    }
}

/// Changes the peer address of member `id`, through member `via`.
async fn update(cluster: &Cluster, via: u64, id: u64, address: &str) -> Result<(), ChangeError> {
    let node = cluster.running(via).node;
    let recorded = node.current().peer(id).cloned().expect("a member");
    change(&node, Change::Update(Peer { peer_addr: address.to_owned(), ..recorded })).await
}

#[test]
fn voter_that_the_quorum_needs_moves_only_to_an_address_where_it_responds() {
    log();
    let report = simulate(0, |cluster| async move {
        let [leader, dead, moving] = roles(&cluster).await;
        cluster.member(dead).crash().await;
        let address = "127.0.0.1:99";

        let updated = update(&cluster, leader, moving, address).await;
        assert!(matches!(updated, Err(ChangeError::Unhealthy(_))), "{updated:?}");
        cluster.time_to_write(leader).await;

        cluster.net.add_alias(address, moving);
        assert_eq!(update(&cluster, leader, moving, address).await, Ok(()));
        cluster.time_to_write(leader).await;
        cluster.net.detach(address);
        cluster.end().await
    });
    assert_eq!(report.violations, [""; 0]);
}

#[test]
fn leader_hands_over_before_it_moves_to_an_address_where_it_does_not_respond() {
    log();
    let report = simulate(0, |cluster| async move {
        let [old, first, second] = roles(&cluster).await;
        assert_eq!(update(&cluster, old, old, "127.0.0.1:99").await, Ok(()));
        clock::sleep(MS * 3000).await;
        cluster.time_to_write(first).await;
        cluster.time_to_write(second).await;

        assert_eq!(update(&cluster, first, old, &format!("127.0.0.1:{old}")).await, Ok(()));
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}

#[test]
fn follower_lists_a_learner_as_soon_as_it_has_added_it() {
    log();
    let report = simulate(0, |cluster| async move {
        let [_, follower, _] = roles(&cluster).await;
        cluster.net.set_conditions(Duration::ZERO, Duration::ZERO, 200);
        let node = cluster.running(follower).node;
        for id in 10..30 {
            let peer = Peer { id, peer_addr: format!("127.0.0.1:{id}"), ..Peer::default() };
            // The losses can cause an election.
            if change(&node, Change::AddLearner(peer)).await.is_ok() {
                assert!(node.current().peer(id).is_some(), "member {id}");
            }
        }
        assert!(node.current().peers.len() > 3);
        drop(node);
        cluster.end().await
    });
    assert_eq!(report.violations, [""; 0]);
}

#[test]
fn member_without_a_history_does_not_report_its_peers_as_unreachable() {
    log();
    let report = simulate(0, |cluster| async move {
        let [leader, wiped, other] = roles(&cluster).await;
        cluster.net.isolate(wiped, [leader]);
        cluster.restart(wiped, MS * 100, true).await;

        let link = cluster.running(wiped).node.link(other).expect("a member");
        link.measure().await;
        assert_eq!(link.problem(), None);
        drop(link);
        cluster.settle().await
    });
    assert_eq!(report.violations, [""; 0]);
}

#[test]
fn leader_hands_over_only_if_followers_apply_much_faster() {
    log();
    for (followers_take, transfers) in [(0, 1), (5000, 0), (12_000, 0)] {
        let report = simulate(0, |cluster| async move {
            let [leader, first, second] = roles(&cluster).await;
            let term = cluster.term();
            cluster.running(leader).member.stall_apply(MS * 12_000);
            for follower in [first, second] {
                cluster.running(follower).member.stall_apply(MS * followers_take);
            }

            cluster.append(&cluster.running(first), "stalls".to_owned(), MS * 6000).await;
            let is_available = cluster.append(&cluster.running(second), "next".to_owned(), MS * 3000).await;
            assert_eq!(is_available, transfers == 1, "followers take {followers_take} ms");
            clock::sleep(MS * 10_000).await;
            assert_eq!(cluster.term(), term + transfers, "followers take {followers_take} ms");
            cluster.settle().await
        });
        assert_eq!(report.violations, [""; 0]);
    }
}

#[test]
fn only_the_leader_of_the_given_term_commits_ahead_of_a_slow_apply() {
    log();
    let report = simulate(0, |cluster| async move {
        let [leader, follower, _] = roles(&cluster).await;
        let current = cluster.term();
        let applied = cluster.running(leader).node.applying.last();
        cluster.running(leader).member.stall_apply(MS * 2000);

        for (id, term) in [(follower, current), (leader, current - 1), (leader, current), (leader, current)] {
            let committed = cluster.running(id).node.commit_ahead(term, vec!["renewal".into()]).await;
            assert_eq!(committed.is_ok(), (id, term) == (leader, current), "member {id}, term {term}");
        }
        assert_eq!(cluster.running(leader).node.applying.last(), applied);
        cluster.end().await
    });
    assert_eq!(report.violations, [""; 0]);
}

#[test]
fn large_entry_on_a_narrow_link_causes_no_transfer() {
    log();
    let report = simulate(0, |cluster| async move {
        let [leader, ..] = roles(&cluster).await;
        let term = cluster.term();
        cluster.net.withhold_entries(leader);
        let arrival = async {
            clock::sleep(MS * 3000).await;
            cluster.net.heal();
        };

        let running = cluster.running(leader);
        let (is_acknowledged, ()) = tokio::join!(cluster.append(&running, "x".repeat(1 << 20), MS * 6000), arrival);
        assert_eq!((is_acknowledged, cluster.term()), (true, term));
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
