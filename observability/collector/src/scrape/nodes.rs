//! Scrapes nodes in batches. One server scrapes a node, and the others get the response from it.
//!
//! A batch is those nodes of one [`Slot`] that the same server scrapes. It takes one request to that server and one call
//! to the databases.
//!
//! Invariant: a server that fails to respond gets no further requests for that batch, which would add to its overload.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::join_all;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock::{self, Instant};
use pintle_metrics::series::Millis;

use super::schedule::{Slot, hash, scrape_timeout};
use super::shared;
use super::target::{self, Scraped};
use crate::names::RECORDS;
use crate::storage::FailureLog;
use crate::{Cluster, Context, Records, Target, limits, targets};

/// The nodes of each slot that has any.
type Slots = HashMap<Slot, BTreeSet<String>>;

pub(super) async fn run(context: &Context) {
    let (nodes, slots) = (context.1.reflectors.of::<Node>(), Arc::new(Mutex::new(Slots::new())));
    let discover = || {
        let mut slots = slots.lock();
        slots.clear();
        for node in nodes.keys() {
            slots.entry(Slot::of(&node.name)).or_default().insert(node.name);
        }
        slots.keys().copied().collect()
    };
    targets::each(discover, |slot| run_slot(context.clone(), Arc::clone(&slots), slot)).await;
}

/// Runs until the slot has no nodes.
async fn run_slot((records, cluster): Context, slots: Arc<Mutex<Slots>>, slot: Slot) {
    let (mut known, mut failures) = (BTreeSet::new(), FailureLog::default());
    loop {
        let at = slot.next(records.options.interval).await;
        let nodes = slots.lock().get(&slot).cloned().unwrap_or_default();
        let gone: Vec<_> = known.difference(&nodes).cloned().map(Target::Node).collect();
        if !gone.is_empty() {
            failures.record("nodes", target::end(&records, at, gone).await);
        }
        if nodes.is_empty() {
            return;
        }
        if records.storage.has_free_space() {
            failures.record("nodes", Round::new(&records, &cluster, at).collect(&nodes).await);
        }
        known = nodes;
    }
}

/// The scrapes for one moment.
pub(crate) struct Round<'a> {
    records: &'a Records,
    cluster: &'a Cluster,
    at: Millis,
    deadline: Instant,
}

impl<'a> Round<'a> {
    pub fn new(records: &'a Records, cluster: &'a Cluster, at: Millis) -> Self {
        Self { records, cluster, at, deadline: clock::now() + scrape_timeout(records.options.interval) }
    }

    /// Gets the metrics of `nodes`, and stores them.
    pub(super) async fn collect(&self, nodes: &BTreeSet<String>) -> Result<(), Status> {
        let mut by_peer: HashMap<Option<Target>, Vec<&str>> = HashMap::new();
        for node in nodes {
            let peer = self.scraper_of(node).await.filter(|server| server.name() != self.cluster.server.name());
            by_peer.entry(peer).or_default().push(node);
        }
        let mut batches = Vec::new();
        for (peer, nodes) in &by_peer {
            batches.extend(nodes.chunks(limits::SCRAPE_BATCH).map(|nodes| self.collect_batch(peer.as_ref(), nodes)));
        }
        join_all(batches).await.into_iter().collect()
    }

    /// The server that scrapes `node`: the one with its session, or for a kubelet one that all servers agree on.
    async fn scraper_of(&self, node: &str) -> Option<Target> {
        if !self.cluster.has_kubelet(node) {
            return self.cluster.server.session_holder(node).await.map(Target::Server);
        }
        self.cluster.servers().into_iter().max_by_key(|server| hash((server.name(), node)))
    }

    async fn collect_batch(&self, peer: Option<&Target>, nodes: &[&str]) -> Result<(), Status> {
        let scrapes = self.batch(peer, nodes).await;
        let targets = nodes.iter().map(|node| Target::Node((*node).to_owned()));
        target::store(self.records, self.at, targets.zip(scrapes).collect()).await
    }

    /// Gets the scrapes of `nodes` from `peer`, and scrapes those that it does not supply.
    pub(super) async fn batch(&self, peer: Option<&Target>, nodes: &[&str]) -> Vec<Scraped> {
        let supplied = match peer {
            Some(peer) => self.request(peer, nodes).await,
            None => vec![None; nodes.len()],
        };
        let complete = |(index, supplied): (usize, Option<Scraped>)| async move {
            match supplied {
                Some(scraped) => scraped,
                None => self.scrape(nodes[index]).await,
            }
        };
        join_all(supplied.into_iter().enumerate().map(complete)).await
    }

    /// Returns `None` for each node that this server has to scrape itself, for which half of the time remains.
    async fn request(&self, peer: &Target, nodes: &[&str]) -> Vec<Option<Scraped>> {
        let path = format!("{RECORDS}/scrapes?nodes={}&at={}", nodes.join(","), self.at);
        let timeout = scrape_timeout(self.records.options.interval) / 2;
        let response = self.cluster.fetch(peer, &path, shared::max_encoded_bytes(nodes.len()), timeout).await;
        let decode =
            |body| shared::decode(body, nodes.len()).ok_or_else(|| Status::internal("the response is corrupt"));
        response.and_then(decode).unwrap_or_else(|status| {
            tracing::debug!(%peer, error = status.message, "cannot get the scrapes of another server");
            // An agent is reachable only through that server. One of an earlier release responds with 404, and forwards.
            let is_unavailable = matches!(status.code, 429 | 503 | 504);
            nodes
                .iter()
                .map(|node| (is_unavailable && !self.cluster.has_kubelet(node)).then(Scraped::default))
                .collect()
        })
    }

    /// Responds to another server's request. A slow node is left out, so that the others arrive in time.
    pub async fn respond(&self, nodes: &[&str]) -> io::Result<Vec<u8>> {
        let timeout = scrape_timeout(self.records.options.interval) / 3;
        let in_time = |index: usize| async move {
            self.cluster.has(&Target::Node(nodes[index].to_owned())).then_some(())?;
            clock::timeout(timeout, self.scrape(nodes[index])).await.ok()
        };
        shared::encode(&join_all((0..nodes.len()).map(in_time)).await)
    }

    /// Scrapes `node` from this server, unless it has just done so for another.
    async fn scrape(&self, node: &str) -> Scraped {
        let (cluster, target, deadline) = (self.cluster.clone(), Target::Node(node.to_owned()), self.deadline);
        let scrape = async move { target::scrape(&cluster, &target, deadline).await };
        self.records.scrapes.get(node, self.at, scrape.boxed()).await
    }
}
