//! The released functions that take a whole `Pod`. Controllers work on views, so most of these convert their arguments.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pintle_rules::pod_view::PodView;

/// Views of some pods, and the way back from a view to its pod.
struct Converted {
    views: Vec<Arc<PodView>>,
    originals: HashMap<*const PodView, Arc<Pod>>,
}

impl Converted {
    fn new(pods: &[Arc<Pod>]) -> Self {
        let views: Vec<_> = pods.iter().map(|pod| Arc::new(PodView::from(&**pod))).collect();
        let originals = views.iter().map(Arc::as_ptr).zip(pods.iter().cloned()).collect();
        Self { views, originals }
    }

    fn originals_of(&self, views: &[Arc<PodView>]) -> Vec<Arc<Pod>> {
        views.iter().filter_map(|view| self.originals.get(&Arc::as_ptr(view)).cloned()).collect()
    }
}

fn views<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> Vec<PodView> {
    pods.into_iter().map(PodView::from).collect()
}

pub mod runtime {
    use std::cmp::Ordering;
    use std::sync::Arc;
    use std::time::Duration;

    use jiff::Timestamp;
    use k8s_openapi::api::core::v1::{Pod, PodCondition};
    use pintle_rules::pod_view::PodView;

    use crate::runtime::pods::{DeletionCandidate, compare_for_deletion, has_been_ready_for, until_next_available};

    pub fn phase(pod: &Pod) -> &str {
        pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or("Pending")
    }

    /// True if the pod has ended for good.
    pub fn is_finished(pod: &Pod) -> bool {
        PodView::from(pod).is_finished()
    }

    /// True if the pod counts towards the wanted number.
    pub fn is_active(pod: &Pod) -> bool {
        PodView::from(pod).is_active()
    }

    pub fn condition<'a>(pod: &'a Pod, kind: &str) -> Option<&'a PodCondition> {
        pod.status.as_ref()?.conditions.as_ref()?.iter().find(|condition| condition.type_ == kind)
    }

    pub fn is_ready(pod: &Pod) -> bool {
        PodView::from(pod).is_ready()
    }

    /// When the pod last became ready; `None` while it is not.
    pub fn ready_since(pod: &Pod) -> Option<Timestamp> {
        PodView::from(pod).ready_since()
    }

    /// True if the pod has been ready for `min_ready_seconds`.
    pub fn is_available(pod: &Pod, min_ready_seconds: i32, now: Timestamp) -> bool {
        has_been_ready_for(&pod.into(), min_ready_seconds, now)
    }

    /// How long until the first of `pods` that is ready, and not yet for `min_ready_seconds`, is available.
    pub fn next_available<'a>(
        pods: impl IntoIterator<Item = &'a Arc<Pod>>,
        min_ready_seconds: i32,
        now: Timestamp,
    ) -> Option<Duration> {
        let views: Vec<_> = pods.into_iter().map(|pod| Arc::new(PodView::from(&**pod))).collect();
        until_next_available(&views, min_ready_seconds, now)
    }

    /// A pod with the number of its relatives on the same node.
    #[derive(Clone, Copy)]
    pub struct Ranked<'a> {
        pub pod: &'a Pod,
        pub neighbours: usize,
    }

    /// Orders pods so that those to delete first come first.
    pub fn deletion_order(a: &Ranked<'_>, b: &Ranked<'_>, now: Timestamp) -> Ordering {
        compare_for_deletion(
            &DeletionCandidate { pod: &a.pod.into(), neighbours: a.neighbours },
            &DeletionCandidate { pod: &b.pod.into(), neighbours: b.neighbours },
            now,
        )
    }
}

pub mod select {
    use k8s_openapi::api::core::v1::{Pod, Service};
    use pintle_rules::pod_view::PodView;

    use crate::endpoints::select::{Backend, backends_of, is_selected_by};

    /// The pods of `pods` behind `service`, which must be of its namespace and match its selector.
    pub fn backends<'a>(service: &Service, pods: impl IntoIterator<Item = &'a Pod>) -> Vec<Backend> {
        backends_of(service, &super::views(pods))
    }

    /// True if the selector of `service` is not empty and `pod` carries all of its labels.
    pub fn selects(service: &Service, pod: &Pod) -> bool {
        is_selected_by(service, &pod.into())
    }

    /// The pod's Ready condition.
    pub fn is_ready(pod: &Pod) -> bool {
        PodView::from(pod).is_ready()
    }

    /// The container port called `name`: of app containers and restartable init containers.
    pub fn named(pod: &Pod, name: &str, protocol: &str) -> Option<i32> {
        PodView::from(pod).named_port(name, protocol)
    }
}

pub mod endpoints {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::{Pod, Service};
    use pintle_client::{Key, SharedReflector};
    use pintle_rules::pod_view::PodView;

    use crate::disruption::Disruptions;
    use crate::endpoints::{EndpointsOf, Membership};
    use crate::endpointslice::EndpointSlices;
    use crate::runtime::{Context, Intake};

    /// The indexes between pods and Services. Cheap to clone; clones share the indexes.
    #[derive(Clone)]
    pub struct Members {
        pods: SharedReflector<Pod>,
        membership: Membership,
    }

    impl Members {
        pub fn new(context: &Context) -> Self {
            Self::over(context.reflectors.of(), &context.reflectors.of())
        }

        pub fn over(pods: SharedReflector<Pod>, services: &SharedReflector<Service>) -> Self {
            let views = SharedReflector::detached();
            let membership = Membership::over(views.clone(), services);
            pods.on_event(move |event| {
                let view = PodView::from(&**event.object());
                if event.is_deleted() { views.remove(view) } else { views.apply(view) }
            });
            Self { pods, membership }
        }

        /// The keys of the Services that select `pod`.
        pub fn services_of(&self, pod: &Pod) -> Vec<Key> {
            self.membership.services_of(&pod.into())
        }

        /// The pods that `service` selects, in order.
        pub fn pods_of(&self, service: &Service) -> Vec<Arc<Pod>> {
            self.whole(&self.membership.pods_of(service))
        }

        /// The pods of `namespace` that carry the label `key` with `value`, in order.
        pub fn pods_with(&self, namespace: &str, key: &str, value: &str) -> Vec<Arc<Pod>> {
            self.whole(&self.membership.pods_with(namespace, key, value))
        }

        /// Registers a handler that enqueues the Services affected by a pod change.
        pub fn watch(&self, intake: &Intake, services: &SharedReflector<Service>) {
            self.membership.watch(intake, services);
        }

        fn whole(&self, views: &[Arc<PodView>]) -> Vec<Arc<Pod>> {
            views.iter().filter_map(|view| self.pods.get(&Key::of(&view.metadata))).collect()
        }
    }

    impl EndpointsOf {
        pub fn new(context: &Context, members: Members) -> Self {
            Self::with(context, members.membership)
        }
    }

    impl EndpointSlices {
        pub fn new(context: &Context, members: Members) -> Self {
            Self::with(context, members.membership)
        }
    }

    impl Disruptions {
        pub fn new(context: &Context, members: Members) -> Self {
            Self::with(context, members.membership)
        }
    }
}

pub mod disruption {
    use std::sync::Arc;
    use std::time::Duration;

    use jiff::Timestamp;
    use k8s_openapi::api::core::v1::Pod;
    use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};

    use super::Converted;
    use crate::disruption::plan::{Demand, recount};

    /// The result of counting a PDB's pods.
    #[derive(Debug)]
    pub struct Count {
        /// The new status, or `None` if it is unchanged.
        pub status: Option<PodDisruptionBudgetStatus>,
        /// Pods that were to be evicted and are still there.
        pub stayed: Vec<Arc<Pod>>,
        /// The delay until the next granted eviction times out.
        pub again: Option<Duration>,
    }

    pub fn count(budget: &PodDisruptionBudget, pods: &[Arc<Pod>], demand: Demand, now: Timestamp) -> Count {
        let pods = Converted::new(pods);
        let result = recount(budget, &pods.views, demand, now);
        Count { status: result.status, stayed: pods.originals_of(&result.stayed), again: result.again }
    }
}

pub mod network_policies {
    use std::collections::BTreeMap;

    use k8s_openapi::api::core::v1::Pod;
    use k8s_openapi::api::discovery::v1::EndpointSlice;
    use k8s_openapi::api::networking::v1::NetworkPolicy;

    use crate::endpointslice::plan::Plan;
    use crate::network_policies::plan::{Named, affects_peers, writes};

    impl Named {
        /// True if this peer of a policy in namespace `own` selects `pod`, whose namespace has the labels `around`.
        pub fn selects(&self, own: &str, pod: &Pod, around: Option<&BTreeMap<String, String>>) -> bool {
            self.matches(own, &pod.into(), around)
        }
    }

    /// True if the change of a pod may change whose policies name it, or at which address.
    pub fn concerns(old: &Pod, new: &Pod) -> bool {
        affects_peers(&old.into(), &new.into())
    }

    /// Plans the writes that turn the slices `old` into those that `policy` needs by itself, without limits. `around`
    /// has the labels of all namespaces of `pods`.
    pub fn plan<'p>(
        policy: &NetworkPolicy,
        named: &[Named],
        pods: impl Iterator<Item = &'p Pod> + Clone,
        around: &BTreeMap<&str, Option<BTreeMap<String, String>>>,
        old: &[EndpointSlice],
    ) -> Plan {
        let own = policy.metadata.namespace.as_deref().unwrap_or_default();
        let pods = super::views(pods);
        let found = named.iter().map(|named| (named.id(), named.resolve(own, pods.iter(), around)));
        writes(policy, found.collect(), old)
    }
}

pub mod node_lifecycle {
    use k8s_openapi::api::core::v1::{Pod, Taint};

    use crate::node_lifecycle::plan::{Stay, tolerated_stay};

    /// How long `pod` may stay on a node with `taints`.
    pub fn stay(pod: &Pod, taints: &[Taint]) -> Stay {
        tolerated_stay(&pod.into(), taints)
    }
}

pub mod pod_gc {
    use std::sync::Arc;

    use k8s_openapi::api::core::v1::Pod;

    use super::Converted;
    use crate::pod_gc::plan::{is_terminating_unscheduled, over_threshold};

    /// The node of a pod; none if it never had one.
    pub fn node_of(pod: &Pod) -> Option<&str> {
        pod.spec.as_ref()?.node_name.as_deref().filter(|name| !name.is_empty())
    }

    /// True if the pod is being deleted and has no node whose agent could confirm it.
    pub fn ends_unscheduled(pod: &Pod) -> bool {
        is_terminating_unscheduled(&pod.into())
    }

    /// The terminated pods beyond the threshold `keep`: evicted ones first, then the oldest.
    pub fn surplus(ended: Vec<Arc<Pod>>, keep: usize) -> Vec<Arc<Pod>> {
        let pods = Converted::new(&ended);
        pods.originals_of(&over_threshold(pods.views.clone(), keep))
    }
}

pub mod volume_protection {
    use k8s_openapi::api::core::v1::Pod;
    use pintle_client::Key;
    pub use pintle_rules::claims::claims_of;

    use crate::volume_protection::plan::holds_claim;

    /// True if the pod blocks the deletion of the PVC.
    pub fn uses(pod: &Pod, claim: &Key) -> bool {
        holds_claim(&pod.into(), claim)
    }
}

pub mod resource_claim {
    use k8s_openapi::api::core::v1::{Pod, PodResourceClaim, PodResourceClaimStatus};
    use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceClaimConsumerReference, ResourceClaimTemplate};
    use pintle_client::Key;
    use pintle_rules::pod_view::PodView;

    use crate::resource_claim::plan::{
        Plan, claim_keys, claim_name, is_generated_for, is_generated_for_entry, new_claim, plan_writes, will_not_run,
    };

    pub fn entries(pod: &Pod) -> &[PodResourceClaim] {
        pod.spec.as_ref().and_then(|spec| spec.resource_claims.as_deref()).unwrap_or_default()
    }

    /// The entries that name a template, each with the template's name.
    pub fn templated(pod: &Pod) -> impl Iterator<Item = (&str, &str)> {
        let unnamed = entries(pod).iter().filter(|entry| entry.resource_claim_name.is_none());
        unnamed.filter_map(|entry| Some((entry.name.as_str(), entry.resource_claim_template_name.as_deref()?)))
    }

    pub fn recorded(pod: &Pod) -> &[PodResourceClaimStatus] {
        pod.status.as_ref().and_then(|status| status.resource_claim_statuses.as_deref()).unwrap_or_default()
    }

    /// The claims that the pod names, and those that its status says were made for it.
    pub fn claims_of(pod: &Pod) -> Vec<Key> {
        claim_keys(&pod.into())
    }

    pub fn is_made_for(claim: &ResourceClaim, pod: &Pod) -> bool {
        is_generated_for(claim, &pod.into())
    }

    /// Whether the claim was made for this entry of the pod.
    pub fn serves(claim: &ResourceClaim, pod: &Pod, entry: &str) -> bool {
        is_generated_for_entry(claim, &pod.into(), entry)
    }

    /// The name of the claim for an entry of the pod. Another `attempt` gives another name.
    pub fn name_for(pod: &Pod, entry: &str, attempt: u8) -> String {
        claim_name(&pod.into(), entry, attempt)
    }

    pub fn from_template(template: &ResourceClaimTemplate, pod: &Pod, entry: &str, name: &str) -> ResourceClaim {
        new_claim(template, &pod.into(), entry, name)
    }

    /// True if the pod will not run, or no longer.
    pub fn is_done(pod: &Pod) -> bool {
        will_not_run(&pod.into())
    }

    /// Plans the writes to `claim`, given the consumers that are `staying`, the pods that use it, and the pod with its
    /// owner's name.
    pub fn plan<'a>(
        claim: &ResourceClaim,
        staying: Vec<ResourceClaimConsumerReference>,
        users: impl IntoIterator<Item = &'a Pod>,
        owner: Option<&Pod>,
    ) -> Plan {
        plan_writes(claim, staying, &super::views(users), owner.map(PodView::from).as_ref())
    }
}

#[cfg(test)]
mod tests;
