//! Proves that backups can be restored.
//!
//! [`objects`] decrypts and decodes the objects of a snapshot, with the [`keys`] of all bundles.

pub mod keys;
pub mod objects;
