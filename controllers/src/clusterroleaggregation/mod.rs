//! ClusterRole aggregation: copies the rules of the selected roles into an aggregated ClusterRole, for users and tools
//! that read it.
//!
//! Flow: ClusterRole events → [`rules`] of each role with an `aggregationRule` → patch. The authorizer does not wait
//! for this controller: it counts the selected roles as soon as they are stored.

use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_client::{Index, Key, LabelQuery, ObjectEvent, SharedReflector};
use serde_json::json;

use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found};

const MANAGER: &str = "clusterrole-aggregation-controller";
/// The index value under which all aggregated roles are listed.
const AGGREGATED: &str = "aggregated";

pub struct AggregatedRoles {
    roles: SharedReflector<ClusterRole>,
    aggregated: Index<ClusterRole>,
}

impl AggregatedRoles {
    pub fn new(context: &Context) -> Self {
        Self::over(context.reflectors.of())
    }

    fn over(roles: SharedReflector<ClusterRole>) -> Self {
        let value = |role: &ClusterRole| role.aggregation_rule.is_some().then(|| AGGREGATED.to_owned());
        Self { aggregated: Index::new(&roles, value), roles }
    }
}

/// The rules of all roles that `role` selects, each once: selector by selector, then by name.
fn rules(role: &ClusterRole, all: &[Arc<ClusterRole>]) -> Result<Vec<PolicyRule>, ReconcileError> {
    let mut rules: Vec<PolicyRule> = Vec::new();
    let selectors = role.aggregation_rule.as_ref().and_then(|rule| rule.cluster_role_selectors.as_ref());
    for selector in selectors.into_iter().flatten() {
        let query = LabelQuery::compile(Some(selector)).map_err(|error| ReconcileError::Invalid(error.to_string()))?;
        let parts = all
            .iter()
            .filter(|part| part.metadata.name != role.metadata.name && query.matches(part.metadata.labels.as_ref()));
        for rule in parts.flat_map(|part| part.rules.iter().flatten()) {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    Ok(rules)
}

/// True if a change can change what an aggregated role holds.
fn matters(event: &ObjectEvent<ClusterRole>) -> bool {
    let ObjectEvent::Updated { old, new } = event else { return true };
    old.rules != new.rules || old.metadata.labels != new.metadata.labels || old.aggregation_rule != new.aggregation_rule
}

impl Controller for AggregatedRoles {
    const NAME: &'static str = MANAGER;

    fn watch(&self, intake: &Intake) {
        let (aggregated, intake) = (self.aggregated.clone(), intake.clone());
        self.roles.on_event(move |event| {
            if matters(event) {
                aggregated.get(AGGREGATED).iter().for_each(|role| intake.add(Key::of(&role.metadata)));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.aggregated.get(AGGREGATED).iter().map(|role| Key::of(&role.metadata)).collect()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(role) = self.roles.get(key).filter(|role| role.aggregation_rule.is_some()) else {
            return Ok(Outcome::Done);
        };
        let rules = rules(&role, &self.roles.list())?;
        if role.rules.as_deref().unwrap_or_default() == rules {
            return Ok(Outcome::Done);
        }
        let stored: Api<ClusterRole> = Api::all(lead.client.clone());
        let patch = Patch::Merge(json!({"metadata": {"uid": role.metadata.uid}, "rules": rules}));
        match stored.patch(&key.name, &PatchParams::apply(MANAGER), &patch).await {
            Err(error) if !is_not_found(&error) => Err(api(format!("aggregate cluster role {key}"))(error)),
            _ => Ok(Outcome::Done),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use kube::client::Body;
    use parking_lot::Mutex;
    use pintle_client::{Clients, WorkQueue};
    use serde_json::Value;

    use super::*;

    fn role(name: &str, labels: Value, verbs: &[&str], selects: Value) -> ClusterRole {
        let rules: Vec<Value> = verbs.iter().map(|verb| json!({"verbs": [verb]})).collect();
        let rule = if selects.is_null() { Value::Null } else { json!({ "clusterRoleSelectors": selects }) };
        let value = json!({"metadata": {"name": name, "labels": labels}, "rules": rules, "aggregationRule": rule});
        serde_json::from_value(value).expect("role")
    }

    #[tokio::test]
    async fn aggregated_cluster_role_has_each_rule_once() {
        let roles = SharedReflector::detached();
        let controller = AggregatedRoles::over(roles.clone());
        let intake = Intake::default();
        controller.watch(&intake);
        let label = |value: &str| json!({"matchLabels": {"to": value}});
        roles.apply(role("sum", json!({"to": "b"}), &[], json!([label("b"), label("a")])));
        roles.apply(role("y", json!({"to": "a"}), &["get", "list"], Value::Null));
        roles.apply(role("x", json!({"to": "a"}), &["watch", "get"], Value::Null));
        roles.apply(role("z", json!({"to": "b"}), &["list"], Value::Null));
        roles.apply(role("other", json!({}), &["delete"], Value::Null));

        let sent: Arc<Mutex<Vec<Value>>> = Arc::default();
        let log = Arc::clone(&sent);
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let log = Arc::clone(&log);
            async move {
                assert!(request.uri().query().is_some_and(|query| query.contains(MANAGER)), "{}", request.uri());
                let body = request.into_body().collect_bytes().await?;
                log.lock().push(serde_json::from_slice(&body)?);
                Ok::<_, tower::BoxError>(http::Response::new(String::from_utf8_lossy(&body).into_owned()))
            }
        });
        let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
        assert_eq!(controller.all(), [Key::cluster("sum")]);
        controller.reconcile(&Key::cluster("sum"), &lead).await.expect("reconciled");
        let written = sent.lock().pop().expect("written");
        let verbs: Vec<&str> =
            written["rules"].as_array().expect("rules").iter().filter_map(|rule| rule["verbs"][0].as_str()).collect();
        assert_eq!(verbs, ["list", "watch", "get"]);

        roles.apply(role("sum", json!({"to": "b"}), &["list", "watch", "get"], json!([label("b"), label("a")])));
        controller.reconcile(&Key::cluster("sum"), &lead).await.expect("reconciled");
        assert!(sent.lock().is_empty(), "it is right");

        let queue = WorkQueue::new();
        let _open = intake.open(queue.clone());
        roles.apply(role("z", json!({"to": "b"}), &["list"], Value::Null));
        assert_eq!(queue.next().now_or_never(), None, "nothing of it has changed");
        roles.apply(role("z", json!({"to": "b"}), &["patch"], Value::Null));
        assert_eq!(queue.next().now_or_never(), Some(Some(Key::cluster("sum"))));
    }
}
