//! The etcd v3 API: gRPC services and HTTP endpoints over a [`Store`]. The client port of a member serves [`router`].
//!
//! Each service has a file. Unknown methods and services return `Unimplemented`. The store builds the header of every
//! response (I7).

mod auth;
mod browser;
mod chunks;
mod cluster;
mod election;
mod flood;
mod frames;
mod front;
mod gateway;
mod health;
mod http;
mod import;
mod instrument;
mod interceptor;
mod kv;
mod leader;
mod lease;
mod lock;
mod maintenance;
mod open_calls;
mod opening;
mod operations;
mod oversized;
mod pieces;
mod rate_limit;
pub(crate) mod responses;
mod serve;
mod streams;
mod watch;

use std::sync::Arc;

use pintle_proto::etcdserverpb::auth_server::AuthServer;
use pintle_proto::etcdserverpb::cluster_server::ClusterServer;
use pintle_proto::etcdserverpb::kv_server::KvServer;
use pintle_proto::etcdserverpb::lease_server::LeaseServer;
use pintle_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use pintle_proto::etcdserverpb::watch_server::WatchServer;
use pintle_proto::store_v1::import_server::ImportServer;
use pintle_proto::store_v1::operations_server::OperationsServer;
use pintle_proto::v3electionpb::election_server::ElectionServer;
use pintle_proto::v3lockpb::lock_server::LockServer;
use pintle_raft::limits::COMMAND_BYTES;
use tonic::service::Routes;
use tonic::{Code, Request, Status};
use tower::util::MapResponseLayer;

pub use self::front::{Front, Http2};
#[cfg(any(test, debug_assertions))]
pub(crate) use self::gateway::fuzz as fuzz_gateway;
#[cfg(test)]
pub(crate) use self::serve::serve_within;
pub use self::serve::{Admission, Admit, ServeError, Tls, serve, serve_connection, serve_unix};
use crate::auth::Actor;
use crate::call_memory::Account;
use crate::limits;
use crate::store::Store;
pub use crate::version::{CLUSTER_VERSION, VERSION};

/// As in etcd, responses have no limit: a range is sent whole.
const SEND_BYTES: usize = i32::MAX as usize;

/// The service of a client port: gRPC, JSON gateway, health, version, metrics.
pub fn router(store: &Store) -> Front {
    let grpc = grpc(store);
    let others = http::routes(store.clone()).merge(json(store, &grpc));
    Front::with_kv(store, kv_server(store), guarded(store, others).merge(grpc).fallback(http::nothing))
}

/// The service of a port for gRPC only.
pub fn grpc_router(store: &Store) -> Front {
    Front::with_kv(store, kv_server(store), grpc(store).fallback(http::nothing))
}

/// The service of a port for everything except gRPC.
pub fn http_router(store: &Store) -> Front {
    let routes = http::routes(store.clone()).merge(json(store, &grpc(store)));
    Front::without_kv(store, guarded(store, routes).fallback(http::nothing))
}

/// The service of a monitoring port: metrics and health, no data.
pub fn metrics_router(store: &Store) -> Front {
    Front::without_kv(store, guarded(store, http::routes(store.clone())).fallback(http::nothing))
}

/// The routes of the JSON gateway; none if it is switched off.
fn json(store: &Store, grpc: &axum::Router) -> axum::Router {
    let options = store.options();
    if options.json_gateway { gateway::routes(grpc, options.request_bytes) } else { axum::Router::new() }
}

/// Wraps `routes` in the CORS and host whitelist middleware.
fn guarded(store: &Store, routes: axum::Router) -> axum::Router {
    routes.layer(axum::middleware::from_fn_with_state(store.clone(), browser::guard))
}

fn receive_bytes(store: &Store) -> usize {
    store.options().request_bytes.saturating_add(limits::REQUEST_OVERHEAD_BYTES)
}

fn kv_server(store: &Store) -> KvServer<kv::Kv> {
    let server = KvServer::new(kv::Kv::new(store.clone()));
    server.max_decoding_message_size(receive_bytes(store)).max_encoding_message_size(SEND_BYTES)
}

fn grpc(store: &Store) -> axum::Router {
    let receive = receive_bytes(store);
    macro_rules! sized {
        ($server:expr) => {
            $server.max_decoding_message_size(receive).max_encoding_message_size(SEND_BYTES)
        };
    }
    let routes = Routes::new(kv_server(store))
        .add_service(sized!(WatchServer::new(watch::Watch::new(store.clone()))))
        .add_service(sized!(LeaseServer::new(lease::Lease::new(store.clone()))))
        .add_service(sized!(ClusterServer::new(cluster::Cluster::new(store.clone()))))
        .add_service(sized!(MaintenanceServer::new(maintenance::Maintenance::new(store.clone()))))
        .add_service(sized!(AuthServer::new(auth::Auth::new(store.clone()))))
        .add_service(sized!(LockServer::new(lock::Lock::new(store.clone()))))
        .add_service(sized!(ElectionServer::new(election::Election::new(store.clone()))))
        .add_service(sized!(OperationsServer::new(operations::Operations::new(store.clone()))))
        .add_service(ImportServer::new(import::Import(store.clone())).max_decoding_message_size(COMMAND_BYTES));
    let metrics_layer = instrument::MetricsLayer { store: store.clone() };
    let calls = health::add(routes).into_axum_router().reset_fallback().layer(MapResponseLayer::new(pieces::unpacked));
    calls.layer(interceptor::AuthLayer { store: store.clone() }).layer(metrics_layer)
}

/// The store with the permissions of the request's caller.
fn acting<T>(store: &Store, request: &Request<T>) -> Store {
    let extensions = request.extensions();
    store.acting_for(extensions.get().cloned().unwrap_or(Actor::Anonymous), extensions.get().copied())
}

/// The memory account of the request's connection, if it came over one.
fn account<T>(request: &Request<T>) -> Option<Arc<Account>> {
    request.extensions().get::<responses::Client>().map(|client| Arc::clone(&client.calls))
}

/// Rejects calls that a learner does not serve; it serves only serializable reads and its status.
fn require_voter(store: &Store) -> Result<(), Status> {
    let standing = store.published();
    if !standing.learner {
        return Ok(());
    }
    // A founding member looks like a learner until it has a leader and has received the membership from it. Its clients
    // get a retryable error.
    let me = store.options().member_id;
    match standing.leader.is_some() && store.members().iter().any(|member| member.id == me && member.learner) {
        true => Err(Status::new(Code::FailedPrecondition, "etcdserver: rpc not supported for learner")),
        false => Err(leader::none()),
    }
}
