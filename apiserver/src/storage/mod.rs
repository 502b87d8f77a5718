//! Objects in the store.
//!
//! A write is one [`transaction`] on a key from [`keys`], with [`encryption`] at rest. Reads come from the
//! [`watch_cache`], which authentication, authorization and admission see through the [`lister`].

pub mod encryption;
pub mod keys;
pub(crate) mod lister;
pub(crate) mod transaction;
pub mod watch_cache;
