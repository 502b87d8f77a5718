//! ResourceQuota: charges a write to its namespace's quotas, in the same transaction as the write.
//!
//! The new `status.used` is written only if the quota's revision is unchanged. No quota is therefore exceeded, however
//! many clients write through however many servers. Writers on one server queue for a lock, or most of them would
//! conflict.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use bytes::Bytes;
use pintle_api::quota::{Change, Resource, charge as charged};
use pintle_api::status::Status;
use pintle_api::tree;
use serde_json::Value;
use tokio::sync::Mutex;

use super::{Chain, forbidden};
use crate::limits;
use crate::registry::{encode_stored, now};
use crate::storage::keys;
use crate::storage::lister::{QUOTAS, name_of, text};
use crate::types::{Extra, Review, Turn};

/// Striped locks that serialize quota updates. Sharing them among namespaces costs an occasional wait, but needs no
/// state per namespace.
pub(crate) struct Turns(Vec<Arc<Mutex<i64>>>);

impl Default for Turns {
    fn default() -> Self {
        Self((0..limits::QUOTA_TURNS).map(|_| Arc::default()).collect())
    }
}

impl Turns {
    async fn of(&self, namespace: &str) -> Turn {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(namespace);
        let at = usize::try_from(hash % self.0.len() as u64).unwrap_or(0);
        Arc::clone(&self.0[at]).lock_owned().await
    }
}

pub(super) async fn charge(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    let namespace = review.namespace;
    if namespace.is_empty() || chain.lister.list(QUOTAS, Some(namespace)).is_empty() && review.attempt == 0 {
        return Ok(());
    }
    if !change(review).is_charged() {
        return Ok(());
    }
    if review.attempt > 0 {
        chain.lister.catch_up(None).await;
    } else if !review.dry_run {
        let turn = chain.quotas.of(namespace).await;
        chain.lister.catch_up(Some(*turn)).await;
        review.turn = Some(turn);
    }
    let quotas = chain.lister.list(QUOTAS, Some(namespace));
    let trees: Vec<&Value> = quotas.iter().map(|quota| &**quota).collect();
    let costs = charged(&trees, &change(review), now()).map_err(|why| forbidden(review, &why))?;
    for (at, used) in costs {
        let managers = chain.lister.managers(QUOTAS, namespace, name_of(trees[at]));
        review.extra.push(replaced(trees[at], &managers, namespace, &used.to_value())?);
    }
    Ok(())
}

fn change<'a>(review: &'a Review<'_>) -> Change<'a> {
    let resource = Resource { group: review.kind.group(), name: review.kind.resource() };
    Change { resource, subresource: review.subresource, new: &review.object, old: review.old.as_deref() }
}

/// Builds the conditional write that sets the quota's `status.used`.
fn replaced(quota: &Value, managers: &str, namespace: &str, used: &Value) -> Result<Extra, Status> {
    let kind = QUOTAS.kind().ok_or_else(Status::no_such_path)?;
    let revision = text(quota, "/metadata/resourceVersion").parse().map_err(Status::internal)?;
    let key = Bytes::from(keys::store_key(kind, namespace, name_of(quota)));
    let mut quota = quota.clone();
    if let Some(status) = tree::object(&mut quota, "status") {
        tree::set(status, "used", used.clone());
    }
    Ok(Extra::Replace { key, revision, value: encode_stored(&quota, managers)? })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    fn lister(used: &str) -> FakeLister {
        let hard = json!({"secrets": "2"});
        FakeLister::default().with(
            QUOTAS,
            json!({"metadata": {"namespace": "a", "name": "q", "resourceVersion": "7"}, "spec": {"hard": hard},
                   "status": {"hard": hard, "used": {"secrets": used}}}),
        )
    }

    async fn charge_secret(namespace: &str, used: &str) -> Result<Vec<Extra>, String> {
        let (object, user) = (json!({"metadata": {"namespace": namespace, "name": "s"}}), UserInfo::internal());
        let mut review = creation(kind("", "secrets"), &object, &user);
        charge(&chain(lister(used)), &mut review).await.map_err(|status| status.message)?;
        assert_eq!(review.turn.is_some(), namespace == "a");
        Ok(review.extra)
    }

    #[tokio::test]
    async fn write_charges_quota_at_observed_revision() {
        let extra = charge_secret("a", "1").await.expect("fits");
        let [Extra::Replace { key, revision: 7, value }] = &extra[..] else { panic!("{extra:?}") };
        assert_eq!(&key[..], b"/registry/resourcequotas/a/q");
        let stored: Value = serde_json::from_slice(value).expect("JSON");
        assert_eq!(stored["status"]["used"], json!({"secrets": "2"}));
        assert_eq!(stored["metadata"].get("resourceVersion"), None);
        let full = charge_secret("a", "2").await.expect_err("full");
        let why = "exceeded quota: q, requested: secrets=1, used: secrets=2, limited: secrets=2";
        assert_eq!(full, format!(r#"secrets "s" is forbidden: {why}"#));
        assert!(charge_secret("b", "2").await.expect("no quota there").is_empty());
    }
}
