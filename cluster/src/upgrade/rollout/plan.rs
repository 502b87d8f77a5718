//! Decides whether a rollout may begin, and whose turn it is. Pure.
//!
//! Invariants: no machine installs before all have checked the package. A server gets its turn only while all servers
//! are caught up, and each has reported for this rollout that it is not installing.

use std::collections::BTreeSet;
use std::time::Duration;

use pintle_api::status::Status;
use pintle_apiserver::skew;
use pintle_common::output::summarize;

use super::limits;
use super::wire::{Build, LeftOut, Order, Progress, Report, Request, Rollout, Stage, State, is_same_version};
use crate::errors::conflict;

/// The version of the releases that cannot take part.
const MANUAL_VERSION: &str = "0.1.0";
pub const BY_HAND: &str = "install the package there by hand";

#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The confirmed format.
    pub format: u32,
    pub servers: Vec<Server>,
    pub nodes: Vec<Node>,
    /// What `pintle status` reports about the servers.
    pub problems: Vec<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Server {
    pub machine: String,
    /// Empty for a release that publishes none.
    pub version: String,
    pub is_leader: bool,
    pub is_voter: bool,
    pub is_witness: bool,
    pub responds: bool,
    /// Whether it follows the leader, and has applied what was committed before it was asked.
    pub is_caught_up: bool,
    pub report: Option<Report>,
}

#[derive(Clone, Debug, Default)]
pub struct Node {
    pub name: String,
    pub machine: String,
    /// `None` without an agent of pintle.
    pub version: Option<String>,
    /// `None` while its agent does not report.
    pub is_ready: Option<bool>,
    /// The value of [`super::wire::TRIGGER`].
    pub trigger: String,
    pub report: Option<Report>,
}

/// A machine's place in a rollout.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Standing {
    Unreported,
    Busy(String),
    Prepared,
    FollowsServer,
    Done,
    Failed(String),
    Unable(String),
    OptedOut,
}

impl Standing {
    fn reported(report: Option<&Report>, rollout: &Rollout) -> Self {
        let Some(report) = report.filter(|report| report.rollout == rollout.id) else { return Self::Unreported };
        match report.state.clone() {
            State::Busy(activity) => Self::Busy(activity),
            State::Prepared => Self::Prepared,
            State::Current | State::Installed => Self::Done,
            State::Failed(reason) => Self::Failed(reason),
            State::Unable(reason) => Self::Unable(reason),
            State::OptedOut => Self::OptedOut,
            State::FollowsServer => Self::FollowsServer,
        }
    }

    fn is_awaited(&self) -> bool {
        matches!(self, Self::Unreported | Self::Busy(_))
    }
}

impl Server {
    fn standing(&self, rollout: &Rollout) -> Standing {
        Standing::reported(self.report.as_ref(), rollout)
    }
}

impl Node {
    fn standing(&self, rollout: &Rollout) -> Standing {
        let reported = Standing::reported(self.report.as_ref(), rollout);
        // A node restarts in its turn, and only its report tells how that has ended.
        if rollout.turn.contains(&self.machine) {
            return reported;
        }

        let unable = |reason: &str| Standing::Unable(reason.to_owned());
        let Some(version) = &self.version else {
            return unable("it has no agent of pintle; if it runs pintle-node-network, install the package by hand");
        };
        if version == MANUAL_VERSION {
            return Standing::Unable(format!("it runs a release without this command; {BY_HAND} once"));
        }

        let runs_build = is_same_version(version, &rollout.build.version);
        let is_silent = self.is_ready.is_none() || rollout.silent.contains(&self.machine);
        // A node that went down on trial shows the new version, and goes back when it boots.
        let is_unfinished =
            |report: &Report| matches!(report.state, State::Prepared | State::Busy(_) | State::Failed(_));
        let may_go_back = self.report.as_ref().is_some_and(is_unfinished);
        match reported {
            Standing::FollowsServer if runs_build => Standing::Done,
            Standing::Unreported if is_silent && runs_build && !may_go_back => Standing::Done,
            // It was left out for its silence, and has come back.
            Standing::Prepared if self.is_ready == Some(true) => Standing::Prepared,
            Standing::Unreported | Standing::Busy(_) | Standing::Prepared if is_silent => {
                Standing::Unable(format!("its agent does not respond; repeat this command when it does, or {BY_HAND}"))
            }
            Standing::Prepared if self.is_ready == Some(false) && !rollout.options.force => {
                unable("it is not Ready; repair it, or add --force if its build is the cause")
            }
            reported => reported,
        }
    }

    fn is_triggered(&self, rollout: &Rollout) -> bool {
        self.trigger.starts_with(&rollout.id)
    }
}

impl Cluster {
    fn standings<'a>(&'a self, rollout: &Rollout) -> Vec<(&'a str, Standing)> {
        let servers = self.servers.iter().map(|server| (server.machine.as_str(), server.standing(rollout)));
        let nodes = self.nodes.iter().map(|node| (node.machine.as_str(), node.standing(rollout)));
        servers.chain(nodes).collect()
    }
}

/// What a request for a rollout leads to.
#[derive(Debug, PartialEq, Eq)]
pub enum Begin {
    /// The running rollout is the requested one.
    Join,
    /// A new rollout replaces the last one. Machines forget that one's failures.
    Start,
}

/// `now` is in Unix seconds.
pub fn begin(request: &Request, last: Option<&Rollout>, cluster: &Cluster, now: i64) -> Result<Begin, Status> {
    check_bounds(request)?;

    if let Some(running) = last.filter(|last| last.is_active()) {
        if running.build == request.build && running.options == request.options {
            return Ok(Begin::Join);
        }
        if is_driven(running, now) {
            return Err(conflict(format!(
                "{} is applying {} with another package or other flags; wait for that command, or stop it and repeat \
                 this one after {} s",
                running.user,
                running.build.version,
                limits::ABANDONED_SECONDS
            )));
        }
    }

    if let Some(server) = cluster.servers.iter().find(|server| !server.responds) {
        let machine = &server.machine;
        return Err(conflict(format!("{machine} does not respond; start or remove it first. See: pintle status")));
    }
    match incompatibility(&request.build, cluster) {
        Some(reason) => Err(conflict(reason)),
        None => Ok(Begin::Start),
    }
}

fn check_bounds(Request { build, options }: &Request) -> Result<(), Status> {
    let problem = if !(1..=limits::PARALLEL_NODES).contains(&options.parallel) {
        format!("--parallel must be from 1 to {}", limits::PARALLEL_NODES)
    } else if !(limits::SHORTEST_TIMEOUT..=limits::LONGEST_TIMEOUT).contains(&options.timeout()) {
        format!("--timeout must be from {:?} to {:?}", limits::SHORTEST_TIMEOUT, limits::LONGEST_TIMEOUT)
    } else if !(1..=limits::PACKAGE_BYTES).contains(&build.bytes) {
        format!("a package has from 1 to {} bytes", limits::PACKAGE_BYTES)
    } else if build.version.is_empty() {
        "the package has no version".to_owned()
    } else {
        return Ok(());
    };
    Err(Status::bad_request(problem))
}

fn is_driven(rollout: &Rollout, now: i64) -> bool {
    now.abs_diff(rollout.driven_at) < limits::ABANDONED_SECONDS
}

/// Why `build` cannot run beside the machines of `cluster`.
fn incompatibility(build: &Build, cluster: &Cluster) -> Option<String> {
    let version = &build.version;
    if build.format < cluster.format {
        return Some(format!(
            "the cluster's last upgrade is confirmed, so {version} cannot read its data; only a restore leads back"
        ));
    }

    let is_manual = |server: &&Server| server.version.is_empty() || server.version == MANUAL_VERSION;
    let manual: Vec<String> = cluster.servers.iter().filter(is_manual).map(|server| server.machine.clone()).collect();
    if !manual.is_empty() {
        return Some(format!(
            "these run a release without this command: {}; {BY_HAND} once, on one server at a time",
            manual.join(", ")
        ));
    }

    if let Some(server) = cluster.servers.iter().find(|server| !skew::servers_agree(&server.version, version)) {
        return Some(format!(
            "{} runs {}, and the package has {version}; go one minor version at a time",
            server.machine, server.version
        ));
    }
    cluster.nodes.iter().find_map(|node| {
        let conflict = skew::agent_conflict(node.version.as_deref()?, version)?;
        Some(format!("the servers would refuse {}: {conflict}", node.machine))
    })
}

/// The order of `machine`, if `rollout` has one for it.
pub fn order(rollout: &Rollout, machine: &str) -> Option<Order> {
    rollout.is_active().then(|| Order {
        rollout: rollout.id.clone(),
        build: rollout.build.clone(),
        options: rollout.options.clone(),
        may_install: rollout.turn.contains(machine),
    })
}

/// Why no server may restart now. With fewer than three voters, no state of the others helps.
pub fn quorum_risk(servers: &[Server]) -> Option<String> {
    if let Some(server) = servers.iter().find(|server| !server.responds) {
        return Some(format!("{} does not respond", server.machine));
    }
    if !servers.iter().any(|server| server.is_leader) {
        return Some("the servers have no leader".to_owned());
    }
    if let Some(server) = servers.iter().find(|server| !server.is_voter) {
        return Some(format!("{} is still joining", server.machine));
    }
    let behind = servers.iter().find(|server| !server.is_caught_up)?;
    Some(format!("{} has not caught up with the leader", behind.machine))
}

/// The result of [`step`].
#[derive(Debug)]
pub struct Step {
    pub rollout: Rollout,
    pub waiting_for: String,
}

enum Decision {
    Wait(String),
    Stop(String),
    /// Leave out these nodes.
    Skip(Vec<String>),
    Turn(BTreeSet<String>),
    Finish,
}

/// Advances `rollout`. `stalled` is the time for which its [`mark`] has not changed.
pub fn step(rollout: &Rollout, cluster: &Cluster, stalled: Duration) -> Step {
    let mut next = rollout.clone();
    let mut waiting_for = String::new();
    if !rollout.is_active() {
        return Step { rollout: next, waiting_for };
    }

    let standings = cluster.standings(rollout);
    let is_unfinished = |standing: &Standing| standing.is_awaited() || *standing == Standing::Prepared;
    next.turn.retain(|turn| standings.iter().any(|(machine, standing)| machine == turn && is_unfinished(standing)));

    match decide(&next, cluster, stalled) {
        Decision::Wait(reason) => waiting_for = reason,
        Decision::Stop(reason) if rollout.stage == Stage::Preparing => next.stage = Stage::Refused(reason),
        Decision::Stop(reason) => next.stage = Stage::Stopped(reason),
        Decision::Skip(nodes) => next.silent.extend(nodes),
        Decision::Turn(machines) => {
            next.stage = Stage::Installing;
            next.turn = machines;
        }
        Decision::Finish => next.stage = Stage::Finished,
    }
    Step { rollout: next, waiting_for }
}

fn decide(rollout: &Rollout, cluster: &Cluster, stalled: Duration) -> Decision {
    let standings = cluster.standings(rollout);
    for (machine, standing) in &standings {
        if let Standing::Failed(reason) = standing {
            return Decision::Stop(format!("{machine}: {reason}"));
        }
    }

    if !rollout.turn.is_empty() {
        let installing = describe(standings.iter().filter(|(machine, _)| rollout.turn.contains(*machine)));
        // A machine has the timeout to become ready, and again to go back.
        if stalled > rollout.options.timeout() * 2 + limits::RESPONSE_TIMEOUT {
            return Decision::Stop(format!("no result from {installing}; see `journalctl -u 'pintle-*'` there"));
        }
        return Decision::Wait(installing);
    }

    if standings.iter().any(|(_, standing)| standing.is_awaited()) {
        return await_reports(rollout, cluster, stalled);
    }
    if let Some(reason) = incompatibility(&rollout.build, cluster) {
        return Decision::Stop(reason);
    }

    let turn = next_turn(rollout, cluster);
    let is_servers_turn = cluster.servers.iter().any(|server| turn.contains(&server.machine));
    if let Some(reason) = refusal(rollout, cluster, &turn, is_servers_turn) {
        return Decision::Stop(reason);
    }

    let is_needless = turn.is_empty() && rollout.stage == Stage::Preparing;
    match health_problem(rollout, cluster, is_servers_turn) {
        Some(_) if is_needless => Decision::Finish,
        Some(problem) if stalled > limits::RESPONSE_TIMEOUT => Decision::Stop(problem),
        Some(problem) => Decision::Wait(format!("a healthy cluster: {problem}")),
        None if turn.is_empty() => Decision::Finish,
        None => Decision::Turn(turn),
    }
}

fn await_reports(rollout: &Rollout, cluster: &Cluster, stalled: Duration) -> Decision {
    let servers = cluster.servers.iter().map(|server| (server.machine.as_str(), server.standing(rollout)));
    let servers: Vec<_> = servers.filter(|(_, standing)| standing.is_awaited()).collect();
    let nodes = cluster.nodes.iter().filter(|node| node.is_triggered(rollout));
    let nodes = nodes.map(|node| (node.machine.as_str(), node.standing(rollout)));
    let nodes: Vec<_> = nodes.filter(|(_, standing)| standing.is_awaited()).collect();

    let awaited = describe(servers.iter().chain(&nodes));
    let is_any_busy = servers.iter().chain(&nodes).any(|(_, standing)| *standing != Standing::Unreported);
    let timeout = if is_any_busy { rollout.options.timeout() } else { limits::RESPONSE_TIMEOUT };
    if stalled <= timeout {
        Decision::Wait(awaited)
    } else if servers.is_empty() && !nodes.is_empty() && rollout.options.partial {
        Decision::Skip(nodes.iter().map(|(machine, _)| (*machine).to_owned()).collect())
    } else {
        Decision::Stop(format!("still waiting for {awaited}; see `journalctl -u 'pintle-*'` there, or {BY_HAND}"))
    }
}

/// A follower with an API goes first, because it tries most of the build. The leader goes last, so that leadership
/// moves once.
fn next_turn(rollout: &Rollout, cluster: &Cluster) -> BTreeSet<String> {
    let servers = cluster.servers.iter().filter(|server| server.standing(rollout) == Standing::Prepared);
    if let Some(server) = servers.min_by_key(|server| (server.is_leader, server.is_witness, &server.machine)) {
        return BTreeSet::from([server.machine.clone()]);
    }

    let mut nodes: Vec<&Node> =
        cluster.nodes.iter().filter(|node| node.standing(rollout) == Standing::Prepared).collect();
    // With --force, a node that is broken for another reason would keep all later ones from their turn.
    nodes.sort_by_key(|node| node.is_ready != Some(true));
    nodes.into_iter().take(rollout.options.parallel).map(|node| node.machine.clone()).collect()
}

/// Why the operator must decide before `turn` begins.
fn refusal(rollout: &Rollout, cluster: &Cluster, turn: &BTreeSet<String>, is_servers_turn: bool) -> Option<String> {
    let voters = cluster.servers.iter().filter(|server| server.is_voter).count();
    let standings = cluster.standings(rollout);
    let is_any_unable = standings.iter().any(|(_, standing)| matches!(standing, Standing::Unable(_)));
    let is_any_done = standings.iter().any(|(_, standing)| *standing == Standing::Done);

    if rollout.stage == Stage::Preparing {
        if turn.is_empty() && !is_any_done {
            return Some("no machine can take this package".to_owned());
        }
        // Its server's trial would fail, so it cannot be left out either.
        let fails_its_server =
            |node: &&Node| node.standing(rollout) == Standing::FollowsServer && node.is_ready == Some(false);
        if let Some(node) =
            cluster.nodes.iter().find(fails_its_server).filter(|_| is_servers_turn && !rollout.options.force)
        {
            return Some(format!(
                "{} is not Ready, and restarts with the server on its machine; repair it or stop pintle-agent there, or \
                 add --force if its build is the cause",
                node.machine
            ));
        }
        if is_any_unable && !rollout.options.partial {
            return Some("some machines cannot take this package; add --partial to leave them out".to_owned());
        }
    }
    let with_api = cluster.servers.iter().filter(|server| server.is_voter && !server.is_witness).count();
    if is_servers_turn && (voters < 3 || with_api < 2) && !rollout.options.allow_downtime {
        let text = "with fewer than three voting servers, or only one with an API, the API is down while one restarts; \
                    add --allow-downtime";
        return Some(text.to_owned());
    }
    None
}

fn health_problem(rollout: &Rollout, cluster: &Cluster, is_servers_turn: bool) -> Option<String> {
    let Rollout { options, .. } = rollout;
    if let Some(risk) = quorum_risk(&cluster.servers)
        && (is_servers_turn || !options.force)
    {
        return Some(format!("{risk}; see `pintle status`"));
    }

    for (machine, standing) in cluster.standings(rollout) {
        if let Standing::Unable(reason) = standing
            && !options.partial
        {
            return Some(format!("{machine}: {reason}"));
        }
    }
    if options.force {
        return None;
    }

    // A node that was down from the start has no report, and says nothing about the build.
    let has_installed = |node: &&Node| Standing::reported(node.report.as_ref(), rollout) == Standing::Done;
    if let Some(node) = cluster.nodes.iter().filter(has_installed).find(|node| node.is_ready != Some(true)) {
        return Some(format!("{} is not Ready with the new build; --force goes on despite that", node.machine));
    }
    cluster.problems.first().map(|problem| format!("{problem}; --force goes on despite that"))
}

fn describe<'a>(machines: impl Iterator<Item = &'a (&'a str, Standing)>) -> String {
    let describe_one = |(machine, standing): &(&str, Standing)| match standing {
        Standing::Busy(activity) => format!("{machine} ({activity})"),
        _ => (*machine).to_owned(),
    };
    summarize(&machines.map(describe_one).collect::<Vec<_>>())
}

/// The Nodes whose agents must ask for their order now, each with its new [`super::wire::TRIGGER`].
pub fn triggers<'a>(rollout: &Rollout, cluster: &'a Cluster) -> Vec<(&'a Node, String)> {
    if !rollout.is_active() {
        return Vec::new();
    }

    let install = format!("{}-install", rollout.id);
    let due = cluster.nodes.iter().filter(|node| rollout.turn.contains(&node.machine) && node.trigger != install);
    let mut triggers: Vec<_> = due.map(|node| (node, install.clone())).collect();

    let awaited = cluster.nodes.iter().filter(|node| node.standing(rollout).is_awaited());
    let (fetching, idle): (Vec<_>, Vec<_>) = awaited.partition(|node| node.is_triggered(rollout));
    let idle = idle.into_iter().filter(|node| !rollout.turn.contains(&node.machine));
    let free = limits::PARALLEL_DOWNLOADS.saturating_sub(fetching.len());
    triggers.extend(idle.take(free).map(|node| (node, rollout.id.clone())));
    triggers
}

/// A value that changes when the rollout advances. A machine that flaps does not change it, or no timeout would expire.
pub fn mark(rollout: &Rollout, cluster: &Cluster) -> String {
    let servers = cluster.servers.iter().map(|server| server.report.as_ref());
    let reports = servers.chain(cluster.nodes.iter().map(|node| node.report.as_ref()));
    let standings: Vec<Standing> = reports.map(|report| Standing::reported(report, rollout)).collect();

    let settled = standings.iter().filter(|standing| !standing.is_awaited()).count();
    let done = standings.iter().filter(|standing| **standing == Standing::Done).count();
    format!("{settled} {done} {} {:?}", rollout.silent.len(), rollout.turn.first())
}

pub fn progress(Step { rollout, waiting_for }: Step, cluster: &Cluster) -> Progress {
    let mut progress = Progress { mark: mark(&rollout, cluster), waiting_for, ..Progress::default() };
    for (machine, standing) in cluster.standings(&rollout) {
        progress.machines += 1;
        progress.checked += usize::from(!standing.is_awaited());

        let has_opted_out = standing == Standing::OptedOut;
        let reason = match standing {
            Standing::Done => {
                progress.done.push(machine.to_owned());
                continue;
            }
            Standing::Unable(reason) => reason,
            Standing::OptedOut => format!("it has opted out; {BY_HAND}"),
            Standing::FollowsServer if rollout.stage == Stage::Finished => {
                "it shares its binary with a server; upgrade that one, and restart pintle-agent".to_owned()
            }
            _ => continue,
        };
        progress.left_out.push(LeftOut { machine: machine.to_owned(), reason, has_opted_out });
    }
    Progress { stage: rollout.stage, ..progress }
}

/// The line of `pintle status` about a rollout that runs or has stopped. `versions` are those of all machines.
pub fn notice(rollout: &Rollout, versions: &[String], now: i64) -> Option<String> {
    let version = &rollout.build.version;
    let done = versions.iter().filter(|other| is_same_version(other, version)).count();
    let count = format!("{done} of {} servers and nodes run it", versions.len());
    let is_mixed = versions.windows(2).any(|pair| !is_same_version(&pair[0], &pair[1]));
    let is_recent = now.abs_diff(rollout.driven_at) < limits::NOTICE_SECONDS;
    let next = "`pintle upgrade apply` continues it, or undoes it with the previous package";

    match &rollout.stage {
        Stage::Finished => None,
        Stage::Preparing | Stage::Installing if is_driven(rollout, now) => {
            Some(format!("{} is upgrading the cluster to {version}: {count}.", rollout.user))
        }
        // Also if the rest was done by hand, because it keeps a new format from being confirmed.
        Stage::Preparing | Stage::Installing => {
            Some(format!("The upgrade to {version} is paused, because its command has ended: {count}. {next}."))
        }
        _ if done == versions.len() => None,
        Stage::Refused(reason) if is_mixed => Some(format!("The upgrade to {version} was refused: {reason}. {count}.")),
        Stage::Stopped(reason) if is_mixed || is_recent => {
            Some(format!("The upgrade to {version} has stopped: {reason}. {count}. {next}."))
        }
        Stage::Refused(_) | Stage::Stopped(_) => None,
    }
}
