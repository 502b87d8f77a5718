//! Invalidates auto-generated service account tokens that are unused for a year, and deletes them a year later. A token
//! counts as auto-generated if its ServiceAccount lists its Secret.
//!
//! Invariant: both writes are conditional on the Secret's resourceVersion, so a use that was just recorded stops them.

mod plan;

use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, ServiceAccount};
use kube::Api;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use pintle_api::tokens::legacy::{ACCOUNT_NAME, INVALID_SINCE, SECRET_TYPE, TRACKING_CONFIG_MAP, format_date};
use pintle_client::reflector::Selection;
use pintle_client::{Key, ObjectEvent, SharedReflector};
use serde_json::json;

use crate::limits;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_conflict, is_not_found, pods,
};
use plan::Action;

pub(crate) struct LegacyTokenCleaner {
    pub secrets: SharedReflector<Secret>,
    accounts: SharedReflector<ServiceAccount>,
}

impl LegacyTokenCleaner {
    pub fn new(context: &Context) -> Self {
        Self {
            secrets: context.reflectors.selected(Selection::fields(format!("type={SECRET_TYPE}"))),
            accounts: context.reflectors.of(),
        }
    }

    fn due(&self, key: &Key, secret: &Secret) -> Option<Action> {
        let name = secret.metadata.annotations.as_ref()?.get(ACCOUNT_NAME)?;
        let account = self.accounts.get(&Key::new(key.namespace.as_str(), name.as_str()))?;
        plan::due(secret, &account, pods::now())
    }
}

/// Reads from the API, because cached pods lack their references to Secrets.
async fn is_used_by_pod(secret: &Key, lead: &Lead) -> Result<bool, kube::Error> {
    let stored: Api<Pod> = Api::namespaced(lead.client.clone(), &secret.namespace);
    let mut params = ListParams::default().limit(limits::NAMESPACE_PAGE);
    loop {
        let page = stored.list(&params).await?;
        if page.items.iter().any(|pod| plan::references(pod, &secret.name)) {
            return Ok(true);
        }
        params.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
        if params.continue_token.is_none() {
            return Ok(false);
        }
    }
}

async fn execute(action: Action, key: &Key, secret: &Secret, lead: &Lead) -> Result<(), kube::Error> {
    let stored: Api<Secret> = Api::namespaced(lead.client.clone(), &key.namespace);
    let resource_version = secret.metadata.resource_version.clone();
    match action {
        Action::Invalidate => {
            let labels = json!({INVALID_SINCE: format_date(pods::now())});
            let patch = json!({"metadata": {"resourceVersion": resource_version, "labels": labels}});
            stored.patch(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await?;
            tracing::info!(secret = %key, "unused service account token invalidated");
        }
        Action::Delete => {
            let preconditions = Some(Preconditions { uid: secret.metadata.uid.clone(), resource_version });
            stored.delete(&key.name, &DeleteParams { preconditions, ..DeleteParams::default() }).await?;
            tracing::info!(secret = %key, "invalidated service account token deleted");
        }
    }
    Ok(())
}

impl Controller for LegacyTokenCleaner {
    const NAME: &'static str = "legacy-service-account-token-cleaner";

    fn watch(&self, intake: &Intake) {
        let intake = intake.clone();
        self.secrets.on_event(move |event| {
            // An operator who removes the label needs time to use the token.
            if !matches!(event, ObjectEvent::Updated { .. }) {
                intake.add(Key::of(&event.object().metadata));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.secrets.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(secret) = self.secrets.get(key) else { return Ok(Outcome::Done) };
        let later = Outcome::After(limits::LEGACY_TOKEN_RECHECK);
        let Some(action) = self.due(key, &secret) else { return Ok(later) };

        let config_maps: Api<ConfigMap> = Api::namespaced(lead.client.clone(), "kube-system");
        let tracking =
            config_maps.get_opt(TRACKING_CONFIG_MAP).await.map_err(api("read the start of token tracking"))?;
        if !tracking.is_some_and(|tracking| plan::has_tracked_long_enough(&tracking, pods::now())) {
            return Ok(later);
        }
        if is_used_by_pod(key, lead).await.map_err(api("list the pods that may use a token"))? {
            return Ok(later);
        }

        match execute(action, key, &secret, lead).await {
            Err(error) if !is_not_found(&error) && !is_conflict(&error) => Err(api("clean up an unused token")(error)),
            _ => Ok(later),
        }
    }
}

#[cfg(test)]
mod tests {
    use pintle_api::tokens::legacy::{LAST_USED, TRACKS_TOKENS};
    use serde_json::{Value, from_value};

    use super::*;
    use crate::runtime::fake_api::{self, FakeApi};

    const OLD: &str = "2001-01-01";

    /// The method of the write to the old Secret `token`, or nothing. Its account lists the Secret `listed`.
    async fn write(labels: Value, listed: &str, mounted: &str, tracked_since: &str) -> String {
        let cleaner = LegacyTokenCleaner::new(&fake_api::context());
        let secret = json!({"type": SECRET_TYPE, "metadata": {
            "namespace": "ns", "name": "token", "creationTimestamp": "2000-01-01T00:00:00Z",
            "labels": labels, "annotations": {ACCOUNT_NAME: "bot"},
        }});
        let metadata = json!({"namespace": "ns", "name": "bot"});
        let spec = json!({"containers": [{"name": "token", "envFrom": [{"secretRef": {"name": mounted}}]}]});
        cleaner.secrets.apply(from_value(secret).unwrap());
        cleaner.accounts.apply(from_value(json!({"metadata": metadata, "secrets": [{"name": listed}]})).unwrap());

        let list = json!({"metadata": {}, "items": [{"metadata": metadata, "spec": spec}]});
        let annotations = json!({TRACKS_TOKENS: "true"});
        let tracking = json!({"metadata": {"annotations": annotations}, "data": {"since": tracked_since}});
        let server = FakeApi::new(move |line, _| match line.rsplit('/').next() {
            Some("pods") => (200, list.clone()),
            Some(TRACKING_CONFIG_MAP) => (200, tracking.clone()),
            _ => fake_api::ok(),
        });
        cleaner.reconcile(&Key::new("ns", "token"), &server.lead).await.unwrap();
        server.take_writes().concat().replace(" /api/v1/namespaces/ns/secrets/token", "")
    }

    #[tokio::test]
    async fn unused_token_is_invalidated_and_later_deleted() {
        let today = format_date(pods::now());
        for (labels, expected) in [
            (json!({}), "PATCH"),
            (json!({LAST_USED: OLD, INVALID_SINCE: "never"}), "PATCH"),
            (json!({LAST_USED: "never"}), ""),
            (json!({INVALID_SINCE: today}), ""),
            (json!({INVALID_SINCE: OLD, LAST_USED: today}), ""),
            (json!({INVALID_SINCE: OLD}), "DELETE"),
        ] {
            assert_eq!(write(labels.clone(), "token", "other", OLD).await, expected, "{labels}");
        }
    }

    #[test]
    fn imported_start_of_tracking_proves_nothing() {
        let imported: ConfigMap = from_value(json!({"metadata": {}, "data": {"since": OLD}})).unwrap();
        assert!(!plan::has_tracked_long_enough(&imported, pods::now()));
    }

    #[tokio::test]
    async fn manual_mounted_and_untracked_tokens_are_kept() {
        assert_eq!(write(json!({}), "other", "other", OLD).await, "");
        assert_eq!(write(json!({}), "token", "token", OLD).await, "");
        assert_eq!(write(json!({}), "token", "other", &format_date(pods::now())).await, "");
    }
}
