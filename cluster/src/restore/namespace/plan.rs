//! Decides, without I/O, which of a namespace's old objects to recreate, in which order and in which form.
//!
//! An object comes before whatever would act on its absence. So configuration and data come before workloads, and
//! dependents before their owners: a Deployment or an operator then finds what it made, and creates nothing again.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use pintle_api::kinds;
use pintle_common::admin_client::segment;
use serde_json::Value;

/// The annotation of a Namespace with the moment to which an unfinished restore returns it.
pub const RESTORING_TO: &str = "pintle.io/restoring-to";
/// The annotation of a Namespace with the time at which its controllers resume.
pub const PAUSED_UNTIL: &str = "pintle.io/paused-until";
/// The annotation of a Namespace with the `--skip` patterns of an unfinished restore, as a JSON list.
pub const RESTORE_SKIPS: &str = "pintle.io/restore-skips";
/// The annotation of a Namespace whose unfinished restore has `--allow-empty-volumes`.
pub const RESTORE_ALLOWS_EMPTY: &str = "pintle.io/restore-allows-empty-volumes";
/// The annotation of a Service with the addresses that it gets from `load-balancer-pool` if they are free.
pub const PREFERRED_ADDRESSES: &str = "pintle.io/preferred-addresses";

/// What no workload may start without, in the order of creation. A token Secret needs its account, and a binding its
/// Role. A LimitRange would reject the PVCs that predate it.
const CONFIGURATION: [(&str, &str); 10] = [
    ("v1", "serviceaccounts"),
    ("v1", "secrets"),
    ("v1", "configmaps"),
    ("v1", "persistentvolumeclaims"),
    ("v1", "services"),
    ("v1", "endpoints"),
    ("rbac.authorization.k8s.io/v1", "roles"),
    ("rbac.authorization.k8s.io/v1", "rolebindings"),
    ("networking.k8s.io/v1", "networkpolicies"),
    ("v1", "limitranges"),
];

const WORKLOADS: [(&str, &str); 7] = [
    ("apps/v1", "daemonsets"),
    ("apps/v1", "deployments"),
    ("apps/v1", "replicasets"),
    ("apps/v1", "statefulsets"),
    ("batch/v1", "cronjobs"),
    ("batch/v1", "jobs"),
    ("v1", "replicationcontrollers"),
];

/// The longest chain of owners that is followed, since owner references may form a cycle.
const OWNER_DEPTH: usize = 32;

/// The objects that are created together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Namespace,
    Configuration,
    /// Built-in kinds that start nothing, such as Ingresses and ControllerRevisions.
    Other,
    Quotas,
    Workloads,
    /// These follow the workloads, because no pause reaches an operator outside the namespace.
    CustomResources,
    /// These come last, because the scheduler and the nodes act on them at once.
    Pods,
}

impl Stage {
    /// The stages after the Namespace. A quota must precede the first pod, but would reject objects that predate it.
    pub fn order(is_paused: bool) -> [Self; 6] {
        if is_paused {
            [Self::Configuration, Self::Other, Self::Workloads, Self::CustomResources, Self::Quotas, Self::Pods]
        } else {
            [Self::Configuration, Self::Other, Self::Quotas, Self::Workloads, Self::CustomResources, Self::Pods]
        }
    }
}

/// An object as it was stored.
#[derive(Clone, Debug)]
pub struct Old {
    pub resource: String,
    pub object: Value,
}

impl Old {
    pub fn name(&self) -> &str {
        text(&self.object["metadata"]["name"])
    }

    pub fn uid(&self) -> &str {
        uid(&self.object)
    }

    /// Such as `deployment/web`.
    pub fn label(&self) -> String {
        format!("{}/{}", text(&self.object["kind"]).to_lowercase(), self.name())
    }

    /// Whether `pattern` names it by its kind or its resource.
    pub fn matches(&self, pattern: &str) -> bool {
        matches(pattern, text(&self.object["kind"]), self.name()) || matches(pattern, &self.resource, self.name())
    }

    pub fn is(&self, api_version: &str, resource: &str) -> bool {
        self.object["apiVersion"] == api_version && self.resource == resource
    }

    pub fn is_namespace(&self) -> bool {
        self.is("v1", "namespaces")
    }

    fn is_custom(&self) -> bool {
        let (group, version) = kinds::split_api_version(text(&self.object["apiVersion"])).unwrap_or_default();
        kinds::by_resource(group, version, &self.resource).is_none()
    }

    pub fn owners(&self) -> &[Value] {
        items(&self.object["metadata"]["ownerReferences"])
    }

    /// The UID of its controlling owner.
    pub fn controller(&self) -> Option<&str> {
        self.owners().iter().find(|owner| owner["controller"] == true).map(|owner| text(&owner["uid"]))
    }

    pub fn stage(&self) -> Stage {
        if self.is_namespace() {
            Stage::Namespace
        } else if self.position_in(&CONFIGURATION).is_some() {
            Stage::Configuration
        } else if self.position_in(&WORKLOADS).is_some() {
            Stage::Workloads
        } else if self.is("v1", "resourcequotas") {
            Stage::Quotas
        } else if self.is("v1", "pods") {
            Stage::Pods
        } else if self.is_custom() {
            Stage::CustomResources
        } else {
            Stage::Other
        }
    }

    fn position_in(&self, resources: &[(&str, &str)]) -> Option<usize> {
        resources.iter().position(|(api_version, resource)| self.is(api_version, resource))
    }

    /// The path of its collection in the API.
    pub fn collection(&self) -> String {
        let root = api_root(text(&self.object["apiVersion"]));
        match self.object["metadata"]["namespace"].as_str() {
            Some(namespace) => format!("{root}/namespaces/{namespace}/{}", self.resource),
            None => format!("{root}/{}", self.resource),
        }
    }

    pub fn path(&self) -> String {
        format!("{}/{}", self.collection(), segment(self.name()))
    }

    /// Whether a controller or a node creates it again from other objects.
    fn is_derived(&self) -> bool {
        let labels = &self.object["metadata"]["labels"];
        let is_controlled = self.controller().is_some();
        let annotations = &self.object["metadata"]["annotations"];
        self.is("v1", "events")
            || self.is("coordination.k8s.io/v1", "leases")
            || self.resource == "podcertificaterequests"
            || (self.is("v1", "configmaps") && self.name() == "kube-root-ca.crt")
            || (self.is("v1", "endpoints") && !labels["endpoints.kubernetes.io/managed-by"].is_null())
            || (is_controlled && (self.is("v1", "pods") || self.is("discovery.k8s.io/v1", "endpointslices")))
            // A pod does not start with a claim that was made for its predecessor.
            || (self.resource == "resourceclaims" && !annotations["resource.kubernetes.io/pod-claim-name"].is_null())
    }

    pub fn is_claim(&self) -> bool {
        self.is("v1", "persistentvolumeclaims")
    }

    /// The names of the PVCs that a controller makes for this pod's ephemeral volumes.
    fn ephemeral_claims(&self) -> Vec<String> {
        let volumes = items(&self.object["spec"]["volumes"]).iter().filter(|volume| !volume["ephemeral"].is_null());
        volumes.map(|volume| format!("{}-{}", self.name(), text(&volume["name"]))).collect()
    }

    /// Whether its controller may create an empty PVC in place of a missing `claim`.
    pub fn recreates(&self, claim: &Self) -> bool {
        if self.is_custom() {
            return claim.owners().iter().any(|owner| owner["uid"] == self.uid());
        }

        let is_its_template = |template: &Value| {
            let prefix = format!("{}-{}-", text(&template["metadata"]["name"]), self.name());
            claim.name().strip_prefix(&prefix).is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
        };
        items(&self.object["spec"]["volumeClaimTemplates"]).iter().any(is_its_template)
    }

    /// The revision at which a StatefulSet's partition holds some pods, if it differs from the template's. Only the
    /// status names it.
    pub fn held_revision(&self) -> Option<&str> {
        let status = &self.object["status"];
        let partition = self.object["spec"]["updateStrategy"]["rollingUpdate"]["partition"].as_i64().unwrap_or(0);
        if !self.is("apps/v1", "statefulsets")
            || partition <= 0
            || status["currentRevision"] == status["updateRevision"]
        {
            return None;
        }
        status["currentRevision"].as_str()
    }

    /// The Jobs in a CronJob's `status.active`. Its controller adds none that it has not created itself.
    pub fn active_jobs(&self) -> &[Value] {
        if self.is("batch/v1", "cronjobs") { items(&self.object["status"]["active"]) } else { &[] }
    }

    /// Returns the reason why the object must not be recreated, if it shows one itself.
    pub fn skip_reason(&self) -> Option<&'static str> {
        if is_terminating(&self.object) {
            return Some("it was being deleted at that time");
        }
        (self.has_ended("Succeeded", "Complete") || self.has_ended("Failed", "Failed"))
            .then_some("it had finished, and would run again")
    }

    /// Whether it is a pod in `phase`, or a Job with `condition`.
    fn has_ended(&self, phase: &str, condition: &str) -> bool {
        let status = &self.object["status"];
        let has_condition =
            items(&status["conditions"]).iter().any(|it| it["type"] == condition && it["status"] == "True");
        (self.is("v1", "pods") && status["phase"] == phase) || (self.is("batch/v1", "jobs") && has_condition)
    }

    /// Whether it is a Job, or a pod without a controller, that may have run to completion later.
    pub fn may_finish(&self) -> bool {
        let is_finite_pod = self.is("v1", "pods") && self.object["spec"]["restartPolicy"] != "Always";
        (is_finite_pod || self.is("batch/v1", "jobs")) && !self.is_derived() && self.skip_reason().is_none()
    }

    /// Whether it had done a part of its work.
    pub fn has_started(&self) -> bool {
        self.may_finish() && !self.object["status"]["startTime"].is_null()
    }

    /// Whether `live` is the empty `default` ServiceAccount that a controller has made in place of this one.
    pub fn is_replaced_by_placeholder(&self, live: &Value) -> bool {
        if !self.is("v1", "serviceaccounts") || self.name() != "default" || uid(live) == self.uid() {
            return false;
        }

        let is_unset = |value: &Value| value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        let has_no_fields = ["secrets", "imagePullSecrets", "automountServiceAccountToken"].map(|field| &live[field]);
        let has_no_metadata = ["labels", "annotations", "ownerReferences"].map(|field| &live["metadata"][field]);
        has_no_fields.into_iter().chain(has_no_metadata).all(is_unset) && !self.differences(live).is_empty()
    }

    /// The body of the request that creates it, without owners and without what the cluster assigns.
    pub fn body(&self) -> Value {
        let mut body = self.object.clone();
        // Without a status subresource, the status is ordinary data. With one, the API server ignores it.
        if !self.is_custom() {
            remove(&mut body, "", &["status"]);
        }
        let assigned =
            ["uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "ownerReferences"];
        remove(&mut body, "/metadata", &assigned);
        remove(&mut body, "/metadata", &["deletionTimestamp", "deletionGracePeriodSeconds"]);

        if self.is_namespace() {
            remove(
                &mut body,
                "/metadata/annotations",
                &[RESTORING_TO, PAUSED_UNTIL, RESTORE_SKIPS, RESTORE_ALLOWS_EMPTY],
            );
        } else if self.is("v1", "services") {
            remove(&mut body, "/metadata/annotations", &[PREFERRED_ADDRESSES]);
        } else if self.is("v1", "pods") {
            remove(&mut body, "/spec", &["priority", "ephemeralContainers"]);
            if !self.chooses_its_node() {
                remove(&mut body, "/spec", &["nodeName"]);
            }
        } else if self.is("v1", "persistentvolumeclaims") {
            // With it, the PVC would be Lost until its volume is back.
            remove(&mut body, "/metadata/annotations", &["pv.kubernetes.io/bind-completed"]);
            if body["spec"]["volumeName"].is_null() {
                release_volume(&mut body);
            }
        } else if self.is("v1", "secrets") && body["type"] == "kubernetes.io/service-account-token" {
            remove(&mut body, "", &["data"]);
            remove(&mut body, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
        } else if self.is("batch/v1", "jobs") && body["spec"]["manualSelector"] != true {
            remove(&mut body, "/spec", &["selector"]);
            for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                remove(&mut body, labels, &["controller-uid", "batch.kubernetes.io/controller-uid"]);
            }
        }

        if body["metadata"]["annotations"].as_object().is_some_and(|annotations| annotations.is_empty()) {
            remove(&mut body, "/metadata", &["annotations"]);
        }
        body
    }

    /// Whether the pod's author has set its node. The scheduler's choice has no field manager.
    fn chooses_its_node(&self) -> bool {
        let managers = items(&self.object["metadata"]["managedFields"]);
        managers.iter().any(|entry| entry.pointer("/fieldsV1/f:spec/f:nodeName").is_some())
    }

    /// The fields in which `live` differs, such as `spec.replicas`.
    pub fn differences(&self, live: &Value) -> Vec<String> {
        let live = Self { resource: self.resource.clone(), object: live.clone() };
        let mut bodies = [self.body(), live.body()];
        for body in &mut bodies {
            remove(body, "", &["status"]);
        }

        let mut fields = Vec::new();
        compare("", &bodies[0], &bodies[1], &mut fields);
        fields
    }
}

/// Removes the objects that come back by themselves. They are not even reported.
pub fn remove_derived(objects: &mut Vec<Old>) {
    let pods = objects.iter().filter(|old| old.is("v1", "pods"));
    let ephemeral: BTreeSet<String> = pods.flat_map(Old::ephemeral_claims).collect();
    let is_ephemeral = |old: &Old| old.is_claim() && ephemeral.contains(old.name()) && old.owners().iter().any(is_pod);
    objects.retain(|old| !old.is_derived() && !is_ephemeral(old));

    // What belongs to such pods alone, such as a leader's lock, would never be garbage collected. Data stays.
    let uids: BTreeSet<String> = objects.iter().map(|old| old.uid().to_owned()).collect();
    let is_derived_pod = |owner: &Value| is_pod(owner) && !uids.contains(text(&owner["uid"]));
    objects.retain(|old| old.is_claim() || old.owners().is_empty() || !old.owners().iter().all(is_derived_pod));
}

fn is_pod(owner: &Value) -> bool {
    owner["apiVersion"] == "v1" && owner["kind"] == "Pod"
}

/// The labels of the Jobs and pods that succeed in `versions`, the later states of those objects and their Namespace.
/// Their UIDs do not matter, because an earlier restore may have run them.
pub fn succeeded(versions: impl Iterator<Item = Old>) -> BTreeSet<String> {
    let mut succeeded = BTreeSet::new();
    let mut is_namespace_deleted = false;
    for old in versions {
        if old.is_namespace() {
            is_namespace_deleted = is_terminating(&old.object);
        }
        // A container that is stopped by a deletion may exit with 0, although its work is not done.
        if old.has_ended("Succeeded", "Complete") && !is_namespace_deleted && !is_terminating(&old.object) {
            succeeded.insert(old.label());
        }
    }
    succeeded
}

/// Sorts the Namespace first, and each object after its controller.
pub fn sort_owners_first(objects: &mut [Old]) {
    let depths = depths(objects.iter());
    objects.sort_by_cached_key(|old| (!old.is_namespace(), depths[old.uid()], old.label()));
}

/// The indexes of the objects of `stage`, in the order of their creation.
pub fn creation_order(objects: &[&Old], stage: Stage) -> Vec<usize> {
    let depths = depths(objects.iter().copied());
    let mut order: Vec<usize> = (0..objects.len()).filter(|at| objects[*at].stage() == stage).collect();
    order.sort_by_key(|at| {
        let old = objects[*at];
        // Age decides some conflicts, such as that of two load balancers for a port.
        let created = text(&old.object["metadata"]["creationTimestamp"]);
        (old.position_in(&CONFIGURATION), Reverse(depths[old.uid()]), created)
    });
    order
}

/// The length of each object's chain of owners, by UID.
fn depths<'a>(objects: impl Iterator<Item = &'a Old>) -> HashMap<String, usize> {
    let owner_of = |old: &'a Old| old.controller().or_else(|| old.owners().first().map(|owner| text(&owner["uid"])));
    let owners: HashMap<&str, Option<&str>> = objects.map(|old| (old.uid(), owner_of(old))).collect();

    let depth = |owner: Option<&'a str>| {
        std::iter::successors(owner, |uid| owners.get(uid).copied().flatten()).take(OWNER_DEPTH).count()
    };
    owners.iter().map(|(uid, owner)| ((*uid).to_owned(), depth(*owner))).collect()
}

/// Whether `pattern` is `KIND` or `KIND/NAME`.
pub fn matches(pattern: &str, kind: &str, name: &str) -> bool {
    match pattern.split_once('/') {
        Some((wanted_kind, wanted_name)) => wanted_kind.eq_ignore_ascii_case(kind) && wanted_name == name,
        None => pattern.eq_ignore_ascii_case(kind),
    }
}

/// Whether `error` says that a webhook behind a Service of `namespace` could not be called.
pub fn is_webhook_of(namespace: &str, error: &str) -> bool {
    error.contains("webhook") && error.contains("Post \"https://") && error.contains(&format!(".{namespace}.svc"))
}

/// Whether the controller has written a ResourceQuota's limits and usage.
pub fn is_counted(quota: &Value) -> bool {
    let has_limits = quota["spec"]["hard"].as_object().is_some_and(|limits| !limits.is_empty());
    !has_limits || quota["status"]["hard"] == quota["spec"]["hard"]
}

/// Clears what ties a PVC to its volume, so that it gets a new one.
pub fn release_volume(claim: &mut Value) {
    remove(claim, "/spec", &["volumeName"]);
    remove(
        claim,
        "/metadata/annotations",
        &["pv.kubernetes.io/bound-by-controller", "volume.kubernetes.io/selected-node"],
    );
}

pub(super) fn remove(object: &mut Value, pointer: &str, keys: &[&str]) {
    if let Some(fields) = object.pointer_mut(pointer).and_then(Value::as_object_mut) {
        fields.retain(|key, _| !keys.contains(&key.as_str()));
    }
}

/// Names fields, and never shows a value: these may be Secrets.
fn compare(path: &str, old: &Value, live: &Value, fields: &mut Vec<String>) {
    match (old.as_object(), live.as_object()) {
        _ if old == live => (),
        (Some(old_fields), Some(live_fields)) => {
            for key in old_fields.keys().chain(live_fields.keys().filter(|key| !old_fields.contains_key(*key))) {
                compare(&format!("{path}.{key}"), &old[key], &live[key], fields);
            }
        }
        _ => fields.push(path.trim_start_matches('.').to_owned()),
    }
}

/// The path of an API version, such as `/apis/apps/v1`. That of an owner reference is a user's text.
pub fn api_root(api_version: &str) -> String {
    match api_version.split_once('/') {
        Some((group, version)) => format!("/apis/{}/{}", segment(group), segment(version)),
        None => format!("/api/{}", segment(api_version)),
    }
}

pub fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

pub fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// An object whose UID is its kind, and so is that of its controller.
    fn old(api_version: &str, kind: &str, owner: Option<&str>) -> Old {
        let reference = |kind| json!({"apiVersion": "v1", "kind": kind, "uid": kind, "controller": true});
        let owners: Vec<Value> = owner.into_iter().map(reference).collect();
        let metadata = json!({"name": "x", "uid": kind, "ownerReferences": owners});
        let object = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
        Old { resource: format!("{}s", kind.to_lowercase()), object }
    }

    fn order(objects: &[Old], is_paused: bool) -> String {
        let objects: Vec<&Old> = objects.iter().collect();
        let indexes = Stage::order(is_paused).into_iter().flat_map(|stage| creation_order(&objects, stage));
        indexes.map(|at| objects[at].uid()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn configuration_comes_before_workloads_and_dependents_before_their_owners() {
        let objects = [
            old("v1", "Pod", None),
            old("v1", "ResourceQuota", None),
            old("example.com/v1", "Zoo", None),
            old("example.com/v1", "Cage", Some("Zoo")),
            old("apps/v1", "Deployment", Some("Cage")),
            old("apps/v1", "ReplicaSet", Some("Deployment")),
            old("v1", "LimitRange", None),
            old("v1", "Secret", Some("Zoo")),
            old("v1", "ServiceAccount", None),
        ];
        let configuration = "ServiceAccount Secret LimitRange";
        let workloads = "ReplicaSet Deployment Cage Zoo";

        assert_eq!(order(&objects, true), format!("{configuration} {workloads} ResourceQuota Pod"));
        assert_eq!(order(&objects, false), format!("{configuration} ResourceQuota {workloads} Pod"));
        sort_owners_first(&mut [old("v1", "A", Some("B")), old("v1", "B", Some("A"))]);
    }

    #[test]
    fn what_belongs_to_a_controlled_pod_is_left_out_unless_it_is_data() {
        let left = |owner| {
            let mut pod = old("v1", "Pod", owner);
            pod.object["spec"] = json!({"volumes": [{"name": "scratch", "ephemeral": {}}]});
            let claim = old("v1", "PersistentVolumeClaim", Some("Pod"));
            let mut ephemeral = claim.clone();
            ephemeral.object["metadata"]["name"] = json!("x-scratch");

            let mut objects = vec![pod, old("v1", "ConfigMap", Some("Pod")), claim, ephemeral];
            remove_derived(&mut objects);
            objects.iter().map(Old::label).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(left(Some("ReplicaSet")), "persistentvolumeclaim/x");
        assert_eq!(left(None), "pod/x configmap/x persistentvolumeclaim/x");
    }

    #[test]
    fn job_counts_as_completed_only_before_its_namespace_is_deleted() {
        let running = old("batch/v1", "Job", None);
        let mut complete = running.clone();
        complete.object["status"] = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        let mut terminating = old("v1", "Namespace", None);
        terminating.object["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");

        assert!(running.may_finish() && complete.skip_reason().is_some());
        assert!(succeeded([running, complete.clone(), terminating.clone()].into_iter()).contains("job/x"));
        assert!(succeeded([terminating.clone(), complete.clone()].into_iter()).is_empty());

        let restored = old("v1", "Namespace", None);
        assert!(succeeded([terminating, restored, complete].into_iter()).contains("job/x"));
    }

    #[test]
    fn only_an_untouched_default_service_account_is_filled_in() {
        let mut account = old("v1", "ServiceAccount", None);
        account.object["metadata"]["name"] = json!("default");
        let mut live = account.object.clone();
        account.object["automountServiceAccountToken"] = json!(false);
        assert!(!account.is_replaced_by_placeholder(&live), "a user has edited the same object");

        live["metadata"]["uid"] = json!("new");
        assert!(account.is_replaced_by_placeholder(&live));

        live["imagePullSecrets"] = json!([{"name": "registry"}]);
        assert!(!account.is_replaced_by_placeholder(&live));
    }

    #[test]
    fn pod_keeps_only_a_node_that_its_author_chose() {
        let mut pod = old("v1", "Pod", None);
        pod.object["spec"] = json!({"nodeName": "w1"});
        assert!(pod.body()["spec"]["nodeName"].is_null());

        pod.object["metadata"]["managedFields"] = json!([{"fieldsV1": {"f:spec": {"f:nodeName": {}}}}]);
        assert_eq!(pod.body()["spec"]["nodeName"], "w1");
    }

    #[test]
    fn differences_name_fields_and_ignore_what_the_cluster_assigns() {
        let mut secret = old("v1", "Secret", None);
        secret.object["data"] = json!({"a": "MQ==", "b": "Mg=="});
        let mut live = secret.object.clone();
        live["metadata"]["uid"] = json!("new");
        live["data"] = json!({"a": "MQ==", "c": "Mw=="});
        assert_eq!(secret.differences(&live), ["data.b", "data.c"]);
    }
}
