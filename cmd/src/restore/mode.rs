//! The kinds of whole restores, and the flags that choose one.

/// What becomes of the cluster that the data comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The restored cluster replaces it, with its keys, address and backup targets.
    Takeover,
    /// The same, except that its keys are lost.
    NewKeys,
    /// It goes on, and the restored copy touches nothing outside itself.
    Rehearsal,
    /// It is no pintle cluster.
    Import,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Intent {
    pub(super) mode: Mode,
    /// The operator vouches for the old servers of which the probes cannot tell whether they run.
    pub(super) assumes_stopped: bool,
    /// The operator accepts objects whose encryption key is lost.
    pub(super) allows_undecryptable: bool,
}

impl Intent {
    /// `pintle import` has no flag with which to resolve a doubt.
    pub(super) const IMPORT: Self = Self { mode: Mode::Import, assumes_stopped: true, allows_undecryptable: false };
}

#[derive(clap::Args)]
pub(super) struct ModeArgs {
    /// Restore a copy beside the running cluster: it gets its own keys, and touches nothing outside itself
    #[arg(long, conflicts_with_all = ["namespace", "config", "new_keys", "assume_stopped"])]
    rehearsal: bool,
    /// Restore a data directory or plain snapshot whose keys are lost; everything must join again
    #[arg(long, conflicts_with = "namespace")]
    new_keys: bool,
    /// Treat old servers that are stuck or unreachable as stopped, without waiting for new backup files of theirs
    #[arg(long, conflicts_with = "namespace")]
    assume_stopped: bool,
}

impl ModeArgs {
    pub(super) fn intent(&self) -> Intent {
        let mode = if self.rehearsal {
            Mode::Rehearsal
        } else if self.new_keys {
            Mode::NewKeys
        } else {
            Mode::Takeover
        };
        Intent { mode, assumes_stopped: self.assume_stopped, allows_undecryptable: false }
    }
}
