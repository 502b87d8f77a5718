//! NodeRestriction for TokenRequests: a node may only request tokens that are bound to its own pods, for audiences that
//! those pods use.

use pintle_api::status::Status;
use serde_json::Value;

use crate::auth::authz::rules::Action;
use crate::auth::authz::{Authorizer, node};
use crate::auth::tokens::request::uid_mismatch;
use crate::storage::lister::{CLAIMS, GroupResource, Lister, PODS, VOLUMES, items, text, uid_of};
use crate::types::VirtualCall;

const DRIVERS: GroupResource = GroupResource("storage.k8s.io", "csidrivers");
/// The RBAC verb that lets a node request an audience that no pod uses. The audience takes the position of the
/// resource.
const ANY_AUDIENCE: &str = "request-serviceaccounts-token-audience";
/// In-tree volume types, each with the CSI driver through which a kubelet mounts it.
const MIGRATED: [(&str, &str); 7] = [
    ("awsElasticBlockStore", "ebs.csi.aws.com"),
    ("azureDisk", "disk.csi.azure.com"),
    ("azureFile", "file.csi.azure.com"),
    ("cinder", "cinder.csi.openstack.org"),
    ("gcePersistentDisk", "pd.csi.storage.gke.io"),
    ("portworxVolume", "pxd.portworx.com"),
    ("vsphereVolume", "csi.vsphere.vmware.com"),
];

/// # Errors
/// 403 with what is wrong; 404 if the pod does not exist.
pub(super) fn restrict(
    lister: &dyn Lister,
    authorizer: &Authorizer,
    node: &str,
    call: &VirtualCall,
) -> Result<(), Status> {
    let refuse = |why: &str| Err(Status::forbidden("", "serviceaccounts", &call.info.name, why));
    let bound = |field: &str| text(&call.body, &format!("/spec/boundObjectRef/{field}"));
    if bound("kind") != "Pod" || bound("apiVersion") != "v1" || bound("name").is_empty() {
        return refuse("node requested token not bound to a pod");
    }
    if bound("uid").is_empty() {
        return refuse("node requested token with a pod binding without a uid");
    }
    let pod = lister.get(PODS, &call.info.namespace, bound("name"));
    let pod = pod.ok_or_else(|| Status::not_found("", "pods", bound("name")))?;
    if uid_of(&pod) != bound("uid") {
        return refuse(&uid_mismatch(bound("uid")));
    }
    if !node::bound_to(&pod, node) {
        return refuse("node requested token bound to a pod scheduled on a different node");
    }

    let requested: Vec<&str> = items(&call.body, "/spec/audiences").filter_map(Value::as_str).collect();
    let audience = match requested[..] {
        [] => "",
        [one] => one,
        _ => return refuse("node may only request 0 or 1 audiences"),
    };
    let mut missing = Vec::new();
    for volume in items(&pod, "/spec/volumes") {
        match wants(lister, &call.info.namespace, &pod, volume, audience) {
            Ok(true) => return Ok(()),
            Ok(false) => (),
            Err(error) => missing.push(error),
        }
    }

    let action = Action {
        verb: ANY_AUDIENCE,
        version: "v1",
        resource: audience,
        namespace: &call.info.namespace,
        name: &call.info.name,
        ..Action::default()
    };
    if authorizer.decide(&call.user, &action).allowed {
        return Ok(());
    }
    if !missing.is_empty() {
        return refuse(&format!("error validating audience {audience:?}: {}", missing.join(", ")));
    }
    refuse(&format!("{} is not authorized to request tokens for audience {audience:?}", call.user.name))
}

/// Whether a volume of the pod needs a token for this audience: for its files, or for the driver that mounts it.
///
/// # Errors
/// Names the PVC, PersistentVolume or CSIDriver that does not exist.
fn wants(lister: &dyn Lister, namespace: &str, pod: &Value, volume: &Value, audience: &str) -> Result<bool, String> {
    let mut projected = items(volume, "/projected/sources").filter_map(|source| source.get("serviceAccountToken"));
    if projected.any(|token| text(token, "/audience") == audience) {
        return Ok(true);
    }
    let name = match volume.get("ephemeral") {
        Some(_) => {
            driver_of_claim(lister, namespace, &format!("{}-{}", text(pod, "/metadata/name"), text(volume, "/name")))?
        }
        None => match text(volume, "/persistentVolumeClaim/claimName") {
            "" => driver_of(volume).to_owned(),
            claim => driver_of_claim(lister, namespace, claim)?,
        },
    };
    if name.is_empty() {
        return Ok(false);
    }
    let driver =
        lister.get(DRIVERS, "", &name).ok_or_else(|| format!("csidriver.storage.k8s.io {name:?} not found"))?;
    Ok(items(&driver, "/spec/tokenRequests").any(|one| text(one, "/audience") == audience))
}

fn driver_of_claim(lister: &dyn Lister, namespace: &str, name: &str) -> Result<String, String> {
    let claim =
        lister.get(CLAIMS, namespace, name).ok_or_else(|| format!("persistentvolumeclaim {name:?} not found"))?;
    let name = text(&claim, "/spec/volumeName");
    let volume = lister.get(VOLUMES, "", name).ok_or_else(|| format!("persistentvolume {name:?} not found"))?;
    Ok(driver_of(&volume["spec"]).to_owned())
}

/// Returns the CSI driver of a volume source; empty if there is none.
fn driver_of(source: &Value) -> &str {
    match MIGRATED.into_iter().find(|(field, _)| source[*field].is_object()) {
        Some((_, driver)) => driver,
        None => text(source, "/csi/driver"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pintle_api::kinds::by_resource;
    use serde_json::json;

    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::{RequestInfo, UserInfo};

    fn cluster() -> FakeLister {
        let volumes = json!([
            {"name": "api", "projected": {"sources": [{"serviceAccountToken": {"path": "token"}}]}},
            {"name": "vault", "projected": {"sources": [{"serviceAccountToken": {"audience": "vault"}}]}},
            {"name": "inline", "csi": {"driver": "secrets.example"}},
            {"name": "data", "persistentVolumeClaim": {"claimName": "data"}},
            {"name": "scratch", "ephemeral": {"volumeClaimTemplate": {}}},
        ]);
        let driver = |name: &str, audience: &str| json!({"metadata": {"name": name}, "spec": {"tokenRequests": [{"audience": audience}]}});
        let claim = |name: &str| json!({"metadata": {"namespace": "a", "name": name}, "spec": {"volumeName": name}});
        let volume =
            |name: &str, driver: &str| json!({"metadata": {"name": name}, "spec": {"csi": {"driver": driver}}});
        let pod = json!({"metadata": {"namespace": "a", "name": "web", "uid": "u"}, "spec": {"nodeName": "n1", "volumes": volumes}});
        FakeLister::default()
            .with(PODS, pod)
            .with(DRIVERS, driver("secrets.example", "secrets"))
            .with(DRIVERS, driver("disks.example", "disks"))
            .with(DRIVERS, driver("unused.example", "unused"))
            .with(CLAIMS, claim("data"))
            .with(CLAIMS, claim("web-scratch"))
            .with(VOLUMES, volume("data", "disks.example"))
            .with(VOLUMES, volume("web-scratch", "disks.example"))
    }

    #[test]
    fn node_gets_tokens_only_for_audiences_of_its_pods() {
        let lister = Arc::new(cluster());
        let authorizer = Authorizer::new(lister.clone());
        let table: [(&str, &[&str], bool); 8] = [
            ("n1", &[], true),
            ("n1", &["vault"], true),
            ("n1", &["secrets"], true),
            ("n1", &["disks"], true),
            ("n1", &["unused"], false),
            ("n1", &["bank"], false),
            ("n1", &["vault", "secrets"], false),
            ("n2", &["vault"], false),
        ];
        for (node, audiences, want) in table {
            let spec = json!({"audiences": audiences,
                "boundObjectRef": {"kind": "Pod", "apiVersion": "v1", "name": "web", "uid": "u"}});
            let call = VirtualCall {
                kind: by_resource("", "v1", "serviceaccounts").expect("served").clone(),
                user: UserInfo {
                    name: format!("system:node:{node}"),
                    groups: vec!["system:nodes".into()],
                    ..UserInfo::default()
                },
                info: RequestInfo { namespace: "a".into(), name: "default".into(), ..RequestInfo::default() },
                dry_run: false,
                body: json!({"spec": spec}),
                fence: None,
            };
            assert_eq!(restrict(&*lister, &authorizer, node, &call).is_ok(), want, "{node} {audiences:?}");
        }
    }
}
