//! Reads the API with the credentials that an installed machine has: the cluster's CA, or its node's certificate.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_client::Connection;
use pintle_client::remote::{self, tls};
use pintle_cluster::health::CheckedStatus;
use pintle_common::admin_api;
use pintle_common::pki::{Authority, Subject};
use pintle_node::join::{self, Identity};
use serde_json::Value;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A client that fails over between the given servers.
pub(super) struct Client(kube::Client);

impl Client {
    pub(super) fn administrator(authority: &Authority, servers: &[String], group: &Group) -> Result<Self> {
        let subject = Subject { common_name: "pintle-admin", organizations: &["system:masters"], names: &[] };
        let leaf = authority.issue(&subject)?;
        let identity = (leaf.certificate.as_bytes(), leaf.key.as_bytes());
        Self::connect(tls::client_config(authority.certificate.as_bytes(), Some(identity))?, servers, group)
    }

    pub(super) fn node(identity: &Identity, servers: &[String], group: &Group) -> Result<Self> {
        Self::connect(identity.client_config()?, servers, group)
    }

    fn connect(tls: Arc<rustls::ClientConfig>, servers: &[String], group: &Group) -> Result<Self> {
        let connection = Connection::start(remote::Options::new(join::endpoints(servers)?, tls), group)?;
        Ok(Self(connection.kube_client()))
    }

    /// The body of a successful `GET path`; `None` for 404.
    pub(super) async fn text(&self, path: &str) -> Result<Option<String>> {
        let request = http::Request::get(path).body(Vec::new()).context("build request")?;
        match clock::timeout(REQUEST_TIMEOUT, self.0.request_text(request)).await {
            Ok(Ok(text)) => Ok(Some(text)),
            Ok(Err(kube::Error::Api(status))) if status.code == 404 => Ok(None),
            Ok(Err(kube::Error::Api(status))) => Err(anyhow!("HTTP {}: {}", status.code, status.message.trim())),
            Ok(Err(error)) => Err(anyhow!("{}", anyhow::Error::new(error).root_cause())),
            Err(_) => Err(anyhow!("no response within {REQUEST_TIMEOUT:?}")),
        }
    }

    pub(super) async fn cluster(&self) -> Result<CheckedStatus> {
        let status = self.object(admin_api::ROOT).await?.context("the server has an older version")?;
        serde_json::from_value(status).context("decode the cluster's status")
    }

    pub(super) async fn object(&self, path: &str) -> Result<Option<Value>> {
        let text = self.text(path).await?;
        text.map(|text| serde_json::from_str(&text).with_context(|| format!("decode {path}"))).transpose()
    }
}

/// The Ready condition of a Node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NodeReady {
    /// Why the node is not Ready; `None` if it is.
    pub(super) problem: Option<String>,
    pub(super) heartbeat: Option<jiff::Timestamp>,
}

impl NodeReady {
    pub(super) fn of(node: &Value) -> Self {
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        let ready = conditions.find(|condition| condition["type"] == "Ready").unwrap_or(&Value::Null);
        let message = ready["message"].as_str().unwrap_or("it has not reported its status yet");
        Self {
            // Nodes write this text, and it is shown on an administrator's terminal.
            problem: (ready["status"] != "True").then(|| pintle_common::output::plain(message)),
            heartbeat: ready["lastHeartbeatTime"].as_str().and_then(|time| time.parse().ok()),
        }
    }
}
