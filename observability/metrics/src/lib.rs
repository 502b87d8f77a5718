//! Time series: how they are kept on disk, and how they are asked for in the language and by the interface of Prometheus.
//!
//! Flow: [`exposition`] text → [`tsdb`] → [`series::Source`] → [`promql`] → [`api`]. Nothing here knows Kubernetes or the network, and every call blocks.

pub mod api;
pub mod exposition;
mod pattern;
pub mod promql;
pub mod series;
pub mod tsdb;
