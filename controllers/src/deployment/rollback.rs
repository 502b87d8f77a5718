//! Rollbacks that are requested through the annotation [`ROLLBACK_TO`].
//!
//! `kubectl rollout undo` does not come here: it patches the template itself.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use parking_lot::Mutex;
use pintle_client::ObjectEvent;

use super::revision::{self, HASH_LABEL, NOT_COPIED, ROLLBACK_TO};

/// The reason of the Event for a rollback that changed the template. All others are warnings.
pub(super) const DONE: &str = "DeploymentRollback";
const NOT_FOUND: &str = "DeploymentRollbackRevisionNotFound";
const UNCHANGED: &str = "DeploymentRollbackTemplateUnchanged";

/// The Deployments whose annotation was added or changed while this server watched them.
///
/// Only these are rolled back. Releases stored the annotation without effect, and an upgrade must not act on a leftover.
#[derive(Default)]
pub(super) struct Requests {
    uids: Mutex<HashSet<String>>,
}

impl Requests {
    pub fn observe(&self, event: &ObjectEvent<Deployment>) {
        let Some(uid) = &event.object().metadata.uid else { return };
        if event.is_deleted() || requested(event.object()).is_none() {
            self.uids.lock().remove(uid);
        } else if let ObjectEvent::Updated { old, new } = event
            && requested(old) != requested(new)
        {
            self.uids.lock().insert(uid.clone());
        }
    }

    pub fn contains(&self, uid: &str) -> bool {
        self.uids.lock().contains(uid)
    }
}

/// The Deployment to write, and the Event to record after that.
pub(super) struct Rollback {
    pub deployment: Deployment,
    pub reason: &'static str,
    pub message: String,
}

/// The requested revision; 0 stands for the previous one.
pub(super) fn requested(deployment: &Deployment) -> Option<i64> {
    deployment.metadata.annotations.as_ref()?.get(ROLLBACK_TO)?.parse().ok()
}

/// Plans the requested rollback. A paused Deployment keeps the request until it is resumed.
pub(super) fn plan(deployment: &Deployment, sets: &[Arc<ReplicaSet>]) -> Option<Rollback> {
    let wanted = requested(deployment)?;
    let spec = deployment.spec.as_ref()?;
    if spec.paused == Some(true) || deployment.metadata.deletion_timestamp.is_some() {
        return None;
    }

    let old = sets.iter().filter(|set| !revision::runs_template(set, &spec.template));
    let previous = old.map(|set| revision::revision(&set.metadata)).max().unwrap_or(0);
    let number = if wanted == 0 { previous } else { wanted };

    let name = deployment.metadata.name.as_deref().unwrap_or_default();
    let mut changed = deployment.clone();
    changed.metadata.annotations.get_or_insert_default().remove(ROLLBACK_TO);
    let (reason, message) = match sets.iter().find(|set| revision::revision(&set.metadata) == number) {
        _ if number == 0 => (NOT_FOUND, "Unable to find last revision.".to_owned()),
        None => (NOT_FOUND, "Unable to find the revision to rollback to.".to_owned()),
        Some(set) if revision::runs_template(set, &spec.template) => {
            (UNCHANGED, format!("The rollback revision contains the same template as current deployment {name:?}"))
        }
        Some(set) => {
            restore(&mut changed, set);
            (DONE, format!("Rolled back deployment {name:?} to revision {number}"))
        }
    };
    Some(Rollback { deployment: changed, reason, message })
}

/// Gives `deployment` the template and the annotations of `set`.
fn restore(deployment: &mut Deployment, set: &ReplicaSet) {
    let mut template = set.spec.as_ref().and_then(|spec| spec.template.clone()).unwrap_or_default();
    template.metadata.get_or_insert_default().labels.get_or_insert_default().remove(HASH_LABEL);
    deployment.spec.get_or_insert_default().template = template;

    let mut copied = set.metadata.annotations.clone().unwrap_or_default();
    copied.retain(|key, _| !NOT_COPIED.contains(&key.as_str()));
    let annotations = deployment.metadata.annotations.get_or_insert_default();
    annotations.retain(|key, _| NOT_COPIED.contains(&key.as_str()));
    annotations.extend(copied);
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn annotated(value: &str) -> Arc<Deployment> {
        let deployment = json!({"metadata": {"uid": "u", "annotations": {ROLLBACK_TO: value}}});
        Arc::new(serde_json::from_value(deployment).expect("deployment"))
    }

    #[test]
    fn leftover_rollback_annotation_counts_only_once_it_is_set_again() {
        let requests = Requests::default();
        requests.observe(&ObjectEvent::Added(annotated("1")));

        let updates = [("1", "1", false), ("1", "2", true), ("2", "2", true), ("2", "", false), ("", "2", true)];
        for (old, new, want) in updates {
            requests.observe(&ObjectEvent::Updated { old: annotated(old), new: annotated(new) });
            assert_eq!(requests.contains("u"), want, "{old:?} to {new:?}");
        }

        requests.observe(&ObjectEvent::Deleted(annotated("2")));
        assert!(!requests.contains("u"));
    }
}
