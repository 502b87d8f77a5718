//! Runs the steps of a drill, one at a time: inject and hold, heal, measure, and verify the writes.

use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use pintle_base::clock;
use tokio_util::sync::CancellationToken;

use super::api::Api;
use super::faults::{Kind, Step};
use super::hold::{CONFIRM_TIMEOUT, Finding, Hold, QUIET, by_hand, cure_for_guard, heal_all};
use super::impact::Window;
use super::observer::{Baseline, Observer, RECOVERY_TIMEOUT};
use super::pod::micros;
use super::probes::Probes;
use super::record::{Injection, Record};
use super::summary;
use super::wait::{POLL, wait};
use crate::guard::{Cure, Guard};

/// Time for which all servers must be healthy before a fault.
const STABLE: Duration = Duration::from_secs(3);
/// Time for the cluster to become stable before the first fault.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the last failures to end once every path works again. A URL may fail now and then without any fault.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the probes' requests to a server to end before its fault.
const DRAIN: Duration = Duration::from_millis(500);

pub(super) struct Rounds<'a> {
    pub servers: &'a [Api],
    pub probes: &'a Probes,
    pub observer: &'a Observer<'a>,
    pub guard: &'a Guard,
    pub stop: &'a CancellationToken,
    pub record: &'a mut Record,
}

impl Rounds<'_> {
    /// Runs the steps until the first finding, which goes into the record.
    pub async fn run(mut self, steps: &[Step]) -> Result<()> {
        if let Err(reason) = wait(START_TIMEOUT, async || self.check_stable().await).await {
            self.record.doubts.push(format!("no fault was injected, because {reason}"));
            return Ok(());
        }
        println!("{:>8}  {:<5}  {:<17} {:<22} longest outage", "start", "round", "fault", "target");
        for step in steps {
            if self.stop.is_cancelled() || !self.record.violations.is_empty() || !self.record.doubts.is_empty() {
                break;
            }
            self.step(step).await?;
        }
        if self.stop.is_cancelled() {
            self.record.doubts.insert(0, "the drill was interrupted".to_owned());
        }
        Ok(())
    }

    async fn step(&mut self, step: &Step) -> Result<()> {
        let Some(baseline) = self.stop.run_until_cancelled(self.observer.before(step)).await else { return Ok(()) };
        // Moving the single pods took a while.
        if !step.fault.kind.hits_only_servers()
            && let Err(reason) = wait(START_TIMEOUT, async || self.check_healthy().await).await
        {
            self.record.doubts.push(format!("{} was not injected, because {reason}", step.fault.name));
            return Ok(());
        }
        if let [machine] = &step.machines[..] {
            self.probes.avoid(Some(machine.member));
        }
        clock::sleep(DRAIN).await;
        if self.stop.is_cancelled() {
            return Ok(());
        }

        let cures = step.heal();
        let guarded = cure_for_guard(step.fault.kind, &cures);
        guarded.iter().try_for_each(|cure| self.guard.harm(cure))?;
        let from = self.probes.now();
        let (traffic, options) = (self.observer.traffic, self.observer.application.options);
        let boot_id = baseline.boot_id(step);
        let hold = Hold { step, servers: self.servers, probes: self.probes, traffic, options, boot_id };
        let mut held = hold.run(self.stop).await;

        // Also after a command without a visible effect: it may have done a part of its work, or hit another server.
        let healing_began = self.probes.now();
        let healed = self.heal(step, &cures).await;
        guarded.iter().try_for_each(|cure| self.guard.healed(cure.member))?;
        let mut recovered = Ok(());
        if healed.is_ok() {
            let clients = self.wait_for_clients(step, &baseline, from);
            recovered = self.stop.run_until_cancelled(clients).await.unwrap_or(Ok(()));
        }
        let to = self.probes.now();
        let healed_at = if cures.is_empty() { to } else { healing_began };

        let observed = self.observer.after(step, baseline, Window { from, healed_at, to });
        let (effects, overlap) = self.stop.run_until_cancelled(observed).await.unwrap_or_default();
        let (fault, server) = (step.fault.name.clone(), step.target());
        if let Some(place) = overlap {
            let text = format!("two pods of one StatefulSet ordinal ran at once, {place}, after {fault} on {server}");
            self.record.violations.push(text);
        }
        if held.is_ok() && self.observer.refutes(step, &effects) {
            held = Err(Finding::Doubt(format!("{fault} had no effect: no request failed on the link {server}")));
        }
        let is_confirmed = !matches!(held, Err(Finding::Doubt(_)));
        self.report(&Injection { round: step.round, fault, server, from, healed_at, to, is_confirmed, effects });

        Outcome { held, healed, recovered }.conclude(step, self.servers, self.probes, self.record).await;
        Ok(())
    }

    /// Records and prints a fault.
    fn report(&mut self, injection: &Injection) {
        self.probes.finish(self.record);
        self.record.injections.push(injection.clone());

        let Injection { round, fault, server, from, is_confirmed, effects, .. } = injection;
        let outages =
            if *is_confirmed { self.record.describe_outages(&[injection]) } else { "not confirmed".to_owned() };
        println!("{:>6.1} s  {round:<5}  {fault:<17} {server:<22} {outages}", *from as f64 / 1e6);
        if *is_confirmed {
            for (subject, text) in summary::details(effects) {
                println!("{:17}{subject:<17} {text}", "");
            }
        }
    }

    /// Waits until nodes, pods and paths work again, so that the next fault does not add to this one.
    async fn wait_for_clients(&self, step: &Step, baseline: &Baseline, from: u64) -> Result<(), Finding> {
        let stable_since = self.probes.now().saturating_sub(micros(STABLE));
        self.observer.wait_for_recovery(step, baseline, stable_since).await?;

        // The time without failures counts from the last change. Traffic returns to a node only after its recovery.
        let since = match step.fault.kind {
            Kind::Server => stable_since,
            Kind::Timed(_) | Kind::TimedOnAll(_) if step.fault.heal.is_none() => from,
            _ => self.probes.now(),
        };
        let check = async || self.observer.traffic.check_quiet(since, QUIET, |_| true);
        if let Err(reason) = wait(SETTLE_TIMEOUT, check).await {
            println!("          going on, although {reason}");
        }
        Ok(())
    }

    /// Undoes the fault, and waits until the whole control plane works.
    async fn heal(&self, step: &Step, cures: &[Cure]) -> Result<(), Finding> {
        // If the command fails, the server may still be healthy: it may never have been stopped.
        let healed = heal_all(step.fault.kind, cures).await;
        let commands = cures.iter().map(by_hand).collect::<Vec<_>>().join(" & ");
        let timeout = if healed.is_ok() { RECOVERY_TIMEOUT } else { CONFIRM_TIMEOUT };
        let recovered = wait(timeout, async || self.check_stable().await).await;
        self.probes.avoid(None);
        match (healed, recovered) {
            (Ok(()), Ok(())) => Ok(()),
            (Ok(()), Err(reason)) => {
                let name = &step.fault.name;
                Err(Finding::Violation(format!("the cluster has not recovered {timeout:?} after {name}: {reason}")))
            }
            (Err(error), Ok(())) if step.fault.kind.hits_only_servers() => {
                Err(Finding::Doubt(format!("{error:#}, but all servers are healthy")))
            }
            (Err(error), Ok(())) => Err(Finding::Doubt(format!("{error:#}; heal the fault yourself: {commands}"))),
            (Err(error), Err(_)) => {
                Err(Finding::Doubt(format!("a server is still down: {error:#}; heal it yourself: {commands}")))
            }
        }
    }

    /// Checks that all servers stay healthy for [`STABLE`], and that all probes succeed in that time.
    async fn check_stable(&self) -> Result<(), String> {
        let (began, since) = (clock::now(), self.probes.now());
        while began.elapsed() < STABLE {
            self.check_healthy().await?;
            clock::sleep(POLL).await;
        }
        self.probes.unavailable_since(since).map_or(Ok(()), Err)
    }

    async fn check_healthy(&self) -> Result<(), String> {
        for (server, health) in self.servers.iter().zip(join_all(self.servers.iter().map(Api::check_health)).await) {
            health.map_err(|failure| format!("{} is not healthy: {failure}", server.address))?;
        }
        Ok(())
    }
}

/// How the phases of a step have ended.
struct Outcome {
    held: Result<(), Finding>,
    /// Whether the servers are back.
    healed: Result<(), Finding>,
    /// Whether the nodes and pods are.
    recovered: Result<(), Finding>,
}

impl Outcome {
    /// Verifies the writes, and records all findings.
    async fn conclude(self, step: &Step, servers: &[Api], probes: &Probes, record: &mut Record) {
        // Also if a pod is not ready, which must not hide a lost write.
        if self.healed.is_ok() {
            verify_writes(step, servers, probes, record).await;
        }
        for finding in [self.healed, self.recovered, self.held].into_iter().filter_map(Result::err) {
            match finding {
                Finding::Violation(text) => record.violations.push(text),
                Finding::Doubt(text) => record.doubts.push(text),
            }
        }
    }
}

/// Verifies the writes on every server, because each may have a store of its own that has diverged.
async fn verify_writes(step: &Step, servers: &[Api], probes: &Probes, record: &mut Record) {
    for server in servers {
        let read = async || probes.verify_writes(server).await.map_err(|failure| failure.to_string());
        let place = format!("on {} after {} on {}", server.address, step.fault.name, step.target());
        match wait(CONFIRM_TIMEOUT, read).await {
            Ok(found) if found.is_empty() => continue,
            Ok(found) => record.violations.extend(found.into_iter().map(|text| format!("{text}, {place}"))),
            Err(reason) => record.doubts.push(format!("the writes could not be read {place}: {reason}")),
        }
        return;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn unready_pod_does_not_hide_a_lost_write() {
        // Acknowledges every write, and stores none.
        let servers = [Api::fake(Duration::ZERO, |_| (200, r#"{"items": []}"#.to_owned()))];
        let probes = Probes::new(servers[0].clone(), &servers, "n");
        probes.append().await;

        let recovered = Err(Finding::Doubt("a pod is not ready".to_owned()));
        let outcome = Outcome { held: Ok(()), healed: Ok(()), recovered };
        let mut record = Record::default();
        outcome.conclude(&Step::on_node(Kind::Server, "a"), &servers, &probes, &mut record).await;
        assert!(record.violations.iter().any(|text| text.contains("was lost")), "{record:?}");
        assert_eq!(record.doubts, ["a pod is not ready"]);
    }
}
