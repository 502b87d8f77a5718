//! Static pods: pods whose manifests are in a directory of this node.
//!
//! Each manifest becomes a mirror pod bound to this node, which then runs like any other pod. While the API
//! server refuses the mirror pod, the static pod runs [without one](unmirrored).
//!
//! Invariants: mirror pods follow the files, and are recreated if deleted; only removing a file stops its pod, and an
//! unreadable file does not; a mirror pod without a manifest is never started.

mod unmirrored;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Api;
use kube::api::{DeleteParams, PostParams, Preconditions};
use pintle_api::node_agent::MANIFEST;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::object::{controller_reference, reference};
use pintle_client::{Key, Recorder, SharedReflector};
use serde_json::Value;
use sha2::{Digest, Sha256};

pub(crate) use self::unmirrored::Unmirrored;
use crate::limits;
use crate::pod_spec::is_over;
use crate::shutdown::Shutdown;

/// Annotation that marks a mirror pod and holds the hash of its manifest.
const MIRROR: &str = "kubernetes.io/config.mirror";
/// Status reason of a mirror pod that the node rejected, see [`lacks_manifest`].
pub(crate) const NO_MANIFEST: &str = "StaticPodNotFound";
/// Status reasons of pods that the node terminated.
const ENDED_BY_NODE: [&str; 3] = ["Evicted", "Terminated", NO_MANIFEST];
/// Why a static pod has no mirror pod while the API has another pod in its place.
const NAME_TAKEN: &str = "another pod has its name";

/// The desired state, as read from the directory.
#[derive(Debug, Default)]
struct Wanted {
    pods: BTreeMap<Key, Pod>,
    /// Files that do not contain a valid pod, each with its error.
    broken: BTreeMap<String, String>,
}

/// Syncs the mirror pods with the files in `directory`, until node shutdown begins. Runs until dropped.
pub(crate) async fn run(
    directory: PathBuf,
    client: kube::Client,
    recorder: Recorder,
    pods: SharedReflector<Pod>,
    unmirrored: Unmirrored,
    nodes: SharedReflector<Node>,
    node: String,
    shutdown: Shutdown,
) {
    pods.ready().await;
    let (mut changes, mut logged) = (pods.changes(), BTreeMap::new());
    loop {
        if let Some(own) = nodes.get(&Key::cluster(node.as_str())).filter(|_| !shutdown.has_begun()) {
            let (dir, of) = (directory.clone(), Arc::clone(&own));
            let wanted = tokio::task::spawn_blocking(move || read(&dir, &of)).await.unwrap_or_default();
            for (file, error) in wanted.broken.iter().filter(|(file, error)| logged.get(*file) != Some(*error)) {
                tracing::warn!(file, error, "cannot use a static pod manifest");
            }
            bring(&client, &recorder, &pods.list(), &unmirrored, &wanted).await;
            unmirrored.save_pods().await;
            logged = wanted.broken;
        }
        tokio::select! {
            () = clock::sleep(limits::STATIC_POD_INTERVAL) => (),
            () = changes.changed() => clock::sleep(limits::PROXY_SETTLE).await,
        }
    }
}

/// Whether the pod claims to be a static pod, with or without a mirror pod.
pub(crate) fn is_static(pod: &Pod) -> bool {
    annotation(pod, MIRROR).is_some()
}

/// Returns true for a mirror pod that no manifest in `directory` describes. Whoever creates pods can set the annotation,
/// and a drain would skip such a pod. One whose manifest is only unreadable for now is recreated later.
pub(crate) async fn lacks_manifest(pod: &Pod, directory: Option<&Path>, node_name: &str) -> bool {
    let Some(digest) = annotation(pod, MIRROR) else { return false };
    let Some(directory) = directory.map(Path::to_owned) else { return true };
    let metadata = ObjectMeta { name: Some(node_name.to_owned()), ..ObjectMeta::default() };
    let node = Node { metadata, ..Node::default() };
    let wanted = tokio::task::spawn_blocking(move || read(&directory, &node)).await.unwrap_or_default();
    wanted.pods.get(&Key::of(&pod.metadata)).and_then(|own| annotation(own, MIRROR)) != Some(digest)
}

fn read(directory: &Path, node: &Node) -> Wanted {
    let mut wanted = Wanted::default();
    let files = match fs::read_dir(directory) {
        Ok(files) => files.flatten().map(|file| file.path()).collect::<BTreeSet<_>>(),
        Err(error) => {
            wanted.broken.insert(String::new(), format!("{}: {error}", directory.display()));
            return wanted;
        }
    };
    for path in files {
        let file = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let is_manifest = [".yaml", ".yml", ".json"].iter().any(|end| file.ends_with(end)) && !file.starts_with('.');
        if !is_manifest {
            continue;
        }
        let text = pintle_base::text::read(&path).map_err(|error| Chain(&error).to_string());
        match text.and_then(|text| mirror(&text, &file, node)) {
            Ok(pod) => drop(wanted.pods.insert(Key::of(&pod.metadata), pod)),
            Err(error) => drop(wanted.broken.insert(file, error)),
        }
    }
    wanted
}

/// Builds the mirror pod of a manifest. As with the kubelet, the node name is appended to make its name unique.
fn mirror(text: &str, file: &str, node: &Node) -> Result<Pod, String> {
    let tree: Value = serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
    if tree["kind"] != "Pod" {
        return Err(format!("its kind is {}, not Pod", tree["kind"]));
    }
    let mut pod: Pod = serde_json::from_value(tree).map_err(|error| error.to_string())?;
    let own = node.metadata.name.clone().unwrap_or_default();
    let name = pod.metadata.name.as_deref().filter(|name| !name.is_empty()).ok_or("it has no metadata.name")?;
    pod.metadata.name = Some(format!("{name}-{own}"));
    pod.metadata.namespace.get_or_insert_with(|| "default".to_owned());
    let owner = OwnerReference { block_owner_deletion: None, ..controller_reference(node) };
    pod.metadata.owner_references = Some(vec![owner]);
    pod.metadata.uid = None;
    pod.metadata.resource_version = None;
    pod.status = None;
    let spec = pod.spec.as_mut().ok_or("it has no spec")?;
    spec.node_name = Some(own);
    // A static pod is never evicted by a taint.
    let anything =
        Toleration { operator: Some("Exists".into()), effect: Some("NoExecute".into()), ..Toleration::default() };
    spec.tolerations.get_or_insert_default().push(anything);
    let digest = hex::encode(&Sha256::digest(text)[..16]);
    let annotations = [
        (MIRROR, digest.as_str()),
        ("kubernetes.io/config.hash", &digest),
        ("kubernetes.io/config.source", "file"),
        (MANIFEST, file),
    ];
    let annotations = annotations.map(|(name, value)| (name.to_owned(), value.to_owned()));
    pod.metadata.annotations.get_or_insert_default().extend(annotations);
    Ok(pod)
}

fn annotation<'p>(pod: &'p Pod, name: &str) -> Option<&'p String> {
    pod.metadata.annotations.as_ref()?.get(name)
}

/// Whether a terminated mirror pod is recreated, as the kubelet would restart it: if its restart policy is `Always`, or
/// the node terminated it.
fn is_to_run_again(pod: &Pod) -> bool {
    let always =
        pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()).is_none_or(|policy| policy == "Always");
    let reason = pod.status.as_ref().and_then(|status| status.reason.as_deref());
    is_over(pod) && (always || reason.is_some_and(|reason| ENDED_BY_NODE.contains(&reason)))
}

/// Returns the mirror pods to delete: their manifest changed or is gone, or they must run again.
fn outdated<'p>(pods: &'p [Arc<Pod>], wanted: &Wanted) -> Vec<&'p Pod> {
    let is_outdated = |pod: &&Pod| {
        let now = wanted.pods.get(&Key::of(&pod.metadata));
        // A mirror pod that somebody else created must not keep the name of a static pod.
        let file = annotation(pod, MANIFEST).or_else(|| annotation(now?, MANIFEST));
        let (Some(file), Some(_)) = (file, annotation(pod, MIRROR)) else { return false };
        let is_right = now.is_some_and(|now| annotation(now, MIRROR) == annotation(pod, MIRROR));
        let is_unreadable = wanted.broken.contains_key(file) || wanted.broken.contains_key("");
        pod.metadata.deletion_timestamp.is_none() && !is_unreadable && (!is_right || is_to_run_again(pod))
    };
    pods.iter().map(|pod| &**pod).filter(is_outdated).collect()
}

async fn bring(
    client: &kube::Client,
    recorder: &Recorder,
    pods: &[Arc<Pod>],
    unmirrored: &Unmirrored,
    wanted: &Wanted,
) {
    terminate_replaced(pods, unmirrored, wanted);

    let of = |key: &Key| -> Api<Pod> { Api::namespaced(client.clone(), &key.namespace) };
    for pod in outdated(pods, wanted) {
        let key = Key::of(&pod.metadata);
        let preconditions = Some(Preconditions { uid: pod.metadata.uid.clone(), resource_version: None });
        let gone = of(&key).delete(&key.name, &DeleteParams { preconditions, ..DeleteParams::default() }).await;
        if let Err(error) = gone {
            tracing::warn!(error = %Chain(&error), pod = %key, "cannot delete an outdated mirror pod, will retry");
        }
    }
    for (key, pod) in &wanted.pods {
        let result = match pods.iter().find(|stored| Key::of(&stored.metadata) == *key) {
            Some(stored) => check_stored(stored, pod),
            None => create(&of(key), key, pod).await,
        };
        let Err(refusal) = result else { continue };
        let (reason, text) = match unmirrored.add_pod(pod) {
            Ok(()) => ("FailedCreateMirrorPod", format!("The static pod runs without a mirror pod: {refusal}")),
            Err(error) => ("StaticPodBlocked", format!("Cannot start the static pod: {error}")),
        };
        tracing::warn!(error = text, pod = %key, "cannot create a mirror pod, will retry");
        recorder.warning(reference(pod), reason, text);
    }
}

/// Terminates the pods in `unmirrored` that are outdated, or that have got a mirror pod among `pods`.
fn terminate_replaced(pods: &[Arc<Pod>], unmirrored: &Unmirrored, wanted: &Wanted) {
    for pod in outdated(&unmirrored.pods.list(), wanted) {
        unmirrored.terminate(pod);
    }
    for stored in pods.iter().filter(|stored| stored.metadata.deletion_timestamp.is_none()) {
        if let Some(pod) = unmirrored.pods.get(&Key::of(&stored.metadata))
            && annotation(&pod, MIRROR) == annotation(stored, MIRROR)
        {
            unmirrored.terminate(&pod);
        }
    }
}

/// Returns the text of an error that may last. Other errors are only logged: a pod that starts without its mirror pod
/// restarts when it gets one.
fn refusal_of(error: &kube::Error, key: &Key) -> Option<String> {
    // An admission webhook that is down causes a 500.
    if matches!(error, kube::Error::Api(status) if matches!(status.code, 400 | 403 | 404 | 413 | 422 | 500)) {
        return Some(Chain(error).to_string());
    }
    tracing::warn!(error = %Chain(error), pod = %key, "cannot create a mirror pod, will retry");
    None
}

/// Creates a mirror pod, or says why it is refused.
async fn create(api: &Api<Pod>, key: &Key, pod: &Pod) -> Result<(), String> {
    match api.create(&PostParams::default(), pod).await {
        Ok(_) => {
            tracing::info!(pod = %key, "created a mirror pod");
            return Ok(());
        }
        Err(kube::Error::Api(status)) if status.code == 409 => (),
        Err(error) => return refusal_of(&error, key).map_or(Ok(()), Err),
    }

    // Either the cache is behind, or the pod is not on this node, which then may not read it.
    match api.get_opt(&key.name).await {
        Ok(Some(stored)) => check_stored(&stored, pod),
        Ok(None) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 403 => Err(NAME_TAKEN.to_owned()),
        Err(error) => refusal_of(&error, key).map_or(Ok(()), Err),
    }
}

/// Fails if `stored` has the name of the mirror pod `wanted`, and the agent can neither run nor replace it.
fn check_stored(stored: &Pod, wanted: &Pod) -> Result<(), String> {
    let node_of = |pod: &Pod| pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
    if annotation(stored, MIRROR).is_none() || node_of(stored) != node_of(wanted) {
        return Err(NAME_TAKEN.to_owned());
    }
    let finalizers = stored.metadata.finalizers.as_deref().unwrap_or_default();
    if stored.metadata.deletion_timestamp.is_some() && !finalizers.is_empty() {
        return Err(format!("its previous mirror pod still has the finalizers {}", finalizers.join(", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn pods_follow_their_files() {
        let directory = tempfile::tempdir().expect("directory");
        let node: Node = serde_json::from_value(json!({ "metadata": { "name": "w1", "uid": "u" } })).expect("node");
        let write = |file: &str, text: &str| fs::write(directory.path().join(file), text).expect("written");
        let manifest = |image: &str| {
            format!(
                "apiVersion: v1\r\nkind: Pod\r\nmetadata: {{name: web}}\r\nspec: {{containers: [{{name: c, image: {image}}}]}}\r\n"
            )
        };
        write("web.yaml", &manifest("a"));
        write("notes.txt", "nothing");
        write("other.yaml", "kind: Service");
        let wanted = read(directory.path(), &node);
        assert_eq!(wanted.broken["other.yaml"], "its kind is \"Service\", not Pod");
        let made = wanted.pods.get(&Key::new("default", "web-w1")).expect("a pod").clone();
        assert_eq!(made.spec.as_ref().and_then(|spec| spec.node_name.as_deref()), Some("w1"));
        let owner = &made.metadata.owner_references.as_ref().expect("an owner")[0];
        assert_eq!((owner.kind.as_str(), owner.controller), ("Node", Some(true)));
        let (pods, outdated) = ([Arc::new(made)], |wanted: &Wanted, pods: &[Arc<Pod>]| outdated(pods, wanted).len());
        assert_eq!(outdated(&wanted, &pods), 0);
        for (policy, status, again) in [
            (None, json!({ "phase": "Succeeded" }), 1),
            (Some("Never"), json!({ "phase": "Failed" }), 0),
            (Some("OnFailure"), json!({ "phase": "Succeeded" }), 0),
            (Some("Never"), json!({ "phase": "Failed", "reason": "Evicted" }), 1),
        ] {
            let mut ended = (*pods[0]).clone();
            ended.spec.as_mut().expect("a spec").restart_policy = policy.map(str::to_owned);
            ended.status = Some(serde_json::from_value(status).expect("a status"));
            assert_eq!(outdated(&wanted, &[Arc::new(ended)]), again, "{policy:?}");
        }
        for (name, key, deleted) in [("web-w1", MIRROR, 1), ("other", MIRROR, 0), ("web-w1", "ordinary", 0)] {
            let metadata = json!({ "namespace": "default", "name": name, "annotations": { key: "x" } });
            let foreign: Pod = serde_json::from_value(json!({ "metadata": metadata })).expect("a pod");
            assert_eq!(outdated(&wanted, &[Arc::new(foreign)]), deleted, "{name} {key}");
        }
        write("web.yaml", &manifest("b"));
        assert_eq!(outdated(&read(directory.path(), &node), &pods), 1, "it has changed");
        write("web.yaml", "kind: [");
        assert_eq!(outdated(&read(directory.path(), &node), &pods), 0, "somebody is writing it");
        fs::remove_file(directory.path().join("web.yaml")).expect("removed");
        assert_eq!(outdated(&read(directory.path(), &node), &pods), 1);
        assert_eq!(outdated(&read(&directory.path().join("none"), &node), &pods), 0, "the directory cannot be read");
    }

    #[tokio::test]
    async fn mirror_pod_needs_its_manifest() {
        let directory = tempfile::tempdir().expect("directory");
        let node: Node = serde_json::from_value(json!({ "metadata": { "name": "w1", "uid": "u" } })).expect("node");
        let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: []}\n";
        let mut pod = mirror(text, "web.yaml", &node).expect("a pod");
        assert!(!lacks_manifest(&Pod::default(), None, "w1").await);
        assert!(lacks_manifest(&pod, None, "w1").await);
        assert!(lacks_manifest(&pod, Some(directory.path()), "w1").await);

        fs::write(directory.path().join("web.yaml"), text).expect("written");
        assert!(!lacks_manifest(&pod, Some(directory.path()), "w1").await);
        pod.metadata.namespace = Some("tenant".to_owned());
        assert!(lacks_manifest(&pod, Some(directory.path()), "w1").await);
    }

    #[tokio::test]
    async fn name_conflict_is_reported_unless_cache_is_behind() {
        let on = |node: &str| json!({ "metadata": { "annotations": { MIRROR: "x" } }, "spec": { "nodeName": node, "containers": [] } });
        let wanted: Pod = serde_json::from_value(on("w1")).expect("a pod");
        let mut held = on("w1");
        held["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
        held["metadata"]["finalizers"] = json!(["example.com/hold"]);
        for (code, stored, is_blocked) in
            [(200_u16, on("w1"), false), (200, on("w2"), true), (200, held, true), (403, json!({ "code": 403 }), true)]
        {
            let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
                let is_create = request.method() == http::Method::POST;
                let (code, body) = if is_create { (409, json!({ "code": 409 })) } else { (code, stored.clone()) };
                let body = kube::client::Body::from(body.to_string().into_bytes());
                std::future::ready(http::Response::builder().status(code).body(body))
            });
            let api: Api<Pod> = Api::namespaced(kube::Client::new(service, "ns"), "ns");
            let result = create(&api, &Key::new("ns", "web-w1"), &wanted).await;
            assert_eq!(result.is_err(), is_blocked, "{result:?}");
        }
    }
}
