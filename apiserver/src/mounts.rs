//! Paths of the API's port that another part of the program answers, such as the page.
//!
//! A mount is called after authentication, with the [`UserInfo`](crate::UserInfo) in the request's extensions. Always holds: no rule of RBAC is asked for
//! the path itself, so a mount asks [`ApiServer::allows`](crate::ApiServer::allows) before it shows anything, or calls the API as that user.

use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::RwLock;

use crate::terms::{Request, RequestInfo, Response};

/// Who reaches a mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Nobody is asked who they are: for files that hold nothing of the cluster.
    Anybody,
    Authenticated,
}

#[derive(Clone)]
pub struct Mount {
    /// This path and all below it, such as `/ui`.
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

    /// Mounts may hold the server, which would then never be dropped.
    pub(crate) fn clear(&self) {
        self.0.write().clear();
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
