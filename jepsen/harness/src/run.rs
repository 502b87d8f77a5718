//! A whole run: starts members and clients, injects faults, and finally checks that everything has recovered.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio_util::sync::CancellationToken;

use crate::check::Verdict;
use crate::clocks;
#[doc(hidden)]
pub use crate::compat::run::*;
use crate::conditions::Conditions;
use crate::evaluation::{Expectations, seconds};
use crate::faults::{Fault, JUMP, Made, Schedule, Setup, Stage, UPGRADE, is_group};
use crate::findings::Findings;
use crate::guard::Guard;
use crate::history::{CURRENT_FORMAT, Event, FaultState, Note, Opening, Outcome, Request, Writer};
use crate::load;
use crate::login::Login;
use crate::nodes::{Capabilities, Elsewhere, Layout, Nodes, Program};
use crate::objects::{Access, Objects, check_recovery};
use crate::operator::survive_each_loss;
use crate::port::Port;
use crate::progress;
use crate::recorder::Recorder;
use crate::session::{Load, Session, WHOLE};
use crate::summary::{INTERRUPTED, MORE_TIME, Summary};
use crate::whole::workloads::{ROLLOUT_INTERVAL, Workloads};
use crate::whole::{Shape, WholeCluster};
use crate::wire::Client;

/// Fault-free time before the first fault and after each.
const CALM: Duration = Duration::from_secs(2);

/// The system under test.
#[derive(Clone, Debug)]
pub enum System {
    /// Started for the run, each on a host and a disk of its own if that is possible.
    Here {
        program: Program,
        hosts: bool,
        disks: bool,
    },
    Elsewhere(Elsewhere),
}

impl System {
    /// The name of its output files.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Here { program, .. } => program.name,
            Self::Elsewhere(_) => "store",
        }
    }

    /// The kinds of faults that a cluster of `members` members supports.
    pub fn able(&self, members: usize) -> Capabilities {
        match self {
            Self::Here { program, hosts, disks } => {
                let clocks = program.name == "pintle" && clocks::are_possible();
                Capabilities { members, ends: true, signals: true, own: true, hosts: *hosts, disks: *disks, clocks }
            }
            Self::Elsewhere(elsewhere) => Nodes::elsewhere(elsewhere, None).able,
        }
    }
}

/// Internal. The parameters of a run.
#[doc(hidden)]
#[derive(Clone)]
pub struct RunConfig {
    pub system: System,
    pub members: usize,
    /// Milliseconds, as etcd's flags have them.
    pub heartbeat: u64,
    pub election: u64,
    /// How long to inject faults.
    pub time: Duration,
    /// Injects this number of faults, instead of as many as fit into `time`.
    pub fault_count: Option<usize>,
    /// Requests per second, over all clients.
    pub rate: u32,
    pub value_bytes: usize,
    pub seed: u64,
    /// Names of the faults; empty means all that are possible.
    pub faults: Vec<String>,
    /// The command that repeats the run.
    pub command: String,
    /// The user's own client command, which runs alongside.
    pub own: Vec<String>,
    /// The user that clients of an external store authenticate as.
    pub login: Option<Login>,
    /// Starts a whole cluster with this many nodes, whose servers are the members. Needs root.
    pub nodes: Option<usize>,
    /// The members start with this earlier binary, and the first fault is their upgrade.
    pub previous: Option<PathBuf>,
    /// Leaves out the faults that only pintle's members support, so that etcd can get the same ones.
    pub is_comparison: bool,
    /// The limits that the run must meet. Its histories record them for later reports.
    pub expect: Expectations,
    /// They hold for the whole run, on members that it starts.
    pub conditions: Conditions,
}

impl RunConfig {
    /// Makes a run with the seed of `earlier` inject the same faults, however long they take.
    pub fn repeat_faults_of(&mut self, earlier: &Ran) {
        self.fault_count = Some(earlier.summary.attempted().count());
    }

    /// The order of the run's faults.
    ///
    /// # Errors
    /// If a named fault does not exist, or is not possible.
    pub fn schedule(&self) -> Result<Schedule> {
        let is_pintle = matches!(&self.system, System::Here { program, .. } if program.name == "pintle");
        let is_whole = self.nodes.is_some();
        let upgrades = self.previous.is_some();
        anyhow::ensure!(is_pintle || !is_whole && !upgrades, "nodes and upgrades need pintle's own members");
        self.conditions.check_permissions()?;

        let setup = Setup { is_pintle: is_pintle && !self.is_comparison, is_whole, upgrades };
        Schedule::with(self.seed, self.system.able(self.members), setup, &self.faults)
    }
}

#[derive(Default)]
pub struct Ran {
    pub opening: Opening,
    pub verdict: Verdict,
    pub summary: Summary,
    /// Descriptions of what did not recover after the faults.
    pub unhealed: Vec<String>,
}

/// The members of a run, before they are started.
struct Placed {
    nodes: Nodes,
    /// After the members, so that its servers are stopped before it is removed.
    cluster: Option<WholeCluster>,
    api: Option<Access>,
    /// Name and version.
    system: String,
}

struct Run {
    nodes: Nodes,
    cluster: Option<WholeCluster>,
    is_pintle: bool,
    upgrade_to: Option<PathBuf>,
    random: SmallRng,
    session: Session<Client>,
    /// The Kubernetes API on top, if it is tested, too.
    objects: Option<Objects>,
    /// Failures that the injected faults do not explain.
    troubles: Vec<String>,
    stop: CancellationToken,
}

/// Internal. Executes a run. It writes the store's history to `history`, and that of the Kubernetes API, if any, beside
/// it. Ends early but cleanly if `stop` is cancelled.
///
/// # Errors
/// If the harness itself fails: no ports, no binary, a full disk.
#[doc(hidden)]
pub async fn execute(
    config: &RunConfig,
    history: &Path,
    guard: &Guard,
    stop: CancellationToken,
) -> Result<Vec<(Ran, PathBuf)>> {
    let schedule = config.schedule()?;
    let links = Group::new("links");
    let clocks = schedule.faults().iter().any(|fault| fault.name == JUMP);
    let mut placed = place(config, clocks, guard, &links).await?;
    if !config.conditions.is_none() {
        placed.nodes.impose(config.conditions, &links)?;
        placed.system.push_str(&format!(" with {}", config.conditions));
    }
    let Placed { nodes, cluster, api, system } = placed;
    let prefix = match nodes.able.own {
        true => "/pintle-jepsen/".to_owned(),
        false => format!("/pintle-jepsen/{:08x}/", rng::below(u64::from(u32::MAX))),
    };
    let opening = Opening {
        format: CURRENT_FORMAT,
        begun: jiff::Timestamp::now().to_string(),
        system,
        members: (0..nodes.count()).map(|member| format!("m{member}")).collect(),
        seed: config.seed,
        prefix: prefix.clone(),
        command: config.command.clone(),
        promised: config.faults.iter().filter(|name| !is_group(name)).cloned().collect(),
        objects: false,
    };
    let connections = Group::new("connections");
    let objects = api.map(|api| Objects::new(api.connect(&connections)?, nodes.clients()?, &opening, history));
    let objects = objects.transpose()?;
    let session = Session::new(nodes.clients()?, Recorder::new(Writer::create(history, &opening)?), prefix);
    let mut run = Run {
        is_pintle: config.system.name() == "pintle",
        upgrade_to: match &config.system {
            System::Here { program, .. } if config.previous.is_some() => Some(program.path.clone()),
            _ => None,
        },
        random: SmallRng::seed_from_u64(config.seed.rotate_left(17)),
        troubles: Vec::new(),
        nodes,
        cluster,
        session,
        objects,
        stop,
    };
    run.recorders().for_each(|recorder| recorder.note(Note::Expect(config.expect.to_string())));

    let [load, watches] = ["load", "watches"].map(Group::new);
    let worked = run.work(config, schedule, history, [&load, &watches]).await;
    // Stop the clients after an error too: nothing may write while the keys are removed.
    let mut stopped = Ok(());
    for group in [&load, &watches] {
        stopped = stopped.and(group.stop(load::REQUEST_TIMEOUT * 2).await.context("requests do not end"));
    }
    if !run.nodes.able.own {
        run.remove_keys().await;
    }
    if let Some(objects) = &mut run.objects {
        objects.remove().await;
    }
    let ended = run.end_members(config.system.name(), history).await;
    // Logs are kept, whatever went wrong.
    stopped?;
    let mut unhealed = worked?;
    unhealed.extend(ended?);
    let Run { session: Session { recorder, .. }, nodes, cluster, objects, .. } = run;
    drop((nodes, cluster));
    links.stop(load::REQUEST_TIMEOUT).await.context("links do not end")?;
    let ran = recorder.finish_with(Findings { violations: unhealed, ..Findings::default() })?;
    let mut runs = vec![(ran, history.to_owned())];
    if let Some(objects) = objects {
        runs.push(objects.finish()?);
    }
    connections.stop(load::REQUEST_TIMEOUT).await.context("connections do not end")?;
    Ok(runs)
}

async fn place(config: &RunConfig, clocks: bool, guard: &Guard, links: &Group) -> Result<Placed> {
    let (program, hosts, disks) = match &config.system {
        System::Here { program, hosts, disks } => (program, hosts.then_some(config.seed), *disks),
        System::Elsewhere(elsewhere) => {
            let nodes = Nodes::elsewhere(elsewhere, Some(guard)).with_login(config.login.as_ref());
            let system = format!("store at {}", elsewhere.endpoints.join(", "));
            return Ok(Placed { nodes, cluster: None, api: elsewhere.api.clone(), system });
        }
    };
    let (dir, system) = (std::path::absolute(guard.dir().join(config.system.name()))?, program.version()?);
    let timing = (config.heartbeat, config.election);
    let layout = Layout { members: config.members, timing, dir: &dir, hosts, disks, clocks };
    let first = config.previous.clone().map_or_else(|| program.clone(), Program::pintle);
    let Some(nodes) = config.nodes else {
        return Ok(Placed {
            nodes: Nodes::place(&first, &layout, guard, links).await?,
            cluster: None,
            api: None,
            system,
        });
    };
    println!("starting the cluster and its workloads");
    let shape =
        Shape { pintle: &program.path, first: &first.path, nodes, layout: &layout, conditions: config.conditions };
    let (cluster, nodes, api) = WholeCluster::up(&shape, guard, links).await?;
    Ok(Placed { nodes, cluster: Some(cluster), api: Some(api), system })
}

impl Run {
    /// Runs the workload and the faults. Returns what did not recover.
    async fn work(
        &mut self,
        config: &RunConfig,
        schedule: Schedule,
        history: &Path,
        [load, watches]: [&Group; 2],
    ) -> Result<Vec<String>> {
        if let Some(failure) = self.begin().await? {
            return Ok(vec![failure]);
        }
        // Servers compact their store themselves.
        let compacts = self.nodes.able.own && self.cluster.is_none();
        let what = Load { rate: config.rate, value_bytes: config.value_bytes, seed: config.seed, compacts };
        let workloads = match (&self.cluster, &self.objects) {
            (Some(cluster), Some(objects)) => {
                Some(Workloads::begin(objects.servers(), cluster.home(), config.seed, load, watches).await?)
            }
            _ => None,
        };
        self.session.begin(&what, load, watches).await?;
        if let Some(objects) = &mut self.objects {
            match workloads {
                Some(_) => objects.roll_every(ROLLOUT_INTERVAL, load, watches).await?,
                None => objects.roll(load, watches).await?,
            }
            objects.begin(&what, load, watches).await?;
        }
        load::command(&config.own, &self.nodes.addresses(), &self.session.recorder, load);
        let mut number = self.faults(config, schedule).await?;
        load.stop(load::REQUEST_TIMEOUT * 2).await.context("requests do not end")?;
        let mut unhealed = std::mem::take(&mut self.troubles);
        unhealed.extend(check_recovery(&self.session, self.objects.as_mut()).await);
        if let Some((workloads, objects)) = workloads.zip(self.objects.as_mut()) {
            let report = workloads.finish(history).await?;
            println!("workloads: checked {}", report.checked);
            objects.add_workloads(report.checked, report.violations);
            if let Some(doubt) = report.doubt {
                self.record_omission(&mut number, FaultState::Failed, "the workload", &doubt);
            }
        }
        if let Err(error) = self.nodes.confirm_conditions() {
            self.record_omission(&mut number, FaultState::Failed, "a condition", &error.to_string());
        }

        // Nothing is recorded from here on, so the last kills do not count against `--expect gap`.
        watches.stop(load::REQUEST_TIMEOUT * 2).await.context("watches do not end")?;
        if unhealed.is_empty() && !self.stop.is_cancelled() {
            unhealed.extend(self.check_resilience().await.err().map(|error| format!("{error:#}")));
        }
        Ok(unhealed)
    }

    /// Starts the members. Returns a violation if they run, but do not serve under the conditions.
    async fn begin(&mut self) -> Result<Option<String>> {
        for member in (0..self.nodes.count()).filter(|_| self.nodes.able.own).collect::<Vec<_>>() {
            self.nodes.start(member).await?;
        }

        let conditions = self.nodes.conditions();
        for member in 0..self.nodes.count() {
            let Err(error) = self.nodes.serves(member, WHOLE).await else { continue };
            if conditions.is_none() || self.nodes.has_ended(member)?.is_some() {
                return Err(error);
            }
            return Ok(Some(format!("{error:#}")));
        }
        if conditions.is_none() {
            return Ok(None);
        }
        Ok(progress::wait_for_all(&self.session.clients).await.err().map(|error| format!("{error:#}")))
    }

    /// Checks that the idle cluster keeps its leader under the conditions, and survives the loss of any one member.
    async fn check_resilience(&mut self) -> Result<()> {
        let clients = self.session.clients.clone();
        if !self.nodes.conditions().is_none() {
            progress::wait_for_stable_leader(&clients).await?;
        }

        if self.nodes.able.ends && clients.len() >= 3 {
            survive_each_loss(&mut self.stage(), &clients).await?;
            println!("          the cluster survives the loss of any one member");
        } else {
            println!("          the loss of each member is not tested: that needs 3 members that can be killed");
        }
        Ok(())
    }

    /// Waits, unless the run is to end.
    async fn pause(&self, time: Duration) {
        tokio::select! {
            () = clock::sleep(time) => (),
            () = self.stop.cancelled() => (),
        }
    }

    /// Injects the faults. Returns the number of the last one in the history.
    async fn faults(&mut self, config: &RunConfig, mut schedule: Schedule) -> Result<u32> {
        let begin = clock::now();
        let mut number = 0;
        for (fault, needs) in schedule.skipped() {
            self.record_omission(&mut number, FaultState::Skipped, fault.name, needs);
            println!("          {:<16} skipped, needs {needs}", fault.name);
        }
        println!("{:>8}  {:<16} {:<9} evidence", "start", "fault", "members");
        self.pause(CALM).await;
        // An upgrade and each fault that was requested by name run once, however long that takes.
        let required = config.faults.iter().filter(|name| *name != UPGRADE).count() + self.upgrade_to.iter().len();
        for injected in 0.. {
            let is_due = begin.elapsed() < config.time || injected < required;
            if !config.fault_count.map_or(is_due, |count| injected < count) || self.stop.is_cancelled() {
                break;
            }
            let Some((fault, lasts)) = schedule.next_fault() else { break };
            number += 1;
            let which: Vec<&Fault> = schedule.during().into_iter().chain([fault]).collect();
            if !self.one_fault(number, &which, lasts).await? {
                println!("          no further faults, because the members have not recovered");
                return Ok(number);
            }
        }
        if schedule.faults().is_empty() {
            self.pause(config.time).await;
        }
        if self.stop.is_cancelled() {
            self.record_omission(&mut number, FaultState::Failed, INTERRUPTED, "Ctrl-C");
        }
        let missed: Vec<&str> = schedule.not_reached().iter().map(|fault| fault.name).collect();
        missed.iter().for_each(|name| self.record_omission(&mut number, FaultState::Skipped, name, MORE_TIME));
        if !missed.is_empty() {
            println!("          not reached: {}", missed.join(", "));
        }
        Ok(number)
    }

    /// Records a fault that is not injected, under the next `number`.
    fn record_omission(&self, number: &mut u32, state: FaultState, kind: &str, reason: &str) {
        *number += 1;
        let (kind, evidence) = (kind.to_owned(), reason.to_owned());
        self.record(&Event::Fault { fault: *number, state, kind, members: Vec::new(), evidence, began: 0 });
    }

    fn stage(&mut self) -> Stage<'_> {
        let mut watched = vec![self.session.watched_keys("")];
        watched.extend(self.objects.as_ref().map(Objects::watched_keys));

        Stage {
            nodes: &mut self.nodes,
            clients: &self.session.clients,
            random: &mut self.random,
            cluster: self.cluster.as_mut(),
            upgrade_to: self.upgrade_to.as_deref(),
            watched,
            findings: &mut self.troubles,
        }
    }

    /// Injects and heals a fault. Returns whether everything has recovered.
    async fn one_fault(&mut self, fault: u32, which: &[&Fault], lasts: Duration) -> Result<bool> {
        let (began, known_troubles) = (self.session.recorder.now(), self.troubles.len());
        let name = which.iter().map(|fault| fault.name).collect::<Vec<_>>().join("+");
        let made = self.make(which).await;
        let (state, members, evidence) = match made {
            Ok(made) => (FaultState::Confirmed, made.members, made.evidence),
            Err(error) => (FaultState::Failed, Vec::new(), format!("{error:#}")),
        };
        let event = |state, evidence: &str| {
            let (kind, evidence) = (name.clone(), evidence.to_owned());
            Event::Fault { fault, state, kind, members: members.clone(), evidence, began }
        };
        self.record(&event(state, &evidence));
        if state == FaultState::Confirmed {
            self.pause(lasts).await;
            self.check_progress_during(which).await;
        }
        let has_recovered = self.stage().heal(which).await?;
        if state == FaultState::Confirmed {
            self.record(&event(FaultState::Healed, ""));
        }
        self.pause(CALM).await;
        let whom = members.iter().map(|member| format!("m{member}")).collect::<Vec<_>>().join(",");
        let word = if state == FaultState::Confirmed { "confirmed" } else { "FAILED" };
        println!(
            "{:>6.1} s  {name:<16} {whom:<9} {word}: {evidence}; no write for {}",
            Duration::from_micros(began).as_secs_f64(),
            self.recorders().map(|recorder| seconds(recorder.gap_of(fault))).collect::<Vec<_>>().join(", by the API "),
        );
        for recorder in self.recorders() {
            recorder.new_violations()?.iter().for_each(|text| println!("          VIOLATION, {text}"));
        }
        self.troubles[known_troubles..].iter().for_each(|text| println!("          VIOLATION, {text}"));
        Ok(has_recovered)
    }

    /// Waits for a commit while a fault lasts. A pair of faults may take the quorum away.
    async fn check_progress_during(&mut self, faults: &[&Fault]) {
        let [fault] = faults else { return };
        if !fault.leaves_quorum(self.nodes.count(), self.is_pintle) {
            return;
        }

        let committed = self.stop.run_until_cancelled(progress::wait_for_quorum(&self.session.clients)).await;
        if let Some(Err(error)) = committed {
            self.troubles.push(format!("with {}, {error:#}", fault.what));
        }
    }

    /// Injects faults in order, each while the earlier ones last.
    async fn make(&mut self, faults: &[&Fault]) -> Result<Made> {
        let (mut members, mut evidence) = (Vec::new(), Vec::new());
        for fault in faults {
            if !evidence.is_empty() {
                let delay = Duration::from_millis(self.random.random_range(0..1500));
                self.pause(delay).await;
            }
            let made = fault.inject(&mut self.stage()).await?;
            members.extend(made.members);
            evidence.push(made.evidence);
        }
        members.sort_unstable();
        members.dedup();
        Ok(Made { members, evidence: evidence.join(", then ") })
    }

    /// The recorders of all histories.
    fn recorders(&self) -> impl Iterator<Item = &Recorder> {
        std::iter::once(&self.session.recorder).chain(self.objects.as_ref().map(Objects::recorder))
    }

    fn record(&self, event: &Event) {
        self.recorders().for_each(|recorder| recorder.record(event.clone()));
    }

    /// Removes the run's keys from an external store.
    async fn remove_keys(&self) {
        let request = Request::Delete(self.session.all_keys());
        for client in &self.session.clients {
            if matches!(client.ask(&request, load::REQUEST_TIMEOUT).await, Outcome::Done { .. }) {
                return;
            }
        }
        println!("no member responds, keys below {} stay", self.session.prefix);
    }

    /// Stops the local members and saves their logs. Reports those that had exited by themselves.
    async fn end_members(&mut self, name: &str, history: &Path) -> Result<Vec<String>> {
        let mut ended = Vec::new();
        for member in (0..self.nodes.count()).filter(|_| self.nodes.able.own).collect::<Vec<_>>() {
            match self.nodes.has_ended(member)? {
                Some(status) => {
                    ended.push(format!("m{member} ended by itself ({status}): {}", self.nodes.last_words(member)));
                    self.nodes.forget(member);
                }
                None if self.nodes.is_down(member) => (),
                None => drop(self.nodes.end(member, Signal::SIGTERM, WHOLE).await?),
            }
            if let Some(log) = self.nodes.log(member) {
                let saved = history.with_file_name(format!("{name}-m{member}.log"));
                std::fs::copy(log, saved).context("keep a log")?;
            }
        }
        self.cluster.iter().try_for_each(|cluster| cluster.save_logs(history))?;
        Ok(ended)
    }
}
