//! The workload of a run: clients, watches of all keys, and polling of the members' status.
//!
//! Always holds: clients start requests at a steady rate whatever happened to earlier ones (open loop), so an outage
//! shows as one. Each client has a bounded number of requests in flight.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::task::Group;
use tokio::sync::Semaphore;

use crate::history::{Event, Outcome, Request, Status};
use crate::mix::Mix;
use crate::port::{Port, Watch};
use crate::recorder::Recorder;
use crate::wire::Client;

#[doc(hidden)]
pub use crate::compat::load::*;

/// Maximum number of requests that a client has in flight.
const MAX_IN_FLIGHT: usize = 32;
/// Timeout of a request. It is longer than any election, so a request that waits for a leader gets its response.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);
const LOOK: Duration = Duration::from_millis(250);
/// Interval between compactions, and the number of revisions that each one retains.
const COMPACT: Duration = Duration::from_secs(7);
const KEPT: i64 = 2_000;
/// Under a light load a compaction keeps only the requests of this many seconds, so that short runs are compacted, too.
const KEPT_SECONDS: i64 = 10;
/// How long a lagging watch is disconnected, and how long it is connected in between.
const LAG: Duration = Duration::from_secs(10);
const CATCH_UP: Duration = Duration::from_secs(1);
const BETWEEN_COMMANDS: Duration = Duration::from_millis(100);

/// Starts a client of `member` that begins a request every `period`.
pub fn client(mix: Mix, member: usize, port: impl Port, period: Duration, recorder: &Recorder, group: &Group) {
    let (recorder, own) = (recorder.clone(), group.clone());
    let (mix, permits) = (Arc::new(Mutex::new(mix)), Arc::new(Semaphore::new(MAX_IN_FLIGHT)));
    let stop = group.token();
    group.spawn_until_stopped("client", async move {
        let mut ticker = clock::ticker(period);
        loop {
            ticker.tick().await;
            let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else { continue };
            if stop.is_cancelled() {
                return;
            }
            let op = recorder.number();
            let request = mix.lock().next_request(op);
            let (recorder, port, mix) = (recorder.clone(), port.clone(), Arc::clone(&mix));
            // Not stopped with the group, which waits: every request gets its outcome.
            own.spawn("request", async move {
                match recorder.send(op, &port, member, &request, REQUEST_TIMEOUT).await {
                    Outcome::Done { revision, answer } => mix.lock().learn(&request, revision, &answer),
                    Outcome::Refused(_) => mix.lock().refused(),
                    Outcome::Unknown(_) => (),
                }
                drop(permit);
            });
        }
    });
}

/// Removes old revisions now and then, as users of a store do.
pub fn compact(clients: Vec<Client>, revision: impl Fn() -> i64 + Send + 'static, recorder: &Recorder, group: &Group) {
    compact_for_rate(u32::MAX, clients, revision, recorder, group);
}

/// [`compact`] for a load of `rate` requests a second.
pub(crate) fn compact_for_rate(
    rate: u32,
    clients: Vec<Client>,
    revision: impl Fn() -> i64 + Send + 'static,
    recorder: &Recorder,
    group: &Group,
) {
    let (recorder, kept) = (recorder.clone(), KEPT.min(i64::from(rate) * KEPT_SECONDS));
    group.spawn_until_stopped("compact", async move {
        for (member, client) in clients.iter().enumerate().cycle() {
            clock::sleep(COMPACT).await;
            let old = revision() - kept;
            if old > 1 {
                let request = Request::Compact { revision: old };
                recorder.send(recorder.number(), client, member, &request, REQUEST_TIMEOUT).await;
            }
        }
    });
}

/// Watches all keys through one member from revision `from`, and resumes whenever the watch breaks. Returns the shared
/// position of the watch.
pub fn watch<P: Port>(
    member: usize,
    port: P,
    prefix: &str,
    from: i64,
    recorder: &Recorder,
    group: &Group,
) -> Arc<Mutex<i64>> {
    let watch = Watch::new(u32::try_from(member).unwrap_or(u32::MAX), from, recorder.clone());
    let position = watch.position();
    let prefix = prefix.to_owned();
    group.spawn_until_stopped("watch", async move {
        loop {
            watch.begin(member);
            // Whatever the reason: it goes on from where it was.
            let _ = port.follow(&prefix, &watch).await;
            clock::sleep(Duration::from_millis(50)).await;
        }
    });
    position
}

/// A watch that is disconnected most of the time, and resumes from an old revision. A member that restarted meanwhile
/// has to serve it from disk, which the watches that keep up almost never cause.
pub(crate) fn lagging_watch(watch: Watch, member: usize, port: impl Port, prefix: &str, group: &Group) {
    let prefix = prefix.to_owned();
    // From now on the checker keeps the revisions that this watch has not shown yet.
    watch.begin(member);
    group.spawn_until_stopped("lagging watch", async move {
        loop {
            clock::sleep(LAG).await;
            watch.begin(member);
            // After an error or the timeout alike, it resumes where it was.
            let _ = clock::timeout(CATCH_UP, port.follow(&prefix, &watch)).await;
        }
    });
}

/// Polls a member's status, and records it when it changes and otherwise once a second. `period` is that of the
/// member's client: a light load polls less often, so that polling is not most of the work.
pub fn look(period: Duration, member: usize, wire: Client, recorder: &Recorder, group: &Group) {
    let recorder = recorder.clone();
    group.spawn_until_stopped("look", async move {
        let (mut ticker, mut last, mut recorded) = (clock::ticker(LOOK.max(period * 4)), None, clock::now());
        loop {
            ticker.tick().await;
            let status = wire.status(LOOK).await.map_or(Status::default(), |member| member.status);
            let changed = last
                .is_none_or(|last: Status| (last.up, last.leads, last.term) != (status.up, status.leads, status.term));
            if changed || recorded.elapsed() >= Duration::from_secs(1) {
                (last, recorded) = (Some(status), clock::now());
                recorder.record(Event::Status { member, status });
            }
        }
    });
}

/// Runs the user's own command repeatedly, with the members' addresses in `ETCDCTL_ENDPOINTS`.
pub fn command(command: &[String], endpoints: &[String], recorder: &Recorder, group: &Group) {
    let Some((program, arguments)) = command.split_first() else { return };
    let mut own = tokio::process::Command::new(program);
    own.args(arguments).env("ETCDCTL_ENDPOINTS", endpoints.join(",")).stdin(std::process::Stdio::null());
    own.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::piped()).kill_on_drop(true);
    let recorder = recorder.clone();
    group.spawn_until_stopped("command", async move {
        loop {
            let began = recorder.now();
            let failed = match own.output().await {
                Ok(output) if output.status.success() => None,
                Ok(output) => {
                    let said = String::from_utf8_lossy(&output.stderr);
                    Some(format!("{}: {}", output.status, said.trim().lines().last().unwrap_or_default()))
                }
                Err(error) => Some(error.to_string()),
            };
            recorder.record(Event::Command { began, failed });
            clock::sleep(BETWEEN_COMMANDS).await;
        }
    });
}
