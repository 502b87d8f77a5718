//! Closed-loop clients for the store benchmark. Each repeats one kind of request and waits for the response before the
//! next. The clients that share a connection run in one task.
//!
//! An unexpected response ends the measurement. Both systems are driven by the same code.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pintle_base::clock::{self, Instant};
use pintle_common::progress::periodic::Progress;
use tokio::task::JoinSet;

use super::requests::{Data, Fill, Generator, Workload};
use super::wire::{Event, Messages, Wire};
use crate::stats::Sample;

/// Clients that share one connection, unless that makes fewer connections than `CONNECTIONS_MIN`, as a kube-apiserver's
/// callers do.
const PER_CONNECTION: usize = 16;
const CONNECTIONS_MIN: usize = 6;
/// The timeout for outstanding responses.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of clients that populate a store, each with one large transaction in flight.
const FILLERS: usize = 24;

/// The samples of one measurement.
pub struct Measurement {
    pub samples: Vec<Sample>,
    pub elapsed: Duration,
}

/// How many connections `clients` clients use.
pub fn connections(clients: usize) -> usize {
    clients.div_ceil(PER_CONNECTION).max(CONNECTIONS_MIN.min(clients))
}

/// Clients that run until [`Running::end`] is called.
pub struct Running {
    tasks: JoinSet<Result<Vec<Sample>>>,
    over: Arc<AtomicBool>,
    pub started: Instant,
}

impl Running {
    /// Connects `clients` clients to `addresses` round-robin and starts them. `rate` limits their combined requests per
    /// second.
    pub async fn start(
        workload: &Workload,
        addresses: &[String],
        clients: usize,
        data: Data,
        rate: Option<f64>,
    ) -> Result<Self> {
        let count = connections(clients);
        let mut wires = Vec::with_capacity(count);
        for address in addresses.iter().cycle().take(count) {
            wires.push(Wire::connect(address).await?);
        }
        let (over, started) = (Arc::new(AtomicBool::new(false)), clock::now());
        let pause = rate.map(|rate| Duration::from_secs_f64(clients as f64 / rate));
        let mut tasks = JoinSet::new();
        for (at, wire) in wires.into_iter().enumerate() {
            // The first connections take the remainder.
            let here = clients / count + usize::from(at < clients % count);
            let slots = (0..here).map(|slot| {
                // Paced clients begin spread over the first pause.
                let part = (slot * count + at) as f64 / clients as f64;
                Slot::new(Generator::new(workload.clone(), data), started + pause.unwrap_or_default().mul_f64(part))
            });
            let slots = slots.collect();
            tasks.spawn(
                Connection { wire, slots, streams: HashMap::new(), started, pause, over: Arc::clone(&over) }.run(),
            );
        }
        Ok(Self { tasks, over, started })
    }

    /// Lets the clients run for `time`, or until one fails.
    pub async fn work(&mut self, time: Duration) -> Result<()> {
        tokio::select! {
            ended = self.tasks.join_next() => match ended {
                Some(ended) => {
                    ended.context("a client panicked")??;
                    bail!("a client ended before its time");
                }
                None => bail!("there is no client"),
            },
            () = clock::sleep(time) => Ok(()),
        }
    }

    /// Stops the clients and waits for the responses in flight.
    pub async fn end(mut self) -> Result<Measurement> {
        self.over.store(true, Ordering::Relaxed);
        let mut samples = Vec::new();
        let all = async {
            while let Some(ended) = self.tasks.join_next().await {
                samples.extend(ended.context("a client panicked")??);
            }
            anyhow::Ok(())
        };
        clock::timeout(TIMEOUT, all).await.with_context(|| format!("no response for {} s", TIMEOUT.as_secs()))??;
        if samples.is_empty() {
            bail!("no request was answered in time");
        }
        Ok(Measurement { samples, elapsed: self.started.elapsed() })
    }
}

/// `clients` clients send one request after the other for `time`.
pub async fn run(
    workload: &Workload,
    addresses: &[String],
    clients: usize,
    time: Duration,
    data: Data,
) -> Result<Measurement> {
    let mut running = Running::start(workload, addresses, clients, data, None).await?;
    running.work(time).await?;
    running.end().await
}

/// Writes every key of `data`, `passes` times over, while reporting progress.
pub async fn fill(addresses: &[String], data: Data, passes: u64, what: &str) -> Result<()> {
    let next = Arc::new(AtomicU64::new(0));
    let fill = Workload::Fill(Fill { next: Arc::clone(&next), items: data.keys * passes });
    let mut running = Running::start(&fill, addresses, FILLERS, data, None).await?;
    let mut progress = Progress::new(what, data.keys * passes);
    loop {
        let ended = match clock::timeout(Duration::from_millis(100), running.tasks.join_next()).await {
            Err(_) => {
                progress.report(next.load(Ordering::Relaxed).min(data.keys * passes));
                continue;
            }
            Ok(ended) => ended,
        };
        match ended {
            Some(ended) => drop(ended.context("a client panicked")?.with_context(|| what.to_owned())?),
            None => break,
        }
    }
    progress.end();
    Ok(())
}

/// One client of a connection.
struct Slot {
    generator: Generator,
    /// Whether a request is in flight.
    busy: bool,
    /// Whether the client has sent its last request.
    done: bool,
    began: Instant,
    /// When a paced client sends its next request.
    due: Instant,
    /// Its stream, if that lasts longer than a request.
    stream: Option<u32>,
    messages: Messages,
    responses: usize,
}

impl Slot {
    fn new(generator: Generator, due: Instant) -> Self {
        Self {
            generator,
            busy: false,
            done: false,
            began: due,
            due,
            stream: None,
            messages: Messages::default(),
            responses: 0,
        }
    }
}

struct Connection {
    wire: Wire,
    slots: Vec<Slot>,
    /// The slot that owns each stream.
    streams: HashMap<u32, usize>,
    started: Instant,
    pause: Option<Duration>,
    over: Arc<AtomicBool>,
}

impl Connection {
    async fn run(mut self) -> Result<Vec<Sample>> {
        let mut samples = Vec::new();
        let mut message = Vec::new();
        loop {
            let now = clock::now();
            let over = self.over.load(Ordering::Relaxed);
            for at in 0..self.slots.len() {
                if !self.slots[at].busy && !self.slots[at].done && (over || self.slots[at].due <= now) {
                    self.next_request(at, now, over, &mut message)?;
                }
            }
            if self.slots.iter().all(|slot| slot.done) {
                return Ok(samples);
            }
            let idle = self.slots.iter().filter(|slot| !slot.busy && !slot.done);
            let due = idle.map(|slot| slot.due).min();
            self.wire.turn(due).await?;
            while let Some(event) = self.wire.event()? {
                let Some(at) = self.handle_event(event)? else { continue };
                let now = clock::now();
                let slot = &mut self.slots[at];
                slot.busy = false;
                samples.push(Sample::new(now - self.started, now - slot.began));
                match self.pause {
                    None => slot.due = now,
                    // A client that is late sends at once, and its latency counts from the scheduled time.
                    Some(pause) => slot.due += pause,
                }
                let over = self.over.load(Ordering::Relaxed);
                if over || self.slots[at].due <= now {
                    self.next_request(at, now, over, &mut message)?;
                }
            }
        }
    }

    fn next_request(&mut self, at: usize, now: Instant, over: bool, message: &mut Vec<u8>) -> Result<()> {
        let slot = &mut self.slots[at];
        message.clear();
        let call = if over { None } else { slot.generator.next_request(message)? };
        let Some(call) = call else {
            slot.done = true;
            return Ok(());
        };
        // Timer granularity is not the server's fault, but a longer delay is (coordinated omission).
        slot.began = if self.pause.is_some() && now - slot.due > GRAIN { slot.due } else { now };
        slot.busy = true;
        slot.responses = 0;
        let stream = match slot.stream.filter(|_| call.stays) {
            Some(stream) => stream,
            None => {
                let stream = self.wire.open(call.path);
                self.streams.insert(stream, at);
                slot.stream = call.stays.then_some(stream);
                stream
            }
        };
        self.wire.send(stream, message, !call.stays);
        Ok(())
    }

    /// Handles an event, and returns the slot whose request it completes.
    fn handle_event(&mut self, event: Event) -> Result<Option<usize>> {
        match event {
            Event::Data { stream, bytes } => {
                let Some(&at) = self.streams.get(&stream) else { return Ok(None) };
                let Slot { generator, messages, responses, stream: lasting, .. } = &mut self.slots[at];
                messages.take(&bytes, |message| {
                    *responses += 1;
                    generator.check_response(message)
                })?;
                Ok((*lasting == Some(stream) && *responses > 0).then_some(at))
            }
            Event::Ended { stream } => {
                let Some(at) = self.streams.remove(&stream) else { return Ok(None) };
                let slot = &self.slots[at];
                if slot.stream == Some(stream) || slot.responses != 1 {
                    bail!("a request was refused: {}", slot.generator.name());
                }
                Ok(Some(at))
            }
        }
    }
}

/// The resolution of the runtime's timers.
const GRAIN: Duration = Duration::from_millis(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_clients_have_connections_of_their_own_and_many_share_them() {
        assert_eq!([1, 4, 64, 256, 1000].map(connections), [1, 4, 6, 16, 63]);
    }
}
