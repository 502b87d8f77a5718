//! Builds this machine's Node object and its status. No I/O.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeSpec, NodeStatus, Taint,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use pintle_api::node_agent;
use pintle_client::ingresses;
use pintle_proto::cri_v1::Image;

use super::{Machine, probe};
use crate::limits;
use crate::options::{NodeOptions, RuntimeChoice, SHARED_DNS_PORT};
use crate::pressure::NodePressure;

/// Taint that a cloud controller manager removes when it has initialised the Node.
const UNINITIALIZED: &str = "node.cloudprovider.kubernetes.io/uninitialized";

/// The parts of the status that change while the agent runs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Situation {
    /// `containerd://1.6.20`
    pub runtime_version: String,
    /// Why the node cannot run pods now; empty if it can.
    pub problems: Vec<String>,
    pub pressed: NodePressure,
    pub images: Vec<ContainerImage>,
}

/// Builds the Node to register.
pub fn registration(options: &NodeOptions, machine: &Machine, situation: &Situation, now: &Time) -> Node {
    let (info, is_real) = (&machine.info, matches!(options.runtime, RuntimeChoice::Cri { .. }));
    let mut labels: BTreeMap<String, String> = [
        ("kubernetes.io/hostname", options.node_name.as_str()),
        ("kubernetes.io/os", info.operating_system.as_str()),
        ("kubernetes.io/arch", info.architecture.as_str()),
        ("beta.kubernetes.io/os", info.operating_system.as_str()),
        ("beta.kubernetes.io/arch", info.architecture.as_str()),
        (node_agent::LABEL, if is_real { node_agent::REAL_RUNTIME } else { "simulated" }),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .collect();
    labels.extend(options.labels.clone());
    let annotations = annotations(options).into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
    let mut taints = options.taints.clone();
    if options.external_cloud && !taints.iter().any(|taint| taint.key == UNINITIALIZED) {
        let (key, effect) = (UNINITIALIZED.to_owned(), "NoSchedule".to_owned());
        taints.push(Taint { key, value: Some("true".to_owned()), effect, time_added: None });
    }
    Node {
        metadata: ObjectMeta {
            name: Some(options.node_name.clone()),
            labels: Some(labels),
            annotations: Some(annotations.collect()),
            ..ObjectMeta::default()
        },
        spec: Some(NodeSpec {
            taints: Some(taints).filter(|taints| !taints.is_empty()),
            provider_id: options.provider_id.clone(),
            ..NodeSpec::default()
        }),
        status: Some(status(options, machine, situation, &[], now)),
    }
}

/// Returns the annotations that the agent owns. `None` means that the annotation is removed.
pub fn annotations(options: &NodeOptions) -> BTreeMap<&'static str, Option<String>> {
    let addresses: Vec<String> = options.node_ips().map(|ip| ip.to_string()).collect();
    BTreeMap::from([
        (ingresses::PORT, options.network.ingress_port.map(|port| port.to_string())),
        (node_agent::DNS_PORT, options.network.dns.then(|| SHARED_DNS_PORT.to_string())),
        // A cloud controller manager puts these first among the machine's addresses.
        ("alpha.kubernetes.io/provided-node-ip", options.external_cloud.then(|| addresses.join(","))),
    ])
}

/// Builds the current status. Unchanged conditions keep their transition time from `old`; conditions of other owners
/// are preserved.
pub fn status(
    options: &NodeOptions,
    machine: &Machine,
    situation: &Situation,
    old: &[NodeCondition],
    now: &Time,
) -> NodeStatus {
    let quantities = |amounts: BTreeMap<String, String>| -> BTreeMap<String, Quantity> {
        amounts.into_iter().map(|(name, amount)| (name, Quantity(amount))).collect()
    };
    let capacity = machine.capacity(options.max_pods, &options.capacity);
    let allocatable = probe::allocatable(&capacity, &options.reserved, &options.pressure.thresholds);
    let mut info = machine.info.clone();
    info.container_runtime_version.clone_from(&situation.runtime_version);
    let address = |kind: &str, address: String| NodeAddress { type_: kind.to_owned(), address };
    let internal = options.node_ips().map(|ip| address("InternalIP", ip.to_string()));
    NodeStatus {
        addresses: Some(internal.chain([address("Hostname", options.node_name.clone())]).collect()),
        allocatable: Some(quantities(allocatable)),
        capacity: Some(quantities(capacity)),
        conditions: Some(conditions(situation, old, now)),
        // Port 0 means none, and overwrites an earlier value.
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port: options.kubelet_port.unwrap_or(0).into() }),
        }),
        images: Some(situation.images.clone()).filter(|images| !images.is_empty()),
        node_info: Some(info),
        ..NodeStatus::default()
    }
}

fn conditions(situation: &Situation, old: &[NodeCondition], now: &Time) -> Vec<NodeCondition> {
    let ready = situation.problems.is_empty();
    let problems = situation.problems.join(", ");
    let ours: [(&str, bool, &str, &str); 4] = [
        match situation.pressed.memory {
            true => {
                ("MemoryPressure", true, "KubeletHasInsufficientMemory", "kubelet has insufficient memory available")
            }
            false => ("MemoryPressure", false, "KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
        },
        match situation.pressed.disk {
            true => ("DiskPressure", true, "KubeletHasDiskPressure", "kubelet has disk pressure"),
            false => ("DiskPressure", false, "KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        },
        match situation.pressed.pids {
            true => ("PIDPressure", true, "KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
            false => ("PIDPressure", false, "KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        },
        if ready {
            ("Ready", true, "KubeletReady", "kubelet is posting ready status")
        } else {
            ("Ready", false, "KubeletNotReady", problems.as_str())
        },
    ];
    let mut conditions: Vec<NodeCondition> =
        old.iter().filter(|old| !ours.iter().any(|(kind, ..)| *kind == old.type_)).cloned().collect();
    for (kind, value, reason, message) in ours {
        let status = if value { "True" } else { "False" };
        let previous = old.iter().find(|old| old.type_ == kind && old.status == status);
        conditions.push(NodeCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_heartbeat_time: Some(now.clone()),
            last_transition_time: previous
                .and_then(|old| old.last_transition_time.clone())
                .or_else(|| Some(now.clone())),
        });
    }
    conditions
}

/// Whether `new` differs from `old`, ignoring timestamps.
pub fn differs(old: &NodeStatus, new: &NodeStatus) -> bool {
    // Ignore extended resources: those that an administrator added survive our patches.
    let own = |amounts: &Option<BTreeMap<String, Quantity>>| {
        let mut amounts = amounts.clone().unwrap_or_default();
        amounts.retain(|name, _| !name.contains('/'));
        amounts
    };
    let plain = |status: &NodeStatus| {
        let conditions = status.conditions.iter().flatten();
        let mut conditions: Vec<_> = conditions
            .map(|one| (one.type_.clone(), one.status.clone(), one.reason.clone(), one.message.clone()))
            .collect();
        conditions.sort();
        let info = status.node_info.clone();
        (conditions, own(&status.capacity), own(&status.allocatable), status.images.clone().unwrap_or_default(), info)
    };
    // A status without addresses leaves them to a cloud controller manager.
    plain(old) != plain(new) || (new.addresses.is_some() && old.addresses != new.addresses)
}

/// Makes allocatable the extended resources that an administrator has patched into the capacity, as the kubelet does.
/// Skips those of a device plugin that has not registered again, because only it knows which devices are healthy.
pub fn offer_patched(status: &mut NodeStatus, old: &NodeStatus, is_of_plugin: impl Fn(&str) -> bool) {
    let is_ours = |name: &str| has(&status.capacity, name) || is_of_plugin(name);
    let patched = old.capacity.iter().flatten().filter(|(name, _)| name.contains('/') && !is_ours(name));
    let patched: Vec<_> = patched.map(|(name, amount)| (name.clone(), amount.clone())).collect();
    status.allocatable.get_or_insert_default().extend(patched);
}

/// Reports nothing allocatable for device plugins that have not registered again, so that pods go to other nodes.
pub(super) fn zero_absent_plugins(status: &mut NodeStatus, old: &NodeStatus, is_of_plugin: impl Fn(&str) -> bool) {
    for name in old.capacity.iter().flat_map(BTreeMap::keys) {
        if is_of_plugin(name) && !has(&status.capacity, name) {
            status.allocatable.get_or_insert_default().insert(name.clone(), Quantity("0".to_owned()));
        }
    }
}

/// Returns the extended resources that are still allocatable but no longer in the capacity.
pub fn withdrawn<'a>(old: &'a NodeStatus, new: &NodeStatus) -> Vec<&'a str> {
    let offered = old.allocatable.iter().flatten().map(|(name, _)| name.as_str());
    offered.filter(|name| name.contains('/') && !has(&old.capacity, name) && !has(&new.capacity, name)).collect()
}

fn has(amounts: &Option<BTreeMap<String, Quantity>>, name: &str) -> bool {
    amounts.as_ref().is_some_and(|amounts| amounts.contains_key(name))
}

/// Whether `new` has an allocatable extended resource that is missing or different in `old`.
pub fn offers_more(old: &NodeStatus, new: &NodeStatus) -> bool {
    let mut extended = new.allocatable.iter().flatten().filter(|(name, _)| name.contains('/'));
    // A server writes 1000 as 1k.
    let number = |amount: &Quantity| amount.0.parse::<pintle_api::quantity::Quantity>().ok().map(|one| one.milli());
    extended.any(|(name, amount)| {
        old.allocatable.as_ref().and_then(|reported| reported.get(name)).map(number) != Some(number(amount))
    })
}

/// The largest images, as the Node object shows them.
pub fn images(found: Vec<Image>) -> Vec<ContainerImage> {
    let mut found: Vec<Image> =
        found.into_iter().filter(|image| !image.repo_tags.is_empty() || !image.repo_digests.is_empty()).collect();
    found.sort_by(|a, b| b.size.cmp(&a.size).then_with(|| a.id.cmp(&b.id)));
    found.truncate(limits::IMAGES_REPORTED);
    found
        .into_iter()
        .map(|image| ContainerImage {
            names: Some(image.repo_digests.into_iter().chain(image.repo_tags).take(5).collect()),
            size_bytes: i64::try_from(image.size).ok(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Time {
        Time(jiff::Timestamp::from_second(second).expect("time"))
    }

    fn options() -> NodeOptions {
        NodeOptions::new("w1", "/data".into(), "10.0.0.7".parse().expect("address"), RuntimeChoice::Simulated)
    }

    #[test]
    fn the_object_has_the_labels_schedulers_look_for() {
        let node = registration(&options(), &Machine::default(), &Situation::default(), &at(1));
        assert_eq!(node.metadata.labels.expect("labels")["kubernetes.io/hostname"], "w1");
        let status = node.status.expect("status");
        assert_eq!(status.addresses.expect("addresses")[0].address, "10.0.0.7");
    }

    #[test]
    fn readiness_changes_its_time_only_with_its_value() {
        let status = |problems: &[&str], old: &NodeStatus, now| {
            let situation = Situation {
                problems: problems.iter().map(|text| (*text).to_owned()).collect(),
                ..Situation::default()
            };
            super::status(
                &options(),
                &Machine::default(),
                &situation,
                old.conditions.as_deref().unwrap_or_default(),
                &at(now),
            )
        };
        let since = |status: &NodeStatus| {
            let ready = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready").expect("ready");
            (ready.status.clone(), ready.last_transition_time.as_ref().expect("time").0.as_second())
        };
        let first = status(&["no network"], &NodeStatus::default(), 1);
        let second = status(&["no runtime"], &first, 2);
        let third = status(&[], &second, 3);
        let fourth = status(&[], &third, 4);
        assert_eq!(
            [since(&first), since(&second), since(&third), since(&fourth)]
                .map(|(value, time)| format!("{value}{time}")),
            ["False1", "False1", "True3", "True3"]
        );
        assert!(differs(&first, &second) && differs(&second, &third) && !differs(&third, &fourth));
        let mut grown = fourth.clone();
        grown.capacity.get_or_insert_default().insert("example.com/gold".into(), Quantity("1".into()));
        assert!(!differs(&grown, &fourth), "what an administrator adds is no reason to report");
    }

    #[test]
    fn what_is_patched_into_the_capacity_is_offered_until_it_is_taken_out() {
        let ours = || status(&options(), &Machine::default(), &Situation::default(), &[], &at(1));
        let (mut old, mut new) = (ours(), ours());
        let patched = [("example.com/gold", "1000"), ("example.com/gpu", "2")];
        old.capacity.get_or_insert_default().extend(patched.map(|(name, n)| (name.into(), Quantity(n.into()))));
        offer_patched(&mut new, &old, |resource| resource.ends_with("gpu"));
        assert!(offers_more(&old, &new));
        assert_eq!(new.allocatable.as_ref().expect("amounts")["example.com/gold"].0, "1000");
        assert!(!has(&new.allocatable, "example.com/gpu"));
        old.allocatable.get_or_insert_default().insert("example.com/gold".into(), Quantity("1k".into()));
        assert!(!offers_more(&old, &new) && withdrawn(&old, &new).is_empty());
        old.capacity = ours().capacity;
        assert_eq!(withdrawn(&old, &ours()), ["example.com/gold"]);
    }

    #[test]
    fn devices_of_an_absent_plugin_are_not_allocatable() {
        let offering = |names: &[&str]| {
            let amounts: BTreeMap<_, _> = names.iter().map(|name| ((*name).to_owned(), Quantity("2".into()))).collect();
            NodeStatus { capacity: Some(amounts.clone()), allocatable: Some(amounts), ..NodeStatus::default() }
        };
        let old = offering(&["plugin/absent", "plugin/present", "patched/gold"]);
        let mut new = offering(&["plugin/present"]);

        zero_absent_plugins(&mut new, &old, |name| name.starts_with("plugin/"));
        assert_eq!(
            serde_json::json!(new.allocatable),
            serde_json::json!({ "plugin/absent": "0", "plugin/present": "2" })
        );
        assert!(offers_more(&old, &new), "reported at once");
    }

    #[test]
    fn a_node_that_is_short_of_something_says_so() {
        let situation =
            Situation { pressed: NodePressure { disk: true, ..NodePressure::default() }, ..Situation::default() };
        let status = status(&options(), &Machine::default(), &situation, &[], &at(1));
        let found = status.conditions.iter().flatten().filter(|condition| condition.status == "True");
        assert_eq!(found.map(|condition| condition.type_.as_str()).collect::<Vec<_>>(), ["DiskPressure", "Ready"]);
    }

    #[test]
    fn conditions_of_others_are_kept() {
        let foreign =
            NodeCondition { type_: "NetworkUnavailable".into(), status: "False".into(), ..NodeCondition::default() };
        let status = status(&options(), &Machine::default(), &Situation::default(), &[foreign], &at(1));
        assert!(status.conditions.iter().flatten().any(|condition| condition.type_ == "NetworkUnavailable"));
    }
}
