//! Paths on the API server's port that another component serves, such as the dashboard.
//!
//! A mount is called after authentication, with the [`UserInfo`](crate::UserInfo) in the request's extensions. RBAC is
//! not checked for the path itself, so a mount must call [`ApiServer::allows`](crate::ApiServer::allows) before it
//! shows anything, or call the API as that user.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::RwLock;

use crate::types::{Request, RequestInfo, Response};

/// The authentication that a mount requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// No authentication. For static files that contain no cluster data.
    Anybody,
    Authenticated,
}

#[derive(Clone)]
pub struct Mount {
    /// The path prefix, such as `/ui`.
    pub path: &'static str,
    pub access: Access,
    pub serve: Arc<dyn Fn(Request) -> BoxFuture<'static, Response> + Send + Sync>,
}

#[derive(Default)]
pub struct Mounts(RwLock<Vec<Mount>>);

impl Mounts {
    pub(crate) fn add(&self, mount: Mount) {
        self.0.write().push(mount);
    }

    /// Breaks the reference cycle: a mount may hold the server, which would then never be dropped.
    pub(crate) fn clear(&self) {
        self.0.write().clear();
    }

    /// Returns true if `path` is exactly that of a mount without authentication.
    pub(crate) fn is_public(&self, path: &str) -> bool {
        self.0.read().iter().any(|mount| mount.access == Access::Anybody && mount.path == path)
    }

    pub(crate) fn find(&self, info: &RequestInfo) -> Option<Mount> {
        if info.is_resource {
            return None;
        }
        let is_below = |mount: &&Mount| {
            info.path.strip_prefix(mount.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.0.read().iter().find(is_below).cloned()
    }
}
