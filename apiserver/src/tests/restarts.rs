//! A server that starts on a store that has data.

use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use pintle_api::kinds::{self, Kind};
use pintle_base::task::Group;
use pintle_proto::etcdserverpb::{CompactionRequest, PutRequest, RangeRequest};
use pintle_store::Store;
use serde_json::json;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tower::ServiceExt;
use tracing::instrument::WithSubscriber;

use super::watches::open_on;
use super::{Answer, DEADLINE, admin, config, eventually, free_address, harness, request, send_to, start};
use crate::controllers::node_lease;
use crate::endpoints::mounts::{Access, Mount};
use crate::storage::keys;
use crate::subresources::node_session::directory::Directory;
use crate::subresources::node_session::limits::OVERLOAD_CHECK;
use crate::types::{AUTHENTICATED, Body, Response, UserInfo};
use crate::{ApiServer, hooks, limits};

const EVENTS: &str = "/api/v1/namespaces/a/events";
const MANY: i64 = limits::EVENTS_DEFERRED_ABOVE + 1;

/// A store, and the server that was running while it was written.
struct Cluster {
    old: ApiServer,
    store: Store,
    group: Group,
    _dir: tempfile::TempDir,
}

impl Cluster {
    fn with_events(events: i64) -> Self {
        let (dir, group) = (tempfile::tempdir().expect("directory"), Group::new("restarts"));
        let (old, store) = harness().runtime.block_on(start(dir.path(), &group));
        for numbers in Vec::from_iter(0..events).chunks(500) {
            harness().runtime.block_on(join_all(numbers.iter().map(|number| put(&store, format!("old-{number}")))));
        }
        Self { old, store, group, _dir: dir }
    }

    fn start_server(&self) -> ApiServer {
        harness().runtime.block_on(async {
            let server = ApiServer::with_hooks(config(free_address()), self.store.clone(), hooks::closed());
            // As a monitoring system would, before the cache is filled.
            assert_eq!(send_to(&server, admin(), request("GET /metrics", "")).await.code, 200);
            server.start_cache(&self.group);
            server.ctx().cache.wait(1, DEADLINE).await.expect("cache fills");
            server
        })
    }

    fn stored_events(&self) -> BTreeSet<(String, i64)> {
        let range = RangeRequest { key: keys::EVENTS.into(), range_end: keys::EVENTS_END.into(), ..Default::default() };
        let kvs = harness().runtime.block_on(self.store.range(range)).expect("a range").kvs;
        kvs.iter().map(|kv| (keys::split(&kv.key).expect("an Event").1.to_owned(), kv.mod_revision)).collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let _ = harness().runtime.block_on(self.group.stop(DEADLINE));
    }
}

fn events() -> &'static Kind {
    kinds::by_resource("", "v1", "events").expect("served")
}

fn event(name: &str) -> String {
    let metadata = json!({"namespace": "a", "name": name});
    json!({"kind": "Event", "apiVersion": "v1", "metadata": metadata, "involvedObject": {"namespace": "a"}}).to_string()
}

async fn put(store: &Store, name: String) {
    let (key, value) = (keys::store_key(events(), "a", &name).into(), event(&name).into());
    store.put(PutRequest { key, value, ..PutRequest::default() }).await.expect("stored");
}

fn send(server: &ApiServer, line: &str, body: &str) -> Answer {
    harness().runtime.block_on(send_to(server, admin(), request(line, body.to_owned())))
}

/// Lists the first Event, and retries after 429 as client-go does.
fn first_page(server: &ApiServer) -> Answer {
    let mut page = None;
    eventually("a list of Events", || page.insert(send(server, &format!("GET {EVENTS}?limit=1"), "")).code != 429);
    page.expect("a response")
}

#[test]
fn server_is_ready_before_events_are_cached_and_serves_them_later() {
    let cluster = Cluster::with_events(MANY);
    // The kinds before and after the Events in the store.
    let others = ["configmaps", "secrets"].map(|resource| format!("/api/v1/namespaces/a/{resource}"));
    for path in &others {
        assert_eq!(send(&cluster.old, &format!("POST {path}"), r#"{"metadata":{"name":"x"}}"#).code, 201);
    }
    let before = first_page(&cluster.old);
    let server = cluster.start_server();
    for path in &others {
        assert_eq!(send(&server, &format!("GET {path}/x"), "").code, 200);
    }
    let next = send(&server, &format!("GET {EVENTS}?limit=1&continue={}", before.at("/metadata/continue")), "");
    assert_eq!(next.at("/items/0/metadata/name"), "old-1");
    let patch = format!("PATCH {EVENTS}/old-1 type=application/merge-patch+json");
    assert_eq!(send(&server, &format!("POST {EVENTS}"), &event("new")).code, 201);
    assert_eq!(send(&server, &patch, r#"{"count":2}"#).code, 200);
    assert_eq!(send(&server, &format!("DELETE {EVENTS}/old-2"), "").code, 200);
    assert!(!server.ctx().cache.is_kind_loaded(events()), "none of these requests needs the cached Events");
    let metrics = send(&server, "GET /metrics", "").body;
    let is_counted =
        |kind| String::from_utf8_lossy(&metrics).contains(&format!("apiserver_storage_objects{{resource=\"{kind}\"}}"));
    assert_eq!(["secrets", "events"].map(is_counted), [true, false]);

    assert_eq!(first_page(&server).at("/metadata/remainingItemCount"), (MANY - 1).to_string());
    assert_eq!(send(&server, "GET /apis/events.k8s.io/v1/namespaces/a/events/old-1", "").at("/deprecatedCount"), "2");
    let version = before.at("/metadata/resourceVersion");
    let mut watch = open_on(&server, &format!("GET {EVENTS}?watch=1&resourceVersion={version}"));
    send(&server, &format!("POST {EVENTS}"), &event("last"));
    for want in ["ADDED new", "MODIFIED old-1", "DELETED old-2", "ADDED last"] {
        watch.check(want);
    }
}

#[test]
fn writes_and_compaction_during_fill_lose_or_repeat_no_event() {
    let cluster = Cluster::with_events(MANY);
    let (server, store, runtime) = (cluster.start_server(), cluster.store.clone(), &harness().runtime);
    let revision = server.ctx().cache.revision();
    runtime.block_on(store.compact(CompactionRequest { revision, physical: true })).expect("compacted");
    let cache = server.ctx().cache.clone();
    let writer = runtime.spawn(async move {
        let (mut written, mut after_fill) = (0, 0);
        while after_fill < 5 {
            put(&store, format!("new-{written}")).await;
            written += 1;
            after_fill += usize::from(cache.is_kind_loaded(events()));
        }
        written
    });
    assert_eq!(first_page(&server).code, 200);
    let written = runtime.block_on(writer).expect("the writer ends");

    assert_eq!(first_page(&server).code, 200);
    let cached = server.ctx().cache.list(events(), "");
    let cached: BTreeSet<_> = cached.iter().map(|event| (event.key.to_string(), event.revision)).collect();
    assert!(cached == cluster.stored_events(), "the cache differs from the store");
    let skipped = (written - 200).max(0);
    let mut watch = open_on(&server, &format!("GET {EVENTS}?watch=1&resourceVersion={}", revision + skipped));
    for number in skipped..written {
        watch.check(&format!("ADDED new-{number}"));
    }
}

#[test]
fn session_lost_during_leader_cache_fill_releases_node_lease() {
    let (cluster, runtime) = (Cluster::with_events(0), &harness().runtime);
    let leases = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";
    let lease = r#"{"metadata":{"name":"n"},"spec":{"holderIdentity":"n"}}"#;
    assert_eq!(send(&cluster.old, &format!("POST {leases}"), lease).code, 201);
    runtime.block_on(async {
        let server = ApiServer::with_hooks(config(free_address()), cluster.store.clone(), hooks::closed());
        let waiters = server.ctx().cache.revision_waiters();
        let (ctx, liveness, term) = (server.ctx().clone(), server.liveness(), cluster.store.leadership().borrow().term);
        cluster.group.spawn_until_stopped("leases", async move { node_lease::run(&ctx, &liveness, term).await });
        let directory = Directory::new(cluster.store.clone(), 2, free_address());
        directory.enter("n").await.expect("registered");
        directory.leave("n").await.expect("removed");
        directory.enter("other").await.expect("registered");
        // The session has ended, and the cache stays empty until the controller is blocked on it.
        let blocked = async {
            while server.ctx().cache.revision_waiters() <= waiters {
                tokio::task::yield_now().await;
            }
        };
        timeout(DEADLINE, blocked).await.expect("the controller waits for the cache");
        server.start_cache(&cluster.group);
    });
    eventually("the release", || send(&cluster.old, &format!("GET {leases}/n"), "").at("/spec/holderIdentity") == "-");
}

#[test]
fn server_is_cold_while_its_watch_cache_is_refilled() {
    let cluster = Cluster::with_events(0);
    let feed = Group::new("feed");
    let server = harness().runtime.block_on(async {
        let server = ApiServer::with_hooks(config(free_address()), cluster.store.clone(), hooks::closed());
        server.start_cache(&feed);
        server
    });
    eventually("the fill", || server.is_cache_ready());

    // A feed that stops invalidates the cache, like one that fails.
    feed.token().cancel();
    eventually("the invalidation", || !server.is_cache_ready());
    harness().runtime.block_on(async { server.start_cache(&cluster.group) });
    eventually("the refill", || server.is_cache_ready());
}

#[test]
fn informers_wait_for_queued_nodes_until_timeout() {
    let cluster = Cluster::with_events(0);
    harness().runtime.block_on(async {
        let server = ApiServer::with_hooks(config(free_address()), cluster.store.clone(), hooks::closed());
        let mut nodes = JoinSet::new();
        // The queue admits 32 of these per second, so the backlog outlasts every deadline of this test.
        for number in 0..5000 {
            let (queue, name) = (server.node_queue(), format!("n{number}"));
            nodes.spawn(async move { queue.serve(&name, &Default::default(), ready(()), pending::<()>()).await });
        }
        server.node_queue().backlog().wait_for(|has_backlog| *has_backlog).await.expect("a backlog");
        server.start_cache(&cluster.group);
        let mut admitted = pin!(server.nodes_admitted(DEADLINE * 2));
        let log = tempfile::NamedTempFile::new().expect("a file");
        let warnings =
            tracing_subscriber::fmt().with_max_level(tracing::Level::WARN).with_writer(log.reopen().expect("opened"));
        server.nodes_admitted(Duration::from_millis(50)).with_subscriber(warnings.finish()).await;
        assert!(std::fs::read_to_string(log.path()).expect("read").contains("nodes are still queued"));
        assert!(admitted.as_mut().now_or_never().is_none());

        let (other, is_overloaded) =
            (Directory::new(cluster.store.clone(), 2, free_address()), watch::Sender::new(true));
        cluster.group.spawn_until_stopped("report", other.clone().report_overload(is_overloaded.subscribe()));
        let reported = async {
            while !other.is_any_overloaded().await {
                tokio::task::yield_now().await;
            }
        };
        timeout(DEADLINE, reported).await.expect("the report is stored");
        nodes.shutdown().await;
        assert!(timeout(OVERLOAD_CHECK * 2, &mut admitted).await.is_err(), "nodes wait for another server");
        is_overloaded.send_replace(false);
        timeout(DEADLINE, admitted).await.expect("no node waits");
    });
}

#[test]
fn public_mount_neither_waits_in_node_queue_nor_admits_the_connection() {
    let cluster = Cluster::with_events(0);
    let server = cluster.start_server();
    let serve = |_| ready(Response::default()).boxed();
    server.mount(Mount { path: "/history", access: Access::Anybody, serve: Arc::new(serve) });

    harness().runtime.block_on(async {
        let mut nodes = JoinSet::new();
        for number in 0..5000 {
            let (queue, name) = (server.node_queue(), format!("n{number}"));
            nodes.spawn(async move { queue.serve(&name, &Default::default(), ready(()), pending::<()>()).await });
        }
        while server.node_queue().len() < 4000 {
            tokio::task::yield_now().await;
        }

        let groups = vec!["system:nodes".to_owned(), AUTHENTICATED.to_owned()];
        let connection = server.local(UserInfo { name: "system:node:late".to_owned(), groups, ..UserInfo::default() });
        let get = |path| connection.clone().oneshot(http::Request::get(path).body(Body::empty()).expect("a request"));
        let Ok(history) = timeout(DEADLINE, get("/history")).await.expect("it does not wait");
        assert_eq!(history.status(), 200);

        let mut next = pin!(get("/version"));
        assert!(timeout(Duration::from_millis(300), &mut next).await.is_err(), "it waits for its turn");
        nodes.shutdown().await;
        assert!(timeout(DEADLINE, next).await.is_ok(), "its turn comes");
    });
}

#[test]
fn continue_token_of_unchanged_kind_expires_on_compaction() {
    let cluster = Cluster::with_events(2);
    let server = cluster.start_server();
    let next_page = |previous: &Answer| {
        send(&server, &format!("GET {EVENTS}?limit=1&continue={}", previous.at("/metadata/continue")), "")
    };
    let first = first_page(&server);

    let other = send(&server, "POST /api/v1/namespaces/a/configmaps", r#"{"metadata":{"name":"other"}}"#);
    let revision = other.at("/metadata/resourceVersion").parse().expect("a revision");
    eventually("the cache has the write", || server.ctx().cache.revision() >= revision);
    assert_eq!(next_page(&first).code, 200);

    let compaction = cluster.store.compact(CompactionRequest { revision, physical: true });
    harness().runtime.block_on(compaction).expect("compacted");
    let expired = next_page(&first);
    assert_eq!(expired.code, 410);
    assert_eq!(next_page(&expired).at("/items/0/metadata/name"), "old-1");
}
