//! Decrypts and decodes every object in a plain snapshot of a Kubernetes cluster.
//!
//! One value is in memory at a time, beside some 50 bytes for each key and the values that [`reconcile`] returns.
//! Invariant: a report names keys and reasons, never values.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use pintle_apiserver::storage::keys as layout;
use pintle_apiserver::storage::watch_cache::Object;
use pintle_base::task;
use pintle_store::snapshot;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

pub use super::keys::Keys;
use super::keys::{Locked, is_encrypted};
use crate::blocking::blocking;

/// The keys that a report names, for each kind of failure.
const NAMED_KEYS: usize = 5;
const EVENTS: &[u8] = b"/registry/events/";

/// What the objects of a snapshot are like.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// All objects, including those that are listed below.
    pub objects: u64,
    pub encrypted: u64,
    /// No known key decrypts them, so a restore fails.
    pub undecryptable: Failures,
    /// Their plain text is no object. The cluster could not read them either.
    pub undecodable: Failures,
    /// Their KMS plugin is not available. Nothing is known about them, and a restore leaves them as they are.
    pub unchecked: Failures,
}

/// The objects that have failed in one way.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    pub count: u64,
    /// The first few store keys, each with the reason.
    pub first: Vec<(String, String)>,
}

/// The result of [`reconcile`].
#[derive(Default)]
pub struct Reconciled {
    /// New stored values. `None` deletes an Event: written again, it would lose its lease and never expire.
    pub changes: BTreeMap<Bytes, Option<Bytes>>,
    pub report: Report,
}

/// Decrypts and decodes every object. Fails only if the file cannot be read; see [`Report::ensure_decryptable`].
pub async fn check(snapshot: &Path, keys: &Keys) -> Result<Report> {
    Ok(examine(snapshot, keys, Mode::Check).await?.report)
}

/// As [`check`], and returns new values for the objects that the newest keys cannot read or would store differently.
pub async fn reconcile(snapshot: &Path, keys: &Keys) -> Result<Reconciled> {
    examine(snapshot, keys, Mode::Reconcile).await
}

impl Report {
    /// Fails if a restored cluster could not decrypt some objects.
    pub fn ensure_decryptable(&self) -> Result<()> {
        ensure!(
            self.undecryptable.count == 0,
            "no key in the backups decrypts {}; choose a moment at which the cluster could read them",
            self.undecryptable
        );
        Ok(())
    }

    /// What an operator should know although a restore succeeds.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.undecodable.count > 0 {
            warnings.push(format!("the cluster could not decode {}", self.undecodable));
        }
        if self.unchecked.count > 0 {
            warnings.push(format!("without their KMS plugin, nothing is known about {}", self.unchecked));
        }
        warnings
    }
}

impl Failures {
    fn add(&mut self, key: &[u8], reason: String) {
        self.count += 1;
        if self.first.len() < NAMED_KEYS {
            self.first.push((key.escape_ascii().to_string(), reason));
        }
    }
}

/// `3 objects: KEY, KEY (reason), and 1 more`
impl fmt::Display for Failures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.count, if self.count == 1 { "object" } else { "objects" })?;
        for (index, (key, reason)) in self.first.iter().enumerate() {
            write!(f, "{} {key}", if index == 0 { ":" } else { "," })?;
            if self.first.get(index + 1).is_none_or(|(_, next)| next != reason) {
                write!(f, " ({reason})")?;
            }
        }
        match self.count.saturating_sub(self.first.len() as u64) {
            0 => Ok(()),
            more => write!(f, ", and {more} more"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Check,
    Reconcile,
}

async fn examine(file: &Path, keys: &Keys, mode: Mode) -> Result<Reconciled> {
    let file = file.to_owned();
    let keys = keys.clone();
    let runtime = Handle::current();
    let abandoned = CancellationToken::new();
    let _abandon_on_drop = abandoned.clone().drop_guard();

    blocking(move || {
        let mut found = Reconciled::default();
        for_each_live(&file, &mut |key, value| {
            ensure!(!abandoned.is_cancelled(), "the check was abandoned");
            runtime.block_on(examine_one(&keys, mode, key, value, &mut found))
        })?;
        Ok(found)
    })
    .await
}

async fn examine_one(keys: &Keys, mode: Mode, key: &[u8], value: &Bytes, found: &mut Reconciled) -> Result<()> {
    let Some((slot, local)) = layout::split(key) else { return Ok(()) };
    let Reconciled { changes, report } = found;
    let is_event = key.starts_with(EVENTS);
    report.objects += 1;
    report.encrypted += u64::from(is_encrypted(value));

    let opened = match keys.open(key, value).await {
        Ok(opened) => opened,
        Err(Locked::NeedsPlugin(reason)) => {
            report.unchecked.add(key, reason);
            return Ok(());
        }
        Err(Locked::Undecryptable(reason)) => {
            report.undecryptable.add(key, reason);
            return Ok(());
        }
    };

    match task::catch(|| Object::decode(slot, local, 0, &opened.plain)) {
        Ok(Ok(_)) => (),
        // Not its source, which may quote the value.
        Ok(Err(error)) => report.undecodable.add(key, error.to_string()),
        Err(_) => report.undecodable.add(key, "decoding it panics".to_owned()),
    }

    if mode == Mode::Reconcile
        && let Some(rewritten) = keys.rewritten(key, value, opened).await?
    {
        // A copy, because the key shares its buffer with the old value.
        changes.insert(Bytes::copy_from_slice(key), if is_event { None } else { Some(rewritten) });
    }
    Ok(())
}

/// Calls `visit` with the last value of each key that is not deleted, until it fails. A snapshot also has the versions
/// since the last compaction, so a first pass finds the position of each key's last one.
fn for_each_live(file: &Path, visit: &mut dyn FnMut(&[u8], &Bytes) -> Result<()>) -> Result<()> {
    // 128 bits that users cannot predict stand for a key, which may be long.
    let hashers = [RandomState::new(), RandomState::new()];
    let mut last: HashMap<[u64; 2], u64> = HashMap::new();
    let mut position = 0;
    let scanned = snapshot::scan(file, &mut |key, value| {
        let digest = hashers.each_ref().map(|hasher| hasher.hash_one(&key[..]));
        match value {
            Some(_) => last.insert(digest, position),
            None => last.remove(&digest),
        };
        position += 1;
    });
    scanned.context("read the snapshot")?;

    let mut live: Vec<u64> = last.into_values().collect();
    live.sort_unstable();
    let mut live = live.into_iter().peekable();
    let mut position = 0;
    let mut outcome = Ok(());
    let scanned = snapshot::scan(file, &mut |key, value| {
        let is_live = live.next_if_eq(&position).is_some();
        position += 1;
        if let Some(value) = value
            && is_live
            && outcome.is_ok()
        {
            outcome = visit(&key, &value);
        }
    });
    scanned.context("read the snapshot")?;
    outcome
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use base64::prelude::{BASE64_STANDARD, Engine};
    use pintle_apiserver::storage::encryption::RotatedKey;
    use pintle_common::pki::Authority;
    use pintle_store::{Store, StoreOptions};
    use serde_json::json;
    use tempfile::TempDir;

    use super::*;
    use crate::bundle::{Bundle, ENCRYPTION};
    use crate::restore::replica;

    const SECRET: &str = "/registry/secrets/shop/password";
    const OBJECT: Bytes = Bytes::from_static(br#"{"metadata":{"name":"x","namespace":"shop"},"data":{"a":"hunter2"}}"#);
    const KMS: &str = "{kms: {apiVersion: v2, name: vault, endpoint: 'unix://SOCKET', timeout: 30s}}";

    fn cipher(provider: &str, name: &str, secret: u8) -> String {
        format!("{{{provider}: {{keys: [{{name: {name}, secret: '{}'}}]}}}}", BASE64_STANDARD.encode([secret; 32]))
    }

    /// A bundle that encrypts Secrets and Events with `providers`, unless that is empty.
    fn bundle(providers: &str) -> Bundle {
        let pki = tempfile::tempdir().expect("tempdir");
        let mut bundle = json!(Authority::load_or_create(pki.path(), "test").expect("keys"));
        bundle["settings"] = json!({});
        bundle["ports"] = json!([1, 2, 3]);
        bundle["listens-on-all-addresses"] = json!(false);
        bundle["files"] = json!({});
        if !providers.is_empty() {
            let providers = providers.replace("SOCKET", &pki.path().join("absent.sock").to_string_lossy());
            bundle["files"][ENCRYPTION] = json!(format!(
                "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\n\
                 resources: [{{resources: [secrets, events], providers: [{providers}]}}]"
            ));
        }
        serde_json::from_value(bundle).expect("a bundle")
    }

    async fn keys(newest: &str, older: &[&str]) -> Keys {
        let older: Vec<Bundle> = older.iter().map(|providers| bundle(providers)).collect();
        Keys::new(&bundle(newest), &older).await.expect("valid")
    }

    /// [`OBJECT`] as a server with these keys stores it.
    async fn stored(keys: &Keys, key: &str) -> Bytes {
        let opened = keys.open(key.as_bytes(), &OBJECT).await.ok().expect("plain text");
        keys.rewritten(key.as_bytes(), &OBJECT, opened).await.expect("encrypts").unwrap_or(OBJECT)
    }

    /// A snapshot with the history of `rounds`.
    async fn snapshot_of(rounds: &[&[(&str, Option<Bytes>)]]) -> (TempDir, PathBuf) {
        let dir = tempfile::tempdir().expect("tempdir");
        let file = dir.path().join("snapshot");
        let (store, _machine) = Store::open(&dir.path().join("empty"), StoreOptions::default()).expect("opens");
        let mut empty = std::fs::File::create(&file).expect("create");
        blocking(move || Ok(snapshot::write(&store, &mut empty)?)).await.expect("an empty snapshot");
        for (index, round) in rounds.iter().enumerate() {
            let changes = round.iter().map(|(key, value)| (Bytes::from(key.to_string()), value.clone())).collect();
            replica::patch(&file, changes, &dir.path().join(index.to_string()), &file).await.expect("patched");
        }
        (dir, file)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn only_the_last_version_of_each_object_counts() {
        let junk = || Some(Bytes::from_static(b"\"hunter2\""));
        let (repaired, deleted, broken) =
            ("/registry/pods/shop/repaired", "/registry/pods/shop/deleted", "/registry/example.com/things/shop/broken");
        let first = [(repaired, junk()), (deleted, junk()), (broken, Some(OBJECT)), ("/pintle/cluster/id", junk())];
        let second = [(repaired, Some(OBJECT)), (deleted, None), (broken, junk())];
        let (_dir, file) = snapshot_of(&[&first, &second]).await;

        let report = check(&file, &keys("", &[]).await).await.expect("readable");
        assert_eq!((report.objects, report.undecodable.count), (2, 1));
        report.ensure_decryptable().expect("an undecodable object is a warning");
        let warning = report.warnings().concat();
        assert!(warning.contains(broken) && !warning.contains("hunter2"), "{warning}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn objects_are_rewritten_for_the_newest_key_or_reported() {
        let (old, new, lost) = (cipher("aesgcm", "one", 1), cipher("aesgcm", "one", 2), cipher("secretbox", "gone", 3));
        let (plain, current, unknown, event) = (
            "/registry/secrets/a/plain",
            "/registry/secrets/a/current",
            "/registry/secrets/a/lost",
            "/registry/events/a/e",
        );
        let values = [
            (SECRET, Some(stored(&keys(&old, &[]).await, SECRET).await)),
            (event, Some(stored(&keys(&old, &[]).await, event).await)),
            (current, Some(stored(&keys(&new, &[]).await, current).await)),
            (unknown, Some(stored(&keys(&lost, &[]).await, unknown).await)),
            (plain, Some(OBJECT)),
            ("/registry/configmaps/a/untouched", Some(OBJECT)),
        ];
        let (_dir, file) = snapshot_of(&[&values]).await;

        let Reconciled { changes, report } = reconcile(&file, &keys(&new, &["", &old]).await).await.expect("readable");
        assert_eq!(changes.keys().collect::<Vec<_>>(), [event, plain, SECRET]);
        assert_eq!(changes[event.as_bytes()], None);
        for key in [plain, SECRET] {
            let value = changes[key.as_bytes()].as_ref().expect("a value");
            assert!(value.starts_with(b"k8s:enc:aesgcm:v1:one:"));
            assert_eq!(keys(&new, &[]).await.decrypt(key.as_bytes(), value).await.expect("readable"), OBJECT);
        }
        assert_eq!((report.objects, report.encrypted, report.undecryptable.count), (6, 4, 1));
        let error = report.ensure_decryptable().expect_err("a key is lost").to_string();
        assert!(error.contains(unknown) && error.contains("the secretbox key \"gone\""), "{error}");
    }

    #[tokio::test]
    async fn rotated_key_encrypts_plain_secrets() {
        let mut newest = bundle("");
        let key = RotatedKey::new([7; 32]);
        newest.keys.keyring.encryption.active = Some(key.name.clone());
        newest.keys.keyring.encryption.keys.push(key);
        let keys = Keys::new(&newest, &[]).await.expect("valid");
        assert!(stored(&keys, SECRET).await.starts_with(b"k8s:enc:secretbox:v1:rotated-"));
    }

    #[tokio::test]
    async fn aescbc_with_another_secret_of_the_same_name_is_not_trusted() {
        let (old, new) = (cipher("aescbc", "one", 1), cipher("aescbc", "one", 2));
        let (writer, both, only_new) = (keys(&old, &[]).await, keys(&new, &[&old]).await, keys(&new, &[]).await);
        // About 16 of these have a valid padding under the wrong secret.
        for _ in 0..4096 {
            let value = stored(&writer, SECRET).await;
            assert_eq!(both.decrypt(SECRET.as_bytes(), &value).await.expect("the older key"), OBJECT);
            assert!(only_new.decrypt(SECRET.as_bytes(), &value).await.is_err());
        }
    }

    #[tokio::test]
    async fn kms_object_without_its_plugin_is_neither_intact_nor_damaged() {
        // An envelope with data, a key ID, a wrapped seed, and the source type.
        let value = Bytes::from_static(b"k8s:enc:kms:v2:vault:\x0a\x01d\x12\x01k\x1a\x01w\x28\x01");
        let configured = keys(KMS, &[]).await.open(SECRET.as_bytes(), &value).await;
        assert!(matches!(configured, Err(Locked::NeedsPlugin(reason)) if reason.contains("\"vault\" needs its KMS")));

        let replaced = keys(&cipher("aesgcm", "one", 1), &[KMS]).await.open(SECRET.as_bytes(), &value).await;
        assert!(matches!(replaced, Err(Locked::Undecryptable(reason)) if reason.contains("start that KMS plugin")));
    }

    #[tokio::test]
    async fn invalid_configuration_fails_only_if_it_is_the_newest() {
        let (valid, invalid) = (cipher("aesgcm", "one", 1), "{aesgcm: {keys: [{name: one, secret: c2hvcnQ=}]}}");
        let error = format!("{:#}", Keys::new(&bundle(invalid), &[]).await.err().expect("invalid"));
        assert!(error.contains("expected length") && !error.contains("c2hvcnQ") && !error.contains("/proc"), "{error}");

        let value = stored(&keys(&valid, &[]).await, SECRET).await;
        let found = keys("", &[&valid, invalid]).await.decrypt(SECRET.as_bytes(), &value).await;
        assert_eq!(found.expect("the valid one"), OBJECT);
    }
}
