//! Injects a fault, confirms that it took effect, and waits until it is time to heal it.

use std::time::Duration;

use futures::future::join_all;
use pintle_base::clock::{self, Instant};
use tokio_util::sync::CancellationToken;

use super::api::Api;
use super::faults::{Kind, Step};
use super::impact::Stream;
use super::nodes::{Machine, Node};
use super::options::Options;
use super::pod::micros;
use super::probes::Probes;
use super::traffic::Traffic;
use super::wait::wait;
use crate::guard::Cure;
use crate::shell::quoted;

/// Time for a server to become unavailable after the user's command has ended.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(15);
/// Time without a failed request after which an outage counts as over.
pub(super) const QUIET: Duration = Duration::from_secs(5);
/// Time for a machine to shut down, or for its node to be marked as not ready.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(180);
/// A fault of a server lasts at least this long, so that it outlasts etcd's election timeout.
const SERVER_HOLD: Duration = Duration::from_secs(5);
/// Time for the other servers to take over: eight times the default lease of upstream's controller manager.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for a healing command to succeed. ssh fails while a machine that its watchdog has reset boots.
const HEAL_TIMEOUT: Duration = Duration::from_secs(180);
const HEAL_RETRY: Duration = Duration::from_secs(3);

/// The reason why a drill ends early.
pub(super) enum Finding {
    Violation(String),
    Doubt(String),
}

pub(super) struct Hold<'a> {
    pub step: &'a Step,
    pub servers: &'a [Api],
    pub probes: &'a Probes,
    pub traffic: &'a Traffic,
    pub options: &'a Options,
    /// Of the machine before the fault.
    pub boot_id: Option<&'a str>,
}

impl Hold<'_> {
    pub async fn run(&self, stop: &CancellationToken) -> Result<(), Finding> {
        let began = clock::now();
        let commands = self.step.inject();
        let ended = CancellationToken::new();
        let abandoned = stop.child_token();

        // Never cancelled: a command that is still running could undo the healing.
        let inject = async {
            let injected = run_all(&commands).await;
            let signal = if injected.is_ok() { &ended } else { &abandoned };
            signal.cancel();
            injected
        };
        let hold = async {
            // A command may return only when its machine is up again.
            if self.step.fault.kind != Kind::Reboot {
                ended.cancelled().await;
            }
            self.hold(began).await
        };
        let (injected, held) = tokio::join!(inject, abandoned.run_until_cancelled(hold));

        injected.map_err(|error| Finding::Doubt(format!("{error:#}")))?;
        held.unwrap_or_else(|| Err(Finding::Doubt(format!("{} was cut short", self.step.fault.name))))
    }

    async fn hold(&self, began: Instant) -> Result<(), Finding> {
        match self.step.fault.kind {
            Kind::Server => {
                self.confirm().await?;
                clock::sleep(SERVER_HOLD).await;
                self.wait_for_failover().await?;
                self.check_still_down().await?;
            }
            Kind::AllServers => {
                self.confirm().await?;
                sleep_announced(self.options.stop_all_for).await;
                self.check_still_down().await?;
            }
            Kind::PowerCut | Kind::Isolation => {
                self.confirm().await?;
                self.wait_for_failover().await?;
                self.wait_for_clients(began).await;
                self.check_still_down().await?;
            }
            Kind::Reboot => {
                self.confirm().await?;
                clock::sleep(self.options.hold).await;
            }
            Kind::Link => {
                self.wait_for_clients(began).await;
                // Afterwards, because the control plane takes a while to notice a broken link.
                self.wait_for_failover().await?;
            }
            Kind::Timed(time) | Kind::TimedOnAll(time) => sleep_announced(time).await,
        }
        Ok(())
    }

    async fn confirm(&self) -> Result<(), Finding> {
        let is_slow = self.step.fault.kind == Kind::Reboot || self.step.machines[0].member >= self.servers.len();
        let timeout = if is_slow { SHUTDOWN_TIMEOUT } else { CONFIRM_TIMEOUT };
        wait(timeout, async || self.check_all_down().await).await.map_err(|reason| {
            let name = &self.step.fault.name;
            Finding::Doubt(format!("{name} had no effect: {reason} {timeout:?} after `{}`", self.command()))
        })
    }

    async fn check_still_down(&self) -> Result<(), Finding> {
        self.check_all_down().await.map_err(|_| {
            let (target, name) = (self.step.target(), &self.step.fault.name);
            let target = if self.step.machines.len() > 1 { "a server" } else { target.as_str() };
            Finding::Doubt(format!(
                "{target} came back by itself during {name}; `{}` must keep it down",
                self.command()
            ))
        })
    }

    async fn check_all_down(&self) -> Result<(), String> {
        join_all(self.step.machines.iter().map(|machine| self.check_down(machine))).await.into_iter().collect()
    }

    async fn check_down(&self, machine: &Machine) -> Result<(), String> {
        if let Some(server) = self.servers.get(machine.member).map(Api::for_probes) {
            // Twice, because one slow response of a busy server is no evidence.
            let is_healthy = server.check_health().await.is_ok() || server.check_health().await.is_ok();
            return if is_healthy { Err(format!("{} is still healthy", server.address)) } else { Ok(()) };
        }

        let node = machine.node.as_deref().unwrap_or_default();
        let is_silent = self.traffic.reported_at(node).is_some_and(|time| time + micros(QUIET) < self.probes.now());
        if is_silent {
            return Ok(());
        }

        // A node that boots within its grace period stays ready.
        let now = Node::get(self.probes.server(), node).await?;
        let has_rebooted = self.step.fault.kind == Kind::Reboot && self.boot_id.is_some_and(|id| id != now.boot_id);
        if has_rebooted || !now.is_ready {
            return Ok(());
        }
        Err(format!("the node {node} is still ready"))
    }

    async fn wait_for_failover(&self) -> Result<(), Finding> {
        let since = self.probes.now();
        let check = async || self.probes.unavailable_since(since).map_or(Ok(()), Err);
        wait(FAILOVER_TIMEOUT, check).await.map_err(|reason| {
            let (name, target) = (&self.step.fault.name, self.step.target());
            Finding::Violation(format!(
                "there was no failover within {FAILOVER_TIMEOUT:?} of {name} on {target}: {reason}"
            ))
        })
    }

    /// Waits until the cluster has worked around the fault, within the limits of `--hold` and `--max-hold`.
    async fn wait_for_clients(&self, began: Instant) {
        // The time without failures may lie within `--hold`.
        clock::sleep_until(began + self.options.hold.saturating_sub(QUIET + self.options.request_timeout)).await;
        let since = self.probes.now();
        clock::sleep_until(began + self.options.hold).await;

        // Nothing replaces a single pod that only one node cannot reach.
        let can_recover = |stream: &Stream| match self.step.fault.kind {
            Kind::Link => !stream.is_to_single_pod(),
            _ => !stream.depends_on(self.step.removed_node()),
        };
        let left = self.options.max_hold.saturating_sub(began.elapsed());
        if let Err(reason) = wait(left, async || self.traffic.check_quiet(since, QUIET, can_recover)).await {
            println!("          healing at --max-hold, although {reason}");
        }
    }

    fn command(&self) -> &str {
        self.step.fault.inject.as_ref().map_or("", |command| command.text.as_str())
    }
}

/// Whether a healing command that fails is repeated: it would leave a machine, a link or the whole control plane down.
fn repeats_healing(kind: Kind) -> bool {
    matches!(kind, Kind::PowerCut | Kind::Isolation | Kind::Link | Kind::AllServers)
}

/// [`heal_all`] as one command, for the guard. That runs its commands once and in turn, and so would wait forever for
/// a server that starts only with a quorum.
pub(super) fn cure_for_guard(kind: Kind, cures: &[Cure]) -> Option<Cure> {
    let pause = HEAL_RETRY.as_secs();
    let retries = if repeats_healing(kind) { HEAL_TIMEOUT.as_secs() / pause } else { 0 };
    let job = |cure: &Cure| {
        format!("(n=0; until {} || [ $n -ge {retries} ]; do n=$((n + 1)); sleep {pause}; done) &", by_hand(cure))
    };
    let jobs: Vec<String> = cures.iter().map(job).collect();
    Some(Cure { command: format!("{} wait", jobs.join(" ")), ..cures.first()?.clone() })
}

/// A command with its variables, as the user would type it.
pub(super) fn by_hand(Cure { member, endpoint, signal, command }: &Cure) -> String {
    format!("MEMBER={member} ENDPOINT={} SIGNAL={} sh -c {}", quoted(endpoint), quoted(signal), quoted(command))
}

/// Runs a fault's healing commands at the same time.
pub(super) async fn heal_all(kind: Kind, cures: &[Cure]) -> anyhow::Result<()> {
    if !repeats_healing(kind) {
        return run_all(cures).await;
    }
    join_all(cures.iter().map(run_with_retries)).await.into_iter().collect()
}

async fn run_with_retries(cure: &Cure) -> anyhow::Result<()> {
    let began = clock::now();
    loop {
        match cure.run().await {
            Err(error) if began.elapsed() < HEAL_TIMEOUT => println!("          will try again: {error:#}"),
            result => return result,
        }
        clock::sleep(HEAL_RETRY).await;
    }
}

/// Runs commands at the same time, and waits for all of them: a server may start only once it has a quorum.
async fn run_all(commands: &[Cure]) -> anyhow::Result<()> {
    join_all(commands.iter().map(Cure::run)).await.into_iter().collect()
}

async fn sleep_announced(time: Duration) {
    if time > CONFIRM_TIMEOUT {
        println!("          holding the fault for {time:?}");
    }
    clock::sleep(time).await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn failed_power_on_is_repeated() {
        let dir = tempfile::tempdir().expect("a directory");
        // Fails the first time only.
        let command = format!("! mkdir '{}/tried'", dir.path().display());
        let cure = Cure { member: 0, endpoint: String::new(), signal: String::new(), command };
        heal_all(Kind::PowerCut, &[cure]).await.expect("the second attempt succeeds");
    }

    #[tokio::test]
    async fn guard_starts_all_servers_at_once_and_repeats_a_failed_start() {
        let dir = tempfile::tempdir().expect("a directory");
        let pipe = dir.path().join("pipe");
        nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        let cure = |command: &str| {
            let command = format!("cd '{}' && {command}", dir.path().display());
            Cure { member: 0, endpoint: String::new(), signal: String::new(), command }
        };
        // Each end of the pipe waits for the other.
        let cures = ["cat pipe > started", "! mkdir tried && echo yes > pipe"].map(cure);
        cure_for_guard(Kind::AllServers, &cures).expect("a command").run().await.expect("it ends");
        assert_eq!(std::fs::read_to_string(dir.path().join("started")).expect("a file"), "yes\n");
    }

    #[tokio::test(start_paused = true)]
    async fn new_boot_id_confirms_the_reboot_of_a_ready_worker() {
        let node = r#"{"status": {"nodeInfo": {"bootID": "b"}, "conditions": [{"type": "Ready", "status": "True"}]}}"#;
        let api = Api::fake(Duration::ZERO, move |_| (200, node.to_owned()));
        let probes = Arc::new(Probes::new(api.clone(), &[api], "n"));
        let options = Options::default();
        let traffic = Traffic::new(Arc::clone(&probes), options.request_timeout);
        let step = Step::on_node(Kind::Reboot, "worker");
        for (boot_id, is_confirmed) in [(Some("a"), true), (Some("b"), false), (None, false)] {
            let hold =
                Hold { step: &step, servers: &[], probes: &probes, traffic: &traffic, options: &options, boot_id };
            assert_eq!(hold.check_all_down().await.is_ok(), is_confirmed, "{boot_id:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn control_plane_must_survive_a_broken_link() {
        let servers = [Api::fake(Duration::ZERO, |_| (503, String::new()))];
        let probes = Arc::new(Probes::new(servers[0].clone(), &servers, "n"));
        let options = Options::default();
        let traffic = Traffic::new(Arc::clone(&probes), options.request_timeout);
        let step = Step::on_node(Kind::Link, "a");
        let hold = Hold {
            step: &step,
            servers: &servers,
            probes: &probes,
            traffic: &traffic,
            options: &options,
            boot_id: None,
        };
        assert!(matches!(hold.hold(clock::now()).await, Err(Finding::Violation(_))));
    }
}
