//! Raft's part in finding and repairing damage: verifying its files while the member runs, proving that the others
//! work without it, and rejoining them. The caller schedules these and moves the files (docs/internals/adr/0063).

mod quorum;
mod roster;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use pintle_base::error::Chain;
use tokio::sync::watch;

pub use self::quorum::NoQuorum;
pub(crate) use self::roster::with_roster;
pub use self::roster::{Roster, is_rejoining};
use crate::handle::Handle;
pub use crate::integrity::is_unreadable;
pub use crate::machine::{Pace, Verifier};
use crate::options::StartError;
use crate::{history, identity};

impl Handle {
    /// Internal. Subscribes to the first damage that was found in this member's files.
    #[doc(hidden)]
    pub fn damage(&self) -> watch::Receiver<Option<String>> {
        self.node.snapshots.integrity.damage.subscribe()
    }

    /// Internal. Records damage. The member goes on, but no longer counts towards a healthy quorum.
    #[doc(hidden)]
    pub fn report_damage(&self, damage: String) {
        self.node.snapshots.integrity.report(damage);
    }

    /// Internal. A member that is short of disk space does not count towards a healthy quorum.
    #[doc(hidden)]
    pub fn set_short_of_space(&self, is_short: bool) {
        self.node.snapshots.integrity.is_short_of_space.store(is_short, Ordering::Relaxed);
    }

    /// Internal. The current roster; `None` while the member is joining or has no leader.
    #[doc(hidden)]
    pub fn roster(&self) -> Option<Roster> {
        let is_current = self.with_status(|status| status.leader.is_some() && !status.joining);
        is_current.then(|| Roster::of(&self.node))
    }

    /// Internal. Proves that the other members form a healthy quorum, and that one of them leads. A member whose log
    /// ends before `min_index` does not count.
    #[doc(hidden)]
    pub async fn prove_quorum(&self, min_index: u64) -> Result<(), NoQuorum> {
        let node = Arc::clone(&self.node);
        let known = node.membership().nodes().map(|(id, record)| (*id, record.clone())).collect();
        // In Raft's runtime, which drives the connections.
        let proof = self.runtime.spawn(async move { quorum::prove(&node.links, known, min_index).await });
        proof.await.unwrap_or(Err(NoQuorum::NoResponse))
    }

    /// Internal. Verifies identity, history, log entries and the current snapshot. Blocks.
    ///
    /// # Errors
    /// [`io::ErrorKind::InvalidData`] means damage. Any other error leaves that open.
    #[doc(hidden)]
    pub fn verify_files(&self, pace: &mut Pace<'_>) -> io::Result<()> {
        identity::read(&self.node.data_dir).map_err(|error| to_io(&error.into()))?;
        history::file::read(&self.node.data_dir).map_err(|error| to_io(&error))?;
        self.verify_log(pace)?;
        match self.node.snapshots.current() {
            Some(snapshot) => snapshot.verify(pace),
            None => Ok(()),
        }
    }

    /// Internal. Like [`Handle::verify_files`], for the log entries only.
    #[doc(hidden)]
    pub fn verify_log(&self, pace: &mut Pace<'_>) -> io::Result<()> {
        match self.node.open_log() {
            Some(log) => log.verify(pace),
            None => Err(io::ErrorKind::Interrupted.into()),
        }
    }
}

fn to_io(error: &StartError) -> io::Error {
    let kind = if error.is_damage() { io::ErrorKind::InvalidData } else { io::ErrorKind::Other };
    io::Error::new(kind, Chain(error).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_identity_and_history_are_damage() {
        let dir = tempfile::tempdir().expect("temporary directory");
        for name in ["identity", "history"] {
            // Nothing is mapped at address 0, so a read fails with EIO, as on a bad sector.
            std::os::unix::fs::symlink("/proc/self/mem", dir.path().join(name)).expect("link");
        }
        assert!(identity::read(dir.path()).is_err_and(|error| StartError::from(error).is_damage()));
        assert!(history::file::read(dir.path()).is_err_and(|error| error.is_damage()));
        assert!(!is_unreadable(&nix::errno::Errno::EACCES.into()));
    }
}
