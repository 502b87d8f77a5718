//! The file in which a member keeps the remaining times of leases across a restart. It is not replicated.
//!
//! Always holds: a missing, old or damaged file only makes leases last longer.

use std::path::{Path, PathBuf};
use std::{fs, io};

use pintle_base::durable;
use prost::Message;

use crate::lease::Checkpoint;
use crate::mvcc::record::{decode_checked, encode_checked};

#[derive(Clone)]
pub(crate) struct LeaseFile {
    path: PathBuf,
}

#[derive(Clone, PartialEq, Message)]
struct Content {
    #[prost(message, repeated, tag = "1")]
    checkpoints: Vec<Checkpoint>,
}

impl LeaseFile {
    /// The file belongs into the state's directory, so that it does not outlive a restore, which assigns new stamps.
    pub fn new(state_dir: &Path) -> Self {
        Self { path: state_dir.join("lease-times") }
    }

    /// Blocks.
    pub fn read(&self) -> Vec<Checkpoint> {
        match fs::read(&self.path).and_then(|raw| decode_checked::<Content>(&raw, "lease times")) {
            Ok(content) => content.checkpoints,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => {
                tracing::warn!(%error, file = %self.path.display(), "leases start again with their full TTL");
                Vec::new()
            }
        }
    }

    /// Blocks.
    pub fn write(&self, checkpoints: Vec<Checkpoint>) -> io::Result<()> {
        durable::replace(&self.path, &encode_checked(&Content { checkpoints }))
    }
}
