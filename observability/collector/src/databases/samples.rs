//! Turns scrapes into time series.
//!
//! Series get the labels that kube-prometheus would give them, which the usual dashboards select by. Invariant: a node
//! can add series only under its own name, only with the prefixes of node metrics, and only about its own pods.

use std::io;

use pintle_metrics::exposition;
use pintle_metrics::series::{Millis, NAME};
use pintle_metrics::tsdb::Tsdb;

use super::caller::Caller;
use crate::names::{SERVER_JOB, STATE_JOB};
use crate::protocol::{NodePods, TargetScrape};
use crate::{Target, limits, sample_batch};

/// A scrape job: the prefixes of its metric names, and its labels.
type Job = (&'static [&'static str], &'static [(&'static str, &'static str)]);

const OF_AGENTS: &[&str] = &[
    "kubelet_",
    "process_",
    "rest_client_",
    "storage_operation_",
    "volume_manager_",
    "pintle_ingress_",
    "pintle_dns_",
    "pintle_object_",
    "pintle_agent_",
];
const NODE_JOBS: &[Job] = &[
    (&["container_", "machine_"], &[("job", "kubelet"), ("metrics_path", "/metrics/cadvisor")]),
    (OF_AGENTS, &[("job", "kubelet"), ("metrics_path", "/metrics")]),
    (&["node_"], &[("job", "node-exporter")]),
];
const SERVER_JOBS: &[Job] = &[(&[""], &[("job", SERVER_JOB)])];
/// The cAdvisor labels that change with each start of a container. They are dropped, so that a crash loop is one
/// series.
const DROPPED: [&str; 2] = ["id", "name"];

/// Receives a sample: its labels including the name, its own timestamp if any, and its value.
type Add<'a> = &'a mut dyn FnMut(&[(&str, &str)], Option<Millis>, f64);

/// Stores the responses of `targets` as they arrive. Returns the number of refused samples of each.
pub(super) fn store_scrapes(
    tsdb: &Tsdb,
    at: Millis,
    targets: &[TargetScrape],
    caller: &Caller,
) -> io::Result<Vec<usize>> {
    let store = |TargetScrape { target, seconds, has_response, pods }: &TargetScrape| {
        let response = if *has_response { caller.payload()? } else { None };
        let text = response.as_deref().and_then(|text| std::str::from_utf8(text).ok());
        let counts = tsdb.scrape(&target.to_string(), at, |scrape| {
            if matches!(target, Target::Server(_)) {
                scrape.allow_excess(limits::SERVER_SERIES_RESERVE);
            }
            samples(target, pods, text, (at, *seconds), &mut |labels, at, value| scrape.add(labels, at, value));
        });
        Ok(counts?.refused)
    };
    targets.iter().map(store).collect()
}

pub(super) fn end_targets(tsdb: &Tsdb, at: Millis, targets: &[Target]) -> io::Result<()> {
    targets.iter().try_for_each(|target| tsdb.scrape(&target.to_string(), at, |_| ()).map(drop))
}

/// Stores the object metrics as they arrive. Returns the number of refused samples.
pub(super) fn store_objects(tsdb: &Tsdb, at: Millis, caller: &Caller) -> io::Result<usize> {
    let mut received = Ok(());
    let counts = tsdb.scrape(STATE_JOB, at, |scrape| {
        let mut frames = std::iter::from_fn(|| caller.payload().transpose());
        received = frames.try_for_each(|frame| {
            sample_batch::decode(&frame?, ("job", STATE_JOB), |labels, value| scrape.add(labels, None, value))
                .ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
        });
    });
    received.and(counts).map(|counts| counts.refused)
}

/// Adds the samples of a target's response, if there is one, and the series `up` and `scrape_duration_seconds`.
fn samples(target: &Target, pods: &NodePods, text: Option<&str>, (scraped, seconds): (Millis, f64), add: Add<'_>) {
    let (jobs, own, most): (_, &[_], _) = match target {
        Target::Node(name) => (NODE_JOBS, &[("instance", name.as_str()), ("node", name)], limits::NODE_SERIES),
        Target::Server(name) => (SERVER_JOBS, &[("instance", name.as_str())], usize::MAX),
    };
    let mut count = 0;
    let each = |labels: &[(&str, &str)], at: Option<Millis>, value| {
        let name = labels.iter().find(|(label, _)| *label == NAME).map_or("", |(_, name)| name);
        let has_it = |(prefixes, _): &&Job| prefixes.iter().any(|prefix| name.starts_with(prefix));
        let Some((_, job)) = jobs.iter().find(has_it) else { return };
        if matches!(target, Target::Node(_)) && !is_about_own_pods(name, labels, pods) {
            return;
        }
        count += 1;
        if count <= most {
            let kept = labels.iter().filter(|(label, _)| !name.starts_with("container_") || !DROPPED.contains(label));
            // Of two labels with the same name, the first wins.
            let labels: Vec<_> = job.iter().chain(own).chain(kept).copied().collect();
            // Only counters need their exact timestamp, for rates.
            let is_apart =
                |at: &Millis| name.ends_with("_total") && at.abs_diff(scraped) > limits::SAME_TIME_MILLIS as u64;
            add(&labels, at.filter(is_apart), value);
        }
    };
    let is_up = text.is_some_and(|text| exposition::parse(text, each).is_ok());
    for (_, job) in jobs {
        add(&[&[(NAME, "up")], *job, own].concat(), None, f64::from(is_up));
        add(&[&[(NAME, "scrape_duration_seconds")], *job, own].concat(), None, seconds);
    }
}

/// False for a sample about a pod or namespace that is not on the node, such as a deleted pod that still runs there.
fn is_about_own_pods(name: &str, labels: &[(&str, &str)], pods: &NodePods) -> bool {
    let label = |wanted| labels.iter().find(|(label, _)| *label == wanted).map_or("", |(_, value)| *value);
    match (label("namespace"), label("pod")) {
        ("", _) => true,
        // Nodes serve the Ingresses and Services of all namespaces.
        (_, "") if name.starts_with("pintle_") => true,
        (namespace, "") => pods.contains_key(namespace),
        (namespace, pod) => pods.get(namespace).is_some_and(|names| names.contains(pod)),
    }
}

#[cfg(test)]
mod tests {
    use pintle_metrics::series::Labels;

    use super::*;

    fn kept(text: Option<&str>) -> Vec<String> {
        let mut found = Vec::new();
        let pods = NodePods::from([("a".to_owned(), ["own".to_owned()].into())]);
        samples(&Target::Node("w1".into()), &pods, text, (10_000, 0.5), &mut |labels, at, value| {
            found.push(format!("{} {at:?} {value}", labels.iter().copied().collect::<Labels>()).replace('"', ""));
        });
        found.retain(|series| !series.contains("scrape_duration_seconds"));
        found
    }

    #[test]
    fn a_node_speaks_only_for_itself() {
        let found = kept(Some(
            "kube_pod_info{pod=\"forged\"} 1\nup 7\nnode_load1{node=\"other\",job=\"apiserver\"} 2\n\
             container_cpu_usage_seconds_total{id=\"x\",pod=\"p\"} 3 4000\n",
        ));
        assert_eq!(found[0], "{__name__=node_load1, instance=w1, job=node-exporter, node=w1} None 2");
        assert!(
            found[1].ends_with("metrics_path=/metrics/cadvisor, node=w1, pod=p} Some(4000) 3")
                && !found[1].contains("id=")
        );
        assert!(found.len() == 5 && found[2..].iter().all(|up| up.ends_with(" 1")), "{found:?}");
    }

    #[test]
    fn a_target_without_a_readable_answer_is_down() {
        for text in [None, Some("<html>")] {
            assert!(kept(text).iter().all(|up| up.starts_with("{__name__=up") && up.ends_with(" 0")));
        }
    }

    #[test]
    fn node_series_stop_exactly_at_their_limit() {
        let most = limits::NODE_SERIES;
        for size in most - 1..=most + 1 {
            let text: String = (0..size).map(|number| format!("node_{number} 1\n")).collect();
            assert_eq!(kept(Some(&text)).len(), size.min(most) + NODE_JOBS.len());
        }
    }

    #[test]
    fn node_reports_only_about_its_own_pods() {
        for (series, is_kept) in [
            (r#"container_x{namespace="a",pod="own"}"#, true),
            (r#"container_x{namespace="a",pod="other"}"#, false),
            (r#"container_x{namespace="b",pod="own"}"#, false),
            (r#"kubelet_volume_x{namespace="a"}"#, true),
            (r#"kubelet_volume_x{namespace="b"}"#, false),
            (r#"pintle_ingress_x{namespace="b"}"#, true),
        ] {
            assert_eq!(kept(Some(&format!("{series} 1\n"))).len() > NODE_JOBS.len(), is_kept, "{series}");
        }
    }
}
