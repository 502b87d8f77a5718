//! The Node authorizer: a node may access its own Node and Lease, its pods, and only the Secrets that those pods
//! reference.
//!
//! A node is the user `system:node:NAME` in the group `system:nodes`. A table lists the allowed verbs per resource,
//! each with a scope that restricts the objects. A compromised node can read the Secrets of its pods and, if it may
//! serve Ingresses, their certificates and users. This authorizer never denies, so RBAC may still allow more.

use std::num::NonZeroU16;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

use pintle_api::ingress::class_options::NODE_SELECTOR;
use pintle_api::ingress::nodes::NodeSelector;
use pintle_api::ingress::secrets::Purpose;
use pintle_api::meta::Meta;
use pintle_api::selector::Fields;
use pintle_api::{ingress, node_agent, tree};

use super::references::{self, Reference};
use super::rules::Action;
use crate::storage::lister::{
    CLAIMS, GroupResource, INGRESS_CLASSES, INGRESSES, Lister, NODES, PODS, SECRETS, SERVICES, VOLUMES, items, name_of,
    text,
};
use crate::types::NODE_SERVICE_PREFIX;
pub(crate) use crate::types::identities::{NODE_USER_PREFIX, NODES_GROUP, node_name};

pub(crate) const LEASE_NAMESPACE: &str = "kube-node-lease";
/// Has a second Lease for each node, with its fencing record (ADR 71).
pub(crate) const FENCING_NAMESPACE: &str = "pintle-fencing";
const POD_CERTIFICATES: GroupResource = GroupResource("certificates.k8s.io", "podcertificaterequests");
const RESOURCE_SLICES: GroupResource = GroupResource("resource.k8s.io", "resourceslices");
const ATTACHMENTS: GroupResource = GroupResource("storage.k8s.io", "volumeattachments");

/// The objects that a row of the table applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// All of them. NodeRestriction limits the writes.
    Any,
    /// Name equals the node's name.
    OwnName,
    /// Lease of the node's name in `kube-node-lease` or `pintle-fencing`.
    OwnLease,
    /// An object of this resource whose `spec.nodeName` is the node.
    Own(GroupResource),
    /// Collections of this resource with a field selector for `spec.nodeName` = the node.
    Selected(GroupResource),
    /// A VolumeAttachment of the node, or one that does not exist: agents take 404 for "not attached yet".
    Attachment,
    /// An object named by a pod bound to the node.
    Referenced(Reference),
    /// A PersistentVolume bound to a PVC of one of the node's pods.
    ClaimedVolume,
    /// A secret that such a volume names: its driver needs it to mount the volume.
    VolumeSecret,
    /// A Secret with the certificate or the users of an Ingress or a Gateway, if the node serves them.
    Certificate,
}

impl Reference {
    /// Returns the text that a referencing pod's JSON must contain. There is none for PVCs, because those of ephemeral
    /// volumes have derived names.
    fn mention(self, name: &str) -> &str {
        if self == Self::Claim { "" } else { name }
    }
}

const READ: &[&str] = &["get", "list", "watch"];
const CHANGE: &[&str] = &["update", "patch"];

/// (group, resource or resource/subresource, verbs, scope).
#[rustfmt::skip]
const TABLE: &[(&str, &str, &[&str], Scope)] = &[
    // Unlike a kubelet, an agent routes to the pods of all other nodes.
    ("", "nodes", READ, Scope::Any),
    ("", "nodes", &["create", "update", "patch"], Scope::Any),
    ("", "nodes/status", CHANGE, Scope::Any),
    ("", "pods", READ, Scope::Own(PODS)),
    // A pod that is gone must give 404, not 403, so NodeRestriction checks whose pod it is.
    ("", "pods", &["delete"], Scope::Any),
    ("", "pods", &["list", "watch"], Scope::Selected(PODS)),
    ("", "pods", &["create"], Scope::Any),
    ("", "pods/status", CHANGE, Scope::Any),
    ("", "pods/eviction", &["create"], Scope::Any),
    ("", "secrets", READ, Scope::Referenced(Reference::Secret)),
    ("", "secrets", READ, Scope::VolumeSecret),
    ("", "secrets", &["get"], Scope::Certificate),
    ("", "configmaps", READ, Scope::Referenced(Reference::ConfigMap)),
    ("", "persistentvolumeclaims", &["get"], Scope::Referenced(Reference::Claim)),
    ("", "persistentvolumeclaims/status", CHANGE, Scope::Referenced(Reference::Claim)),
    ("", "persistentvolumes", &["get"], Scope::ClaimedVolume),
    ("", "serviceaccounts", &["get"], Scope::Referenced(Reference::ServiceAccount)),
    ("", "serviceaccounts/token", &["create"], Scope::Referenced(Reference::ServiceAccount)),
    ("", "services", READ, Scope::Any),
    ("", "endpoints", &["get"], Scope::Any),
    ("", "events", &["create", "update", "patch"], Scope::Any),
    ("events.k8s.io", "events", &["create", "update", "patch"], Scope::Any),
    ("discovery.k8s.io", "endpointslices", READ, Scope::Any),
    ("networking.k8s.io", "networkpolicies", READ, Scope::Any),
    ("networking.k8s.io", "ingresses", READ, Scope::Any),
    ("networking.k8s.io", "ingressclasses", READ, Scope::Any),
    ("coordination.k8s.io", "leases", &["get", "create", "update", "patch", "delete"], Scope::OwnLease),
    ("certificates.k8s.io", "certificatesigningrequests", &["create", "get", "list", "watch"], Scope::Any),
    ("certificates.k8s.io", "clustertrustbundles", READ, Scope::Any),
    ("certificates.k8s.io", "podcertificaterequests", &["create"], Scope::Any),
    ("certificates.k8s.io", "podcertificaterequests", &["get"], Scope::Own(POD_CERTIFICATES)),
    ("certificates.k8s.io", "podcertificaterequests", &["list", "watch"], Scope::Selected(POD_CERTIFICATES)),
    ("authentication.k8s.io", "tokenreviews", &["create"], Scope::Any),
    ("authorization.k8s.io", "subjectaccessreviews", &["create"], Scope::Any),
    ("authorization.k8s.io", "localsubjectaccessreviews", &["create"], Scope::Any),
    ("node.k8s.io", "runtimeclasses", READ, Scope::Any),
    ("resource.k8s.io", "resourceclaims", &["get"], Scope::Referenced(Reference::ResourceClaim)),
    ("resource.k8s.io", "resourceslices", &["list", "watch", "deletecollection"], Scope::Selected(RESOURCE_SLICES)),
    ("resource.k8s.io", "resourceslices", &["get", "update", "patch", "delete"], Scope::Own(RESOURCE_SLICES)),
    ("resource.k8s.io", "resourceslices", &["create"], Scope::Any),
    ("storage.k8s.io", "csidrivers", READ, Scope::Any),
    ("storage.k8s.io", "csinodes", &["get", "create", "update", "patch", "delete"], Scope::OwnName),
    ("storage.k8s.io", "volumeattachments", &["get"], Scope::Attachment),
];

/// True if the table allows `action` to the agent of `node`.
pub(crate) fn allows(lister: &dyn Lister, node: &str, action: &Action<'_>) -> bool {
    if let Some(path) = action.path {
        return path.starts_with(NODE_SERVICE_PREFIX);
    }
    let rows = TABLE.iter().filter(|(group, entry, verbs, _)| {
        names(entry, action) && *group == action.group && verbs.contains(&action.verb)
    });
    rows.map(|row| row.3).any(|scope| in_scope(lister, scope, node, action))
}

fn names(entry: &str, action: &Action<'_>) -> bool {
    match entry.split_once('/') {
        Some((resource, subresource)) => resource == action.resource && subresource == action.subresource,
        None => entry == action.resource && action.subresource.is_empty(),
    }
}

fn in_scope(lister: &dyn Lister, scope: Scope, node: &str, action: &Action<'_>) -> bool {
    match scope {
        Scope::Any => true,
        Scope::OwnName => action.name == node || action.verb == "create",
        Scope::OwnLease => {
            matches!(action.namespace, LEASE_NAMESPACE | FENCING_NAMESPACE)
                && in_scope(lister, Scope::OwnName, node, action)
        }
        Scope::Own(resource) => {
            lister.get(resource, action.namespace, action.name).is_some_and(|object| bound_to(&object, node))
        }
        Scope::Selected(resource) => selects_node(resource, node, action.field_selector),
        Scope::Attachment => {
            !action.name.is_empty()
                && lister.get(ATTACHMENTS, "", action.name).is_none_or(|attachment| bound_to(&attachment, node))
        }
        Scope::Referenced(reference) => {
            !action.name.is_empty()
                && !action.namespace.is_empty()
                && lister.pod_on(node, Some(action.namespace), reference.mention(action.name), &|pod| {
                    refers(pod, reference, action.name)
                })
        }
        Scope::ClaimedVolume => action.namespace.is_empty() && claimed(lister, node, action.name),
        Scope::VolumeSecret => {
            !action.name.is_empty()
                && lister.pod_on(node, None, "", &|pod| opens(lister, pod, action.namespace, action.name))
        }
        Scope::Certificate => {
            !action.name.is_empty()
                && serves_ingresses(lister, node)
                && is_ingress_secret(lister, action.namespace, action.name)
        }
    }
}

pub(crate) fn bound_to(pod: &Value, node: &str) -> bool {
    text(pod, "/spec/nodeName") == node
}

fn claimed(lister: &dyn Lister, node: &str, name: &str) -> bool {
    let Some(volume) = lister.get(VOLUMES, "", name) else { return false };
    let (namespace, claim) = claim_of(&volume);
    lister.pod_on(node, Some(namespace), "", &|pod| refers(pod, Reference::Claim, claim))
        && volumes_of(lister, namespace, claim).iter().any(|volume| name_of(volume) == name)
}

/// Returns true if the PersistentVolume of one of the pod's PVCs references the Secret.
fn opens(lister: &dyn Lister, pod: &Value, namespace: &str, secret: &str) -> bool {
    let claims = references::granted_by(pod).filter(|(what, _)| *what == Reference::Claim);
    let mut volumes = claims.flat_map(|(_, claim)| volumes_of(lister, text(pod, "/metadata/namespace"), &claim));
    volumes.any(|volume| references::volume_secrets(&volume).contains(&(namespace, secret)))
}

/// Returns the PersistentVolume that a PVC is bound to or, until then, those that are reserved for it.
fn volumes_of(lister: &dyn Lister, namespace: &str, name: &str) -> Vec<Arc<Value>> {
    let Some(claim) = lister.get(CLAIMS, namespace, name) else { return Vec::new() };
    let mut volumes = match text(&claim, "/spec/volumeName") {
        "" => lister.mentioning(VOLUMES, &[format!("\"{name}\"")]),
        volume => lister.get(VOLUMES, "", volume).into_iter().collect(),
    };
    // A PVC may name a volume that is bound to another PVC.
    volumes.retain(|volume| claim_of(volume) == (namespace, name));
    volumes
}

fn claim_of(volume: &Value) -> (&str, &str) {
    (text(volume, "/spec/claimRef/namespace"), text(volume, "/spec/claimRef/name"))
}

/// True if the class of the Ingress names pintle as its controller.
pub(crate) fn is_own_ingress(lister: &dyn Lister, ingress: &Value) -> bool {
    let old = Meta::of(ingress).annotation(ingress::OLD_CLASS);
    let class = ingress::class_of(Some(text(ingress, "/spec/ingressClassName")), old);
    let class = class.and_then(|class| lister.get(INGRESS_CLASSES, "", class));
    class.is_some_and(|class| text(&class, "/spec/controller") == ingress::CONTROLLER)
}

/// True if the Node exists, its agent has an Ingress port, and the administrator's selector includes it.
fn serves_ingresses(lister: &dyn Lister, name: &str) -> bool {
    let Some(node) = lister.get(NODES, "", name) else { return false };
    let port = Meta::of(&node).annotation(node_agent::INGRESS_PORT);
    // A machine that has changed from the agent to a kubelet keeps the annotation.
    let has_proxy = port.is_some_and(|port| port.parse::<NonZeroU16>().is_ok())
        && !node_agent::is_kubelet(text(&node, "/status/nodeInfo/kubeletVersion"));

    let class = lister.get(INGRESS_CLASSES, "", ingress::hosts::CLASS);
    let selector = NodeSelector::of(class.as_deref().and_then(|class| Meta::of(class).annotation(NODE_SELECTOR)));
    has_proxy && selector.selects(|key| Meta::of(&node).label(key))
}

/// True if an Ingress that agents serve, or the Service of a Gateway, names the Secret for what it contains.
fn is_ingress_secret(lister: &dyn Lister, namespace: &str, name: &str) -> bool {
    // A deleted Secret must give 404: after a 403, agents of earlier releases keep using their copy.
    let secret = lister.get(SECRETS, namespace, name);
    let is_certificate = secret.as_deref().is_none_or(|secret| suits(secret, Purpose::Certificate));
    let is_user_list = secret.as_deref().is_none_or(|secret| suits(secret, Purpose::Users));

    let mut is_its_ingress = |object: &Value| {
        let for_tls = items(object, "/spec/tls").any(|tls| text(tls, "/secretName") == name);
        let for_users = ingress::auth_secret(namespace, |key| Meta::of(object).annotation(key)) == Some(name);
        ((for_tls && is_certificate) || (for_users && is_user_list)) && is_own_ingress(lister, object)
    };
    let mut is_its_gateway = |service: &Value| {
        Meta::of(service).annotation(ingress::SECRETS).is_some_and(|list| ingress::names_secret(list, namespace, name))
    };
    lister.find(INGRESSES, Some(namespace), &mut is_its_ingress).is_some()
        || (is_certificate && lister.find(SERVICES, Some("kube-system"), &mut is_its_gateway).is_some())
}

fn suits(secret: &Value, purpose: Purpose) -> bool {
    let decode = |value: &Value| STANDARD.decode(value.as_str().unwrap_or_default()).ok();
    let data: Option<Vec<_>> = tree::entries(secret, "/data").map(|(key, value)| Some((key, decode(value)?))).collect();
    let Some(data) = data else { return false };
    purpose.check(text(secret, "/type"), data.iter().map(|(key, value)| (*key, value.as_slice()))).is_ok()
}

/// True if the field selector selects objects of `node` only. Parsed as it will be when it selects: its text may hold
/// `spec.nodeName=` inside an escaped value.
fn selects_node(resource: GroupResource, node: &str, selector: &str) -> bool {
    let Some(kind) = resource.kind() else { return false };
    Fields::parse(kind, selector).is_ok_and(|fields| fields.exact("spec.nodeName") == Some(node))
}

/// True if the pod names the object.
fn refers(pod: &Value, reference: Reference, name: &str) -> bool {
    references::granted_by(pod).any(|(what, named)| what == reference && named == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;
    use serde_json::json;

    fn cluster() -> FakeLister {
        let pod = |name: &str, node: &str, suffix: &str| {
            json!({"metadata": {"namespace": "a", "name": name}, "spec": {
                "nodeName": node, "serviceAccountName": format!("sa-{suffix}"),
                "imagePullSecrets": [{"name": format!("pull-{suffix}")}],
                "volumes": [
                    {"name": "s", "secret": {"secretName": format!("vol-{suffix}")}},
                    {"name": "p", "projected": {"sources": [{"configMap": {"name": format!("proj-{suffix}")}}]}},
                    {"name": "c", "persistentVolumeClaim": {"claimName": format!("claim-{suffix}")}}],
                "initContainers": [{"env": [{"valueFrom": {"secretKeyRef": {"name": format!("env-{suffix}")}}}]}],
                "containers": [{"envFrom": [{"configMapRef": {"name": format!("from-{suffix}")}}]}]}})
        };
        FakeLister::default()
            .with(PODS, pod("mine", "n1", "1"))
            .with(PODS, pod("other", "n2", "2"))
            .with(ATTACHMENTS, json!({"metadata": {"name": "mine"}, "spec": {"nodeName": "n1"}}))
            .with(ATTACHMENTS, json!({"metadata": {"name": "other"}, "spec": {"nodeName": "n2"}}))
            .with(
                VOLUMES,
                json!({"metadata": {"name": "pv1"}, "spec": {"claimRef": {"namespace": "a", "name": "claim-1"}, "csi": {
                    "nodeStageSecretRef": {"namespace": "disks", "name": "stage"},
                    "controllerExpandSecretRef": {"namespace": "disks", "name": "control"}}}}),
            )
            .with(CLAIMS, json!({"metadata": {"namespace": "a", "name": "claim-1"}, "spec": {"volumeName": "pv1"}}))
    }

    #[track_caller]
    fn check(verb: &str, resource: &str, namespace: &str, name: &str, selector: &str, want: bool) {
        let (group, resource) = match resource.split_once('.') {
            Some((resource, group)) => (group, resource),
            None => ("", resource),
        };
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let action = Action {
            verb,
            group,
            resource,
            subresource,
            namespace,
            name,
            field_selector: selector,
            ..Action::default()
        };
        assert_eq!(allows(&cluster(), "n1", &action), want, "{action:?}");
    }

    #[test]
    fn node_modifies_only_itself() {
        check("patch", "nodes/status", "", "n1", "", true);
        check("delete", "nodes", "", "n1", "", false);
        check("update", "leases.coordination.k8s.io", LEASE_NAMESPACE, "n1", "", true);
        check("update", "leases.coordination.k8s.io", LEASE_NAMESPACE, "n2", "", false);
        check("update", "leases.coordination.k8s.io", "default", "n1", "", false);
    }

    #[test]
    fn node_reads_only_its_pods() {
        check("watch", "pods", "", "", "spec.nodeName=n1", true);
        check("watch", "pods", "", "", "status.phase!=Failed,spec.nodeName==n1", true);
        check("watch", "pods", "", "", "spec.nodeName=n2", false);
        check("watch", "pods", "", "", "", false);
        check("watch", "pods", "", "", r"metadata.name!=x\,spec.nodeName=n1", false);
        check("watch", "pods", "", "", "spec.nodeName=n1,nonsense", false);
        check("get", "pods", "a", "mine", "", true);
        check("get", "pods", "a", "other", "", false);
        check("patch", "pods/status", "a", "mine", "", true);
        check("get", "pods/status", "a", "other", "", false);
        check("patch", "pods", "a", "mine", "", false);
    }

    #[test]
    fn node_reads_only_secrets_and_configmaps_referenced_by_its_pods() {
        for name in ["pull-1", "vol-1", "env-1"] {
            check("get", "secrets", "a", name, "", true);
        }
        for name in ["pull-2", "vol-2", "env-2", "", "unrelated"] {
            check("get", "secrets", "a", name, "", false);
        }
        check("get", "secrets", "b", "vol-1", "", false);
        check("list", "secrets", "a", "", "", false);
        check("get", "configmaps", "a", "proj-1", "", true);
        check("get", "configmaps", "a", "from-1", "", true);
        check("get", "configmaps", "a", "from-2", "", false);
        check("update", "configmaps", "a", "from-1", "", false);
    }

    #[test]
    fn node_accesses_only_tokens_and_volumes_of_its_pods() {
        check("create", "serviceaccounts/token", "a", "sa-1", "", true);
        check("create", "serviceaccounts/token", "a", "sa-2", "", false);
        check("get", "persistentvolumes", "", "pv1", "", true);
        check("get", "persistentvolumeclaims", "a", "claim-2", "", false);
        check("get", "persistentvolumes", "", "pv2", "", false);
        check("get", "secrets", "disks", "stage", "", true);
        check("get", "secrets", "a", "stage", "", false);
        check("get", "secrets", "disks", "control", "", false);
        check("list", "secrets", "disks", "", "", false);
    }

    #[test]
    fn serving_node_reads_tls_secrets_of_served_ingresses() {
        let door = |namespace: &str, secrets: &str| json!({"metadata": {"namespace": namespace, "name": "door", "annotations": {ingress::SECRETS: secrets}}});
        let web = |name: &str, class: &str| {
            json!({"metadata": {"namespace": "a", "name": name},
                "spec": {"ingressClassName": class, "tls": [{"secretName": format!("cert-{name}")}]}})
        };
        let class =
            |name: &str, controller: &str| json!({"metadata": {"name": name}, "spec": {"controller": controller}});
        let lister = FakeLister::default()
            .with(NODES, json!({"metadata": {"name": "n1", "annotations": {node_agent::INGRESS_PORT: "10244"}}}))
            .with(INGRESS_CLASSES, class("pintle", ingress::CONTROLLER))
            .with(INGRESS_CLASSES, class("nginx", "k8s.io/ingress-nginx"))
            .with(INGRESSES, web("web", "pintle"))
            .with(INGRESSES, web("other", "nginx"))
            .with(SERVICES, door("kube-system", "a/cert-gateway"))
            .with(SERVICES, door("a", "a/cert-mine"));
        let reads = |verb, namespace, name| {
            allows(&lister, "n1", &Action { verb, resource: "secrets", namespace, name, ..Action::default() })
        };
        assert!(reads("get", "a", "cert-web") && reads("get", "a", "cert-gateway"));
        for (verb, namespace, name) in [
            ("get", "a", "cert-other"),
            // A Service in another namespace grants no access.
            ("get", "a", "cert-mine"),
            ("get", "b", "cert-web"),
            ("list", "a", "cert-web"),
            ("get", "a", ""),
            ("update", "a", "cert-web"),
        ] {
            assert!(!reads(verb, namespace, name), "{verb} {namespace}/{name}");
        }
    }

    #[test]
    fn node_identity_requires_nodes_group() {
        let user =
            |name: &str, group: &str| UserInfo { name: name.into(), groups: vec![group.into()], ..UserInfo::default() };
        assert_eq!(node_name(&user("system:node:n1", NODES_GROUP)), Some("n1"));
        assert_eq!(node_name(&user("system:node:n1", "other")), None);
        assert_eq!(node_name(&user("system:node:", NODES_GROUP)), None);
    }

    #[test]
    fn node_does_not_read_volume_attachments_of_other_nodes() {
        for (name, want) in [("mine", true), ("missing", true), ("other", false), ("", false)] {
            check("get", "volumeattachments.storage.k8s.io", "", name, "", want);
        }
    }
}
