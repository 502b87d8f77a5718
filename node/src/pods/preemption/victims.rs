//! Chooses the pods to preempt, by the kubelet's rules. No I/O.

use crate::pod_spec::resources::{Amounts, Qos};
use crate::pods::admission::is_extended;

/// A pod that may be preempted.
pub(super) struct Candidate<'a> {
    pub(super) uid: &'a str,
    pub(super) class: Qos,
    pub(super) requests: &'a Amounts,
}

/// What is missing of each resource, in milli-units. All amounts are positive.
#[derive(Clone, Debug)]
pub(super) struct Shortage(Vec<(String, i128)>);

impl Shortage {
    pub(super) fn of(requests: &Amounts, used: &Amounts, allocatable: &Amounts) -> Self {
        let mut missing = Vec::new();
        for name in requests.names() {
            let is_accounted_elsewhere = is_extended(name) && allocatable.milli(name).is_none();
            let excess = amount(requests, name) + amount(used, name) - amount(allocatable, name);
            if amount(requests, name) > 0 && excess > 0 && !is_accounted_elsewhere {
                missing.push((name.to_owned(), excess));
            }
        }
        Self(missing)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// In the kubelet's format: millicores for CPU, whole units for everything else.
    pub(super) fn describe(&self) -> String {
        let mut text = String::new();
        for (name, milli) in &self.0 {
            let quantity = if name == "cpu" { *milli } else { milli / 1000 };
            text += &format!("(res: {name}, q: {quantity}), ");
        }
        format!("[{text}]")
    }

    fn reduce(&mut self, freed: &Amounts) {
        self.0.retain_mut(|(name, milli)| {
            *milli -= amount(freed, name);
            *milli > 0
        });
    }

    /// The sum of the squared fractions that would still be missing, so that all resources weigh the same.
    fn distance(&self, freed: &Amounts) -> f64 {
        self.0.iter().map(|(name, milli)| ((milli - amount(freed, name)).max(0) as f64 / *milli as f64).powi(2)).sum()
    }
}

/// Returns the uids of the victims. A QoS class gives up only what the lower ones cannot, with few and small pods.
///
/// # Errors
/// What would be missing even without all candidates.
pub(super) fn choose<'a>(candidates: &[Candidate<'a>], mut shortage: Shortage) -> Result<Vec<&'a str>, Shortage> {
    let mut victims = Vec::new();
    let mut lower: Vec<&Candidate<'a>> = candidates.iter().collect();
    for class in [Qos::Guaranteed, Qos::Burstable, Qos::BestEffort] {
        lower.retain(|pod| pod.class != class);
        let mut share = shortage.clone();
        for pod in &lower {
            share.reduce(pod.requests);
        }

        let mut pool: Vec<&Candidate<'a>> = candidates.iter().filter(|pod| pod.class == class).collect();
        while !share.is_empty() {
            let closest = pool.iter().copied().min_by(|a, b| {
                share.distance(a.requests).total_cmp(&share.distance(b.requests)).then(size(a).cmp(&size(b)))
            });
            let Some(victim) = closest else { return Err(share) };
            pool.retain(|pod| pod.uid != victim.uid);
            share.reduce(victim.requests);
            shortage.reduce(victim.requests);
            victims.push(victim.uid);
        }
    }
    Ok(victims)
}

fn size(pod: &Candidate<'_>) -> (i128, i128) {
    (amount(pod.requests, "memory"), amount(pod.requests, "cpu"))
}

fn amount(amounts: &Amounts, name: &str) -> i128 {
    amounts.milli(name).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn victims_are_of_low_classes_few_and_small() {
        let [none, one, three] = ["0", "1", "3"].map(|cpu| Amounts::of([("cpu", cpu), ("pods", "1")]));
        let candidates = [
            Candidate { uid: "guaranteed", class: Qos::Guaranteed, requests: &three },
            Candidate { uid: "large", class: Qos::Burstable, requests: &three },
            Candidate { uid: "small", class: Qos::Burstable, requests: &one },
            Candidate { uid: "best-effort", class: Qos::BestEffort, requests: &none },
        ];
        let cases = [
            ("cpu", "0", ""),
            ("pods", "1", "best-effort"),
            ("cpu", "1", "small"),
            ("cpu", "2", "large"),
            ("cpu", "4", "large small"),
            ("cpu", "5", "guaranteed large"),
            ("cpu", "8", "[(res: cpu, q: 1000), ]"),
            ("example.com/unlisted", "1", ""),
        ];
        for (name, missing, expected) in cases {
            let shortage = Shortage::of(&Amounts::of([(name, missing)]), &Amounts::default(), &Amounts::default());
            let outcome = choose(&candidates, shortage).map_or_else(|rest| rest.describe(), |uids| uids.join(" "));
            assert_eq!(outcome, expected, "{missing} {name}");
        }
    }
}
