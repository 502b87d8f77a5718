//! GangScheduling: decides from PodGroups which pods are placed together or not at all. [`crate::cycle::gang`] places
//! them.
//!
//! Invariant: a pod whose PodGroup does not exist is not placed, since the group may turn out to be a gang.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::scheduling::v1alpha2::PodGroup;
use pintle_client::{Key, ObjectEvent, SharedReflector};
use serde_json::Value;

use crate::framework::{
    ClusterEvent, CycleState, Gang, NoArguments, Plugin, Points, PreEnqueue, PreFilter, Rejection, Sources, arguments,
};
use crate::state::{PodInfo, Snapshot};

pub const NAME: &str = "GangScheduling";
/// The condition of a PodGroup.
pub const SCHEDULED: &str = "PodGroupScheduled";

#[derive(Clone)]
pub struct GangScheduling {
    groups: SharedReflector<PodGroup>,
}

impl GangScheduling {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If there are any `args`.
    pub fn build(args: &Value, sources: &Sources) -> Result<Points, String> {
        let NoArguments {} = arguments(args)?;
        let plugin = Arc::new(sources.shared(|| {
            let (groups, waker) = (sources.of::<PodGroup>(), sources.waker());
            groups.on_event(move |event| match event {
                ObjectEvent::Added(_) => waker.wake(ClusterEvent::GROUPS),
                ObjectEvent::Updated { old, new } if has_started(old) != has_started(new) || old.spec != new.spec => {
                    waker.wake(ClusterEvent::GROUPS)
                }
                _ => (),
            });
            Self { groups }
        }));
        Ok(Points { pre_enqueue: Some(plugin.clone()), pre_filter: Some(plugin), ..Points::default() })
    }
}

fn has_started(group: &PodGroup) -> bool {
    let mut conditions = group.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == SCHEDULED && condition.status == "True")
}

impl Plugin for GangScheduling {
    fn name(&self) -> &'static str {
        NAME
    }

    fn events(&self) -> ClusterEvent {
        ClusterEvent::GROUPS
    }
}

impl PreEnqueue for GangScheduling {
    /// Gates no pod: only a pod that is attempted gets a condition that says what it waits for.
    fn pre_enqueue(&self, _: &PodInfo) -> Result<(), Rejection> {
        Ok(())
    }

    fn gang(&self, key: &Key) -> Option<Gang> {
        let group = self.groups.get(key).filter(|group| !has_started(group))?;
        let least = usize::try_from(group.spec.scheduling_policy.gang.as_ref()?.min_count).ok()?;
        Some(Gang { key: key.clone(), group, least })
    }
}

impl PreFilter for GangScheduling {
    fn pre_filter(
        &self,
        _: &mut CycleState,
        pod: &PodInfo,
        _: &Snapshot,
    ) -> Result<Option<BTreeSet<String>>, Rejection> {
        match pod.group().filter(|key| self.groups.get(key).is_none()) {
            Some(key) => Err(Rejection::unresolvable(format!("PodGroup {:?} not found", key.name))),
            None => Ok(None),
        }
    }
}
