//! Renews the node's credentials: its certificate on schedule, and all of them when a key rotation requests it.
//!
//! The annotation on the Node only triggers renewal. The CA bundle comes from a server, so that permission to annotate
//! Nodes does not grant control over whom they trust.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::Group;
use pintle_client::{Connection, Key, SharedReflector};
use serde_json::json;
use tokio::sync::watch;

use crate::blocking;
use crate::join::rotation::{COMPLETED, REQUESTED};
use crate::join::{self, Identity, JoinError};
use crate::options::NodeOptions;
use crate::pods::Context;
use crate::pods::tokens::TokenError;

/// Debounce, because other nodes change often in a large cluster.
const SETTLE: Duration = Duration::from_millis(200);

#[derive(Debug, thiserror::Error)]
enum RenewalError {
    #[error(transparent)]
    Certificate(#[from] JoinError),
    #[error(transparent)]
    Token(#[from] TokenError),
    #[error("annotate the Node")]
    Report(#[from] kube::Error),
}

pub(super) struct Credentials {
    pub(super) options: Arc<NodeOptions>,
    pub(super) connection: Connection,
    pub(super) client: kube::Client,
    pub(super) nodes: SharedReflector<Node>,
    pub(super) pods: SharedReflector<Pod>,
    /// Set once the agent runs pods.
    pub(super) context: watch::Receiver<Option<Arc<Context>>>,
    pub(super) group: Group,
}

impl Credentials {
    /// Runs until dropped.
    pub(super) async fn run(self, mut identity: Identity) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
        let (mut pause, mut completed) = (Duration::ZERO, None);
        loop {
            let (options, client) = (Arc::clone(&self.options), self.client.clone());
            let scheduled = join::renew_periodically(
                options,
                identity.clone(),
                self.connection.clone(),
                client,
                self.group.clone(),
            );
            let requested = async {
                clock::sleep(pause).await;
                self.next_request(completed.as_ref()).await
            };
            let Some((request, context)) = (tokio::select! {
                () = scheduled => None,
                request = requested => request,
            }) else {
                return;
            };
            match Box::pin(self.renew(&request, &mut identity, &context)).await {
                Ok(()) => {
                    tracing::info!("credentials renewed for a key rotation");
                    backoff.reset();
                    (pause, completed) = (Duration::ZERO, Some(request));
                }
                Err(error) => {
                    tracing::warn!(error = %Chain(&error), "credentials not renewed for a key rotation, will retry");
                    pause = backoff.next_delay();
                }
            }
        }
    }

    /// `completed` is the last request, whose completion the cached Node may not show yet.
    async fn next_request(&self, completed: Option<&String>) -> Option<(String, Arc<Context>)> {
        let context = self.context.clone().wait_for(Option::is_some).await.ok()?.clone()?;
        let (mut changes, key) = (self.nodes.changes(), Key::cluster(self.options.node_name.clone()));
        loop {
            let node = self.nodes.get(&key);
            let annotation = |name: &str| node.as_ref()?.metadata.annotations.as_ref()?.get(name);
            let request =
                annotation(REQUESTED).filter(|it| Some(*it) != annotation(COMPLETED) && Some(*it) != completed);
            if let Some(request) = request {
                return Some((request.clone(), context));
            }
            changes.changed().await;
            clock::sleep(SETTLE).await;
        }
    }

    async fn renew(&self, request: &str, identity: &mut Identity, context: &Context) -> Result<(), RenewalError> {
        let data_dir = self.options.data_dir.clone();
        // A scheduled renewal has stored what it obtained.
        let stored = blocking::run(move || Identity::load(&data_dir)).await?.unwrap_or_else(|| identity.clone());
        let current = join::rotation::follow_ca(&self.options, &stored, &self.client).await?;
        // A new connection ends all exec and log streams.
        if !current.is_same(identity) {
            self.connection.set_tls(current.client_config()?).await;
            *identity = current;
        }
        context.renew_tokens(&self.pods.list()).await?;
        let patch = Patch::Merge(json!({"metadata": {"annotations": {COMPLETED: request}}}));
        Api::<Node>::all(self.client.clone()).patch(&self.options.node_name, &PatchParams::default(), &patch).await?;
        Ok(())
    }
}
