//! Reads the manifests, and defaults and validates their pods.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use k8s_openapi::api::core::v1::{Pod, Toleration};
use pintle_api::node_agent::MANIFEST;
use pintle_api::{defaults, kinds, strategy, validate};
use pintle_base::error::Chain;
use pintle_client::Key;
use pintle_client::object::time_now;
use serde_json::Value;
use sha2::{Digest, Sha256};

use super::{HASH, MIRROR, annotate, annotation};
use crate::pod_spec::resources::CRITICAL;

/// The fields by which a pod's spec refers to API objects, which a static pod must not do.
const REFERENCES: [&str; 14] = [
    "configMap",
    "configMapKeyRef",
    "configMapRef",
    "ephemeral",
    "glusterfs",
    "imagePullSecrets",
    "nodePublishSecretRef",
    "persistentVolumeClaim",
    "podCertificate",
    "resourceClaims",
    "secret",
    "secretKeyRef",
    "secretRef",
    "serviceAccountToken",
];

/// The content of the directory.
#[derive(Debug, Default)]
pub(super) struct Manifests {
    pub(super) pods: BTreeMap<Key, Pod>,
    /// Files that do not contain a pod, each with its error. The empty name stands for the directory.
    pub(super) broken: BTreeMap<String, String>,
    /// Files whose pod a later file defines too, each with a message.
    pub(super) overridden: BTreeMap<String, String>,
}

impl Manifests {
    pub(super) fn is_unreadable(&self, file: &str) -> bool {
        self.broken.contains_key(file) || self.broken.contains_key("")
    }
}

/// Blocks.
pub(super) fn read(directory: &Path, node_name: &str, data_dir: &Path) -> Manifests {
    let mut manifests = Manifests::default();
    let files = match list(directory) {
        Ok(files) => files,
        Err(error) => {
            manifests.broken.insert(String::new(), format!("{}: {error}", directory.display()));
            return manifests;
        }
    };
    for path in files {
        let file = path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        let is_manifest = [".yaml", ".yml", ".json"].iter().any(|end| file.ends_with(end)) && !file.starts_with('.');
        if !is_manifest {
            continue;
        }
        let text = pintle_base::text::read(&path).map_err(|error| Chain(&error).to_string());
        match text.and_then(|text| parse(&text, &file, node_name, data_dir)) {
            Ok(pod) => {
                let earlier = manifests.pods.insert(Key::of(&pod.metadata), pod);
                if let Some(other) = earlier.as_ref().and_then(|pod| annotation(pod, MANIFEST)) {
                    manifests.overridden.insert(other.clone(), format!("{file} has a pod of the same name"));
                }
            }
            Err(error) => drop(manifests.broken.insert(file, error)),
        }
    }
    manifests
}

fn list(directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.path())).collect()
}

/// Returns the pod of a manifest. As with the kubelet, the node name is appended to make its name unique.
pub(super) fn parse(text: &str, file: &str, node_name: &str, data_dir: &Path) -> Result<Pod, String> {
    let tree: Value = serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
    if tree["kind"] != "Pod" {
        return Err(format!("its kind is {}, not Pod", tree["kind"]));
    }
    let mut pod: Pod = serde_json::from_value(tree).map_err(|error| error.to_string())?;
    let name = pod.metadata.name.as_deref().filter(|name| !name.is_empty()).ok_or("it has no metadata.name")?;
    pod.metadata.name = Some(format!("{name}-{node_name}"));
    if pod.metadata.namespace.as_deref().is_none_or(str::is_empty) {
        pod.metadata.namespace = Some("default".to_owned());
    }
    pod.metadata.owner_references = None;
    pod.metadata.deletion_timestamp = None;
    pod.metadata.uid = None;
    pod.metadata.resource_version = None;
    pod.status = None;
    let spec = pod.spec.as_mut().ok_or("it has no spec")?;
    spec.node_name = Some(node_name.to_owned());
    // A static pod is never evicted by a taint.
    let anything =
        Toleration { operator: Some("Exists".into()), effect: Some("NoExecute".into()), ..Toleration::default() };
    spec.tolerations.get_or_insert_default().push(anything);

    let digest = |text: &str| hex::encode(&Sha256::digest(text)[..16]);
    annotate(&mut pod, MIRROR, &digest(text));
    // Not random, so that an agent that could not save its static pods still finds their containers. The uid names the
    // pod's cgroup, so it must differ between the clusters on one machine, whose nodes may have the same names.
    annotate(&mut pod, HASH, &digest(&format!("{node_name}\n{}\n{text}", data_dir.display())));
    annotate(&mut pod, "kubernetes.io/config.source", "file");
    annotate(&mut pod, MANIFEST, file);
    Ok(pod)
}

/// Returns the pod as an API server without admission plugins would store it.
pub(super) fn admit(manifest: &Pod) -> Result<Pod, String> {
    let kind = kinds::by_resource("", "v1", "pods").expect("Pod is a built-in kind");
    let mut object = serde_json::to_value(manifest).map_err(|error| error.to_string())?;
    defaults::apply(kind, &mut object);
    strategy::prepare_for_create(kind, &mut object);
    if let Some(error) = validate::create(kind, &object).first() {
        return Err(error.to_string());
    }

    let has_account = object["spec"]["serviceAccountName"].as_str().is_some_and(|name| !name.is_empty());
    if let Some(field) = find_reference(&object["spec"]).or(has_account.then_some("serviceAccountName")) {
        return Err(format!("static pods may not reference API objects, as {field} does"));
    }

    let mut pod: Pod = serde_json::from_value(object).map_err(|error| error.to_string())?;
    pod.metadata.uid = annotation(manifest, HASH).cloned();
    pod.metadata.generation = None;
    pod.metadata.creation_timestamp = Some(time_now());
    // Node shutdown ends critical pods last. Only the built-in classes are known without a server.
    if let Some(spec) = &mut pod.spec {
        spec.priority = spec.priority.or(match spec.priority_class_name.as_deref() {
            Some("system-node-critical") => Some(CRITICAL + 1000),
            Some("system-cluster-critical") => Some(CRITICAL),
            _ => None,
        });
    }
    Ok(pod)
}

/// Returns one of the [`REFERENCES`] that occurs in `value`.
fn find_reference(value: &Value) -> Option<&'static str> {
    // A string is an entry of a map such as `nodeSelector`.
    let is_set = |field: &Value| field.is_object() || field.as_array().is_some_and(|items| !items.is_empty());
    match value {
        Value::Array(items) => items.iter().find_map(find_reference),
        Value::Object(fields) => {
            let own = REFERENCES.into_iter().find(|name| fields.get(*name).is_some_and(is_set));
            own.or_else(|| fields.values().find_map(find_reference))
        }
        _ => None,
    }
}
