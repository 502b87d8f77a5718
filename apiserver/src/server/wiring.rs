//! Builds the [`Hooks`] of a server: its authenticator, authorizer, admission chain, virtual resources and node
//! streams.

use std::sync::Arc;

use pintle_base::task::Group;

use crate::admission::PluginSettings;
use crate::admission::policies::Policies;
use crate::admission::service_allocator::{Ranges, ranges, repair};
use crate::admission::webhooks::Webhooks;
use crate::admission::{Chain as Admission, external_ips};
use crate::auth::authn::Authenticator;
use crate::auth::authz::{Authorizer, Authorizers};
use crate::auth::tokens::{Issuer, KeyError};
use crate::context::Ctx;
use crate::hooks::Hooks;
use crate::storage::lister::{CacheLister, Lister};
use crate::subresources::connect::NodeStreams;
use crate::subresources::node_session::directory::Directory;
use crate::subresources::node_session::{Service, Sessions};
use crate::subresources::reviews::VirtualResources;
use crate::webhook;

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

/// Builds the hooks of the server that `ctx` belongs to.
///
/// # Errors
/// [`BuildError`] if the address ranges of the configuration cannot be used.
pub(crate) fn hooks(
    ctx: &Arc<Ctx>,
    issuer: Arc<Issuer>,
    plugins: PluginSettings,
    authorizers: Authorizers,
) -> Result<Hooks, BuildError> {
    let config = &ctx.config;
    let ranges = Ranges::new(&config.service_cidr, config.node_ports.clone()).map_err(BuildError::Ranges)?;
    let lister: Arc<dyn Lister> = Arc::new(CacheLister::new(Arc::clone(&ctx.cache), ctx.store.clone()));
    let authorizer = Arc::new(Authorizer::new(Arc::clone(&lister)).with_chain(authorizers));
    let authenticator = Arc::new(Authenticator {
        issuer: Arc::clone(&issuer),
        lister: Arc::clone(&lister),
        authorizer: Arc::clone(&authorizer),
        external: config.outside.clone(),
        revocations: Default::default(),
    });
    let node_streams = Arc::new(node_streams(ctx, Arc::clone(&lister), issuer, Arc::clone(&authorizer)));
    let webhooks = webhook::Client::new(Arc::clone(&node_streams) as _, config.peer_tls.clone());
    let claims = Arc::new(repair::Stored(ctx.store.clone()));
    let external_ips = external_ips::Allowed::new(&config.external_ip_ranges).map_err(BuildError::ExternalIps)?;
    let admission = Admission {
        lister: Arc::clone(&lister),
        authorizer: Arc::clone(&authorizer),
        ranges,
        claims,
        external_ips,
        quotas: Default::default(),
        versions: Arc::new(ctx.registry.downgrade()),
        policies: Policies::new(Arc::new(ctx.registry.downgrade())),
        webhooks: Webhooks::new(webhooks.clone()),
        configured: plugins.configured,
        disabled: plugins.disabled,
        tolerations: plugins.tolerations,
    };
    let virtuals = VirtualResources {
        authenticator: Arc::clone(&authenticator),
        authorizer: Arc::clone(&authorizer),
        lister: Arc::clone(&lister),
        registry: ctx.registry.downgrade(),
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

fn node_streams(
    ctx: &Arc<Ctx>,
    lister: Arc<dyn Lister>,
    issuer: Arc<Issuer>,
    authorizer: Arc<Authorizer>,
) -> NodeStreams {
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
    NodeStreams { config, lister, sessions, directory, service, issuer, authorizer }
}
