//! The SubjectAccessReview that a webhook receives, and the decision in its response.

use pintle_api::selector::{Labels, Operator, Requirement, fields};
use serde::Deserialize;
use serde_json::{Value, json};

use super::limits;
use crate::auth::authz::rules::Action;
use crate::types::{UserInfo, Verdict};

#[derive(Clone, Copy)]
pub(super) enum Version {
    V1,
    V1Beta1,
}

impl Version {
    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "v1" => Some(Self::V1),
            "v1beta1" => Some(Self::V1Beta1),
            _ => None,
        }
    }
}

/// The attributes of one authorization check.
#[derive(Clone, Copy)]
pub(crate) struct AccessRequest<'a> {
    pub user: &'a UserInfo,
    pub action: &'a Action<'a>,
    pub label_selector: &'a str,
}

impl AccessRequest<'_> {
    /// The review's `spec` as match conditions see it, with its empty fields.
    pub(super) fn spec(&self) -> Value {
        let Self { user, action, label_selector } = self;
        let mut spec = json!({"user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        if let Some(path) = action.path {
            spec["nonResourceAttributes"] = json!({"path": path, "verb": action.verb});
            return spec;
        }

        spec["resourceAttributes"] = json!({
            "namespace": action.namespace,
            "verb": action.verb,
            "group": action.group,
            "version": if action.version.is_empty() { "*" } else { action.version },
            "resource": action.resource,
            "subresource": action.subresource,
            "name": action.name,
        });
        // Other verbs ignore selectors, so one must not make the request look narrower.
        if !matches!(action.verb, "list" | "watch" | "deletecollection") {
            return spec;
        }

        // A requirement that cannot be expressed is left out, which asks for more access and never for less.
        let selectors = [
            ("fieldSelector", field_requirements(action.field_selector)),
            ("labelSelector", label_requirements(label_selector)),
        ];
        for (key, requirements) in selectors {
            if !requirements.is_empty() {
                spec["resourceAttributes"][key] = json!({"requirements": requirements});
            }
        }
        spec
    }
}

fn field_requirements(selector: &str) -> Vec<Value> {
    let requirement = |(key, is_negated, value): (String, bool, String)| {
        let operator = if is_negated { "NotIn" } else { "In" };
        json!({"key": key, "operator": operator, "values": [value]})
    };
    fields::comparisons(selector).into_iter().flatten().map(requirement).collect()
}

fn label_requirements(selector: &str) -> Vec<Value> {
    let Ok(labels) = Labels::parse(selector) else { return Vec::new() };
    let requirement = |requirement: &Requirement| {
        let operator = match requirement.operator() {
            Operator::In | Operator::Equals | Operator::DoubleEquals => "In",
            Operator::NotIn | Operator::NotEquals => "NotIn",
            Operator::Exists => "Exists",
            Operator::DoesNotExist => "DoesNotExist",
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        Some(json!({"key": requirement.key(), "operator": operator, "values": requirement.values()}))
    };
    labels.requirements().iter().filter_map(requirement).collect()
}

/// Builds the request body. It omits empty fields as Go does, because policies test for their absence.
pub(super) fn request(mut spec: Value, version: Version) -> Value {
    for pointer in ["/resourceAttributes", ""] {
        if let Some(Value::Object(members)) = spec.pointer_mut(pointer) {
            members.retain(|_, value| ![json!(""), json!([]), json!({})].contains(value));
        }
    }

    let api_version = match version {
        Version::V1 => "authorization.k8s.io/v1",
        Version::V1Beta1 => {
            if let Some(groups) = spec.as_object_mut().and_then(|spec| spec.shift_remove("groups")) {
                spec["group"] = groups;
            }
            "authorization.k8s.io/v1beta1"
        }
    };
    json!({"kind": "SubjectAccessReview", "apiVersion": api_version, "metadata": {}, "spec": spec, "status": {"allowed": false}})
}

#[derive(Deserialize)]
struct ReviewStatus {
    allowed: Option<bool>,
    denied: Option<bool>,
    reason: Option<String>,
}

/// Reads a response. One that both allows and denies is a denial.
pub(super) fn verdict(response: &Value) -> Result<Verdict, String> {
    let status = response.get("status").filter(|status| status.is_object());
    let status = status.and_then(|status| ReviewStatus::deserialize(status).ok());
    let status = status.ok_or("the response is not a SubjectAccessReview with a status")?;

    let denied = status.denied == Some(true);
    let allowed = status.allowed == Some(true) && !denied;
    let reason = status.reason.unwrap_or_default().chars().take(limits::REASON_CHARACTERS).collect();
    Ok(Verdict { allowed, denied, reason, error: None })
}
