//! The faults of a drill, and their commands. Pure.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::nodes::Machine;
use super::options::{Options, fault_time};
use crate::guard::Cure;
use crate::shell::quoted;

pub(super) const ISOLATE: &str = "isolate-machine";
pub(super) const REBOOT: &str = "reboot-machine";
pub(super) const RESTART_AGENT: &str = "restart-agent";
pub(super) const BREAK_LINK: &str = "break-link";
pub(super) const STOP_ALL: &str = "stop-all-servers";

/// Decides what a fault hits, how it is confirmed, and how long it lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Server,
    AllServers,
    PowerCut,
    Isolation,
    Reboot,
    Link,
    /// A command on one machine, whose effect the drill cannot see.
    Timed(Duration),
    /// The same on all machines at once.
    TimedOnAll(Duration),
}

impl Kind {
    /// Whether the machine is gone for a while, with the clients on it and its own addresses.
    pub fn removes_machine(self) -> bool {
        matches!(self, Self::PowerCut | Self::Isolation | Self::Reboot)
    }

    /// Whether the drill can check, while the fault lasts, that a server or a machine is gone.
    pub fn is_checked(self) -> bool {
        self.removes_machine() || self.hits_only_servers()
    }

    pub fn hits_only_servers(self) -> bool {
        matches!(self, Self::Server | Self::AllServers)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Command {
    pub text: String,
    pub signal: &'static str,
}

#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub name: String,
    pub kind: Kind,
    /// `None` if the `prerequisite` is missing.
    pub inject: Option<Command>,
    /// `None` if the fault ends by itself.
    pub heal: Option<Command>,
    pub prerequisite: &'static str,
}

/// One occurrence of a fault.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub round: u32,
    pub fault: Fault,
    /// One machine, the two ends of a link, or all. Never empty.
    pub machines: Vec<Machine>,
}

impl Step {
    /// What the fault hits, for reports.
    pub fn target(&self) -> String {
        let name = |machine: &Machine| machine.node.clone().unwrap_or_else(|| machine.endpoint.clone());
        match self.fault.kind {
            Kind::Server => self.machines[0].endpoint.clone(),
            Kind::AllServers | Kind::TimedOnAll(_) => "all".to_owned(),
            _ => self.machines.iter().map(name).collect::<Vec<_>>().join(" - "),
        }
    }

    /// The node that the fault takes away.
    pub fn removed_node(&self) -> Option<&str> {
        if self.fault.kind.removes_machine() { self.machines[0].node.as_deref() } else { None }
    }

    pub fn inject(&self) -> Vec<Cure> {
        self.fault.inject.iter().flat_map(|command| self.bind(command)).collect()
    }

    pub fn heal(&self) -> Vec<Cure> {
        self.fault.heal.iter().flat_map(|command| self.bind(command)).collect()
    }

    /// The command with its variables, once for each machine or link.
    fn bind(&self, Command { text, signal }: &Command) -> Vec<Cure> {
        let cure = |machine: &Machine, command: String| Cure {
            member: machine.member,
            endpoint: machine.endpoint.clone(),
            signal: (*signal).to_owned(),
            command,
        };
        match (self.fault.kind, &self.machines[..]) {
            (Kind::Server | Kind::AllServers, all) => all.iter().map(|one| cure(one, text.clone())).collect(),
            (Kind::Link, [one, peer]) => {
                let position = format!("PEER_MEMBER={} PEER_ENDPOINT={}", peer.member, quoted(&peer.endpoint));
                vec![cure(
                    one,
                    format!("export {} {} {position}; {text}", variables("", one), variables("PEER_", peer)),
                )]
            }
            (_, all) => all.iter().map(|one| cure(one, format!("export {}; {text}", variables("", one)))).collect(),
        }
    }
}

fn variables(prefix: &str, Machine { host, node, .. }: &Machine) -> String {
    format!("{prefix}HOST={} {prefix}NODE={}", quoted(host), quoted(node.as_deref().unwrap_or_default()))
}

/// The faults of servers. `kill` and `cut` are the commands that inject and that heal.
pub(super) fn of_servers(kill: Option<&(String, String)>, cut: Option<&(String, String)>) -> Vec<Fault> {
    const KILL: &str = "--kill and --start";
    const SIGNAL: &str = "a --kill command that sends $SIGNAL";
    let (kill, start) = kill.map(|(kill, start)| (kill, start)).unzip();
    let (cut, heal) = cut.map(|(cut, heal)| (cut, heal)).unzip();
    let signal = kill.filter(|kill| kill.contains("SIGNAL"));
    vec![
        fault("kill-server", Kind::Server, command(kill, "KILL"), command(start, ""), KILL),
        fault("terminate-server", Kind::Server, command(signal, "TERM"), command(start, ""), SIGNAL),
        fault("pause-server", Kind::Server, command(signal, "STOP"), command(signal, "CONT"), SIGNAL),
        fault("cut-server", Kind::Server, command(cut, ""), command(heal, ""), "--cut and --heal"),
        fault(STOP_ALL, Kind::AllServers, command(kill, "TERM"), command(start, ""), KILL),
    ]
}

/// The faults of machines, including the user's own.
pub(super) fn of_machines(options: &Options) -> Result<Vec<Fault>> {
    let Options { power_off, power_on, isolate, reconnect, reboot, restart_agent, break_link, repair_link, .. } =
        options;
    let plain = |text: &Option<String>| command(text.as_ref(), "");
    let mut faults = vec![
        fault("power-cut", Kind::PowerCut, plain(power_off), plain(power_on), "--power-off and --power-on"),
        fault(ISOLATE, Kind::Isolation, plain(isolate), plain(reconnect), "--isolate and --reconnect, or --unit"),
        fault(REBOOT, Kind::Reboot, plain(reboot), None, "--reboot or --unit"),
        fault(RESTART_AGENT, Kind::Timed(options.hold), plain(restart_agent), None, "--restart-agent or --agent-unit"),
        fault(
            BREAK_LINK,
            Kind::Link,
            plain(break_link),
            plain(repair_link),
            "--break-link and --repair-link, or --unit",
        ),
    ];
    for words in options.custom_fault.as_chunks().0 {
        faults.push(custom(words, Kind::Timed)?);
    }
    for words in options.custom_fault_all.as_chunks().0 {
        faults.push(custom(words, Kind::TimedOnAll)?);
    }
    Ok(faults)
}

fn custom([name, time, inject, heal]: &[String; 4], kind: fn(Duration) -> Kind) -> Result<Fault> {
    let is_valid = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    ensure!(is_valid, "the name of a fault consists of letters, digits and dashes, unlike {name:?}");
    ensure!(!inject.is_empty(), "the fault {name} has no command");

    let time = fault_time(time).with_context(|| format!("read the duration of the fault {name}"))?;
    let heal = (!heal.is_empty()).then_some(heal);
    Ok(fault(name, kind(time), command(Some(inject), ""), command(heal, ""), ""))
}

fn fault(name: &str, kind: Kind, inject: Option<Command>, heal: Option<Command>, prerequisite: &'static str) -> Fault {
    Fault { name: name.to_owned(), kind, inject, heal, prerequisite }
}

fn command(text: Option<&String>, signal: &'static str) -> Option<Command> {
    text.map(|text| Command { text: text.clone(), signal })
}

#[cfg(test)]
impl Step {
    /// A step without commands.
    pub fn on_node(kind: Kind, node: &str) -> Self {
        let node = Some(node.to_owned());
        let machine = Machine { member: 0, endpoint: String::new(), host: String::new(), node, is_target: true };
        Self { round: 1, fault: fault("test", kind, None, None, ""), machines: vec![machine] }
    }
}
