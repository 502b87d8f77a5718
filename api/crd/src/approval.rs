//! The `api-approved.kubernetes.io` annotation. Groups under `k8s.io` and `kubernetes.io` are protected: their CRDs
//! must say where they were approved.

use pintle_api::meta::Meta;
use pintle_api::tree;
use pintle_api::url::Url;
use serde_json::Value;

use crate::lazy_path::{Errors, LazyPath};

const ANNOTATION: &str = "api-approved.kubernetes.io";
const MORE: &str = "see https://github.com/kubernetes/enhancements/pull/1111";

/// The state of the annotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Approval {
    Missing,
    Invalid,
    /// The annotation begins with `unapproved`.
    Bypassed,
    Approved,
}

pub(crate) fn is_protected(crd: &Value) -> bool {
    let group = tree::text(crd, "/spec/group");
    ["k8s.io", "kubernetes.io"]
        .iter()
        .any(|domain| group.strip_suffix(domain).is_some_and(|before| before.is_empty() || before.ends_with('.')))
}

/// The state of the annotation, and a message that describes it.
pub(crate) fn of(crd: &Value) -> (Approval, String) {
    let text = Meta::of(crd).annotation(ANNOTATION).unwrap_or_default();
    if text.is_empty() {
        let why = format!("protected groups must have approval annotation {ANNOTATION:?}, {MORE}");
        return (Approval::Missing, why);
    }
    if text.starts_with("unapproved") {
        return (Approval::Bypassed, format!("not approved: {text:?}"));
    }
    if Url::parse_request(text).is_ok_and(|url| !url.host.is_empty() && !url.scheme.is_empty()) {
        return (Approval::Approved, format!("approved in {text}"));
    }
    let why = format!(
        "protected groups must have approval annotation {ANNOTATION:?} with either a URL or a reason starting with \"unapproved\", {MORE}"
    );
    (Approval::Invalid, why)
}

/// A new CRD needs a valid annotation; an update may keep the stored state.
pub(crate) fn check(crd: &Value, old: Option<&Value>, errors: &mut Errors) {
    if !is_protected(crd) {
        return;
    }
    let (state, why) = of(crd);
    if old.is_some_and(|old| of(old).0 == state) {
        return;
    }
    let at = LazyPath::Root("metadata.annotations");
    match state {
        Approval::Missing => errors.required(&at.key(ANNOTATION), why),
        Approval::Invalid => {
            let text = Meta::of(crd).annotation(ANNOTATION).unwrap_or_default();
            errors.invalid(&at.key(ANNOTATION), text, why);
        }
        Approval::Approved | Approval::Bypassed => {}
    }
}
