//! Gives the label `node-role.kubernetes.io/control-plane` to the Nodes that run on servers.
//!
//! NodeRestriction refuses that label from a node, so each server labels its own: the Node with its name and its
//! machine's boot ID. A joining node can copy both, so the proof is that Node's certificate on the server's own disk.
//!
//! Invariants: a label that an administrator has set or removed stays that way; no label is set while it would
//! contradict the required node affinity of a DaemonSet, or of a pod on the node.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::object::reference;
use pintle_client::pod_view::PodView;
use pintle_client::{Recorder, Reflectors};
use pintle_cluster::blocking::blocking;
use pintle_cluster::parts::Parts;
use pintle_controllers::control_plane::{LABEL, MARKER, displaced_workload};
use pintle_node::join::Identity;
use serde_json::json;

use crate::agent::AgentConfig;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
const INTERVAL: Duration = Duration::from_secs(5);
/// The further wait while the label is withheld, because each attempt reads files and looks at all pods.
const WITHHELD_DELAY: Duration = Duration::from_secs(55);

/// Runs until dropped. `agent_config` is where the agent of this machine, if any, has its configuration.
pub(super) async fn run(
    parts: Parts,
    agent_config: PathBuf,
    reflectors: Reflectors,
    client: kube::Client,
    recorder: Recorder,
) {
    let boot_id = tokio::fs::read_to_string(BOOT_ID).await.unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the boot ID, so this server's Node gets no control-plane label");
        String::new()
    });
    let nodes = reflectors.of::<Node>();
    let pods = reflectors.of::<PodView>();
    let daemon_sets = reflectors.of::<DaemonSet>();
    pods.ready().await;
    daemon_sets.ready().await;

    loop {
        clock::sleep(INTERVAL).await;
        let server = Server::observe(&parts, boot_id.trim());
        let mut is_withheld = false;
        for node in nodes.list() {
            let Some(change) = server.plan(&node) else { continue };
            if change == Change::Add {
                let obstacle = match verify_local_agent(&parts, agent_config.clone(), node.name_any()).await {
                    Ok(()) => displaced_workload(&node, &daemon_sets.list(), &pods.list())
                        .map(|workload| format!("the node affinity of {workload} excludes it")),
                    Err(error) => Some(format!("the server cannot verify that this is its own node: {error:#}")),
                };
                if let Some(obstacle) = obstacle {
                    let message = format!("The label {LABEL} is not set: {obstacle}");
                    recorder.warning(reference(node.as_ref()), "ControlPlaneLabelWithheld", message);
                    is_withheld = true;
                    continue;
                }
            }
            apply(&client, &recorder, &node, change).await;
        }
        if is_withheld {
            clock::sleep(WITHHELD_DELAY).await;
        }
    }
}

async fn verify_local_agent(parts: &Parts, agent_config: PathBuf, node: String) -> Result<()> {
    let ca_bundle = parts.identity.authority().certificate.clone();
    blocking(move || check_agent_certificate(&agent_config, &node, &ca_bundle)).await
}

/// Succeeds if the agent of this machine has joined this cluster as `node`. Its configured name would prove less,
/// because another machine may have taken that name first. Blocks.
fn check_agent_certificate(agent_config: &Path, node: &str, ca_bundle: &str) -> Result<()> {
    // A parser's message may quote the join token, which must not get into an Event.
    let unreadable = || format!("{} is unreadable or invalid", agent_config.display());
    let config = if agent_config.try_exists().with_context(unreadable)? {
        AgentConfig::read(agent_config).ok().with_context(unreadable)?
    } else {
        AgentConfig::default()
    };

    let directory = config.data_dir.display();
    let identity = Identity::load(&config.data_dir)?.with_context(|| format!("{directory} has no node certificate"))?;
    let user = identity.user()?;
    ensure!(user.strip_prefix("system:node:") == Some(node), "the certificate in {directory} is for {user}");
    ensure!(identity.shares_ca_with(ca_bundle.as_bytes()), "the certificate in {directory} is for another cluster");
    Ok(())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    Add,
    Remove,
}

/// What this server knows. Names are in lower case, like those of Nodes.
struct Server {
    name: String,
    boot_id: String,
    members: BTreeSet<String>,
    is_leader: bool,
    /// Whether all servers run one version. An upgrade that is abandoned halfway should leave no label.
    is_upgraded: bool,
}

impl Server {
    fn observe(parts: &Parts, boot_id: &str) -> Self {
        let me = &parts.settings.me;
        let view = parts.shared.view();
        let members = parts.raft.members();
        let has_my_version = |id: u64| view.servers.get(&id).is_some_and(|it| it.version == parts.settings.version);
        Self {
            name: me.name.to_lowercase(),
            boot_id: boot_id.to_owned(),
            members: members.iter().map(|member| member.peer.name.to_lowercase()).collect(),
            is_leader: parts.raft.status().leader == Some(me.id),
            is_upgraded: members.iter().all(|member| has_my_version(member.peer.id)),
        }
    }

    fn plan(&self, node: &Node) -> Option<Change> {
        let name = node.metadata.name.as_deref()?;
        let has_label = node.labels().contains_key(LABEL);
        let has_marker = node.annotations().contains_key(MARKER);
        if !self.members.contains(name) {
            // A follower may not know a new member yet.
            return (self.is_leader && has_label && has_marker).then_some(Change::Remove);
        }

        let boot_id = &node.status.as_ref()?.node_info.as_ref()?.boot_id;
        let is_mine = name == self.name && !boot_id.is_empty() && *boot_id == self.boot_id;
        (is_mine && self.is_upgraded && !has_label && !has_marker).then_some(Change::Add)
    }
}

async fn apply(client: &kube::Client, recorder: &Recorder, node: &Node, change: Change) {
    let (value, reason, message) = match change {
        Change::Add => (Some(""), "ControlPlaneLabelSet", format!("Set the label {LABEL}: the node is a server")),
        Change::Remove => (None, "ControlPlaneLabelRemoved", format!("Removed the label {LABEL}: the server has left")),
    };
    let patch = json!({"metadata": {
        "resourceVersion": node.metadata.resource_version,
        "labels": {LABEL: value},
        "annotations": {MARKER: value},
    }});

    let name = node.name_any();
    let stored: Api<Node> = Api::all(client.clone());
    match stored.patch(&name, &PatchParams::default(), &Patch::Merge(patch)).await {
        Ok(_) => recorder.normal(reference(node), reason, message),
        // The cache was stale; the next round decides again.
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => (),
        Err(error) => {
            tracing::warn!(error = %Chain(&error), node = name, "control-plane label not changed, will retry")
        }
    }
}

#[cfg(test)]
mod tests {
    use pintle_common::pki::{Authority, Subject};

    use super::*;

    fn server() -> Server {
        let members = ["a", "b"].map(str::to_owned).into();
        Server { name: "a".into(), boot_id: "here".into(), members, is_leader: true, is_upgraded: true }
    }

    fn node(name: &str, boot_id: &str, keys: &[&str]) -> Node {
        let mut node = Node::default();
        node.metadata.name = Some(name.to_owned());
        node.status.get_or_insert_default().node_info.get_or_insert_default().boot_id = boot_id.to_owned();
        for &key in keys {
            let map = if key == LABEL { node.labels_mut() } else { node.annotations_mut() };
            map.insert(key.to_owned(), String::new());
        }
        node
    }

    #[test]
    fn server_labels_only_the_node_on_its_machine() {
        assert_eq!(server().plan(&node("a", "here", &[])), Some(Change::Add));
        assert_eq!(server().plan(&node("a", "elsewhere", &[])), None);
        assert_eq!(server().plan(&node("b", "here", &[])), None);
        assert_eq!(server().plan(&node("worker", "here", &[MARKER])), None);
        assert_eq!(Server { boot_id: String::new(), ..server() }.plan(&node("a", "", &[])), None);
    }

    #[test]
    fn local_agent_must_have_joined_this_cluster_as_the_node() {
        let directory = tempfile::tempdir().expect("tempdir");
        let directory = directory.path();
        let own = Authority::load_or_create(&directory.join("own"), "own").expect("a CA");
        let foreign = Authority::load_or_create(&directory.join("foreign"), "foreign").expect("a CA");
        let config = directory.join("agent.yaml");
        std::fs::write(&config, json!({"name": "a", "data-dir": directory}).to_string()).expect("write");
        let check = || check_agent_certificate(&config, "a", &own.certificate);
        check().expect_err("the agent has not joined");

        for (ca, name, want) in [(&own, "b", false), (&foreign, "a", false), (&own, "a", true)] {
            let user = format!("system:node:{name}");
            let leaf = ca.issue(&Subject { common_name: &user, organizations: &[], names: &[] }).expect("issued");
            let identity = Identity::new(ca.certificate.clone().into(), leaf.certificate.into(), leaf.key);
            identity.store(directory).expect("stored");
            assert_eq!(check().is_ok(), want, "{name}");
        }
    }

    #[test]
    fn label_waits_for_the_end_of_a_rolling_upgrade() {
        assert_eq!(Server { is_upgraded: false, ..server() }.plan(&node("a", "here", &[])), None);
    }

    #[test]
    fn label_set_or_removed_by_hand_stays_that_way() {
        assert_eq!(server().plan(&node("a", "here", &[LABEL])), None);
        assert_eq!(server().plan(&node("a", "here", &[MARKER])), None);
        assert_eq!(server().plan(&node("worker", "elsewhere", &[LABEL])), None);
    }

    #[test]
    fn leader_removes_the_label_of_a_former_server() {
        let former = node("c", "elsewhere", &[LABEL, MARKER]);
        assert_eq!(server().plan(&former), Some(Change::Remove));
        assert_eq!(Server { is_leader: false, ..server() }.plan(&former), None);
        assert_eq!(server().plan(&node("b", "elsewhere", &[LABEL, MARKER])), None);
    }
}
