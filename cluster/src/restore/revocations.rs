//! Carries later revocations of users over into restored data, so that going back to before an intrusion does not
//! readmit the intruder.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use pintle_api::tokens::bootstrap;
use pintle_raft::CERTIFICATE_NAME_PREFIX;
use serde_json::Value;

use crate::blocking::blocking;
use crate::revocation::plan::created;
use crate::shared;
use crate::verify::keys::Keys;
use crate::view::REVOKED;

const BINDING_PREFIXES: [&[u8]; 2] = [b"/registry/clusterrolebindings/", b"/registry/rolebindings/"];
/// How `pintle user add` begins the names of its bindings, which `pintle user revoke` deletes.
const BINDING_NAME: &str = "pintle:user:";

#[derive(Debug, Default, PartialEq, Eq)]
pub struct CarriedOver {
    pub users: Vec<String>,
    pub changes: BTreeMap<Bytes, Option<Bytes>>,
}

/// The changes that apply `revoked` to `snapshot`, as far as it lacks them.
pub async fn carry_over(snapshot: &Path, revoked: &BTreeMap<String, u64>, keys: &Keys) -> Result<CarriedOver> {
    if revoked.is_empty() {
        return Ok(CarriedOver::default());
    }

    let snapshot = snapshot.to_owned();
    let mut stored = blocking(move || {
        let prefix = revocation_key("");
        let mut stored = BTreeMap::new();
        let scanned = pintle_store::snapshot::scan(&snapshot, &mut |key, value| {
            if key.starts_with(&prefix) || is_binding(&key) {
                stored.insert(key, value);
            }
        });
        scanned.context("read the revocations in the restored data").map(|_| stored)
    })
    .await?;

    for (key, value) in stored.iter_mut().filter(|(key, _)| is_binding(key)) {
        if let Some(encrypted) = value
            && let Ok(plain) = keys.decrypt(key, encrypted).await
        {
            *value = Some(plain);
        }
    }
    Ok(plan(&stored, revoked))
}

/// Whether `object` is a join token, or a binding of `pintle user add`, that a revocation has deleted. A namespace
/// restore would give it a new creation time, which the revocation does not cover.
pub(super) fn covers(revoked: &BTreeMap<String, u64>, object: &Value) -> bool {
    let until = holder(object).and_then(|name| revoked.get(&name));
    until.is_some_and(|until| created(object).unwrap_or(0) <= *until)
}

fn holder(object: &Value) -> Option<String> {
    let name = object["metadata"]["name"].as_str()?;
    match object["kind"].as_str()? {
        "Secret" if object["metadata"]["namespace"] == bootstrap::NAMESPACE => {
            Some(format!("{}{}", bootstrap::USER_PREFIX, name.strip_prefix(bootstrap::NAME_PREFIX)?))
        }
        "RoleBinding" if name.starts_with(BINDING_NAME) => object["subjects"][0]["name"].as_str().map(str::to_owned),
        _ => None,
    }
}

fn is_binding(key: &[u8]) -> bool {
    BINDING_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
}

fn plan(stored: &BTreeMap<Bytes, Option<Bytes>>, revoked: &BTreeMap<String, u64>) -> CarriedOver {
    let mut carried = CarriedOver::default();
    // A restore makes its own membership, in which a removed server's name may be in use again.
    for (user, until) in revoked.iter().filter(|(name, _)| !name.starts_with(CERTIFICATE_NAME_PREFIX)) {
        let key = revocation_key(user);
        let value = stored.get(&key).and_then(Option::as_ref);
        // Servers take an unreadable time for the latest one.
        let known = value.map(|value| String::from_utf8_lossy(value).parse().unwrap_or(u64::MAX));
        if known < Some(*until) {
            carried.changes.insert(key, Some(until.to_string().into()));
            carried.users.push(user.clone());
        }
    }

    for (key, value) in stored.iter().filter(|(key, _)| is_binding(key)) {
        let Some(value) = value else { continue };
        if carried.users.iter().any(|user| is_binding_of(user, key, value)) {
            carried.changes.insert(key.clone(), None);
        }
    }
    carried
}

/// A user's name may have a colon, so only the subject tells for sure. A binding that cannot be read here, as without
/// its KMS plugin, must not outlast the revocation.
fn is_binding_of(user: &str, key: &[u8], value: &[u8]) -> bool {
    let name = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    if !name.starts_with(format!("{BINDING_NAME}{user}:").as_bytes()) {
        return false;
    }
    serde_json::from_slice::<Value>(value).ok().is_none_or(|binding| binding["subjects"][0]["name"] == user)
}

fn revocation_key(user: &str) -> Bytes {
    format!("{}{REVOKED}{user}", shared::PREFIX).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binding(name: &str, user: &str) -> (Bytes, Option<Bytes>) {
        let object = serde_json::json!({"metadata": {"name": name}, "subjects": [{"name": user}]});
        (format!("/registry/clusterrolebindings/{name}").into(), Some(object.to_string().into()))
    }

    #[test]
    fn only_later_revocations_are_applied_and_take_their_bindings() {
        let stored = BTreeMap::from([
            (revocation_key("ann"), Some("100".into())),
            (revocation_key("bob"), Some("200".into())),
            binding("pintle:user:ann:view", "ann"),
            binding("pintle:user:ann:b:view", "ann:b"),
            binding("pintle:user:bob:view", "bob"),
            binding("auditors", "ann"),
            (binding("pintle:user:ann:edit", "ann").0, Some("k8s:enc:kms:v2:".into())),
            (binding("pintle:user:bob:edit", "bob").0, Some("k8s:enc:kms:v2:".into())),
        ]);
        let revoked = BTreeMap::from([("ann".to_owned(), 150), ("bob".to_owned(), 200), ("eve".to_owned(), 50)]);

        let want = BTreeMap::from([
            (revocation_key("ann"), Some("150".into())),
            (revocation_key("eve"), Some("50".into())),
            (binding("pintle:user:ann:view", "ann").0, None),
            (binding("pintle:user:ann:edit", "ann").0, None),
        ]);
        assert_eq!(plan(&stored, &revoked), CarriedOver { users: vec!["ann".into(), "eve".into()], changes: want });
    }
}
