//! Calls the Kubernetes API as the user who asked for the restore, and waits out a change of leader.

use std::sync::atomic::{AtomicBool, Ordering};

use http::Method;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_base::clock;
use serde_json::Value;

use crate::coordinator::Coordinator;
use crate::limits;

pub(super) struct Api<'a> {
    pub coordinator: &'a Coordinator,
    user: UserInfo,
    /// The last call has used up its retries. Later ones get none, or an outage would cost that time for each object.
    is_unavailable: AtomicBool,
}

impl<'a> Api<'a> {
    pub fn new(coordinator: &'a Coordinator, user: UserInfo) -> Self {
        Self { coordinator, user, is_unavailable: AtomicBool::new(false) }
    }

    pub fn may_get(&self, path: &str) -> bool {
        self.coordinator.api.allows(&self.user, path)
    }

    /// `None` if the object is missing.
    pub async fn get(&self, path: &str) -> Result<Option<Value>, Status> {
        match self.call(Method::GET, path, &Value::Null).await {
            Err(status) if status.code == 404 => Ok(None),
            found => found.map(Some),
        }
    }

    /// A conflict may be with an earlier attempt of this call, whose outcome was unknown.
    pub async fn create(&self, collection: &str, manager: &str, body: &Value) -> Result<Value, Status> {
        self.call(Method::POST, &format!("{collection}?fieldManager={manager}"), body).await
    }

    /// Sends a merge patch.
    pub async fn patch(&self, path: &str, manager: &str, patch: &Value) -> Result<Value, Status> {
        self.call(Method::PATCH, &format!("{path}?fieldManager={manager}"), patch).await
    }

    pub async fn call(&self, method: Method, path: &str, body: &Value) -> Result<Value, Status> {
        let began = clock::now();
        loop {
            let result = self.coordinator.call(&self.user, method.clone(), path, body).await;
            let is_transient = result.as_ref().is_err_and(is_transient);
            let may_retry = began.elapsed() < limits::RESTORE_RETRY && !self.is_unavailable.load(Ordering::Relaxed);
            if !is_transient || !may_retry {
                self.is_unavailable.store(is_transient, Ordering::Relaxed);
                return result;
            }
            clock::sleep(limits::RESTORE_POLL).await;
        }
    }
}

/// A webhook that is down is not waited for: it would fail the same way for each of many objects.
fn is_transient(status: &Status) -> bool {
    matches!(status.code, 429 | 500 | 502..=504) && !status.message.contains("webhook")
}
