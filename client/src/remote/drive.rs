//! Keeps one connection alive: the only task that dials.
//!
//! Always holds: at most one connection takes new requests; one that was abandoned [drains](super::drain).

use std::sync::Arc;

use pintle_base::backoff::Backoff;
use pintle_base::error::Chain;
use pintle_base::{clock, rng, task};
use tokio::sync::{mpsc, oneshot, watch};

use super::activity::Activity;
use super::dial::{Dialed, Protocol, dial_any};
use super::drain::Drained;
use super::gate::Gate;
use super::ping::PingTimer;
use super::standby::{Move, Prepared, Standby};
use super::timeouts::Timeouts;
use super::{Command, Endpoint, Live, Options, State};
use crate::limits;

pub(super) struct Driver {
    options: Options,
    gate: Option<Arc<dyn Gate>>,
    /// The servers in the order they will be tried.
    ring: Vec<Endpoint>,
    state: watch::Sender<State>,
    current: watch::Sender<Option<Endpoint>>,
    commands: mpsc::Receiver<Command>,
    group: task::Group,
    next_id: u64,
    timeouts: Timeouts,
    /// Ping timer of the live connection, or of the last one.
    beat: PingTimer,
    standby: Standby,
    /// The connection that a move has prepared, between the end of the old one and its own use.
    successor: Option<Box<Dialed>>,
}

const RENEWED: &str = "the certificate was renewed";
const MOVED: &str = "moving to another server, to balance their load";
const UNKNOWN: &str = "it is not among the known servers";

/// How a connection ended.
struct End {
    why: String,
    /// The server did not respond to a ping in time.
    silence: bool,
}

/// The instant from which the server counts as silent.
fn silent_since(activity: &Activity, since: clock::Instant) -> clock::Instant {
    activity.last().max(since)
}

impl End {
    fn left(why: &str) -> Self {
        Self { why: why.to_owned(), silence: false }
    }
}

impl Driver {
    pub(super) fn new(
        options: Options,
        gate: Option<Arc<dyn Gate>>,
        state: watch::Sender<State>,
        current: watch::Sender<Option<Endpoint>>,
        commands: mpsc::Receiver<Command>,
        group: task::Group,
    ) -> Self {
        let mut ring = options.endpoints.clone();
        rng::shuffle(&mut ring);
        Self {
            options,
            gate,
            ring,
            state,
            current,
            commands,
            group,
            next_id: 1,
            timeouts: Timeouts::FIRST,
            beat: PingTimer::default(),
            standby: Standby::default(),
            successor: None,
        }
    }

    /// Runs until the last [`Connection`](super::Connection) is dropped.
    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::new(limits::REDIAL_FIRST, limits::REDIAL_MAX);
        while !self.commands.is_closed() {
            let name = self.options.server_name.as_deref();
            let dialed = match self.successor.take() {
                Some(dialed) => Ok(*dialed),
                None => dial_any(&self.ring, &self.options.tls, name, self.gate.as_deref(), self.timeouts()).await,
            };
            match dialed {
                Ok(dialed) => {
                    backoff.reset();
                    if let (Some(gate), Some(response)) = (&self.gate, &dialed.response) {
                        gate.enter(response).await;
                    }
                    if self.hold(dialed).await && self.beat.times() > 1 {
                        let most = self.beat.interval() * 3 / 2;
                        let spread = rng::jitter(most, 1.0) - most;
                        self.execute_commands_for(limits::KEEP_ALIVE_INTERVAL + spread).await;
                    }
                }
                Err(failures) => {
                    if failures.silence {
                        self.timeouts.silence();
                    }
                    let failures = failures.texts.join("; ");
                    tracing::warn!(failures, "no server reachable, will retry");
                    self.state.send_modify(|state| state.last_failure = Arc::from(failures));
                    // Thousands of clients must not all return within two seconds of their server.
                    let delay = backoff.next_delay() * self.beat.times();
                    self.execute_commands_for(delay).await;
                }
            }
        }
    }

    fn timeouts(&self) -> Timeouts {
        self.timeouts.at_least(self.beat.times())
    }

    /// Offers the connection to requests until it ends or is abandoned. Returns true if the server's other clients have
    /// probably lost it too.
    async fn hold(&mut self, dialed: Dialed) -> bool {
        let Dialed { endpoint, sender, protocol, activity, beat, .. } = dialed;
        beat.set(self.beat.interval());
        self.beat = beat;
        let id = self.next_id;
        self.next_id += 1;
        let mut ended = self.spawn_protocol(protocol);
        tracing::info!(%endpoint, "connected to server");
        let drained = Drained::default();
        let live = Live { id, endpoint: endpoint.clone(), sender, drained: drained.clone() };
        self.state.send_modify(|state| state.live = Some(live));
        self.current.send_replace(Some(endpoint.clone()));
        let (mut proven, mut since) = (clock::now() + limits::STABLE_CONNECTION, clock::now());
        let End { why, silence } = loop {
            let limit = self.beat.interval() + self.timeouts().ping();
            tokio::select! {
                biased;
                end = &mut ended => break end.unwrap_or_else(|_| End::left("closed")),
                () = clock::sleep_until(silent_since(&activity, since) + limit) => {
                    let due = silent_since(&activity, since) + limit;
                    if due.elapsed() > limits::OVERSLEPT {
                        // This process was paused. Data that arrived meanwhile has not been read yet.
                        since = clock::now();
                    } else if due <= clock::now() {
                        break End { why: format!("silent for {limit:?}"), silence: true };
                    }
                },
                () = clock::sleep_until(proven) => {
                    self.timeouts.proven();
                    proven += limits::STABLE_CONNECTION;
                }
                command = self.commands.recv() => match command {
                    Some(command) => if let Some(why) = self.execute(command, id, &endpoint) { break End::left(why) },
                    None => break End::left("not used any more"),
                },
                prepared = self.standby.prepared() => if self.accept(*prepared) { break End::left(MOVED) },
            }
        };
        self.standby = Standby::default();
        if silence {
            self.timeouts.silence();
            activity.cut(); // nothing more will arrive: fail the pending requests now
        } else if !self.commands.is_closed() {
            // Not after the last handle is dropped: its streams have no next connection to move to.
            self.start_drain(drained);
        }
        self.state.send_modify(|state| {
            state.live = None;
            state.last_failure = Arc::from(format!("{endpoint}: {why}"));
        });
        self.current.send_replace(None);
        tracing::info!(%endpoint, why, "left server");
        self.put_last(&endpoint);
        why != RENEWED && why != MOVED
    }

    fn prepare(&mut self, request: Move, live: &Endpoint) {
        let refusal = if request.endpoint == *live {
            "it is in use already"
        } else if !self.ring.contains(&request.endpoint) {
            UNKNOWN
        } else {
            let timeouts = self.timeouts();
            return self.standby.start(request, &self.options, self.gate.clone(), timeouts);
        };
        // The caller may have stopped waiting.
        let _ = request.outcome.send(Err(refusal.to_owned()));
    }

    /// Returns true if the prepared connection is to replace the live one. Its server may have been removed meanwhile.
    fn accept(&mut self, Prepared { dialed, outcome }: Prepared) -> bool {
        let is_server = self.ring.contains(&dialed.endpoint);
        if is_server {
            self.successor = Some(Box::new(dialed));
        }
        let _ = outcome.send(if is_server { Ok(()) } else { Err(UNKNOWN.to_owned()) });
        is_server
    }

    /// Drives the connection's protocol in a separate task. The receiver gets the reason why it ended.
    fn spawn_protocol(&self, protocol: Protocol) -> oneshot::Receiver<End> {
        let (end, ended) = oneshot::channel();
        self.group.spawn_until_stopped("connection-protocol", async move {
            let _ = end.send(match protocol.await {
                Ok(()) => End::left("closed by the server"),
                Err(error) => End { why: Chain(&error).to_string(), silence: error.is_timeout() },
            });
        });
        ended
    }

    /// Ends the watches of an abandoned connection, so that they move to the next one. The end of [`Protocol`] only
    /// means that no more requests are sent: the HTTP/2 library serves open streams in a task of its own.
    fn start_drain(&self, drained: Drained) {
        self.group.spawn_until_stopped("connection-drain", async move {
            clock::sleep(limits::DRAIN).await;
            drained.0.cancel();
        });
    }

    /// Executes a command. Returns the reason if connection `id` must be abandoned.
    fn execute(&mut self, command: Command, id: u64, endpoint: &Endpoint) -> Option<&'static str> {
        match command {
            Command::Abandon(abandoned) => (abandoned == id).then_some("it takes no more requests"),
            Command::Tls(tls) => {
                self.options.tls = tls;
                Some(RENEWED)
            }
            Command::Beat(beat) => {
                self.beat.set(beat);
                None
            }
            Command::Move(request) => {
                self.prepare(*request, endpoint);
                None
            }
            Command::Endpoints(endpoints) => {
                self.replace_ring(endpoints);
                (!self.ring.contains(endpoint)).then_some("it is not a server any more")
            }
        }
    }

    fn replace_ring(&mut self, mut endpoints: Vec<Endpoint>) {
        endpoints.sort();
        endpoints.dedup();
        rng::shuffle(&mut endpoints);
        self.ring = endpoints;
    }

    /// The server that was just left is tried last.
    fn put_last(&mut self, endpoint: &Endpoint) {
        if let Some(at) = self.ring.iter().position(|other| other == endpoint) {
            let servers = self.ring.len();
            self.ring.rotate_left((at + 1) % servers);
        }
    }

    /// Waits for `delay`, or until there is something new to try.
    async fn execute_commands_for(&mut self, delay: std::time::Duration) {
        let until = clock::now() + delay;
        loop {
            match clock::timeout(until.saturating_duration_since(clock::now()), self.commands.recv()).await {
                Ok(Some(Command::Abandon(_) | Command::Move(_))) => (),
                Ok(Some(Command::Beat(beat))) => self.beat.set(beat),
                Ok(Some(Command::Tls(tls))) => return self.options.tls = tls,
                Ok(Some(Command::Endpoints(endpoints))) => return self.replace_ring(endpoints),
                Ok(None) | Err(_) => return clock::sleep_until(until).await,
            }
        }
    }
}
