//! Injects the faults of a drill, one at a time: inject, confirm, hold until the others have taken over, heal, and
//! verify the writes.

use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use pintle_base::clock;
use tokio_util::sync::CancellationToken;

use super::api::Api;
use super::plan::Step;
use super::probes::Probes;
use super::record::{Injection, Record};
use crate::guard::{Cure, Guard};
use crate::shell::quoted;

/// Time for which all servers must be healthy before a fault.
const STABLE: Duration = Duration::from_secs(3);
/// Time for the cluster to become stable before the first fault.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for a server to become unavailable after the user's command has ended.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(15);
/// A fault lasts at least this long, so that it outlasts etcd's election timeout.
const HOLD: Duration = Duration::from_secs(5);
/// Time for the other servers to take over: eight times the default lease of upstream's controller manager.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for a healed server to become healthy. A static pod in CrashLoopBackOff may need five minutes.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(360);
/// Time for the probes' requests to a server to end before its fault.
const DRAIN: Duration = Duration::from_millis(500);
const POLL: Duration = Duration::from_millis(200);
/// A wait says what it waits for at this interval.
const PROGRESS: Duration = Duration::from_secs(10);

pub(super) struct Rounds<'a> {
    pub servers: &'a [Api],
    pub probes: &'a Probes,
    pub guard: &'a Guard,
    pub stop: &'a CancellationToken,
    pub record: &'a mut Record,
}

/// The reason why a drill ends early.
enum Finding {
    Violation(String),
    Doubt(String),
}

impl Rounds<'_> {
    /// Runs the steps until the first finding, which goes into the record.
    pub async fn run(mut self, steps: &[Step]) -> Result<()> {
        if let Err(reason) = wait(START_TIMEOUT, async || self.check_stable().await).await {
            self.record.doubts.push(format!("no fault was injected, because {reason}"));
            return Ok(());
        }
        println!("{:>8}  {:<5}  {:<17} {:<22} longest outage", "start", "round", "fault", "server");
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
        let (server, address) = (step.inject.member, &step.inject.endpoint);
        self.probes.avoid(Some(server));
        clock::sleep(DRAIN).await;
        self.guard.harm(&step.heal)?;
        let from = self.probes.now();
        let held = self.inject_and_hold(step).await;
        let healed_at = self.probes.now();
        // Also after a command without a visible effect: it may have done a part of its work, or hit another server.
        let recovered = self.heal(step).await;
        self.guard.healed(server)?;
        let (fault, to) = (step.fault.name().to_owned(), self.probes.now());
        let is_confirmed = !matches!(held, Err(Finding::Doubt(_)));
        let injection =
            Injection { round: step.round, fault, server: address.clone(), from, healed_at, to, is_confirmed };
        self.probes.finish(self.record);
        let outages =
            if is_confirmed { self.record.describe_outages(&[&injection]) } else { "not confirmed".to_owned() };
        println!("{:>6.1} s  {:<5}  {:<17} {address:<22} {outages}", from as f64 / 1e6, step.round, injection.fault);
        self.record.injections.push(injection);
        if recovered.is_ok() {
            self.verify_writes(step).await;
        }
        for finding in [recovered, held].into_iter().filter_map(Result::err) {
            match finding {
                Finding::Violation(text) => self.record.violations.push(text),
                Finding::Doubt(text) => self.record.doubts.push(text),
            }
        }
        Ok(())
    }

    async fn inject_and_hold(&self, step: &Step) -> Result<(), Finding> {
        // Never cancelled: a command that is still running could undo the healing.
        step.inject.run().await.map_err(|error| Finding::Doubt(format!("{error:#}")))?;
        tokio::select! {
            held = self.hold(step) => held,
            () = self.stop.cancelled() => Err(Finding::Doubt(format!("{} was cut short", step.fault.name()))),
        }
    }

    async fn hold(&self, step: &Step) -> Result<(), Finding> {
        let (server, name) = (self.servers[step.inject.member].for_probes(), step.fault.name());
        let (address, command) = (&server.address, &step.inject.command);
        let is_down = async || {
            // Twice, because one slow response of a busy server is no evidence.
            let is_healthy = server.check_health().await.is_ok() || server.check_health().await.is_ok();
            if is_healthy { Err(format!("{address} is still healthy")) } else { Ok(()) }
        };
        let no_effect =
            |reason| Finding::Doubt(format!("{name} had no effect: {reason} {CONFIRM_TIMEOUT:?} after `{command}`"));
        wait(CONFIRM_TIMEOUT, is_down).await.map_err(no_effect)?;
        clock::sleep(HOLD).await;
        let since = self.probes.now();
        let no_failover = |reason| {
            Finding::Violation(format!(
                "there was no failover within {FAILOVER_TIMEOUT:?} of {name} on {address}: {reason}"
            ))
        };
        wait(FAILOVER_TIMEOUT, async || self.probes.unavailable_since(since).map_or(Ok(()), Err))
            .await
            .map_err(no_failover)?;
        is_down().await.map_err(|_| {
            Finding::Doubt(format!("{address} came back by itself during {name}; `{command}` must keep it down"))
        })
    }

    /// Undoes the fault, and waits until the whole control plane works.
    async fn heal(&self, step: &Step) -> Result<(), Finding> {
        // If the command fails, the server may still be healthy: it may never have been stopped.
        let healed = step.heal.run().await;
        let timeout = if healed.is_ok() { RECOVERY_TIMEOUT } else { CONFIRM_TIMEOUT };
        let recovered = wait(timeout, async || self.check_stable().await).await;
        self.probes.avoid(None);
        match (healed, recovered) {
            (Ok(()), Ok(())) => Ok(()),
            (Ok(()), Err(reason)) => {
                let name = step.fault.name();
                Err(Finding::Violation(format!("the cluster has not recovered {timeout:?} after {name}: {reason}")))
            }
            (Err(error), Ok(())) => Err(Finding::Doubt(format!("{error:#}, but all servers are healthy"))),
            (Err(error), Err(_)) => Err(Finding::Doubt(format!(
                "a server is still down: {error:#}; heal it yourself: {}",
                by_hand(&step.heal)
            ))),
        }
    }

    /// Checks that all servers stay healthy for [`STABLE`], and that all probes succeed in that time.
    async fn check_stable(&self) -> Result<(), String> {
        let (began, since, servers) = (clock::now(), self.probes.now(), self.servers);
        while began.elapsed() < STABLE {
            for (server, health) in servers.iter().zip(join_all(servers.iter().map(Api::check_health)).await) {
                health.map_err(|failure| format!("{} is not healthy: {failure}", server.address))?;
            }
            clock::sleep(POLL).await;
        }
        self.probes.unavailable_since(since).map_or(Ok(()), Err)
    }

    /// Verifies the writes on every server, because each may have a store of its own that has diverged.
    async fn verify_writes(&mut self, step: &Step) {
        for server in self.servers {
            let read = async || self.probes.verify_writes(server).await.map_err(|failure| failure.to_string());
            let place = format!("on {} after {} on {}", server.address, step.fault.name(), step.inject.endpoint);
            match wait(CONFIRM_TIMEOUT, read).await {
                Ok(found) if found.is_empty() => continue,
                Ok(found) => self.record.violations.extend(found.into_iter().map(|text| format!("{text}, {place}"))),
                Err(reason) => self.record.doubts.push(format!("the writes could not be read {place}: {reason}")),
            }
            return;
        }
    }
}

/// Repeats `check` until it succeeds. Returns its last error after `timeout`.
async fn wait<T>(timeout: Duration, check: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let (began, mut reported) = (clock::now(), clock::now());
    loop {
        match check().await {
            Err(reason) if began.elapsed() < timeout => {
                if reported.elapsed() >= PROGRESS {
                    reported = clock::now();
                    println!("          waiting for {} s: {reason}", began.elapsed().as_secs());
                }
                clock::sleep(POLL).await;
            }
            result => return result,
        }
    }
}

/// A command with its variables, as the user would type it.
fn by_hand(Cure { member, endpoint, signal, command }: &Cure) -> String {
    format!("MEMBER={member} ENDPOINT={} SIGNAL={} sh -c {}", quoted(endpoint), quoted(signal), quoted(command))
}
