//! The calls of a [`crate::Store`]: reads, leases, members, alarms, quotas, status, users and roles.

mod auth;
mod cluster;
mod import;
mod keep_alive;
mod lease;
mod lessor;
mod quota;
pub(crate) mod read;
mod renewal;
mod status;
mod stream;
mod top;
mod unapplied;

pub use self::status::StoreStatus;
