//! The calls of a [`crate::Store`]: reads, leases, members, alarms, quotas, status, users and roles.

mod auth;
mod cluster;
mod import;
mod lease;
mod lessor;
mod quota;
pub(crate) mod read;
mod renewal;
mod status;
mod stream;
mod top;

pub use self::status::StoreStatus;
