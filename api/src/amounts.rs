//! Resource lists (`cpu: 500m, memory: 1Gi`), and the total requests and limits of a pod.
//!
//! Pure functions on trees. A value that is not a valid quantity counts as absent; validation reports it.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Map, Value};

use crate::quantity::{Format, Quantity};
use crate::tree;

/// Quantities by resource name (upstream's `ResourceList`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Amounts(BTreeMap<String, Quantity>);

impl Amounts {
    /// The list at `pointer` of `value`.
    pub fn at(value: &Value, pointer: &str) -> Self {
        let read = |(name, amount): (&str, &Value)| Some((name.to_owned(), Quantity::from_value(amount).ok()?));
        Self(tree::entries(value, pointer).filter_map(read).collect())
    }

    pub fn get(&self, name: &str) -> Option<Quantity> {
        self.0.get(name).copied()
    }

    pub fn set(&mut self, name: impl Into<String>, amount: Quantity) {
        self.0.insert(name.into(), amount);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, Quantity)> {
        self.0.iter().map(|(name, amount)| (name.as_str(), *amount))
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Copies all entries of `other`, replacing existing ones.
    pub fn extend(&mut self, other: &Self) {
        self.0.extend(other.0.iter().map(|(name, amount)| (name.clone(), *amount)));
    }

    /// Adds `other`, name by name.
    pub fn add(&mut self, other: &Self) {
        for (name, amount) in other.iter() {
            let sum = self.get(name).map_or(amount, |before| before.plus(amount));
            self.set(name, sum);
        }
    }

    /// Raises each amount to at least that in `other`.
    pub fn raise(&mut self, other: &Self) {
        for (name, amount) in other.iter() {
            if self.get(name).is_none_or(|before| amount > before) {
                self.set(name, amount);
            }
        }
    }

    /// The amounts that exceed those in `other`, and by how much. Never negative.
    #[must_use]
    pub fn above(&self, other: &Self) -> Self {
        let more = |(name, amount): (&str, Quantity)| {
            let more = other.get(name).map_or(amount, |before| amount.minus(before));
            (!more.is_negative() && !more.is_zero()).then(|| (name.to_owned(), more))
        };
        Self(self.iter().filter_map(more).collect())
    }

    /// The entries whose name satisfies `keep`.
    #[must_use]
    pub fn only(&self, keep: impl Fn(&str) -> bool) -> Self {
        Self(self.0.iter().filter(|(name, _)| keep(name)).map(|(name, amount)| (name.clone(), *amount)).collect())
    }

    pub fn to_value(&self) -> Value {
        let text = |(name, amount): (&str, Quantity)| (name.to_owned(), Value::from(amount.to_string()));
        Value::Object(self.iter().map(text).collect::<Map<_, _>>())
    }
}

impl FromIterator<(String, Quantity)> for Amounts {
    fn from_iter<T: IntoIterator<Item = (String, Quantity)>>(amounts: T) -> Self {
        Self(amounts.into_iter().collect())
    }
}

/// `cpu=500m,memory=1Gi`
impl fmt::Display for Amounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, (name, amount)) in self.iter().enumerate() {
            write!(f, "{}{name}={amount}", if n == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

/// A count as a quantity.
pub(crate) fn count(things: usize) -> Quantity {
    Quantity::from_units(i64::try_from(things).unwrap_or(i64::MAX))
}

/// Rounds to whole units, as upstream shows integer resources.
pub(crate) fn whole(amount: Quantity) -> Quantity {
    if !amount.is_fractional() {
        return amount;
    }
    match amount.format() {
        Format::BinarySi => Quantity::from_bytes(amount.units()),
        Format::DecimalSi | Format::DecimalExponent => Quantity::from_units(amount.units()),
    }
}

/// Selects a container's requests or its limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Requests,
    Limits,
}

impl Side {
    fn pointer(self) -> &'static str {
        match self {
            Self::Requests => "/resources/requests",
            Self::Limits => "/resources/limits",
        }
    }
}

/// The requests or limits in a pod's spec: the sum over containers that run together, at least what each init container
/// needs, or the pod-level resources if set. Excludes the runtime's overhead.
pub fn asked(pod: &Value, side: Side) -> Amounts {
    total(pod, side, false)
}

/// Like [`asked`], but without the pod-level resources of `spec`.
pub(crate) fn of_containers(spec: &Value, side: Side) -> Amounts {
    let containers =
        serde_json::json!({"spec": {"containers": spec["containers"], "initContainers": spec["initContainers"]}});
    asked(&containers, side)
}

/// Whether the resource can be given for a pod as a whole.
pub(crate) fn is_pod_level(name: &str) -> bool {
    matches!(name, "cpu" | "memory") || name.starts_with("hugepages-")
}

/// The resources that a pod holds: like [`asked`], plus overhead, plus what its containers still have during an
/// in-place resize.
pub fn held(pod: &Value, side: Side) -> Amounts {
    let mut total = total(pod, side, true);
    for (name, overhead) in Amounts::at(pod, "/spec/overhead").iter() {
        let before = total.get(name).filter(|before| !before.is_zero());
        match (side, before) {
            (_, Some(before)) => total.set(name, before.plus(overhead)),
            (Side::Requests, None) => total.set(name, overhead),
            // Overhead does not turn an unlimited resource into a limited one.
            (Side::Limits, None) => (),
        }
    }
    total
}

fn total(pod: &Value, side: Side, actual: bool) -> Amounts {
    let infeasible = actual && is_resize_infeasible(pod);
    let of = |container: &Value, statuses: &str| {
        let spec = Amounts::at(container, side.pointer());
        let status = actual.then(|| status_of(pod, statuses, tree::text(container, "/name"))).flatten();
        match status {
            Some(status) => effective(spec, status, side, infeasible),
            None => spec,
        }
    };
    let mut total = Amounts::default();
    for container in tree::list(pod, "/spec/containers") {
        total.add(&of(container, "/status/containerStatuses"));
    }
    // Sidecars run beside everything that starts after them.
    let (mut sidecars, mut starting) = (Amounts::default(), Amounts::default());
    for container in tree::list(pod, "/spec/initContainers") {
        if tree::text(container, "/restartPolicy") == "Always" {
            let amounts = of(container, "/status/initContainerStatuses");
            total.add(&amounts);
            sidecars.add(&amounts);
            starting.raise(&sidecars);
        } else {
            let mut together = Amounts::at(container, side.pointer());
            together.add(&sidecars);
            starting.raise(&together);
        }
    }
    total.raise(&starting);
    let wanted = Amounts::at(pod, &format!("/spec{}", side.pointer()));
    let is_reported = actual && tree::at(pod, "/status/resources").is_some();
    let has = is_reported.then(|| effective(wanted.clone(), &pod["status"], side, infeasible));
    for (name, amount) in wanted.iter() {
        if matches!(name, "cpu" | "memory") || actual && name.starts_with("hugepages-") {
            total.set(name, has.as_ref().and_then(|has| has.get(name)).unwrap_or(amount));
        }
    }
    total
}

fn status_of<'a>(pod: &'a Value, statuses: &str, name: &str) -> Option<&'a Value> {
    let status = tree::list(pod, statuses).iter().find(|status| tree::text(status, "/name") == name)?;
    tree::at(status, "/resources").is_some().then_some(status)
}

/// The resources of a container during a resize: the maximum of desired, allocated and actual. The desired ones do not
/// count if the resize is infeasible.
fn effective(spec: Amounts, status: &Value, side: Side, infeasible: bool) -> Amounts {
    let mut has = Amounts::at(status, side.pointer());
    if side == Side::Requests {
        has.raise(&Amounts::at(status, "/allocatedResources"));
    }
    if !infeasible {
        has.raise(&spec);
    }
    has
}

fn is_resize_infeasible(pod: &Value) -> bool {
    let pending =
        tree::list(pod, "/status/conditions").iter().find(|one| tree::text(one, "/type") == "PodResizePending");
    pending.is_some_and(|condition| tree::text(condition, "/reason") == "Infeasible")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn container(requests: Value) -> Value {
        json!({"name": "c", "resources": {"requests": requests, "limits": {"memory": "1Gi"}}})
    }

    #[track_caller]
    fn check(pod: &Value, requests: &str, held: &str) {
        assert_eq!(super::asked(pod, Side::Requests).to_string(), requests);
        assert_eq!(super::held(pod, Side::Requests).to_string(), held);
    }

    #[test]
    fn a_pod_needs_what_runs_together() {
        let mut sidecar = container(json!({"cpu": "100m"}));
        sidecar["restartPolicy"] = "Always".into();
        let spec = json!({
            "containers": [container(json!({"cpu": "1", "memory": "1Gi"})), container(json!({"cpu": "500m"}))],
            "initContainers": [sidecar, container(json!({"cpu": "2"}))],
            "overhead": {"cpu": "10m", "memory": "1Mi"},
        });
        let mut pod = json!({"spec": spec});
        check(&pod, "cpu=2100m,memory=1Gi", "cpu=2110m,memory=1025Mi");
        assert_eq!(held(&pod, Side::Limits).to_string(), "memory=3073Mi", "overhead raises only limits there are");
        pod["spec"]["resources"] = json!({"requests": {"cpu": "3", "ephemeral-storage": "1Gi"}});
        check(&pod, "cpu=3,memory=1Gi", "cpu=3010m,memory=1025Mi");
    }

    #[test]
    fn a_container_that_is_resized_holds_both_sizes() {
        let status = |cpu: &str| json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}, "allocatedResources": {"cpu": "1"}}]);
        let mut pod = json!({"spec": {"containers": [container(json!({"cpu": "3"}))]}, "status": {"containerStatuses": status("2")}});
        check(&pod, "cpu=3", "cpu=3");
        pod["status"]["conditions"] = json!([{"type": "PodResizePending", "reason": "Infeasible"}]);
        check(&pod, "cpu=3", "cpu=2");
    }

    #[test]
    fn what_is_above_is_never_negative() {
        let amounts = |value: Value| Amounts::at(&value, "");
        let more = amounts(json!({"a": "3", "b": "1", "c": "1"})).above(&amounts(json!({"a": "1", "b": "2", "c": 1})));
        assert_eq!(more.to_string(), "a=2");
        assert_eq!(whole("1500m".parse().expect("quantity")).to_string(), "2");
        assert_eq!(whole("1Gi".parse().expect("quantity")).to_string(), "1Gi");
    }
}
