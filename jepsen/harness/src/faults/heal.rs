//! Undoes faults, and waits for the recovery.

use std::time::Duration;

use anyhow::Result;
use nix::sys::signal::Signal;
use pintle_base::clock;

use super::{Fault, Stage};
use crate::nodes::Nodes;
use crate::progress;
use crate::session::WHOLE;

/// Time within which a restarted external member must open its port, and how often it is started again if it does not.
const OPENS: Duration = Duration::from_secs(8);
const STARTS: u32 = 4;

impl Stage<'_> {
    /// Heals `faults`, and waits until all members serve and all nodes are Ready. Returns whether they do. Unexpected
    /// failures become findings.
    pub(crate) async fn heal(&mut self, faults: &[&Fault]) -> Result<bool> {
        let may_end = faults.iter().any(|fault| fault.may_end());
        start_members(self.nodes, may_end, self.findings).await?;
        let mut failures = wait_for_members(self.nodes, may_end).await?;
        if failures.is_empty() {
            failures.extend(progress::wait_for_all(self.clients).await.err().map(|error| format!("{error:#}")));
        }
        if let Some(cluster) = &mut self.cluster {
            failures.extend(cluster.heal_nodes(faults.iter().any(|fault| fault.kills_an_agent())).await?);
        }
        let has_recovered = failures.is_empty();
        self.findings.extend(failures);
        Ok(has_recovered)
    }
}

async fn start_members(nodes: &mut Nodes, may_end: bool, troubles: &mut Vec<String>) -> Result<()> {
    nodes.links.heal();
    nodes.set_clocks_right()?;
    let foreign: Vec<usize> = (0..nodes.count()).filter(|member| !nodes.able.own && nodes.is_down(*member)).collect();
    for member in 0..nodes.count() {
        if nodes.able.disks {
            nodes.disk(member)?.free();
        }
        if let Some(status) = nodes.has_ended(member)? {
            if !may_end {
                troubles.push(format!("m{member} ended by itself ({status}): {}", nodes.last_words(member)));
            }
            nodes.forget(member);
        }
        if nodes.able.disks && nodes.disk(member)?.failure().is_some() {
            // A disk can be remounted only while it is not in use.
            if !nodes.is_down(member) {
                nodes.end(member, Signal::SIGKILL, WHOLE).await?;
            }
            nodes.disk(member)?.power_up()?;
        }
        nodes.resume(member).await?;
        if nodes.is_down(member) {
            nodes.start(member).await?;
        }
    }
    for member in foreign {
        start_until_open(nodes, member).await?;
    }
    Ok(())
}

/// Returns the failures.
async fn wait_for_members(nodes: &mut Nodes, may_end: bool) -> Result<Vec<String>> {
    let mut failures = Vec::new();
    for member in 0..nodes.count() {
        let mut served = nodes.serves(member, WHOLE).await;
        // It may have been about to end when its disk was well again.
        if may_end && nodes.has_ended(member)?.is_some() {
            nodes.forget(member);
            nodes.start(member).await?;
            served = nodes.serves(member, WHOLE).await;
        }
        failures.extend(served.err().map(|error| format!("{error:#}")));
    }
    Ok(failures)
}

/// Repeats the start command until an external member opens its port. Its old process, which is invisible from here,
/// may have been silent but still alive, and have kept the new one from starting.
pub(super) async fn start_until_open(nodes: &mut Nodes, member: usize) -> Result<()> {
    for _ in 0..STARTS {
        if nodes.serves(member, OPENS).await.is_ok() {
            break;
        }
        let connected = clock::timeout(OPENS, tokio::net::TcpStream::connect(nodes.addresses().remove(member))).await;
        if !matches!(connected, Ok(Err(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused) {
            break;
        }
        println!("          the port of m{member} is still closed; --start is run again");
        nodes.start(member).await?;
    }
    Ok(())
}
