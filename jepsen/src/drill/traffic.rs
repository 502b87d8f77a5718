//! The clients' requests during a drill: sends those from outside the cluster, and fetches the results of the client
//! pods through the API's pod proxy. The pods keep their results while no server or no network is there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::task::Group;

use super::api::{items, text};
use super::application::{Application, Route, Routes};
use super::impact::{Measurement, NODE_PORT, PATHS, Stream, Window};
use super::instances::{self, Fate, Overlap, Testimony};
use super::manifests::CLIENT;
use super::nodes::Node;
use super::pod::schedule::{Schedule, is_exhaustion};
use super::pod::wire::{Report, Sample};
use super::pod::{PORT, micros};
use super::probes::Probes;
use super::request::Target;
use super::wait::wait;
use crate::page::duration;

/// Time for proxies and load balancers to program a new path.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time between two reports of a client pod.
const REPORT_PERIOD: Duration = Duration::from_millis(500);
/// Longer than a probe's: a late report is as good as a prompt one, and a busy node must still be measured.
const REPORT_TIMEOUT: Duration = Duration::from_secs(6);
/// Time for the results of a fault's last requests to arrive.
const RESULT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Traffic {
    probes: Arc<Probes>,
    /// Of one request.
    timeout: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By path, and by the client's node or the target's address.
    streams: BTreeMap<(String, String), Stream>,
    /// Paths that are not measured, with the reason.
    missing: BTreeMap<String, String>,
    /// By node.
    testimonies: BTreeMap<String, Testimony>,
    /// Why a node's latest report could not be fetched.
    fetch_errors: BTreeMap<String, String>,
    /// Failures before this time belong to the start of the application.
    counted_from: u64,
    notes: Vec<String>,
}

impl Traffic {
    pub fn new(probes: Arc<Probes>, timeout: Duration) -> Self {
        Self { probes, timeout, state: Mutex::default() }
    }

    /// Starts the load on all routes and URLs that work. Returns sentences about the others.
    pub async fn start(self: &Arc<Self>, application: &Application<'_>, routes: Routes, tasks: &Group) -> Vec<String> {
        let mut outside: BTreeMap<String, Vec<Target>> = BTreeMap::new();
        for url in &application.options.url {
            outside.insert(url.to_string(), Target::of_url(url).into_iter().collect());
        }
        for (path, route) in routes {
            match route {
                Ok(Route::Inside { period, .. }) => self.state.lock().expect_reports(path, period, application.hosts),
                Ok(Route::Outside(addresses)) => {
                    let targets = addresses.iter().filter_map(|at| Target::of_application(at, &application.host()));
                    outside.insert(path.to_owned(), targets.collect());
                }
                Err(reason) => self.state.lock().leave_out(path, reason),
            }
        }

        let clients: Vec<String> = self.state.lock().testimonies.keys().cloned().collect();
        for node in clients {
            tasks.spawn_until_stopped("reports", Arc::clone(self).collect(application.namespace.to_owned(), node));
        }
        join_all(outside.iter().map(|(path, targets)| self.start_outside(application, path, targets, tasks))).await;

        let since = self.probes.now();
        if wait(ROUTE_TIMEOUT, async || self.check_quiet(since, Duration::ZERO, |_| true)).await.is_err() {
            self.state.lock().drop_dead_streams(since);
        }
        let mut state = self.state.lock();
        state.counted_from = self.probes.now();
        std::mem::take(&mut state.notes)
    }

    pub fn measures(&self, path: &str) -> bool {
        self.state.lock().streams.values().any(|stream| stream.path == path)
    }

    /// When the client on `node` last reported, if it ever did.
    pub fn reported_at(&self, node: &str) -> Option<u64> {
        self.state.lock().testimonies.get(node).map(|testimony| testimony.reported_at).filter(|time| *time > 0)
    }

    /// Checks that each selected stream has had no failure for the time `quiet` after `since`.
    pub fn check_quiet(&self, since: u64, quiet: Duration, select: impl Fn(&Stream) -> bool) -> Result<(), String> {
        // A request that hangs shows only after its timeout.
        let quiet = micros(quiet + self.timeout);
        let state = self.state.lock();
        state.streams.values().filter(|stream| select(stream)).try_for_each(|stream| stream.check_quiet(since, quiet))
    }

    /// Checks that each stream works again after `since`.
    pub fn check_recovered(&self, since: u64) -> Result<(), String> {
        // One response would hide a partial outage. Only the user's URLs may fail now and then without a fault.
        let is_built_in = |stream: &Stream| stream.is_to_single_pod() || PATHS.contains(&stream.path.as_str());
        self.check_quiet(since, Duration::ZERO, is_built_in)?;

        let state = self.state.lock();
        state.streams.values().filter(|one| one.last_success <= since).try_for_each(|one| one.check_quiet(since, 0))
    }

    /// Waits for the results of all requests that were sent before `time`.
    pub async fn wait_for_results(&self, time: u64) {
        let complete = time + micros(self.timeout + REPORT_PERIOD);
        let check = || {
            let state = self.state.lock();
            let late = state.streams.values().find(|stream| stream.last_success.max(stream.last_failure) < complete);
            late.map_or(Ok(()), |stream| Err(format!("results of {} {} are missing", stream.path, stream.name)))
        };
        let _ = wait(RESULT_TIMEOUT, async || check()).await; // missing results make their path "not measured"
    }

    /// The number of requests that failed between the previous fault and this one, and a remark for each stream of them.
    pub fn failed_before(&self, window: Window) -> (u64, Vec<String>) {
        let state = self.state.lock();
        let is_between = |one: &Sample| (state.counted_from..window.from).contains(&one.sent) && !window.contains(one);
        let mut total = 0;
        let mut remarks = Vec::new();
        // The drill itself moves the single pods in that time.
        for stream in state.streams.values().filter(|stream| !stream.is_to_single_pod()) {
            let between = stream.samples.iter().filter(|one| is_between(one));
            let failures: Vec<_> = between.filter_map(|one| Some((one.sent, one.error.as_ref()?))).collect();
            let (Some((first, error)), Some((last, _))) = (failures.iter().min(), failures.iter().max()) else {
                continue;
            };
            total += failures.len() as u64;
            remarks.push(format!(
                "{} {}: {} failed from {} to {} before the fault, first: {error}",
                stream.path,
                stream.name,
                failures.len(),
                duration(window.from - first),
                duration(window.from - last),
            ));
        }
        (total, remarks)
    }

    /// Measures each path without the streams that depend on the `removed` node, and forgets the fault's samples.
    pub fn measure(&self, window: Window, removed: Option<&str>) -> BTreeMap<String, Measurement> {
        let mut state = self.state.lock();
        let mut paths: BTreeMap<String, Measurement> =
            state.missing.iter().map(|(path, reason)| (path.clone(), Measurement::missing(reason))).collect();
        for path in state.streams.values().map(|stream| &stream.path).collect::<BTreeSet<_>>() {
            let streams = state.streams.values().filter(|stream| stream.path == *path && !stream.depends_on(removed));
            paths.insert(path.clone(), Measurement::of(&streams.collect::<Vec<_>>(), window));
        }

        for stream in state.streams.values_mut() {
            stream.samples.retain(|sample| sample.sent >= window.to);
        }
        state.counted_from = window.to;
        paths
    }

    pub fn overlap(&self, window: Window, fate: impl Fn(&str) -> Fate) -> Overlap {
        let state = self.state.lock();
        let nodes: Vec<_> = state.testimonies.iter().map(|(node, one)| (node.as_str(), one, fate(node))).collect();
        instances::overlap(&nodes, window)
    }

    /// Shares the path's rate among those of its `targets` that respond.
    async fn start_outside(
        self: &Arc<Self>,
        application: &Application<'_>,
        path: &str,
        targets: &[Target],
        tasks: &Group,
    ) {
        let results = join_all(targets.iter().map(|target| self.wait_for_response(path, target))).await;
        let working = targets.iter().zip(&results).filter(|(_, result)| result.is_ok());
        let working: Vec<Target> = working.map(|(target, _)| target.clone()).collect();
        let mut errors = results.into_iter().filter_map(Result::err);

        let mut state = self.state.lock();
        if working.is_empty() {
            state.leave_out(path, errors.next().unwrap_or_else(|| "it has no address".to_owned()));
            return;
        }
        state.notes.extend(errors.map(|error| format!("An address is left out: {error}.")));

        let period = application.options.period(working.len());
        for (position, target) in working.iter().enumerate() {
            // Clients can avoid a lost machine's address only if there is another one.
            let node = if working.len() > 1 { owner(application.hosts, target) } else { None };
            let name = format!("to {}", target.address);
            let key = (path.to_owned(), target.address.to_string());
            state
                .streams
                .insert(key.clone(), Stream { path: path.to_owned(), name, node, period, ..Stream::default() });

            let schedule = Schedule { period, due: self.probes.now() + application.options.period(position) };
            tasks.spawn_until_stopped("load", Arc::clone(self).send(key, target.clone(), schedule, tasks.clone()));
        }
    }

    async fn wait_for_response(&self, path: &str, target: &Target) -> Result<(), String> {
        let describe = |error: std::io::Error| format!("{path} to {} fails: {error}", target.address);
        wait(ROUTE_TIMEOUT, async || target.get(self.timeout).await.map_err(describe)).await
    }

    /// Sends each request in a task of its own, so that one that hangs does not delay the next.
    async fn send(self: Arc<Self>, key: (String, String), target: Target, mut schedule: Schedule, tasks: Group) {
        loop {
            sleep_unless_late(schedule.delay(self.probes.now())).await;
            tasks.spawn_until_stopped("request", Arc::clone(&self).request(key.clone(), target.clone()));
        }
    }

    async fn request(self: Arc<Self>, key: (String, String), target: Target) {
        let sent = self.probes.now();
        let error = match target.get(self.timeout).await {
            Err(error) if is_exhaustion(&error) => return,
            result => result.err().map(|error| error.to_string()),
        };
        if error.is_none() && key.0 == NODE_PORT {
            self.probes.observe_service();
        }
        if let Some(stream) = self.state.lock().streams.get_mut(&key) {
            stream.push(Sample { sent, took: self.probes.now() - sent, error });
        }
    }

    /// Fetches the reports of the client on `node`, whose pod may be replaced.
    async fn collect(self: Arc<Self>, namespace: String, node: String) {
        let pods = format!("/api/v1/namespaces/{namespace}/pods");
        let mut pod = None;
        let mut received = (0, 0);
        loop {
            match self.fetch(&pods, &node, pod.take(), received).await {
                Ok((name, report)) => {
                    pod = Some(name);
                    received = (report.process, report.next);
                    self.state.lock().add_report(&node, report, self.probes.now());
                }
                Err(reason) => {
                    self.state.lock().fetch_errors.insert(node.clone(), reason);
                }
            }
            clock::sleep(REPORT_PERIOD).await;
        }
    }

    /// Returns the pod's name and its next report.
    async fn fetch(
        &self,
        pods: &str,
        node: &str,
        pod: Option<String>,
        (process, next): (u64, usize),
    ) -> Result<(String, Report), String> {
        let api = self.probes.server().with_timeout(REPORT_TIMEOUT);
        let pod = match pod {
            Some(pod) => pod,
            None => {
                let path = format!("{pods}?labelSelector=app%3D{CLIENT}&fieldSelector=spec.nodeName%3D{node}");
                let list = api.get(&path).await.map_err(|failure| failure.to_string())?;
                let running = items(&list["items"]).iter().find(|pod| pod["status"]["phase"] == "Running");
                text(&running.ok_or("its pod does not run")?["metadata"]["name"])
            }
        };

        let body = api.get_text(&format!("{pods}/{pod}:{PORT}/proxy/report/{process}/{next}")).await;
        let report = Report::parse(&body.map_err(|failure| failure.to_string())?);
        Ok((pod, report.ok_or("its report is malformed")?))
    }
}

impl State {
    fn leave_out(&mut self, path: &str, reason: String) {
        self.notes.push(format!("{path} is not measured: {reason}."));
        self.missing.insert(path.to_owned(), reason);
    }

    fn expect_reports(&mut self, path: &str, period: u64, hosts: &[Node]) {
        for Node { name: node, .. } in hosts {
            let name = format!("from {node}");
            let stream = Stream { path: path.to_owned(), name, node: Some(node.clone()), period, ..Stream::default() };
            self.streams.insert((path.to_owned(), node.clone()), stream);
            self.testimonies.entry(node.clone()).or_default();
        }
    }

    fn add_report(&mut self, node: &str, report: Report, now: u64) {
        self.fetch_errors.remove(node);
        let origin = self.testimonies.entry(node.to_owned()).or_default().add(&report, now);
        for (path, sample) in report.samples {
            if let Some(stream) = self.streams.get_mut(&(path, node.to_owned())) {
                stream.push(Sample { sent: origin.saturating_add(sample.sent), ..sample });
            }
        }
    }

    /// Gives up each path of which a stream has had no success after `since`.
    fn drop_dead_streams(&mut self, since: u64) {
        let mut dead = BTreeMap::new();
        for ((path, node), stream) in self.streams.iter().filter(|(_, stream)| stream.last_success <= since) {
            let reason = match self.fetch_errors.get(node) {
                Some(error) => format!("the client on {node} cannot be read through the pod proxy: {error}"),
                None => stream.check_quiet(since, 0).err().unwrap_or_default(),
            };
            dead.insert(path.clone(), reason);
        }

        self.streams.retain(|(path, _), _| !dead.contains_key(path));
        for (path, reason) in dead {
            self.leave_out(&path, reason);
        }
    }
}

/// Even a sleep of zero waits for the timer's next turn, so a busy machine would never catch up.
async fn sleep_unless_late(delay: Duration) {
    if !delay.is_zero() {
        clock::sleep(delay).await;
    }
}

/// The node whose own address `target` has.
fn owner(nodes: &[Node], target: &Target) -> Option<String> {
    let ip: IpAddr = target.address.host().trim_matches(['[', ']']).parse().ok()?;
    nodes.iter().find(|node| node.addresses.contains(&ip)).map(|node| node.name.clone())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::drill::api::{Api, PROBE_TIMEOUT};

    fn traffic_with_slow_api() -> Traffic {
        let api = Api::fake(PROBE_TIMEOUT * 2, |_| (200, Report::default().to_string()));
        Traffic::new(Arc::new(Probes::new(api.clone(), &[api], "n")), Duration::from_secs(1))
    }

    #[tokio::test(start_paused = true)]
    async fn report_may_take_longer_than_a_probe() {
        traffic_with_slow_api().fetch("/pods", "a", Some("client".to_owned()), (0, 0)).await.expect("a report");
    }

    #[tokio::test]
    async fn partial_outage_is_a_recovery_only_for_a_url() {
        for (path, has_recovered) in [(NODE_PORT, false), ("http://shop/", true)] {
            let stream =
                Stream { path: path.to_owned(), last_failure: 9_000_000, last_success: 9_010_000, ..Stream::default() };
            let traffic = traffic_with_slow_api();
            traffic.state.lock().streams.insert((path.to_owned(), String::new()), stream);
            assert_eq!(traffic.check_recovered(0).is_ok(), has_recovered, "{path}");
        }
    }

    #[test]
    fn late_request_does_not_wait_for_the_timer() {
        assert!(sleep_unless_late(Duration::ZERO).now_or_never().is_some());
    }
}
