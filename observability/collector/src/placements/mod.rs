//! Knows which node has run which pod, in which namespace, so that a node's lines and samples can be verified (ADR 82).
//!
//! Lines arrive after their pod is gone, so each server appends the pods that are deleted to a journal. A server that
//! was restarted, down or new reads the journals of all servers when it meets a pod that it does not know.

mod table;

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use futures::future::join_all;
use kube::Api;
use kube::api::ListParams;
use parking_lot::Mutex;
use pintle_api::status::Status;
use pintle_base::clock;
use pintle_client::Key;
use pintle_client::pod_view::PodView;
use pintle_client::reflector::ObjectEvent;
use pintle_logs::batch::{Batch, Lines, Stream};
use pintle_logs::spool::{PAGE_BYTES, Page};

use crate::names::{HOME, RECORDS};
use crate::namespaces::NamespaceId;
use crate::protocol::{self, Attribution, NodePods, PodClaim};
use crate::storage::{FailureLog, Storage, blocking};
use crate::{Cluster, Context, Target, limits};
use table::{Placement, Table};

/// The pod in `kube-system` under whose name every node writes the access log of its Ingress proxy.
const ACCESS_LOG_POD: &str = "pintle-ingress";

#[derive(Default)]
pub(crate) struct Placements {
    table: Mutex<Table>,
    /// The deleted pods that are not in the journal yet.
    unsaved: Mutex<Vec<Placement>>,
    /// The position in the journal of each server.
    cursors: Mutex<HashMap<Target, String>>,
}

impl Placements {
    /// Follows the cluster's pods from now on. Deleted ones matter only if logs are retained.
    pub fn watch(self: &Arc<Self>, cluster: &Cluster, retains_logs: bool) {
        let placements = Arc::clone(self);
        let server = Arc::downgrade(&cluster.server);
        cluster.reflectors.of::<PodView>().on_event(move |event| {
            let pod = event.object();
            let mut table = placements.table.lock();
            // A restore can move a pod to another node, or unbind it.
            if let ObjectEvent::Updated { old, .. } = event
                && let Some(node) = old.node().filter(|node| Some(*node) != pod.node())
            {
                table.unbind(node, old);
            }
            let Some(node) = pod.node() else { return };
            if !event.is_deleted() {
                return table.bind(node, pod);
            }

            table.unbind(node, pod);
            if !retains_logs {
                return;
            }
            let namespace = server.upgrade().and_then(|server| server.namespace(pod.metadata.namespace.as_ref()?));
            let placement = Placement::of(pod, namespace.as_ref());
            table.add_deleted(placement.clone());

            let mut unsaved = placements.unsaved.lock();
            if unsaved.len() < limits::DELETED_PODS {
                unsaved.push(placement);
            }
        });
    }

    /// The pods that are bound to `node` now.
    pub fn pods(&self, node: &str) -> NodePods {
        let mut pods = NodePods::new();
        for Key { namespace, name } in self.table.lock().pods(node).map(|pod| Key::of(&pod.metadata)) {
            pods.entry(namespace).or_default().insert(name);
        }
        pods
    }

    pub fn attribute(&self, cluster: &Cluster, node: &str, claim: &PodClaim) -> Attribution {
        let namespace = cluster.namespace(&claim.namespace);
        if claim.namespace == HOME && claim.name == ACCESS_LOG_POD {
            return Attribution::Verified(namespace.as_ref().map(NamespaceId::of));
        }
        self.table.lock().attribute(node, claim, namespace.as_ref())
    }

    /// Learns all that the cluster knows about the pods of `node`.
    ///
    /// # Errors
    /// 503 if this server cannot confirm that it is up to date.
    pub async fn catch_up(&self, cluster: &Cluster, node: &str) -> Result<(), Status> {
        let unavailable = || Status::service_unavailable("the pods of a node cannot be listed");
        if !cluster.reflectors.of::<PodView>().is_ready() {
            return Err(unavailable());
        }
        let pods = Api::<PodView>::all(cluster.clients.unfenced());
        let on_node = ListParams::default().fields(&format!("spec.nodeName={node}"));
        let Ok(Ok(listed)) = clock::timeout(limits::REQUEST_TIMEOUT, pods.list_metadata(&on_node)).await else {
            return Err(unavailable());
        };

        // A pod that is deleted meanwhile, or does not decode, never appears.
        let deadline = clock::now() + limits::REQUEST_TIMEOUT;
        let mut missing: BTreeSet<_> = listed.items.into_iter().map(|pod| pod.metadata.uid).collect();
        loop {
            for pod in self.table.lock().pods(node) {
                missing.remove(&pod.metadata.uid);
            }
            if missing.is_empty() || clock::now() >= deadline {
                break;
            }
            clock::sleep(limits::PULL_BUSY).await;
        }

        join_all(cluster.servers().into_iter().map(|server| self.read_journal(cluster, server))).await;
        Ok(())
    }

    /// A server that is down, or of an earlier release, adds nothing.
    async fn read_journal(&self, cluster: &Cluster, server: Target) {
        loop {
            let cursor = self.cursors.lock().get(&server).cloned().unwrap_or_default();
            let path = format!("{RECORDS}/placements?cursor={cursor}");
            let Ok(response) = cluster.fetch(&server, &path, PAGE_BYTES, limits::HEALTH_TIMEOUT).await else { return };
            let Ok((page, placements)) = blocking(move || decode(&response)).await else { return };

            for placement in placements {
                self.table.lock().add_deleted(placement);
            }
            self.cursors.lock().insert(server.clone(), page.cursor);
            if !page.has_more {
                return;
            }
        }
    }

    /// Appends the pods that were deleted since the last call to the journal. Blocks.
    pub fn save(&self, storage: &Storage) -> io::Result<()> {
        if !storage.has_free_space() {
            return Ok(());
        }
        let unsaved = std::mem::take(&mut *self.unsaved.lock());
        for placements in unsaved.chunks(limits::JOURNAL_BATCH) {
            let mut lines = Lines::default();
            for placement in placements {
                lines.push(0, &protocol::encode(placement)?);
            }
            let batch = Batch { streams: vec![Stream { labels: Arc::default(), lines }] };
            storage.open_journal()?.append(&batch, &[])?;
        }
        Ok(())
    }
}

/// Keeps the journal up to date, until dropped.
pub(crate) async fn run((records, _): Context) {
    let mut failures = FailureLog::default();
    loop {
        clock::sleep(limits::PULL_BUSY).await;
        if records.placements.unsaved.lock().is_empty() {
            continue;
        }
        let records = Arc::clone(&records);
        let saved = blocking(move || records.placements.save(&records.storage)).await;
        failures.record("deleted pods", saved.map_err(|error| Status::internal(error.to_string())));
    }
}

fn decode(response: &[u8]) -> io::Result<(Page, Vec<Placement>)> {
    let page = Page::decode(response).map_err(io::Error::other)?;
    let mut placements = Vec::new();
    for stream in page.batches().flatten().flat_map(|batch| batch.streams) {
        placements.extend(stream.lines.iter().filter_map(|(_, line)| protocol::decode::<Placement>(line).ok()));
    }
    Ok((page, placements))
}
