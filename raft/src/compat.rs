//! Names of earlier releases, kept so that code written against them compiles.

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
}
