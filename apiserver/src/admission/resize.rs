//! PersistentVolumeClaimResize and PodResizeValidator: allow a resize only if the StorageClass or the node supports it.

use pintle_api::amounts::{Amounts, Side, held};
use pintle_api::meta::Meta;
use pintle_api::quota::storage_class;
use pintle_api::status::{Cause, Status};
use pintle_api::{node_agent, tree};
use serde_json::Value;

use super::{Chain, forbidden};
use crate::storage::lister::{NODES, STORAGE_CLASSES, name_of, text};
use crate::types::Review;

const POD_LEVEL_RESIZE: &str = "InPlacePodLevelResourcesVerticalScaling";

pub(super) fn check_claim(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let Some(old) = review.old.as_deref().filter(|_| review.subresource.is_empty()) else { return Ok(()) };
    let size = |claim: &Value| Amounts::at(claim, "/spec/resources/requests").get("storage").unwrap_or_default();
    if size(&review.object) <= size(old) {
        return Ok(());
    }
    if text(old, "/status/phase") != "Bound" {
        return Err(forbidden(review, "Only bound persistent volume claims can be expanded"));
    }
    let class = storage_class(old);
    let class = (!class.is_empty() && class == storage_class(&review.object))
        .then(|| chain.lister.get(STORAGE_CLASSES, "", class))
        .flatten();
    if class.is_some_and(|class| tree::flag(&class, "/allowVolumeExpansion")) {
        return Ok(());
    }
    let why = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
    Err(forbidden(review, why))
}

pub(super) fn check_pod(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let pod = &review.object;
    let name = text(pod, "/spec/nodeName");
    let same = review.old.as_deref().is_some_and(|old| Meta::of(old).generation() == Meta::of(pod).generation());
    if review.subresource != "resize" || name.is_empty() || same {
        return Ok(());
    }
    let Some(node) = chain.lister.get(NODES, "", name) else {
        return Err(forbidden(review, &format!("node {name:?} not found")));
    };
    let system = Meta::of(&node).label("kubernetes.io/os").unwrap_or("linux");
    if system != "linux" {
        let node = name_of(&node);
        let why = format!("pod resize is only supported on linux nodes, node {node:?} is {system:?}");
        return Err(because("UnsupportedPlatform", forbidden(review, &why)));
    }
    let resizes_pod = review
        .old
        .as_deref()
        .is_some_and(|old| !tree::same(old.pointer("/spec/resources"), pod.pointer("/spec/resources")));
    if resizes_pod
        && node_agent::is_kubelet(text(&node, "/status/nodeInfo/kubeletVersion"))
        && !tree::list(&node, "/status/declaredFeatures").iter().any(|feature| feature == POD_LEVEL_RESIZE)
    {
        return Err(forbidden(
            review,
            &format!("pod update requires features {POD_LEVEL_RESIZE} which are not available on node {name:?}"),
        ));
    }
    let (wanted, has) = (held(pod, Side::Requests), Amounts::at(&node, "/status/allocatable"));
    let (wanted, has) = (|name| wanted.get(name).unwrap_or_default(), |name| has.get(name).unwrap_or_default());
    let mut lacks = Vec::new();
    if wanted("cpu") > has("cpu") {
        lacks.push(format!("cpu, requested: {}, allocatable: {}", wanted("cpu").milli(), has("cpu").milli()));
    }
    if wanted("memory") > has("memory") {
        lacks.push(format!("memory, requested: {}, allocatable: {}", wanted("memory").units(), has("memory").units()));
    }
    if lacks.is_empty() {
        return Ok(());
    }
    let why = format!("node didn't have enough allocatable resources: {}", lacks.join("; "));
    Err(because("NodeCapacity", forbidden(review, &why)))
}

fn because(reason: &str, mut status: Status) -> Status {
    let cause = Cause { reason: reason.into(), message: String::new(), field: String::new() };
    status.details.get_or_insert_default().causes.push(cause);
    status
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::{Operation, UserInfo};

    fn update(lister: FakeLister, resource: &str, new: &Value, old: &Value) -> Result<(), String> {
        let user = UserInfo::internal();
        let mut review = creation(kind("", resource), new, &user);
        review.operation = Operation::Update;
        review.old = Some(Arc::new(old.clone()));
        let check = match resource {
            "pods" => {
                review.subresource = "resize";
                check_pod
            }
            _ => check_claim,
        };
        check(&chain(lister), &review).map_err(|status| status.message)
    }

    #[test]
    fn pvc_expands_only_if_storage_class_allows() {
        let claim = |size: &str, phase: &str| {
            json!({"metadata": {"name": "c"}, "status": {"phase": phase},
                "spec": {"storageClassName": "s", "resources": {"requests": {"storage": size}}}})
        };
        let lister = |allowed: bool| {
            FakeLister::default()
                .with(STORAGE_CLASSES, json!({"metadata": {"name": "s"}, "allowVolumeExpansion": allowed}))
        };
        let grow = |allowed, phase| {
            update(lister(allowed), "persistentvolumeclaims", &claim("2Gi", phase), &claim("1Gi", phase))
        };
        assert_eq!(grow(true, "Bound"), Ok(()));
        assert!(grow(false, "Bound").expect_err("refused").ends_with("must support resize"));
        assert!(
            grow(true, "Pending")
                .expect_err("refused")
                .ends_with("Only bound persistent volume claims can be expanded")
        );
        let same = claim("1Gi", "Pending");
        assert_eq!(update(lister(false), "persistentvolumeclaims", &same, &same), Ok(()));
    }

    #[test]
    fn pod_resize_is_limited_to_node_allocatable() {
        let pod = |cpu: &str, generation: i64| {
            json!({"metadata": {"name": "p", "generation": generation}, "spec": {"nodeName": "n",
                "containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}})
        };
        let node = json!({"metadata": {"name": "n"}, "status": {"allocatable": {"cpu": "2", "memory": "1Gi"}}});
        let grow =
            |cpu: &str| update(FakeLister::default().with(NODES, node.clone()), "pods", &pod(cpu, 2), &pod("1", 1));
        assert_eq!(grow("2"), Ok(()));
        let why = "node didn't have enough allocatable resources: cpu, requested: 3000, allocatable: 2000";
        assert_eq!(grow("3"), Err(format!(r#"pods "p" is forbidden: {why}"#)));
    }
}
