//! Node-side volume expansion: calls NodeExpandVolume and records the result in the PVC's status.
//!
//! Invariant: a volume that cannot be expanded stays mounted at its old size, and blocks no pod from starting.

use std::collections::BTreeMap;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_api::quantity::Quantity;
use pintle_base::durable;
use pintle_base::error::Chain;
use pintle_client::object::{reference, time_now};
use pintle_rules::claims;
use serde_json::{Value, json};
use tonic::Code;

use super::Context;
use crate::blocking;
use crate::csi::driver::DriverError;
use crate::csi::source::Source;
use crate::volumes::PodDirs;

/// The result of NodeExpandVolume.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Grown,
    /// The expansion is retried.
    Failed(String),
    /// The expansion is not retried until the PVC requests another size.
    Infeasible(String),
}

impl Outcome {
    fn of(result: Result<bool, DriverError>) -> Self {
        match result {
            Ok(_) => Self::Grown,
            Err(
                error @ DriverError::Refused { code: Code::InvalidArgument | Code::OutOfRange | Code::NotFound, .. },
            ) => Self::Infeasible(error.to_string()),
            Err(error) => Self::Failed(error.to_string()),
        }
    }
}

/// Whether the PVC is waiting for node expansion.
pub fn is_due(claim: &PersistentVolumeClaim) -> bool {
    let Some(status) = &claim.status else { return false };
    match status.allocated_resource_statuses.as_ref().and_then(|all| all.get("storage")).map(String::as_str) {
        Some("NodeResizePending" | "NodeResizeInProgress") => true,
        Some(_) => false,
        // Older resizers set the condition only.
        None => {
            status.conditions.iter().flatten().any(|one| one.type_ == "FileSystemResizePending" && one.status == "True")
        }
    }
}

/// The capacity of a PVC that several nodes mount, each of which must expand it.
pub fn shared_size(claim: &PersistentVolumeClaim) -> Option<&str> {
    let is_shared = claim.spec.as_ref()?.access_modes.as_ref()?.iter().any(|mode| mode == "ReadWriteMany");
    let is_exempt = claims::annotation(&claim.metadata, "volume.kubernetes.io/node-expansion-not-required").is_some();
    let size = claim.status.as_ref()?.capacity.as_ref()?.get("storage")?;
    (is_shared && !is_exempt).then_some(&size.0)
}

/// The file that records up to which size this node has expanded a shared volume of a pod.
pub struct KnownSize(PathBuf);

impl KnownSize {
    pub fn of(dirs: &PodDirs, volume: &str) -> Self {
        Self(dirs.root().join(format!("size-of-{volume}")))
    }

    pub async fn get(&self) -> Option<Quantity> {
        tokio::fs::read_to_string(&self.0).await.ok()?.parse().ok()
    }

    pub async fn set(&self, size: &Quantity) -> Result<(), String> {
        let (path, text) = (self.0.clone(), size.to_string());
        blocking::run(move || durable::replace(&path, text.as_bytes()))
            .await
            .map_err(|error| format!("record the volume's size: {error}"))
    }
}

/// Expands a shared volume to the `size` that its PVC has already. Returns false if that should be retried.
pub async fn follow(
    context: &Context,
    pod: &Pod,
    dirs: &PodDirs,
    source: &Source,
    size: &Quantity,
    secrets: Result<BTreeMap<String, String>, String>,
) -> bool {
    !matches!(expand(context, pod, dirs, source, size, secrets).await, Outcome::Failed(_))
}

/// Calls the driver, and reports the result in a pod event.
async fn expand(
    context: &Context,
    pod: &Pod,
    dirs: &PodDirs,
    source: &Source,
    size: &Quantity,
    secrets: Result<BTreeMap<String, String>, String>,
) -> Outcome {
    let outcome = match secrets {
        Ok(secrets) => Outcome::of(context.drivers.expand(dirs, source, secrets, size.units()).await),
        Err(text) => Outcome::Failed(text),
    };
    let (name, about) = (&source.name, reference(pod));
    match &outcome {
        Outcome::Grown => {
            let text = format!("MountVolume.NodeExpandVolume succeeded for volume \"{name}\"");
            context.recorder.normal(about, "FileSystemResizeSuccessful", text);
        }
        Outcome::Failed(text) | Outcome::Infeasible(text) => {
            let text = format!("MountVolume.NodeExpandVolume failed for volume \"{name}\" : {text}");
            context.recorder.warning(about, "VolumeResizeFailed", text);
        }
    }
    outcome
}

/// Expands the file system to `size`, and reports the result in the PVC's status and in a pod event. `secrets` holds
/// the driver's secrets, or the error from reading them. Returns true on success.
pub async fn grow(
    context: &Context,
    pod: &Pod,
    dirs: &PodDirs,
    source: &Source,
    (claim, size): (&str, &Quantity),
    secrets: Result<BTreeMap<String, String>, String>,
) -> bool {
    let outcome = expand(context, pod, dirs, source, size, secrets).await;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.client.clone(), namespace);
    let update = async {
        let change = change(&claims.get(claim).await?, size, &outcome);
        claims.patch_status(claim, &PatchParams::default(), &Patch::Merge(change)).await
    };
    if let Err(error) = update.await {
        tracing::warn!(error = %Chain(&error), claim, "cannot record the volume expansion in the PVC, will retry");
    }
    outcome == Outcome::Grown
}

/// Builds the merge patch that records `outcome` in the PVC's status.
fn change(claim: &PersistentVolumeClaim, size: &Quantity, outcome: &Outcome) -> Value {
    const ERROR: &str = "NodeResizeError";
    let known = claim.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let without = |kinds: &[&str]| -> Vec<Value> {
        known.clone().filter(|one| !kinds.contains(&one.type_.as_str())).map(|one| json!(one)).collect()
    };
    let failed = |text: &str, state: &str| {
        let since = known.clone().find(|one| one.type_ == ERROR).and_then(|one| one.last_transition_time.clone());
        let mut conditions = without(&[ERROR]);
        conditions.push(json!({"type": ERROR, "status": "True", "lastTransitionTime": since.unwrap_or_else(time_now),
            "message": format!("failed to expand pvc with {text}")}));
        json!({"conditions": conditions, "allocatedResourceStatuses": {"storage": state}})
    };
    // The resizer restarts with the newly requested size only once the node has given up on the old one.
    let requested = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()?.get("storage"));
    let is_given_up = requested
        .and_then(|requested| requested.0.parse::<Quantity>().ok())
        .is_some_and(|requested| requested.units() != size.units());
    let status = match outcome {
        Outcome::Grown => {
            json!({"capacity": {"storage": size.to_string()}, "allocatedResourceStatuses": {"storage": null},
            "conditions": without(&["FileSystemResizePending", "Resizing", ERROR])})
        }
        Outcome::Failed(text) if !is_given_up => failed(text, "NodeResizeInProgress"),
        Outcome::Failed(text) | Outcome::Infeasible(text) => failed(text, "NodeResizeInfeasible"),
    };
    json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status})
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(status: &Value) -> PersistentVolumeClaim {
        serde_json::from_value(json!({"metadata": {"name": "c"}, "status": status})).expect("a claim")
    }

    #[test]
    fn a_refusal_is_reported_and_tried_again_unless_it_is_final() {
        let waiting = json!({"conditions": [{"type": "FileSystemResizePending", "status": "True"}]});
        assert!(is_due(&claim(&waiting)) && !is_due(&claim(&json!({}))));
        let after = |result: Result<bool, Code>| {
            let result = result.map_err(|code| DriverError::Refused { code, message: "too large".into() });
            change(&claim(&waiting), &"2Gi".parse().expect("a size"), &Outcome::of(result))["status"].clone()
        };
        let (busy, impossible) = (after(Err(Code::FailedPrecondition)), after(Err(Code::OutOfRange)));
        assert!(is_due(&claim(&busy)) && !is_due(&claim(&impossible)));
        for patch in [busy, impossible] {
            assert_eq!(patch["conditions"][1]["type"], "NodeResizeError");
            assert!(patch["conditions"][1]["message"].to_string().contains("too large") && patch["capacity"].is_null());
        }
        let smaller = json!({"spec": {"resources": {"requests": {"storage": "1500Mi"}}}, "status": waiting});
        let patch = change(
            &serde_json::from_value(smaller).expect("a claim"),
            &"2Gi".parse().expect("a size"),
            &Outcome::Failed(String::new()),
        );
        assert!(!is_due(&claim(&patch["status"])), "a size that nobody wants any more is not tried again");
        let grown = after(Ok(true));
        assert_eq!((&grown["capacity"]["storage"], &grown["conditions"]), (&json!("2Gi"), &json!([])));
    }
}
