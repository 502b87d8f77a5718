//! Validates a webhook's client config and review versions, for both admission and CRD conversion webhooks.

use std::collections::HashSet;

use serde_json::Value;

use super::checks;
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;
use crate::url::Url;

/// The review versions that this server can send.
pub const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

const URL_FORM: &str = "; desired format: https://host[/path]";

/// The errors of a webhook's `url`: HTTPS, and nothing but host and path.
pub fn url(address: &str, path: &Path) -> Vec<FieldError> {
    let url = match Url::parse(address) {
        Ok(url) => url,
        Err(why) => return vec![FieldError::required(path, format!("url must be a valid URL: {why}{URL_FORM}"))],
    };
    let mut errors = Vec::new();
    let mut refuse = |refused: bool, part: &str, why: &str| {
        if refused {
            errors.push(FieldError::invalid(path, part, why));
        }
    };
    refuse(url.scheme != "https", &url.scheme, &format!("'https' is the only allowed URL scheme{URL_FORM}"));
    refuse(url.host.is_empty(), "", &format!("host must be specified{URL_FORM}"));
    let user = url.user.as_deref();
    refuse(user.is_some(), user.unwrap_or_default(), "user information is not permitted in the URL");
    refuse(!url.fragment.is_empty(), &url.fragment, "fragments are not permitted in the URL");
    refuse(!url.query.is_empty(), &url.query, "query parameters are not permitted in the URL");
    errors
}

/// The errors of a webhook's `service`. `required` are the fields that must not be empty, each with the name under
/// which it is reported.
pub fn service(service: &Value, required: [(&str, &str); 2], path: &Path) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (key, reported) in required {
        if service.get(key).and_then(Value::as_str).unwrap_or_default().is_empty() {
            errors.push(FieldError::required(&path.child(reported), ""));
        }
    }
    let port = tree::int(service, "/port").unwrap_or(443);
    if !(1..=65535).contains(&port) {
        let why = format!("port is not valid: {}", checks::range_text(1, 65535));
        errors.push(FieldError::invalid(&path.child("port"), port, why));
    }
    let (whole, path) = (tree::text(service, "/path"), path.child("path"));
    errors.extend(path_errors(whole).into_iter().map(|why| FieldError::invalid(&path, whole, why)));
    errors
}

fn path_errors(whole: &str) -> Vec<String> {
    let mut errors = Vec::new();
    match whole {
        "" | "/" => return errors,
        "//" => return vec!["segment[0] may not be empty".to_owned()],
        _ if !whole.starts_with('/') => errors.push("must start with a '/'".to_owned()),
        _ => (),
    }
    // Skip the first character, even if it is not a slash.
    let segments = whole.chars().next().map_or("", |first| &whole[first.len_utf8()..]);
    for (index, segment) in segments.strip_suffix('/').unwrap_or(segments).split('/').enumerate() {
        if segment.is_empty() {
            errors.push(format!("segment[{index}] may not be empty"));
        } else {
            errors.extend(names::dns_subdomain(segment).into_iter().map(|why| format!("segment[{index}]: {why}")));
        }
    }
    errors
}

/// Validates the review versions that a webhook supports. `missing` is the message for an empty list; `known` requires
/// a version that this server can send.
pub fn review_versions(versions: &[Value], missing: &str, known: bool, path: &Path) -> Vec<FieldError> {
    if versions.is_empty() {
        return vec![FieldError::required(path, missing)];
    }
    let (mut errors, mut seen) = (Vec::new(), HashSet::new());
    for (index, version) in versions.iter().enumerate() {
        let (version, path) = (version.as_str().unwrap_or_default(), path.index(index));
        if !seen.insert(version) {
            errors.push(FieldError::invalid(&path, version, "duplicate version"));
            continue;
        }
        errors.extend(names::dns1035_label(version).into_iter().map(|why| FieldError::invalid(&path, version, why)));
    }
    if known && !REVIEW_VERSIONS.iter().any(|version| seen.contains(version)) {
        let why = format!("must include at least one of {}", REVIEW_VERSIONS.join(", "));
        errors.push(FieldError::invalid(path, versions.to_vec(), why));
    }
    errors
}
