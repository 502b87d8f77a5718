//! Backups of a Kubernetes cluster or a standalone store. `pintle-backup` has the file format and the targets; this
//! module decides what goes in, and when.
//!
//! `service` takes backups and uploads them, and `shipper` records the changes in between. Both follow [`plan`],
//! and `tasks` starts them.

pub mod file;
pub mod listing;
mod owner;
pub mod plan;
mod service;
mod settings;
mod shipper;
mod tasks;

pub use owner::{Owner, SYSTEM_NAMESPACE};
pub use service::{Backups, before_upgrade};
pub use settings::Settings;
