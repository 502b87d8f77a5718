//! How a machine reaches the cluster: a server through its own store, an agent through its connection to a server.

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use http::Method;
use pintle_base::clock;
use pintle_client::Key;
use pintle_cluster::parts::Parts;
use pintle_cluster::upgrade::rollout;
use pintle_cluster::upgrade::rollout::limits::REQUEST_TIMEOUT;
use pintle_cluster::upgrade::rollout::wire::{self, Order, Report};
use pintle_common::admin_api;
use pintle_diagnose::Refusal;
use pintle_node::AgentLink;
use serde_json::Value;

use super::{limits, units};
use crate::VERSION;

#[derive(Clone)]
pub(super) enum Link {
    Server(Box<Parts>),
    Agent(Box<AgentLink>),
}

impl Link {
    pub(super) fn unit(&self) -> &'static str {
        match self {
            Self::Server(_) => units::SERVER,
            Self::Agent(_) => units::AGENT,
        }
    }

    /// Sends `report`, and returns the machine's order.
    pub(super) async fn exchange(&self, report: Option<Report>) -> Result<Option<Order>> {
        match self {
            Self::Server(parts) => {
                let machine = wire::server_machine(&parts.settings.me.name);
                rollout::exchange(parts, &machine, report).await.map_err(|status| anyhow!(status.message))
            }
            Self::Agent(agent) => {
                let path = format!("{}{}", admin_api::ROOT, wire::ORDERS);
                let order = request(agent, Method::POST, path, serde_json::to_vec(&report)?).await?;
                serde_json::from_slice(&order).context("decode the order")
            }
        }
    }

    pub(super) async fn chunk(&self, digest: &str, offset: u64) -> Result<Bytes> {
        let chunk = match self {
            Self::Server(parts) => rollout::chunk(parts, digest, offset).await.map_err(|it| anyhow!(it.message))?,
            Self::Agent(agent) => {
                let path = format!("{}{}/{digest}-{offset}", admin_api::ROOT, wire::PACKAGES);
                request(agent, Method::GET, path, Vec::new()).await?
            }
        };
        ensure!(!chunk.is_empty(), "the servers' package ends early");
        Ok(chunk)
    }

    /// Returns a value other than `known` as soon as the order may have changed. Empty if there has never been one.
    pub(super) async fn next_trigger(&self, known: Option<&str>) -> Result<String> {
        match self {
            Self::Server(parts) => {
                let revision = rollout::next_revision(parts, known.and_then(|known| known.parse().ok())).await;
                revision.map(|revision| revision.to_string()).map_err(|status| anyhow!(status.message))
            }
            Self::Agent(agent) => {
                let mut changes = agent.nodes.changes();
                let key = Key::cluster(agent.node_name.clone());
                loop {
                    let node = agent.nodes.get(&key);
                    let trigger = node.and_then(|node| node.metadata.annotations.as_ref()?.get(wire::TRIGGER).cloned());
                    let trigger = trigger.unwrap_or_default();
                    if Some(trigger.as_str()) != known {
                        return Ok(trigger);
                    }
                    changes.changed().await;
                    clock::sleep(limits::NODE_SETTLE).await;
                }
            }
        }
    }

    /// Why the machine must not restart its services now.
    pub(super) async fn restart_risk(&self) -> Option<String> {
        match self {
            Self::Server(parts) => rollout::restart_risk(parts).await,
            Self::Agent(_) => None,
        }
    }

    /// Like [`Self::restart_risk`], but only for a server that is part of a quorum. Any other has none to lose.
    pub(super) async fn risk_to_quorum(&self) -> Option<String> {
        let Self::Server(parts) = self else { return None };
        parts.store.read_barrier().await.ok()?;
        rollout::restart_risk(parts).await
    }

    /// Fails unless this process does its job in the cluster.
    pub(super) async fn check_ready(&self) -> Result<()> {
        // A build that cannot get orders could not be replaced by this command.
        self.exchange(None).await?;
        match self {
            Self::Server(parts) => rollout::check_ready(parts).await,
            Self::Agent(agent) => check_agent(agent).await,
        }
    }
}

async fn check_agent(agent: &AgentLink) -> Result<()> {
    if let Some(problem) = agent.problem() {
        bail!(problem);
    }
    ensure!(!pintle_node::dataplane::is_awaited(), "its process for Ingress and DNS does not serve yet");

    // The cached Node may be from the checkpoint.
    let node = request(agent, Method::GET, format!("/api/v1/nodes/{}", agent.node_name), Vec::new()).await?;
    let node: Value = serde_json::from_slice(&node).context("decode the Node")?;
    let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str().and_then(pintle_api::node_agent::version);
    let has_reported = version.is_some_and(|version| wire::is_same_version(version, VERSION));
    ensure!(has_reported, "it has not reported its Node's status");
    match crate::install::client::NodeReady::of(&node).problem {
        Some(problem) => bail!("its Node is not Ready: {problem}"),
        None => Ok(()),
    }
}

async fn request(agent: &AgentLink, method: Method, path: String, body: Vec<u8>) -> Result<Bytes> {
    let request = http::Request::builder().method(method).uri(path).body(body.into())?;
    let exchange = async {
        let response = agent.client.send(request).await?;
        let code = response.status();
        let body = response.into_body().collect_bytes().await?;
        ensure!(code.is_success(), Refusal::of(code.as_u16(), &body).message);
        Ok(body)
    };
    clock::timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|_| Err(anyhow!("the server does not respond")))
}
