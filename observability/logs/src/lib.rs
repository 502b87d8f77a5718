//! Lines of logs: how they are collected on a machine, kept on a server, and asked for in the language and by the interface of Loki.
//!
//! Flow: files of containers → [`follow`] → [`spool`] → [`batch`]es over the network → [`archive`] → [`search::Source`] → [`logql`] → [`api`].
//! Nothing here knows the API of Kubernetes or the network, and every call blocks.

pub mod api;
pub mod archive;
pub mod batch;
pub mod follow;
pub mod logql;
pub mod search;
pub mod spool;
