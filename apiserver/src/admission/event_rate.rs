//! EventRateLimit: token buckets for the writes of Events on this server, in both API groups.

use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock::{self, Instant};
use serde::Deserialize;

use super::Chain;
use crate::config_file;
use crate::lru::Lru;
use crate::storage::lister::text;
use crate::types::Review;

/// The default of `cacheSize`. Upstream's value.
const DEFAULT_BUCKETS: usize = 4096;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    limits: Vec<Limit>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Limit {
    r#type: Scope,
    qps: u32,
    burst: u32,
    #[serde(default)]
    cache_size: usize,
}

/// What has a bucket of its own.
#[derive(Clone, Copy, Debug, Deserialize)]
enum Scope {
    Server,
    Namespace,
    User,
    SourceAndObject,
}

#[derive(Debug)]
struct Bucket {
    tokens: f64,
    refilled: Instant,
}

#[derive(Debug, Default)]
pub(super) struct EventLimits(Vec<(Limit, Mutex<Lru<Bucket>>)>);

impl EventLimits {
    pub fn parse(text: &str) -> Result<Self, String> {
        let document: Document =
            config_file::parse(text, "Configuration", &["eventratelimit.admission.k8s.io/v1alpha1"])?;
        if document.limits.is_empty() {
            return Err("limits: must not be empty".into());
        }

        let mut limits = Vec::new();
        for (index, limit) in document.limits.into_iter().enumerate() {
            if limit.qps == 0 || limit.burst == 0 {
                return Err(format!("limits[{index}]: qps and burst must be positive"));
            }
            let buckets = if limit.cache_size == 0 { DEFAULT_BUCKETS } else { limit.cache_size };
            limits.push((limit, Mutex::new(Lru::new(buckets))));
        }
        Ok(Self(limits))
    }

    /// As upstream, a write takes a token from each limit, even if another one rejects it.
    fn admit(&self, review: &Review<'_>, now: Instant) -> Result<(), Status> {
        let mut reached = Vec::new();
        for (limit, buckets) in &self.0 {
            let key = key(limit.r#type, review);
            if !take_token(limit, &mut buckets.lock(), &key, now) {
                reached.push(format!("limit reached on type {:?} for key {key}", limit.r#type));
            }
        }

        if reached.is_empty() {
            return Ok(());
        }
        Err(Status::too_many_requests(format!("Too many requests: {}", reached.join(", ")), 0))
    }
}

pub(super) fn check(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    if review.dry_run {
        return Ok(());
    }
    chain.configured.event_limits.admit(review, clock::now())
}

fn take_token(limit: &Limit, buckets: &mut Lru<Bucket>, key: &str, now: Instant) -> bool {
    let burst = f64::from(limit.burst);
    let Some(bucket) = buckets.get(key) else {
        buckets.insert(key, Bucket { tokens: burst - 1.0, refilled: now });
        return true;
    };

    let earned = now.saturating_duration_since(bucket.refilled).as_secs_f64() * f64::from(limit.qps);
    bucket.tokens = burst.min(bucket.tokens + earned);
    bucket.refilled = bucket.refilled.max(now);
    if bucket.tokens < 1.0 {
        return false;
    }
    bucket.tokens -= 1.0;
    true
}

fn key(scope: Scope, review: &Review<'_>) -> String {
    match scope {
        Scope::Server => String::new(),
        Scope::Namespace => review.namespace.to_owned(),
        Scope::User => review.user.name.clone(),
        Scope::SourceAndObject => {
            let event = &review.object;
            // The two API groups name these fields differently.
            let source = event.get("source").unwrap_or(&event["deprecatedSource"]);
            let object = event.get("involvedObject").unwrap_or(&event["regarding"]);
            let of_source = ["/component", "/host"].map(|field| text(source, field));
            let of_object = ["/kind", "/namespace", "/name", "/uid", "/apiVersion"].map(|field| text(object, field));
            of_source.into_iter().chain(of_object).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::super::tests::{creation, kind};
    use super::*;
    use crate::types::UserInfo;

    #[test]
    fn each_key_gets_its_burst_and_then_its_rate() {
        let start = clock::now();
        for (scope, other, of_other) in [
            ("Server", ["b", "bob", "db"], 0),
            ("Namespace", ["b", "ann", "web"], 3),
            ("Namespace", ["a", "bob", "db"], 0),
            ("User", ["a", "bob", "web"], 3),
            ("SourceAndObject", ["a", "ann", "db"], 3),
        ] {
            let config = json!({"apiVersion": "eventratelimit.admission.k8s.io/v1alpha1", "kind": "Configuration",
                "limits": [{"type": scope, "qps": 2, "burst": 3}]});
            let limits = EventLimits::parse(&config.to_string()).unwrap();
            let admitted = |[namespace, user, object]: [&str; 3], seconds| {
                let event = json!({"metadata": {"namespace": namespace}, "involvedObject": {"name": object}});
                let user = UserInfo { name: user.into(), ..UserInfo::default() };
                let review = creation(kind("", "events"), &event, &user);
                (0..10).filter(|_| limits.admit(&review, start + Duration::from_secs(seconds)).is_ok()).count()
            };

            assert_eq!([0, 1, 60].map(|seconds| admitted(["a", "ann", "web"], seconds)), [3, 2, 3], "{scope}");
            assert_eq!(admitted(other, 60), of_other, "{scope}");
        }
    }
}
