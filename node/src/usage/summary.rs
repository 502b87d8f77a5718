//! Formats two samples as the kubelet's `/stats/summary`. No I/O.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::sample::{ContainerUsage, Counters, Sample};
use super::volumes::{self, PvcStats};

pub fn of(node: &str, earlier: &Sample, latest: &Sample, claimed: &[PvcStats]) -> Value {
    let mut pods: Vec<Value> = Vec::new();
    let same = |a: &ContainerUsage, b: &ContainerUsage| {
        a.pod_uid == b.pod_uid && (&a.namespace, &a.pod) == (&b.namespace, &b.pod)
    };
    for containers in latest.containers.chunk_by(same) {
        let Some(first) = containers.first() else { continue };
        let before = |container: &ContainerUsage| earlier.container(&container.id).map(|before| before.taken);
        let parts: Vec<Value> = containers.iter().map(|one| container(one, before(one))).collect();
        let rates: Vec<u64> = containers.iter().filter_map(|one| rate(before(one)?, one.taken)).collect();
        let sum = |of: fn(&Counters) -> u64| containers.iter().map(|one| of(&one.taken)).sum::<u64>();
        let taken = Counters {
            at: first.taken.at,
            cpu: sum(|taken| taken.cpu),
            working_set: sum(|taken| taken.working_set),
            usage: sum(|taken| taken.usage),
            rss: sum(|taken| taken.rss),
        };
        let volumes = claimed.iter().filter(|one| one.pod_uid == first.pod_uid);
        let volumes: Vec<Value> = volumes.map(|one| volumes::summary(one, &time(first.taken.at))).collect();
        pods.push(json!({
            "volume": volumes,
            "podRef": { "name": first.pod, "namespace": first.namespace, "uid": first.pod_uid },
            "cpu": cpu(taken, (!rates.is_empty()).then(|| rates.iter().sum())),
            "memory": memory(taken, None),
            "containers": parts,
        }));
    }
    json!({
        "node": {
            "nodeName": node,
            "cpu": cpu(latest.node, rate(earlier.node, latest.node)),
            "memory": memory(latest.node, Some(latest.available)),
        },
        "pods": pods,
    })
}

fn container(one: &ContainerUsage, before: Option<Counters>) -> Value {
    json!({
        "name": one.name,
        "cpu": cpu(one.taken, before.and_then(|before| rate(before, one.taken))),
        "memory": memory(one.taken, None),
        "rootfs": { "time": time(one.taken.at), "usedBytes": one.written },
    })
}

/// Returns the nanocores used between two samples; `None` if no time has passed or the counter was reset.
fn rate(before: Counters, after: Counters) -> Option<u64> {
    let nanos = u64::try_from(after.at.checked_sub(before.at)?).ok().filter(|nanos| *nanos > 0)?;
    let used = after.cpu.checked_sub(before.cpu)?;
    u64::try_from(u128::from(used) * 1_000_000_000 / u128::from(nanos)).ok()
}

fn cpu(taken: Counters, rate: Option<u64>) -> Value {
    let mut stats = json!({ "time": time(taken.at), "usageCoreNanoSeconds": taken.cpu });
    if let Some(rate) = rate {
        stats["usageNanoCores"] = rate.into();
    }
    stats
}

fn memory(taken: Counters, available: Option<u64>) -> Value {
    let mut stats = json!({
        "time": time(taken.at), "usageBytes": taken.usage, "workingSetBytes": taken.working_set, "rssBytes": taken.rss,
    });
    if let Some(available) = available {
        stats["availableBytes"] = available.into();
    }
    stats
}

fn time(nanos: i64) -> String {
    let time = Timestamp::from_nanosecond(nanos.into()).unwrap_or(Timestamp::UNIX_EPOCH);
    time.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

#[cfg(test)]
mod tests {
    use pintle_base::clock;

    use super::*;

    fn sample(at: i64, containers: &[(&str, &str, u64)]) -> Sample {
        let taken = |cpu| Counters { at: at * 1_000_000_000, cpu, working_set: 1 << 20, ..Counters::default() };
        let containers = containers.iter().map(|(pod, name, cpu)| ContainerUsage {
            id: format!("{pod}/{name}"),
            name: (*name).to_owned(),
            pod: (*pod).to_owned(),
            namespace: "a".to_owned(),
            pod_uid: (*pod).to_owned(),
            taken: taken(*cpu),
            ..ContainerUsage::default()
        });
        Sample { at: clock::now(), node: taken(0), available: 5, containers: containers.collect() }
    }

    #[test]
    fn two_samples_make_rates_and_pods_the_sum_of_their_containers() {
        let earlier = sample(10, &[("p", "a", 0), ("p", "b", 500), ("q", "a", 900)]);
        let latest = sample(12, &[("p", "a", 1_000_000_000), ("p", "b", 500), ("q", "a", 100), ("r", "new", 7)]);
        let actual = of("n1", &earlier, &latest, &[]);
        let pods = actual["pods"].as_array().expect("pods");
        assert_eq!(pods.len(), 3);
        assert_eq!(pods[0]["containers"][0]["cpu"]["usageNanoCores"], 500_000_000);
        assert_eq!(
            (&pods[0]["cpu"]["usageNanoCores"], &pods[0]["memory"]["workingSetBytes"]),
            (&json!(500_000_000), &json!(2 << 20))
        );
        assert_eq!(pods[1]["cpu"]["usageNanoCores"], Value::Null, "its counter began anew");
        assert_eq!(pods[2]["cpu"]["usageNanoCores"], Value::Null, "it was not there before");
        assert_eq!(actual["node"]["memory"]["availableBytes"], 5);
        assert_eq!(actual["node"]["cpu"]["time"], "1970-01-01T00:00:12Z");
    }
}
