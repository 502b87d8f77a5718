//! Names of earlier releases, kept so that code written against them compiles.

use crate::{Handle, StopReason};

/// Why this member's Raft has stopped. Except after [`Fatal::Shutdown`] the process must end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// Requested by [`Handle::shutdown`].
    #[error("raft was shut down")]
    Shutdown,
    #[error("write the raft log: {0}")]
    Log(String),
    #[error("apply to the state machine: {0}")]
    Machine(String),
    /// Any other reason.
    #[error("raft core: {0}")]
    Core(String),
}

impl Fatal {
    fn of(reason: StopReason) -> Self {
        match reason {
            StopReason::Shutdown => Self::Shutdown,
            StopReason::Log(text) => Self::Log(text),
            StopReason::Machine(text) => Self::Machine(text),
            StopReason::Core(text) | StopReason::Refused(text) => Self::Core(text),
        }
    }
}

impl Handle {
    /// Waits until this member's Raft has stopped, and says why. Except after a shutdown the process must end.
    #[doc(hidden)]
    pub async fn stopped(&self) -> Fatal {
        Fatal::of(self.stop_reason().await)
    }
}

pub mod limits {
    use std::time::Duration;

    #[deprecated(note = "renamed to `CONFIRM_HEDGE_MIN`")]
    pub const CONFIRM_PATIENCE: Duration = crate::limits::CONFIRM_HEDGE_MIN;

    #[deprecated(note = "renamed to `CONFIRM_HEDGE_MAX`")]
    pub const CONFIRM_PATIENCE_MOST: Duration = crate::limits::CONFIRM_HEDGE_MAX;

    #[deprecated(note = "renamed to `DEPOSED_LEADER_TIMEOUT`")]
    pub const LAST_ANSWER: Duration = crate::limits::DEPOSED_LEADER_TIMEOUT;

    #[deprecated(note = "renamed to `REQUESTS_IN_FLIGHT`")]
    pub const ASKS_UNDER_WAY: usize = crate::limits::REQUESTS_IN_FLIGHT;

    #[deprecated(note = "renamed to `ENTRIES_IN_FLIGHT`")]
    pub const ENTRIES_UNDER_WAY: usize = crate::limits::ENTRIES_IN_FLIGHT;

    #[deprecated(note = "renamed to `ALIVE_WINDOW`")]
    pub const ANSWERED: Duration = crate::limits::ALIVE_WINDOW;

    #[deprecated(note = "renamed to `PURGE_INTERVAL`")]
    pub const CUT_TICK: Duration = crate::limits::PURGE_INTERVAL;

    #[deprecated(note = "an append stream has no limit")]
    pub const STREAM_REQUESTS: usize = 4096;

    #[deprecated(note = "an append stream has no limit")]
    pub const STREAM_AGE: Duration = Duration::from_secs(2);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_fatal_keeps_its_variants_and_messages() {
        let text = || "why".to_owned();
        for reason in
            [StopReason::Shutdown, StopReason::Log(text()), StopReason::Machine(text()), StopReason::Core(text())]
        {
            assert_eq!(Fatal::of(reason.clone()).to_string(), reason.to_string());
        }
        assert_eq!(Fatal::of(StopReason::Refused(text())), Fatal::Core(text()));
    }
}
