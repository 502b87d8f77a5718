//! The configuration of backups, the flags that locate them, and `pintle backup`. [`pintle_cluster::backup`] takes them.

pub(crate) mod command;
mod config;
mod list;
pub(crate) mod scratch;
pub(crate) mod source;
mod verify;

pub(crate) use config::{BackupConfig, local_target, owner, settings, verification, volume_retention};
