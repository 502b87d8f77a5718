//! Creates and reconciles the objects that every cluster needs: system namespaces, RBAC roles and bindings,
//! PriorityClasses, the `kubernetes` Service with its endpoints, and the published CA. The leader does this, fenced by
//! its term (I9).
//!
//! [`objects`] and [`roles`] define the objects, and [`reconcile`] writes them through the registry. Users' additions
//! to these objects are preserved, and missing parts are restored.

mod addresses;
mod endpoints;
mod flow_control;
mod objects;
mod reconcile;
mod roles;

use std::convert::Infallible;
use std::time::Duration;

use pintle_api::status::Status;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::current::Current;
use pintle_base::error::Chain;

use crate::context::Ctx;
use crate::registry::WriteOptions;
use crate::storage::transaction::status_of;
use crate::subresources::node_session::directory;

/// Interval of the endpoint reconciliation: well below the TTL of a dead server's directory entry.
const ENDPOINTS_INTERVAL: Duration = Duration::from_secs(5);
/// Interval of a full reconciliation. Upstream repairs allocations every three minutes.
const ROUND_EVERY: Duration = Duration::from_secs(180);

/// Reconciles until dropped: periodically everything, and in between only the endpoints.
pub(crate) async fn run(ctx: &Ctx, ca_pem: &Current<String>, term: u64) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    let (mut round_due, mut seen, mut flows_seen) = (clock::now(), None, None);
    loop {
        let full = clock::now() >= round_due || reconcile::lacks_kubernetes_service(ctx);
        let pass = async {
            let round = if full {
                ctx.registry.catch_up().await?;
                full_round(ctx, &ca_pem.get(), term).await
            } else {
                Ok(())
            };
            // These go on while admission denies one of the built-in objects.
            let endpoints =
                if full && round.is_ok() { Ok(()) } else { reconcile::endpoints(ctx, &ca_pem.get(), term).await };
            let addresses = reconcile::addresses(ctx, term, &mut seen).await;
            let conditions = flow_control::conditions(ctx, term, &mut flows_seen).await;
            round.and(endpoints).and(addresses).and(conditions)
        };
        let done: Result<(), Status> = pass.await;
        match done {
            Ok(()) => {
                if full {
                    round_due = clock::now() + ROUND_EVERY;
                }
                backoff.reset();
                clock::sleep(ENDPOINTS_INTERVAL).await;
            }
            Err(error) => {
                tracing::warn!(error = %Chain(&error), "cluster bootstrap not complete, will retry");
                clock::sleep(backoff.next_delay()).await;
            }
        }
    }
}

/// Reconciles everything. The endpoints stay current meanwhile, because a webhook may time out on each object.
pub(crate) async fn full_round(ctx: &Ctx, ca_pem: &str, term: u64) -> Result<(), Status> {
    tokio::select! {
        biased;
        result = reconcile::everything(ctx, ca_pem, term) => result,
        never = refresh_endpoints(ctx, term) => match never {},
    }
}

async fn refresh_endpoints(ctx: &Ctx, term: u64) -> Infallible {
    let options = WriteOptions::fenced(term);
    loop {
        clock::sleep(ENDPOINTS_INTERVAL).await;
        if let Err(error) = reconcile::server_endpoints(ctx, &options).await {
            tracing::warn!(error = %Chain(&error), "endpoints of the API not updated, will retry");
        }
    }
}

/// Waits until `servers` are in the directory, and updates the endpoints at once. Any server may do this: the leader
/// computes the same objects from the same directory.
pub(crate) async fn publish_servers(ctx: &Ctx, servers: &[u64]) -> Result<(), Status> {
    let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
    for server in servers {
        while !directory::has_server(&ctx.store, *server).await.map_err(|error| status_of(&error))? {
            clock::sleep(backoff.next_delay()).await;
        }
    }
    ctx.registry.catch_up().await?;
    reconcile::server_endpoints(ctx, &WriteOptions::internal()).await
}
