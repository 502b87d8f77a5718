//! Has agents keep the directories of deleted local PVs, and recover those whose PV is back.
//!
//! A restore of the whole cluster brings back PVs that were deleted after its moment. Nothing marks them, so each new
//! leader asks the agents what they keep. A restore of one namespace calls the agents itself.
//!
//! Invariant: a directory is recovered only for a PV that is older than its deletion. Servers assign both times, so a
//! new PV with the old name gets nothing.

use std::time::Duration;

use http::Method;
use k8s_openapi::api::core::v1::{Node, PersistentVolume};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::nodes::has_kubelet;
use pintle_client::{Index, Key, ObjectEvent, Recorder, SharedReflector};
use pintle_rules::claims;
use serde_json::Value;

use super::plan::PendingEvent;
use super::record;
use crate::limits;
use crate::node_lifecycle::plan::is_ready;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_not_found, path_segment};
use crate::volume_protection::plan::is_bound;

/// Has the agent of `node` set the directory of a terminating PV aside for `retention`, if it can.
pub(super) async fn keep(
    lead: &Lead,
    node: &str,
    volume: &PersistentVolume,
    retention: Duration,
) -> Result<(), ReconcileError> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let deleted = volume.metadata.deletion_timestamp.as_ref().map_or(0, |time| time.0.as_second());
    let seconds = i64::try_from(retention.as_secs()).unwrap_or(i64::MAX);

    let path = format!("/{name}?deleted={deleted}&seconds={seconds}");
    if call_agent(lead, node, Method::PUT, &path, "keep a deleted volume").await?.is_none() {
        tracing::warn!(node, volume = name, "a deleted volume is not kept, because its agent runs an older release");
    }
    Ok(())
}

/// Returns `None` if the agent is of a release that keeps no volumes.
async fn call_agent(
    lead: &Lead,
    node: &str,
    method: Method,
    path: &str,
    what: &str,
) -> Result<Option<Value>, ReconcileError> {
    let what = format!("have node {node} {what}");
    let uri = format!("/api/v1/nodes/{}/proxy/deleted-volumes{path}", path_segment(node));
    let request = http::Request::builder().method(method).uri(uri).body(Vec::new());
    let request = request.map_err(|error| ReconcileError::Invalid(format!("{what}: {error}")))?;

    match clock::timeout(limits::VOLUME_REQUEST_TIMEOUT, lead.client.request::<Value>(request)).await {
        Ok(Ok(response)) => Ok(Some(response)),
        Ok(Err(error)) if is_not_found(&error) => Ok(None),
        Ok(Err(error)) => Err(api(what)(error)),
        Err(_) => Err(ReconcileError::Invalid(format!("{what}: it does not respond"))),
    }
}

/// Recovers the directories of PVs that a restore has brought back. Its keys are nodes.
pub(crate) struct Recoverer {
    nodes: SharedReflector<Node>,
    volumes_by_node: Index<PersistentVolume>,
    recorder: Recorder,
}

impl Recoverer {
    pub(crate) fn new(context: &Context) -> Self {
        let volumes: SharedReflector<PersistentVolume> = context.reflectors.of();
        Self {
            nodes: context.reflectors.of(),
            volumes_by_node: Index::new(&volumes, |volume| claims::local_node(volume).map(str::to_owned)),
            recorder: context.recorder(claims::LOCAL_PROVISIONER),
        }
    }
}

impl Controller for Recoverer {
    const NAME: &'static str = "local-volume-recoverer";
    const RETRY_LONGEST: Duration = limits::RETRY_AWAITED;

    fn watch(&self, intake: &Intake) {
        let intake = intake.clone();
        self.nodes.on_event(move |event| {
            let was_ready = matches!(event, ObjectEvent::Updated { old, .. } if is_ready(old));
            if !was_ready && is_ready(event.object()) {
                intake.add(Key::of(&event.object().metadata));
            }
        });
    }

    fn all(&self) -> Vec<Key> {
        self.nodes.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let node = key.name.as_str();
        let has_agent = self.nodes.get(key).is_some_and(|node| is_ready(&node) && !has_kubelet(&node));
        if !has_agent || self.volumes_by_node.count(node) == 0 {
            return Ok(Outcome::Done);
        }

        let kept = match call_agent(lead, node, Method::GET, "", "list its deleted volumes").await {
            Ok(kept) => kept.unwrap_or_default(),
            // After a restore or a failover, the agent may not have connected yet.
            Err(error) => {
                tracing::debug!(error = %Chain(&error), "the deleted volumes of a node are unknown, will retry");
                return Ok(Outcome::After(limits::DELETED_VOLUMES_RETRY));
            }
        };

        let mut result = Ok(Outcome::Done);
        for volume in self.volumes_by_node.get(node) {
            if !kept["items"].as_array().into_iter().flatten().any(|kept| belongs_to(kept, &volume)) {
                continue;
            }
            let path = format!("/{}", volume.metadata.name.as_deref().unwrap_or_default());
            match call_agent(lead, node, Method::POST, &path, "recover a deleted volume").await {
                Ok(Some(response)) if response["state"] == "present" => {
                    let text = format!("The volume was deleted after the restored moment. Node {node} had kept it.");
                    record(&self.recorder, &*volume, PendingEvent::normal("VolumeRecovered", text));
                }
                Ok(_) => (),
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

/// Whether an entry of an agent's list is the directory of `volume`, and that PV needs it.
fn belongs_to(kept: &Value, volume: &PersistentVolume) -> bool {
    let metadata = &volume.metadata;
    if kept["name"].as_str() != metadata.name.as_deref() {
        return false;
    }

    let created = metadata.creation_timestamp.as_ref().map(|time| time.0.as_second());
    let is_older = created.zip(kept["deleted"].as_i64()).is_some_and(|(created, deleted)| created < deleted);
    is_older && (metadata.deletion_timestamp.is_none() || is_bound(volume))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn directory_is_recovered_only_for_a_pv_from_before_its_deletion() {
        let check = |name: &str, created: &str, deleted: Option<&str>, phase: &str| {
            let metadata = json!({"name": name, "creationTimestamp": created, "deletionTimestamp": deleted});
            let volume = serde_json::from_value(json!({"metadata": metadata, "status": {"phase": phase}}));
            belongs_to(&json!({"name": "pv", "deleted": 60}), &volume.expect("a PV"))
        };
        let (before, after) = ("1970-01-01T00:00:59Z", "1970-01-01T00:01:00Z");

        assert!(check("pv", before, None, "Bound"));
        assert!(check("pv", before, Some(before), "Bound"));
        assert!(!check("pv", before, Some(after), "Released"));
        assert!(!check("pv", after, None, "Bound"));
        assert!(!check("other", before, None, "Bound"));
    }
}
