//! What differs between the backups of a Kubernetes server and those of a standalone store's member.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use pintle_backup::Secret;
use pintle_backup::changes::Change;
use pintle_common::pki::Authority;
use pintle_proto::mvccpb::Event;
use pintle_proto::mvccpb::event::EventType;

use crate::bundle::Bundle;

/// The key by which the data of a Kubernetes cluster is told from that of a store alone.
pub const SYSTEM_NAMESPACE: &[u8] = b"/registry/namespaces/kube-system";

#[derive(Clone)]
pub enum Owner {
    Server {
        name: String,
        pki_dir: PathBuf,
        /// Reads the current keys, and the files that the settings name. Blocks.
        bundle: Arc<dyn Fn() -> Result<Bundle> + Send + Sync>,
    },
    Store {
        name: String,
        secret: Secret,
    },
}

impl Owner {
    pub(super) fn is_server(&self) -> bool {
        matches!(self, Self::Server { .. })
    }

    pub(super) fn name(&self) -> &str {
        match self {
            Self::Server { name, .. } | Self::Store { name, .. } => name,
        }
    }

    pub(super) fn secret(&self) -> Result<Secret> {
        match self {
            Self::Server { pki_dir, .. } => Authority::load(pki_dir)?.backup_secret(),
            Self::Store { secret, .. } => Ok(secret.clone()),
        }
    }

    /// The keys and settings that a restore needs beside the data.
    pub(super) fn bundle(&self) -> Result<Option<Bundle>> {
        let Self::Server { bundle: collect, .. } = self else { return Ok(None) };
        let mut bundle = collect()?;
        bundle.keys.forget_next_backup_secret();
        Ok(Some(bundle))
    }

    /// The change to record for an event, without its time. Leases are not recorded, so a key that is written with one
    /// is restored as if that had ended.
    pub(super) fn recorded(&self, event: &Event) -> Option<Change> {
        let pair = event.kv.as_ref()?;
        // Events and sessions end with a lease, and Leases are heartbeats that their holders write again.
        let is_transient = [&b"/registry/leases/"[..], b"/registry/events/"].iter().any(|it| pair.key.starts_with(it));
        if self.is_server() && (pair.lease != 0 || is_transient) {
            return None;
        }
        let value = (event.r#type() == EventType::Put && pair.lease == 0).then(|| pair.value.clone());
        Some(Change::new(pair.mod_revision, 0, pair.key.clone(), value))
    }
}
