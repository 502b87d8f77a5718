//! Backups of a Kubernetes cluster or a standalone store. `pintle-backup` has the file format and the targets; this
//! module decides what goes in.
//!
//! On a server, [`service`] takes backups and uploads them, and [`shipper`] records the changes in between. [`history`]
//! reads both back, for `pintle restore`. [`command`] is `pintle backup`.

pub(crate) mod command;
mod config;
pub(crate) mod file;
pub(crate) mod history;
mod owner;
mod service;
mod shipper;
pub(crate) mod source;

pub(crate) use config::{BackupConfig, Plan};
pub(crate) use owner::Owner;
pub(crate) use service::{Backups, before_upgrade};

/// The key by which the data of a Kubernetes cluster is told from that of a store alone.
pub(crate) const SYSTEM_NAMESPACE: &[u8] = b"/registry/namespaces/kube-system";

/// Runs file work off the runtime's threads.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
