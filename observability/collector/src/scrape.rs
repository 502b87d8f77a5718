//! Scrapes the metrics of each node and server, and those of the cluster's objects, once per interval.
//!
//! Series get the labels that kube-prometheus would give them, which the usual dashboards select by. Invariant: a node
//! can add series only under its own name, and only with the prefixes of node metrics.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use pintle_base::clock;
use pintle_metrics::exposition;
use pintle_metrics::series::{Millis, NAME};
use pintle_metrics::tsdb::Tsdb;

use crate::names::{RECORDS, SERVER_JOB};
use crate::state::Objects;
use crate::storage::{FailureLog, blocking, now_millis};
use crate::targets::{self, Target};
use crate::{Cluster, Context, Records, limits};

/// A scrape job: the prefix of its metric names, and its labels.
type Job = (&'static str, &'static [(&'static str, &'static str)]);

const NODE_JOBS: &[Job] = &[
    ("container_", &[("job", "kubelet"), ("metrics_path", "/metrics/cadvisor")]),
    ("kubelet_", &[("job", "kubelet"), ("metrics_path", "/metrics")]),
    ("node_", &[("job", "node-exporter")]),
];
const SERVER_JOBS: &[Job] = &[("", &[("job", SERVER_JOB)])];
const STATE_JOB: &str = "kube-state-metrics";
/// The cAdvisor labels that change with each start of a container. They are dropped, so that a crash loop is one
/// series.
const DROPPED: [&str; 2] = ["id", "name"];

/// Receives a sample: its labels including the name, its own timestamp if any, and its value.
type Add<'a> = &'a mut dyn FnMut(&[(&str, &str)], Option<Millis>, f64);

pub(crate) async fn run((records, cluster): Context) {
    let Some(tsdb) = records.storage.metrics.open().await else { return };
    let all = || [cluster.nodes(), cluster.servers()].concat();
    let of_targets =
        targets::each(all, |target| of_target((Arc::clone(&records), cluster.clone()), Arc::clone(&tsdb), target));
    tokio::join!(of_targets, of_objects(&records, Objects::new(&cluster.reflectors), &tsdb));
}

/// Waits for the next scrape time of `name`, and returns it. Targets are spread over the interval, and all servers
/// scrape a target at the same moment.
async fn next_scrape(name: &str, interval: Duration) -> Millis {
    let interval = interval.as_millis() as i64;
    let offset = (BuildHasherDefault::<DefaultHasher>::default().hash_one(name) % interval as u64) as i64;
    // A timer may fire slightly before the wall clock reaches its time.
    let now = now_millis();
    let wait = interval - (now + 50 - offset).rem_euclid(interval) + 50;
    clock::sleep(Duration::from_millis(wait as u64)).await;
    now + wait
}

async fn of_target((records, cluster): Context, tsdb: Arc<Tsdb>, target: Target) {
    let (key, mut failures) = (target.to_string(), FailureLog::default());
    let mut is_there = true;
    while is_there {
        let at = next_scrape(&key, records.options.interval).await;
        is_there = cluster.has(&target);
        if is_there && !records.storage.has_free_space() {
            continue;
        }
        let text = match is_there {
            true => text_of(&cluster, &target).await,
            false => None,
        };
        let (tsdb, target) = (Arc::clone(&tsdb), target.clone());
        let store = move || {
            tsdb.scrape(&target.to_string(), at, |scrape| {
                let text = text.as_deref().and_then(|text| std::str::from_utf8(text).ok());
                if is_there {
                    samples(&target, text, at, &mut |labels, at, value| scrape.add(labels, at, value));
                }
            })
        };
        let outcome = blocking(store).await.map_err(|error| error.to_string());
        failures.record(&key, outcome.and_then(|outcome| refusals(outcome.refused)));
    }
}

async fn text_of(cluster: &Cluster, target: &Target) -> Option<Vec<u8>> {
    let ask = async |path: &str| {
        let response = cluster.fetch(target, path, limits::SCRAPE_BYTES, limits::REQUEST_TIMEOUT).await;
        response.inspect_err(|status| tracing::debug!(%target, path, why = status.message, "a scrape has failed")).ok()
    };
    match target {
        Target::Node(_) => ask("/metrics/kept").await.map(Vec::from),
        // Both have process metrics; of two samples with the same timestamp, the first wins.
        Target::Server(_) => {
            Some([ask("/metrics").await?, ask(&format!("{RECORDS}/store")).await.unwrap_or_default()].concat())
        }
    }
}

fn refusals(refused: usize) -> Result<(), String> {
    match refused {
        0 => Ok(()),
        _ => Err(format!("{refused} samples are too old, too large, or beyond {} series", limits::SERIES)),
    }
}

/// Adds the samples of a target's response, if there is one, and the `up` series.
fn samples(target: &Target, text: Option<&str>, scraped: Millis, add: Add<'_>) {
    let (jobs, own, most): (_, &[_], _) = match target {
        Target::Node(name) => (NODE_JOBS, &[("instance", name.as_str()), ("node", name)], limits::NODE_SERIES),
        Target::Server(name) => (SERVER_JOBS, &[("instance", name.as_str())], usize::MAX),
    };
    let mut count = 0;
    let each = |labels: &[(&str, &str)], at: Option<Millis>, value| {
        let name = labels.iter().find(|(label, _)| *label == NAME).map_or("", |(_, name)| name);
        let Some((prefix, job)) = jobs.iter().find(|(prefix, _)| name.starts_with(prefix)) else { return };
        count += 1;
        if count <= most {
            let kept = labels.iter().filter(|(label, _)| *prefix != "container_" || !DROPPED.contains(label));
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
    }
}

/// Samples the cluster's objects and this server's alerts once per interval, and then syncs the database.
async fn of_objects(records: &Arc<Records>, objects: Objects, tsdb: &Arc<Tsdb>) {
    let (objects, mut failures) = (Arc::new(objects), FailureLog::default());
    loop {
        let at = next_scrape(STATE_JOB, records.options.interval).await;
        let (records, objects, tsdb) = (Arc::clone(records), Arc::clone(&objects), Arc::clone(tsdb));
        let round = move || {
            let mut refused = 0;
            if objects.are_ready() && records.storage.has_free_space() {
                let outcome = tsdb.scrape(STATE_JOB, at, |scrape| {
                    let mut add = |name: &str, labels: &[(&str, &str)], value| {
                        scrape.add(&[&[(NAME, name)], labels, &[("job", STATE_JOB)]].concat(), None, value);
                    };
                    add("up", &[], 1.0);
                    objects.each(&mut add);
                    records.alerts.lock().clone().each(&mut add);
                });
                refused = outcome?.refused;
            }
            tsdb.maintain(now_millis()).map(|()| refused)
        };
        failures.record("metrics", blocking(round).await.map_err(|error| error.to_string()).and_then(refusals));
    }
}

#[cfg(test)]
mod tests {
    use pintle_metrics::series::Labels;

    use super::*;

    fn kept(text: Option<&str>) -> Vec<String> {
        let mut found = Vec::new();
        samples(&Target::Node("w1".into()), text, 10_000, &mut |labels, at, value| {
            found.push(format!("{} {at:?} {value}", labels.iter().copied().collect::<Labels>()).replace('"', ""));
        });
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
    fn a_node_has_a_bounded_number_of_series() {
        let text: String = (0..limits::NODE_SERIES + 9).map(|number| format!("node_{number} 1\n")).collect();
        assert_eq!(kept(Some(&text)).len(), limits::NODE_SERIES + NODE_JOBS.len());
    }
}
