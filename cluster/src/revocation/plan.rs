//! Decides what a revocation covers. Pure. Times are milliseconds since 1970.

use jiff::Timestamp;
use pintle_api::status::Status;
use pintle_api::tokens::bootstrap::{SINGLE_USE, USED_BY};
use pintle_common::join_token::field;
use serde_json::Value;

use crate::errors::{conflict, not_found};
use crate::upgrade::plan::FORMAT_3;
use crate::view::ServerRecord;

pub const NODE_PREFIX: &str = "system:node:";
const PODS_SHOWN: usize = 3;

/// A repeated revocation never readmits a credential, even on a server whose clock is behind.
pub(super) fn revoked_until(now: u64, earlier: Option<u64>, known_issue: Option<u64>) -> u64 {
    // The largest value stands for a time that could not be read, which this revocation repairs.
    let earlier = earlier.filter(|until| *until != u64::MAX);
    now.max(earlier.unwrap_or(0)).max(known_issue.unwrap_or(0))
}

/// Earlier releases refuse only certificates, and close no connections.
pub(super) fn enforces_revocations(server: &ServerRecord) -> bool {
    server.format >= FORMAT_3
}

pub(crate) fn created(object: &Value) -> Option<u64> {
    let time: Timestamp = object["metadata"]["creationTimestamp"].as_str()?.parse().ok()?;
    u64::try_from(time.as_millisecond()).ok()
}

/// The name of a pod that `kubectl drain` would evict.
pub(super) fn workload(pod: &Value) -> Option<String> {
    let metadata = &pod["metadata"];
    let mut owners = metadata["ownerReferences"].as_array().into_iter().flatten();
    let belongs_to_node = owners.any(|owner| owner["kind"] == "DaemonSet" || owner["kind"] == "Node");
    let has_ended = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    if belongs_to_node || has_ended {
        return None;
    }
    Some(format!("{}/{}", metadata["namespace"].as_str()?, metadata["name"].as_str()?))
}

/// Refuses a removal that looks like a mistake. A revoked agent keeps its pods running, so they would run twice.
pub(super) fn check_removal(name: &str, is_known: bool, workloads: &[String]) -> Result<(), Status> {
    if !is_known {
        return Err(not_found(format!(
            "there is no node {name:?}; see `kubectl get nodes`. If its Node is already deleted, --force revokes its \
             certificates"
        )));
    }

    if !workloads.is_empty() {
        let shown = workloads[..workloads.len().min(PODS_SHOWN)].join(", ");
        return Err(conflict(format!(
            "node {name} has pods, such as {shown}, which would keep running beside their replacements; run `kubectl \
             drain {name} --ignore-daemonsets` first, or use --force if the machine is off or not trusted"
        )));
    }
    Ok(())
}

/// Whether the machine may hold the join token in `secret`, and could join with it. `registered` is when its Node was
/// created, if that is known.
pub(super) fn could_rejoin_with(secret: &Value, node: &str, registered: Option<u64>) -> bool {
    if field(secret, SINGLE_USE).as_deref() == Some("true")
        && let Some(user) = field(secret, USED_BY)
    {
        return user == node;
    }

    match (created(secret), registered) {
        (Some(created), Some(registered)) => created <= registered,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn server_of_an_earlier_release_does_not_confirm_a_revocation() {
        let enforces = |format| enforces_revocations(&ServerRecord { format, ..ServerRecord::default() });
        assert_eq!([2, crate::data_dir::FORMAT].map(enforces), [false, true]);
    }

    #[test]
    fn revocation_time_never_goes_back() {
        assert_eq!(revoked_until(5, Some(3), None), 5);
        assert_eq!(revoked_until(5, Some(7), None), 7);
        assert_eq!(revoked_until(5, Some(7), Some(9)), 9);
        assert_eq!(revoked_until(5, Some(u64::MAX), None), 5);
    }

    #[test]
    fn only_tokens_that_the_machine_may_hold_are_revoked() {
        let mut secret = json!({"metadata": {"creationTimestamp": "1970-01-01T00:00:05Z"}});
        let outcomes = [Some(4000), Some(5000), None].map(|registered| could_rejoin_with(&secret, "w", registered));
        assert_eq!(outcomes, [false, true, true]);

        // "true" and "w".
        secret["data"] = json!({SINGLE_USE: "dHJ1ZQ==", USED_BY: "dw=="});
        assert!(could_rejoin_with(&secret, "w", Some(4000)));
        assert!(!could_rejoin_with(&secret, "x", None));
    }

    #[test]
    fn daemon_mirror_and_finished_pods_do_not_block_a_removal() {
        let pod = |owner: &str, phase: &str| {
            let metadata = json!({"namespace": "a", "name": "p", "ownerReferences": [{"kind": owner}]});
            workload(&json!({"metadata": metadata, "status": {"phase": phase}}))
        };
        assert_eq!(pod("StatefulSet", "Running").as_deref(), Some("a/p"));
        assert_eq!([pod("DaemonSet", "Running"), pod("Node", "Running"), pod("Job", "Failed")], [None, None, None]);
    }
}
