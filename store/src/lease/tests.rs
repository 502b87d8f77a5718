use pintle_base::clock;

use super::*;

const GRACE: Duration = Duration::from_secs(7);

fn record(ttl_seconds: i64, stamp: u64) -> LeaseRecord {
    LeaseRecord { ttl_seconds, stamp }
}

/// A member that knows a leader, and has applied grants with these TTLs. Ids and stamps count from 1.
fn granted(ttls: &[i64]) -> LeaseTimes {
    let times = LeaseTimes::default();
    times.leader_elected(GRACE);
    for (id, ttl) in (1..).zip(ttls) {
        times.changed(id, Some(record(*ttl, id.unsigned_abs())), false);
    }
    times
}

async fn pass(seconds: u64, members: &[&LeaseTimes]) {
    for _ in 0..seconds {
        clock::sleep(Duration::from_secs(1)).await;
        members.iter().for_each(|times| times.tick());
    }
}

fn left(times: &LeaseTimes, id: i64) -> i64 {
    times.time_to_live(id).expect("the lease exists").1
}

/// Logs a renewal of lease 1 in term 1, which the first member leads.
fn open_window(ttl: i64, members: &[&LeaseTimes]) {
    for times in members {
        times.changed(1, Some(record(ttl, 9)), true);
    }
    members[0].open_window(1, 1, clock::now());
}

#[tokio::test(start_paused = true)]
async fn lease_is_due_after_ttl_and_again_after_retry_interval() {
    let times = granted(&[10, 20]);
    assert_eq!(times.take_due(), vec![]);
    pass(10, &[&times]).await;
    assert_eq!(times.take_due(), vec![LeaseExpire { id: 1, stamp: 1 }]);
    assert_eq!(times.take_due(), vec![]);
    pass(limits::LEASE_EXPIRY_RETRY.as_secs(), &[&times]).await;
    assert_eq!(times.take_due(), vec![LeaseExpire { id: 1, stamp: 1 }]);
    times.changed(1, None, false);
    times.changed(2, Some(record(20, 3)), false);
    pass(19, &[&times]).await;
    assert_eq!(times.take_due(), vec![]);
    assert_eq!(times.time_to_live(2), Some((20, 1)));
    assert_eq!(times.time_to_live(1), None);
}

#[tokio::test(start_paused = true)]
async fn leader_change_expires_no_lease_and_extends_none_beyond_grace() {
    let times = granted(&[600, 20, 2]);
    pass(19, &[&times]).await;
    assert_eq!(times.take_due(), vec![LeaseExpire { id: 3, stamp: 3 }], "the one before has proposed its end");
    times.leader_elected(GRACE);
    assert_eq!([1, 2, 3].map(|id| left(&times, id)), [581, 7, 2]);
    assert_eq!(times.take_due(), vec![]);
    pass(2, &[&times]).await;
    assert_eq!(times.take_due(), vec![LeaseExpire { id: 3, stamp: 3 }]);
    times.leader_elected(GRACE);
    assert_eq!(times.take_due(), vec![LeaseExpire { id: 3, stamp: 3 }], "no second grace, and no wait for a retry");
}

#[tokio::test(start_paused = true)]
async fn leaderless_or_paused_time_does_not_count_against_ttl() {
    let times = granted(&[30]);
    pass(5, &[&times]).await;
    times.leader_lost();
    pass(100, &[&times]).await;
    times.leader_elected(GRACE);
    assert_eq!(left(&times, 1), 25);
    clock::sleep(Duration::from_secs(100)).await;
    assert_eq!(left(&times, 1), 25 - limits::LEASE_CLOCK_GAP.as_secs().cast_signed());
}

#[tokio::test(start_paused = true)]
async fn renewal_skips_log_only_in_open_window_of_same_term() {
    let leader = granted(&[10]);
    assert_eq!([leader.renew(1, 1), leader.renew(2, 1)], [Renewal::MustBeLogged, Renewal::NotFound]);
    open_window(10, &[&leader]);
    assert_eq!(leader.renew(1, 2), Renewal::MustBeLogged);
    for _ in 0..limits::LEASE_WINDOW.as_secs() {
        assert_eq!((leader.renew(1, 1), left(&leader, 1)), (Renewal::Done(10), 10));
        pass(1, &[&leader]).await;
    }
    assert_eq!(leader.renew(1, 1), Renewal::MustBeLogged);
}

#[tokio::test(start_paused = true)]
async fn lease_does_not_expire_while_renewal_is_being_logged() {
    let leader = granted(&[10]);
    pass(9, &[&leader]).await;
    assert_eq!(leader.renew(1, 1), Renewal::MustBeLogged);
    pass(9, &[&leader]).await;
    assert_eq!(leader.take_due().len(), 0);
    pass(1, &[&leader]).await;
    assert_eq!(leader.take_due().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn proposed_expiry_closes_window_until_renewal_is_logged() {
    let leader = granted(&[10]);
    open_window(10, &[&leader]);
    pass(10, &[&leader]).await;
    assert_eq!(leader.take_due().len(), 1);
    // The proposal may still commit, also if this member regains its quorum in the same term.
    leader.leader_elected(GRACE);
    leader.open_window(1, 1, clock::now());
    assert_eq!(leader.renew(1, 1), Renewal::MustBeLogged);
    open_window(10, &[&leader]);
    assert_eq!(leader.renew(1, 1), Renewal::Done(10));
}

#[tokio::test(start_paused = true)]
async fn new_leader_covers_unlogged_renewals_and_abandoned_lease_still_expires() {
    let (old, new) = (granted(&[20]), granted(&[20]));
    open_window(20, &[&old, &new]);
    for _ in 0..5 {
        pass(10, &[&old, &new]).await;
        assert_eq!(old.renew(1, 1), Renewal::Done(20));
    }
    new.leader_elected(GRACE);
    assert_eq!(left(&new, 1), 20);
    let mut elections = 0;
    while new.take_due().is_empty() && elections < 1000 {
        pass(1, &[&new]).await;
        new.leader_elected(GRACE);
        elections += 1;
    }
    assert_eq!(elections, 10 + 20 + 1, "the rest of the window, the TTL, and what the one grace period added");
}

#[tokio::test(start_paused = true)]
async fn next_window_is_wanted_before_current_one_closes() {
    let leader = granted(&[10]);
    open_window(10, &[&leader]);
    assert_eq!((leader.renew(1, 1), leader.wants_windows()), (Renewal::Done(10), false));

    pass((limits::LEASE_WINDOW - limits::LEASE_WINDOW_RESERVE).as_secs() + 1, &[&leader]).await;
    assert_eq!(leader.renew(1, 1), Renewal::Done(10));
    assert_eq!(leader.take_wanted_windows(), BTreeMap::from([(1, 1)]));
}

#[tokio::test(start_paused = true)]
async fn checkpoint_applies_to_loaded_and_replayed_leases_with_same_stamp() {
    let before = granted(&[300, 300, 300]);
    pass(100, &[&before]).await;

    let after = LeaseTimes::resuming(&before.checkpoints());
    after.load(vec![(1, record(300, 1)), (2, record(300, 8))]);
    after.changed(3, Some(record(300, 3)), false);
    after.leader_elected(GRACE);
    assert_eq!([1, 2, 3].map(|id| left(&after, id)), [200, 300, 200]);
}

#[tokio::test(start_paused = true)]
async fn checkpoint_covers_later_renewals_in_open_window() {
    let before = granted(&[300]);
    open_window(300, &[&before]);
    pass(10, &[&before]).await;

    let after = LeaseTimes::resuming(&before.checkpoints());
    after.load(vec![(1, record(300, 9))]);
    after.leader_elected(GRACE);
    pass(limits::LEASE_WINDOW.as_secs(), &[&after]).await;
    after.leader_elected(GRACE);
    assert_eq!(left(&after, 1), 290);
}

#[tokio::test(start_paused = true)]
async fn committed_renewal_opens_no_window_for_regranted_or_expiring_lease() {
    let leader = granted(&[10, 10, 1]);
    let stamps = [1, 2, 3].map(|id| (id, leader.stamp_if_windowless(id, 1).unwrap()));
    leader.changed(2, None, false);
    leader.changed(2, Some(record(10, 4)), false);
    pass(1, &[&leader]).await;
    assert_eq!(leader.take_due().len(), 1);

    for (id, stamp) in stamps {
        leader.open_window_ahead(id, stamp, 1, clock::now());
    }
    let renewals = [1, 2, 3].map(|id| leader.renew(id, 1));
    assert_eq!(renewals, [Renewal::Done(10), Renewal::MustBeLogged, Renewal::MustBeLogged]);
    assert_eq!([1, 2, 3].map(|id| leader.stamp_if_windowless(id, 1)), [None, Some(4), None]);
}
