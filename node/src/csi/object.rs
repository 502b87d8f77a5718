//! Publishes this node's CSI drivers in its CSINode, and in an annotation and topology labels of its Node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSINode, CSINodeDriver, CSINodeSpec, VolumeNodeResources};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Api;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::{Key, SharedReflector};
use serde_json::json;

use super::Drivers;
use super::driver::NodeInfo;

const NODE_IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// Keeps both objects up to date until the agent stops.
pub async fn run(drivers: Arc<Drivers>, client: kube::Client, nodes: SharedReflector<Node>) {
    let (mut node_infos, mut changes) = (drivers.node_infos.subscribe(), nodes.changes());
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
    let mut last = None;
    loop {
        let sockets = node_infos.borrow_and_update().clone();
        let node = nodes.get(&Key::cluster(drivers.node_name.clone()));
        let uid = node.as_ref().and_then(|node| node.metadata.uid.clone());
        if let (Some(node), Some(uid)) = (node, uid) {
            let wanted = (uid, sockets);
            if last.as_ref() != Some(&wanted) {
                if let Err(error) = write(&client, &node, &wanted.1).await {
                    tracing::warn!(error = %Chain(&error), "cannot publish this node's CSI drivers, will retry");
                    clock::sleep(backoff.next_delay()).await;
                    continue;
                }
                last = Some(wanted);
                backoff.reset();
            }
        }
        tokio::select! {
            changed = node_infos.changed() => if changed.is_err() { return },
            () = changes.changed() => (),
        }
    }
}

async fn write(client: &kube::Client, node: &Node, node_infos: &BTreeMap<String, NodeInfo>) -> Result<(), kube::Error> {
    let name = node.metadata.name.clone().unwrap_or_default();
    let (nodes, objects): (Api<Node>, Api<CSINode>) = (Api::all(client.clone()), Api::all(client.clone()));
    // Patch the Node first: whoever sees a driver in the CSINode expects its topology labels.
    if let Some(change) = node_change(node, node_infos) {
        nodes.patch(&name, &PatchParams::default(), &Patch::Merge(change)).await?;
    }
    let wanted = object(node, node_infos);
    let known = objects.get_opt(&name).await?;
    if let Some(known) = known {
        let is_own = known.metadata.owner_references == wanted.metadata.owner_references;
        if is_own && known.spec.drivers == wanted.spec.drivers {
            return Ok(());
        }
        // A driver's entry is immutable, and an earlier Node's CSINode cannot be adopted, so both cases recreate it.
        let change = json!({"spec": {"drivers": wanted.spec.drivers}});
        let is_changed = |old: &CSINodeDriver| wanted.spec.drivers.iter().any(|new| new.name == old.name && new != old);
        if is_own && !known.spec.drivers.iter().any(is_changed) {
            return objects.patch(&name, &PatchParams::default(), &Patch::Merge(change)).await.map(drop);
        }
        objects.delete(&name, &DeleteParams::default()).await?;
    }
    objects.create(&PostParams::default(), &wanted).await.map(drop)
}

fn object(node: &Node, node_infos: &BTreeMap<String, NodeInfo>) -> CSINode {
    let name = node.metadata.name.clone().unwrap_or_default();
    let owner = OwnerReference {
        api_version: "v1".to_owned(),
        kind: "Node".to_owned(),
        name: name.clone(),
        uid: node.metadata.uid.clone().unwrap_or_default(),
        ..OwnerReference::default()
    };
    let drivers = node_infos.iter().map(|(driver, node_info)| {
        let keys = node_info.accessible_topology.iter().flat_map(|topology| topology.segments.keys().cloned());
        let mut keys: Vec<String> = keys.collect();
        keys.sort();
        let most = i32::try_from(node_info.max_volumes_per_node).unwrap_or(i32::MAX);
        CSINodeDriver {
            name: driver.clone(),
            node_id: node_info.node_id.clone(),
            topology_keys: Some(keys).filter(|keys| !keys.is_empty()),
            allocatable: (most > 0).then_some(VolumeNodeResources { count: Some(most) }),
        }
    });
    CSINode {
        metadata: ObjectMeta { name: Some(name), owner_references: Some(vec![owner]), ..ObjectMeta::default() },
        spec: CSINodeSpec { drivers: drivers.collect() },
    }
}

/// Returns the patch that the Node needs, if any. An existing label keeps its value: an administrator may have set it,
/// and volumes may depend on it.
fn node_change(node: &Node, node_infos: &BTreeMap<String, NodeInfo>) -> Option<serde_json::Value> {
    let ids: BTreeMap<&str, &str> =
        node_infos.iter().map(|(name, node_info)| (name.as_str(), node_info.node_id.as_str())).collect();
    let ids = (!ids.is_empty()).then(|| json!(ids).to_string());
    let has = node.metadata.annotations.as_ref().and_then(|annotations| annotations.get(NODE_IDS));
    let topologies = node_infos.values().filter_map(|node_info| node_info.accessible_topology.as_ref());
    let known = node.metadata.labels.clone().unwrap_or_default();
    let mut labels = BTreeMap::new();
    for (key, value) in topologies.flat_map(|topology| &topology.segments) {
        match known.get(key) {
            None => drop(labels.insert(key, value)),
            Some(has) if has == value => (),
            Some(has) => tracing::warn!(key, has, value, "a CSI driver's topology conflicts with a label of this Node"),
        }
    }
    if ids.as_ref() == has && labels.is_empty() {
        return None;
    }
    Some(json!({"metadata": {"annotations": {NODE_IDS: ids}, "labels": labels}}))
}

#[cfg(test)]
mod tests {
    use pintle_proto::csi_v1::Topology;

    use super::*;

    #[test]
    fn drivers_are_reported_once_and_labels_are_not_taken_over() {
        let segments = [("zone", "a"), ("rack", "7")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        let topology = Topology { segments: segments.into() };
        let node_info = NodeInfo { node_id: "id".into(), max_volumes_per_node: 5, accessible_topology: Some(topology) };
        let infos = BTreeMap::from([("d".to_owned(), node_info)]);
        let node = |labels: serde_json::Value, ids: Option<&str>| -> Node {
            let annotations = json!({NODE_IDS: ids});
            let metadata = json!({"name": "n", "uid": "u", "labels": labels, "annotations": annotations});
            let mut node = json!({"metadata": metadata});
            if ids.is_none() {
                node["metadata"]["annotations"] = json!({});
            }
            serde_json::from_value(node).expect("a node")
        };
        let change = node_change(&node(json!({"zone": "b"}), None), &infos).expect("a change");
        assert_eq!(change["metadata"], json!({"annotations": {NODE_IDS: r#"{"d":"id"}"#}, "labels": {"rack": "7"}}));
        let node_infos = node(json!({"zone": "a", "rack": "7"}), Some(r#"{"d":"id"}"#));
        assert_eq!(node_change(&node_infos, &infos), None);
        let gone = node_change(&node_infos, &BTreeMap::new()).expect("a change");
        assert_eq!(gone["metadata"]["annotations"], json!({NODE_IDS: null}));
        let object = object(&node_infos, &infos);
        let driver = &object.spec.drivers[0];
        assert_eq!(driver.topology_keys.as_deref(), Some(&["rack".to_owned(), "zone".to_owned()][..]));
        assert_eq!(driver.allocatable.as_ref().and_then(|most| most.count), Some(5));
    }
}
