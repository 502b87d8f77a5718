//! Resolves the pod, container and node of a stream request.

use std::sync::Arc;

use pintle_api::status::Status;
use pintle_proto::node_v1::Open;
use serde_json::Value;

use super::{NodeStreams, StreamRequest};
use crate::storage::lister::{PODS, get_or_fresh, items, name_of, namespace_of, text, uid_of};

/// Lists of a pod spec that hold containers.
const CONTAINER_LISTS: [&str; 3] = ["/spec/containers", "/spec/initContainers", "/spec/ephemeralContainers"];

pub(super) struct Target {
    pub pod: Arc<Value>,
    /// Empty if the pod is on no node yet.
    pub node: String,
}

impl Target {
    pub async fn find(node_streams: &NodeStreams, call: &StreamRequest) -> Result<Self, Status> {
        let (namespace, name) = (&call.info.namespace, &call.info.name);
        let pod = get_or_fresh(&*node_streams.lister, PODS, namespace, name).await;
        let pod = pod.ok_or_else(|| Status::not_found("", "pods", name))?;
        let node = text(&pod, "/spec/nodeName").to_owned();
        Ok(Self { pod, node })
    }

    /// Returns the pod's node, or an error if it has none.
    pub fn host(&self, name: &str) -> Result<&str, Status> {
        match self.node.as_str() {
            "" => Err(Status::bad_request(format!("pod {name} does not have a host assigned"))),
            node => Ok(node),
        }
    }

    /// The opening message of a stream, without its kind.
    pub fn open(&self, call: &StreamRequest, container: String) -> Open {
        Open {
            stream_id: 0,
            namespace: call.info.namespace.clone(),
            pod: call.info.name.clone(),
            pod_uid: uid_of(&self.pod).to_owned(),
            container,
            kind: None,
        }
    }

    /// The path of the kubelet's endpoint `verb` for this pod.
    pub fn kubelet_path(&self, verb: &str) -> String {
        format!("/{verb}/{}/{}", namespace_of(&self.pod), name_of(&self.pod))
    }

    pub fn container(&self, call: &StreamRequest) -> Result<String, Status> {
        container(&self.pod, &call.info.name, call.query.text("container"))
    }
}

/// The container asked for, or the only one.
fn container(pod: &Value, pod_name: &str, requested: &str) -> Result<String, Status> {
    if !requested.is_empty() {
        let known = CONTAINER_LISTS.iter().any(|list| names(pod, list).any(|name| name == requested));
        return match known {
            true => Ok(requested.to_owned()),
            false => Err(Status::bad_request(format!("container {requested} is not valid for pod {pod_name}"))),
        };
    }
    let main: Vec<&str> = names(pod, CONTAINER_LISTS[0]).collect();
    let init: Vec<&str> = names(pod, CONTAINER_LISTS[1]).collect();
    match main.as_slice() {
        [only] => Ok((*only).to_owned()),
        [] => Err(Status::bad_request(format!("a container name must be specified for pod {pod_name}"))),
        _ => {
            let mut message =
                format!("a container name must be specified for pod {pod_name}, choose one of: [{}]", main.join(" "));
            if !init.is_empty() {
                message.push_str(&format!(" or one of the init containers: [{}]", init.join(" ")));
            }
            Err(Status::bad_request(message))
        }
    }
}

fn names<'a>(pod: &'a Value, list: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    items(pod, list).map(|container| text(container, "/name"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check(spec: Value, requested: &str, want: &str) {
        let got = container(&json!({ "spec": spec }), "web", requested).unwrap_or_else(|status| status.message);
        assert_eq!(got, want);
    }

    #[test]
    fn container_is_selected_by_name_or_as_only_one() {
        let two = json!({"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "i"}], "ephemeralContainers": [{"name": "e"}]});
        check(json!({"containers": [{"name": "a"}]}), "", "a");
        for name in ["a", "i", "e"] {
            check(two.clone(), name, name);
        }
        check(two.clone(), "x", "container x is not valid for pod web");
        check(
            two,
            "",
            "a container name must be specified for pod web, choose one of: [a b] or one of the init containers: [i]",
        );
        check(json!({}), "", "a container name must be specified for pod web");
    }
}
