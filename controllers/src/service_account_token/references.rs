//! Removes deleted token Secrets from the `secrets` of their ServiceAccounts.
//!
//! Only a deletion that was seen counts, because an account may list a Secret that is yet to be created. Every server
//! remembers the deletions until the accounts have changed, so a new leader finishes the work.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use kube::Api;
use kube::api::{Patch, PatchParams};
use parking_lot::Mutex;
use pintle_client::{Key, SharedReflector};
use serde_json::json;

use super::{account_key, plan};
use crate::runtime::{Lead, ReconcileError, api, is_not_found};

/// The accounts that list a deleted Secret, by the key of that Secret.
#[derive(Clone, Default)]
pub(super) struct DanglingReferences(Arc<Mutex<BTreeMap<Key, Key>>>);

impl DanglingReferences {
    pub fn watch(&self, secrets: &SharedReflector<Secret>, accounts: &SharedReflector<ServiceAccount>) {
        let dangling = self.clone();
        let cached = accounts.clone();
        secrets.on_event(move |event| {
            let secret = event.object();
            let key = Key::of(&secret.metadata);
            if event.is_deleted()
                && let Some(account) = account_key(secret).and_then(|key| cached.get(&key))
                && plan::is_of(secret, &account)
                && lists(&account, &key)
            {
                dangling.0.lock().insert(key, Key::of(&account.metadata));
            } else {
                dangling.0.lock().remove(&key);
            }
        });

        let dangling = self.clone();
        accounts.on_event(move |event| {
            let changed = Key::of(&event.object().metadata);
            let is_still_listed = |secret: &Key| !event.is_deleted() && lists(event.object(), secret);
            dangling.0.lock().retain(|secret, account| *account != changed || is_still_listed(secret));
        });
    }

    pub fn secrets(&self) -> Vec<Key> {
        self.0.lock().keys().cloned().collect()
    }

    /// Removes the reference to `secret`, if there is one.
    pub async fn remove(
        &self,
        secret: &Key,
        accounts: &SharedReflector<ServiceAccount>,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let Some(key) = self.0.lock().get(secret).cloned() else { return Ok(()) };
        let Some(account) = accounts.get(&key) else { return Ok(()) };
        let mut kept = account.secrets.clone().unwrap_or_default();
        kept.retain(|reference| reference.name.as_ref() != Some(&secret.name));

        let patch = json!({"metadata": {"resourceVersion": account.metadata.resource_version}, "secrets": kept});
        let stored: Api<ServiceAccount> = Api::namespaced(lead.client.clone(), &key.namespace);
        match stored.patch(&key.name, &PatchParams::default(), &Patch::Merge(patch)).await {
            Err(error) if !is_not_found(&error) => Err(api("remove a deleted token from its service account")(error)),
            _ => Ok(()),
        }
    }
}

fn lists(account: &ServiceAccount, secret: &Key) -> bool {
    account.secrets.iter().flatten().any(|reference| reference.name.as_ref() == Some(&secret.name))
}
