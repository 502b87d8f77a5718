//! The state that the servers of a cluster share through the store, below `/pintle/cluster/`:
//!
//! | key | value |
//! |---|---|
//! | `id` | a random number that names the cluster's backups |
//! | `settings/KEY` | a setting that must be the same on all servers |
//! | `servers/ID` | a [`ServerRecord`] |
//! | `revoked/USER` | the time up to which the user's certificates are revoked |
//! | `renew-until` | the time until which nodes may renew expired certificates |
//! | `rotation` | the running or last [`Rotation`] |
//! | `format`, `probe` | the confirmed format, and a nonce that servers repeat in their records before it rises |
//!
//! Invariant: no key or secret is stored here in plain text.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use pintle_apiserver::endpoints::edge::{CertificatePolicy, ClientCertificates};
use pintle_apiserver::skew;
use pintle_apiserver::storage::encryption::{Encryption, NO_KEY};
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use pintle_cluster::data_dir::FORMAT;
use pintle_common::admin_api::BackupState;
use pintle_common::exit::{self, Exit};
use pintle_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use pintle_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use pintle_raft as raft;
use pintle_store::{Store, StoreError, WatchOptions};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use super::keys::{KeyState, Rotation};
use super::{Parts, ServerConfig};

const PREFIX: &str = "/pintle/cluster/";
const PREFIX_END: &str = "/pintle/cluster0";
const ID: &str = "id";
pub(super) const SETTINGS: &str = "settings/";
const SERVERS: &str = "servers/";
pub(super) const REVOKED: &str = "revoked/";
pub(super) const RENEW_UNTIL: &str = "renew-until";
const ROTATION: &str = "rotation";
pub(super) const FORMAT_KEY: &str = "format";
pub(super) const PROBE: &str = "probe";

const RETRY: Duration = Duration::from_millis(500);
/// How often a server compares its record with the stored one. Encryption keys may be reloaded at any time.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(5);

/// The status that a server publishes about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct ServerRecord {
    pub(super) version: String,
    /// Fingerprints; the first key signs or encrypts. Both are empty for a witness.
    service_account_keys: Vec<String>,
    encryption_keys: Vec<String>,
    pub(super) api_address: Option<IpAddr>,
    pub(super) backup: BackupState,
    pub(super) keys: KeyState,
    /// The newest format that it supports, and the last probe that it has seen.
    pub(super) format: u32,
    pub(super) probe: String,
    /// Whether it has run for its `confirm-upgrade-after`.
    pub(super) is_settled: bool,
}

/// A decoded snapshot of all shared keys.
#[derive(Clone, Debug, Default)]
pub(super) struct View {
    /// 0 until the first server has chosen it.
    pub(super) cluster_id: u32,
    pub(super) settings: BTreeMap<String, String>,
    pub(super) servers: BTreeMap<u64, ServerRecord>,
    pub(super) policy: CertificatePolicy,
    pub(super) rotation: Option<Rotation>,
    /// The mod revision of the key `rotation`; 0 if there is none.
    rotation_revision: i64,
    /// 0 in a cluster that is older than formats.
    pub(super) format: u32,
    probe: String,
    revision: i64,
}

impl View {
    /// Decodes one entry. Unknown keys are ignored, because a newer version may have written them.
    fn insert(&mut self, key: &str, value: &str) -> Option<()> {
        if let Some(setting) = key.strip_prefix(SETTINGS) {
            self.settings.insert(setting.to_owned(), value.to_owned());
        } else if let Some(id) = key.strip_prefix(SERVERS) {
            self.servers.insert(id.parse().ok()?, serde_json::from_str(value).ok()?);
        } else if let Some(user) = key.strip_prefix(REVOKED) {
            self.policy.revoked.insert(user.to_owned(), value.parse().unwrap_or(u64::MAX));
        } else if key == RENEW_UNTIL {
            self.policy.renew_expired_until = value.parse().ok()?;
        } else if key == ROTATION {
            self.rotation = Some(serde_json::from_str(value).ok()?);
        } else if key == FORMAT_KEY {
            self.format = value.parse().ok()?;
        } else if key == PROBE {
            value.clone_into(&mut self.probe);
        } else if key == ID {
            self.cluster_id = value.parse().ok()?;
        }
        Some(())
    }

    /// The records of the current members, by name.
    fn records<'a>(&'a self, status: &'a raft::Status) -> impl Iterator<Item = (&'a str, &'a ServerRecord)> + Clone {
        status.peers.iter().filter_map(|member| Some((member.peer.name.as_str(), self.servers.get(&member.peer.id)?)))
    }

    /// Returns the reason why a server with this configuration must not run, if there is one.
    fn disagreement(&self, config: &ServerConfig, encryption_keys: &[String], status: &raft::Status) -> Option<String> {
        let (name, version) = (&config.name, crate::VERSION);
        if self.format > FORMAT {
            return Some(format!("the cluster's upgrade is confirmed, and {version} on {name} is too old; upgrade it"));
        }
        let mut others = self.records(status).filter(|(other, _)| other != name);
        if let Some((other, record)) = others.find(|(_, record)| !skew::servers_agree(&record.version, version)) {
            return Some(format!(
                "server {name} has version {version}, and {other} has {}; servers may be one minor version apart",
                record.version
            ));
        }
        for (key, own) in config.shared_settings() {
            if let Some(stored) = self.settings.get(&key).filter(|stored| **stored != own) {
                return Some(format!(
                    "server {name} has {key} {own}, and the cluster has {stored}; correct its configuration. To change \
                     the setting for the cluster, first run `pintle member settings {key}={own}`"
                ));
            }
        }
        let is_witness = config.myself().is_ok_and(|me| me.witness);
        let encrypts = |record: &ServerRecord| record.encryption_keys.first().is_some_and(|key| key != NO_KEY);
        let (other, _) = self.records(status).find(|(other, record)| other != name && encrypts(record))?;
        (!is_witness && encryption_keys == [NO_KEY]).then(|| {
            format!(
                "server {name} has no encryption keys and would store Secrets in plain text, while {other} encrypts \
                 them; give it the same encryption-provider-config"
            )
        })
    }

    /// Keys that one server writes with, and that another cannot read. The steps of a rotation cause none.
    fn key_conflicts(&self, status: &raft::Status) -> Vec<String> {
        let mut conflicts = Vec::new();
        for (writer, written) in self.records(status) {
            for (reader, read) in self.records(status) {
                let kinds = [
                    ("service account", &written.service_account_keys, &read.service_account_keys),
                    ("encryption", &written.encryption_keys, &read.encryption_keys),
                ];
                for (kind, written, read) in kinds {
                    if !read.is_empty() && written.first().is_some_and(|key| !read.contains(key)) {
                        conflicts.push(format!("{reader} lacks the {kind} key that {writer} uses"));
                    }
                }
            }
        }
        conflicts
    }
}

/// Reads this member's replica, which may be behind.
pub(super) async fn read(store: &Store) -> Result<View, StoreError> {
    let (key, range_end) = (PREFIX.into(), PREFIX_END.into());
    let found = store.range(RangeRequest { key, range_end, serializable: true, ..RangeRequest::default() }).await?;
    let mut view = View { revision: found.header.map_or(0, |header| header.revision), ..View::default() };
    for pair in found.kvs {
        let (key, value) = (String::from_utf8_lossy(&pair.key[PREFIX.len()..]), String::from_utf8_lossy(&pair.value));
        if key == ROTATION {
            view.rotation_revision = pair.mod_revision;
        }
        if view.insert(&key, &value).is_none() {
            tracing::warn!(%key, "an entry below {PREFIX} cannot be read, and is ignored");
        }
    }
    Ok(view)
}

/// This server's cached copy of the shared state.
pub(super) struct Shared {
    store: Store,
    raft: raft::Handle,
    clients: ClientCertificates,
    view: watch::Sender<Arc<View>>,
    /// The fields of this server's record that other tasks set.
    own: watch::Sender<ServerRecord>,
}

impl Shared {
    /// Reads the keys and watches them. `clients` gets the certificate policy before this returns, and after each
    /// change.
    pub(super) async fn start(
        store: Store,
        raft: raft::Handle,
        clients: ClientCertificates,
        group: &Group,
    ) -> Result<Arc<Self>> {
        let shared =
            Arc::new(Self { store, raft, clients, view: watch::Sender::default(), own: watch::Sender::default() });
        shared.refresh().await.context("read the shared settings")?;
        let follower = Arc::clone(&shared);
        group.spawn_until_stopped("shared-settings", async move {
            loop {
                if let Err(error) = follower.follow().await {
                    tracing::debug!(error = format!("{error:#}"), "the watch of the shared settings ended, will retry");
                }
                clock::sleep(RETRY).await;
            }
        });
        Ok(shared)
    }

    async fn follow(&self) -> Result<()> {
        let options = WatchOptions { key: PREFIX.into(), range_end: PREFIX_END.into(), ..WatchOptions::default() };
        let mut watcher = self.store.watch(options)?;
        loop {
            self.refresh().await?;
            watcher.next().await?;
        }
    }

    async fn refresh(&self) -> Result<Arc<View>, StoreError> {
        let new = read(&self.store).await?;
        self.view.send_if_modified(|view| {
            let is_newer = new.revision > view.revision;
            if is_newer {
                self.clients.set_policy(new.policy.clone());
                *view = Arc::new(new);
            }
            is_newer
        });
        Ok(self.view())
    }

    pub(super) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    pub(super) fn views(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    /// A linearizable read.
    pub(super) async fn current(&self) -> Result<Arc<View>, StoreError> {
        self.store.read_barrier().await?;
        self.refresh().await
    }

    /// Changes this server's record, which is then published.
    pub(super) fn describe(&self, change: impl FnOnce(&mut ServerRecord)) {
        self.own.send_modify(change);
    }

    /// Returns false if the rotation has changed since `view`.
    pub(super) async fn replace_rotation(&self, view: &View, rotation: &Rotation) -> Result<bool> {
        let put = put_request(ROTATION, serde_json::to_string(rotation)?);
        Ok(put_if_unchanged(&self.store, put, view.rotation_revision).await?)
    }

    pub(super) fn cluster_id(&self) -> u32 {
        self.view().cluster_id
    }

    pub(super) fn key_conflicts(&self) -> Vec<String> {
        self.view().key_conflicts(&self.raft.status())
    }

    /// Writes a key below the prefix. It is in force on this server when this returns.
    pub(super) async fn put(&self, key: &str, value: String) -> Result<(), StoreError> {
        self.store.put(put_request(key, value)).await?;
        self.current().await.map(drop)
    }

    /// Whether this server may serve before [`Self::verify`] has succeeded.
    pub(super) fn is_trusted(&self, config: &ServerConfig, encryption: &Encryption) -> bool {
        let (view, status) = (self.view(), self.raft.status());
        let is_new = config.join && view.settings.is_empty();
        !is_new && view.disagreement(config, &encryption.fingerprints(), &status).is_none()
    }

    /// Waits for a quorum, stores the settings that are missing, and refuses a configuration that differs.
    pub(super) async fn verify(&self, config: &ServerConfig, encryption: &Encryption) -> Result<()> {
        let view = loop {
            match self.store_settings(config).await {
                Ok(view) => break view,
                Err(error) => tracing::info!(%error, "waiting for a quorum, to compare the shared settings"),
            }
            clock::sleep(RETRY).await;
        };
        match view.disagreement(config, &encryption.fingerprints(), &self.raft.status()) {
            Some(text) => Err(exit::with(Exit::Conflict, text)),
            None => Ok(()),
        }
    }

    async fn store_settings(&self, config: &ServerConfig) -> Result<Arc<View>, StoreError> {
        let (view, status) = (self.current().await?, self.raft.status());
        // No older release can have been a member of this cluster, so there is nothing to roll back to.
        if view.format == 0 && !self.raft.has_legacy_history() {
            self.put_if_absent(FORMAT_KEY, FORMAT.to_string()).await?;
        }
        if view.cluster_id == 0 {
            self.put_if_absent(ID, (1 + rng::below(u32::MAX.into())).to_string()).await?;
        }
        // A single server has nobody to disagree with, and no other API on which to announce a change.
        let is_alone = status.peers.len() == 1;
        for (key, own) in config.shared_settings() {
            match view.settings.get(&key) {
                None => self.put_if_absent(&format!("{SETTINGS}{key}"), own).await?,
                Some(stored) if *stored != own && is_alone => {
                    tracing::warn!(
                        key,
                        old = stored,
                        new = own,
                        "a shared setting changed; existing objects keep the old one"
                    );
                    self.put(&format!("{SETTINGS}{key}"), own).await?;
                }
                Some(_) => (),
            }
        }
        self.current().await
    }

    async fn put_if_absent(&self, key: &str, value: String) -> Result<(), StoreError> {
        put_if_unchanged(&self.store, put_request(key, value), 0).await.map(drop)
    }

    /// Stores this server's record if it has changed. The leader also deletes those of removed servers.
    async fn publish(&self, record: &ServerRecord) -> Result<()> {
        let (view, status) = (self.view(), self.raft.status());
        if view.servers.get(&status.id) != Some(record) {
            self.put(&format!("{SERVERS}{}", status.id), serde_json::to_string(record)?).await?;
        }
        for id in view.servers.keys().filter(|id| status.is_leader() && status.peer(**id).is_none()) {
            let key = format!("{PREFIX}{SERVERS}{id}").into();
            self.store.delete_range(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await?;
        }
        Ok(())
    }
}

/// Writes if the key was last changed at `revision`, which is 0 for a missing key. Returns whether it did.
pub(super) async fn put_if_unchanged(store: &Store, put: PutRequest, revision: i64) -> Result<bool, StoreError> {
    let unchanged = Compare {
        key: put.key.clone(),
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Compare::default()
    };
    let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
    Ok(store.txn(TxnRequest { compare: vec![unchanged], success, failure: Vec::new() }, None).await?.succeeded)
}

fn put_request(key: &str, value: String) -> PutRequest {
    PutRequest { key: format!("{PREFIX}{key}").into(), value: value.into(), ..PutRequest::default() }
}

/// Keeps this server's record current.
pub(super) fn start_publishing(parts: &Parts, group: &Group) {
    let parts = parts.clone();
    group.spawn_until_stopped("server-record", async move {
        let (mut backup, mut own, mut views) =
            (parts.backups.state(), parts.shared.own.subscribe(), parts.shared.views());
        loop {
            let (version, probe) = (crate::VERSION.to_owned(), views.borrow_and_update().probe.clone());
            let mut record = ServerRecord { version, format: FORMAT, probe, ..own.borrow_and_update().clone() };
            if !parts.me.witness {
                let public_keys = parts.identity.authority().service_account_public_keys();
                record.service_account_keys =
                    public_keys.iter().map(|key| hex::encode(&Sha256::digest(key)[..4])).collect();
                record.encryption_keys = parts.encryption.fingerprints();
                record.api_address = parts.config.api_address;
                record.backup = backup.borrow_and_update().clone();
            }
            if let Err(error) = parts.shared.publish(&record).await {
                tracing::debug!(error = format!("{error:#}"), "this server's record is not stored, will retry");
            }
            tokio::select! {
                Ok(()) = backup.changed(), if !parts.me.witness => (),
                Ok(()) = own.changed() => (),
                Ok(()) = views.changed() => (),
                () = clock::sleep(PUBLISH_INTERVAL) => (),
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Servers `a`, `b`, … with these encryption keys.
    fn cluster(keys: &[&[&str]]) -> (View, raft::Status) {
        let (mut view, mut peers) = (View::default(), Vec::new());
        for ((id, name), keys) in (1..).zip('a'..).zip(keys) {
            let encryption_keys = keys.iter().map(|key| (*key).to_owned()).collect();
            view.servers.insert(id, ServerRecord { encryption_keys, ..ServerRecord::default() });
            let peer = raft::Peer { id, name: name.to_string(), ..raft::Peer::default() };
            peers.push(raft::PeerStatus { peer, voter: true });
        }
        (view, raft::Status { peers: Arc::new(peers), ..raft::Status::default() })
    }

    #[test]
    fn the_steps_of_a_key_rotation_are_no_conflict() {
        let steps: [&[&str]; 6] = [&[NO_KEY], &[NO_KEY, "1"], &["1", NO_KEY], &["1", "2"], &["2", "1"], &["2"]];
        for pair in steps.windows(2) {
            let (view, status) = cluster(&[pair[0], pair[1], &[]]);
            assert_eq!(view.key_conflicts(&status), [""; 0], "{pair:?}");
        }
        let (view, status) = cluster(&[&["1"], &["2", "1"]]);
        assert_eq!(view.key_conflicts(&status), ["a lacks the encryption key that b uses"]);
    }

    #[test]
    fn a_server_is_refused_for_another_network_or_for_missing_encryption() {
        let config = ServerConfig { name: "a".to_owned(), ..ServerConfig::default() };
        let (mut view, status) = cluster(&[&[NO_KEY], &["1"]]);
        let refusal =
            |view: &View, key: &str| view.disagreement(&config, &[key.to_owned()], &status).unwrap_or_default();
        assert!(refusal(&view, NO_KEY).contains("in plain text, while b encrypts"));
        assert_eq!(refusal(&view, "2"), "", "different keys raise an alert");
        view.settings.insert("service-cidr".to_owned(), "10.43.0.0/16".to_owned());
        assert!(refusal(&view, "1").starts_with("server a has service-cidr 10.96.0.0/16, and the cluster has 10.43"));
    }
}
