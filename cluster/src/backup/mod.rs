//! Backups of a Kubernetes cluster or a standalone store. `pintle-backup` has the file format and the targets; this
//! module decides what goes in, and when.
//!
//! A server writes three kinds of file: backups (`saving`), segments of the changes in between (`shipper`, with the pure
//! `recorder`), and records of its keys (`keys`). `uploads` copies them to the bucket, and `pruning` deletes them as
//! [`plan`] says. [`copies`] finds the files of all servers, and the [`catalogue`] tells what they can restore.

pub mod catalogue;
mod clock;
pub mod copies;
pub mod file;
pub mod keys;
pub mod listing;
pub mod name;
mod owner;
mod peers;
pub mod plan;
mod pruning;
pub(crate) mod recorder;
mod repair;
pub mod restorable;
mod saving;
mod service;
mod settings;
mod sharing;
mod shipper;
mod sink;
mod tasks;
pub(crate) mod uploads;

pub use owner::{Owner, SYSTEM_NAMESPACE};
pub use saving::before_upgrade;
pub use service::{Backups, Job};
pub use settings::Settings;
