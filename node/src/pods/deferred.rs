//! Orders the resizes that wait for room on the node, so that the most important one gets it. No I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::clock::Instant;

use super::admission::Allocation;
use crate::pod_spec::resources::{Amounts, Qos};

/// The kubelet's order: by priority, then by QoS class, then the longest wait.
type Rank = (Reverse<i32>, bool, Instant);

/// The deferred resizes of a node, by the pod's uid.
#[derive(Default)]
pub struct Deferred(BTreeMap<String, (Rank, Allocation)>);

impl Deferred {
    /// Records that `pod` wants the resources of its spec. Returns what the other pods occupy once the resizes before
    /// it that fit have been made. `allocated` is what each pod has now.
    pub fn enter(
        &mut self,
        pod: &Pod,
        mut allocated: BTreeMap<String, Allocation>,
        allocatable: &Amounts,
        now: Instant,
    ) -> Allocation {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        self.0.retain(|uid, _| allocated.contains_key(uid));
        let since = self.0.get(&uid).map_or(now, |((.., since), _)| *since);
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
        let rank = (Reverse(priority), Qos::of(pod) != Qos::Guaranteed, since);
        self.0.insert(uid.clone(), (rank, Allocation::of(pod)));
        let mut earlier: Vec<_> = self.0.iter().filter(|(_, (other, _))| *other < rank).collect();
        earlier.sort_by_key(|(_, (rank, _))| *rank);
        for (other, (_, wanted)) in earlier {
            let mut total = sum(&allocated, other);
            total.add(wanted);
            if ["cpu", "memory"].iter().all(|name| total.amounts.milli(name) <= allocatable.milli(name)) {
                allocated.insert(other.clone(), wanted.clone());
            }
        }
        sum(&allocated, &uid)
    }

    /// The pod's resize no longer waits.
    pub fn leave(&mut self, uid: &str) {
        self.0.remove(uid);
    }
}

/// The total allocation of all pods but one.
pub fn sum(allocated: &BTreeMap<String, Allocation>, except: &str) -> Allocation {
    let mut total = Allocation::default();
    for (_, allocation) in allocated.iter().filter(|(uid, _)| *uid != except) {
        total.add(allocation);
    }
    total
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(uid: &str, priority: i32, cpu: &str) -> Pod {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        let pod = json!({"metadata": {"uid": uid}, "spec": {"priority": priority, "containers": [container]}});
        serde_json::from_value(pod).expect("a pod")
    }

    #[test]
    fn room_is_kept_for_a_more_important_resize_only_if_that_fits() {
        let allocated: BTreeMap<_, _> =
            ["low", "high"].map(|uid| (uid.to_owned(), Allocation::of(&pod(uid, 0, "1")))).into();
        let (mut deferred, now) = (Deferred::default(), pintle_base::clock::now());
        let mut others =
            |pod: Pod| deferred.enter(&pod, allocated.clone(), &Amounts::of([("cpu", "4")]), now).amounts.units("cpu");
        assert_eq!(others(pod("low", 1, "3")), Some(1));
        assert_eq!(others(pod("high", 9, "3")), Some(1));
        assert_eq!(others(pod("low", 1, "3")), Some(3));
        assert_eq!(others(pod("high", 9, "4")), Some(1));
        assert_eq!(others(pod("low", 1, "3")), Some(1));
    }
}
