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
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::current::Current;
use pintle_base::error::Chain;
use pintle_base::task::Group;

use crate::admission::policies::{self, Policies};
use crate::admission::webhooks::Webhooks;
use crate::admission::{Chain as Admission, external_ips};
use crate::aggregation::{autoregister, availability};
use crate::authn::Authenticator;
use crate::authz::Authorizer;
use crate::authz::live::{Cached, Live};
use crate::connect::NodeStreams;
use crate::context::Ctx;
use crate::definitions::controller;
use crate::hooks::Hooks;
use crate::node_session::directory::Directory;
use crate::node_session::{Service, Sessions, absence};
use crate::reviews::VirtualResources;
use crate::services::{Ranges, ranges, repair};
use crate::tokens::{Issuer, KeyError};
use crate::webhook;

/// Interval of the endpoint reconciliation: well below the TTL of a dead server's directory entry.
const ENDPOINTS_INTERVAL: Duration = Duration::from_secs(5);
/// Interval of a full reconciliation. Upstream repairs allocations every three minutes.
const ROUND_EVERY: Duration = Duration::from_secs(180);

/// An invalid server configuration.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    #[error("service account keys")]
    Keys(#[source] KeyError),
    #[error("service ranges")]
    Ranges(#[source] ranges::RangeError),
    #[error("external IPs of services")]
    ExternalIps(#[source] external_ips::RangeError),
}

/// Makes authentication, authorization, admission, virtual kinds and streams of a server.
///
/// # Errors
/// [`BuildError`] if keys or ranges of the configuration cannot be used.
pub fn hooks(ctx: &Arc<Ctx>) -> Result<Hooks, BuildError> {
    hooks_with(ctx, Arc::new(Issuer::new(&ctx.config.service_accounts).map_err(BuildError::Keys)?))
}

pub(crate) fn hooks_with(ctx: &Arc<Ctx>, issuer: Arc<Issuer>) -> Result<Hooks, BuildError> {
    let config = &ctx.config;
    let ranges = Ranges::new(&config.service_cidr, config.node_ports.clone()).map_err(BuildError::Ranges)?;
    let live: Arc<dyn Live> = Arc::new(Cached::new(Arc::clone(&ctx.cache), ctx.store.clone()));
    let authorizer = Arc::new(Authorizer::new(Arc::clone(&live)));
    let authenticator = Arc::new(Authenticator {
        issuer: Arc::clone(&issuer),
        live: Arc::clone(&live),
        authorizer: Arc::clone(&authorizer),
        outside: config.outside.clone(),
    });
    let node_streams = Arc::new(node_streams(ctx, Arc::clone(&live), issuer, Arc::clone(&authorizer)));
    let webhooks = webhook::Client::new(Arc::clone(&node_streams) as _, config.peer_tls.clone());
    let claims = Arc::new(repair::Stored(ctx.store.clone()));
    let external_ips = external_ips::Allowed::new(&config.external_ip_ranges).map_err(BuildError::ExternalIps)?;
    let admission = Admission {
        live: Arc::clone(&live),
        authorizer: Arc::clone(&authorizer),
        ranges,
        claims,
        external_ips,
        quotas: Default::default(),
        versions: Arc::new(ctx.registry.clone()),
        policies: Policies::new(Arc::new(ctx.registry.clone())),
        webhooks: Webhooks::new(webhooks.clone()),
    };
    let virtuals = VirtualResources {
        authenticator: Arc::clone(&authenticator),
        authorizer: Arc::clone(&authorizer),
        live: Arc::clone(&live),
        registry: ctx.registry.clone(),
    };
    Ok(Hooks {
        authn: authenticator,
        authz: Arc::clone(&authorizer) as _,
        admission: Arc::new(admission),
        virtuals: Arc::new(virtuals),
        streams: node_streams,
        webhooks,
    })
}

fn node_streams(ctx: &Arc<Ctx>, live: Arc<dyn Live>, issuer: Arc<Issuer>, authorizer: Arc<Authorizer>) -> NodeStreams {
    let config = ctx.config.clone();
    let sessions = Sessions::default();
    let directory = Directory::new(ctx.store.clone(), config.server_id, config.advertise);
    let service = Service {
        sessions: sessions.clone(),
        directory: directory.clone(),
        cache: Arc::clone(&ctx.cache),
        server_name: config.server_name.clone(),
        server_id: config.server_id,
        tasks: Group::new("node-sessions"),
    };
    NodeStreams { config, live, sessions, directory, service, issuer, authorizer }
}

/// Starts the reconciler; it acts while this server leads.
pub fn start(ctx: &Arc<Ctx>, group: &Group) {
    start_with(ctx, Arc::new(ctx.config.ca_pem.clone()).into(), group);
}

/// `ca_pem` is the CA bundle to publish.
pub(crate) fn start_with(ctx: &Arc<Ctx>, ca_pem: Current<String>, group: &Group) {
    ctx.hooks().streams.start(group);
    group.spawn_until_stopped("bootstrap", lead(Arc::clone(ctx), ca_pem));
}

async fn lead(ctx: Arc<Ctx>, ca_pem: Current<String>) {
    let mut leadership = ctx.store.leadership();
    loop {
        let now = *leadership.borrow_and_update();
        if now.leading {
            tokio::select! {
                biased;
                changed = leadership.changed() => if changed.is_err() { return },
                () = run(&ctx, &ca_pem, now.term) => (),
                () = absence::run(&ctx, now.term) => (),
                () = controller::run(&ctx, now.term) => (),
                () = policies::run(&ctx, now.term) => (),
                _ = join(autoregister::run(&ctx, now.term), availability::run(&ctx, now.term)) => (),
            }
        } else if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Reconciles until dropped: periodically everything, and in between only the endpoints.
async fn run(ctx: &Ctx, ca_pem: &Current<String>, term: u64) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    let (mut round_due, mut seen, mut flows_seen) = (clock::now(), None, None);
    loop {
        let full = clock::now() >= round_due;
        let done = match full {
            true => reconcile::everything(ctx, &ca_pem.get(), term).await,
            false => reconcile::endpoints(ctx, &ca_pem.get(), term).await,
        };
        let done = match done {
            Ok(()) => reconcile::addresses(ctx, term, &mut seen).await,
            failed => failed,
        };
        let done = match done {
            Ok(()) => flow_control::conditions(ctx, term, &mut flows_seen).await,
            failed => failed,
        };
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
