//! The configured order of authorizers: Node, RBAC, and any number of webhooks.
//!
//! [`config`] reads it from `--authorization-config` or `--authorization-mode`. A [`webhook`] receives a
//! SubjectAccessReview ([`review`]) if its [`conditions`] hold.

mod conditions;
mod config;
mod limits;
mod review;
#[cfg(test)]
mod tests;
mod webhook;

use std::sync::Arc;

use arc_swap::ArcSwap;
use pintle_base::task::Group;

use crate::config_file::{Reloader, Text};
pub use config::AuthorizationOptions;
pub(super) use review::AccessRequest;

pub(super) enum Link {
    Node,
    Rbac,
    Webhook(Box<webhook::Webhook>),
}

/// Internal. The authorizers of a server, in order. Clones see the same reloads.
#[doc(hidden)]
#[derive(Clone)]
pub struct Authorizers(Arc<ArcSwap<Vec<Link>>>);

impl Default for Authorizers {
    fn default() -> Self {
        Self::of(vec![Link::Node, Link::Rbac])
    }
}

impl Authorizers {
    /// Reads the settings, and reloads `authorization-config` in `group` when it changes.
    ///
    /// # Errors
    /// A message for the operator.
    pub fn start(options: &AuthorizationOptions, group: &Group) -> Result<Self, String> {
        let Some(path) = options.file()? else { return config::from_flags(options).map(Self::of) };
        let text = Text::read(path).map_err(|error| error.with_causes())?;
        let authorizers = Self::of(config::from_file(&text).map_err(|error| error.with_causes())?);

        let active = Arc::clone(&authorizers.0);
        group.spawn_until_stopped("authorization-config", async move {
            let mut file = Reloader::new(&text, "authorization configuration");
            loop {
                let text = file.changed().await;
                let applied = config::from_file(&text).map(|links| active.store(Arc::new(links)));
                file.taken(&text, applied);
            }
        });
        Ok(authorizers)
    }

    fn of(links: Vec<Link>) -> Self {
        Self(Arc::new(ArcSwap::from_pointee(links)))
    }

    pub(super) fn links(&self) -> Arc<Vec<Link>> {
        self.0.load_full()
    }
}
