//! Proves that backups can be restored.
//!
//! [`trial`] restores into a temporary directory, where [`objects`] decrypts and decodes everything with the [`keys`]
//! of all bundles. A server's [`service`] has a [`child`] process do that when [`plan`] says so, and its [`monitor`] feeds
//! `pintle status` and the alerts.

pub mod child;
pub mod keys;
mod limits;
pub mod monitor;
pub mod objects;
pub mod plan;
pub mod service;
pub mod trial;
