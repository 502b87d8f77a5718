//! Watch fan-out: puts a key repeatedly, and measures the time until its last watcher receives the event.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use pintle_base::{clock, rng};
use pintle_proto::etcdserverpb::watch_request::RequestUnion;
use pintle_proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
use prost::Message;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::load::Measurement;
use super::wire::{Event, Field, Fields, Messages, Wire};
use crate::stats::Sample;

/// Watchers that share one stream, as those of a kube-apiserver do.
const PER_STREAM: usize = 100;
/// The maximum number of connections that watchers share.
const CONNECTIONS: usize = 64;
/// The timeout for an event to reach all watchers.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Counts the watchers that have received the newest event, against the expected number.
#[derive(Default)]
struct Deliveries {
    count: AtomicUsize,
    wanted: AtomicUsize,
    all: Notify,
}

impl Deliveries {
    fn expect(&self, count: usize) {
        self.count.store(0, Ordering::SeqCst);
        self.wanted.store(count, Ordering::SeqCst);
    }

    fn one(&self) {
        if self.count.fetch_add(1, Ordering::SeqCst) + 1 == self.wanted.load(Ordering::SeqCst) {
            self.all.notify_one();
        }
    }

    async fn wait(&self) -> Result<()> {
        if clock::timeout(TIMEOUT, self.all.notified()).await.is_err() {
            let (count, wanted) = (self.count.load(Ordering::SeqCst), self.wanted.load(Ordering::SeqCst));
            bail!("{count} of {wanted} watchers responded within {} s", TIMEOUT.as_secs());
        }
        Ok(())
    }
}

fn key(number: usize) -> Bytes {
    Bytes::from(format!("/bench-watched/{number:06}"))
}

/// Established watchers, spread evenly over `keys` keys. Dropping this closes their streams.
pub struct Watchers {
    deliveries: Arc<Deliveries>,
    streams: JoinSet<Result<()>>,
    count: usize,
    keys: usize,
    writer: Wire,
}

impl Watchers {
    pub async fn create(addresses: &[String], count: usize, keys: usize) -> Result<Self> {
        let deliveries = Arc::new(Deliveries::default());
        deliveries.expect(count);
        let mut streams = JoinSet::new();
        let groups: Vec<Vec<usize>> =
            (0..count).collect::<Vec<_>>().chunks(PER_STREAM).map(|watchers| watchers.to_vec()).collect();
        let connections = groups.len().min(CONNECTIONS);
        for (at, address) in addresses.iter().cycle().take(connections).enumerate() {
            let wire = Wire::connect(address).await?;
            let groups = groups.iter().skip(at).step_by(connections).cloned().collect();
            streams.spawn(listen(wire, groups, keys, Arc::clone(&deliveries)));
        }
        let writer = Wire::connect(addresses.first().context("an address is needed")?).await?;
        let mut watchers = Self { deliveries, streams, count, keys, writer };
        watchers.wait_for_all().await.context("create watchers")?;
        Ok(watchers)
    }

    /// Waits until all expected watchers have reported, or a stream fails.
    async fn wait_for_all(&mut self) -> Result<()> {
        tokio::select! {
            all = self.deliveries.wait() => all,
            Some(ended) = self.streams.join_next() => {
                ended.context("a listener panicked")??;
                bail!("a stream ended");
            }
        }
    }

    /// Generates events for `time`. Each sample is the time from the start of a put until its last watcher receives it.
    pub async fn events(&mut self, time: Duration) -> Result<Measurement> {
        let (started, mut samples) = (clock::now(), Vec::new());
        while started.elapsed() < time {
            let watched = self.keys.min(self.count);
            let number = usize::try_from(rng::below(watched as u64))?;
            self.deliveries.expect(self.count / self.keys + usize::from(number < self.count % self.keys));
            let began = clock::now();
            self.put(number)?;
            let (deliveries, writer, streams) = (&self.deliveries, &mut self.writer, &mut self.streams);
            let written = clock::timeout(TIMEOUT, wait_for_response(writer));
            let all = async {
                tokio::select! {
                    all = deliveries.wait() => all.map(|()| began.elapsed()),
                    Some(_) = streams.join_next() => bail!("a stream ended"),
                }
            };
            let (written, took) = tokio::join!(written, all);
            written.context("a put was not answered")??;
            samples.push(Sample::new(started.elapsed(), took?));
        }
        Ok(Measurement { samples, elapsed: started.elapsed() })
    }

    fn put(&mut self, number: usize) -> Result<()> {
        let value = Bytes::from_static(&[b'x'; 64]);
        let put = PutRequest { key: key(number), value, ..PutRequest::default() };
        let stream = self.writer.open("/etcdserverpb.KV/Put");
        self.writer.send(stream, &put.encode_to_vec(), true);
        Ok(())
    }
}

/// Waits for the response to the request in flight.
async fn wait_for_response(wire: &mut Wire) -> Result<()> {
    let mut responses = 0;
    loop {
        while let Some(event) = wire.event()? {
            match event {
                Event::Data { .. } => responses += 1,
                Event::Ended { .. } if responses == 0 => bail!("a put was refused"),
                Event::Ended { .. } => return Ok(()),
            }
        }
        wire.turn(None).await?;
    }
}

/// Opens a stream for each group of watchers, and counts each watcher's creation and events. Streams open one at a
/// time, because servers disconnect a client that sends many small frames at once.
async fn listen(mut wire: Wire, groups: Vec<Vec<usize>>, keys: usize, deliveries: Arc<Deliveries>) -> Result<()> {
    let mut streams: HashMap<u32, Messages> = HashMap::new();
    let mut groups = groups.into_iter();
    let mut creating = 0;
    loop {
        if creating == 0
            && let Some(watchers) = groups.next()
        {
            creating = watchers.len();
            let stream = wire.open("/etcdserverpb.Watch/Watch");
            streams.insert(stream, Messages::default());
            for watcher in watchers {
                let create = WatchCreateRequest { key: key(watcher % keys), ..WatchCreateRequest::default() };
                let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
                wire.send(stream, &request.encode_to_vec(), false);
            }
        }
        wire.turn(None).await?;
        while let Some(event) = wire.event()? {
            let (stream, bytes) = match event {
                Event::Data { stream, bytes } => (stream, bytes),
                Event::Ended { .. } => bail!("a stream of watchers ended"),
            };
            let messages = streams.get_mut(&stream).context("a response on an unknown stream")?;
            messages.take(&bytes, |reply| {
                match response_kind(reply)? {
                    ResponseKind::Created => creating -= 1,
                    ResponseKind::Events => {}
                    ResponseKind::Nothing => return Ok(()),
                }
                deliveries.one();
                Ok(())
            })?;
        }
    }
}

/// The kind of a watch response.
#[derive(Debug, PartialEq, Eq)]
enum ResponseKind {
    Created,
    Events,
    Nothing,
}

fn response_kind(reply: &[u8]) -> Result<ResponseKind> {
    for field in Fields(reply) {
        match field? {
            Field::Number(3, 1) => return Ok(ResponseKind::Created),
            Field::Bytes(11, _) => return Ok(ResponseKind::Events),
            Field::Number(4, 1) => bail!("a watcher was canceled"),
            _ => {}
        }
    }
    Ok(ResponseKind::Nothing)
}

#[cfg(test)]
mod tests {
    use pintle_proto::etcdserverpb::WatchResponse;
    use pintle_proto::mvccpb;

    use super::*;

    #[test]
    fn creation_and_events_count_and_progress_does_not() {
        let says = |reply: &WatchResponse| response_kind(&reply.encode_to_vec()).ok();
        let event = mvccpb::Event::default();
        assert_eq!(says(&WatchResponse { created: true, ..WatchResponse::default() }), Some(ResponseKind::Created));
        assert_eq!(
            says(&WatchResponse { events: vec![event; 2], ..WatchResponse::default() }),
            Some(ResponseKind::Events)
        );
        assert_eq!(says(&WatchResponse { watch_id: 4, ..WatchResponse::default() }), Some(ResponseKind::Nothing));
        assert_eq!(says(&WatchResponse { canceled: true, ..WatchResponse::default() }), None);
    }
}
