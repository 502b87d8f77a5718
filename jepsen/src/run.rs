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
use crate::evaluation::seconds;
use crate::faults::{Fault, JUMP, Made, PAIRS, Schedule};
use crate::guard::Guard;
use crate::history::{Event, FORMAT, FaultState, Opening, Outcome, Request, Writer};
use crate::load;
use crate::login::Login;
use crate::nodes::{Capabilities, Elsewhere, Layout, Nodes, Program};
use crate::objects::Objects;
use crate::port::Port;
use crate::recorder::Recorder;
use crate::session::{Load, Session, WHOLE};
use crate::summary::{INTERRUPTED, MORE_TIME, Summary};
use crate::wire::Client;

/// Fault-free time before the first fault and after each.
const CALM: Duration = Duration::from_secs(2);
/// Time within which a restarted external member must open its port, and how often it is started again if it does not.
const OPENS: Duration = Duration::from_secs(8);
const STARTS: u32 = 4;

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

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub system: System,
    pub members: usize,
    /// Milliseconds, as etcd's flags have them.
    pub heartbeat: u64,
    pub election: u64,
    /// How long to inject faults.
    pub time: Duration,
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
}

/// Further parameters of a run.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Options {
    /// The user that clients of an external store authenticate as.
    pub login: Option<Login>,
    /// Injects this number of faults, instead of as many as fit into [`Plan::time`].
    fault_count: Option<usize>,
}

impl Options {
    /// Makes a run with the seed of `earlier` inject the same faults, however long they take.
    pub fn repeat_faults_of(&mut self, earlier: &Ran) {
        self.fault_count = Some(earlier.summary.attempted().count());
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

struct Run {
    nodes: Nodes,
    session: Session<Client>,
    /// The Kubernetes API on top, if it is tested, too.
    objects: Option<Objects>,
    /// Failures that the injected faults do not explain.
    troubles: Vec<String>,
    fault_count: Option<usize>,
    stop: CancellationToken,
}

/// Executes a run. It writes the store's history to `history`, and that of the Kubernetes API, if any, beside it. Ends
/// early but cleanly if `stop` is cancelled.
///
/// # Errors
/// If the harness itself fails: no ports, no binary, a full disk.
pub async fn run(plan: &Plan, history: &Path, guard: &Guard, stop: CancellationToken) -> Result<Vec<(Ran, PathBuf)>> {
    run_with(plan, &Options::default(), history, guard, stop).await
}

/// Like [`run`], with options.
///
/// # Errors
/// The same as for [`run`].
pub async fn run_with(
    plan: &Plan,
    options: &Options,
    history: &Path,
    guard: &Guard,
    stop: CancellationToken,
) -> Result<Vec<(Ran, PathBuf)>> {
    let schedule = Schedule::new(plan.seed, plan.system.able(plan.members), &plan.faults)?;
    let links = Group::new("links");
    let dir = guard.dir().join(plan.system.name());
    let mut prefix = "/pintle-jepsen/".to_owned();
    let (nodes, system) = match &plan.system {
        System::Here { program, hosts, disks } => {
            let timing = (plan.heartbeat, plan.election);
            let clocks = plan.faults.iter().any(|name| name == JUMP);
            let hosts = hosts.then_some(plan.seed);
            let layout = Layout { members: plan.members, timing, dir: &dir, hosts, disks: *disks, clocks };
            (Nodes::place(program, &layout, guard, &links).await?, program.version()?)
        }
        System::Elsewhere(elsewhere) => {
            prefix = format!("{prefix}{:08x}/", rng::below(u64::from(u32::MAX)));
            let nodes = Nodes::elsewhere(elsewhere, Some(guard)).with_login(options.login.as_ref());
            (nodes, format!("store at {}", elsewhere.endpoints.join(", ")))
        }
    };
    let opening = Opening {
        format: FORMAT,
        begun: jiff::Timestamp::now().to_string(),
        system,
        members: (0..nodes.count()).map(|member| format!("m{member}")).collect(),
        seed: plan.seed,
        prefix: prefix.clone(),
        command: plan.command.clone(),
        promised: plan.faults.iter().filter(|name| *name != PAIRS).cloned().collect(),
        objects: false,
    };
    let connections = Group::new("connections");
    let objects = match &plan.system {
        System::Elsewhere(Elsewhere { api: Some(api), .. }) => {
            Some(Objects::new(api.connect(&connections)?, nodes.clients()?, &opening, history)?)
        }
        _ => None,
    };
    let session = Session::new(nodes.clients()?, Recorder::new(Writer::create(history, &opening)?), prefix);
    let mut run = Run { nodes, session, objects, troubles: Vec::new(), fault_count: options.fault_count, stop };
    let [load, watches] = ["load", "watches"].map(Group::new);
    let worked = run.work(plan, schedule, &load, &watches).await;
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
    let ended = run.end_members(plan.system.name(), history).await;
    // Logs are kept, whatever went wrong.
    stopped?;
    let mut unhealed = worked?;
    unhealed.extend(ended?);
    let Run { session: Session { recorder, .. }, nodes, objects, .. } = run;
    drop(nodes);
    links.stop(load::REQUEST_TIMEOUT).await.context("links do not end")?;
    let (verdict, summary) = recorder.finish()?;
    let mut runs = vec![(Ran { opening, verdict, summary, unhealed }, history.to_owned())];
    if let Some(objects) = objects {
        runs.push(objects.finish()?);
    }
    connections.stop(load::REQUEST_TIMEOUT).await.context("connections do not end")?;
    Ok(runs)
}

impl Run {
    /// Runs the workload and the faults. Returns what did not recover.
    async fn work(&mut self, plan: &Plan, schedule: Schedule, load: &Group, watches: &Group) -> Result<Vec<String>> {
        self.begin().await?;
        let what =
            Load { rate: plan.rate, value_bytes: plan.value_bytes, seed: plan.seed, compacts: self.nodes.able.own };
        self.session.begin(&what, load, watches).await?;
        if let Some(objects) = &mut self.objects {
            objects.roll(load, watches).await?;
            objects.begin(&what, load, watches).await?;
        }
        load::command(&plan.own, &self.nodes.addresses(), &self.session.recorder, load);
        self.faults(plan, schedule).await?;
        load.stop(load::REQUEST_TIMEOUT * 2).await.context("requests do not end")?;
        let mut unhealed = std::mem::take(&mut self.troubles);
        unhealed.extend(self.session.look_whether_all_works().await);
        if let Some(objects) = &mut self.objects {
            objects.look_whether_all_works().await;
        }
        Ok(unhealed)
    }

    async fn begin(&mut self) -> Result<()> {
        for member in (0..self.nodes.count()).filter(|_| self.nodes.able.own).collect::<Vec<_>>() {
            self.nodes.start(member).await?;
        }
        for member in 0..self.nodes.count() {
            self.nodes.serves(member, WHOLE).await?;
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

    async fn faults(&mut self, plan: &Plan, mut schedule: Schedule) -> Result<()> {
        let mut random = SmallRng::seed_from_u64(plan.seed.rotate_left(17));
        let begin = clock::now();
        let mut number = 0;
        for (fault, needs) in schedule.skipped() {
            self.record_omission(&mut number, FaultState::Skipped, fault.name, needs);
            println!("          {:<16} skipped, needs {needs}", fault.name);
        }
        println!("{:>8}  {:<16} {:<9} evidence", "start", "fault", "members");
        self.pause(CALM).await;
        for injected in 0.. {
            // Each fault that was requested by name runs once, however long that takes.
            let is_due = begin.elapsed() < plan.time || injected < plan.faults.len();
            if !self.fault_count.map_or(is_due, |count| injected < count) || self.stop.is_cancelled() {
                break;
            }
            let Some((fault, lasts)) = schedule.next_fault() else { break };
            number += 1;
            let which: Vec<&Fault> = schedule.during().into_iter().chain([fault]).collect();
            self.one_fault(number, &which, lasts, &mut random).await?;
        }
        if schedule.faults().is_empty() {
            self.pause(plan.time).await;
        }
        if self.stop.is_cancelled() {
            self.record_omission(&mut number, FaultState::Failed, INTERRUPTED, "Ctrl-C");
        }
        let missed: Vec<&str> = schedule.not_reached().iter().map(|fault| fault.name).collect();
        missed.iter().for_each(|name| self.record_omission(&mut number, FaultState::Skipped, name, MORE_TIME));
        if !missed.is_empty() {
            println!("          not reached: {}", missed.join(", "));
        }
        Ok(())
    }

    /// Records a fault that is not injected, under the next `number`.
    fn record_omission(&self, number: &mut u32, state: FaultState, kind: &str, reason: &str) {
        *number += 1;
        let (kind, evidence) = (kind.to_owned(), reason.to_owned());
        self.record(&Event::Fault { fault: *number, state, kind, members: Vec::new(), evidence, began: 0 });
    }

    async fn one_fault(&mut self, fault: u32, which: &[&Fault], lasts: Duration, random: &mut SmallRng) -> Result<()> {
        let began = self.session.recorder.now();
        let name = which.iter().map(|fault| fault.name).collect::<Vec<_>>().join("+");
        let made = self.make(which, random).await;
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
        }
        heal(&mut self.nodes, which.iter().any(|fault| fault.may_end()), &mut self.troubles).await?;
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
        Ok(())
    }

    /// Injects faults in order, each while the earlier ones last.
    async fn make(&mut self, faults: &[&Fault], random: &mut SmallRng) -> Result<Made> {
        let (mut members, mut evidence) = (Vec::new(), Vec::new());
        for fault in faults {
            if !evidence.is_empty() {
                self.pause(Duration::from_millis(random.random_range(0..1500))).await;
            }
            let made = fault.make(&mut self.nodes, &self.session.clients, random).await?;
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
        Ok(ended)
    }
}

/// Heals every fault and waits until all members serve. Unexpected failures are added to `troubles`.
async fn heal(nodes: &mut Nodes, may_end: bool, troubles: &mut Vec<String>) -> Result<()> {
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
    for member in 0..nodes.count() {
        let mut served = nodes.serves(member, WHOLE).await;
        // It may have been about to end when its disk was well again.
        if may_end && nodes.has_ended(member)?.is_some() {
            nodes.forget(member);
            nodes.start(member).await?;
            served = nodes.serves(member, WHOLE).await;
        }
        troubles.extend(served.err().map(|error| format!("{error:#}")));
    }
    Ok(())
}

/// Repeats the start command until an external member opens its port. Its old process, which is invisible from here,
/// may have been silent but still alive, and have kept the new one from starting.
async fn start_until_open(nodes: &mut Nodes, member: usize) -> Result<()> {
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
