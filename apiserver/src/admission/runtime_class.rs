//! RuntimeClass: applies the overhead, node selector and tolerations of a pod's RuntimeClass.

use std::sync::Arc;

use pintle_api::status::Status;
use pintle_api::tree;
use serde_json::Value;

use super::{Chain, child, forbidden};
use crate::limits;
use crate::storage::lister::{RUNTIME_CLASSES, get_or_fresh, items, text};
use crate::types::Review;

/// The class the pod names.
async fn class_of(chain: &Chain, review: &Review<'_>) -> Result<Option<Arc<Value>>, Status> {
    let Some(name) = tree::at(&review.object, "/spec/runtimeClassName").and_then(Value::as_str) else {
        return Ok(None);
    };
    match get_or_fresh(&*chain.lister, RUNTIME_CLASSES, "", name).await {
        Some(class) => Ok(Some(class)),
        None => Err(forbidden(review, &format!("pod rejected: RuntimeClass {name:?} not found"))),
    }
}

pub(super) async fn complete(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    if !review.subresource.is_empty() {
        return Ok(());
    }
    let Some(class) = class_of(chain, review).await? else { return Ok(()) };
    if let Some(overhead) = tree::at(&class, "/overhead/podFixed") {
        let given = review.object.pointer("/spec/overhead");
        if !tree::same(given, None) && !tree::same(given, Some(overhead)) {
            return Err(mismatch(review));
        }
        if let Some(spec) = child(&mut review.object, "spec") {
            spec["overhead"] = overhead.clone();
        }
    }
    let Some(scheduling) = tree::at(&class, "/scheduling") else { return Ok(()) };
    for (key, wanted) in tree::entries(scheduling, "/nodeSelector") {
        let given = tree::map(&review.object, "/spec/nodeSelector").and_then(|selector| selector.get(key));
        if let Some(given) = given.filter(|given| *given != wanted) {
            let (given, wanted) = (given.as_str().unwrap_or_default(), wanted.as_str().unwrap_or_default());
            let why = format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{key}] = {wanted}; pod.spec.nodeSelector[{key}] = {given}"
            );
            return Err(forbidden(review, &why));
        }
        if let Some(selector) = child(&mut review.object, "spec").and_then(|spec| child(spec, "nodeSelector")) {
            selector[key] = wanted.clone();
        }
    }
    let merged = merge(items(&review.object, "/spec/tolerations").chain(items(scheduling, "/tolerations")));
    if let (false, Some(spec)) = (merged.is_empty(), child(&mut review.object, "spec")) {
        spec["tolerations"] = merged.into();
    }
    Ok(())
}

pub(super) async fn check(chain: &Chain, review: &Review<'_>) -> Result<Vec<String>, Status> {
    if !review.subresource.is_empty() {
        return Ok(Vec::new());
    }
    let class = class_of(chain, review).await?;
    let defined = class.as_deref().and_then(|class| tree::at(class, "/overhead"));
    let given = tree::at(&review.object, "/spec/overhead");
    match defined {
        Some(overhead) if !tree::same(overhead.get("podFixed"), given) => Err(mismatch(review)),
        None if given.is_some() => {
            let why = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
            Err(forbidden(review, why))
        }
        _ => Ok(Vec::new()),
    }
}

fn mismatch(review: &Review<'_>) -> Status {
    forbidden(review, "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead")
}

/// Removes tolerations that another one covers, unless there are too many to compare.
fn merge<'a>(all: impl Iterator<Item = &'a Value>) -> Vec<Value> {
    let all: Vec<&Value> = all.collect();
    if all.len() > limits::MERGED_TOLERATIONS {
        return all.into_iter().cloned().collect();
    }
    let mut merged: Vec<Value> = Vec::new();
    for (at, one) in all.iter().enumerate() {
        let is_known = merged.iter().any(|other| includes(other, one));
        let comes = all[at + 1..].iter().any(|other| other != one && includes(other, one));
        if !is_known && !comes {
            merged.push((*one).clone());
        }
    }
    merged
}

/// True if `wide` tolerates everything that `narrow` does.
fn includes(wide: &Value, narrow: &Value) -> bool {
    let fields =
        |toleration: &Value| ["/key", "/effect", "/operator", "/value"].map(|at| text(toleration, at).to_owned());
    let ([key, effect, operator, value], [of_key, of_effect, of_operator, of_value]) = (fields(wide), fields(narrow));
    let seconds = |toleration: &Value| tree::int(toleration, "/tolerationSeconds");
    let longer = match (seconds(wide), seconds(narrow)) {
        (Some(wide), Some(narrow)) if effect == "NoExecute" => narrow <= wide,
        (Some(_), None) if effect == "NoExecute" => false,
        _ => true,
    };
    wide == narrow
        || (key == of_key || key.is_empty() && operator == "Exists")
            && (effect == of_effect || effect.is_empty())
            && longer
            && (operator == "Exists" || of_operator != "Exists" && value == of_value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    async fn admitted(spec: Value) -> Result<Value, String> {
        let class = json!({"metadata": {"name": "vm"}, "handler": "kata", "overhead": {"podFixed": {"cpu": "10m"}},
            "scheduling": {"nodeSelector": {"vm": "yes"}, "tolerations": [{"key": "vm", "operator": "Exists"}]}});
        let chain = chain(FakeLister::default().with(RUNTIME_CLASSES, class));
        let (pod, user) = (json!({"metadata": {"name": "p"}, "spec": spec}), UserInfo::internal());
        let mut review = creation(kind("", "pods"), &pod, &user);
        complete(&chain, &mut review).await.map_err(|status| status.message)?;
        check(&chain, &review).await.map_err(|status| status.message)?;
        Ok(review.object["spec"].clone())
    }

    #[tokio::test]
    async fn pod_gets_overhead_and_scheduling_of_runtime_class() {
        let given = json!({"runtimeClassName": "vm", "nodeSelector": {"a": "b"},
            "tolerations": [{"key": "vm", "operator": "Equal", "value": "x"}, {"key": "c"}]});
        let want = json!({"runtimeClassName": "vm", "nodeSelector": {"a": "b", "vm": "yes"}, "overhead": {"cpu": "10m"},
            "tolerations": [{"key": "c"}, {"key": "vm", "operator": "Exists"}]});
        assert_eq!(admitted(given).await, Ok(want.clone()));
        assert_eq!(admitted(want.clone()).await, Ok(want));
        assert_eq!(admitted(json!({})).await, Ok(json!({})));
    }

    #[test]
    fn toleration_merge_scales_to_large_lists() {
        let many: Vec<Value> = (0..100_000).map(|n| json!({"key": n.to_string()})).collect();
        assert_eq!(merge(many.iter()), many);
    }

    #[tokio::test]
    async fn pod_conflicting_with_runtime_class_is_rejected() {
        for (spec, want) in [
            (json!({"runtimeClassName": "x"}), r#"pod rejected: RuntimeClass "x" not found"#),
            (
                json!({"runtimeClassName": "vm", "overhead": {"cpu": "1"}}),
                "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead",
            ),
            (
                json!({"overhead": {"cpu": "1"}}),
                "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
            ),
            (
                json!({"runtimeClassName": "vm", "nodeSelector": {"vm": "no"}}),
                "conflict: runtimeClass.scheduling.nodeSelector[vm] = yes; pod.spec.nodeSelector[vm] = no",
            ),
        ] {
            assert_eq!(admitted(spec).await, Err(format!(r#"pods "p" is forbidden: {want}"#)));
        }
    }
}
