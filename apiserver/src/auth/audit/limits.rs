//! The limits of retained audit events (I11).

use std::time::Duration;

/// The bytes of events that one tenant may add to the main archive at once: about 10,000 events.
pub(super) const BUDGET_BYTES: u64 = 8 << 20;
/// The rate at which that budget refills. Two weeks of it are less than the default archive, even uncompressed.
pub(super) const BUDGET_BYTES_PER_SECOND: u64 = 256;
/// The tenants that have a budget of their own. Further ones share one.
pub(super) const BUDGETS: usize = 10_000;
/// The interval at which a tenant that exceeds its budget is reported, and at which full budgets are forgotten.
pub(super) const BUDGET_NOTICE: Duration = Duration::from_secs(600);
/// The length of each text in an event that would otherwise be too large to retain.
pub(super) const CLIPPED_TEXT_BYTES: usize = 512;
/// The annotations, groups and source addresses of such an event.
pub(super) const CLIPPED_ITEMS: usize = 8;
