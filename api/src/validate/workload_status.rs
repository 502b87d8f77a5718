//! The counts that controllers report in the status of workloads and PodDisruptionBudgets.

use serde_json::Value;

use super::{Errors, checks, conditions};
use crate::status::{FieldError, Path};
use crate::tree;

/// The counts that are part of `replicas`.
const SUBSETS: [&str; 5] =
    ["fullyLabeledReplicas", "updatedReplicas", "currentReplicas", "readyReplicas", "availableReplicas"];

/// ReplicationControllers, ReplicaSets, Deployments, StatefulSets and DaemonSets. Each has only some of the counts.
pub(super) fn counts(new: &Value, old: &Value, errors: &mut Errors) {
    let (status, path) = (&new["status"], Path::new("status"));
    for (key, _) in tree::entries(status, "") {
        checks::not_negative(errors, status, key, &path);
    }
    let count = |key: &str| status[key].as_i64().unwrap_or(0);
    for key in SUBSETS.into_iter().filter(|key| status.get(key).is_some() && count(key) > count("replicas")) {
        errors.push(FieldError::invalid(&path.child(key), count(key), "cannot be greater than status.replicas"));
    }
    if count("availableReplicas") > count("readyReplicas") {
        let text = "cannot be greater than readyReplicas";
        errors.push(FieldError::invalid(&path.child("availableReplicas"), count("availableReplicas"), text));
    }
    // The count is part of the hash in the names of revisions.
    if tree::int(new, "/status/collisionCount") < tree::int(old, "/status/collisionCount") {
        errors.push(FieldError::invalid(
            &path.child("collisionCount"),
            count("collisionCount"),
            "cannot be decremented",
        ));
    }
}

pub(super) fn disruption_budget(new: &Value, _: &Value, errors: &mut Errors) {
    let (status, path) = (&new["status"], Path::new("status"));
    conditions::list(errors, status, &path);
    for key in ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"] {
        checks::not_negative(errors, status, key, &path);
    }
}
