//! LimitRanger: applies default requests and limits to containers, and enforces the minimum and maximum for containers,
//! pods and PVCs.

use std::collections::BTreeSet;
use std::sync::Arc;

use pintle_api::amounts::{Amounts, Side, asked};
use pintle_api::limits::FIELD_ERRORS_MAX;
use pintle_api::quantity::Quantity;
use pintle_api::status::Status;
use serde_json::{Value, json};

use super::{Chain, child, forbidden};
use crate::limits::LIMIT_RANGE_DEFAULTS;
use crate::storage::lister::{LIMIT_RANGES, is_terminating, items, text};
use crate::types::{Operation, Review};

const ANNOTATION: &str = "kubernetes.io/limit-ranger";

/// Returns the LimitRanges that apply to a write, sorted by name.
fn ranges(chain: &Chain, review: &Review<'_>) -> Vec<Arc<Value>> {
    let concerned = match (review.operation, review.subresource, review.kind.resource()) {
        (Operation::Create, "", _) | (Operation::Update, "resize", "pods") => true,
        (Operation::Update, "", resource) => resource != "pods",
        _ => false,
    };
    if !concerned || review.old.as_deref().is_some_and(is_terminating) {
        return Vec::new();
    }
    chain.lister.list(LIMIT_RANGES, Some(review.namespace))
}

/// The limits of one type in a range.
fn limits<'a>(range: &'a Value, of: &'a str) -> impl Iterator<Item = &'a Value> {
    items(range, "/spec/limits").filter(move |limit| text(limit, "/type") == of)
}

pub(super) fn complete(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    let mut total = 0;
    for range in ranges(chain, review) {
        let (mut requests, mut most) = (Amounts::default(), Amounts::default());
        for limit in limits(&range, "Container") {
            requests.extend(&Amounts::at(limit, "/defaultRequest"));
            most.extend(&Amounts::at(limit, "/default"));
        }
        let mut said = Vec::new();
        for (list, what) in [("containers", "container"), ("initContainers", "init container")] {
            let containers = review.object.get_mut("spec").and_then(|spec| spec.get_mut(list));
            for container in containers.and_then(Value::as_array_mut).into_iter().flatten() {
                let name = text(container, "/name").to_owned();
                for (field, word, defaults) in [("requests", "request", &requests), ("limits", "limit", &most)] {
                    let added = fill(container, field, defaults);
                    total += added.len();
                    if total > LIMIT_RANGE_DEFAULTS {
                        return Err(too_many_defaults());
                    }
                    if !added.is_empty() {
                        said.push(format!("{} {word} for {what} {name}", added.join(", ")));
                    }
                }
            }
        }
        if !said.is_empty()
            && let Some(annotations) = child(&mut review.object, "metadata").and_then(|meta| child(meta, "annotations"))
        {
            annotations[ANNOTATION] = format!("LimitRanger plugin set: {}", said.join("; ")).into();
        }
    }
    Ok(())
}

fn too_many_defaults() -> Status {
    Status::too_large_because(format!(
        "LimitRanges would add more than {LIMIT_RANGE_DEFAULTS} requests and limits to the pod; \
         use fewer containers or fewer defaults"
    ))
}

/// Adds the missing `defaults` to a container's requests or limits, and returns their resource names.
fn fill(container: &mut Value, field: &str, defaults: &Amounts) -> Vec<String> {
    if defaults.is_empty() {
        return Vec::new();
    }
    let Some(list) = child(container, "resources").and_then(|resources| child(resources, field)) else {
        return Vec::new();
    };
    let mut added = Vec::new();
    for (name, amount) in defaults.iter() {
        if list.get(name).is_none() {
            list[name] = json!(amount.to_string());
            added.push(name.to_owned());
        }
    }
    added
}

pub(super) fn check(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    for range in ranges(chain, review) {
        let mut errors = Vec::new();
        match review.kind.resource() {
            "pods" => check_pod(&range, &review.object, &mut errors),
            _ => check_claim(&range, &review.object, &mut errors),
        }
        condense(&mut errors);
        match &errors[..] {
            [] => (),
            [error] => return Err(forbidden(review, error)),
            errors => return Err(forbidden(review, &format!("[{}]", errors.join(", ")))),
        }
    }
    Ok(())
}

/// Removes repeated errors, and those beyond the limit.
fn condense(errors: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    errors.retain(|error| seen.len() < FIELD_ERRORS_MAX && seen.insert(error.clone()));
}

/// Requests and limits, to be checked against the LimitRange items of one type.
struct Requirements {
    of: &'static str,
    requests: Amounts,
    limits: Amounts,
}

fn check_pod(range: &Value, pod: &Value, errors: &mut Vec<String>) {
    for limit in limits(range, "Container") {
        for container in items(pod, "/spec/containers").chain(items(pod, "/spec/initContainers")) {
            let amounts = |pointer| Amounts::at(container, pointer);
            let (requests, limits) = (amounts("/resources/requests"), amounts("/resources/limits"));
            Requirements { of: "Container", requests, limits }.check(limit, errors);

            // Each container can violate each constraint.
            condense(errors);
            if errors.len() == FIELD_ERRORS_MAX {
                return;
            }
        }
    }
    for limit in limits(range, "Pod") {
        let (requests, limits) = (asked(pod, Side::Requests), asked(pod, Side::Limits));
        Requirements { of: "Pod", requests, limits }.check(limit, errors);
    }
}

/// Checks a PVC, which has a storage request but no limits.
fn check_claim(range: &Value, claim: &Value, errors: &mut Vec<String>) {
    let requests = Amounts::at(claim, "/spec/resources/requests");
    let requested = Requirements { of: "PersistentVolumeClaim", requests, limits: Amounts::default() };
    for limit in limits(range, "PersistentVolumeClaim") {
        errors.extend(Amounts::at(limit, "/min").iter().filter_map(|(name, least)| requested.below(name, least)));
        for (name, most) in Amounts::at(limit, "/max").iter() {
            let rule = format!("maximum {name} usage per {} is {most}", requested.of);
            errors.extend(match requested.requests.get(name) {
                None => Some(format!("{rule}.  No request is specified")),
                Some(request) if request > most => Some(format!("{rule}, but request is {request}")),
                Some(_) => None,
            });
        }
    }
}

impl Requirements {
    fn check(&self, limit: &Value, errors: &mut Vec<String>) {
        errors.extend(Amounts::at(limit, "/min").iter().filter_map(|(name, least)| self.below(name, least)));
        errors.extend(Amounts::at(limit, "/max").iter().filter_map(|(name, most)| self.above(name, most)));
        let ratios = Amounts::at(limit, "/maxLimitRequestRatio");
        errors.extend(ratios.iter().filter_map(|(name, ratio)| self.beyond(name, ratio)));
    }

    fn below(&self, name: &str, least: Quantity) -> Option<String> {
        let rule = format!("minimum {name} usage per {} is {least}", self.of);
        match (self.requests.get(name), self.limits.get(name)) {
            (None, _) => Some(format!("{rule}.  No request is specified")),
            (Some(request), _) if request < least => Some(format!("{rule}, but request is {request}")),
            (_, Some(limit)) if limit < least => Some(format!("{rule}, but limit is {limit}")),
            _ => None,
        }
    }

    fn above(&self, name: &str, most: Quantity) -> Option<String> {
        let rule = format!("maximum {name} usage per {} is {most}", self.of);
        match (self.requests.get(name), self.limits.get(name)) {
            (_, None) => Some(format!("{rule}.  No limit is specified")),
            (_, Some(limit)) if limit > most => Some(format!("{rule}, but limit is {limit}")),
            (Some(request), _) if request > most => Some(format!("{rule}, but request is {request}")),
            _ => None,
        }
    }

    fn beyond(&self, name: &str, most: Quantity) -> Option<String> {
        let rule = format!("{name} max limit to request ratio per {} is {most}, but", self.of);
        let some = |amounts: &Amounts| amounts.get(name).filter(|amount| !amount.is_zero());
        let Some(request) = some(&self.requests) else {
            return Some(format!("{rule} no request is specified or request is 0"));
        };
        let Some(limit) = some(&self.limits) else {
            return Some(format!("{rule} no limit is specified or limit is 0"));
        };
        let ratio = limit.milli() as f64 / request.milli() as f64;
        (ratio * 1000.0 > most.milli() as f64).then(|| format!("{rule} provided ratio is {ratio:.6}"))
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    /// Applies a LimitRange with one item, and returns the spec and annotation, or the denial.
    fn admitted(resource: &str, limit: Value, spec: Value) -> Result<(Value, String), String> {
        let range = json!({"metadata": {"namespace": "a", "name": "r"}, "spec": {"limits": [limit]}});
        let chain = chain(FakeLister::default().with(LIMIT_RANGES, range));
        let (object, user) = (json!({"metadata": {"namespace": "a", "name": "p"}, "spec": spec}), UserInfo::internal());
        let mut review = creation(kind("", resource), &object, &user);
        if resource == "pods" {
            complete(&chain, &mut review).expect("completed");
        }
        check(&chain, &review).map_err(|status| status.message)?;
        let annotation = review.object["metadata"]["annotations"][ANNOTATION].as_str().unwrap_or_default().to_owned();
        Ok((review.object["spec"].clone(), annotation))
    }

    #[test]
    fn containers_get_default_requests_and_limits() {
        let limit = json!({"type": "Container", "default": {"cpu": "500m", "memory": "500Mi"},
            "defaultRequest": {"cpu": "100m", "memory": "200Mi"}});
        let spec = json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": "300m"}}}],
            "initContainers": [{"name": "i"}]});
        let (spec, annotation) = admitted("pods", limit, spec).expect("admitted");
        let all = json!({"requests": {"cpu": "100m", "memory": "200Mi"}, "limits": {"cpu": "500m", "memory": "500Mi"}});
        assert_eq!(spec["initContainers"][0]["resources"], all);
        assert_eq!(spec["containers"][0]["resources"]["requests"], json!({"cpu": "300m", "memory": "200Mi"}));
        let want = "LimitRanger plugin set: memory request for container c; cpu, memory limit for container c; \
            cpu, memory request for init container i; cpu, memory limit for init container i";
        assert_eq!(annotation, want);
    }

    #[test]
    fn min_and_max_violations_are_rejected_with_upstream_messages() {
        let sized = |requests: Value, limits: Value| {
            let container = json!({"name": "c", "resources": {"requests": requests, "limits": limits}});
            json!({"containers": [container.clone(), container]})
        };
        let one = || sized(json!({"cpu": "1"}), json!({"cpu": "4"}));
        for (resource, limit, spec, want) in [
            (
                "pods",
                json!({"type": "Container", "min": {"cpu": "2"}}),
                one(),
                "minimum cpu usage per Container is 2, but request is 1",
            ),
            (
                "pods",
                json!({"type": "Container", "max": {"cpu": "2"}}),
                one(),
                "maximum cpu usage per Container is 2, but limit is 4",
            ),
            (
                "pods",
                json!({"type": "Container", "min": {"memory": "1Gi"}, "max": {"memory": "1Gi"}}),
                one(),
                "[minimum memory usage per Container is 1Gi.  No request is specified, maximum memory usage per Container is 1Gi.  No limit is specified]",
            ),
            (
                "pods",
                json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "2"}}),
                one(),
                "cpu max limit to request ratio per Container is 2, but provided ratio is 4.000000",
            ),
            (
                "pods",
                json!({"type": "Pod", "max": {"cpu": "5"}}),
                one(),
                "maximum cpu usage per Pod is 5, but limit is 8",
            ),
            (
                "persistentvolumeclaims",
                json!({"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}),
                json!({"resources": {"requests": {"storage": "2Gi"}}}),
                "maximum storage usage per PersistentVolumeClaim is 1Gi, but request is 2Gi",
            ),
        ] {
            let refused = admitted(resource, limit, spec).expect_err("refused");
            assert_eq!(refused, format!(r#"{resource} "p" is forbidden: {want}"#));
        }
        assert!(admitted("pods", json!({"type": "Pod", "max": {"cpu": "8"}}), one()).is_ok());
    }
}
