//! NodeRestriction for TokenRequests: a node may only request tokens that are bound to its own pods, for audiences that
//! those pods use.

use pintle_api::status::Status;
use serde_json::Value;

use crate::auth::authz::rules::Action;
use crate::auth::authz::{Authorizer, node};
use crate::storage::lister::{CLAIMS, GroupResource, Lister, PODS, VOLUMES, items, text, uid_of};
use crate::types::VirtualCall;

const DRIVERS: GroupResource = GroupResource("storage.k8s.io", "csidrivers");
/// The RBAC verb that lets a node request an audience that no pod uses. The audience takes the position of the
/// resource.
const ANY_AUDIENCE: &str = "request-serviceaccounts-token-audience";

/// # Errors
/// 403 with what is wrong.
pub(super) fn restrict(
    lister: &dyn Lister,
    authorizer: &Authorizer,
    node: &str,
    call: &VirtualCall,
) -> Result<(), Status> {
    let refuse = |why: &str| Err(Status::forbidden("", "serviceaccounts", &call.info.name, why));
    let bound = |field: &str| text(&call.body, &format!("/spec/boundObjectRef/{field}"));
    if bound("kind") != "Pod" || bound("apiVersion") != "v1" {
        return refuse("node requested token not bound to a pod");
    }
    if bound("uid").is_empty() {
        return refuse("node requested token with a pod binding without a uid");
    }
    let pod = lister.get(PODS, &call.info.namespace, bound("name"));
    let Some(pod) = pod.filter(|pod| uid_of(pod) == bound("uid") && node::bound_to(pod, node)) else {
        return refuse("node requested token bound to a pod scheduled on a different node");
    };
    let requested: Vec<&str> = items(&call.body, "/spec/audiences").filter_map(Value::as_str).collect();
    let audience = match requested[..] {
        [] => "",
        [one] => one,
        _ => return refuse("node may only request 0 or 1 audiences"),
    };
    if items(&pod, "/spec/volumes").any(|volume| wants(lister, &call.info.namespace, &pod, volume, audience)) {
        return Ok(());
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
    let user = &call.user.name;
    refuse(&format!(
        "audience {audience:?} not found in pod spec volume, {user} is not authorized to request tokens for this audience"
    ))
}

/// Whether a volume of the pod needs a token for this audience: for its files, or for the driver that mounts it.
fn wants(lister: &dyn Lister, namespace: &str, pod: &Value, volume: &Value, audience: &str) -> bool {
    let mut projected = items(volume, "/projected/sources").filter_map(|source| source.get("serviceAccountToken"));
    if projected.any(|token| text(token, "/audience") == audience) {
        return true;
    }
    let driver = match volume.get("ephemeral") {
        Some(_) => driver_of(lister, namespace, &format!("{}-{}", text(pod, "/metadata/name"), text(volume, "/name"))),
        None => match text(volume, "/persistentVolumeClaim/claimName") {
            "" => text(volume, "/csi/driver").to_owned(),
            claim => driver_of(lister, namespace, claim),
        },
    };
    let driver = if driver.is_empty() { None } else { lister.get(DRIVERS, "", &driver) };
    driver.is_some_and(|driver| items(&driver, "/spec/tokenRequests").any(|one| text(one, "/audience") == audience))
}

/// Returns the CSI driver of a PVC's volume; empty if there is none.
fn driver_of(lister: &dyn Lister, namespace: &str, claim: &str) -> String {
    let volume = lister.get(CLAIMS, namespace, claim).map(|claim| text(&claim, "/spec/volumeName").to_owned());
    let volume = volume.filter(|name| !name.is_empty()).and_then(|name| lister.get(VOLUMES, "", &name));
    volume.map(|volume| text(&volume, "/spec/csi/driver").to_owned()).unwrap_or_default()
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
