//! The probe manager: starts and stops the probe tasks of a pod's containers, and holds their results.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use k8s_openapi::api::core::v1::{Container, ObjectReference, Pod, Probe};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::rng;
use pintle_base::task::{Group, catch_async};
use pintle_client::failures::Failure;
use pintle_client::object::reference;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use super::Context;
use super::images::about;
use super::observed::{Observed, ObservedContainer};
use super::plan::{Probed, StopReason};
use super::probes::{self, Counter, Kind, ProbeResult, Target, Timing};
use crate::pod_spec::members::{self, Member};

/// The shortest pause between the readiness probes of a container that is starting.
const STARTING_PAUSE: Duration = Duration::from_millis(200);

type Found = Arc<Mutex<BTreeMap<String, Probed>>>;

/// Probe tasks of one pod.
pub struct Probers {
    context: Arc<Context>,
    group: Group,
    wake: Arc<Notify>,
    found: Found,
    /// The containers with running probe tasks, and the tokens that stop them.
    running: BTreeMap<String, Stops>,
}

/// Stops the probes of one container.
struct Stops {
    all: CancellationToken,
    /// Stops the liveness and startup probes, whose failure kills the container.
    liveness_and_startup: CancellationToken,
}

impl Drop for Probers {
    fn drop(&mut self) {
        self.stop_all();
    }
}

impl Probers {
    pub fn new(context: Arc<Context>, group: Group, wake: Arc<Notify>) -> Self {
        Self { context, group, wake, found: Arc::default(), running: BTreeMap::new() }
    }

    /// Returns the current probe results of each container.
    pub fn found(&self) -> BTreeMap<String, Probed> {
        self.found.lock().clone()
    }

    pub fn stop_all(&mut self) {
        for stops in std::mem::take(&mut self.running).into_values() {
            stops.all.cancel();
        }
    }

    /// Stops the liveness and startup probes of a terminating pod. Readiness probes continue, because Services still
    /// send traffic to a terminating container that is ready.
    pub fn stop_liveness_and_startup(&mut self) {
        for stops in self.running.values().filter(|stops| !stops.liveness_and_startup.is_cancelled()) {
            stops.liveness_and_startup.cancel();
        }
        for probed in self.found.lock().values_mut() {
            (probed.started, probed.failed) = (true, None);
        }
    }

    /// Starts probes of containers that run and stops those of containers that do not.
    pub fn follow(&mut self, pod: &Arc<Pod>, observed: &Observed) {
        let alive: BTreeSet<&str> =
            observed.containers.iter().filter(|one| one.running()).map(|one| one.id.as_str()).collect();
        self.running.retain(|id, stops| {
            let keep = alive.contains(id.as_str());
            if !keep {
                stops.all.cancel();
            }
            keep
        });
        self.found.lock().retain(|id, _| alive.contains(id.as_str()));
        for container in members::init(pod).chain(members::apps(pod)) {
            if let Some(current) = observed.current(&container.name).filter(|current| current.running())
                && !self.running.contains_key(&current.id)
            {
                self.begin(pod, &container, current, observed);
            }
        }
    }

    fn begin(&mut self, pod: &Arc<Pod>, container: &Member<'_>, current: &ObservedContainer, observed: &Observed) {
        let probes = [
            (Kind::Startup, &container.startup_probe),
            (Kind::Liveness, &container.liveness_probe),
            (Kind::Readiness, &container.readiness_probe),
        ];
        if probes.iter().all(|(_, probe)| probe.is_none()) {
            return;
        }
        // A container that was ready before the agent restarted stays ready until its probe says otherwise.
        let known = adopted(pod, &current.id);
        let first = Probed {
            started: container.startup_probe.is_none() || known.is_some_and(|(started, _)| started),
            ready: container.readiness_probe.is_none() || known.is_some_and(|(_, ready)| ready),
            failed: None,
        };
        let started = CancellationToken::new();
        if first.started {
            started.cancel();
        }
        self.found.lock().insert(current.id.clone(), first);
        let all = self.group.token().child_token();
        let stops = Stops { liveness_and_startup: all.child_token(), all };
        let ip = observed.sandbox().and_then(|sandbox| sandbox.ips.first().cloned());
        let ip = ip.or_else(|| self.context.host_ips.first().cloned()).unwrap_or_default();
        let age = if known.is_some() { age_of(current) } else { Duration::ZERO };
        for (kind, probe) in probes {
            let Some(probe) = probe.clone() else { continue };
            let target = Target {
                runtime: Arc::clone(&self.context.runtime),
                container_id: current.id.clone(),
                ip: ip.clone(),
                container: Container::clone(container),
            };
            let task = Task {
                context: Arc::clone(&self.context),
                pod: Arc::clone(pod),
                about: about(pod, container),
                found: Arc::clone(&self.found),
                wake: Arc::clone(&self.wake),
                started: started.clone(),
                age,
                kind,
                probe,
                target,
            };
            let stop = if kind == Kind::Readiness { stops.all.clone() } else { stops.liveness_and_startup.clone() };
            let pod = Arc::clone(pod);
            self.group.spawn("probe", async move {
                if let Some(Err(panic)) = stop.run_until_cancelled(catch_async(Box::pin(task.run()))).await {
                    let _failure = Failure::panicked("prober", reference(pod.as_ref()), &panic);
                    stop.cancelled().await;
                }
            });
        }
        self.running.insert(current.id.clone(), stops);
    }
}

/// Returns (started, ready) from the container's last status in the API.
fn adopted(pod: &Pod, id: &str) -> Option<(bool, bool)> {
    let status = pod.status.as_ref()?;
    let all = status.container_statuses.iter().flatten().chain(status.init_container_statuses.iter().flatten());
    let found =
        all.into_iter().find(|status| status.container_id.as_deref().is_some_and(|known| known.ends_with(id)))?;
    Some((found.started == Some(true), found.ready))
}

/// Returns how long the container has run, or zero if that is unknown.
fn age_of(container: &ObservedContainer) -> Duration {
    match u64::try_from(container.started_at) {
        Ok(0) | Err(_) => Duration::ZERO,
        Ok(nanos) => clock::wall().duration_since(UNIX_EPOCH + Duration::from_nanos(nanos)).unwrap_or_default(),
    }
}

/// Returns the delay before a probe's first attempt. `None` for a startup probe that has already passed, because it
/// need not pass a second time.
fn first_delay(kind: Kind, initial_delay: Duration, age: Duration, has_started: bool) -> Option<Duration> {
    if kind == Kind::Startup && has_started {
        return None;
    }
    Some(initial_delay.saturating_sub(age))
}

/// Returns the pause after a readiness probe of a container that has not passed one yet. The first probe usually comes
/// before the program listens, and a whole period would add 10 s to each start.
fn pause_while_starting(probed_for: Duration, period: Duration) -> Duration {
    (probed_for / 3).max(STARTING_PAUSE).min(period)
}

struct Task {
    context: Arc<Context>,
    pod: Arc<Pod>,
    /// The object that probe events refer to.
    about: ObjectReference,
    found: Found,
    wake: Arc<Notify>,
    /// Fires when the startup probe has passed, so that the other probes begin at once and not a period later.
    started: CancellationToken,
    /// How long the container had run when this agent adopted it.
    age: Duration,
    kind: Kind,
    probe: Probe,
    target: Target,
}

impl Task {
    async fn run(self) {
        let pace = Timing::of(&self.probe);
        let mut counter = Counter::new(pace);
        let Some(delay) = first_delay(self.kind, pace.delay, self.age, self.started.is_cancelled()) else { return };
        clock::sleep(delay).await;
        if self.adopted_agent_restart() {
            clock::sleep(rng::jitter(pace.period / 4, 1.0)).await; // not all probes of a node at once
        }
        if self.kind != Kind::Startup {
            self.started.cancelled().await;
        }
        let began = clock::now();
        let mut is_starting = self.kind == Kind::Readiness && !self.adopted_agent_restart();
        let mut next_event = began;
        loop {
            let mut outcome = probes::run(&self.probe, &self.target, pace.timeout).await;
            if matches!(outcome, ProbeResult::Failure(_))
                && self.kind != Kind::Readiness
                && self.dials_lost_address().await
            {
                outcome = ProbeResult::Unknown(format!("the node does not have its address {}", self.target.ip));
            }

            is_starting &= matches!(outcome, ProbeResult::Failure(_));
            let mut event = |reason, what: &str, text: &str| {
                if !is_starting || clock::now() >= next_event {
                    next_event = clock::now() + pace.period;
                    let text = format!("{} probe {what}: {text}", self.kind.word());
                    self.context.recorder.warning(self.about.clone(), reason, text);
                }
            };
            match &outcome {
                ProbeResult::Success => (),
                ProbeResult::Warning(text) => event("ProbeWarning", "warning", text),
                ProbeResult::Failure(text) => event("Unhealthy", "failed", text),
                ProbeResult::Unknown(text) => event("Unhealthy", "errored and resulted in unknown state", text),
            }
            if !matches!(outcome, ProbeResult::Unknown(_))
                && let Some(result) = counter.take(!matches!(outcome, ProbeResult::Failure(_)))
                && self.record(result, &outcome)
            {
                return;
            }
            let pause = if is_starting { pause_while_starting(began.elapsed(), pace.period) } else { pace.period };
            clock::sleep(pause).await;
        }
    }

    /// Whether the probe goes to a node address that the machine has lost. Restarting the container would not help.
    async fn dials_lost_address(&self) -> bool {
        let http_host = self.probe.http_get.as_ref().and_then(|action| action.host.as_deref());
        let tcp_host = self.probe.tcp_socket.as_ref().and_then(|action| action.host.as_deref());
        let has_host = http_host.or(tcp_host).is_some_and(|host| !host.is_empty());
        if self.probe.exec.is_some() || has_host || !self.context.host_ips.contains(&self.target.ip) {
            return false;
        }

        let Ok(ip) = self.target.ip.parse::<IpAddr>() else { return false };
        !ip.is_loopback() && matches!(pintle_netlink::address::interface_of(ip).await, Ok(None))
    }

    fn adopted_agent_restart(&self) -> bool {
        adopted(&self.pod, &self.target.container_id).is_some()
    }

    /// Records a result. Returns true if this probe is finished.
    fn record(&self, success: bool, outcome: &ProbeResult) -> bool {
        let text = match outcome {
            ProbeResult::Success | ProbeResult::Warning(_) | ProbeResult::Unknown(_) => String::new(),
            ProbeResult::Failure(text) => text.clone(),
        };
        let mut found = self.found.lock();
        let Some(probed) = found.get_mut(&self.target.container_id) else { return true };
        let before = probed.clone();
        let over = match (self.kind, success) {
            (Kind::Readiness, ready) => {
                probed.ready = ready;
                false
            }
            (Kind::Startup, true) => {
                probed.started = true;
                self.started.cancel();
                true
            }
            (Kind::Startup, false) => {
                probed.failed = Some(StopReason::Startup(text));
                true
            }
            (Kind::Liveness, true) => false,
            (Kind::Liveness, false) => {
                probed.failed = Some(StopReason::Liveness(text));
                true
            }
        };
        let changed = *probed != before;
        drop(found);
        if changed {
            self.wake.notify_one();
        }
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agent_restart_repeats_neither_startup_probe_nor_initial_delay() {
        let seconds = Duration::from_secs;
        assert_eq!(first_delay(Kind::Startup, seconds(60), seconds(480), true), None);
        assert_eq!(first_delay(Kind::Startup, seconds(60), seconds(20), false), Some(seconds(40)));
        assert_eq!(first_delay(Kind::Liveness, seconds(60), seconds(480), true), Some(Duration::ZERO));
    }

    #[test]
    fn starting_container_is_probed_soon_and_then_at_its_period() {
        let pause = |seconds| pause_while_starting(Duration::from_secs(seconds), Duration::from_secs(10)).as_millis();
        assert_eq!([0, 3, 600].map(pause), [200, 1000, 10_000]);
    }
}
