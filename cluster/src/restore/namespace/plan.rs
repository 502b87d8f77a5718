//! Decides, without I/O, which of a namespace's old objects to recreate, in which order and in which form.
//!
//! Data comes first and without its owners: a StatefulSet or operator that found its PVC or Secret missing would create
//! an empty one. Everything else follows its owners. Owner references are restored last, with the new UIDs.

use std::collections::HashMap;

use serde_json::Value;

/// Core resources that hold data or configuration, and that no object needs its owner for.
const DATA: [&str; 5] = ["serviceaccounts", "configmaps", "secrets", "persistentvolumeclaims", "services"];
/// Restored last, because they would reject objects that predate them, or whose usage is not counted yet.
const LIMITS: [&str; 2] = ["resourcequotas", "limitranges"];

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
        text(&self.object["metadata"]["uid"])
    }

    /// Such as `deployment/web`.
    pub fn label(&self) -> String {
        format!("{}/{}", text(&self.object["kind"]).to_lowercase(), self.name())
    }

    pub fn is(&self, api_version: &str, resource: &str) -> bool {
        self.object["apiVersion"] == api_version && self.resource == resource
    }

    pub fn owners(&self) -> &[Value] {
        self.object["metadata"]["ownerReferences"].as_array().map_or(&[], Vec::as_slice)
    }

    pub fn is_data(&self) -> bool {
        DATA.iter().any(|resource| self.is("v1", resource))
    }

    /// The path of its collection in the API.
    pub fn collection(&self) -> String {
        let version = text(&self.object["apiVersion"]);
        let root = if version.contains('/') { "apis" } else { "api" };
        match self.object["metadata"]["namespace"].as_str() {
            Some(namespace) => format!("/{root}/{version}/namespaces/{namespace}/{}", self.resource),
            None => format!("/{root}/{version}/{}", self.resource),
        }
    }

    /// Whether a controller creates it again from other objects; such an object is not even reported.
    pub fn is_derived(&self) -> bool {
        let labels = &self.object["metadata"]["labels"];
        let is_controlled = self.owners().iter().any(|owner| owner["controller"] == true);
        self.is("v1", "events")
            || self.is("coordination.k8s.io/v1", "leases")
            || (self.is("v1", "configmaps") && self.name() == "kube-root-ca.crt")
            || (self.is("v1", "endpoints") && !labels["endpoints.kubernetes.io/managed-by"].is_null())
            || (is_controlled && (self.is("v1", "pods") || self.is("discovery.k8s.io/v1", "endpointslices")))
    }

    /// Returns the reason why the object must not be recreated, if there is one.
    pub fn skip_reason(&self) -> Option<&'static str> {
        let status = &self.object["status"];
        let mut conditions = status["conditions"].as_array().into_iter().flatten();
        let has_finished = (self.is("v1", "pods") && matches!(text(&status["phase"]), "Succeeded" | "Failed"))
            || (self.is("batch/v1", "jobs")
                && conditions.any(|it| it["status"] == "True" && matches!(text(&it["type"]), "Complete" | "Failed")));
        match self.object["metadata"]["deletionTimestamp"].is_null() {
            false => Some("it was being deleted at that time"),
            true => has_finished.then_some("it had finished, and would run again"),
        }
    }

    /// The body of the request that creates it, without owners and without what the cluster assigns.
    pub fn body(&self) -> Value {
        let mut body = self.object.clone();
        remove(&mut body, "", &["status"]);
        let assigned =
            ["uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "ownerReferences"];
        remove(&mut body, "/metadata", &assigned);
        if self.is("v1", "pods") {
            remove(&mut body, "/spec", &["nodeName", "priority", "ephemeralContainers"]);
        } else if self.is("v1", "persistentvolumeclaims") {
            let bound = ["pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller"];
            remove(&mut body, "/metadata/annotations", &bound);
        } else if self.is("v1", "secrets") && body["type"] == "kubernetes.io/service-account-token" {
            remove(&mut body, "", &["data"]);
            remove(&mut body, "/metadata/annotations", &["kubernetes.io/service-account.uid"]);
        } else if self.is("batch/v1", "jobs") && body["spec"]["manualSelector"] != true {
            remove(&mut body, "/spec", &["selector"]);
            for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                remove(&mut body, labels, &["controller-uid", "batch.kubernetes.io/controller-uid"]);
            }
        }
        body
    }

    /// The fields in which `live` differs, such as `spec.replicas`.
    pub fn differences(&self, live: Value) -> Vec<String> {
        let (old, live) = (self.body(), Self { resource: self.resource.clone(), object: live }.body());
        let mut fields = Vec::new();
        compare("", &old, &live, &mut fields);
        fields
    }
}

/// Sorts `objects` into the order in which they are created.
pub fn sort(objects: &mut [Old]) {
    let owner_of = |old: &Old| Some((old.uid().to_owned(), text(&old.owners().first()?["uid"]).to_owned()));
    let owners: HashMap<String, String> = objects.iter().filter_map(owner_of).collect();
    objects.sort_by_cached_key(|old| {
        // Bounded, since owner references may form a cycle.
        let depth = std::iter::successors(owners.get(old.uid()), |uid| owners.get(*uid)).take(32).count();
        let phase = match () {
            () if old.is("v1", "namespaces") => 0,
            () if old.is_data() => 1,
            // No pod may run before its NetworkPolicies hold.
            () if old.is("networking.k8s.io/v1", "networkpolicies") => 2,
            () if LIMITS.iter().any(|resource| old.is("v1", resource)) => 4,
            () => 3,
        };
        (phase, depth, old.label())
    });
}

/// Clears a Service's cluster IPs and node ports, for when another Service has taken them.
pub fn release_addresses(service: &mut Value) {
    if service["spec"]["clusterIP"] != "None" {
        remove(service, "/spec", &["clusterIP", "clusterIPs"]);
    }
    remove(service, "/spec", &["healthCheckNodePort"]);
    let ports = service.pointer_mut("/spec/ports").and_then(Value::as_array_mut);
    ports.into_iter().flatten().for_each(|port| remove(port, "", &["nodePort"]));
}

pub fn remove(object: &mut Value, pointer: &str, keys: &[&str]) {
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

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn old(api_version: &str, kind: &str, owner: Option<&str>) -> Old {
        let owners: Vec<Value> = owner.iter().map(|uid| json!({"uid": uid, "controller": true})).collect();
        let metadata = json!({"name": "x", "uid": kind, "ownerReferences": owners});
        let object = json!({"apiVersion": api_version, "kind": kind, "metadata": metadata});
        Old { resource: format!("{}s", kind.to_lowercase()), object }
    }

    #[test]
    fn data_comes_before_workloads_and_owners_before_their_dependents() {
        let mut objects = [
            old("v1", "ResourceQuota", None),
            old("apps/v1", "ControllerRevision", Some("StatefulSet")),
            old("apps/v1", "StatefulSet", Some("Zoo")),
            old("example.com/v1", "Zoo", None),
            old("v1", "PersistentVolumeClaim", Some("StatefulSet")),
            old("v1", "Namespace", None),
        ];
        sort(&mut objects);
        let order: Vec<&str> = objects.iter().map(Old::uid).collect();
        assert_eq!(
            order,
            ["Namespace", "PersistentVolumeClaim", "Zoo", "StatefulSet", "ControllerRevision", "ResourceQuota"]
        );
        sort(&mut [old("v1", "A", Some("B")), old("v1", "B", Some("A"))]);
    }

    #[test]
    fn what_would_run_twice_is_left_out() {
        assert!(old("v1", "Pod", Some("ReplicaSet")).is_derived() && !old("v1", "Pod", None).is_derived());
        let mut job = old("batch/v1", "Job", None);
        assert_eq!(job.skip_reason(), None);
        job.object["status"] = json!({"conditions": [{"type": "Complete", "status": "True"}]});
        assert!(job.skip_reason().is_some());
    }

    #[test]
    fn differences_name_fields_and_ignore_what_the_cluster_assigns() {
        let mut secret = old("v1", "Secret", None);
        secret.object["data"] = json!({"a": "MQ==", "b": "Mg=="});
        let mut live = secret.object.clone();
        (live["metadata"]["uid"], live["data"]) = (json!("new"), json!({"a": "MQ==", "c": "Mw=="}));
        assert_eq!(secret.differences(live), ["data.b", "data.c"]);
    }
}
