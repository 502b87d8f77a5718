//! Scrapes a node or server, and stores the responses.

use bytes::Bytes;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_metrics::series::Millis;

use crate::link::Payload;
use crate::names::RECORDS;
use crate::protocol::{Call, TargetScrape};
use crate::{Cluster, Records, Target, limits};

/// Of a kubelet's thousands of series, those that alerts rest on.
const KUBELET_METRICS: [&str; 6] = [
    "kubelet_running_",
    "kubelet_volume_stats_",
    "kubelet_node_name",
    "kubelet_evictions",
    "kubelet_certificate_manager_",
    "process_",
];

/// The result of one scrape.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Scraped {
    /// `None` if the target is down.
    pub text: Option<Bytes>,
    pub seconds: f64,
}

pub(super) async fn scrape(cluster: &Cluster, target: &Target, deadline: clock::Instant) -> Scraped {
    let began = clock::now();
    Scraped { text: text_of(cluster, target, deadline).await, seconds: began.elapsed().as_secs_f64() }
}

async fn text_of(cluster: &Cluster, target: &Target, deadline: clock::Instant) -> Option<Bytes> {
    let ask = async |path: &str| {
        let response =
            cluster.fetch(target, path, limits::SCRAPE_BYTES, deadline.saturating_duration_since(clock::now())).await;
        response.inspect_err(|status| tracing::debug!(%target, path, why = status.message, "a scrape has failed")).ok()
    };
    match target {
        Target::Node(name) if cluster.has_kubelet(name) => {
            let (containers, own) = (ask("/metrics/cadvisor").await?, ask("/metrics").await.unwrap_or_default());
            let is_retained = |line: &&[u8]| KUBELET_METRICS.iter().any(|prefix| line.starts_with(prefix.as_bytes()));
            let own = own.split_inclusive(|byte| *byte == b'\n').filter(is_retained);
            Some([&containers[..]].into_iter().chain(own).collect::<Vec<_>>().concat().into())
        }
        Target::Node(_) => ask("/metrics/kept").await,
        // Both have process metrics; of two samples with the same timestamp, the first wins.
        Target::Server(_) => {
            Some([ask("/metrics").await?, ask(&format!("{RECORDS}/store")).await.unwrap_or_default()].concat().into())
        }
    }
}

/// Stores scrapes in one call to the databases.
pub(super) async fn store(records: &Records, at: Millis, scrapes: Vec<(Target, Scraped)>) -> Result<(), Status> {
    let describe = |(target, Scraped { text, seconds }): &(Target, Scraped)| TargetScrape {
        target: target.clone(),
        seconds: *seconds,
        has_response: text.is_some(),
        pods: records.placements.pods(target.name()),
    };
    let call = Call::Scrapes { at, targets: scrapes.iter().map(describe).collect() };
    let payload = Payload::of_scrapes(scrapes.iter().filter_map(|(_, scraped)| scraped.text.as_deref()));
    let refused: Vec<usize> = records.link.write(call, payload, &|_| None).await?;
    scrapes.iter().zip(refused).try_for_each(|((target, _), refused)| check_refused(target.name(), refused))
}

/// Ends all series of targets that no longer exist.
pub(super) async fn end(records: &Records, at: Millis, targets: Vec<Target>) -> Result<(), Status> {
    records.link.write(Call::EndTargets { at, targets }, Payload::None, &|_| None).await
}

pub(super) fn check_refused(source: &str, refused: usize) -> Result<(), Status> {
    let text = || format!("{refused} samples of {source} are too old, too large, or beyond {} series", limits::SERIES);
    if refused == 0 { Ok(()) } else { Err(Status::bad_request(text())) }
}
