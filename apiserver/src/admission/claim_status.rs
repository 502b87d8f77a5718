//! Authorizes the parts of a ResourceClaim's status separately. Every DRA driver may write the status, but must not
//! allocate devices, nor report on those of another driver or node.
//!
//! | change | needs |
//! |---|---|
//! | `allocation`, `reservedFor` | `resourceclaims/binding` |
//! | `devices` | `resourceclaims/driver` by the driver's name, with a verb such as `arbitrary-node:update` |
//!
//! The verbs `associated-node:*` suffice for a pod on the node to which the claim is allocated.

use std::collections::BTreeSet;

use pintle_api::status::{FieldError, Path, Status};
use pintle_api::tree;
use serde_json::{Value, json};

use super::Chain;
use crate::auth::authz::{self, rules::Action};
use crate::types::{Review, UserInfo};

const NODE_OF_TOKEN: &str = "authentication.kubernetes.io/node-name";
const ON_OWN_NODE: [&str; 2] = ["associated-node:update", "associated-node:patch"];
const ON_ANY_NODE: [&str; 2] = ["arbitrary-node:update", "arbitrary-node:patch"];

pub(super) fn check(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let (new, Some(old)) = (&review.object["status"], review.old.as_deref().map(|old| &old["status"])) else {
        return Ok(());
    };
    let (group, resource) = (review.kind.group(), review.kind.resource());
    // Returns the denial, unless one of `verbs` is allowed. Admission sees a patch as an update, so either counts.
    let denial = |verbs: &[&'static str], subresource, namespace, name| {
        let action = |verb| Action { verb, group, resource, subresource, namespace, name, ..Action::default() };
        let is_allowed = verbs.iter().any(|verb| chain.authorizer.decide(review.user, &action(verb)).allowed);
        (!is_allowed).then(|| authz::forbidden(review.user, &action(verbs[0]), "").message.clone())
    };
    let (mut errors, path) = (Vec::new(), Path::new("status"));
    let is_rebound = ["allocation", "reservedFor"].into_iter().any(|key| !tree::same(new.get(key), old.get(key)));
    if is_rebound && let Some(why) = denial(&["update", "patch"], "binding", "", "") {
        let needs = r#"requires resource="resourceclaims/binding", verb="update" permission"#;
        let text = format!("changing status.allocation or status.reservedFor {needs}: {why}");
        errors.push(FieldError::forbidden(&path.child("allocation"), text));
    }
    let verbs = match runs_on_allocated_node(review.user, new) {
        true => [ON_OWN_NODE, ON_ANY_NODE].concat(),
        false => ON_ANY_NODE.to_vec(),
    };
    // Deallocation drops what the drivers reported.
    for driver in changed_drivers(new, old).into_iter().filter(|_| new.get("allocation").is_some()) {
        if let Some(why) = denial(&verbs, "driver", review.namespace, driver) {
            let needs = format!(r#"requires resource="resourceclaims/driver", verb="[{}]" permission"#, verbs[0]);
            errors
                .push(FieldError::forbidden(&path.child("devices"), format!("changing status.devices {needs}: {why}")));
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(Status::invalid(group, review.kind.kind(), review.name, &errors)) }
}

/// The drivers whose entries in `devices` were added, changed or removed.
fn changed_drivers<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    let only_in = |one: &'a Value, other: &'a Value| {
        let is_kept = |device| tree::list(other, "/devices").iter().any(|known| tree::same(Some(known), Some(device)));
        tree::list(one, "/devices").iter().filter(move |device| !is_kept(device))
    };
    only_in(new, old).chain(only_in(old, new)).map(|device| tree::text(device, "/driver")).collect()
}

fn runs_on_allocated_node(user: &UserInfo, status: &Value) -> bool {
    let Some([node]) = user.extra.get(NODE_OF_TOKEN).map(Vec::as_slice) else { return false };
    let only_there = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]);
    user.name.starts_with("system:serviceaccount:")
        && tree::same(tree::at(status, "/allocation/nodeSelector/nodeSelectorTerms"), Some(&only_there))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::tests::{creation, granting, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;

    #[test]
    fn driver_reports_only_own_devices_on_own_node() {
        let rules = json!([{"verbs": ["associated-node:update"], "apiGroups": ["resource.k8s.io"],
            "resources": ["resourceclaims/driver"], "resourceNames": ["gpu.io"]}]);
        let chain = granting(FakeLister::default(), rules);
        let terms = json!([{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n1"]}]}]);
        let old = json!({"metadata": {"namespace": "ns", "name": "c"}, "status": {
            "allocation": {"nodeSelector": {"nodeSelectorTerms": terms}}, "devices": [{"driver": "nic.io"}]}});
        let reported = json!([{"driver": "nic.io"}, {"driver": "gpu.io"}]);
        for (node, field, value, want) in [
            ("n1", "devices", reported.clone(), ""),
            ("n2", "devices", reported, "cannot arbitrary-node:update"),
            ("n1", "devices", json!([{"driver": "gpu.io"}]), "nic.io"),
            ("n1", "reservedFor", json!([{"name": "p"}]), "resourceclaims/binding"),
        ] {
            let user = UserInfo {
                name: "system:serviceaccount:ns:driver".into(),
                groups: vec!["drivers".into()],
                extra: [(NODE_OF_TOKEN.to_owned(), vec![node.to_owned()])].into(),
                ..UserInfo::default()
            };
            let mut new = old.clone();
            new["status"][field] = value;
            let mut review = creation(kind("resource.k8s.io", "resourceclaims"), &new, &user);
            review.old = Some(Arc::new(old.clone()));
            let found = check(&chain, &review).err().map(|status| status.message.clone());
            assert_eq!(found.is_none(), want.is_empty(), "{node} {field}: {found:?}");
            assert!(found.unwrap_or_default().contains(want), "{node} {field}");
        }
    }
}
