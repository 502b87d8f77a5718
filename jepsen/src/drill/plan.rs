//! The parameters of a drill, and the order of its faults. Pure.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Result, bail};
use pintle_harness::describe::count;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use super::faults::{self, Command, Fault, Kind, REBOOT, RESTART_AGENT, Step};
use super::impact::{INGRESS, LOAD_BALANCER, PATHS};
use super::nodes::Machine;
use super::options::Options;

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
    /// Names of the faults; empty means all for which there are commands, except `stop-all-servers`.
    pub faults: Vec<String>,
    /// In a round, each fault hits each server once.
    pub rounds: u32,
    pub seed: u64,
    /// A BusyBox image for the drill's pods. Without one, it runs none.
    pub image: Option<String>,
    /// The command that repeats the drill.
    pub command: String,
    /// Internal. Faults of machines, and the clients' load.
    #[doc(hidden)]
    pub options: Options,
}

impl Plan {
    /// A plan of one round, without any command.
    pub fn new(access: Access, servers: Vec<String>) -> Self {
        let (faults, command) = (Vec::new(), String::new());
        Self {
            access,
            servers,
            kill: None,
            cut: None,
            faults,
            rounds: 1,
            seed: 0,
            image: None,
            command,
            options: Options::default(),
        }
    }

    /// Checks the plan, and returns the faults that it selects.
    pub(super) fn selected(&self) -> Result<Vec<Fault>> {
        if self.servers.iter().collect::<BTreeSet<_>>().len() < self.servers.len() {
            bail!("--servers names a server twice");
        }
        if self.servers.len() < SERVERS_MIN {
            let servers = count(self.servers.len() as u64, "server");
            bail!("a quorum of {servers} does not survive the loss of one; a drill needs at least {SERVERS_MIN}");
        }

        let mut faults = faults::of_servers(self.kill.as_ref(), self.cut.as_ref());
        faults.extend(faults::of_machines(&self.options)?);
        let names: Vec<&str> = faults.iter().map(|fault| fault.name.as_str()).collect();
        if let Some(name) = names.iter().find(|name| names.iter().filter(|other| other == name).count() > 1) {
            bail!("there is already a fault {name}; choose another name");
        }
        for name in &self.faults {
            match faults.iter().find(|fault| fault.name == *name) {
                None => bail!("a drill has no fault {name}; it has {}", names.join(", ")),
                Some(fault) if fault.inject.is_none() => bail!("{name} needs {}", fault.prerequisite),
                Some(_) => (),
            }
        }

        if self.faults.is_empty() {
            faults.retain(|fault| fault.inject.is_some() && fault.kind != Kind::AllServers);
        } else {
            faults.retain(|fault| self.faults.contains(&fault.name));
        }
        if faults.is_empty() {
            bail!("a drill needs --kill and --start, --cut and --heal, --unit, or the commands of another fault");
        }
        Ok(faults)
    }

    /// All steps, in an order drawn from the seed. Kubernetes has no portable way to ask which server leads, so each
    /// fault hits all servers in a row: the leader is among them. `machines` begins with those of the servers.
    pub(super) fn steps(&self, mut faults: Vec<Fault>, machines: &[Machine]) -> Vec<Step> {
        let mut servers: Vec<Machine> = machines.iter().take(self.servers.len()).cloned().collect();
        let mut targets: Vec<Machine> = machines.iter().filter(|machine| machine.is_target).cloned().collect();
        // A link needs a second machine, even if `--machines` names only one.
        let peers = if targets.len() > 1 { targets.clone() } else { machines.to_vec() };
        let link = |one: &Machine| {
            let next = peers.iter().find(|peer| peer.member > one.member).unwrap_or(&peers[0]);
            vec![one.clone(), next.clone()]
        };

        let mut random = SmallRng::seed_from_u64(self.seed);
        let mut steps = Vec::new();
        for round in 1..=self.rounds {
            faults.shuffle(&mut random);
            for fault in &faults {
                let hit = if fault.kind.hits_only_servers() { &mut servers } else { &mut targets };
                hit.shuffle(&mut random);
                let groups: Vec<Vec<Machine>> = match fault.kind {
                    Kind::AllServers | Kind::TimedOnAll(_) => vec![hit.clone()],
                    Kind::Link => hit.iter().map(link).collect(),
                    _ => hit.iter().map(|one| vec![one.clone()]).collect(),
                };
                steps.extend(groups.into_iter().map(|machines| Step { round, fault: fault.clone(), machines }));
            }
        }
        steps
    }

    /// The faults of a server for which there is no command, with what they need. Empty if faults were named.
    pub(super) fn skipped(&self) -> Vec<String> {
        let mut faults = faults::of_servers(self.kill.as_ref(), self.cut.as_ref());
        faults.retain(|fault| self.faults.is_empty() && fault.kind == Kind::Server && fault.inject.is_none());
        faults.iter().map(|fault| format!("{} is skipped: it needs {}.", fault.name, fault.prerequisite)).collect()
    }

    /// Sentences about the flags that were given and have no effect.
    fn warnings(&self, steps: &[Step]) -> Vec<String> {
        let lacks = |select: fn(Kind) -> bool| !steps.iter().any(|step| select(step.fault.kind));
        let ingress = ["--ingress-class", "--ingress-address"];
        let waits_for_clients = !lacks(|kind| matches!(kind, Kind::PowerCut | Kind::Isolation | Kind::Link));
        let restarts = steps.iter().any(|step| [REBOOT, RESTART_AGENT].contains(&step.fault.name.as_str()));
        let cases: [(&[&str], bool, &str); 8] = [
            (&["--machines"], lacks(|kind| !kind.hits_only_servers()), "on faults of servers"),
            (&["--hold"], !waits_for_clients && !restarts, "on these faults"),
            (&["--max-hold"], !waits_for_clients, "on these faults"),
            (&["--request-rate", "--request-timeout"], self.describe_load().is_none(), "without a path or a URL"),
            (&["--stop-all-for"], lacks(|kind| kind == Kind::AllServers), "unless --faults names stop-all-servers"),
            (&["--paths", "--storage-class"], self.image.is_none(), "with --no-service-traffic"),
            (&ingress, self.image.is_none() || !self.options.measures(INGRESS), "without the path ingress"),
            (&["--max-hold"], self.options.max_hold < self.options.hold, "below --hold"),
        ];

        let given = self.options.flags();
        let mut warnings = Vec::new();
        for (flags, is_unused, reason) in cases {
            for flag in flags {
                if is_unused && given.iter().any(|text| text.starts_with(&format!("{flag} "))) {
                    warnings.push(format!("Warning: {flag} has no effect {reason}."));
                }
            }
        }
        warnings
    }

    pub(super) fn describe(&self, system: &str, namespace: &str, machines: &[Machine], steps: &[Step]) -> String {
        let mut lines = vec![format!("Failover drill on {system}"), String::new()];
        for Machine { member, endpoint, host, node, .. } in machines {
            let role = if *member < self.servers.len() { "server" } else { "node" };
            let node = node.as_ref().map_or("(no node has this address)".to_owned(), |node| format!("NODE={node}"));
            lines.push(format!("  {role:<17} MEMBER={member} ENDPOINT={endpoint} HOST={host} {node}"));
        }

        let mut described = BTreeSet::new();
        for Step { fault, .. } in steps.iter().filter(|step| described.insert(step.fault.name.clone())) {
            lines.extend(fault.inject.iter().map(|command| format!("  {:<17} {}", fault.name, shown(command))));
            lines.extend(fault.heal.iter().map(|command| format!("  {:>16}  {}", "healed by", shown(command))));
            match fault.kind {
                Kind::AllServers => {
                    lines.push(format!("{:20}on ALL servers at once, for {:?}", "", self.options.stop_all_for))
                }
                Kind::TimedOnAll(time) => lines.push(format!("{:20}on ALL machines at once, for {time:?}", "")),
                _ => {
                    let same = steps.iter().filter(|step| step.fault.name == fault.name);
                    let targets: BTreeSet<String> = same.map(Step::target).collect();
                    lines.push(format!("{:20}on {}", "", Vec::from_iter(targets).join(", ")));
                }
            }
        }

        lines.push(String::new());
        lines.extend(self.skipped());
        lines.extend(self.warnings(steps));
        let (faults, rounds) = (count(steps.len() as u64, "fault"), count(self.rounds.into(), "round"));
        lines.push(format!("{faults} in {rounds}, one at a time and only while all servers are healthy."));
        lines.push(format!("The namespace {namespace} gets up to 40 writes per second. It is removed at the end."));
        if let Some(image) = &self.image {
            lines.push(format!("It has up to four pods of {image} per node, and their Services."));
            for (path, object) in [(LOAD_BALANCER, "a LoadBalancer Service"), (INGRESS, "an Ingress")] {
                if self.options.measures(path) {
                    lines.push(format!("It has {object}, which may be public, and for which a cloud may charge."));
                } else {
                    lines.push(format!("The path {path} is skipped: --paths does not name it."));
                }
            }
        }
        lines.extend(self.describe_load());
        lines.push("Users of this cluster will notice its failovers.".to_owned());
        lines.join("\n")
    }

    pub(super) fn describe_load(&self) -> Option<String> {
        let Options { url, request_rate, request_timeout, .. } = &self.options;
        let paths = PATHS.into_iter().filter(|path| self.image.is_some() && self.options.measures(path));
        let paths = paths.map(str::to_owned).chain(url.iter().map(ToString::to_string)).collect::<Vec<_>>().join(", ");
        let load = format!("{request_rate} requests per second, with a timeout of {request_timeout:?}");
        (!paths.is_empty()).then(|| format!("Each of these paths gets {load}: {paths}."))
    }
}

fn shown(Command { text, signal }: &Command) -> String {
    if text.contains("SIGNAL") { format!("{text}   (SIGNAL={signal})") } else { text.clone() }
}

#[cfg(test)]
impl Plan {
    /// The steps on a cluster without nodes.
    pub(super) fn test_steps(&self) -> Result<Vec<Step>> {
        let faults = self.selected()?;
        Ok(self.steps(faults, &super::nodes::machines(&self.servers, &[], &[])?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(kill: &str, faults: &[&str]) -> Plan {
        let mut plan =
            Plan::new(Access::new("config".into(), None), [1, 2, 3].map(|host| format!("10.0.0.{host}:1")).into());
        plan.kill = Some((kill.to_owned(), "start".to_owned()));
        plan.faults = faults.iter().map(ToString::to_string).collect();
        plan
    }

    #[test]
    fn in_each_round_each_fault_hits_each_server_once() {
        let order = |seed| {
            let steps = Plan { seed, rounds: 2, ..plan("kill -s $SIGNAL", &[]) }.test_steps().expect("steps");
            steps.iter().map(|step| (step.round, step.fault.name.clone(), step.machines[0].member)).collect::<Vec<_>>()
        };
        let steps = order(1);
        assert_eq!((steps.len(), steps.iter().collect::<BTreeSet<_>>().len()), (18, 18));
        assert!(steps.chunks(3).all(|row| row.iter().all(|step| step.1 == row[0].1)), "{steps:?}");
        assert_eq!(steps, order(1));
        assert_ne!(steps, order(2));
    }

    #[test]
    fn a_paused_server_is_resumed_and_not_started() {
        let steps = plan("kill -s $SIGNAL", &["pause-server"]).test_steps().expect("steps");
        let heal = steps[0].heal().remove(0);
        assert_eq!((heal.command.as_str(), heal.signal.as_str()), ("kill -s $SIGNAL", "CONT"));
    }

    #[test]
    fn all_servers_stop_only_on_request() {
        let sizes = |faults: &[&str]| {
            let steps = plan("stop", faults).test_steps().expect("steps");
            steps.iter().map(|step| (step.inject().len(), step.heal().len())).collect::<Vec<_>>()
        };
        assert_eq!(sizes(&[]), [(1, 1); 3]);
        assert_eq!(sizes(&["stop-all-servers"]), [(3, 3)]);
    }

    #[test]
    fn custom_fault_needs_a_new_name_a_time_and_a_command() {
        let is_accepted = |words: [&str; 4]| {
            let options = Options { custom_fault: words.map(str::to_owned).into(), ..Options::default() };
            Plan { options, ..plan("stop", &[]) }.selected().is_ok()
        };
        assert!(is_accepted(["upgrade", "5s", "go", ""]));
        assert!(!is_accepted(["power-cut", "5s", "go", ""]));
        assert!(!is_accepted(["upgrade", "go", "5s", ""]));
        assert!(!is_accepted(["upgrade", "5s", "", ""]));
    }

    #[test]
    fn a_plan_that_is_unsafe_or_impossible_is_refused() {
        let error = |plan: Plan| plan.test_steps().expect_err("refused").to_string();
        let servers = |servers: &[&str]| {
            error(Plan { servers: servers.iter().map(ToString::to_string).collect(), ..plan("stop", &[]) })
        };
        assert!(servers(&["a:1", "b:1"]).starts_with("a quorum of 2 servers does not survive"));
        assert_eq!(servers(&["a:1", "b:1", "a:1"]), "--servers names a server twice");
        assert_eq!(error(plan("stop", &["pause-server"])), "pause-server needs a --kill command that sends $SIGNAL");
        assert!(error(plan("stop", &["kill-all"])).starts_with("a drill has no fault kill-all; it has kill-server,"));
        assert!(error(Plan { kill: None, ..plan("", &[]) }).starts_with("a drill needs --kill"));
    }

    #[test]
    fn links_break_only_between_the_named_machines() {
        let mut plan = plan("stop", &["break-link"]);
        plan.options.break_link = Some("break".to_owned());
        let mut machines = crate::drill::nodes::machines(&plan.servers, &[], &[]).expect("machines");
        machines[1].is_target = false;
        let steps = plan.steps(plan.selected().expect("faults"), &machines);
        let links: BTreeSet<_> = steps.iter().map(|step| (step.machines[0].member, step.machines[1].member)).collect();
        assert_eq!(links, BTreeSet::from([(0, 2), (2, 0)]));
    }

    #[test]
    fn flag_without_an_effect_gets_a_warning() {
        let mut plan = plan("stop", &[]);
        let steps = plan.test_steps().expect("steps");
        assert!(plan.warnings(&steps).is_empty());
        plan.options.machines = vec!["worker".to_owned()];
        assert_eq!(plan.warnings(&steps), ["Warning: --machines has no effect on faults of servers."]);

        plan.options.custom_fault = ["upgrade", "5s", "go", ""].map(str::to_owned).into();
        plan.options.hold *= 2;
        let steps = plan.test_steps().expect("steps");
        assert_eq!(plan.warnings(&steps), ["Warning: --hold has no effect on these faults."]);
    }
}
