//! The traits through which request handling calls authentication, authorization, admission, virtual resources and node
//! streams. All such calls go through [`Hooks`](crate::Hooks), so that each side can be tested alone.
//!
//! Without hooks, only `system:masters` is authorized (I13).

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use pintle_api::kinds::Kind;
use pintle_api::status::Status;
use serde_json::Value;

use super::reinvocation::Rounds;
use super::{Decision, DeleteOptions, Operation, PeerCerts, Request, RequestInfo, Response, UserInfo, Verdict};

/// An operation on another key that commits atomically with the object, in the same store transaction.
#[derive(Clone, Debug)]
pub enum Extra {
    /// Creates the key, which must not exist. If it does, allocation runs again.
    Claim { key: Bytes, value: Bytes },
    /// Deletes the key.
    Release { key: Bytes },
    /// Requires that the key is still at the revision that admission read. Otherwise allocation and charging run again.
    Unchanged { key: Bytes, revision: i64 },
    /// Like `Unchanged`, and also writes a new value.
    Replace { key: Bytes, revision: i64, value: Bytes },
}

/// A lock that serializes this server's writes to a contended key, so that they queue instead of conflicting. It is
/// held until the write ends. The value is the revision of the last write made under the lock.
pub type Turn = tokio::sync::OwnedMutexGuard<i64>;

/// The admission attributes of one write. [`Admit`] says which phase may change what.
pub struct Review<'a> {
    pub operation: Operation,
    pub kind: &'a Arc<Kind>,
    pub subresource: &'a str,
    pub namespace: &'a str,
    pub name: &'a str,
    pub user: &'a UserInfo,
    /// The new object, or the request body if no object is written. `Value::Null` for deletes.
    pub object: Value,
    /// The stored object for updates and deletes.
    pub old: Option<Arc<Value>>,
    pub dry_run: bool,
    /// The field manager of the write.
    pub field_manager: &'a str,
    /// The options of a delete.
    pub deletion: Option<&'a DeleteOptions>,
    pub extra: Vec<Extra>,
    /// Lines for `Warning: 299` headers.
    pub warnings: Vec<String>,
    /// Number of earlier attempts of this write that conflicted on an [`Extra`] key.
    pub attempt: u32,
    /// True once a webhook or policy has mutated the object, which must then be defaulted again.
    pub lacks_defaults: bool,
    /// The object before allocation. Allocating plugins save it, so that a retry starts from the same state.
    pub unallocated: Option<Value>,
    pub turn: Option<Turn>,
    /// Mutations made by policies and webhooks, tracked for reinvocation.
    pub(crate) rounds: Option<Box<Rounds>>,
    /// The JSON of the `managedFields` of `object`, which does not contain them.
    pub(crate) managers: String,
    /// The same for `old`.
    pub(crate) old_managers: String,
    /// True in validating admission if a PUT or an apply creates the object, so that the path has its name.
    pub(crate) creates_on_update: bool,
}

impl<'a> Review<'a> {
    /// `target` is namespace, name and subresource.
    pub fn new(
        operation: Operation,
        kind: &'a Arc<Kind>,
        target: (&'a str, &'a str, &'a str),
        user: &'a UserInfo,
        object: Value,
        old: Option<Arc<Value>>,
    ) -> Self {
        let (namespace, name, subresource) = target;
        Self {
            operation,
            kind,
            subresource,
            namespace,
            name,
            user,
            object,
            old,
            dry_run: false,
            field_manager: "",
            deletion: None,
            extra: Vec::new(),
            warnings: Vec::new(),
            attempt: 0,
            lacks_defaults: false,
            unallocated: None,
            turn: None,
            rounds: None,
            managers: String::new(),
            old_managers: String::new(),
            creates_on_update: false,
        }
    }

    /// Records the revision of the committed write for the next holder of the [`Turn`].
    pub fn written(&mut self, revision: i64) {
        if let Some(turn) = &mut self.turn {
            **turn = revision;
        }
    }
}

/// Internal. Returns the time, in milliseconds since 1970, up to which the credentials of a name are revoked.
#[doc(hidden)]
pub type RevokedUntil = Box<dyn Fn(&str) -> Option<u64> + Send + Sync>;

pub trait Authenticate: Send + Sync {
    /// Returns `None` if the request has no credentials, and is thus anonymous. Returns an error (401) if its
    /// credentials are invalid.
    fn authenticate<'a>(
        &'a self,
        parts: &'a http::request::Parts,
        peer: Option<&'a PeerCerts>,
    ) -> BoxFuture<'a, Result<Option<UserInfo>, Status>>;

    /// Internal. Applies a listener's revocations also to tokens that are only reviewed.
    #[doc(hidden)]
    fn set_revocations(&self, _: RevokedUntil) {}
}

pub trait Authorize: Send + Sync {
    fn authorize(&self, user: &UserInfo, info: &RequestInfo) -> Decision;

    /// Internal. As `authorize`, but occupies no thread while a webhook decides, and leaves the audit event alone.
    #[doc(hidden)]
    fn verdict<'a>(&'a self, user: &'a UserInfo, info: &'a RequestInfo) -> BoxFuture<'a, Verdict> {
        Box::pin(std::future::ready(match self.authorize(user, info) {
            Decision::Allow => Verdict { allowed: true, ..Verdict::default() },
            Decision::Deny { reason } => Verdict { reason, ..Verdict::default() },
        }))
    }
}

/// The admission phases, in the order in which the registry calls them.
///
/// The resource's strategy prepares the object after `mutate`, and built-in validation runs after `allocate`. As
/// upstream, validating admission thus sees the object as it will be stored. Quota is charged last, so that a rejected
/// request uses none.
pub trait Admit: Send + Sync {
    /// Runs mutating admission. It runs once per submitted object, and again only if a conflict rebuilds the object
    /// from a newer version.
    fn mutate<'a>(&'a self, review: &'a mut Review<'_>) -> BoxFuture<'a, Result<(), Status>>;

    /// Allocates values that the server chooses, such as cluster IPs. Runs again if an allocation conflicts.
    fn allocate<'a>(&'a self, _review: &'a mut Review<'_>) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Runs validating admission, as often as `mutate`. Returns the lines for `Warning: 299` headers.
    fn validate<'a>(&'a self, review: &'a Review<'_>) -> BoxFuture<'a, Result<Vec<String>, Status>>;

    /// Charges the admitted object to its ResourceQuotas. Runs again if an [`Extra`] key conflicts.
    fn charge<'a>(&'a self, _review: &'a mut Review<'_>) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(std::future::ready(Ok(())))
    }

    /// Returns the allocation keys to delete together with an object when it is removed from the store.
    fn released(&self, _kind: &Arc<Kind>, _object: &Value) -> Vec<Extra> {
        Vec::new()
    }
}

/// A request for a virtual resource: a kind or subresource that is not stored as an object.
#[derive(Clone)]
pub struct VirtualCall {
    pub kind: Arc<Kind>,
    pub user: UserInfo,
    pub info: RequestInfo,
    pub dry_run: bool,
    /// Decoded body; `Value::Null` if there was none.
    pub body: Value,
    pub fence: Option<u64>,
}

/// Handles POSTs to virtual resources: SubjectAccessReview and its variants, TokenReview, TokenRequest, Binding and
/// Eviction.
pub trait Virtual: Send + Sync {
    fn create(&self, call: VirtualCall) -> BoxFuture<'_, Result<(http::StatusCode, Value), Status>>;
}

/// Streams to nodes (log, exec, attach, portforward, proxy) and the agents' gRPC service.
pub trait Streams: Send + Sync {
    /// The extensions of `request` hold [`UserInfo`] and [`RequestInfo`]. The caller has not checked that the pod
    /// exists.
    fn connect(&self, kind: Arc<Kind>, request: Request) -> BoxFuture<'_, Response>;
    /// Serves the remaining non-resource paths, such as `/pintle.node.v1.Node/*` and `/openid/v1/jwks`. `None` results
    /// in 404.
    fn other(&self, request: Request) -> BoxFuture<'_, Option<Response>>;
    /// Starts the background tasks.
    fn start(&self, _group: &pintle_base::task::Group) {}
}
