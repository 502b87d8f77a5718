//! Scrapes the metrics of applications through the agents of their nodes, with one task per namespace.
//!
//! Invariant: a namespace has its own share of concurrent scrapes and its own budget of series, so a slow or huge
//! endpoint affects no other namespace. Its owner gets the error, as an Event of the pod.

mod discover;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Service;
use pintle_base::clock;
use pintle_client::Key;
use pintle_client::object::reference;
use pintle_client::pod_view::PodView;
use pintle_metrics::series::Millis;
use tokio::sync::Semaphore;

use crate::link::Payload;
use crate::names::Labels;
use crate::protocol::{Call, PodScrape};
use crate::scrape::next_scrape;
use crate::storage::now_millis;
use crate::warnings::Warnings;
use crate::{Context, limits, targets};
use discover::{Endpoint, Url};

/// The outcome of an endpoint's last scrape.
#[derive(Clone)]
pub(crate) struct TargetReport {
    pub url: String,
    pub at: Millis,
    pub seconds: f64,
    pub error: Option<String>,
}

/// The endpoints of one namespace, by their labels.
pub(crate) type Targets = BTreeMap<Labels, TargetReport>;

struct Scraper {
    context: Context,
    scrapes: Semaphore,
}

pub(crate) async fn run(context: Context) {
    let scraper = Arc::new(Scraper { context: context.clone(), scrapes: Semaphore::new(limits::POD_SCRAPES) });
    targets::each(|| context.1.namespaces(), |namespace| Arc::clone(&scraper).follow(namespace)).await;
}

impl Scraper {
    async fn follow(self: Arc<Self>, namespace: String) {
        let (records, cluster) = &self.context;
        let (pods, services) = (cluster.reflectors.of::<PodView>(), cluster.reflectors.of::<Service>());
        let (mut last, mut warnings) = (Arc::<Targets>::default(), Warnings::default());
        while cluster.has_namespace(&namespace) || !last.is_empty() {
            next_scrape(&namespace, records.options.interval).await;
            if !records.storage.has_free_space() {
                continue;
            }
            let endpoints = discover::endpoints(&pods.in_namespace(&namespace), &services.in_namespace(&namespace));
            let mut endpoints: Vec<Endpoint> = self.without_ended(endpoints, &last).await;
            // Endpoints that hang must not delay those that respond.
            endpoints.sort_by_key(|endpoint| last.get(&endpoint.labels).is_some_and(|last| last.error.is_some()));
            discover::refuse_surplus(&mut endpoints);
            let deadline = clock::now() + records.options.interval.max(limits::POD_SCRAPE_TIMEOUT);
            let scrapes = stream::iter(endpoints).map(|endpoint| self.scrape(endpoint, deadline));
            let scraped: Vec<_> =
                scrapes.buffer_unordered(limits::NAMESPACE_SCRAPES).filter_map(std::future::ready).collect().await;
            let failures = scraped.iter().filter_map(|(endpoint, report)| {
                let message = format!("Metrics are not collected from {}: {}", report.url, report.error.as_ref()?);
                Some((reference(&*endpoint.pod), message))
            });
            warnings.report(&self.context, "FailedScrape", failures);
            last = Arc::new(scraped.into_iter().map(|(endpoint, report)| (endpoint.labels, report)).collect());
            records.reports.lock().set_targets(&namespace, Arc::clone(&last));
        }
    }

    /// Ends the series of the endpoints that are gone, which frees their budget, and removes duplicates.
    async fn without_ended(&self, endpoints: Vec<Endpoint>, last: &Targets) -> Vec<Endpoint> {
        let current: BTreeMap<Labels, Endpoint> = endpoints.into_iter().map(|one| (one.labels.clone(), one)).collect();
        for labels in last.keys().filter(|labels| !current.contains_key(*labels)) {
            self.end(labels.clone()).await;
        }
        current.into_values().collect()
    }

    async fn end(&self, labels: Labels) {
        // If the databases are down, their restart ends the series.
        let _ =
            self.context.0.link.write::<()>(Call::EndPod { labels, at: now_millis() }, Payload::None, &|_| None).await;
    }

    /// Returns no report for a pod that was deleted while it waited: its name may be of another namespace by now.
    async fn scrape(&self, endpoint: Endpoint, deadline: clock::Instant) -> Option<(Endpoint, TargetReport)> {
        let (records, cluster) = &self.context;
        let _permit = self.scrapes.acquire().await;
        let current = cluster.reflectors.of::<PodView>().get(&Key::of(&endpoint.pod.metadata));
        if current.is_none_or(|pod| pod.metadata.uid != endpoint.pod.metadata.uid) {
            self.end(endpoint.labels).await;
            return None;
        }

        let (at, began, budget) = (now_millis(), clock::now(), cluster.server.features().namespace_series);
        let text = match &endpoint.url {
            Ok(_) if began > deadline => Err("other endpoints of the namespace took the whole interval".to_owned()),
            Ok(url) => self.fetch(&endpoint.pod, url, budget).await,
            Err(why) => Err(why.clone()),
        };
        let seconds = began.elapsed().as_secs_f64();
        let call = Call::ScrapePod(PodScrape { labels: endpoint.labels.clone(), at, seconds, budget });
        let stored =
            records.link.write::<Result<(), String>>(call, Payload::of_scrapes(text.as_deref().ok()), &|_| None).await;
        let error = text.err().or_else(|| stored.map_or_else(|status| Some(status.message), Result::err));
        let url = endpoint.url.as_ref().map_or_else(|_| endpoint.labels["instance"].clone(), Url::to_string);
        Some((endpoint, TargetReport { url, at, seconds, error }))
    }

    async fn fetch(&self, pod: &PodView, url: &Url, budget: usize) -> Result<bytes::Bytes, String> {
        let (namespace, name) = (pod.metadata.namespace.as_deref(), pod.metadata.name.as_deref());
        let (id, host) =
            (format!("{}:{}:{}", url.scheme, name.unwrap_or_default(), url.address.port()), url.address.to_string());
        let most = response_limit(budget);
        let request = self.context.1.server.ask_pod(namespace.unwrap_or_default(), &id, &host, &url.path, most);
        match clock::timeout(limits::POD_SCRAPE_TIMEOUT, request).await {
            Ok(response) => response.map_err(|status| status.message),
            Err(_) => Err(format!("the response did not end within {:?}", limits::POD_SCRAPE_TIMEOUT)),
        }
    }
}

/// The most bytes of a response, in a namespace with this budget of series.
fn response_limit(budget: usize) -> usize {
    budget.saturating_mul(limits::SERIES_BYTES).clamp(limits::POD_SCRAPE_BYTES, limits::SCRAPE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_limit_grows_with_the_budget_exactly_from_its_minimum() {
        let least = limits::POD_SCRAPE_BYTES;
        let series = least / limits::SERIES_BYTES;
        assert_eq!([series - 1, series, series + 1].map(response_limit), [least, least, least + limits::SERIES_BYTES]);
        assert_eq!(response_limit(usize::MAX), limits::SCRAPE_BYTES);
    }
}
