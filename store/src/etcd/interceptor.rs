//! The auth interceptor: authentication and coarse authorization of gRPC calls, before a service sees them.
//!
//! Always holds: a call that is not in the table is for administrators only. Permissions on keys are checked by the
//! store, which knows the keys that a request touches.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{HeaderMap, Request, Response, header};
use futures::future::{BoxFuture, Either, Ready, ready};
use pintle_proto::store_v1::Caller;
use tonic::Status;
use tower::{Layer, Service};

use super::leader;
use super::rate_limit::{self, Charged};

use crate::audit::Description;
use crate::auth::{Actor, Grant};
use crate::error::StoreError;
use crate::quota::rates::Account;
use crate::store::Store;

/// The callers that a method admits while authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// Everybody: needed to log in, and for health checks.
    Open,
    /// Any user. The store checks what the request touches.
    User,
    /// Users with the role `root`.
    Root,
}

/// The user named by a client certificate, where certificates count as logins.
#[derive(Clone, Debug)]
pub(super) struct CommonName(pub Arc<str>);

/// Methods that are not for [`Rule::Root`], by service.
const RULES: &[(&str, &[&str], Rule)] = &[
    ("etcdserverpb.KV", &["Range", "RangeStream", "Put", "DeleteRange", "Txn"], Rule::User),
    ("etcdserverpb.Watch", &["Watch"], Rule::User),
    (
        "etcdserverpb.Lease",
        &["LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases"],
        Rule::User,
    ),
    ("etcdserverpb.Cluster", &["MemberList"], Rule::User),
    // `Alarm` lists alarms. The store checks requests that change them.
    ("etcdserverpb.Maintenance", &["Alarm", "Status"], Rule::User),
    ("etcdserverpb.Auth", &["Authenticate", "AuthStatus"], Rule::Open),
    // Users see their own user and roles. The store checks requests for others.
    ("etcdserverpb.Auth", &["UserGet", "RoleGet"], Rule::User),
    ("v3lockpb.Lock", &["Lock", "Unlock"], Rule::User),
    ("v3electionpb.Election", &["Campaign", "Proclaim", "Leader", "Observe", "Resign"], Rule::User),
    ("grpc.health.v1.Health", &["Check", "Watch", "List"], Rule::Open),
];

pub(super) fn rule(path: &str) -> Rule {
    let mut parts = path.trim_start_matches('/').split('/');
    let (service, method) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let named = RULES.iter().find(|(of, methods, _)| *of == service && methods.contains(&method));
    named.map_or(Rule::Root, |(_, _, rule)| *rule)
}

/// Puts a [`AuthInterceptor`] in front of gRPC services.
#[derive(Clone)]
pub(super) struct AuthLayer {
    pub store: Store,
}

#[derive(Clone)]
pub(super) struct AuthInterceptor<S> {
    store: Store,
    inner: S,
}

impl<S> Layer<S> for AuthLayer {
    type Service = AuthInterceptor<S>;

    fn layer(&self, inner: S) -> AuthInterceptor<S> {
        AuthInterceptor { store: self.store.clone(), inner }
    }
}

impl<S> Service<Request<Body>> for AuthInterceptor<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone + Send + 'static,
    S::Future: Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<Dispatched<S::Future>, BoxFuture<'static, Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if !self.store.is_rejoining() || is_probe(request.uri().path()) {
            return Either::Left(self.dispatch(request));
        }

        // Until it has caught up, the member does not know whether authentication is on. The clone needs no
        // `poll_ready`, because all inner services are always ready.
        let mut interceptor = self.clone();
        let delayed: BoxFuture<'static, Result<Response<Body>, Infallible>> = Box::pin(async move {
            if !interceptor.store.catch_up().await {
                return Ok(leader::none().into_http());
            }
            interceptor.dispatch(request).await
        });
        Either::Right(delayed)
    }
}

/// The response of a service, which may count towards a rate limit, or a refusal.
type Dispatched<F> = Either<Either<F, Charged<F>>, Ready<Result<Response<Body>, Infallible>>>;

impl<S> AuthInterceptor<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
{
    fn dispatch(&mut self, mut request: Request<Body>) -> Dispatched<S::Future> {
        // While authentication is off this check is one load of a pointer.
        if self.store.auth().enabled {
            let (actor, peer) = (actor(&self.store, &request), request.extensions().get().copied());
            let (acting, path) = (self.store.acting_for(actor.clone(), peer), request.uri().path());
            if let Err(error) = admit(&acting, path) {
                let method = path.rsplit('/').next().unwrap_or_default();
                let entry = acting.audit(|| (!READS.contains(&method)).then(|| Description::of_call(method)));
                entry.into_iter().for_each(|mut entry| entry.failed(&error));
                return Either::Right(ready(Ok(Status::from(error).into_http())));
            }
            let account = self.store.charge(&actor, path);
            request.extensions_mut().insert(actor);
            match account {
                Ok(None) => (),
                Ok(Some(account)) => {
                    let response = self.inner.call(rate_limit::charged(request, &account));
                    return Either::Left(Either::Right(Charged::new(response, account)));
                }
                Err(error) => return Either::Right(ready(Ok(Status::from(error).into_http()))),
            }
        }
        Either::Left(Either::Left(self.inner.call(request)))
    }
}

/// Read-only calls of administrators, which the audit log leaves out.
const READS: [&str; 9] =
    ["Status", "Hash", "HashKV", "Snapshot", "AuthStatus", "UserList", "RoleList", "QuotaList", "Top"];

/// Services whose permissions the store checks itself.
const AUTHORIZED_BY_STORE: [&str; 4] =
    ["/etcdserverpb.KV/", "/etcdserverpb.Watch/", "/v3lockpb.Lock/", "/v3electionpb.Election/"];

/// Calls that are exempt from a user's rate limit: without them it would lose its leases or its login.
const UNLIMITED: [&str; 2] = ["/etcdserverpb.Lease/LeaseKeepAlive", "/etcdserverpb.Auth/Authenticate"];

impl Store {
    /// The account of a user with a rate limit.
    ///
    /// # Errors
    /// The user exceeded its rate.
    fn charge(&self, actor: &Actor, path: &str) -> Result<Option<Arc<Account>>, StoreError> {
        let quotas = self.shared().quotas.load();
        let Actor::User(caller) = actor else { return Ok(None) };
        let Some(quota) = quotas.user(&caller.name).filter(|_| !UNLIMITED.contains(&path)) else { return Ok(None) };
        self.shared().rates.admit(quota).map(Some).ok_or(StoreError::Overloaded)
    }
}

/// Whether a call only asks for the member's condition.
fn is_probe(path: &str) -> bool {
    path == "/etcdserverpb.Maintenance/Status" || path.starts_with("/grpc.health.v1.Health/")
}

fn admit(store: &Store, path: &str) -> Result<(), StoreError> {
    match rule(path) {
        Rule::Open => Ok(()),
        // The store rejects in etcd's order: first invalid requests, then forbidden ones.
        Rule::User if AUTHORIZED_BY_STORE.iter().any(|service| path.starts_with(service)) => Ok(()),
        Rule::User => store.permitted(|_| Ok(())),
        Rule::Root => store.permitted(Grant::administer),
    }
}

/// The caller of a request. A token takes precedence over a certificate. The certificate of a gateway's connection is
/// not its caller's.
fn actor(store: &Store, request: &Request<Body>) -> Actor {
    let headers = request.headers();
    if let Some(token) = token(headers) {
        return match store.tokens().caller(&store.auth(), token) {
            Ok(caller) => Actor::User(Arc::new(caller)),
            Err(_) => Actor::BadToken,
        };
    }
    match request.extensions().get::<CommonName>() {
        Some(CommonName(name)) if !headers.contains_key("grpcgateway-accept") => {
            Actor::User(Arc::new(Caller { name: name.as_ref().to_owned(), ..Caller::default() }))
        }
        _ => Actor::Anonymous,
    }
}

fn token(headers: &HeaderMap) -> Option<&str> {
    let value = headers.get("token").or_else(|| headers.get(header::AUTHORIZATION))?;
    let text = value.to_str().unwrap_or_default(); // an unreadable value is no valid token, so it is rejected
    Some(text.strip_prefix("Bearer ").unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails for each method that is added to the protocol, until somebody decides here who may call it.
    #[test]
    fn every_grpc_method_has_expected_rule() {
        let pool = prost_reflect::DescriptorPool::decode(pintle_proto::ETCD_DESCRIPTORS).unwrap();
        let mut by_rule = [Vec::new(), Vec::new(), Vec::new()];
        for service in pool.services() {
            for method in service.methods() {
                let rule = rule(&format!("/{}/{}", service.full_name(), method.name()));
                by_rule[rule as usize].push(format!("{}/{}", service.name(), method.name()));
            }
        }
        by_rule.iter_mut().for_each(|names| names.sort());
        let [open, user, root] = by_rule;
        assert_eq!(open, ["Auth/AuthStatus", "Auth/Authenticate"]);
        assert_eq!(
            user,
            [
                "Auth/RoleGet",
                "Auth/UserGet",
                "Cluster/MemberList",
                "Election/Campaign",
                "Election/Leader",
                "Election/Observe",
                "Election/Proclaim",
                "Election/Resign",
                "KV/DeleteRange",
                "KV/Put",
                "KV/Range",
                "KV/RangeStream",
                "KV/Txn",
                "Lease/LeaseGrant",
                "Lease/LeaseKeepAlive",
                "Lease/LeaseLeases",
                "Lease/LeaseRevoke",
                "Lease/LeaseTimeToLive",
                "Lock/Lock",
                "Lock/Unlock",
                "Maintenance/Alarm",
                "Maintenance/Status",
                "Watch/Watch",
            ]
        );
        assert_eq!(root.len(), 24, "{root:?}");
        assert!(root.contains(&"KV/Compact".to_owned()) && root.contains(&"Maintenance/Snapshot".to_owned()));
        for method in ["QuotaSet", "QuotaRemove", "QuotaList", "Top"] {
            assert_eq!(rule(&format!("/pintle.store.v1.Operations/{method}")), Rule::Root);
        }
        assert_eq!(rule("/pintle.store.v1.Import/Apply"), Rule::Root);
        assert_eq!(rule("/new.Service/Call"), Rule::Root);
        assert_eq!(rule(""), Rule::Root);
    }
}
