//! Facts of upstream's calculator: pods with their requests, states and metrics, and how many replicas come out.

use serde_json::{Value, json};

use super::*;

const NOW: &str = "2026-01-01T12:00:00Z";

fn now() -> Timestamp {
    NOW.parse().expect("time")
}

/// `ago` seconds before now.
fn ago(seconds: i64) -> Timestamp {
    now() - SignedDuration::from_secs(seconds)
}

/// Builds pods from words `name:request`, with the request in milli-units and these suffixes: `!` never ready, `h` just
/// started, `p` pending, `f` failed, `d` deleted.
fn pods(words: &str) -> Vec<Arc<PodView>> {
    let pod = |word: &str| {
        let (name, rest) = word.split_once(':').expect("name:request");
        let request = rest.trim_end_matches(|c: char| !c.is_ascii_digit());
        let marks = &rest[request.len()..];
        let has = |mark: char| marks.contains(mark);
        let phase = if has('p') {
            "Pending"
        } else if has('f') {
            "Failed"
        } else {
            "Running"
        };
        let started = if has('h') { ago(10) } else { ago(3600) };
        let ready = json!([{"type": "Ready", "status": if has('!') { "False" } else { "True" }, "lastTransitionTime": started.to_string()}]);
        let requests = if request.is_empty() { json!({}) } else { json!({"cpu": format!("{request}m")}) };
        let mut pod = json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]},
            "status": {"phase": phase, "startTime": started.to_string(), "conditions": ready}});
        if has('d') {
            pod["metadata"]["deletionTimestamp"] = json!(NOW);
        }
        Arc::new(serde_json::from_value(pod).expect("pod"))
    };
    words.split_whitespace().map(pod).collect()
}

/// Metrics of the pods `a`, `b`, `c`...
fn samples(values: &[i64]) -> Samples {
    let sample = |value: i64| Sample { value, at: now(), window: SignedDuration::from_secs(60) };
    let names = ('a'..='z').map(|name| name.to_string());
    names.zip(values.iter().map(|value| sample(*value))).collect()
}

const USUAL: Tolerance = Tolerance { down: 0.1, up: 0.1 };

fn workload(wanted: i32, pods: &[Arc<PodView>], tolerance: Tolerance) -> Workload<'_> {
    Workload { wanted, current: wanted, pods, tolerance, now: now() }
}

/// Replicas, and the utilization that is shown.
fn share(wanted: i32, words: &str, values: &[i64], percent: i32, tolerance: Tolerance) -> Result<(i32, i32), String> {
    let (pods, goal) = (pods(words), Goal::Utilization { percent, resource: "cpu", container: None });
    let found = by_pods(&workload(wanted, &pods, tolerance), &samples(values), goal, true)?;
    Ok((found.replicas, found.percent.expect("percentage")))
}

#[test]
fn replicas_follow_cpu_utilization() {
    for (wanted, words, values, target, want) in [
        (3, "a:1000 b:1000 c:1000", &[300, 500, 700][..], 30, (5, 50)),
        (5, "a:1000 b:1000 c:1000 d:1000 e:1000", &[100, 300, 500, 250, 250], 50, (3, 28)),
        (3, "a:900 b:1000 c:1100", &[1010, 1030, 1020], 100, (3, 102)),
        // Pods that are not ready count as idle.
        (3, "a:1000! b:1000 c:1000", &[300, 500, 700], 30, (4, 60)),
        (3, "a:1000h b:1000 c:1000", &[300, 500, 700], 30, (4, 60)),
        (3, "a:1000 b:1000! c:1000!", &[400, 500, 700], 30, (3, 40)),
        (5, "a:1000 b:1000 c:1000 d:1000! e:1000!", &[100, 300, 500, 250, 250], 50, (2, 30)),
        (5, "a:1000 b:1000!p c:1000!p d:1000!p e:1000!p", &[100], 50, (1, 10)),
        // Failed and terminating pods do not count at all.
        (2, "a:1000 b:1000 c:1000!f d:1000!f", &[500, 700], 30, (4, 60)),
        (2, "a:1000 b:1000 c:1000!d d:1000!d", &[500, 700], 30, (4, 60)),
        // Pods without a metric count as the value that opposes the change.
        (4, "a:1000 b:1000 c:1000 d:1000", &[400, 95], 100, (3, 24)),
        (2, "a:1000 b:1000", &[1000], 100, (2, 100)),
        (2, "a:1000 b:1000", &[1900], 100, (2, 190)),
        (2, "a:1000 b:1000", &[600], 100, (2, 60)),
        (3, "a:1000! b:1000 c:1000", &[100, 450], 50, (3, 45)),
        (3, "a:1000! b:1000 c:1000", &[100, 2000], 50, (4, 200)),
        (4, "a:1000! b:1000 c:1000 d:1000", &[100, 100, 100], 50, (3, 10)),
        (4, "a:1000! b:1000 c:2000 d:2000", &[200, 100, 100], 300, (2, 6)),
        // A rollout has more pods than are wanted.
        (2, "a:1000 b:1000 c:1000", &[100, 100], 50, (2, 10)),
        // Metrics of pods that no longer exist.
        (4, "a:1000 b:1000 c:1000 d:1000", &[4000, 9500, 3000, 7000, 3200, 2000], 100, (24, 587)),
    ] {
        assert_eq!(share(wanted, words, values, target, USUAL), Ok(want), "{words} {values:?}");
    }
}

#[test]
fn tolerances_apply_per_direction() {
    for (down, up, values, want) in [
        (0.0, 0.0, [909, 1010, 1111], 4),
        (0.1, 2.0, [1890, 1910, 1900], 3),
        (2.0, 0.08, [1100, 1080, 1090], 4),
        (0.36, 0.1, [660, 640, 650], 3),
        (0.34, 0.1, [660, 640, 650], 2),
    ] {
        let found = share(3, "a:900 b:1000 c:1100", &values, 100, Tolerance { down, up });
        assert_eq!(found.map(|(replicas, _)| replicas), Ok(want), "{down} {up}");
    }
}

#[test]
fn unusable_metrics_are_reported() {
    let fails = |words: &str, values: &[i64]| share(1, words, values, 100, USUAL).expect_err("refused");
    assert_eq!(fails("", &[100]), NO_PODS);
    assert_eq!(fails("z:1000", &[100]), "no metrics returned matched known pods");
    assert_eq!(fails("a:", &[200]), "missing request for cpu in container c of Pod a");
    assert_eq!(fails("a:1000!", &[200]), "did not receive metrics for targeted pods (pods might be unready)");
}

#[test]
fn replicas_follow_average_pod_metric_value() {
    for (wanted, words, values, target, want) in [
        (3, "a:1 b:1 c:1", &[20000, 10000, 30000][..], 15000, (4, 20000)),
        // Only CPU metrics require pods to be ready.
        (3, "a:1 b:1 c:1!h", &[50000, 10000, 30000], 15000, (6, 30000)),
        (3, "a:1 b:1 c:1", &[20000, 21000, 21000], 20000, (3, 20666)),
        (5, "a:1 b:1 c:1 d:1 e:1", &[20000, 19000, 21000], 20000, (5, 20000)),
        (2, "a:1 b:1 c:1", &[10000, 10000], 17000, (2, 10000)),
    ] {
        let pods = pods(words);
        let found = by_pods(&workload(wanted, &pods, USUAL), &samples(values), Goal::Usage(target), false);
        assert_eq!(found.map(|found| (found.replicas, found.usage)), Ok(want), "{words} {values:?}");
    }
}

#[test]
fn replicas_follow_object_and_external_metric_values() {
    let tight = Tolerance { down: 0.1, up: 0.01 };
    for (wanted, words, usage, target, tolerance, want) in [
        (3, "a:1 b:1 c:1", 20000, 15000, USUAL, 4),
        (3, "a:1! b:1 c:1!", 50000, 10000, USUAL, 5),
        (3, "a:1! b:1 c:1!", 8600, 4400, USUAL, 2),
        (3, "a:1 b:1 c:1", 20666, 20000, USUAL, 3),
        (3, "a:1 b:1 c:1", 20666, 20000, tight, 4),
        (3, "a:1 b:1 c:1", i64::MAX, 1, USUAL, i32::MAX),
    ] {
        let pods = pods(words);
        let found = by_value(&workload(wanted, &pods, tolerance), usage, target);
        assert_eq!(found.map(|found| (found.replicas, found.usage)), Ok((want, usage)), "{usage} of {target}");
    }
    for (current, usage, target, tolerance, want) in [
        (3, 20000, 5000, USUAL, (4, 6667)),
        (4, 20166, 5000, USUAL, (4, 5042)),
        (4, 20208, 5000, tight, (5, 5052)),
        (3, 8600, 2150, USUAL, (4, 2867)),
        (1, i64::MAX, 1, USUAL, (i32::MAX, i64::MAX)),
        (0, 9000, 3000, USUAL, (3, 9000)),
    ] {
        let found = by_average(&workload(current, &[], tolerance), usage, target);
        assert_eq!((found.replicas, found.usage), want, "{usage} by {target}");
    }
}

#[test]
fn cpu_samples_count_only_after_pod_initialization() {
    let settled = |started: i64, status: &str, changed: i64, measured: i64, window: i64| {
        let ready = json!([{"type": "Ready", "status": status, "lastTransitionTime": ago(changed).to_string()}]);
        let status = json!({"phase": "Running", "startTime": ago(started).to_string(), "conditions": ready});
        let pod = serde_json::from_value(json!({"metadata": {}, "status": status})).expect("pod");
        is_settled(&pod, &Sample { value: 1, at: ago(measured), window: SignedDuration::from_secs(window) }, now())
    };
    assert!(settled(60, "True", 30, 0, 30), "a whole window since it was ready");
    assert!(!settled(60, "True", 30, 0, 60));
    assert!(!settled(60, "False", 30, 0, 30));
    assert!(settled(400, "True", 400, 399, 60), "it has been running for long");
    assert!(settled(600, "False", 540, 0, 60), "it was ready once");
    assert!(!settled(600, "False", 594, 0, 60), "it never was");
}

#[test]
fn utilization_uses_pod_or_container_requests() {
    let of = |resources: Value, container: Option<&str>| {
        let one = |name: &str, cpu: &str| json!({"name": name, "resources": {"requests": {"cpu": cpu}}});
        let mut sidecar = one("s", "10m");
        sidecar["restartPolicy"] = json!("Always");
        let spec = json!({"containers": [one("a", "100m"), one("b", "50m")], "initContainers": [one("i", "3"), sidecar],
            "resources": resources});
        let pod = serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).expect("pod");
        request(&pod, "cpu", container)
    };
    assert_eq!(of(json!(null), None), Ok(160));
    assert_eq!(of(json!({"requests": {"cpu": "800m"}}), None), Ok(800));
    assert_eq!(of(json!({"requests": {"cpu": "800m"}}), Some("b")), Ok(50));
    assert_eq!(of(json!(null), Some("x")), Err("container x not found in Pod p".to_owned()));
}
