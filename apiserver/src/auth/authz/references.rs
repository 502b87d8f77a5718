//! Lists the Secrets, ConfigMaps, PVCs, ResourceClaims and the ServiceAccount that a pod references.
//!
//! The Node authorizer grants a node what its pods reference ([`super::node`]), and NodeRestriction rejects mirror pods
//! that reference anything ([`crate::admission`]). Both use this one list, so a node cannot grant itself access through
//! a field that only one of them knows.

use std::borrow::Cow;

use pintle_api::meta::Meta;
use serde_json::Value;

use crate::storage::lister::{items, name_of, text};

/// The kind of a referenced object. All are in the pod's namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reference {
    Secret,
    ConfigMap,
    Claim,
    ServiceAccount,
    ResourceClaim,
}

use Reference::{Claim, ConfigMap, ResourceClaim, Secret, ServiceAccount};

/// Reference fields of the pod itself.
const POD: &[(Reference, &str)] = &[
    (ServiceAccount, "/spec/serviceAccountName"),
    (ServiceAccount, "/spec/serviceAccount"),
    (ResourceClaim, "/status/extendedResourceClaimStatus/resourceClaimName"),
];

/// The lists whose entries name a ResourceClaim. NodeRestriction keeps nodes from writing the one in the status.
const RESOURCE_CLAIMS: [&str; 2] = ["/spec/resourceClaims", "/status/resourceClaimStatuses"];

/// Reference fields of a volume.
const VOLUME: &[(Reference, &str)] = &[
    (Secret, "/secret/secretName"),
    (Secret, "/csi/nodePublishSecretRef/name"),
    (Secret, "/iscsi/secretRef/name"),
    (Secret, "/cephfs/secretRef/name"),
    (Secret, "/cinder/secretRef/name"),
    (Secret, "/rbd/secretRef/name"),
    (Secret, "/flexVolume/secretRef/name"),
    (Secret, "/scaleIO/secretRef/name"),
    (Secret, "/storageos/secretRef/name"),
    (Secret, "/azureFile/secretName"),
    (ConfigMap, "/configMap/name"),
    (Claim, "/persistentVolumeClaim/claimName"),
];

/// Secret references of a PersistentVolume. Those of a CSI driver's controller are not for nodes.
const VOLUME_SECRETS: &[&str] = &[
    "/spec/csi/nodeStageSecretRef",
    "/spec/csi/nodePublishSecretRef",
    "/spec/csi/nodeExpandSecretRef",
    "/spec/iscsi/secretRef",
    "/spec/cephfs/secretRef",
    "/spec/cinder/secretRef",
    "/spec/rbd/secretRef",
    "/spec/flexVolume/secretRef",
    "/spec/scaleIO/secretRef",
    "/spec/storageos/secretRef",
];

/// Reference fields of a projected volume's source.
const SOURCE: &[(Reference, &str)] = &[(Secret, "/secret/name"), (ConfigMap, "/configMap/name")];

/// Reference fields of an entry of `env` and of `envFrom`.
const ENV: &[(Reference, &str)] =
    &[(Secret, "/valueFrom/secretKeyRef/name"), (ConfigMap, "/valueFrom/configMapKeyRef/name")];
const ENV_FROM: &[(Reference, &str)] = &[(Secret, "/secretRef/name"), (ConfigMap, "/configMapRef/name")];

const CONTAINERS: [&str; 3] = ["/spec/containers", "/spec/initContainers", "/spec/ephemeralContainers"];

/// Everything the pod names, in no particular order, repetitions included. Empty names name nothing.
pub(crate) fn of(pod: &Value) -> impl Iterator<Item = (Reference, Cow<'_, str>)> {
    let containers = || CONTAINERS.into_iter().flat_map(move |list| items(pod, list));
    let volumes = || items(pod, "/spec/volumes");
    let named = named(pod, POD)
        .chain(items(pod, "/spec/imagePullSecrets").map(|secret| (Secret, text(secret, "/name"))))
        .chain(
            RESOURCE_CLAIMS
                .into_iter()
                .flat_map(|list| items(pod, list))
                .map(|claim| (ResourceClaim, text(claim, "/resourceClaimName"))),
        )
        .chain(volumes().flat_map(|volume| named(volume, VOLUME)))
        .chain(volumes().flat_map(|volume| items(volume, "/projected/sources")).flat_map(|one| named(one, SOURCE)))
        .chain(containers().flat_map(|container| items(container, "/env")).flat_map(|entry| named(entry, ENV)))
        .chain(containers().flat_map(|one| items(one, "/envFrom")).flat_map(|entry| named(entry, ENV_FROM)));
    let made = volumes()
        .filter(|volume| volume.get("ephemeral").is_some_and(|claim| !claim.is_null()))
        // The PVC of an ephemeral volume is named after the pod and the volume.
        .map(move |volume| (Claim, Cow::Owned(format!("{}-{}", name_of(pod), text(volume, "/name")))));
    named.filter(|(_, name)| !name.is_empty()).map(|(reference, name)| (reference, Cow::Borrowed(name))).chain(made)
}

/// The references that let the pod's node read an object. A mirror pod has none, whoever created it.
pub(super) fn granted_by(pod: &Value) -> impl Iterator<Item = (Reference, Cow<'_, str>)> {
    let is_mirror = Meta::of(pod).annotation("kubernetes.io/config.mirror").is_some();
    (!is_mirror).then_some(pod).into_iter().flat_map(of)
}

/// Returns namespace and name of the Secrets that a node needs to mount a PersistentVolume.
pub(super) fn volume_secrets(volume: &Value) -> Vec<(&str, &str)> {
    let references = VOLUME_SECRETS.iter().filter_map(|pointer| volume.pointer(pointer));
    let azure = (text(volume, "/spec/azureFile/secretNamespace"), text(volume, "/spec/azureFile/secretName"));
    let of_claim = text(volume, "/spec/claimRef/namespace");
    references
        .map(|reference| (text(reference, "/namespace"), text(reference, "/name")))
        .chain([azure])
        .filter(|(_, name)| !name.is_empty())
        .map(|(namespace, name)| (if namespace.is_empty() { of_claim } else { namespace }, name))
        .collect()
}

fn named<'a>(
    object: &'a Value,
    fields: &'static [(Reference, &'static str)],
) -> impl Iterator<Item = (Reference, &'a str)> + use<'a> {
    fields.iter().map(|(reference, pointer)| (*reference, text(object, pointer)))
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;

    /// Parts of a pod's spec that each reference one object, named `x`, or `p-x` for the PVC of an ephemeral volume.
    pub(crate) fn examples() -> Vec<(Reference, Value)> {
        let volume = |source: Value| {
            let mut volume = source;
            volume["name"] = json!("x");
            json!({ "volumes": [volume] })
        };
        let secret_ref = |kind: &str| volume(json!({ kind: { "secretRef": { "name": "x" } } }));
        let mut all = vec![
            (ServiceAccount, json!({ "serviceAccountName": "x" })),
            (ServiceAccount, json!({ "serviceAccount": "x" })),
            (Secret, json!({ "imagePullSecrets": [{ "name": "x" }] })),
            (Secret, volume(json!({ "secret": { "secretName": "x" } }))),
            (Secret, volume(json!({ "csi": { "nodePublishSecretRef": { "name": "x" } } }))),
            (Secret, volume(json!({ "azureFile": { "secretName": "x" } }))),
            (Secret, volume(json!({ "projected": { "sources": [{ "secret": { "name": "x" } }] } }))),
            (ConfigMap, volume(json!({ "configMap": { "name": "x" } }))),
            (ConfigMap, volume(json!({ "projected": { "sources": [{ "configMap": { "name": "x" } }] } }))),
            (Claim, volume(json!({ "persistentVolumeClaim": { "claimName": "x" } }))),
            (Claim, volume(json!({ "ephemeral": {} }))),
            (ResourceClaim, json!({ "resourceClaims": [{ "name": "gpu", "resourceClaimName": "x" }] })),
        ];
        for kind in ["iscsi", "cephfs", "cinder", "rbd", "flexVolume", "scaleIO", "storageos"] {
            all.push((Secret, secret_ref(kind)));
        }
        for list in ["containers", "initContainers", "ephemeralContainers"] {
            let container = |part: Value| json!({ list: [part] });
            let env = |source: &str| container(json!({ "env": [{ "valueFrom": { source: { "name": "x" } } }] }));
            let env_from = |source: &str| container(json!({ "envFrom": [{ source: { "name": "x" } }] }));
            all.extend([(Secret, env("secretKeyRef")), (Secret, env_from("secretRef"))]);
            all.extend([(ConfigMap, env("configMapKeyRef")), (ConfigMap, env_from("configMapRef"))]);
        }
        all
    }

    #[test]
    fn all_pod_references_are_found() {
        for (reference, spec) in examples() {
            let pod = json!({ "metadata": { "name": "p" }, "spec": spec });
            let found: Vec<(Reference, String)> = of(&pod).map(|(one, name)| (one, name.into_owned())).collect();
            let name = if spec.pointer("/volumes/0/ephemeral").is_some() { "p-x" } else { "x" };
            assert_eq!(found, [(reference, name.to_owned())], "{spec}");
        }
    }

    #[test]
    fn empty_references_are_ignored() {
        let pod = json!({ "metadata": { "name": "p" }, "spec": {
            "imagePullSecrets": [{}], "serviceAccountName": "",
            "containers": [{ "env": [{ "name": "a", "value": "b" }] }],
            "volumes": [{ "name": "x", "emptyDir": {} }, { "name": "y", "ephemeral": null }, 7] } });
        assert_eq!(of(&pod).count(), 0);
        assert_eq!(of(&Value::Null).count(), 0);
    }
}
