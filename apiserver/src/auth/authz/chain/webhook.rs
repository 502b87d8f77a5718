//! One authorization webhook, with its cache of decisions and its failure policy.
//!
//! Invariant: a failure never allows, and is never cached.

use std::sync::LazyLock;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use serde::Deserialize;
use serde_json::Value;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::conditions::Conditions;
use super::limits;
use super::review::{self, AccessRequest, Version};
use crate::fair_queue::FairQueue;
use crate::lru::Lru;
use crate::types::Verdict;
use crate::webhook::{Client, Target};

/// The threads belong to the process, so all webhooks share them.
static WAITING_THREADS: LazyLock<FairQueue> = LazyLock::new(|| FairQueue::new(limits::WAITING_THREADS));

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
pub(super) enum FailurePolicy {
    NoOpinion,
    Deny,
}

pub(super) struct Settings {
    pub name: String,
    pub target: Target,
    pub version: Version,
    pub timeout: Duration,
    /// Zero turns caching off.
    pub authorized_ttl: Duration,
    pub unauthorized_ttl: Duration,
    pub failure_policy: FailurePolicy,
    pub conditions: Conditions,
}

pub(crate) struct Webhook {
    settings: Settings,
    client: Client,
    /// Decisions with their expiry, by the review's `spec`.
    cache: Mutex<Lru<(Verdict, Instant)>>,
    /// When the last call ended, if it timed out.
    timed_out: Mutex<Option<Instant>>,
    last_logged: Mutex<Option<Instant>>,
}

impl Webhook {
    pub(super) fn new(settings: Settings) -> Self {
        Self {
            settings,
            client: Client::external(),
            cache: Mutex::new(Lru::new(limits::CACHED_DECISIONS)),
            timed_out: Mutex::default(),
            last_logged: Mutex::default(),
        }
    }

    pub async fn decide(&self, request: AccessRequest<'_>) -> Verdict {
        let spec = request.spec();
        match self.without_call(&spec) {
            Some(verdict) => verdict,
            None => self.call(spec).await,
        }
    }

    /// As [`Self::decide`], for synchronous callers. During a call, another thread takes over this worker's tasks.
    pub fn decide_blocking(&self, request: AccessRequest<'_>) -> Verdict {
        let spec = request.spec();
        if let Some(verdict) = self.without_call(&spec) {
            return verdict;
        }
        if self.timed_out.lock().is_some_and(|at| at.elapsed() < limits::PAUSE_AFTER_TIMEOUT) {
            return self.failure("the last call timed out");
        }

        let runtime =
            Handle::try_current().ok().filter(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
        // Unconstrained, so that only a full queue makes it pending.
        let turn = tokio::task::unconstrained(WAITING_THREADS.turn(request.user)).now_or_never();
        let (Some(runtime), Some(_turn)) = (runtime, turn) else {
            // Users can cause this, so it must not skip a webhook whose failure policy is NoOpinion.
            return Verdict { denied: true, ..self.failure("no thread is free to wait for it; try again") };
        };
        tokio::task::block_in_place(|| runtime.block_on(self.call(spec)))
    }

    /// The verdict, if the match conditions or the cache determine it.
    fn without_call(&self, spec: &Value) -> Option<Verdict> {
        match self.settings.conditions.hold(spec) {
            Ok(true) => (),
            Ok(false) => return Some(Verdict::default()),
            Err(why) => return Some(self.failure(&why)),
        }

        let key = spec.to_string();
        let (verdict, expiry) = self.cache.lock().get(&key)?.clone();
        (clock::now() < expiry).then_some(verdict)
    }

    async fn call(&self, spec: Value) -> Verdict {
        let Settings { target, version, timeout, authorized_ttl, unauthorized_ttl, .. } = &self.settings;
        let key = spec.to_string();
        let started = clock::now();
        let response = self.client.call_with_retries(target, &review::request(spec, *version), *timeout).await;
        *self.timed_out.lock() = (response.is_err() && started.elapsed() >= *timeout).then(clock::now);

        let verdict = match response.map_err(|error| error.to_string()).and_then(|response| review::verdict(&response))
        {
            Ok(verdict) => verdict,
            Err(why) => return self.failure(&why),
        };
        let ttl = if verdict.allowed { *authorized_ttl } else { *unauthorized_ttl };
        self.cache.lock().insert(&key, (verdict.clone(), clock::saturating_add(started, ttl)));
        verdict
    }

    /// Only the log gets the cause: it has the webhook's URL, and the verdict reaches anonymous clients.
    fn failure(&self, cause: &str) -> Verdict {
        let name = &self.settings.name;
        let mut last_logged = self.last_logged.lock();
        if last_logged.is_none_or(|at| at.elapsed() >= limits::LOG_INTERVAL) {
            *last_logged = Some(clock::now());
            tracing::error!(webhook = name, error = cause, "an authorization webhook failed");
        }

        let message = format!("the authorization webhook {name:?} failed; the server's log has the cause");
        let denied = self.settings.failure_policy == FailurePolicy::Deny;
        Verdict { allowed: false, denied, reason: message.clone(), error: Some(message) }
    }
}
