//! Three servers and three nodes, to which two administrators apply good and crashing builds, while commands and
//! installers are killed, machines lose power, and the leader changes.
//!
//! Commands and machines act on what they read some steps earlier, as they do over a network.

use std::time::Duration;

use super::machine::{self, Action, Local, Outcome, Trial, TrialAction};
use super::plan::{self, Begin, Cluster, Node, Server};
use super::wire::{Build, Options, Order, Report, Request, Rollout, Stage, State, node_machine, server_machine};
use crate::simulation::{for_each_seed, one_in, pick};

const SERVERS: usize = 3;
const MACHINES: usize = 6;
const OLD: &str = "0.2.0+1";
const NEW: &str = "0.2.0+2";
const CRASHING: &str = "0.2.0+3";

#[derive(Default)]
struct Machine {
    name: String,
    installed: String,
    /// The version of its server or agent; `None` while that is down.
    running: Option<String>,
    boot: u32,
    /// The order that its follower has read, and not acted on.
    order: Option<Order>,
    /// The trigger that its agent has seen, and whether it polls without a new one.
    seen_trigger: String,
    polls: bool,
    job: Option<Order>,
    outcome: Option<Outcome>,
    is_installer_running: bool,
    saved: String,
    trial: Option<Trial>,
    phase: Phase,
    report: Option<Report>,
    trigger: String,
}

/// What the process of a trial does next.
#[derive(Clone, Debug, Default, PartialEq)]
enum Phase {
    #[default]
    Start,
    Install,
    Restart,
    Judge,
    Revert(String),
    Record(Option<String>),
}

impl Machine {
    fn start_service(&mut self) {
        if self.running.is_none() && self.installed != CRASHING {
            self.running = Some(self.installed.clone());
            self.polls = true;
        }
    }

    fn stop_service(&mut self) {
        self.running = None;
        self.order = None;
    }

    fn lose_power(&mut self) {
        self.stop_service();
        self.boot += 1;
        self.is_installer_running = false;
        self.phase = Phase::Start;
    }

    fn run_installer(&mut self) {
        let Some(job) = self.job.clone().filter(|_| self.is_installer_running) else { return };
        if job.may_install {
            self.trial = Some(Trial { order: job, boot_id: self.boot.to_string(), ..Trial::default() });
        } else {
            self.saved.clone_from(&self.installed);
            self.outcome = Some(Outcome::of(&job, None));
        }
        self.is_installer_running = false;
    }

    fn run_trial(&mut self) {
        let Some(mut trial) = self.trial.take() else { return };
        self.phase = match self.phase.clone() {
            Phase::Start => match machine::resume(&trial, self.outcome.as_ref(), &self.boot.to_string()) {
                TrialAction::Install => {
                    trial.has_begun = true;
                    Phase::Install
                }
                TrialAction::Revert(failure) => Phase::Revert(failure),
                TrialAction::Abandon(error) => Phase::Record(Some(error)),
                TrialAction::CleanUp => return,
            },
            Phase::Install => {
                self.installed.clone_from(&trial.order.build.version);
                Phase::Restart
            }
            Phase::Restart => {
                self.stop_service();
                Phase::Judge
            }
            Phase::Judge if self.running.is_some() => Phase::Record(None),
            Phase::Judge if self.installed == CRASHING => Phase::Revert("it crashes".to_owned()),
            Phase::Judge => Phase::Judge,
            Phase::Revert(failure) => {
                trial.failure = Some(failure.clone());
                self.installed.clone_from(&self.saved);
                self.stop_service();
                Phase::Record(Some(failure))
            }
            Phase::Record(error) => {
                self.outcome = Some(Outcome::of(&trial.order, error));
                Phase::Start
            }
        };
        self.trial = Some(trial);
    }

    fn is_installing(&self) -> bool {
        self.trial.is_some() || (self.is_installer_running && self.job.as_ref().is_some_and(|job| job.may_install))
    }
}

struct Command {
    request: Request,
    id: Option<String>,
    /// The revision of the rollout, and the cluster, as its last request has read them.
    read: Option<(u32, Cluster)>,
    mark: String,
    stalled: Duration,
}

#[derive(Default)]
struct World {
    machines: Vec<Machine>,
    leader: usize,
    rollout: Option<Rollout>,
    revision: u32,
    commands: [Option<Command>; 2],
    now: i64,
}

impl World {
    fn new() -> Self {
        let machine = |at: usize| {
            let name = if at < SERVERS { server_machine(&at.to_string()) } else { node_machine(&at.to_string()) };
            Machine { name, installed: OLD.to_owned(), running: Some(OLD.to_owned()), ..Machine::default() }
        };
        Self { machines: (0..MACHINES).map(machine).collect(), ..Self::default() }
    }

    fn observe(&self) -> Cluster {
        let server = |(at, machine): (usize, &Machine)| Server {
            machine: machine.name.clone(),
            version: machine.installed.clone(),
            is_leader: at == self.leader,
            is_voter: true,
            is_witness: at == 0,
            responds: machine.running.is_some(),
            is_caught_up: machine.running.is_some(),
            report: machine.report.clone(),
        };
        let node = |machine: &Machine| Node {
            name: machine.name.clone(),
            machine: machine.name.clone(),
            version: Some(machine.installed.clone()),
            is_ready: Some(true),
            trigger: machine.trigger.clone(),
            report: machine.report.clone(),
        };
        let servers = self.machines[..SERVERS].iter().enumerate().map(server).collect();
        Cluster { servers, nodes: self.machines[SERVERS..].iter().map(node).collect(), ..Cluster::default() }
    }

    fn apply(&mut self, administrator: usize, version: &str) {
        let build = Build { version: version.to_owned(), bytes: 1, ..Build::default() };
        let request = Request { build, options: Options { parallel: 2, timeout_seconds: 60, ..Options::default() } };
        let command = Command { request, id: None, read: None, mark: String::new(), stalled: Duration::ZERO };
        self.commands[administrator] = Some(command);
    }

    fn run_command(&mut self, administrator: usize) {
        let Some(mut command) = self.commands[administrator].take() else { return };
        let goes_on = match command.read.take() {
            None => {
                command.read = Some((self.revision, self.observe()));
                true
            }
            Some((revision, _)) if revision != self.revision => true,
            Some((_, cluster)) if command.id.is_none() => self.begin(&mut command, &cluster),
            Some((_, cluster)) => self.advance(&mut command, &cluster),
        };
        self.commands[administrator] = goes_on.then_some(command);
    }

    fn begin(&mut self, command: &mut Command, cluster: &Cluster) -> bool {
        let Ok(begin) = plan::begin(&command.request, self.rollout.as_ref(), cluster, self.now) else { return false };
        if begin == Begin::Start {
            let Request { build, options } = command.request.clone();
            self.revision += 1;
            let id = format!("{:08}", self.revision);
            self.rollout = Some(Rollout { id, build, options, driven_at: self.now, ..Rollout::default() });
        }
        command.id = self.rollout.as_ref().map(|rollout| rollout.id.clone());
        true
    }

    fn advance(&mut self, command: &mut Command, cluster: &Cluster) -> bool {
        let Some(rollout) = self.rollout.clone().filter(|it| Some(&it.id) == command.id.as_ref()) else { return false };
        let mark = plan::mark(&rollout, cluster);
        command.stalled = if mark == command.mark { command.stalled + Duration::from_secs(1) } else { Duration::ZERO };
        command.mark = mark;

        let next = plan::step(&rollout, cluster, command.stalled).rollout;
        if next != rollout {
            self.check_step(&rollout, &next, cluster);
            self.revision += 1;
        }
        for (node, value) in plan::triggers(&next, cluster) {
            self.machines.iter_mut().filter(|it| it.name == node.name).for_each(|it| it.trigger.clone_from(&value));
        }

        let is_active = next.is_active();
        self.rollout = Some(Rollout { driven_at: self.now, ..next });
        is_active
    }

    fn check_step(&self, before: &Rollout, after: &Rollout, cluster: &Cluster) {
        let has_build = |machine: &Machine| machine.installed == after.build.version && !machine.is_installing();
        let servers = &self.machines[..SERVERS];
        if after.stage == Stage::Finished {
            assert!(self.machines.iter().all(has_build), "it finishes although a machine lacks the build");
        }

        for machine in after.turn.difference(&before.turn) {
            match cluster.servers.iter().find(|server| server.machine == *machine) {
                None => assert!(servers.iter().all(has_build), "a node goes before a server"),
                Some(server) => {
                    assert!(cluster.servers.iter().all(|server| server.is_caught_up), "a server is down");
                    let is_last = servers.iter().all(|other| other.name == *machine || has_build(other));
                    assert!(!server.is_leader || is_last, "the leader goes before a follower");
                }
            }
        }
    }

    fn run_follower(&mut self, at: usize) {
        let risk = plan::quorum_risk(&self.observe().servers).filter(|_| at < SERVERS);
        let machine = &mut self.machines[at];
        let Some(version) = machine.running.clone() else { return };
        let Some(order) = machine.order.take() else {
            if at < SERVERS || machine.polls || machine.trigger != machine.seen_trigger {
                machine.seen_trigger.clone_from(&machine.trigger);
                machine.order = self.rollout.as_ref().and_then(|rollout| plan::order(rollout, &machine.name));
                machine.polls = false;
            }
            return;
        };

        let is_working = machine.is_installer_running || machine.trial.is_some();
        let local = Local {
            version,
            installed: None,
            obstacle: None,
            is_working,
            job: machine.job.clone(),
            outcome: machine.outcome.clone(),
        };
        let state = match machine::follow(&order, &local) {
            Action::Report(state) => state,
            Action::Install if risk.is_some() => State::Busy(String::new()),
            action => {
                machine.job = Some(Order { may_install: action == Action::Install, ..order.clone() });
                machine.is_installer_running = true;
                State::Busy(String::new())
            }
        };

        machine.polls = matches!(state, State::Busy(_));
        if self.rollout.as_ref().is_some_and(|rollout| rollout.is_active() && rollout.id == order.rollout) {
            machine.report = Some(Report { rollout: order.rollout, state });
        }
    }

    fn step(&mut self) {
        let at = pick(MACHINES);
        match pick(8) {
            0 => self.run_command(pick(2)),
            1 => self.machines[at].start_service(),
            2 => self.machines[at].run_installer(),
            3 => self.machines[at].run_trial(),
            _ => self.run_follower(at),
        }
        self.now += i64::from(one_in(10));

        let installing = self.machines[..SERVERS].iter().filter(|server| server.is_installing()).count();
        assert!(installing <= 1, "two servers install at the same time");
        for machine in &self.machines {
            assert!(machine.installed != CRASHING || machine.trial.is_some(), "a crashing build stays");
        }
    }

    fn inject_fault(&mut self) {
        let at = pick(MACHINES);
        match pick(7) {
            0 => self.machines[at].lose_power(),
            1 => self.machines[at].stop_service(),
            2 => self.machines[at].phase = Phase::Start,
            3 => self.leader = pick(SERVERS),
            4 => self.commands[pick(2)] = None,
            _ => self.apply(pick(2), [OLD, NEW, CRASHING][pick(3)]),
        }
    }

    /// Repeats the command, as an operator does, until a rollout of `version` has reached a stage.
    fn apply_until(&mut self, version: &str, is_reached: fn(&Stage) -> bool) {
        let earlier = self.rollout.as_ref().filter(|it| !it.is_active()).map(|it| it.id.clone());
        self.commands = Default::default();
        for _ in 0..200_000 {
            if self.commands[0].is_none() {
                let is_over = |it: &Rollout| {
                    it.build.version == version && is_reached(&it.stage) && Some(&it.id) != earlier.as_ref()
                };
                if self.rollout.as_ref().is_some_and(is_over) {
                    return;
                }
                self.apply(0, version);
            }
            self.step();
        }
        panic!("applying {version} does not end: {:?}", self.rollout);
    }
}

#[test]
fn one_server_installs_at_a_time_and_repeated_command_finishes_after_any_faults() {
    for_each_seed(|| {
        let mut world = World::new();
        for _ in 0..30_000 {
            if one_in(120) {
                world.inject_fault();
            }
            world.step();
        }

        for version in [NEW, OLD] {
            world.apply_until(version, |stage| *stage == Stage::Finished);
            assert!(world.machines.iter().all(|machine| machine.installed == version));
        }
    });
}

#[test]
fn crashing_build_reaches_one_server_and_no_node() {
    for_each_seed(|| {
        let mut world = World::new();
        world.apply_until(CRASHING, |stage| matches!(stage, Stage::Stopped(reason) if reason.ends_with("it crashes")));

        let has_tried = |machine: &&Machine| machine.job.as_ref().is_some_and(|job| job.may_install);
        let tried: Vec<&str> = world.machines.iter().filter(has_tried).map(|machine| machine.name.as_str()).collect();
        assert_eq!(tried, ["server 1"]);
        assert!(world.machines.iter().all(|machine| machine.installed == OLD));
    });
}
