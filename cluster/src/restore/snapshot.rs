//! Checks a snapshot of the store, and turns it into the data of a cluster with one server. Blocks.

use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::Authority;
use pintle_raft::offline::Founding;
use pintle_raft::{LogId, Peer};
use pintle_store::snapshot::{self, RestoreOptions, Restored};
use serde_json::Value;

use crate::backup::SYSTEM_NAMESPACE;
use crate::shared;
use crate::view::{ROTATION, Rotation};

const PUBLISHED_CA: &[u8] = b"/registry/configmaps/kube-system/kube-root-ca.crt";
/// The magic prefix of kube-apiserver's protobuf encoding.
const PROTOBUF: &[u8] = b"k8s\0";

/// The facts about a snapshot that a restore needs.
pub struct Contents {
    pub revision: i64,
    /// The running or last key rotation.
    pub rotation: Option<Rotation>,
    /// `None` if it is encrypted.
    ca_certificate: Option<String>,
}

pub(super) fn rotation_key() -> Bytes {
    format!("{}{ROTATION}", shared::PREFIX).into()
}

/// Reads the whole file, and refuses one that is damaged or holds no pintle cluster.
pub fn inspect(file: &Path) -> Result<Contents> {
    let rotation_key = rotation_key();
    let mut namespace: Option<Bytes> = None;
    let mut published_ca: Option<Bytes> = None;
    let mut rotation: Option<Bytes> = None;
    let revision = snapshot::scan(file, &mut |key, value| match &key[..] {
        SYSTEM_NAMESPACE => namespace = value,
        PUBLISHED_CA => published_ca = value,
        key if key == &rotation_key[..] => rotation = value,
        _ => (),
    });
    let revision = revision.context("this is neither a backup nor an intact snapshot of the store")?;
    let refused = |text: &str| Err(exit::with(Exit::Usage, text.to_owned()));
    match namespace {
        None => {
            refused("the snapshot holds no Kubernetes cluster; for a store alone, use `pintle store snapshot restore`")
        }
        Some(value) if value.starts_with(PROTOBUF) => {
            refused("the snapshot was written by kube-apiserver, not by pintle; use `pintle import`")
        }
        Some(_) => {
            let config_map: Option<Value> = published_ca.and_then(|value| serde_json::from_slice(&value).ok());
            let ca_certificate = config_map.and_then(|it| it["data"]["ca.crt"].as_str().map(str::to_owned));
            // Servers also ignore a record that they cannot decode.
            let rotation = rotation.and_then(|value| serde_json::from_slice(&value).ok());
            Ok(Contents { revision, rotation, ca_certificate })
        }
    }
}

impl Contents {
    /// Refuses the data of a cluster with another CA: none of its nodes or tokens would work.
    pub fn check_ca(&self, keys: &Authority, pki_dir: &Path) -> Result<()> {
        match &self.ca_certificate {
            Some(published) if !keys.knows_ca(published)? => {
                let text =
                    format!("the data is from a cluster with other keys; put that cluster's in {}", pki_dir.display());
                Err(exit::with(Exit::Conflict, text))
            }
            _ => Ok(()),
        }
    }
}

/// Creates `directory`. With a `bump`, every older watch must list again.
pub fn restore(file: &Path, directory: &Path, cluster_id: u64, me: Peer, bump: i64) -> Result<Restored> {
    let founding =
        Founding { cluster_id, group_id: 0, node_id: me.id, peers: vec![me], at: LogId { term: 1, index: 1 } };
    let options = RestoreOptions { bump_revision: bump, mark_compacted: bump > 0, ..RestoreOptions::default() };
    Ok(snapshot::restore(file, directory, &founding, &options, &mut |_| ())?)
}
