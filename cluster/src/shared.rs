//! Reads, watches and writes the keys that the servers share. [`crate::view`] lists and decodes them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use pintle_apiserver::endpoints::edge::ClientCertificates;
use pintle_apiserver::storage::encryption::Encryption;
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use pintle_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, request_op,
};
use pintle_raft as raft;
use pintle_store::{Store, StoreError, WatchOptions};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::data_dir::FORMAT;
use crate::settings::Settings;
use crate::view::{FORMAT_KEY, ID, ROTATION, Rotation, SERVERS, SETTINGS, ServerRecord, View};

pub(crate) const PREFIX: &str = "/pintle/cluster/";
const PREFIX_END: &str = "/pintle/cluster0";

const RETRY: Duration = Duration::from_millis(500);

/// Reads this member's replica, which may be behind.
pub async fn read(store: &Store) -> Result<View, StoreError> {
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
pub struct Shared {
    store: Store,
    raft: raft::Handle,
    clients: ClientCertificates,
    policy_loaded: CancellationToken,
    view: watch::Sender<Arc<View>>,
    /// The fields of this server's record that other tasks set.
    own: watch::Sender<ServerRecord>,
}

impl Shared {
    /// Reads the keys and watches them. `clients` gets the certificate policy before this returns, and after each
    /// change.
    pub async fn start(
        store: Store,
        raft: raft::Handle,
        clients: ClientCertificates,
        group: &Group,
    ) -> Result<Arc<Self>> {
        // This precedes the read, during which the store may catch up.
        let policy_loaded = CancellationToken::new();
        if !store.is_rejoining() {
            policy_loaded.cancel();
        }

        let shared = Arc::new(Self {
            store,
            raft,
            clients,
            policy_loaded,
            view: watch::Sender::default(),
            own: watch::Sender::default(),
        });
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

    pub fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.borrow())
    }

    pub(crate) fn views(&self) -> watch::Receiver<Arc<View>> {
        self.view.subscribe()
    }

    /// A linearizable read.
    pub async fn current(&self) -> Result<Arc<View>, StoreError> {
        self.store.read_barrier().await?;
        let view = self.refresh().await?;
        self.policy_loaded.cancel();
        Ok(view)
    }

    /// Internal. Returns a token that is cancelled once the list of revoked certificates is in force. A server that
    /// starts without data has no list until its first linearizable read.
    #[doc(hidden)]
    pub fn policy_loaded(&self) -> CancellationToken {
        self.policy_loaded.clone()
    }

    /// Changes this server's record, which is then published.
    pub(crate) fn describe(&self, change: impl FnOnce(&mut ServerRecord)) {
        self.own.send_modify(change);
    }

    pub(crate) fn descriptions(&self) -> watch::Receiver<ServerRecord> {
        self.own.subscribe()
    }

    /// Returns false if the rotation has changed since `view`.
    pub(crate) async fn replace_rotation(&self, view: &View, rotation: &Rotation) -> Result<bool> {
        let put = put_request(ROTATION, serde_json::to_string(rotation)?);
        Ok(put_if_unchanged(&self.store, put, view.rotation_revision).await?)
    }

    pub fn cluster_id(&self) -> u32 {
        self.view().cluster_id
    }

    pub fn key_conflicts(&self) -> Vec<String> {
        self.view().key_conflicts(&self.raft.status())
    }

    /// Writes a key below the prefix. It is in force on this server when this returns.
    pub async fn put(&self, key: &str, value: String) -> Result<(), StoreError> {
        self.store.put(put_request(key, value)).await?;
        self.current().await.map(drop)
    }

    /// Whether this server may serve before [`Self::verify`] has succeeded.
    pub fn is_trusted(&self, settings: &Settings, encryption: &Encryption) -> bool {
        if !self.policy_loaded.is_cancelled() {
            return false;
        }

        let (view, status) = (self.view(), self.raft.status());
        let is_new = settings.join && view.settings.is_empty();
        !is_new && view.disagreement(settings, &encryption.fingerprints(), &status).is_none()
    }

    /// Waits for a quorum, stores the settings that are missing, and refuses a configuration that differs.
    pub async fn verify(&self, settings: &Settings, encryption: &Encryption) -> Result<()> {
        let view = loop {
            match self.store_settings(settings).await {
                Ok(view) => break view,
                Err(error) => tracing::info!(%error, "waiting for a quorum, to compare the shared settings"),
            }
            clock::sleep(RETRY).await;
        };
        match view.disagreement(settings, &encryption.fingerprints(), &self.raft.status()) {
            Some(text) => Err(exit::with(Exit::Conflict, text)),
            None => Ok(()),
        }
    }

    async fn store_settings(&self, settings: &Settings) -> Result<Arc<View>, StoreError> {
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
        for (key, own) in settings.shared.clone() {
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
    pub(crate) async fn publish(&self, record: &ServerRecord) -> Result<()> {
        let (view, status) = (self.view(), self.raft.status());
        let member = status.peer(status.id).map(MemberConfig::from_peer);
        let record = ServerRecord { member, history: self.raft.history_id(), ..record.clone() };
        if view.servers.get(&status.id) != Some(&record) {
            self.put(&format!("{SERVERS}{}", status.id), serde_json::to_string(&record)?).await?;
        }
        for id in view.servers.keys().filter(|id| status.is_leader() && status.peer(**id).is_none()) {
            let key = format!("{PREFIX}{SERVERS}{id}").into();
            self.store.delete_range(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await?;
        }
        Ok(())
    }
}

/// Writes if the key was last changed at `revision`, which is 0 for a missing key. Returns whether it did.
pub(crate) async fn put_if_unchanged(store: &Store, put: PutRequest, revision: i64) -> Result<bool, StoreError> {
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
