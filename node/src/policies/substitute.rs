//! Substitutes for NetworkPolicies that do not decode or that cause a panic. They isolate pods and allow nothing.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicySpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use pintle_base::task::catch;
use pintle_client::{Key, LabelQuery, SharedReflector};
use serde_json::Value;

/// The policies to enforce. The last decoded state of a policy is not among them, since it may allow too much.
pub(crate) fn effective(cache: &SharedReflector<NetworkPolicy>) -> Vec<Arc<NetworkPolicy>> {
    // In this order, because a policy enters the cache before it leaves the quarantine.
    let quarantined = cache.quarantined();
    let mut policies = cache.list();

    for undecodable in quarantined.iter().filter(|policy| !policy.is_decoded) {
        policies.retain(|policy| Key::of(&policy.metadata) != undecodable.key);
        policies.push(Arc::new(deny_all(undecodable.key.clone(), &undecodable.object["spec"])));
    }
    policies
}

pub(super) fn of(policy: &NetworkPolicy) -> NetworkPolicy {
    deny_all(Key::of(&policy.metadata), &serde_json::to_value(&policy.spec).unwrap_or_default())
}

/// An unreadable selector counts as the whole namespace, and unreadable types as both directions.
fn deny_all(key: Key, spec: &Value) -> NetworkPolicy {
    let compiles = |selector: &LabelSelector| catch(|| LabelQuery::compile(Some(selector)).is_ok()).unwrap_or(false);
    let pod_selector = serde_json::from_value(spec["podSelector"].clone()).ok().filter(compiles);

    let mut types: Vec<String> = serde_json::from_value(spec["policyTypes"].clone()).unwrap_or_default();
    if types.is_empty() {
        types = vec!["Ingress".to_owned(), "Egress".to_owned()];
    }

    NetworkPolicy {
        metadata: ObjectMeta { namespace: Some(key.namespace), name: Some(key.name), ..ObjectMeta::default() },
        spec: Some(NetworkPolicySpec { pod_selector, policy_types: Some(types), ..NetworkPolicySpec::default() }),
    }
}
