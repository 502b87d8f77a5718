//! A node's machine: its power, clock, disk, watchdog and link to the servers, and the life of its agent process.

use std::time::Duration;

use anyhow::{Result, bail};
use pintle_rules::fencing::WATCHDOG_TIMEOUT;

use super::agent::{Agent, Faults, Host};
use super::cluster::Cluster;
use super::{Bug, Report, TICK, count_down, drifting_tick, one_in, pick, seconds, up_to};

/// How long a released pod may run after a pause that stopped the watchdog too: until the latest reset.
const AFTER_PAUSE: Duration = Duration::from_secs(22);

#[derive(Default)]
pub(super) struct Machine {
    pub host: Host,
    node: usize,
    tick: Duration,
    agent: Option<Agent>,
    /// The time from the agent's exit until its next start.
    restart_in: Duration,
    hung_for: Duration,
    off_for: Duration,
    paused_for: Duration,
    /// What is left of [`AFTER_PAUSE`].
    excused_for: Duration,
}

impl Machine {
    pub fn new(node: usize, bug: Option<Bug>) -> Self {
        Self { host: Host { bug, ..Host::default() }, node, tick: drifting_tick(), ..Self::default() }
    }

    pub fn heal(&mut self) {
        self.host.faults = Faults::default();
        self.host.link.blocks_requests = false;
        self.host.link.blocks_responses = false;
    }

    pub fn crash_agent(&mut self, restart_in: Duration) {
        // As Linux does when the device is closed without being stopped.
        if self.agent.take().is_some_and(|agent| agent.has_watchdog) {
            self.host.watchdog = Some(WATCHDOG_TIMEOUT);
        }
        self.restart_in = restart_in;
        self.hung_for = Duration::ZERO;
    }

    pub fn stop_agent(&mut self, restart_in: Duration) {
        self.restart_in = restart_in;
        if self.host.bug == Some(Bug::ExitWithoutDisarming) {
            self.agent = None;
            self.host.watchdog = None;
        }
        if let Some(agent) = &mut self.agent {
            agent.exit_by.get_or_insert(self.host.clock + seconds(13));
        }
    }

    pub fn hang_agent(&mut self, time: Duration) {
        self.hung_for = time;
    }

    pub fn cut_power(&mut self, time: Duration) {
        self.crash_agent(Duration::ZERO);
        self.off_for = time;
        self.paused_for = Duration::ZERO;
        self.excused_for = Duration::ZERO;
        self.host.clock = Duration::ZERO;
        self.host.watchdog = None;
        self.host.renewed = None;
        self.host.is_disarmed = false;
        self.host.running.clear();
    }

    /// Pauses the machine with its watchdog. Some hypervisors let the guest's clock catch up.
    pub fn pause(&mut self, time: Duration, does_clock_advance: bool) {
        self.paused_for = time;
        self.excused_for = AFTER_PAUSE;
        if does_clock_advance {
            self.host.clock += time;
        }
    }

    pub fn check(&self, cluster: &Cluster, report: &mut Report) -> Result<()> {
        let Some(uid) = self.host.running.iter().find(|uid| !cluster.pods.contains_key(*uid)) else { return Ok(()) };
        if self.excused_for.is_zero() {
            bail!("{uid} runs on node {} although it was released", self.node);
        }
        report.after_pause = report.after_pause.max(AFTER_PAUSE - self.excused_for);
        Ok(())
    }

    pub fn tick(&mut self, cluster: &mut Cluster, report: &mut Report) {
        self.deliver_requests(cluster);
        if count_down(&mut self.off_for) || count_down(&mut self.paused_for) {
            return;
        }
        count_down(&mut self.excused_for);
        self.host.clock += self.tick;

        self.host.watchdog = self.host.watchdog.map(|left| left.saturating_sub(self.tick));
        match self.host.watchdog {
            Some(left) if left.is_zero() => {
                report.resets += 1;
                return self.cut_power(up_to(10));
            }
            Some(left) if left < 2 * TICK && self.host.faults.crashes_before_reset => {
                // A successor that starts at once could still feed the watchdog.
                self.crash_agent(if one_in(2) { Duration::ZERO } else { seconds(1) });
            }
            _ => (),
        }
        self.run_agent(cluster, report);
    }

    fn run_agent(&mut self, cluster: &Cluster, report: &mut Report) {
        if self.agent.is_none() && !count_down(&mut self.restart_in) {
            self.agent = Some(Agent::start(&mut self.host));
        }
        let is_hung = count_down(&mut self.hung_for);
        let Some(agent) = &mut self.agent else { return };
        if is_hung {
            return;
        }

        // The watch and the checkpoint lag by seconds.
        let is_connected = !self.host.link.blocks_requests && !self.host.link.blocks_responses;
        if is_connected && one_in(10) {
            agent.cache = cluster.pods_on(self.node);
        }
        if one_in(20) {
            self.host.checkpoint.clone_from(&agent.cache);
        }

        agent.tick(&mut self.host, report);
        if agent.may_exit(&self.host) {
            self.crash_agent(self.restart_in);
        }
    }

    /// A request may arrive long after its sender has given up or died, and after later ones.
    fn deliver_requests(&mut self, cluster: &mut Cluster) {
        let link = &mut self.host.link;
        if link.blocks_requests || !cluster.has_leader() || link.requests.is_empty() {
            return;
        }

        let (id, request) = link.requests.swap_remove(pick(link.requests.len()));
        let response = cluster.serve(self.node, request);
        if id == link.last_id && !link.blocks_responses {
            link.response = Some((up_to(if self.host.faults.is_slow { 6 } else { 1 }) * 4 / 5, response));
        }
    }
}
