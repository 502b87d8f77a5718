//! Simulates how thousands of nodes come through leader kills and outages. On the simulated clock CPU time is free, so
//! a run shows whether the protocol recovers, on a machine that could not carry such a cluster.
//!
//! The stores, API servers, admission queues, sessions and the node lifecycle controller are real. The agents are
//! [models](agent), and there is no TLS or HTTP/2 between them and the servers.

mod agent;
mod servers;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams};
use pintle_apiserver::limits;
use pintle_base::clock::{self, Instant};
use pintle_base::task::Group;
use pintle_controllers::node_lifecycle::plan::is_ready;

use crate::evaluation::duration;
use crate::session::WHOLE;
use agent::Counters;
use servers::Servers;

const POLL: Duration = Duration::from_millis(100);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// The longest wait for the agents, or for the detection of a failed node.
const TIMEOUT: Duration = Duration::from_secs(600);
/// The pause after each recovery, in which watches resume.
const SETTLE: Duration = Duration::from_secs(10);
/// Longer than a node can be silent without becoming NotReady.
const LONGEST_GRACE: Duration = Duration::from_secs(65);
/// The longest sync of an overloaded disk. With slower ones, leaders would keep handing over.
const SLOW_SYNC: Duration = Duration::from_millis(300);

/// The size of the cluster, and its faults.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct Args {
    /// Number of nodes. There are three servers, or as many as their connections need
    #[arg(long, default_value_t = 5000, value_parser = clap::value_parser!(u32).range(2..=60_000))]
    pub nodes: u32,
    /// How often the leader is killed
    #[arg(long, default_value_t = 5)]
    pub kills: u32,
    /// How long all servers are then down, in simulated time
    #[arg(long, default_value = "5m", value_parser = duration)]
    pub outage: Duration,
    /// Seed of the delays
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

/// How the agents came through one fault.
#[derive(Debug)]
struct Recovery {
    fault: String,
    /// Until every agent had a session again.
    took: Duration,
    lists: usize,
}

/// The results of a run.
#[derive(Debug)]
#[non_exhaustive]
pub struct Report {
    nodes: usize,
    servers: usize,
    recoveries: Vec<Recovery>,
    /// Nodes that were marked NotReady although their agent ran.
    pub not_ready: usize,
    /// From the end of one agent, after all faults, until its node was NotReady.
    detection: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} nodes, {} servers; simulated time", self.nodes, self.servers)?;
        for Recovery { fault, took, lists } in &self.recoveries {
            writeln!(f, "{fault:<32} all agents have a session after {:5.1} s   lists {lists}", took.as_secs_f64())?;
        }
        writeln!(f, "{} nodes have been NotReady", self.not_ready)?;
        write!(f, "a node whose agent then exits is NotReady after {:.0} s", self.detection.as_secs_f64())
    }
}

/// Simulates a cluster below `dir`, and passes lines of progress to `progress`. Not to be called by a task.
///
/// # Errors
/// If the agents do not return, a failed node is not detected, or the simulation itself fails.
pub fn run(args: &Args, dir: &Path, progress: &dyn Fn(&str)) -> Result<Report> {
    super::on_simulated_clock(args.seed, simulate(args, dir, progress))
}

async fn simulate(args: &Args, dir: &Path, progress: &dyn Fn(&str)) -> Result<Report> {
    let nodes = args.nodes as usize;
    let servers = Servers::new(Servers::needed_for(nodes), args.seed, dir)?;
    let mut run = Run { nodes, servers, counters: Arc::default(), recoveries: Vec::new(), progress };
    let agents = Group::new("agents");
    let doomed = agents.child("doomed");

    run.start_all().await?;
    run.servers.cluster.is_whole().await?;
    clock::sleep(SETTLE).await;
    let began = clock::now();
    for node in 0..nodes {
        let group = if node == 0 { &doomed } else { &agents };
        agent::start(node_name(node), run.servers.listeners.clone(), Arc::clone(&run.counters), group);
    }
    run.recover("all nodes join".to_owned(), began).await?;
    // Until each watch has had its first bookmark, its revision predates the writes of all that joined after it.
    clock::sleep(limits::BOOKMARK.mul_f64(1.25)).await;
    for kill in 1..=args.kills {
        run.kill_leader(kill).await?;
    }
    run.outage(format!("all servers down for {} s", args.outage.as_secs()), args.outage, None).await?;
    run.outage("all restart, with slow disks".to_owned(), Duration::ZERO, Some(SLOW_SYNC)).await?;

    progress("watching the nodes");
    clock::sleep(LONGEST_GRACE).await;
    let not_ready = run.count_not_ready().await?;
    doomed.stop(WHOLE).await?;
    let detection = run.time_until_not_ready(&node_name(0)).await?;
    agents.stop(WHOLE).await?;
    run.crash_all().await;
    let troubles = run.servers.cluster.troubles.lock().join("; ");
    ensure!(troubles.is_empty(), "{troubles}");
    Ok(Report { nodes, servers: run.servers.cluster.count(), recoveries: run.recoveries, not_ready, detection })
}

fn node_name(number: usize) -> String {
    format!("node-{number}")
}

struct Run<'a> {
    nodes: usize,
    servers: Servers,
    counters: Arc<Counters>,
    recoveries: Vec<Recovery>,
    progress: &'a dyn Fn(&str),
}

impl Run<'_> {
    async fn start_all(&mut self) -> Result<()> {
        for member in 0..self.servers.cluster.count() {
            self.servers.start(member).await?;
        }
        Ok(())
    }

    async fn crash_all(&self) {
        futures::future::join_all((0..self.servers.cluster.count()).map(|member| self.servers.crash(member))).await;
    }

    async fn kill_leader(&mut self, kill: u32) -> Result<()> {
        let (leader, began) = (self.servers.cluster.leader().context("no member leads")?, clock::now());
        self.servers.crash(leader).await;
        self.recover(format!("kill {kill} of the leader"), began).await?;
        self.servers.start(leader).await?;
        self.servers.cluster.is_whole().await?;
        clock::sleep(SETTLE).await;
        Ok(())
    }

    async fn outage(&mut self, fault: String, lasts: Duration, slowest_sync: Option<Duration>) -> Result<()> {
        (self.progress)(&fault);
        self.crash_all().await;
        clock::sleep(lasts).await;
        self.set_slowest_sync(slowest_sync);
        let began = clock::now();
        self.start_all().await?;
        self.recover(fault, began).await?;
        self.set_slowest_sync(None);
        Ok(())
    }

    fn set_slowest_sync(&self, slowest: Option<Duration>) {
        (0..self.servers.cluster.count()).for_each(|member| self.servers.cluster.disk(member).slow(slowest));
    }

    /// Waits until every agent has a session, and records that.
    async fn recover(&mut self, fault: String, began: Instant) -> Result<()> {
        let mut reported = began;
        loop {
            clock::sleep(POLL).await;
            let sessions = self.counters.sessions.load(Ordering::Relaxed);
            let state = format!("{fault}: {sessions} agents have a session after {} s", began.elapsed().as_secs());
            ensure!(began.elapsed() < TIMEOUT, "{state}");
            if sessions == self.nodes || reported.elapsed() >= PROGRESS_INTERVAL {
                (self.progress)(&state);
                reported = clock::now();
            }
            if sessions == self.nodes {
                break;
            }
        }
        let took = began.elapsed();
        clock::sleep(SETTLE).await;
        self.recoveries.push(Recovery { fault, took, lists: self.counters.lists.swap(0, Ordering::Relaxed) });
        Ok(())
    }

    async fn count_not_ready(&self) -> Result<usize> {
        let nodes = Api::<Node>::all(self.servers.admin()?).list(&ListParams::default()).await?.items;
        ensure!(nodes.len() == self.nodes, "only {} nodes are registered", nodes.len());
        Ok(nodes.iter().filter(|node| !is_ready(node)).count())
    }

    async fn time_until_not_ready(&self, node: &str) -> Result<Duration> {
        let (nodes, began) = (Api::<Node>::all(self.servers.admin()?), clock::now());
        while is_ready(&nodes.get(node).await?) {
            if began.elapsed() > TIMEOUT {
                bail!("{node} is still Ready {} s after its agent exited", TIMEOUT.as_secs());
            }
            clock::sleep(POLL).await;
        }
        Ok(began.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// More nodes than three servers admit at a time.
    #[tokio::test(start_paused = true)]
    async fn nodes_stay_ready_through_a_leader_kill_and_outages() -> Result<()> {
        let (dir, outage) = (tempfile::tempdir()?, Duration::from_secs(70));
        let report = simulate(&Args { nodes: 120, kills: 1, outage, seed: 1 }, dir.path(), &|_| ()).await?;
        assert_eq!(report.not_ready, 0, "{report}");
        assert!(report.detection < Duration::from_secs(10), "{report}");
        let [join, faults @ ..] = &report.recoveries[..] else { bail!("{report}") };
        assert!(join.lists >= 2 * 120 && faults.len() == 3, "{report}");
        assert!(faults.iter().all(|fault| fault.took < Duration::from_secs(30) && fault.lists == 0), "{report}");
        Ok(())
    }

    #[test]
    fn the_servers_hold_all_nodes_after_one_has_failed() {
        assert_eq!([2, 5000, 20_000, 20_001, 50_000, 60_000].map(Servers::needed_for), [3, 3, 3, 5, 7, 7]);
    }
}
