//! The components of a running server that the drivers use.

use std::sync::Arc;

use pintle_apiserver::endpoints::edge::ClientCertificates;
use pintle_apiserver::storage::encryption::Encryption;
use pintle_raft as raft;
use pintle_store::Store;

use crate::backup::Backups;
use crate::health::{self, Monitor};
use crate::identity::Identity;
use crate::settings::Settings;
use crate::shared::Shared;

/// The components that the tasks and routes of a running server share.
#[derive(Clone)]
pub struct Parts {
    pub settings: Arc<Settings>,
    pub identity: Identity,
    pub store: Store,
    pub raft: raft::Handle,
    pub health: Monitor,
    pub shared: Arc<Shared>,
    pub backups: Arc<Backups>,
    pub encryption: Encryption,
    pub clients: ClientCertificates,
}

impl Parts {
    /// Internal. The damage that the server `name` reports, in a few words. A witness reports it, too.
    #[doc(hidden)]
    pub async fn reported_damage(&self, name: &str) -> Option<String> {
        let member = self.raft.members().into_iter().find(|member| member.peer.name == name)?;
        let https = self.identity.https().ok()?;
        health::reported_damage(&https, name, &member.peer.client_addr).await
    }
}
