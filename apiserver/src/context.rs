//! [`Ctx`]: the shared state of one API server, built at startup.
//!
//! The endpoints and the controllers take it whole. The layers below take only the parts that they need.

use std::sync::Arc;

use pintle_store::Store;

use crate::aggregation::Aggregation;
use crate::hooks::Hooks;
use crate::registry::Registry;
use crate::storage::watch_cache::Cache;

#[doc(hidden)]
pub use crate::config::Config;

/// The state of one API server. Shared by all requests.
pub struct Ctx {
    pub config: Config,
    pub store: Store,
    pub cache: Arc<Cache>,
    pub registry: Registry,
    pub aggregation: Aggregation,
}

impl Ctx {
    pub fn hooks(&self) -> &Hooks {
        self.registry.hooks()
    }
}
