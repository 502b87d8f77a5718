//! What a running member knows about its own disk: damage that has not stopped it, and a shortage of space. With either
//! it is *impaired*: it still votes, but the others do not rely on it ([`crate::repair`]).

use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fmt, io};

use nix::errno::Errno;
use tokio::sync::watch;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::machine::{Pace, Verifier};

/// The gRPC metadata that marks the probe responses of an impaired member.
pub(crate) const IMPAIRED_KEY: &str = "pintle-impaired";
/// The gRPC metadata of a probe response with the index of the member's last log entry.
pub(crate) const LAST_INDEX_KEY: &str = "pintle-last-index";

#[derive(Default)]
pub(crate) struct Integrity {
    pub verifier: OnceLock<Verifier>,
    /// The first damage that was found.
    pub damage: watch::Sender<Option<String>>,
    pub is_short_of_space: AtomicBool,
}

impl Integrity {
    /// Verifies the checkpoint in `dir`, if the state machine can. Blocks.
    pub fn verify(&self, dir: &Path, pace: &mut Pace<'_>) -> io::Result<()> {
        match self.verifier.get() {
            Some(verifier) => verifier(dir, pace),
            None => Ok(()),
        }
    }

    pub fn report(&self, damage: String) {
        self.damage.send_if_modified(|known| {
            let is_first = known.is_none();
            known.get_or_insert(damage);
            is_first
        });
    }

    pub fn is_impaired(&self) -> bool {
        self.damage.borrow().is_some() || self.is_short_of_space.load(Ordering::Relaxed)
    }

    /// Marks a probe response if this member is impaired.
    pub fn mark(&self, metadata: &mut MetadataMap) {
        if self.is_impaired() {
            metadata.insert(IMPAIRED_KEY, MetadataValue::from_static("true"));
        }
    }
}

impl fmt::Debug for Integrity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Integrity").finish_non_exhaustive()
    }
}

/// Internal. Whether a failed read means that stored bytes are lost: a bad sector, or a failed check of the file
/// system. Not for writes, because a new file on that disk would fail, too.
#[doc(hidden)]
pub fn is_unreadable(error: &io::Error) -> bool {
    matches!(error.raw_os_error().map(Errno::from_raw), Some(Errno::EIO | Errno::EBADMSG | Errno::EUCLEAN))
}
