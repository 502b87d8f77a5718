//! Polls the agents for the reports of their proxies. The agents write nothing, so a report cannot outlive its proxy.
//!
//! Invariant: a round asks a bounded number of nodes. In a larger cluster the nodes take turns, and those that have
//! something of their own to report are asked in every round.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use parking_lot::RwLock;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_client::{Key, SharedReflector, ingresses};
use pintle_rules::ingress_status::{Ingresses, PATH, Report, Status, backend_namespace};
use tokio::sync::watch;

use super::merge::{self, Observed};
use super::plan::{NodeEndpoint, is_selected};
use super::policy_views::PolicyViews;
use crate::gateways::{BackendStatuses, is_of_gateway};
use crate::limits;
use crate::node_lifecycle::plan::is_ready;
use crate::runtime::{Context, Intake, Lead};

/// The merged reports, shared by the poller and the controller.
pub(crate) struct ProxyReports {
    ingresses: SharedReflector<Ingress>,
    classes: SharedReflector<IngressClass>,
    nodes: SharedReflector<Node>,
    services: SharedReflector<Service>,
    policy_views: PolicyViews,
    backends: watch::Sender<Option<BackendStatuses>>,
    /// The result of the last round, with its term.
    observed: RwLock<(u64, BTreeMap<Key, Observed>)>,
    intake: OnceLock<Intake>,
}

/// A node of the present round.
struct Polled {
    name: String,
    /// Kept through a short failure, such as a restart of the agent.
    report: Option<Report>,
    failing_since: Option<Instant>,
}

/// The Ingresses of the reports at hand, by digest.
type Known = BTreeMap<String, Arc<Ingresses>>;

impl ProxyReports {
    pub(crate) fn new(context: &Context) -> Arc<Self> {
        let all = &context.reflectors;
        Arc::new(Self {
            ingresses: all.of(),
            classes: all.of(),
            nodes: all.of(),
            services: all.of(),
            policy_views: PolicyViews::new(context),
            backends: watch::Sender::default(),
            observed: RwLock::default(),
            intake: OnceLock::new(),
        })
    }

    /// Enqueues each Ingress whose reports change.
    pub(super) fn watch(&self, intake: &Intake) {
        self.intake.get_or_init(|| intake.clone());
    }

    /// `None` until a round of this term has covered this version of the Ingress.
    pub(super) fn of(&self, ingress: &Ingress, term: u64) -> Option<Observed> {
        let observed = self.observed.read();
        let found = observed.1.get(&Key::of(&ingress.metadata))?;
        (observed.0 == term && found.is_about(ingress)).then(|| found.clone())
    }

    pub(crate) fn backends_of_gateways(&self) -> watch::Receiver<Option<BackendStatuses>> {
        self.backends.subscribe()
    }

    /// The ready nodes that serve Ingresses.
    pub(super) fn serving_nodes(&self) -> Vec<Arc<Node>> {
        let selector = ingresses::node_selector(&self.classes);
        let mut nodes = self.nodes.list();
        nodes.retain(|node| is_ready(node) && is_selected(node, &selector) && NodeEndpoint::of(node).is_some());
        nodes
    }

    /// Runs for one term.
    pub(crate) async fn poll(self: Arc<Self>, lead: Lead) {
        *self.observed.write() = (lead.term, BTreeMap::new());
        let mut polled: Vec<Polled> = Vec::new();
        let mut cursor = String::new();
        loop {
            clock::sleep(limits::INGRESS_POLL).await;
            let mut served = self.ingresses.list();
            served.retain(|ingress| ingresses::is_ours(ingress, &self.classes));

            let has_gateways = self.services.in_namespace("kube-system").iter().any(|service| is_of_gateway(service));
            let nodes = if served.is_empty() && !has_gateways { Vec::new() } else { self.serving_nodes() };
            let names: BTreeSet<String> = nodes.iter().filter_map(|node| node.metadata.name.clone()).collect();
            let known = known(&polled);
            select(&mut polled, &names, &mut cursor);
            let mut requests = Vec::new();
            for node in &mut polled {
                requests.push(node.refresh(&lead, &known));
            }
            futures::future::join_all(requests).await;
            self.publish(&served, &nodes, &polled, lead.term);
        }
    }

    fn publish(&self, served: &[Arc<Ingress>], nodes: &[Arc<Node>], polled: &[Polled], term: u64) {
        let decided = polled.iter().filter(|node| node.report.is_some() || node.is_overdue());
        let reports: Vec<(&str, Option<&Report>)> =
            decided.map(|node| (node.name.as_str(), node.report.as_ref())).collect();
        // After a failover, the agents may still be reconnecting.
        if reports.is_empty() && !polled.is_empty() {
            return;
        }

        let backends = Some(BackendStatuses { term, by_id: self.observe_backends(nodes, &reports) });
        let has_changed = *self.backends.borrow() != backends;
        if has_changed {
            self.backends.send_replace(backends);
        }

        let new: BTreeMap<Key, Observed> =
            served.iter().map(|ingress| (Key::of(&ingress.metadata), merge::observe(ingress, &reports))).collect();
        let mut observed = self.observed.write();
        let changed = new.iter().filter(|(key, now)| observed.1.get(*key) != Some(*now));
        let changed: Vec<Key> = changed.map(|(key, _)| key.clone()).collect();
        observed.1 = new;
        if let Some(intake) = self.intake.get() {
            changed.into_iter().for_each(|key| intake.add(key));
        }
    }

    /// The status of each backend of Gateways that some proxy reports.
    fn observe_backends(&self, nodes: &[Arc<Node>], reports: &[(&str, Option<&Report>)]) -> BTreeMap<String, Status> {
        let mut by_namespace: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for id in reports.iter().filter_map(|&(_, report)| report?.ingresses.as_deref()).flat_map(BTreeMap::keys) {
            if let Some(namespace) = backend_namespace(id) {
                by_namespace.entry(namespace).or_default().insert(id.as_str());
            }
        }

        let mut statuses = BTreeMap::new();
        for (namespace, ids) in by_namespace {
            let mut all: Vec<Observed> = ids.into_iter().map(|id| merge::observe_entry(id, 0, reports)).collect();
            let enforced = all.iter_mut().filter(|one| one.are_policies_enforced);
            self.policy_views.add_problems(namespace, nodes, enforced.flat_map(|one| &mut one.status.routes));
            statuses.extend(all.into_iter().map(|one| (one.status.uid.clone(), one.status)));
        }
        statuses
    }
}

impl Polled {
    fn is_overdue(&self) -> bool {
        self.failing_since.is_some_and(|since| since.elapsed() >= limits::INGRESS_REPORT_AGE)
    }

    async fn refresh(&mut self, lead: &Lead, known: &Known) {
        match fetch(&self.name, lead, known).await {
            Ok(report) => {
                self.report = Some(report);
                self.failing_since = None;
            }
            Err(error) => {
                tracing::debug!(node = self.name, error, "no report of the Ingress proxy");
                self.failing_since.get_or_insert_with(clock::now);
                if self.is_overdue() {
                    self.report = None;
                }
            }
        }
    }
}

fn known(polled: &[Polled]) -> Known {
    let reports = polled.iter().filter_map(|node| node.report.as_ref());
    reports.filter_map(|report| Some((report.digest.clone(), report.ingresses.clone()?))).collect()
}

/// Chooses the next round's nodes from `names`. Those that stay keep their order, so messages keep naming the same one.
fn select(polled: &mut Vec<Polled>, names: &BTreeSet<String>, cursor: &mut String) {
    polled.retain(|node| names.contains(&node.name));
    if names.len() > limits::INGRESS_POLLED_NODES {
        // One node stays for each distinct report, and for each distinct set of failing backends.
        let mut seen = BTreeSet::new();
        polled.retain(|node| {
            let content = node.report.as_ref().map(|report| {
                let failing: Vec<_> =
                    report.failures.iter().map(|one| (one.ingress.clone(), one.service.clone())).collect();
                (report.digest.clone(), failing)
            });
            seen.insert(content)
        });
        polled.truncate(limits::INGRESS_POLLED_NODES / 2);
    }

    let (earlier, later): (Vec<&String>, Vec<&String>) =
        names.iter().partition(|name| name.as_str() <= cursor.as_str());
    for name in later.into_iter().chain(earlier) {
        if polled.len() < limits::INGRESS_POLLED_NODES && polled.iter().all(|node| node.name != *name) {
            polled.push(Polled { name: name.clone(), report: None, failing_since: None });
            cursor.clone_from(name);
        }
    }
}

async fn fetch(node: &str, lead: &Lead, known: &Known) -> Result<Report, String> {
    let digests: Vec<&str> = known.keys().map(String::as_str).collect();
    let uri = format!("/api/v1/nodes/{node}/proxy{PATH}?known={}", digests.join(","));
    let request = http::Request::get(uri).body(Vec::new()).map_err(|error| error.to_string())?;
    let mut report = match clock::timeout(limits::INGRESS_POLL_TIMEOUT, lead.client.request::<Report>(request)).await {
        Ok(result) => result.map_err(|error| Chain(&error).to_string())?,
        Err(_) => return Err("timed out".to_owned()),
    };

    // The digest becomes part of the requests to the other nodes.
    if report.digest.len() > 64 || !report.digest.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err("the digest is invalid".to_owned());
    }
    if report.ingresses.is_none() {
        report.ingresses = Some(Arc::clone(known.get(&report.digest).ok_or("the report is empty")?));
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_take_turns_and_a_silent_one_stays() {
        let names: BTreeSet<String> = (100..200).map(|number| format!("n{number}")).collect();
        let (mut polled, mut cursor, mut asked) = (Vec::new(), String::new(), BTreeSet::new());
        for _ in 0..10 {
            select(&mut polled, &names, &mut cursor);
            assert_eq!(polled.len(), limits::INGRESS_POLLED_NODES);
            assert!(polled.iter().any(|node| node.name == "n105"));
            for node in &mut polled {
                node.report = (node.name != "n105").then(Report::default);
                asked.insert(node.name.clone());
            }
        }
        assert_eq!(asked, names);
    }
}
