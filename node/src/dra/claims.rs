//! The record of the ResourceClaims that this node's pods use, and of their prepared devices. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::ResourceClaim;
use pintle_proto::pod_resources::{CdiDevice, ClaimResource, DynamicResource};
use serde::{Deserialize, Serialize};

/// The checkpoint's content: claims by uid.
pub(super) type Claims = BTreeMap<String, Claim>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub namespace: String,
    pub name: String,
    /// The uids of the pods that use it.
    pub pods: BTreeSet<String>,
    /// The devices of each driver in its allocation; `None` until that driver has prepared them.
    pub drivers: BTreeMap<String, Option<Vec<Device>>>,
    /// Whether this process has had it prepared. What drivers prepare does not survive a reboot.
    #[serde(skip)]
    pub is_current: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Device {
    /// The requests that it is for; empty means all.
    pub requests: Vec<String>,
    pub cdi_ids: Vec<String>,
    /// The pool and the name are empty in the checkpoints of earlier releases.
    pub pool: String,
    pub name: String,
    pub share_id: Option<String>,
}

/// A ResourceClaim that a pod references.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reference<'a> {
    /// Its name within the pod.
    pub alias: &'a str,
    pub name: &'a str,
    pub is_generated: bool,
}

/// # Errors
/// A claim has not been generated from its template yet.
pub(super) fn references(pod: &Pod) -> Result<Vec<Reference<'_>>, String> {
    let mut references = Vec::new();
    for claim in pod.spec.iter().flat_map(|spec| spec.resource_claims.iter().flatten()) {
        let alias = claim.name.as_str();
        if let Some(name) = &claim.resource_claim_name {
            references.push(Reference { alias, name, is_generated: false });
            continue;
        }
        let mut statuses = pod.status.iter().flat_map(|status| status.resource_claim_statuses.iter().flatten());
        let status = statuses.find(|status| status.name == alias);
        let status = status.ok_or_else(|| format!("the ResourceClaim for {alias:?} is not created yet"))?;
        // A status without a name says that no claim is needed.
        references.extend(status.resource_claim_name.as_deref().map(|name| Reference {
            alias,
            name,
            is_generated: true,
        }));
    }
    Ok(references)
}

impl Claim {
    /// # Errors
    /// The pod may not use `stored`. A pod that names its node bypasses the scheduler, so this is the only check.
    pub(super) fn of(stored: &ResourceClaim, pod: &Pod, is_generated: bool) -> Result<Self, String> {
        let (name, uid) = (stored.metadata.name.clone().unwrap_or_default(), pod.metadata.uid.as_ref());
        let mut owners = stored.metadata.owner_references.iter().flatten();
        if is_generated && !owners.any(|owner| owner.controller == Some(true) && Some(&owner.uid) == uid) {
            return Err(format!("ResourceClaim {name} was not created for this pod (pod is not owner)"));
        }
        let status = stored.status.as_ref();
        if !status.iter().flat_map(|status| status.reserved_for.iter().flatten()).any(|user| Some(&user.uid) == uid) {
            return Err(format!("the pod is not allowed to use ResourceClaim {name}: it is not reserved for the pod"));
        }
        let allocation = status.and_then(|status| status.allocation.as_ref());
        let allocation = allocation.ok_or_else(|| format!("ResourceClaim {name} is not allocated"))?;
        let results = allocation.devices.iter().flat_map(|devices| devices.results.iter().flatten());
        let drivers = results.map(|result| (result.driver.clone(), None)).collect();
        Ok(Self { namespace: stored.metadata.namespace.clone().unwrap_or_default(), name, drivers, ..Self::default() })
    }
}

/// The uid and the record of the claim with this name that `pod` uses.
pub(super) fn find<'c>(claims: &'c Claims, pod: &Pod, name: &str) -> Option<(&'c String, &'c Claim)> {
    let uid = pod.metadata.uid.as_ref()?;
    claims.iter().find(|(_, claim)| claim.name == name && claim.pods.contains(uid))
}

/// The uid of a deleted claim with the same name that is still prepared. It may well hold the same devices.
pub(super) fn predecessor<'c>(claims: &'c Claims, uid: &str, claim: &Claim) -> Option<&'c str> {
    let has_same_name = |other: &Claim| other.name == claim.name && other.namespace == claim.namespace;
    claims.iter().find(|(key, other)| *key != uid && has_same_name(other)).map(|(key, _)| key.as_str())
}

/// The CDI devices of `container`; `None` if one of its claims is not prepared.
pub(super) fn cdi_ids(claims: &Claims, pod: &Pod, container: &Container) -> Option<Vec<String>> {
    let (references, mut ids) = (references(pod).ok()?, Vec::new());
    for used in container.resources.iter().flat_map(|resources| resources.claims.iter().flatten()) {
        let Some(reference) = references.iter().find(|reference| reference.alias == used.name) else { continue };
        let request = used.request.as_ref().filter(|request| !request.is_empty());
        let is_meant = |device: &&Device| {
            // A request with alternatives is reported as `request/subrequest`.
            let names = |name: &String| request.is_none_or(|request| name.split('/').next() == Some(request));
            device.requests.is_empty() || device.requests.iter().any(names)
        };
        for devices in find(claims, pod, reference.name)?.1.drivers.values() {
            for id in devices.as_ref()?.iter().filter(is_meant).flat_map(|device| &device.cdi_ids) {
                if !ids.contains(id) {
                    ids.push(id.clone());
                }
            }
        }
    }
    Some(ids)
}

/// The claims that `container` uses. Like a kubelet, it lists all devices of a claim, whichever request is used.
pub(super) fn dynamic_resources(claims: &Claims, pod: &Pod, container: &Container) -> Vec<DynamicResource> {
    let uses = container.resources.as_ref().and_then(|resources| resources.claims.as_deref()).unwrap_or_default();
    // Nothing is prepared for a pod while one of its claims is missing.
    let references = references(pod).unwrap_or_default();
    let used = references.iter().filter(|reference| uses.iter().any(|used| used.name == reference.alias));
    used.filter_map(|reference| find(claims, pod, reference.name)).map(|(_, claim)| dynamic_resource(claim)).collect()
}

fn dynamic_resource(claim: &Claim) -> DynamicResource {
    let mut claim_resources = Vec::new();
    for (driver, devices) in &claim.drivers {
        claim_resources.extend(devices.iter().flatten().map(|device| ClaimResource {
            cdi_devices: device.cdi_ids.iter().map(|id| CdiDevice { name: id.clone() }).collect(),
            driver_name: driver.clone(),
            pool_name: device.pool.clone(),
            device_name: device.name.clone(),
            share_id: device.share_id.clone(),
        }));
    }
    DynamicResource { claim_name: claim.name.clone(), claim_namespace: claim.namespace.clone(), claim_resources }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(uses: Value) -> Pod {
        let spec = json!({"resourceClaims": [{"name": "gpu", "resourceClaimName": "shared"}],
            "containers": [{"name": "c", "resources": {"claims": uses}}]});
        serde_json::from_value(json!({"metadata": {"uid": "u"}, "spec": spec})).expect("a pod")
    }

    #[test]
    fn a_container_gets_the_devices_of_its_requests() {
        let device = |request: &str, id: &str| Device {
            requests: [request].into_iter().filter(|name| !name.is_empty()).map(str::to_owned).collect(),
            cdi_ids: vec![id.to_owned()],
            ..Device::default()
        };
        let ids = |devices: Option<Vec<Device>>, uses: Value| {
            let (drivers, pod) = ([("d".to_owned(), devices)].into(), pod(uses));
            let claim = Claim { name: "shared".into(), pods: ["u".to_owned()].into(), drivers, ..Claim::default() };
            let container = &pod.spec.as_ref().expect("spec").containers[0];
            cdi_ids(&[("c1".to_owned(), claim)].into(), &pod, container).map(|ids| ids.join(" "))
        };
        let prepared = || Some(vec![device("a/large", "x=1"), device("b", "x=2"), device("", "x=3")]);
        assert_eq!(ids(prepared(), json!([{"name": "gpu"}])).as_deref(), Some("x=1 x=2 x=3"));
        assert_eq!(ids(prepared(), json!([{"name": "gpu", "request": "a"}])).as_deref(), Some("x=1 x=3"));
        assert_eq!(ids(prepared(), json!([])).as_deref(), Some(""));
        assert_eq!(ids(None, json!([{"name": "gpu"}])), None);
    }

    #[test]
    fn pod_resources_list_a_claim_once_also_from_an_older_checkpoint() {
        let devices = json!([{"requests": ["a"], "cdi_ids": ["x=1"], "pool": "p", "name": "0"},
            {"requests": ["b"], "cdi_ids": ["x=2"]}]);
        let claim = json!({"namespace": "ns", "name": "shared", "pods": ["u"], "drivers": {"d": devices}});
        let claims: Claims = serde_json::from_value(json!({"c1": claim})).expect("a checkpoint");
        let listed = |uses: Value| -> Vec<String> {
            let pod = pod(uses);
            let listed = dynamic_resources(&claims, &pod, &pod.spec.as_ref().expect("spec").containers[0]);
            let devices = listed.into_iter().flat_map(|claim| claim.claim_resources);
            devices.map(|it| format!("{}/{} {}", it.pool_name, it.device_name, it.cdi_devices[0].name)).collect()
        };
        let both = json!([{"name": "gpu", "request": "a"}, {"name": "gpu", "request": "b"}]);
        assert_eq!(listed(both), ["p/0 x=1", "/ x=2"]);
        assert!(listed(json!([])).is_empty());
    }

    #[test]
    fn a_recreated_claim_has_a_predecessor() {
        let claim = |namespace: &str| Claim { namespace: namespace.into(), name: "gpu".into(), ..Claim::default() };
        let claims = [("old".to_owned(), claim("a"))].into();
        assert_eq!(predecessor(&claims, "new", &claim("a")), Some("old"));
        assert_eq!(predecessor(&claims, "old", &claim("a")), None);
        assert_eq!(predecessor(&claims, "new", &claim("b")), None);
    }

    #[test]
    fn a_pod_uses_only_a_claim_that_is_reserved_for_it() {
        let check = |reserved: &str, is_generated| {
            let status = json!({"reservedFor": [{"name": "p", "resource": "pods", "uid": reserved}],
                "allocation": {"devices": {"results": [{"driver": "d", "pool": "p", "device": "0", "request": "a"}]}}});
            let stored = serde_json::from_value(json!({"spec": {}, "status": status})).expect("a claim");
            Claim::of(&stored, &pod(json!([])), is_generated).map(|claim| claim.drivers.len())
        };
        assert_eq!(check("u", false), Ok(1));
        assert!(check("other", false).is_err_and(|why| why.contains("not reserved")));
        assert!(check("u", true).is_err_and(|why| why.contains("not owner")));
    }
}
