//! The faults of a drill, their order and their commands. Pure.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, bail};
use pintle_harness::describe::count;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use crate::guard::Cure;

/// With fewer, the loss of one server ends the quorum.
const SERVERS_MIN: usize = 3;

/// A kubeconfig file, and the context in it if that is not the current one.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Access {
    pub kubeconfig: PathBuf,
    pub context: Option<String>,
}

impl Access {
    pub fn new(kubeconfig: PathBuf, context: Option<String>) -> Self {
        Self { kubeconfig, context }
    }
}

/// The parameters of a drill.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Plan {
    pub access: Access,
    /// `host:port` of each server's API.
    pub servers: Vec<String>,
    /// Shell commands that stop a server or send it `$SIGNAL`, and that start it.
    pub kill: Option<(String, String)>,
    /// Shell commands that cut a server off from the others, and that undo it.
    pub cut: Option<(String, String)>,
    /// Names of the faults; empty means all for which there are commands.
    pub faults: Vec<String>,
    /// In a round, each fault hits each server once.
    pub rounds: u32,
    pub seed: u64,
    /// A BusyBox image for the Service's pods. Without one, Service traffic is not measured.
    pub image: Option<String>,
    /// The command that repeats the drill.
    pub command: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Kill,
    Terminate,
    Pause,
    Cut,
}

impl Fault {
    const ALL: [Self; 4] = [Self::Kill, Self::Terminate, Self::Pause, Self::Cut];

    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill-server",
            Self::Terminate => "terminate-server",
            Self::Pause => "pause-server",
            Self::Cut => "cut-server",
        }
    }

    fn prerequisite(self) -> &'static str {
        match self {
            Self::Kill => "--kill and --start",
            Self::Terminate | Self::Pause => "a --kill command that sends $SIGNAL",
            Self::Cut => "--cut and --heal",
        }
    }
}

/// One fault on one server.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub round: u32,
    pub fault: Fault,
    pub inject: Cure,
    pub heal: Cure,
}

impl Plan {
    /// A plan of one round, without any command.
    pub fn new(access: Access, servers: Vec<String>) -> Self {
        let (faults, command) = (Vec::new(), String::new());
        Self { access, servers, kill: None, cut: None, faults, rounds: 1, seed: 0, image: None, command }
    }

    /// All steps, in an order drawn from the seed. Kubernetes has no portable way to ask which server leads, so each
    /// fault hits all servers in a row: the leader is among them.
    pub(super) fn steps(&self) -> Result<Vec<Step>> {
        if self.servers.iter().collect::<BTreeSet<_>>().len() < self.servers.len() {
            bail!("--servers names a server twice");
        }
        if self.servers.len() < SERVERS_MIN {
            let servers = count(self.servers.len() as u64, "server");
            bail!("a quorum of {servers} does not survive the loss of one; a drill needs at least {SERVERS_MIN}");
        }
        let (mut faults, mut servers) = (self.selected()?, (0..self.servers.len()).collect::<Vec<_>>());
        let (mut random, mut steps) = (SmallRng::seed_from_u64(self.seed), Vec::new());
        for round in 1..=self.rounds {
            faults.shuffle(&mut random);
            for fault in &faults {
                servers.shuffle(&mut random);
                steps.extend(servers.iter().filter_map(|server| self.step(round, *fault, *server)));
            }
        }
        Ok(steps)
    }

    fn selected(&self) -> Result<Vec<Fault>> {
        let is_possible = |fault: &Fault| self.step(1, *fault, 0).is_some();
        for name in &self.faults {
            match Fault::ALL.iter().find(|fault| fault.name() == name) {
                None => bail!("a drill has no fault {name}; it has {}", Fault::ALL.map(Fault::name).join(", ")),
                Some(fault) if !is_possible(fault) => bail!("{name} needs {}", fault.prerequisite()),
                Some(_) => (),
            }
        }
        let is_wanted = |fault: &Fault| self.faults.is_empty() || self.faults.iter().any(|name| name == fault.name());
        let faults: Vec<Fault> = Fault::ALL.into_iter().filter(is_possible).filter(is_wanted).collect();
        if faults.is_empty() {
            bail!("a drill needs --kill and --start, --cut and --heal, or --unit");
        }
        Ok(faults)
    }

    /// `None` if there is no command for the fault.
    fn step(&self, round: u32, fault: Fault, server: usize) -> Option<Step> {
        let signals = self.kill.as_ref().filter(|(kill, _)| kill.contains("SIGNAL"));
        let (inject, heal) = match fault {
            Fault::Kill => self.kill.as_ref().map(|(kill, start)| ((kill, "KILL"), (start, "")))?,
            Fault::Terminate => signals.map(|(kill, start)| ((kill, "TERM"), (start, "")))?,
            Fault::Pause => signals.map(|(kill, _)| ((kill, "STOP"), (kill, "CONT")))?,
            Fault::Cut => self.cut.as_ref().map(|(cut, heal)| ((cut, ""), (heal, "")))?,
        };
        let endpoint = self.servers.get(server)?;
        let bind = |(command, signal): (&String, &str)| Cure {
            member: server,
            endpoint: endpoint.clone(),
            signal: signal.to_owned(),
            command: command.clone(),
        };
        Some(Step { round, fault, inject: bind(inject), heal: bind(heal) })
    }

    /// The faults for which there is no command, with what they need. Empty if faults were named.
    pub(super) fn skipped(&self) -> Vec<String> {
        let skipped =
            Fault::ALL.into_iter().filter(|fault| self.faults.is_empty() && self.step(1, *fault, 0).is_none());
        skipped.map(|fault| format!("{} is skipped: it needs {}.", fault.name(), fault.prerequisite())).collect()
    }

    pub(super) fn describe(&self, system: &str, namespace: &str, steps: &[Step]) -> String {
        let mut lines = vec![format!("Failover drill on {system}"), String::new()];
        for (member, server) in self.servers.iter().enumerate() {
            lines.push(format!("  server            MEMBER={member} ENDPOINT={server}"));
        }
        let shown = |Cure { signal, command, .. }: &Cure| match command.contains("SIGNAL") {
            true => format!("{command}   (SIGNAL={signal})"),
            false => command.clone(),
        };
        for step in Fault::ALL.iter().filter_map(|fault| steps.iter().find(|step| step.fault == *fault)) {
            lines.push(format!("  {:<17} {}", step.fault.name(), shown(&step.inject)));
            lines.push(format!("  {:>16}  {}", "healed by", shown(&step.heal)));
        }
        lines.push(String::new());
        lines.extend(self.skipped());
        let (faults, rounds) = (count(steps.len() as u64, "fault"), count(self.rounds.into(), "round"));
        lines.push(format!(
            "{faults} in {rounds}, each on one server and only while all are healthy. Each takes at least 10 s."
        ));
        let pods = self.image.as_ref().map(|image| format!(", and two pods of {image} behind a NodePort Service"));
        let pods = pods.unwrap_or_default();
        lines.push(format!(
            "The namespace {namespace} gets up to 40 writes per second{pods}. It is removed at the end."
        ));
        lines.push("Users of this cluster will notice its failovers.".to_owned());
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(kill: &str, faults: &[&str]) -> Plan {
        let mut plan = Plan::new(Access::new("config".into(), None), ["a:1", "b:1", "c:1"].map(str::to_owned).into());
        plan.kill = Some((kill.to_owned(), "start".to_owned()));
        plan.faults = faults.iter().map(ToString::to_string).collect();
        plan
    }

    #[test]
    fn in_each_round_each_fault_hits_each_server_once() {
        let order = |seed| {
            let steps = Plan { seed, rounds: 2, ..plan("kill -s $SIGNAL", &[]) }.steps().expect("steps");
            steps.iter().map(|step| (step.round, step.fault, step.inject.member)).collect::<Vec<_>>()
        };
        let steps = order(1);
        assert_eq!((steps.len(), steps.iter().collect::<BTreeSet<_>>().len()), (18, 18));
        assert!(steps.chunks(3).all(|row| row.iter().all(|step| step.1 == row[0].1)), "{steps:?}");
        assert_eq!(steps, order(1));
        assert_ne!(steps, order(2));
    }

    #[test]
    fn a_paused_server_is_resumed_and_not_started() {
        let steps = plan("kill -s $SIGNAL", &["pause-server"]).steps().expect("steps");
        assert_eq!((steps[0].heal.command.as_str(), steps[0].heal.signal.as_str()), ("kill -s $SIGNAL", "CONT"));
    }

    #[test]
    fn a_plan_that_is_unsafe_or_impossible_is_refused() {
        let error = |plan: Plan| plan.steps().expect_err("refused").to_string();
        let servers = |servers: &[&str]| {
            error(Plan { servers: servers.iter().map(ToString::to_string).collect(), ..plan("stop", &[]) })
        };
        assert!(servers(&["a:1", "b:1"]).starts_with("a quorum of 2 servers does not survive"));
        assert_eq!(servers(&["a:1", "b:1", "a:1"]), "--servers names a server twice");
        assert_eq!(error(plan("stop", &["pause-server"])), "pause-server needs a --kill command that sends $SIGNAL");
        assert!(error(plan("stop", &["kill-all"])).starts_with("a drill has no fault kill-all; it has kill-server,"));
        assert!(error(Plan { kill: None, ..plan("", &[]) }).starts_with("a drill needs --kill"));
    }
}
