//! The simulated network: requests go to the other member's gRPC service in this process, late, or not at all.
//!
//! Messages are the real ones, encoded and decoded by tonic; what is missing is HTTP/2, TLS and TCP. As on a TCP
//! connection, messages of one stream keep their order, and a message that is lost takes its stream or call with it.
//! Across streams and calls anything may overtake anything. Calls that a peer may repeat are sometimes delivered twice.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, stream};
use http_body::Frame;
use http_body_util::{BodyExt, BodyStream, Full, StreamBody};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::Service as _;
use tower::util::BoxCloneSyncService;

use super::dice::Dice;
use crate::limits;
use crate::transport::{Broken, Caller, ConnectError, Dial};

/// Calls without effect beyond the first time.
const REPEATABLE: [&str; 4] = ["/Vote", "/TransferLeader", "/Probe", "/Call"];

/// The stream of entries; heartbeats have another one.
const ENTRIES: &str = "/Append";

/// Frames of one body that are on their way at once.
const FRAMES_IN_FLIGHT: usize = 64;

/// Network conditions: loss, duplication and delay.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    /// Per thousand messages.
    pub lost: u64,
    pub doubled: u64,
    /// The longest delay, in microseconds.
    pub slowest: u64,
}

impl Weather {
    /// Nothing is lost, and everything arrives soon.
    pub const FAIR: Self = Self { lost: 0, doubled: 0, slowest: 2_000 };
}

/// A member that runs.
#[derive(Clone)]
pub(crate) struct Attached {
    pub id: u64,
    pub service: Routes,
    /// Cancelled when it crashes.
    pub alive: CancellationToken,
}

/// The network of one simulation. Members are named by their ids.
pub struct Net(Mutex<Inner>);

struct Inner {
    dice: Dice,
    weather: Weather,
    conditions: Conditions,
    lookup_time: Duration,
    cpu_share: Option<CpuShare>,
    /// By address.
    members: BTreeMap<String, Attached>,
    /// Blocked directions, as (from, to).
    blocked: BTreeSet<(u64, u64)>,
    /// Members whose port refuses what others begin.
    refusing: BTreeSet<u64>,
    /// Members whose entries do not arrive.
    withheld: BTreeSet<u64>,
    /// How many arrived.
    messages: u64,
}

/// Properties of every link that last for a whole run.
#[derive(Clone, Copy, Default)]
struct Conditions {
    round_trip: Duration,
    jitter: Duration,
    lost_per_thousand: u64,
}

impl Conditions {
    /// Linux's shortest retransmission timeout, beyond the round trip.
    const RETRANSMISSION: Duration = Duration::from_millis(200);

    /// The time that one message takes.
    fn delay(self, dice: &mut Dice) -> Duration {
        let mut delay = self.round_trip / 2;
        if !self.jitter.is_zero() {
            delay += self.jitter.mul_f64(dice.below(1000) as f64 / 1000.0);
        }
        if self.lost_per_thousand > 0 && dice.chance(self.lost_per_thousand) {
            delay += self.round_trip + Self::RETRANSMISSION;
        }
        delay
    }
}

/// A CPU limit that each member always uses up: it runs at the start of each period, and is throttled for the rest.
#[derive(Clone, Copy)]
struct CpuShare {
    per_thousand: u32,
    since: Instant,
}

impl CpuShare {
    /// The default of the kernel and of Kubernetes.
    const PERIOD_MILLIS: u64 = 100;

    /// The time from `now` until the member runs.
    fn wait(self, member: u64, now: Instant) -> Duration {
        // The periods of different machines are not aligned.
        let phase = Dice::new(member, 0).below(Self::PERIOD_MILLIS);
        let position = ((now - self.since).as_millis() as u64 + phase) % Self::PERIOD_MILLIS;
        let quota = Self::PERIOD_MILLIS * u64::from(self.per_thousand) / 1000;
        if position < quota { Duration::ZERO } else { Duration::from_millis(Self::PERIOD_MILLIS - position) }
    }
}

/// When the first lookup of each address ends, in one process. Later connections use the resolver's cache.
#[derive(Default)]
struct Lookups(Mutex<BTreeMap<String, Instant>>);

impl Lookups {
    /// Waits as long as the real resolver does. Returns whether the address is known by then.
    async fn resolve(&self, addr: &str, lookup_time: Duration) -> bool {
        let now = clock::now();
        let ends = *self.0.lock().entry(addr.to_owned()).or_insert(now + lookup_time);
        let deadline = now + limits::LOOKUP_WAIT;
        if ends > now {
            clock::sleep_until(ends.min(deadline)).await;
        }
        ends <= deadline
    }
}

struct Lost;

fn reset() -> Broken {
    Broken(io::Error::new(io::ErrorKind::ConnectionReset, "simulated: the connection is lost").into())
}

impl Net {
    pub fn new(seed: u64) -> Arc<Self> {
        let inner = Inner {
            dice: Dice::new(seed, 1),
            weather: Weather::FAIR,
            conditions: Conditions::default(),
            lookup_time: Duration::ZERO,
            cpu_share: None,
            members: BTreeMap::new(),
            blocked: BTreeSet::new(),
            refusing: BTreeSet::new(),
            withheld: BTreeSet::new(),
            messages: 0,
        };
        Arc::new(Self(Mutex::new(inner)))
    }

    pub(crate) fn attach(&self, addr: &str, member: Attached) {
        self.0.lock().members.insert(addr.to_owned(), member);
    }

    /// Lets a running member listen at a second address.
    #[cfg(test)]
    pub(crate) fn add_alias(&self, addr: &str, id: u64) {
        let member = self.0.lock().members.values().find(|member| member.id == id).cloned();
        self.attach(addr, member.expect("it runs"));
    }

    pub(crate) fn detach(&self, addr: &str) {
        self.0.lock().members.remove(addr);
    }

    pub fn set_weather(&self, weather: Weather) {
        self.0.lock().weather = weather;
    }

    /// Internal. Sets conditions that [`Net::heal`] leaves in place. A loss costs a retransmission, as with TCP.
    #[doc(hidden)]
    pub fn set_conditions(&self, round_trip: Duration, jitter: Duration, lost_per_thousand: u64) {
        self.0.lock().conditions = Conditions { round_trip, jitter, lost_per_thousand };
    }

    /// Internal. Delays the first connection of each process to each peer, as a slow name server does.
    #[doc(hidden)]
    pub fn set_lookup_time(&self, time: Duration) {
        self.0.lock().lookup_time = time;
    }

    /// Internal. Lets members receive messages and apply entries only during this share of the time.
    #[doc(hidden)]
    pub fn set_cpu_share(&self, per_thousand: u32) {
        self.0.lock().cpu_share = Some(CpuShare { per_thousand, since: clock::now() });
    }

    /// The time until a member is no longer throttled.
    pub(super) fn cpu_wait(&self, member: u64) -> Duration {
        self.0.lock().cpu_share.map_or(Duration::ZERO, |share| share.wait(member, clock::now()))
    }

    /// Nothing gets from one to the other.
    pub fn block(&self, from: u64, to: u64) {
        self.0.lock().blocked.insert((from, to));
    }

    /// A firewall refuses every new call to a member, which goes on to call others.
    pub fn refuse(&self, member: u64) {
        self.0.lock().refusing.insert(member);
    }

    /// Drops a member's entries but not its heartbeats, as a path that loses large packets does.
    pub fn withhold_entries(&self, member: u64) {
        self.0.lock().withheld.insert(member);
    }

    async fn arrive(&self, from: u64) {
        while self.0.lock().withheld.contains(&from) {
            clock::sleep(Duration::from_millis(20)).await;
        }
    }

    pub fn isolate(&self, member: u64, others: impl IntoIterator<Item = u64>) {
        for other in others {
            self.block(member, other);
            self.block(other, member);
        }
    }

    pub fn heal(&self) {
        let mut inner = self.0.lock();
        inner.blocked.clear();
        inner.refusing.clear();
        inner.withheld.clear();
        inner.weather = Weather::FAIR;
    }

    /// How many messages have arrived.
    pub fn messages(&self) -> u64 {
        self.0.lock().messages
    }

    /// The member's connections, for its [`crate::transport::Links`].
    pub(crate) fn dial(self: &Arc<Self>, from: u64, name: &str, alive: &CancellationToken) -> Dial {
        let (net, name, alive) = (Arc::clone(self), Arc::<str>::from(name), alive.clone());
        let lookups = Arc::new(Lookups::default());
        Arc::new(move |peer, _| {
            let way = Way { net: Arc::clone(&net), from, to: 0, ours: alive.clone(), theirs: CancellationToken::new() };
            let (name, addr) = (Arc::clone(&name), peer.peer_addr.clone());
            let lookups = Arc::clone(&lookups);
            BoxCloneSyncService::new(tower::service_fn(move |request| {
                way.clone().call(Arc::clone(&name), addr.clone(), Arc::clone(&lookups), request)
            }))
        })
    }

    /// Takes a message from one member to another, or loses it.
    async fn pass(&self, from: u64, to: u64) -> Result<(), Lost> {
        let (delay, lost) = {
            let mut inner = self.0.lock();
            let Weather { lost, slowest, .. } = inner.weather;
            let conditions = inner.conditions;
            (conditions.delay(&mut inner.dice) + inner.dice.micros(100, slowest.max(200)), inner.dice.chance(lost))
        };
        clock::sleep(delay).await;
        if lost {
            return Err(Lost);
        }
        self.unblocked(from, to, limits::PING_INTERVAL + limits::PING_TIMEOUT).await?;

        let throttled = self.cpu_wait(to);
        if !throttled.is_zero() {
            clock::sleep(throttled).await;
        }
        self.0.lock().messages += 1;
        Ok(())
    }

    /// A short interruption only delays; a longer one is found by pings.
    async fn unblocked(&self, from: u64, to: u64, timeout: Duration) -> Result<(), Lost> {
        let deadline = clock::now() + timeout;
        while self.0.lock().blocked.contains(&(from, to)) {
            if clock::now() >= deadline {
                return Err(Lost);
            }
            clock::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    fn doubled(&self) -> bool {
        let mut inner = self.0.lock();
        let doubled = inner.weather.doubled;
        inner.dice.chance(doubled)
    }
}

/// From one running member to another.
#[derive(Clone)]
struct Way {
    net: Arc<Net>,
    from: u64,
    to: u64,
    ours: CancellationToken,
    theirs: CancellationToken,
}

impl Way {
    fn back(&self) -> Self {
        let Self { net, from, to, ours, theirs } = self.clone();
        Self { net, from: to, to: from, ours: theirs, theirs: ours }
    }

    async fn pass(&self) -> Result<(), Broken> {
        self.net.pass(self.from, self.to).await.map_err(|Lost| reset())
    }

    /// One of the two has crashed.
    async fn cut(&self) {
        tokio::select! {
            biased;
            () = self.ours.cancelled() => (),
            () = self.theirs.cancelled() => (),
        }
    }

    async fn call(
        mut self,
        name: Arc<str>,
        addr: String,
        lookups: Arc<Lookups>,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Broken> {
        let failed = |reason: &str, refused| {
            Broken(ConnectError { addr: addr.clone(), reason: reason.to_owned(), refused }.into())
        };
        let lookup_time = self.net.0.lock().lookup_time;
        if !lookups.resolve(&addr, lookup_time).await {
            return Err(failed("the name server has not responded yet", false));
        }

        let target = {
            let inner = self.net.0.lock();
            inner.members.get(&addr).filter(|member| !inner.refusing.contains(&member.id)).cloned()
        };
        let Some(target) = target else {
            let round_trip = self.net.0.lock().conditions.round_trip;
            clock::sleep(round_trip + Duration::from_millis(1)).await;
            return Err(failed("nobody listens", true));
        };
        (self.to, self.theirs) = (target.id, target.alive.clone());
        for way in [&self, &self.back()] {
            let connecting = self.net.unblocked(way.from, way.to, limits::CONNECT_TIMEOUT);
            connecting.await.map_err(|Lost| failed("no answer", false))?;
        }
        let exchange = self.clone().exchange(name, target.service, request);
        tokio::select! {
            biased;
            () = self.cut() => Err(reset()),
            response = exchange => response,
        }
    }

    async fn exchange(
        self,
        name: Arc<str>,
        mut service: Routes,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, Broken> {
        self.pass().await?;
        let (mut parts, body) = request.into_parts();
        parts.extensions.insert(Caller::of(name));
        let is_unary = REPEATABLE.iter().any(|call| parts.uri.path().ends_with(call));
        let body = if is_unary {
            let whole = body.collect().await.map_err(|_| reset())?.to_bytes();
            if self.net.doubled() {
                let again = http::Request::from_parts(parts.clone(), Body::new(Full::new(whole.clone())));
                let _first = service.call(again).await;
            }
            Body::new(Full::new(whole))
        } else {
            let (net, from, is_large) = (Arc::clone(&self.net), self.from, parts.uri.path().ends_with(ENTRIES));
            let body = self.clone().carry(body).then(move |frame| {
                let net = Arc::clone(&net);
                async move {
                    if is_large {
                        net.arrive(from).await;
                    }
                    frame
                }
            });
            Body::new(StreamBody::new(body))
        };
        let Ok(response) = service.call(http::Request::from_parts(parts, body)).await;
        let (parts, body) = response.into_parts();
        let back = self.back();
        back.pass().await?;
        if is_unary {
            // The body is in the same packet as the headers.
            return Ok(http::Response::from_parts(parts, body));
        }
        Ok(http::Response::from_parts(parts, Body::new(StreamBody::new(back.carry(body)))))
    }

    /// Delivers the frames of a body in order, each after its delay, until one is lost. Frames are in flight
    /// concurrently, so a slow link adds latency without limiting throughput.
    fn carry(self, body: Body) -> impl Stream<Item = Result<Frame<Bytes>, Status>> + Send + 'static {
        let way = self.clone();
        let frames = BodyStream::new(body).map(move |frame| {
            let way = way.clone();
            async move {
                let frame = frame?;
                let lost = |_| Status::unavailable("simulated: the connection is lost");
                way.pass().await.map(|()| frame).map_err(lost)
            }
        });
        let frames = Box::pin(frames.buffered(FRAMES_IN_FLIGHT));
        stream::unfold(Some((self, frames)), |state| async move {
            let (way, mut frames) = state?;
            let frame = tokio::select! {
                biased;
                () = way.cut() => Some(Err(Status::unavailable("simulated: crashed"))),
                frame = frames.next() => frame,
            };
            match frame? {
                Ok(frame) => Some((Ok(frame), Some((way, frames)))),
                Err(status) => Some((Err(status), None)),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttled_member_runs_for_its_share_of_each_period() {
        let share = CpuShare { per_thousand: 50, since: clock::now() };
        let times = || (0..1000).map(|millis| share.since + Duration::from_millis(millis));
        assert_eq!(times().filter(|now| share.wait(1, *now).is_zero()).count(), 50);
        assert!(times().all(|now| share.wait(1, now + share.wait(1, now)).is_zero()));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookup_serves_a_later_attempt() {
        let lookups = Lookups::default();
        for is_known in [false, true, true] {
            assert_eq!(lookups.resolve("peer:1", limits::LOOKUP_WAIT * 3 / 2).await, is_known);
        }
    }
}
