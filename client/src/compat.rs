//! Names of earlier releases, kept so that code written against them compiles.

pub mod limits {
    use std::time::Duration;

    #[deprecated(note = "renamed to `TIMEOUT_FACTOR_MAX`")]
    pub const PATIENCE_MAX: u32 = crate::limits::TIMEOUT_FACTOR_MAX;

    #[deprecated(note = "renamed to `STABLE_CONNECTION`")]
    pub const PATIENCE_PROVEN: Duration = crate::limits::STABLE_CONNECTION;
}

pub mod root {
    pub use pintle_rules::{claims, gateways, placement, policies, selector};
}
