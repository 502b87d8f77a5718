//! Checks the fencing protocol (ADR 71) under seeded faults: a pod that the leader has released never runs.
//!
//! The agent's state machine and the leader's countdown are the product's. The [`cluster`] around them, with the
//! leader's writes and a linearizable store, and each [`machine`], with its clock, disk and watchdog, are models that
//! advance in fixed ticks.
//!
//! A seed begins with mild faults, which must stop no pod. Partitions follow, each mixed with other faults. At the end
//! all nodes must be armed again and all pods run, without an operator.

mod agent;
mod cluster;
mod machine;

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pintle_base::rng;

use self::agent::Faults;
use self::cluster::Cluster;
use self::machine::Machine;

const TICK: Duration = Duration::from_millis(200);
const NODES: usize = 4;
const PARTITIONS_PER_SEED: u64 = 3;
const HISTORY: &str = "simulated";

/// The seeds to run.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct Args {
    /// Number of seeds, each with three partitions
    #[arg(long, default_value_t = 1000)]
    pub seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Plant this bug, which the run should then report
    #[arg(long, value_enum, value_name = "BUG")]
    plant: Option<Bug>,
}

/// A way to drive the state machines wrongly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Bug {
    FenceWithoutCompare,
    WaitForOneWatchdogTimeout,
    ReleaseExemptPods,
    CountFromResponse,
    FeedWithoutProof,
    FeedAtEveryStart,
    ForgetLedger,
    TrustCachedPods,
    ExitWithoutDisarming,
}

/// What happened in the seeds of a run without a violation.
#[derive(Debug, Default)]
pub struct Report {
    partitions: u64,
    fences: u64,
    kills: u64,
    resets: u64,
    /// The longest that a released pod ran after its machine had been paused together with its watchdog.
    after_pause: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { partitions, fences, kills, resets, after_pause } = self;
        writeln!(
            f,
            "{partitions} partitions, {fences} fences, {kills} pods stopped by agents, {resets} watchdog resets"
        )?;
        write!(f, "no released pod ran, except for up to {after_pause:?} after a machine was paused with its watchdog")
    }
}

/// Runs the seeds on this thread.
///
/// # Errors
/// The first violation, with its seed.
pub fn run(args: &Args) -> Result<Report> {
    let mut report = Report::default();
    for seed in args.seed..args.seed.saturating_add(args.seeds) {
        rng::seed(seed);
        let machines = (0..NODES).map(|node| Machine::new(node, args.plant)).collect();
        let mut world = World { cluster: Cluster::new(args.plant), machines, report: &mut report };
        world.simulate().with_context(|| format!("seed {seed}"))?;
    }
    Ok(report)
}

struct World<'a> {
    cluster: Cluster,
    machines: Vec<Machine>,
    report: &'a mut Report,
}

impl World<'_> {
    fn simulate(&mut self) -> Result<()> {
        self.mild_faults()?;
        for _ in 0..PARTITIONS_PER_SEED {
            self.partition()?;
        }

        self.advance(seconds(100))?;
        ensure!(self.cluster.is_armed(), "a node has not armed again");
        for (uid, pod) in &self.cluster.pods {
            ensure!(self.machines[pod.node].host.running.contains(uid), "{uid} has not started again");
        }
        Ok(())
    }

    fn mild_faults(&mut self) -> Result<()> {
        let damage = |report: &Report| report.fences + report.kills + report.resets;
        let before = damage(self.report);

        self.advance(seconds(10) + up_to(2))?;
        self.cluster.elect(up_to(3));
        self.advance(seconds(10))?;
        self.machines[0].crash_agent(seconds(1));
        self.machines[1].stop_agent(up_to(40));
        self.advance(seconds(30))?;

        ensure!(damage(self.report) == before, "an election or an agent's restart had a node fenced or a pod stopped");
        Ok(())
    }

    fn partition(&mut self) -> Result<()> {
        self.report.partitions += 1;
        let first = pick(NODES);
        let victims: Vec<usize> = (0..NODES).filter(|node| *node == first || one_in(4)).collect();
        for node in &victims {
            self.machines[*node].host.faults = Faults::random();
        }
        self.advance(up_to(8))?;

        for node in &victims {
            let link = &mut self.machines[*node].host.link;
            (link.blocks_requests, link.blocks_responses) = [(true, true), (true, false), (false, true)][pick(3)];
        }
        for _ in 0..=pick(6) {
            self.advance(up_to(15))?;
            self.add_fault(victims[pick(victims.len())]);
        }
        self.advance(up_to(15))?;

        self.machines.iter_mut().for_each(Machine::heal);
        self.advance(up_to(20))
    }

    fn add_fault(&mut self, victim: usize) {
        let machine = &mut self.machines[if one_in(4) { pick(NODES) } else { victim }];
        match pick(10) {
            0 => machine.crash_agent(up_to(10)),
            1 => machine.stop_agent(up_to(40)),
            2 => machine.hang_agent(up_to(30)),
            3 => machine.cut_power(up_to(20)),
            4 => machine.pause(up_to(40), one_in(2)),
            5 => self.cluster.elect(up_to(2)),
            6 => self.cluster.elect(up_to(30)),
            7 => self.cluster.freeze_cache(up_to(40)),
            _ => self.cluster.toggle_exemption(),
        }
    }

    fn advance(&mut self, time: Duration) -> Result<()> {
        for _ in 0..time.as_millis() / TICK.as_millis() {
            self.cluster.tick(self.report);
            for machine in &mut self.machines {
                machine.tick(&mut self.cluster, self.report);
                machine.check(&self.cluster, self.report)?;
            }
        }
        Ok(())
    }
}

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn up_to(seconds: u64) -> Duration {
    Duration::from_millis(rng::below(seconds * 1000))
}

fn pick(count: usize) -> usize {
    rng::below(count as u64) as usize
}

fn one_in(count: usize) -> bool {
    pick(count) == 0
}

/// How far a clock advances in a tick: exact, or off by the most that the protocol allows.
fn drifting_tick() -> Duration {
    TICK * [98_u32, 100, 102][pick(3)] / 100
}

/// Takes a tick off a timer. Returns whether it was running.
fn count_down(timer: &mut Duration) -> bool {
    let was_running = !timer.is_zero();
    *timer = timer.saturating_sub(TICK);
    was_running
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    /// The same for both tests, so that a violation in the second is due to its bug.
    const SEEDS: u64 = 334;

    #[test]
    fn released_pods_never_run_in_a_thousand_partitions() -> Result<()> {
        let report = run(&Args { seeds: SEEDS, seed: 1, plant: None })?;
        assert!(report.fences > 100 && report.kills > 100 && report.resets > 100, "{report}");
        Ok(())
    }

    #[test]
    fn every_planted_bug_is_found() {
        for bug in Bug::value_variants() {
            let found = run(&Args { seeds: SEEDS, seed: 1, plant: Some(*bug) });
            assert!(found.is_err(), "{bug:?}: {found:?}");
        }
    }
}
