//! [`ApiServer`]: built on a store, started in a task group, and served over TLS or called in-process.

mod collector;
#[cfg(test)]
mod tests;
pub(crate) mod wiring;

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use arc_swap::ArcSwap;
use bytes::Bytes;
use futures::future::BoxFuture;
use pintle_base::clock;
use pintle_base::current::Current;
use pintle_base::liveness::LivenessClock;
use pintle_base::task::Group;
use pintle_store::Store;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::admission::PluginSettings;
use crate::aggregation::{self, Aggregation};
use crate::auth::authn::x509::Expiring;
use crate::auth::authz::Authorizers;
use crate::auth::tokens::{Issuer, KeyError};
use crate::config::Config;
use crate::context::Ctx;
use crate::endpoints::flow_control::Throttle;
use crate::endpoints::flow_control::node_queue::Admitted;
use crate::endpoints::handlers::{Handler, Identity};
use crate::endpoints::metrics::Metrics;
use crate::endpoints::mounts::{Mount, Mounts};
use crate::endpoints::{discovery, edge, resource_metrics};
use crate::hooks::Hooks;
use crate::protocol::request::{self, Query};
use crate::registry::Registry;
use crate::storage::watch_cache::{self, Cache};
use crate::subresources::node_session::{self, directory::Directory};
use crate::types::{Body, Decision, UserInfo};
use crate::{controllers, limits};
pub use collector::Collector;
use wiring::BuildError;

/// Cheap to clone; clones are the same server.
#[derive(Clone)]
pub struct ApiServer {
    handler: Arc<Handler>,
    ca_pem: Arc<ArcSwap<String>>,
    /// `None` if the server was built with custom hooks.
    issuer: Option<Arc<Issuer>>,
    liveness: LivenessClock,
    is_overloaded: tokio::sync::watch::Sender<bool>,
}

impl ApiServer {
    /// A server over `store` with authentication, authorization and admission in place. Call [`ApiServer::start`] next.
    ///
    /// # Errors
    /// [`BuildError`] if keys or address ranges of the configuration cannot be used.
    pub fn new(config: Config, store: Store) -> Result<Self, BuildError> {
        Self::with_plugins(config, store, PluginSettings::default(), Authorizers::default())
    }

    /// Internal. As [`ApiServer::new`], with settings for the admission plugins and authorizers.
    #[doc(hidden)]
    pub fn with_plugins(
        config: Config,
        store: Store,
        plugins: PluginSettings,
        authorizers: Authorizers,
    ) -> Result<Self, BuildError> {
        let issuer = Arc::new(Issuer::new(&config.service_accounts).map_err(BuildError::Keys)?);
        let server = Self { issuer: Some(Arc::clone(&issuer)), ..Self::bare(config, store) };
        let hooks = wiring::hooks(&server.handler.ctx, issuer, plugins, authorizers)?;
        server.handler.ctx.registry.install(hooks);
        Ok(server)
    }

    /// Creates a server with custom hooks, for tests of the layers below them.
    pub fn with_hooks(config: Config, store: Store, hooks: Hooks) -> Self {
        let server = Self::bare(config, store);
        server.handler.ctx.registry.install(hooks);
        server
    }

    fn bare(config: Config, store: Store) -> Self {
        let ca_pem = Arc::new(ArcSwap::from_pointee(config.ca_pem.clone()));
        let cache = Arc::new(Cache::new(config.encryption.clone()));
        let registry = Registry::new(store.clone(), Arc::clone(&cache));
        let ctx = Arc::new(Ctx { config, store, cache, registry, aggregation: Aggregation::default() });
        let metrics = Metrics::default();
        let handler = Handler {
            ctx,
            throttle: Throttle::new(metrics.flows.clone()),
            metrics,
            discovery: discovery::Documents::default(),
            agents: resource_metrics::Agents::default(),
            mounts: Mounts::default(),
            expiring: Expiring::default(),
            stop: CancellationToken::new(),
        };
        Self {
            handler: Arc::new(handler),
            ca_pem,
            issuer: None,
            liveness: LivenessClock::default(),
            is_overloaded: Default::default(),
        }
    }

    /// Starts the background tasks: the watch cache, the bootstrap controllers and the discovery of aggregated API
    /// servers.
    pub fn start(&self, group: &Group) {
        self.start_cache(group);
        let ctx = Arc::clone(&self.handler.ctx);
        group.spawn_until_stopped("aggregation", async move {
            aggregation::documents::refresh(&ctx.aggregation, &ctx.cache, &ctx.hooks().webhooks).await;
        });
        let ca_pem = Arc::clone(&self.ca_pem);
        controllers::start(&self.handler.ctx, Current::new(move || ca_pem.load_full()), self.liveness(), group);
        let Ctx { store, config, .. } = &*self.handler.ctx;
        let directory = Directory::new(store.clone(), config.server_id, config.advertise);
        let cache = Arc::clone(&self.handler.ctx.cache);
        let is_large = move || node_session::pace(&cache) != node_session::limits::Pace::USUAL;
        let monitor = node_session::overload::monitor(
            self.handler.throttle.nodes.backlog(),
            is_large,
            self.is_overloaded.clone(),
        );
        group.spawn_until_stopped("overload", monitor);
        group.spawn_until_stopped("overload-report", directory.report_overload(self.is_overloaded.subscribe()));
    }

    /// Internal. While this server leads, ends the node sessions of the servers whose IDs `unreachable` keeps returning.
    #[doc(hidden)]
    pub fn watch_servers(&self, unreachable: Box<dyn Fn() -> Vec<u64> + Send + Sync>, group: &Group) {
        let Ctx { store, config, cache, .. } = &*self.handler.ctx;
        let directory = Directory::new(store.clone(), config.server_id, config.advertise);
        let cache = Arc::clone(cache);
        // In a large cluster, the store lease is shorter than the heartbeat timeout of a session.
        let unreachable = move || {
            let is_large = node_session::pace(&cache) != node_session::limits::Pace::USUAL;
            if is_large { Vec::new() } else { unreachable() }
        };
        group.spawn_until_stopped("lost-servers", node_session::lost_servers::run(directory, unreachable));
    }

    /// Whether nodes wait for this server.
    pub fn is_overloaded(&self) -> bool {
        *self.is_overloaded.borrow()
    }

    /// Resolves once the watch cache is filled and no nodes wait for this or another server, or at most `limit` after
    /// the fill. Other servers count because admitting a node takes writes, which a busy quorum delays.
    pub async fn nodes_admitted(&self, limit: Duration) {
        let Ctx { cache, store, config, .. } = &*self.handler.ctx;
        cache.wait_until_ready().await;
        let directory = Directory::new(store.clone(), config.server_id, config.advertise);
        let has_backlog = self.handler.throttle.nodes.backlog();
        let (began, mut is_logged) = (clock::now(), false);
        while directory.is_any_overloaded().await || *has_backlog.borrow() {
            if began.elapsed() >= limit {
                tracing::warn!(timeout = ?limit, "nodes are still queued; informers start anyway, which slows their admission");
                return;
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!(timeout = ?limit, "informers wait until the queued nodes are admitted");
            }
            clock::sleep(node_session::limits::OVERLOAD_CHECK).await;
        }
    }

    /// Internal. False while the watch cache is being filled, which it is again after a failure.
    #[doc(hidden)]
    pub fn is_cache_ready(&self) -> bool {
        self.handler.ctx.cache.is_ready()
    }

    /// The clock that measures the silence of nodes. While this server leads, it pauses for overload on any server.
    pub fn liveness(&self) -> LivenessClock {
        self.liveness.clone()
    }

    /// Lists `servers`, given by member id, in the endpoints of the Service `kubernetes` now, instead of at the next
    /// reconciliation. It waits for a server that has not registered yet, so the caller sets a timeout.
    ///
    /// # Errors
    /// The store has no quorum, or rejects the write.
    pub async fn publish_servers(&self, servers: &[u64]) -> Result<(), pintle_api::status::Status> {
        controllers::bootstrap::publish_servers(&self.handler.ctx, servers).await
    }

    /// Replaces the published CA bundle and the service account keys, from the next request on.
    ///
    /// # Errors
    /// [`KeyError`]; nothing changes then.
    pub fn set_keys(&self, ca_pem: &str, signing_key_pem: &str, public_keys_pem: &[String]) -> Result<(), KeyError> {
        self.issuer.iter().try_for_each(|issuer| issuer.set_keys(signing_key_pem, public_keys_pem))?;
        self.ca_pem.store(Arc::new(ca_pem.to_owned()));
        Ok(())
    }

    /// The store's keys whose values this server cannot decode or decrypt.
    pub fn unreadable_keys(&self) -> Vec<String> {
        self.handler.ctx.cache.unreadable_keys()
    }

    /// Starts the watch cache only.
    pub fn start_cache(&self, group: &Group) {
        let ctx = &self.handler.ctx;
        let (cache, store) = (Arc::clone(&ctx.cache), ctx.store.clone());
        group.spawn("watch-cache", watch_cache::feed::run(cache, store, limits::HISTORY_REVISIONS, group.token()));
        let (handler, stopping) = (Arc::clone(&self.handler), group.token());
        group.spawn("drain", async move {
            stopping.cancelled().await;
            handler.stop.cancel();
            handler.mounts.clear();
        });
    }

    /// Serves `listener` until the group of [`ApiServer::start`] stops, then drains.
    ///
    /// # Errors
    /// If the listener breaks.
    pub async fn serve(&self, listener: TcpListener, tls: edge::Tls) -> io::Result<()> {
        edge::serve(Arc::clone(&self.handler), listener, tls, self.handler.stop.clone()).await
    }

    /// Like [`ApiServer::serve`], with custom timeouts.
    #[cfg(test)]
    pub(crate) async fn serve_within(
        &self,
        deadlines: edge::Deadlines,
        listener: TcpListener,
        tls: edge::Tls,
        stop: tokio_util::sync::CancellationToken,
    ) -> io::Result<()> {
        edge::serve_within(deadlines, Arc::clone(&self.handler), listener, tls, stop).await
    }

    #[cfg(test)]
    pub(crate) fn node_queue(&self) -> crate::endpoints::flow_control::node_queue::NodeQueue {
        self.handler.throttle.nodes.clone()
    }

    /// A service for callers in this process, who act as `user`. No sockets; watches stream.
    pub fn local(&self, user: UserInfo) -> Local {
        Local { handler: Arc::clone(&self.handler), user: Arc::new(user), admitted: Arc::default() }
    }

    /// Serves `mount` at its path until the server stops.
    pub fn mount(&self, mount: Mount) {
        self.handler.mounts.add(mount);
        if self.handler.stop.is_cancelled() {
            self.handler.mounts.clear();
        }
    }

    /// Whether `user` may `GET` this path, of a resource or not.
    pub fn allows(&self, user: &UserInfo, path: &str) -> bool {
        self.allows_method(user, &http::Method::GET, path)
    }

    /// Whether `user` may send `method` to this path.
    pub fn allows_method(&self, user: &UserInfo, method: &http::Method, path: &str) -> bool {
        let ctx = &self.handler.ctx;
        let resolved = request::resolve(&ctx.registry.kinds(), method, path, &Query::default());
        resolved.is_ok_and(|info| ctx.hooks().authz.authorize(user, &info) == Decision::Allow)
    }

    /// Returns a client for repeatedly collecting data from agents and peer servers.
    pub fn collector(&self) -> Collector {
        Collector::new(Arc::clone(&self.handler))
    }

    /// Starts the object history, and returns the changes that this server writes from now on. Call it once.
    pub fn changes(&self) -> tokio::sync::mpsc::Receiver<crate::registry::Change> {
        self.handler.ctx.registry.changes()
    }

    /// Returns the users who recently presented a client certificate that expires soon, with its expiry in Unix
    /// seconds.
    pub fn expiring_certificates(&self) -> Vec<(String, i64)> {
        self.handler.expiring.at(clock::unix_seconds())
    }

    /// Returns the shared state, for the components that `cmd` runs next to the server.
    pub fn ctx(&self) -> &Arc<Ctx> {
        &self.handler.ctx
    }
}

/// The service that in-process clients call. Authorization and admission apply as for any other client. Clones count
/// as one connection.
#[derive(Clone)]
pub struct Local {
    handler: Arc<Handler>,
    user: Arc<UserInfo>,
    admitted: Arc<Admitted>,
}

impl<B> tower::Service<http::Request<B>> for Local
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(Identity(UserInfo::clone(&self.user)));
        let Self { handler, user, admitted } = self.clone();
        Box::pin(async move { Ok(handler.handle_in_turn(&user, &admitted, request).await) })
    }
}
