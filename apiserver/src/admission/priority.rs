//! Priority: resolves a pod's PriorityClass to its priority value, and allows at most one default class.

use std::sync::Arc;

use pintle_api::status::Status;
use pintle_api::tree;
use serde_json::Value;

use super::{Chain, child, forbidden};
use crate::storage::lister::{PRIORITY_CLASSES, get_or_fresh, name_of, text};
use crate::types::{Operation, Review};

const PREEMPT: &str = "PreemptLowerPriority";

pub(super) async fn admit_pod(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    if !review.subresource.is_empty() {
        return Ok(());
    }
    if review.operation == Operation::Update {
        keep_computed(review);
        return Ok(());
    }
    let class = class_of(chain, review).await?;
    let (priority, policy) = match &class {
        Some(class) => (class.get("value").and_then(Value::as_i64).unwrap_or(0), text(class, "/preemptionPolicy")),
        None => (0, ""),
    };
    let policy = if policy.is_empty() { PREEMPT } else { policy };
    check_given(review, priority, policy)?;
    let class_name = class.as_ref().map(|class| name_of(class).to_owned());
    if let Some(spec) = child(&mut review.object, "spec") {
        spec["priority"] = priority.into();
        spec["preemptionPolicy"] = policy.into();
        if let Some(name) = class_name {
            spec["priorityClassName"] = name.into();
        }
    }
    Ok(())
}

/// The class the pod names, or the default one. `None`: there is no default.
async fn class_of(chain: &Chain, review: &Review<'_>) -> Result<Option<Arc<Value>>, Status> {
    match text(&review.object, "/spec/priorityClassName") {
        "" => Ok(chain.lister.find(PRIORITY_CLASSES, None, &mut |class| is_default(class))),
        name => match get_or_fresh(&*chain.lister, PRIORITY_CLASSES, "", name).await {
            Some(class) => Ok(Some(class)),
            None => Err(forbidden(review, &format!("no PriorityClass with name {name} was found"))),
        },
    }
}

/// Rejects a pod whose priority or preemption policy differs from the computed one.
fn check_given(review: &Review<'_>, priority: i64, policy: &str) -> Result<(), Status> {
    if let Some(given) = tree::find(&review.object, "/spec/priority").and_then(Value::as_i64)
        && given != priority
    {
        return Err(forbidden(
            review,
            &format!(
                "the integer value of priority ({given}) must not be provided in pod spec; priority admission controller computed {priority} from the given PriorityClass name"
            ),
        ));
    }
    if let Some(given) = review.object["spec"]["preemptionPolicy"].as_str().filter(|given| *given != policy) {
        return Err(forbidden(
            review,
            &format!(
                "the string value of PreemptionPolicy ({given}) must not be provided in pod spec; priority admission controller computed {policy} from the given PriorityClass name"
            ),
        ));
    }
    Ok(())
}

/// An update that leaves the computed fields out means them unchanged.
fn keep_computed(review: &mut Review<'_>) {
    let Some(old) = review.old.clone() else { return };
    for field in ["priority", "preemptionPolicy"] {
        let Some(value) = old.get("spec").and_then(|spec| spec.get(field)) else { continue };
        if let Some(spec) = child(&mut review.object, "spec")
            && spec.get(field).is_none_or(Value::is_null)
        {
            spec[field] = value.clone();
        }
    }
}

/// Pods of network plugins and other node add-ons name these classes, and could not be created without them.
pub(super) fn protect_system_class(_: &Chain, review: &Review<'_>) -> Result<(), Status> {
    match review.name {
        "system-node-critical" | "system-cluster-critical" => {
            Err(forbidden(review, "this is a system priority class and cannot be deleted"))
        }
        _ => Ok(()),
    }
}

fn is_default(class: &Value) -> bool {
    class.get("globalDefault").and_then(Value::as_bool) == Some(true)
}

pub(super) fn check_class(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    if !is_default(&review.object) {
        return Ok(());
    }
    let other =
        chain.lister.find(PRIORITY_CLASSES, None, &mut |class| is_default(class) && name_of(class) != review.name);
    match other {
        None => Ok(()),
        Some(other) => {
            let name = name_of(&other);
            Err(forbidden(
                review,
                &format!("PriorityClass {name} is already marked as default. Only one default can exist"),
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    fn lister() -> FakeLister {
        FakeLister::default()
            .with(PRIORITY_CLASSES, json!({"metadata": {"name": "high"}, "value": 1000, "preemptionPolicy": "Never"}))
    }

    async fn admitted(lister: FakeLister, spec: Value) -> Result<Value, Status> {
        let (pod, user) = (json!({"metadata": {"name": "p"}, "spec": spec}), UserInfo::internal());
        let mut review = creation(kind("", "pods"), &pod, &user);
        admit_pod(&chain(lister), &mut review).await?;
        Ok(review.object["spec"].clone())
    }

    #[tokio::test]
    async fn priority_class_name_resolves_to_priority() {
        let spec = admitted(lister(), json!({"priorityClassName": "high"})).await.expect("admitted");
        assert_eq!(spec, json!({"priorityClassName": "high", "priority": 1000, "preemptionPolicy": "Never"}));
        let spec = admitted(lister(), json!({})).await.expect("admitted");
        assert_eq!(spec, json!({"priority": 0, "preemptionPolicy": PREEMPT}));
        let default = json!({"metadata": {"name": "usual"}, "value": 7, "globalDefault": true});
        let spec = admitted(lister().with(PRIORITY_CLASSES, default), json!({})).await.expect("admitted");
        assert_eq!(spec["priorityClassName"], "usual");
    }

    #[tokio::test]
    async fn unknown_class_and_mismatched_priority_are_rejected() {
        let unknown = admitted(lister(), json!({"priorityClassName": "none"})).await.expect_err("unknown");
        assert_eq!(unknown.message, r#"pods "p" is forbidden: no PriorityClass with name none was found"#);
        assert!(admitted(lister(), json!({"priority": 5})).await.is_err());
        assert!(admitted(lister(), json!({"priorityClassName": "high", "preemptionPolicy": PREEMPT})).await.is_err());
        assert!(admitted(lister(), json!({"priorityClassName": "high", "priority": 1000})).await.is_ok());
    }
}
