//! Observes what one fault does to clients and pods: prepares the application before it, and sums up afterwards.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use pintle_base::clock;

use super::application::Application;
use super::census::Census;
use super::faults::{Kind, Step};
use super::hold::Finding;
use super::impact::{Measurement, SINGLE_PODS, STATEFUL_SET, Stream, Window};
use super::instances::{Fate, Overlap};
use super::nodes::Node;
use super::probes::Probes;
use super::record::Effects;
use super::traffic::Traffic;
use super::wait::wait;

/// Time for a server, a node or a pod to work again. A pod in CrashLoopBackOff may need five minutes.
pub(super) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(360);
/// Time between two lists of the pods, which cost the servers more than other polls.
const CENSUS_POLL: Duration = Duration::from_secs(1);
/// Time for all nodes to route to a pod that was moved.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(30);
/// A server that has just come back may fail a request or two.
const CENSUS_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Observer<'a> {
    pub application: &'a Application<'a>,
    pub traffic: &'a Traffic,
    pub probes: &'a Probes,
    /// The nodes that faults hit or that run the drill's pods, as they were at the start.
    pub nodes: &'a [Node],
}

/// The state before a fault.
pub(super) struct Baseline {
    census: Result<Census, String>,
    /// The single pods that the fault does not hit as it should.
    misplaced: BTreeMap<String, Measurement>,
}

impl Baseline {
    /// Of the first machine that `step` hits.
    pub fn boot_id(&self, step: &Step) -> Option<&str> {
        let node = step.machines[0].node.as_ref()?;
        self.census.as_ref().ok()?.boot_ids.get(node).map(String::as_str)
    }
}

impl Observer<'_> {
    pub async fn before(&self, step: &Step) -> Baseline {
        let mut misplaced = BTreeMap::new();
        if !matches!(step.fault.kind, Kind::Server | Kind::AllServers | Kind::TimedOnAll(_)) {
            let node = step.machines[0].node.as_deref();
            let placed = join_all(SINGLE_PODS.map(|workload| self.place(workload, node))).await;
            for (workload, result) in SINGLE_PODS.into_iter().zip(placed) {
                misplaced.extend(result.err().map(|reason| (workload.to_owned(), Measurement::missing(reason))));
            }
        }
        Baseline { census: self.census().await, misplaced }
    }

    /// Also returns where and for how long two pods of the StatefulSet ran at once, if they did.
    pub async fn after(&self, step: &Step, baseline: Baseline, window: Window) -> (Effects, Option<String>) {
        self.traffic.wait_for_results(window.to).await;
        let (failed_before, remarks) = self.traffic.failed_before(window);
        let paths = self.traffic.measure(window, step.removed_node());
        let mut effects = Effects { paths, failed_before, remarks, ..Effects::default() };

        let mut rebooted: Vec<String> = Vec::new();
        match (baseline.census, self.census().await) {
            (Ok(before), Ok(after)) => {
                effects.restarted_containers = Some(before.restarted_containers(&after));
                effects.moved_pods = Some(before.moved_pods(&after));
                let changed = before.boot_ids.into_iter().filter(|(node, id)| after.boot_ids.get(node) != Some(id));
                rebooted.extend(changed.map(|(node, _)| node));
            }
            (Err(reason), _) | (_, Err(reason)) => {
                effects.remarks.push(format!("restarts and moves were not measured: {reason}"));
            }
        }
        effects.remarks.extend(rebooted.iter().map(|node| format!("{node} has booted again")));

        let mut overlap = None;
        if self.traffic.measures(STATEFUL_SET) {
            match self.traffic.overlap(window, |node| fate(step, node, &rebooted)) {
                Overlap::Never if baseline.misplaced.contains_key(STATEFUL_SET) => (),
                Overlap::Never => effects.two_at_once = Some(false),
                Overlap::Unknown(reason) => effects.remarks.push(format!("two at once was not measured: {reason}")),
                Overlap::Seen(place) => {
                    effects.two_at_once = Some(true);
                    overlap = Some(place);
                }
            }
        }
        effects.paths.extend(baseline.misplaced);
        effects.is_unverified = !step.fault.kind.is_checked() && !effects.are_visible();
        (effects, overlap)
    }

    /// Whether the client at one end of a supposedly broken link went on reaching the single pod at the other.
    pub fn refutes(&self, step: &Step, effects: &Effects) -> bool {
        let (Kind::Link, [_, peer]) = (step.fault.kind, &step.machines[..]) else { return false };
        let has_client = self.application.hosts.iter().any(|host| peer.node.as_ref() == Some(&host.name));
        has_client && effects.show_intact_links()
    }

    /// Waits until agents, nodes and pods are as usable as before the fault, and the paths work after `since`.
    pub async fn wait_for_recovery(&self, step: &Step, baseline: &Baseline, since: u64) -> Result<(), Finding> {
        // Only the control plane can fail the drill of a single server. But with fencing, a cut also stops pods.
        if step.fault.kind != Kind::Server {
            self.wait_for_nodes(step, since).await?;
        }
        self.wait_for_pods(step, baseline).await
    }

    async fn wait_for_nodes(&self, step: &Step, since: u64) -> Result<(), Finding> {
        let name = &step.fault.name;
        let nodes = step.machines.iter().filter_map(|machine| machine.node.as_deref());
        let were_ready = nodes.filter(|name| self.nodes.iter().any(|node| node.name == *name && node.is_ready));
        let (agents, recovered) = tokio::join!(
            join_all(were_ready.map(|node| wait_for_agent(self.probes, node))),
            wait(RECOVERY_TIMEOUT, async || self.check_recovered(since).await),
        );
        agents.into_iter().collect::<Result<(), String>>().and(recovered).map_err(|reason| {
            Finding::Violation(format!("the cluster has not recovered {RECOVERY_TIMEOUT:?} after {name}: {reason}"))
        })
    }

    /// The next fault could take the second member of the user's database while the first is still starting.
    async fn wait_for_pods(&self, step: &Step, baseline: &Baseline) -> Result<(), Finding> {
        let name = &step.fault.name;
        let Ok(before) = &baseline.census else { return Ok(()) };
        let check = async || {
            let ready = before.check_ready(&self.census().await?);
            if ready.is_err() {
                clock::sleep(CENSUS_POLL).await;
            }
            ready
        };
        wait(RECOVERY_TIMEOUT, check)
            .await
            .map_err(|reason| Finding::Doubt(format!("{reason} {RECOVERY_TIMEOUT:?} after {name}")))
    }

    async fn check_recovered(&self, since: u64) -> Result<(), String> {
        self.traffic.check_recovered(since)?;
        for node in self.nodes {
            let now = Node::get(self.probes.server(), &node.name).await?;
            if node.is_ready && !now.is_ready {
                return Err(format!("the node {} is not ready", node.name));
            }
            if node.is_schedulable && !now.is_schedulable {
                return Err(format!("the node {} is still tainted", node.name));
            }
        }
        Ok(())
    }

    async fn place(&self, workload: &str, node: Option<&str>) -> Result<(), String> {
        if !self.traffic.measures(workload) {
            return Ok(());
        }
        self.application.place(workload, node).await?;

        let since = self.probes.now();
        let leads_there = |stream: &Stream| stream.path == workload;
        wait(ROUTE_TIMEOUT, async || self.traffic.check_quiet(since, Duration::ZERO, leads_there)).await
    }

    async fn census(&self) -> Result<Census, String> {
        if self.nodes.is_empty() {
            return Err("the drill found no nodes".to_owned());
        }
        wait(CENSUS_TIMEOUT, async || Census::take(self.application.api, self.nodes).await).await
    }
}

/// Waits for a new heartbeat. For a while after an agent has died, its node is still ready and serves all paths.
async fn wait_for_agent(probes: &Probes, node: &str) -> Result<(), String> {
    let first = wait(RECOVERY_TIMEOUT, async || Node::heartbeat(probes.server(), node).await).await?;
    if first.is_none() {
        println!("          the agent of {node} is not checked, because its Lease cannot be read");
        return Ok(());
    }
    let check = async || {
        let is_new = Node::heartbeat(probes.server(), node).await? != first;
        if is_new { Ok(()) } else { Err(format!("the node {node} sends no heartbeat")) }
    };
    wait(RECOVERY_TIMEOUT, check).await
}

fn fate(step: &Step, node: &str, rebooted: &[String]) -> Fate {
    if step.fault.kind == Kind::PowerCut && step.removed_node() == Some(node) {
        Fate::PoweredOff
    } else if rebooted.iter().any(|name| name == node) {
        Fate::Rebooted
    } else {
        Fate::KeptRunning
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::drill::api::Api;
    use crate::drill::options::Options;

    /// Waits for the recovery of a node that stays ready, while its agent and its pod may have failed.
    async fn recover(kind: Kind, is_agent_alive: bool, is_pod_ready: bool) -> Result<(), Finding> {
        let began = clock::now();
        let api = Api::fake(Duration::ZERO, move |path| {
            let second = began.elapsed().as_secs();
            let ready = json!({
                "spec": {"nodeName": "a"},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]}});
            let heartbeat = if is_agent_alive { second } else { 0 };
            let body = match path {
                "/api/v1/nodes/a" => ready,
                "/api/v1/pods" if second == 0 || is_pod_ready => json!({"items": [ready]}),
                "/api/v1/pods" => json!({"items": [{}]}),
                _ => json!({"spec": {"renewTime": heartbeat.to_string()}}),
            };
            (200, body.to_string())
        });
        let nodes = [Node { name: "a".to_owned(), is_ready: true, ..Node::default() }];
        let options = Options::default();
        let probes = Arc::new(Probes::new(api.clone(), std::slice::from_ref(&api), "n"));
        let traffic = Traffic::new(Arc::clone(&probes), options.request_timeout);
        let application = Application { api: &api, namespace: "n", hosts: &nodes, options: &options };
        let observer = Observer { application: &application, traffic: &traffic, probes: &probes, nodes: &nodes };

        let step = Step::on_node(kind, "a");
        let baseline = observer.before(&step).await;
        tokio::time::advance(Duration::from_secs(1)).await;
        observer.wait_for_recovery(&step, &baseline, 0).await
    }

    #[tokio::test(start_paused = true)]
    async fn recovery_needs_the_agent_and_the_pods() {
        assert!(recover(Kind::Reboot, true, true).await.is_ok());
        assert!(matches!(recover(Kind::Reboot, false, true).await, Err(Finding::Violation(_))));
        assert!(matches!(recover(Kind::Reboot, true, false).await, Err(Finding::Doubt(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn fault_of_a_server_waits_only_for_the_pods() {
        assert!(recover(Kind::Server, false, true).await.is_ok());
        assert!(matches!(recover(Kind::Server, true, false).await, Err(Finding::Doubt(_))));
    }
}
