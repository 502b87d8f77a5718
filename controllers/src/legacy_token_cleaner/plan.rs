//! Decides whether a token Secret is invalidated or deleted. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, ServiceAccount};
use pintle_api::tokens::legacy::{INVALID_SINCE, LAST_USED, TRACKS_TOKENS, days_since, format_date};
use serde_json::Value;

use crate::limits::LEGACY_TOKEN_UNUSED_DAYS;
use crate::service_account_token::plan::is_of;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Invalidate,
    Delete,
}

/// The action that is due, provided that [`has_tracked_long_enough`] holds and no pod [`references`] the Secret.
pub(super) fn due(secret: &Secret, account: &ServiceAccount, now: Timestamp) -> Option<Action> {
    let meta = &secret.metadata;
    let is_generated =
        is_of(secret, account) && account.secrets.iter().flatten().any(|listed| listed.name == meta.name);
    let created = format_date(meta.creation_timestamp.as_ref()?.0);
    if !is_generated || meta.deletion_timestamp.is_some() || !is_long_ago(&created, now) {
        return None;
    }

    let label = |key: &str| meta.labels.as_ref().and_then(|labels| labels.get(key));
    if label(LAST_USED).is_some_and(|date| !is_long_ago(date, now)) {
        return None;
    }
    match label(INVALID_SINCE).and_then(|date| days_since(date, now)) {
        None => Some(Action::Invalidate),
        Some(days) => (days > LEGACY_TOKEN_UNUSED_DAYS).then_some(Action::Delete),
    }
}

/// Whether a missing or old label proves that a token is unused.
pub(super) fn has_tracked_long_enough(tracking: &ConfigMap, now: Timestamp) -> bool {
    let is_own = tracking.metadata.annotations.as_ref().is_some_and(|all| all.contains_key(TRACKS_TOKENS));
    is_own && tracking.data.as_ref().and_then(|data| data.get("since")).is_some_and(|date| is_long_ago(date, now))
}

fn is_long_ago(date: &str, now: Timestamp) -> bool {
    days_since(date, now).is_some_and(|days| days > LEGACY_TOKEN_UNUSED_DAYS)
}

pub(super) fn references(pod: &Pod, secret: &str) -> bool {
    serde_json::to_value(&pod.spec).ok().is_none_or(|spec| names_secret(&spec, secret, false))
}

/// Every reference to a Secret is in or below a field with "secret" in its name, for all types of volumes.
fn names_secret(value: &Value, secret: &str, is_in_reference: bool) -> bool {
    match value {
        Value::Array(list) => list.iter().any(|element| names_secret(element, secret, is_in_reference)),
        Value::Object(fields) => fields.iter().any(|(name, field)| {
            names_secret(field, secret, is_in_reference || name.starts_with("secret") || name.contains("Secret"))
        }),
        _ => is_in_reference && value == secret,
    }
}
