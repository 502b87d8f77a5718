//! Faults of a whole cluster's nodes.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail, ensure};
use http::Method;
use serde_json::Value;

use super::{WholeCluster, workloads};
use crate::objects::WHOLE;
use crate::operator::admin::retry;
use crate::shell;

/// Drops all traffic of a node and of its pods to other machines.
const CUT: &str = "table inet pintle-jepsen { \
    chain in { type filter hook prerouting priority -400; iifname eth0 drop; }; \
    chain out { type filter hook postrouting priority 400; oifname eth0 drop; }; }";
const UNCUT: &str = "delete table inet pintle-jepsen";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    /// The agent, containerd and all containers are killed.
    PowerOff,
    /// The containers keep running, out of the servers' sight.
    Cut,
    /// The containers keep running, without their agent.
    KillAgent,
}

fn name(node: usize) -> String {
    format!("w{}", node + 1)
}

/// Runs nft in the network namespace of a process.
async fn nft(pid: u64, script: &str) -> Result<()> {
    shell::output(Command::new("nsenter").args(["--net", "--target", &pid.to_string(), "nft", script])).await.map(drop)
}

impl WholeCluster {
    pub fn node_count(&self) -> usize {
        self.node_count
    }

    /// Returns the evidence.
    pub async fn fail_node(&mut self, node: usize, fault: NodeFault) -> Result<String> {
        let name = name(node);
        match fault {
            NodeFault::PowerOff => drop(self.manage(&["kill", &name, "--containers"]).await?),
            NodeFault::KillAgent => return self.manage(&["kill", &name]).await.map(|_| format!("{name} has no agent")),
            NodeFault::Cut => {
                let agent = self.agent(node).context("its agent does not run")?;
                nft(agent, CUT).await?;
                self.cut.push(agent);
            }
        }
        retry("wait for NotReady", || self.check_readiness(node, false)).await?;
        retry("wait for the evictions", || self.check_evicted(&name)).await?;
        Ok(format!("{name} is NotReady, and its pods are evicted"))
    }

    /// Undoes the faults of nodes, and waits until all are Ready. Returns the failures.
    pub async fn heal_nodes(&mut self, was_killed: bool) -> Result<Vec<String>> {
        let mut failures = Vec::new();
        for agent in std::mem::take(&mut self.cut) {
            nft(agent, UNCUT).await?;
        }
        for node in 0..self.node_count {
            if self.agent(node).is_none() {
                failures.extend((!was_killed).then(|| format!("the agent of {} has exited", name(node))));
                self.manage(&["start", &name(node)]).await?;
            }
            let is_ready = retry("after the fault", || self.check_readiness(node, true)).await;
            failures.extend(is_ready.err().map(|error| format!("{error:#}")));
        }
        Ok(failures)
    }

    /// Starts the agents with the binary under test.
    pub(super) async fn restart_agents(&self) -> Result<()> {
        for node in (0..self.node_count).map(name) {
            self.manage(&["kill", &node, "--signal=TERM"]).await?;
            self.manage(&["start", &node]).await?;
        }
        Ok(())
    }

    /// Copies the agents' logs beside the file `history`.
    pub fn save_logs(&self, history: &Path) -> Result<()> {
        for node in (0..self.node_count).map(name) {
            let saved = history.with_file_name(format!("pintle-{node}.log"));
            std::fs::copy(self.path(&node).join("log"), saved).context("keep a log")?;
        }
        Ok(())
    }

    /// The process id of a node's agent, if it runs.
    fn agent(&self, node: usize) -> Option<u64> {
        let record = std::fs::read_to_string(self.path(&name(node)).join("pid")).ok()?;
        let (pid, started) = record.trim().split_once(' ')?;
        let pid: u32 = pid.parse().ok()?;
        (crate::guard::start_of(pid)? == started).then_some(pid.into())
    }

    /// Asks all servers, because another fault may have hit one.
    async fn get(&self, path: &str) -> Result<Value> {
        let reads = self.apis.iter().map(|api| Box::pin(api.call(Method::GET, path, WHOLE, &Value::Null)));
        let (object, _) = futures::future::select_ok(reads).await.map_err(|outcome| anyhow!("{outcome:?}"))?;
        Ok(object)
    }

    async fn check_evicted(&self, node: &str) -> Result<()> {
        let pods = self.get(&workloads::pods_on(node)).await?;
        let mut pods = pods["items"].as_array().context("the list has no items")?.iter();
        let has_ended = |pod: &Value| matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
        match pods.find(|pod| pod["metadata"]["deletionTimestamp"].is_null() && !has_ended(pod)) {
            Some(pod) => bail!("pod {} on {node} is not evicted", pod["metadata"]["name"]),
            None => Ok(()),
        }
    }

    async fn check_readiness(&self, node: usize, want: bool) -> Result<()> {
        let is_ready = workloads::has_condition(&self.get(&format!("/api/v1/nodes/{}", name(node))).await?, "Ready");
        ensure!(is_ready == want, "{} is {}", name(node), if is_ready { "Ready" } else { "NotReady" });
        Ok(())
    }
}
