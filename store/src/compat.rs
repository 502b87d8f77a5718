//! Names of earlier releases, kept so that code written against them compiles.

pub mod limits {
    use std::time::Duration;

    #[deprecated(note = "renamed to `CACHE_RECENT_CHANGES`")]
    pub const CACHE_TOLD: usize = crate::limits::CACHE_RECENT_CHANGES;
    #[deprecated(note = "renamed to `CACHE_RECENT_BYTES`")]
    pub const CACHE_TOLD_BYTES: usize = crate::limits::CACHE_RECENT_BYTES;
    #[deprecated(note = "renamed to `WATCH_RESPONSES_BYTES`")]
    pub const WATCH_ANSWERS_BYTES: usize = crate::limits::WATCH_RESPONSES_BYTES;
    #[deprecated(note = "renamed to `RESPONSES_BYTES`")]
    pub const ANSWERS_BYTES: usize = crate::limits::RESPONSES_BYTES;
    #[deprecated(note = "renamed to `RESPONSES_BYTES_PER_CONNECTION`")]
    pub const ANSWERS_BYTES_OF_ONE: usize = crate::limits::RESPONSES_BYTES_PER_CONNECTION;
    #[deprecated(note = "renamed to `SMALL_RESPONSE_BYTES`")]
    pub const ANSWER_SMALL: usize = crate::limits::SMALL_RESPONSE_BYTES;
    #[deprecated(note = "renamed to `RESPONSE_TIMEOUT`")]
    pub const ANSWER_STALL: Duration = crate::limits::RESPONSE_TIMEOUT;
    #[deprecated(note = "renamed to `RESPONSE_TIMEOUT_PER_MIB`")]
    pub const ANSWER_MEBIBYTE: Duration = crate::limits::RESPONSE_TIMEOUT_PER_MIB;
    #[deprecated(note = "renamed to `RESPONSE_IDLE_TIMEOUT`")]
    pub const ANSWER_IDLE: Duration = crate::limits::RESPONSE_IDLE_TIMEOUT;
    #[deprecated(note = "renamed to `RESPONSE_CHECK_INTERVAL`")]
    pub const ANSWER_LOOK: Duration = crate::limits::RESPONSE_CHECK_INTERVAL;
    #[deprecated(note = "renamed to `AUDIT_REPORT_INTERVAL`")]
    pub const AUDIT_TELL: Duration = crate::limits::AUDIT_REPORT_INTERVAL;
    #[deprecated(note = "renamed to `VERIFY_PROGRESS_ROWS`")]
    pub const VERIFY_TELL: u64 = crate::limits::VERIFY_PROGRESS_ROWS;
    #[deprecated(note = "renamed to `SLOW_LOG_LINES`")]
    pub const SLOW_TOLD: u32 = crate::limits::SLOW_LOG_LINES;
    #[deprecated(note = "renamed to `KEEP_ALIVE_TIMEOUT`")]
    pub const KEEP_ALIVE_ANSWER: Duration = crate::limits::KEEP_ALIVE_TIMEOUT;
    #[deprecated(note = "has no effect: a stream builds its next response only when the transport polls for it")]
    pub const STREAM_ANSWERS: usize = 16;
}

pub mod verify {
    #[deprecated(note = "renamed to `Progress`")]
    pub type Tell<'a> = crate::verify::Progress<'a>;
}
