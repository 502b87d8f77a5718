//! Leases while the store is slow, cut off or restarted.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::{StreamExt, stream};
use pintle_base::clock;
use pintle_proto::etcdserverpb::lease_client::LeaseClient;
use pintle_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use pintle_proto::store_v1::LeaseGrant;

use super::local::{Local, command};
use crate::auth::Actor;
use crate::command::Operation;
use crate::options::StoreOptions;
use crate::store::Store;
use crate::{etcd, limits};

const SECOND: Duration = Duration::from_secs(1);

/// A store and its client, with the leases 1 and 2. Only the first has a window.
async fn granted(ttl: i64) -> (Local, Store) {
    let local = Local::with(StoreOptions { request_timeout: SECOND * 60, ..StoreOptions::default() }).attached();
    let client = local.store.acting_for(Actor::Anonymous, None);
    for id in [1, 2] {
        client.lease_grant(LeaseGrantRequest { id, ttl }).await.unwrap();
    }
    assert_eq!(renew(&client, 1).await, ttl);
    (local, client)
}

async fn renew(store: &Store, id: i64) -> i64 {
    store.lease_keep_alive(id).await.unwrap().ttl
}

#[tokio::test(start_paused = true)]
async fn renewals_are_acknowledged_while_log_stalls_past_end_of_first_window() {
    let (local, client) = granted(2).await;
    let renew_for = async |seconds: u64| {
        for _ in 0..seconds {
            clock::sleep(SECOND).await;
            assert_eq!(clock::timeout(SECOND, renew(&client, 1)).await.unwrap(), 2);
        }
    };
    renew_for(limits::LEASE_WINDOW.as_secs() - 5).await;
    let _stall = local.log.stall.lock().await;
    renew_for(limits::LEASE_WINDOW_RESERVE.as_secs()).await;
}

#[tokio::test(start_paused = true)]
async fn lease_is_extended_while_its_renewal_waits_for_log() {
    let (local, client) = granted(2).await;
    let stall = local.log.stall.lock().await;
    let (own, first, ()) = tokio::join!(renew(&local.store, 1), renew(&client, 2), async {
        clock::sleep(SECOND * 20).await;
        assert_eq!(local.store.metrics().counters.leases_expired.get(), 0);
        drop(stall);
    });
    assert_eq!([own, first], [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn renewal_waits_for_unapplied_grant_and_sees_unapplied_revocation() {
    let (local, client) = granted(10).await;
    let operations = [Operation::LeaseRevoke(1), Operation::LeaseGrant(LeaseGrant { id: 3, ttl_seconds: 5 })];
    *local.log.unapplied.lock() = operations.iter().map(|operation| command(operation.clone(), None)).collect();
    for (id, ttl) in [(1, Some(0)), (2, Some(10)), (3, None), (4, Some(0))] {
        assert_eq!(clock::timeout(SECOND, renew(&client, id)).await.ok(), ttl, "lease {id}");
    }

    local.apply(&operations);
    local.log.unapplied.lock().clear();
    assert_eq!([renew(&client, 1).await, renew(&client, 3).await], [0, 5]);
}

#[tokio::test(start_paused = true)]
async fn lease_does_not_expire_behind_deferred_renewals_of_its_stream() {
    // Lease 1 is renewed and its response waits, or its renewal cannot even start.
    for deferred in [1, limits::LEASE_BATCHES_IN_FLIGHT + 1] {
        let (local, client) = granted(2).await;
        let ids = [vec![2_i64; deferred], vec![1]].concat();
        let one_by_one = stream::iter(ids.clone()).then(|id| async move {
            clock::sleep(SECOND / 100).await;
            Ok::<i64, tonic::Status>(id)
        });

        let stall = local.log.stall.lock().await;
        let responses = client.lease_keep_alive_stream(one_by_one.boxed(), None).map(Result::unwrap);
        let (renewed, ()) = tokio::join!(responses.map(|it| (it.id, it.ttl)).collect::<Vec<_>>(), async {
            clock::sleep(SECOND * 20).await;
            assert_eq!(local.store.metrics().counters.leases_expired.get(), 0);
            drop(stall);
        });
        assert_eq!(renewed, ids.into_iter().map(|id| (id, 2)).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn responses_keep_their_order_behind_a_deferred_renewal() {
    let (local, _) = granted(600).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (router, stop) = (etcd::router(&local.store), local.group.token());
    local.group.spawn("serve", async move { etcd::serve(router, listener, None, stop).await.unwrap() });
    let mut leases = LeaseClient::connect(endpoint).await.unwrap();

    let stall = local.log.stall.lock().await;
    let requests = tokio_stream::iter([2, 1].map(|id| LeaseKeepAliveRequest { id }));
    let mut responses = leases.lease_keep_alive(requests).await.unwrap().into_inner();
    assert!(clock::timeout(limits::LEASE_LOG_WAIT * 3, responses.message()).await.is_err());
    drop(stall);
    assert_eq!(responses.message().await.unwrap().unwrap().id, 2);
    assert_eq!(responses.message().await.unwrap().unwrap().id, 1);
    assert!(responses.message().await.unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn leader_that_has_not_noticed_lost_quorum_expires_nothing() {
    let (local, client) = granted(2).await;
    local.log.leaderless.store(true, Ordering::SeqCst);
    clock::sleep(SECOND * 5).await;
    local.log.leaderless.store(false, Ordering::SeqCst);
    clock::sleep(SECOND).await;
    assert_eq!(renew(&client, 1).await, 2);

    clock::sleep(SECOND * 4).await;
    assert_eq!(renew(&client, 2).await, 0, "an abandoned lease still ends");
}

#[tokio::test(start_paused = true)]
async fn legacy_cluster_skips_log_until_member_is_rolled_back() {
    let (local, client) = granted(10).await;
    local.log.is_legacy.store(true, Ordering::SeqCst);
    for (is_upgraded, entries) in [(true, 0), (false, 1)] {
        local.log.is_upgraded.store(is_upgraded, Ordering::SeqCst);
        let before = local.store.standing().last_log;
        assert_eq!(renew(&client, 1).await, 10);
        assert_eq!(local.store.standing().last_log - before, entries);
    }
}

#[tokio::test(start_paused = true)]
async fn remaining_ttl_survives_restart_and_damaged_file_gives_full_ttl() {
    let (local, _) = granted(300).await;
    clock::sleep(SECOND * 23).await;
    local.group.stop(SECOND * 60).await.unwrap();

    // An attached store cannot be closed, so its file goes to another one with the same leases.
    let mut restarted = Local::open();
    restarted.apply(&[1, 2].map(|id| Operation::LeaseGrant(LeaseGrant { id, ttl_seconds: 300 })));
    let saved = std::fs::read(local.path().join("state/lease-times")).unwrap();
    for (content, expected) in [(&saved[..], 276..=277), (&saved[..saved.len() - 1], 300..=300)] {
        std::fs::write(restarted.path().join("state/lease-times"), content).unwrap();
        restarted = restarted.reopened();
        let (_, left) = restarted.store.shared().leases.time_to_live(2).unwrap();
        assert!(expected.contains(&left), "{left} s are left");
    }
}
