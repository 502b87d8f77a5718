//! Ranks pods for eviction and builds the eviction messages. No I/O.
//!
//! Order and messages are the kubelet's: pods whose usage exceeds their requests first, then by lowest priority, then
//! by largest excess.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod};
use pintle_api::quantity::Quantity;

use super::space::Space;
use crate::manifests::is_static;
use crate::pod_spec::members::{self, Role};
use crate::pod_spec::resources::{self, Amounts, CRITICAL};
use crate::pressure_signals::{Resource, Shortage, Signal};

/// A running pod and its usage.
#[derive(Clone, Debug)]
pub struct Candidate<'p> {
    pub pod: &'p Pod,
    /// Bytes of memory, by container.
    pub memory: BTreeMap<String, u64>,
    /// Bytes in each container's writable layer.
    pub written: BTreeMap<String, u64>,
    pub space: Space,
    /// Bytes of memory in the pod's cgroup, if that is known.
    pub pod_memory: Option<u64>,
    pub processes: u64,
}

impl Candidate<'_> {
    pub fn taken(&self, resource: Resource) -> u64 {
        match resource {
            Resource::Memory => self.pod_memory.unwrap_or_else(|| self.memory.values().sum()),
            Resource::Disk => self.written.values().sum::<u64>() + self.space.sum(),
            Resource::Pids => self.processes,
        }
    }

    /// Returns one container's usage.
    fn by(&self, container: &str, resource: Resource) -> u64 {
        let of = |map: &BTreeMap<String, u64>| map.get(container).copied().unwrap_or(0);
        match resource {
            Resource::Memory => of(&self.memory),
            Resource::Disk => of(&self.written) + of(&self.space.logs),
            Resource::Pids => 0,
        }
    }
}

fn name(resource: Resource) -> &'static str {
    match resource {
        Resource::Memory => "memory",
        Resource::Disk => "ephemeral-storage",
        Resource::Pids => "pids",
    }
}

fn units(amounts: &Amounts, resource: Resource) -> u64 {
    amounts.units(name(resource)).and_then(|amount| u64::try_from(amount).ok()).unwrap_or(0)
}

fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Whether the pod may be evicted. One that is being deleted may, because it can be the cause of a shortage.
pub fn is_evictable(pod: &Pod) -> bool {
    priority(pod) < CRITICAL && !is_static(pod) && !crate::pod_spec::is_over(pod)
}

/// Returns the pod to evict first.
pub fn first<'c, 'p>(candidates: &'c [Candidate<'p>], resource: Resource) -> Option<&'c Candidate<'p>> {
    let rank = |one: &&Candidate<'_>| {
        let (taken, requested) = (one.taken(resource), units(&resources::pod_requests(one.pod), resource));
        (taken <= requested, priority(one.pod), Reverse(i128::from(taken) - i128::from(requested)))
    };
    candidates.iter().filter(|one| is_evictable(one.pod)).min_by_key(rank)
}

/// Returns the pod to evict first for inodes, which no pod can request. `in_layers` has those of the writable layers, by
/// pod uid.
pub fn first_for_inodes<'c, 'p>(
    candidates: &'c [Candidate<'p>],
    in_layers: &BTreeMap<String, u64>,
) -> Option<&'c Candidate<'p>> {
    candidates.iter().filter(|candidate| is_evictable(candidate.pod)).min_by_key(|candidate| {
        let layers = candidate.pod.metadata.uid.as_ref().and_then(|uid| in_layers.get(uid)).copied().unwrap_or(0);
        (priority(candidate.pod), Reverse(candidate.space.inodes.saturating_add(layers)))
    })
}

/// Returns the eviction message for the pod's status.
pub fn reason(candidate: &Candidate<'_>, short: &Shortage) -> String {
    let resource = short.signal.resource();
    let mut text = format!(
        "The node was low on resource: {}. Threshold quantity: {}, available: {}. ",
        short.signal.called(),
        bytes(short.least),
        bytes(short.left)
    );
    for container in members::all(candidate.pod) {
        let (taken, requested) =
            (candidate.by(&container.name, resource), units(&Amounts::requests(&container), resource));
        if taken > requested {
            text += &format!(
                "Container {} was using {}, request is {}, has larger consumption of {}. ",
                container.name,
                bytes(taken),
                bytes(requested),
                name(resource)
            );
        }
    }
    text
}

/// Returns a warning if disk space would still be short after evicting all candidates.
pub fn unexplained_shortage(candidates: &[Candidate<'_>], short: &Shortage) -> Option<&'static str> {
    let reclaimable = candidates.iter().map(|candidate| candidate.taken(Resource::Disk)).fold(0, u64::saturating_add);
    let is_space = matches!(short.signal, Signal::Disk | Signal::ImageDisk);
    (is_space && short.left.saturating_add(reclaimable) < short.least).then_some(
        "The ephemeral storage of all evictable pods is less than the missing disk space. Check local and hostPath \
         volumes, images and the machine's own files, and free space there or enlarge the disk.",
    )
}

fn bytes(amount: u64) -> String {
    let amount = i64::try_from(amount).unwrap_or(i64::MAX);
    // Round down to whole KiB, as upstream prints measurements.
    Quantity::from_bytes(if amount > 1024 { amount & !1023 } else { amount }).to_string()
}

fn limit(container: &Container) -> Option<u64> {
    let limit = Amounts::limits(container).units(name(Resource::Disk))?;
    u64::try_from(limit).ok().filter(|limit| *limit > 0)
}

/// Returns the `sizeLimit` of each `emptyDir` volume.
fn volume_limits(pod: &Pod) -> impl Iterator<Item = (&String, u64, String)> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| {
        let limit = &volume.empty_dir.as_ref()?.size_limit.as_ref()?.0;
        let units = u64::try_from(limit.parse::<Quantity>().ok()?.units()).ok().filter(|units| *units > 0)?;
        Some((&volume.name, units, limit.clone()))
    })
}

/// Whether the pod has ephemeral storage limits, which apply even without disk pressure.
pub fn is_limited(pod: &Pod) -> bool {
    volume_limits(pod).next().is_some() || members::all(pod).any(|container| limit(&container).is_some())
}

/// Returns the eviction message if the pod exceeds its ephemeral storage limits.
pub fn excess(candidate: &Candidate<'_>) -> Option<String> {
    let pod = candidate.pod;
    for (volume, most, written) in volume_limits(pod) {
        if candidate.space.volumes.get(volume).is_some_and(|taken| *taken > most) {
            return Some(format!("Usage of EmptyDir volume \"{volume}\" exceeds the limit \"{written}\". "));
        }
    }
    let whole = units(&resources::declared_limits(pod), Resource::Disk);
    if whole > 0 && candidate.taken(Resource::Disk) > whole {
        let whole = bytes(whole);
        return Some(format!("Pod ephemeral local storage usage exceeds the total limit of containers {whole}. "));
    }
    // Otherwise a pod could hide files from its limits.
    for (volume, error) in &candidate.space.unmeasured {
        if whole > 0 || volume_limits(pod).any(|(limited, ..)| limited == volume) {
            return Some(format!(
                "Usage of EmptyDir volume \"{volume}\" cannot be measured, so it counts as over the limit: {error}. "
            ));
        }
    }
    // As in the kubelet, an init container's limit counts only towards the pod's.
    members::all(pod).filter(|container| container.role != Role::Init).find_map(|container| {
        let most = limit(&container).filter(|most| candidate.by(&container.name, Resource::Disk) > *most)?;
        let (name, most) = (&container.name, bytes(most));
        Some(format!("Container {name} exceeded its local ephemeral storage limit \"{most}\". "))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(name: &str, priority: i32, resources: Value) -> Pod {
        let volumes = json!([{ "name": "tmp", "emptyDir": { "sizeLimit": "1Mi" } }]);
        serde_json::from_value(
            json!({ "metadata": { "name": name }, "spec": { "priority": priority, "volumes": volumes,
            "containers": [{ "name": "c", "resources": resources }] } }),
        )
        .expect("pod")
    }

    fn taking(pod: &Pod, memory: u64) -> Candidate<'_> {
        let memory = BTreeMap::from([("c".to_owned(), memory)]);
        Candidate { pod, memory, written: BTreeMap::new(), space: Space::default(), pod_memory: None, processes: 0 }
    }

    #[test]
    fn sum_of_huge_storage_limits_does_not_overflow() {
        let container = json!({ "name": "c", "resources": { "limits": { "ephemeral-storage": "7Ei" } } });
        let pod: Pod = serde_json::from_value(json!({ "spec": { "containers": vec![container; 3] } })).expect("pod");
        assert_eq!(excess(&taking(&pod, 0)), None);
    }

    #[test]
    fn pod_storage_limit_counts_sidecars_and_init_containers() {
        let limits = |amount: &str| json!({ "limits": { "ephemeral-storage": amount } });
        for (policy, mebibytes) in [(Some("Always"), 105_u64), (None, 100)] {
            let pod: Pod = serde_json::from_value(json!({ "spec": {
                "initContainers": [{ "name": "i", "restartPolicy": policy, "resources": limits("100Mi") }],
                "containers": [{ "name": "c", "resources": limits("5Mi") }, { "name": "unlimited" }],
            } }))
            .expect("pod");
            let using = |files| excess(&Candidate { space: Space { files, ..Space::default() }, ..taking(&pod, 0) });

            assert_eq!(using(mebibytes << 20), None);
            assert!(using((mebibytes << 20) + 1).is_some());
        }
    }

    #[test]
    fn who_takes_more_than_it_asked_for_goes_before_who_matters_less() {
        let asks = |amount: &str| json!({ "requests": { "memory": amount } });
        let pods = [
            (pod("within", 0, asks("100Mi")), 90 << 20),
            (pod("above", 5, asks("10Mi")), 20 << 20),
            (pod("furthest", 5, json!({})), 30 << 20),
            (pod("important", 9, json!({})), 900 << 20),
            (pod("critical", CRITICAL, json!({})), 900 << 20),
        ];
        let mut left: Vec<Candidate<'_>> = pods.iter().map(|(pod, memory)| taking(pod, *memory)).collect();
        let mut order = Vec::new();
        while let Some(next) = first(&left, Resource::Memory) {
            let name = next.pod.metadata.name.clone().expect("name");
            left.retain(|one| one.pod.metadata.name.as_ref() != Some(&name));
            order.push(name);
        }
        assert_eq!(order, ["furthest", "above", "important", "within"]);
    }

    #[test]
    fn the_reason_has_the_numbers() {
        let pod = pod("a", 0, json!({}));
        let short = Shortage { signal: Signal::Memory, least: 100 << 20, left: (90 << 20) + 5, grace: 1 };
        assert_eq!(
            reason(&taking(&pod, 5000), &short),
            "The node was low on resource: memory. Threshold quantity: 100Mi, available: 90Mi. \
             Container c was using 4Ki, request is 0, has larger consumption of memory. "
        );
    }

    #[test]
    fn disk_usage_outside_of_pods_is_reported() {
        let pod = pod("a", 0, json!({}));
        let candidates = [Candidate { space: Space { files: 10, ..Space::default() }, ..taking(&pod, 0) }];
        let warns = |signal, left| {
            unexplained_shortage(&candidates, &Shortage { signal, least: 100, left, grace: 1 }).is_some()
        };

        assert!(warns(Signal::Disk, 89));
        assert!(!warns(Signal::Disk, 90));
        assert!(!warns(Signal::Memory, 0));
    }

    #[test]
    fn a_pods_own_limits_are_kept() {
        let limited = pod("a", 0, json!({ "limits": { "ephemeral-storage": "4Mi" } }));
        let with = |volume: u64, written: u64, logs: u64| {
            let of = |name: &str, bytes| BTreeMap::from([(name.to_owned(), bytes)]);
            let space = Space { volumes: of("tmp", volume), logs: of("c", logs), ..Space::default() };
            excess(&Candidate { written: of("c", written), space, ..taking(&limited, 0) })
        };
        assert_eq!(with(1 << 20, 1 << 20, 1 << 20), None);
        assert_eq!(
            with(2 << 20, 0, 0),
            Some("Usage of EmptyDir volume \"tmp\" exceeds the limit \"1Mi\". ".to_owned())
        );
        let whole = "Pod ephemeral local storage usage exceeds the total limit of containers 4Mi. ";
        assert_eq!(with(0, 3 << 20, 2 << 20), Some(whole.to_owned()));
        assert!(is_limited(&limited));
    }

    #[test]
    fn unmeasured_volume_exceeds_the_limits_that_apply_to_it() {
        let is_evicted = |volume: &str, resources: Value| {
            let pod = pod("a", 0, resources);
            let space = Space { unmeasured: [(volume.to_owned(), "I/O error".to_owned())].into(), ..Space::default() };
            excess(&Candidate { space, ..taking(&pod, 0) }).is_some()
        };
        assert!(is_evicted("tmp", json!({})));
        assert!(is_evicted("unlimited", json!({ "limits": { "ephemeral-storage": "4Mi" } })));
        assert!(!is_evicted("unlimited", json!({})));
    }

    #[test]
    fn inode_shortage_evicts_the_pod_with_most_files() {
        let mut large = pod("large", 0, json!({}));
        large.metadata.uid = Some("u1".to_owned());
        let many = pod("many", 0, json!({}));
        let candidates = [
            Candidate { space: Space { files: 1 << 30, inodes: 1, ..Space::default() }, ..taking(&large, 0) },
            Candidate { space: Space { inodes: 1000, ..Space::default() }, ..taking(&many, 0) },
        ];

        let first = |in_layer| first_for_inodes(&candidates, &[("u1".to_owned(), in_layer)].into()).expect("a pod").pod;
        assert_eq!([first(0), first(2000)], [&many, &large]);
    }

    #[test]
    fn pod_in_its_grace_period_is_ranked_too() {
        let idle = pod("idle", 0, json!({}));
        let mut deleted = pod("deleted", 0, json!({}));
        deleted.metadata.deletion_timestamp = serde_json::from_value(json!("2026-01-01T00:00:00Z")).expect("time");

        let candidates = [taking(&idle, 1), taking(&deleted, 1 << 30)];
        assert_eq!(first(&candidates, Resource::Memory).expect("a pod").pod, &deleted);
    }

    #[test]
    fn static_pod_is_never_evicted() {
        let mut pod = pod("a", 0, json!({}));
        pod.metadata.annotations = Some([("kubernetes.io/config.mirror".to_owned(), "hash".to_owned())].into());
        assert!(!is_evictable(&pod));
    }

    #[test]
    fn own_storage_limit_applies_to_sidecars_but_not_to_init_containers() {
        let limits = |amount: &str| json!({ "limits": { "ephemeral-storage": amount } });
        for policy in [Some("Always"), None] {
            let pod: Pod = serde_json::from_value(json!({ "spec": {
                "initContainers": [{ "name": "i", "restartPolicy": policy, "resources": limits("1Mi") }],
                "containers": [{ "name": "c", "resources": limits("5Mi") }],
            } }))
            .expect("pod");
            let space = Space { logs: [("i".to_owned(), 2 << 20)].into(), ..Space::default() };
            assert_eq!(excess(&Candidate { space, ..taking(&pod, 0) }).is_some(), policy.is_some());
        }
    }

    #[test]
    fn pods_are_ranked_by_the_usage_of_their_cgroups() {
        let bystander = pod("bystander", 0, json!({}));
        let cause = pod("cause", 0, json!({}));
        let candidates = [
            Candidate { pod_memory: Some(20), processes: 2, ..taking(&bystander, 20) },
            Candidate { pod_memory: Some(900), processes: 900, ..taking(&cause, 10) },
        ];
        for resource in [Resource::Memory, Resource::Pids] {
            assert_eq!(first(&candidates, resource).expect("a pod").pod, &cause);
        }
    }
}
