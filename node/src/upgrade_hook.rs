//! Lends an agent's connection to the process around it, which follows the orders of `pintle upgrade apply`.

use std::fmt;

use k8s_openapi::api::core::v1::Node;
use pintle_client::SharedReflector;
use tokio::sync::watch;

use crate::readiness::Readiness;

/// Internal. Gets an [`AgentLink`] once the agent has started its tasks. Clones share it.
#[derive(Clone, Default)]
pub struct UpgradeHook(watch::Sender<Option<AgentLink>>);

/// Internal. A running agent's view of the cluster, and of itself.
#[derive(Clone)]
pub struct AgentLink {
    pub node_name: String,
    pub client: kube::Client,
    pub nodes: SharedReflector<Node>,
    readiness: Readiness,
}

impl UpgradeHook {
    pub(crate) fn publish(
        &self,
        name: &str,
        client: &kube::Client,
        nodes: &SharedReflector<Node>,
        readiness: &Readiness,
    ) {
        self.0.send_replace(Some(AgentLink {
            node_name: name.to_owned(),
            client: client.clone(),
            nodes: nodes.clone(),
            readiness: readiness.clone(),
        }));
    }

    /// Waits for the agent.
    pub async fn link(&self) -> Option<AgentLink> {
        self.0.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }
}

impl fmt::Debug for UpgradeHook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UpgradeHook")
    }
}

impl AgentLink {
    /// Why this agent does not do its job yet. Its Node may still be Ready from the agent before.
    pub fn problem(&self) -> Option<String> {
        let starting = self.readiness.starting().borrow().first().copied();
        let problem = self.readiness.problems().into_iter().next();
        problem.or_else(|| starting.map(|component| format!("{component} is still starting")))
    }
}
