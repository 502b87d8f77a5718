//! Computes the status of a StatefulSet. Pure.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec, StatefulSetStatus};
use pintle_rules::pod_view::PodView;

use super::identity;
use crate::runtime::pods;

/// Counts the pods of `set`. `revisions` are the names of the current and the update revision.
pub(super) fn count(
    set: &StatefulSet,
    own: &[Arc<PodView>],
    revisions: (&str, &str),
    now: Timestamp,
) -> StatefulSetStatus {
    let min_ready_seconds = set.spec.as_ref().and_then(|spec| spec.min_ready_seconds).unwrap_or(0);
    let of = |holds: &dyn Fn(&PodView) -> bool| {
        i32::try_from(own.iter().filter(|pod| holds(pod)).count()).unwrap_or(i32::MAX)
    };
    let is_ready = |pod: &PodView| pod.phase() == "Running" && pod.is_ready();
    let runs = |pod: &PodView, name: &str| pod.metadata.deletion_timestamp.is_none() && identity::revision(pod) == name;
    let before = set.status.as_ref();
    let (current, update) = revisions;
    StatefulSetStatus {
        replicas: of(&|_| true),
        ready_replicas: Some(of(&is_ready)),
        available_replicas: Some(of(&|pod| is_ready(pod) && pods::has_been_ready_for(pod, min_ready_seconds, now))),
        current_replicas: Some(of(&|pod| runs(pod, current))),
        updated_replicas: Some(of(&|pod| runs(pod, update))),
        current_revision: Some(current.to_owned()),
        update_revision: Some(update.to_owned()),
        observed_generation: set.metadata.generation,
        collision_count: Some(before.and_then(|status| status.collision_count).unwrap_or(0)),
        conditions: before.and_then(|status| status.conditions.clone()),
    }
}

/// Ends the rollout if every pod runs the new revision and is ready: it is the current one from then on.
pub(super) fn complete(status: &mut StatefulSetStatus, spec: &StatefulSetSpec) {
    let wanted = spec.replicas.unwrap_or(1);
    let all = [Some(status.replicas), status.ready_replicas, status.updated_replicas];
    if all == [Some(wanted); 3] {
        status.current_replicas = status.updated_replicas;
        status.current_revision.clone_from(&status.update_revision);
    }
}

/// True if the stored status says the same as `new`; absent counts are zeros.
pub(super) fn is_same(stored: Option<&StatefulSetStatus>, new: &StatefulSetStatus) -> bool {
    let mut stored = stored.cloned().unwrap_or_default();
    for count in [
        &mut stored.ready_replicas,
        &mut stored.available_replicas,
        &mut stored.current_replicas,
        &mut stored.updated_replicas,
        &mut stored.collision_count,
    ] {
        count.get_or_insert(0);
    }
    stored == *new
}
