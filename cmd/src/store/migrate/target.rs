//! The target of a migration: a running store, written in transactions of bounded size, several in flight at a time.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pintle_base::clock;
use pintle_etcdctl::client::{CallError, Client, lost};
use pintle_etcdctl::rpc::Request as Call;
use pintle_etcdctl::settings::Settings;
use pintle_etcdctl::{Failure, go};
use pintle_proto::etcdserverpb as e;
use pintle_proto::etcdserverpb::request_op::Request;
use pintle_proto::mvccpb::KeyValue;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::Progress;
use super::source::{LEASES_AT_ONCE, Lease, Page, Pages, failed};

/// The bytes of keys and values in one transaction, unless one pair alone has more. It is well below etcd's default
/// request limit.
const TXN_BYTES: usize = 1 << 20;
/// The maximum number of transactions in flight.
const IN_FLIGHT: usize = 4;
/// How long requests to an unreachable target are retried.
const RETRY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);
const NO_LEASE: &str = "etcdserver: requested lease not found";

/// The options for writing.
#[derive(Clone, Copy)]
pub struct Mode {
    /// Whether leases get their remaining TTL instead of the granted one.
    pub remaining: bool,
    pub overwrite: bool,
    /// The maximum number of keys in one transaction.
    pub most: usize,
}

pub struct Target {
    client: Arc<Client>,
    mode: Mode,
}

/// The target's state before the migration.
#[derive(Debug, Default)]
pub struct Before {
    pub keys: u64,
}

/// The outcome of copying the source's leases.
#[derive(Debug, Default)]
pub struct Leases {
    /// The ids that keys can be attached to.
    granted: BTreeSet<i64>,
    pub made: u64,
    /// Leases whose id the target already had.
    pub found: u64,
    /// Leases that expired before they were copied.
    pub ended: u64,
}

/// The totals of what was written.
#[derive(Debug, Default)]
pub struct Written {
    pub keys: u64,
    pub bytes: u64,
    pub transactions: u64,
    /// The digest of the keys without a lease.
    pub lasting: Sum,
    /// Keys whose lease expired meanwhile, so that the source no longer has them either.
    pub ended: u64,
}

/// A key count, and an order-independent digest of the keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sum {
    pub keys: u64,
    digest: u64,
}

impl Sum {
    fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut hasher = DefaultHasher::new();
        hasher.write_usize(key.len());
        hasher.write(key);
        hasher.write(value);
        self.keys += 1;
        self.digest = self.digest.wrapping_add(hasher.finish());
    }
}

impl Target {
    pub async fn open(settings: Settings, mode: Mode) -> Result<Self, Failure> {
        Ok(Self { client: Arc::new(Client::new(settings).await?), mode })
    }

    /// Checks that the target may be written to.
    ///
    /// # Errors
    /// It is the cluster `source`, or it has keys and `--overwrite` is not set.
    pub async fn check_writable(&self, source: Option<u64>) -> Result<Before, Failure> {
        let all = Bytes::from_static(b"\0");
        let count = e::RangeRequest { key: all.clone(), range_end: all, count_only: true, ..Default::default() };
        let found = self.client.send(count).await.map_err(|error| failed("read the target", &error))?;
        let cluster = found.header.unwrap_or_default().cluster_id;
        if source.is_some_and(|source| source == cluster) {
            return Err(Failure::error("source and target are the same cluster"));
        }
        let keys = u64::try_from(found.count).unwrap_or_default();
        if keys > 0 && !self.mode.overwrite {
            let text = format!("the target has {keys} keys: with --overwrite they are written over, others stay");
            return Err(Failure::error(text));
        }
        Ok(Before { keys })
    }

    /// Grants leases with the source's ids.
    pub async fn grant(&self, leases: &[Lease]) -> Result<Leases, Failure> {
        let mut made = Leases::default();
        let (ended, living): (Vec<Lease>, Vec<Lease>) = leases.iter().partition(|lease| lease.remaining == Some(0));
        made.ended = ended.len() as u64;
        let mut granting = futures::stream::iter(living.into_iter().map(|lease| self.grant_one(lease)))
            .buffer_unordered(LEASES_AT_ONCE);
        while let Some((id, new)) = granting.try_next().await? {
            if new {
                made.made += 1;
            } else {
                made.found += 1;
            }
            made.granted.insert(id);
        }
        Ok(made)
    }

    /// Grants one lease. Returns its id, and whether it is new.
    async fn grant_one(&self, Lease { id, granted, remaining }: Lease) -> Result<(i64, bool), Failure> {
        let ttl = remaining.filter(|_| self.mode.remaining).unwrap_or(granted);
        match self.send_with_retry(e::LeaseGrantRequest { id, ttl }).await {
            Ok(_) => Ok((id, true)),
            Err(error) if error.has_message("etcdserver: lease already exists") => Ok((id, false)),
            Err(error) => Err(failed(&format!("grant lease {id:x}"), &error)),
        }
    }

    /// Writes all pages that arrive.
    pub async fn write(
        &self,
        mut pages: mpsc::Receiver<Page>,
        leases: &Leases,
        progress: &Arc<Progress>,
    ) -> Result<Written, Failure> {
        let (mut written, mut tasks) = (Written::default(), JoinSet::new());
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(page) = pages.recv().await {
            for pair in page? {
                if pair.lease != 0 && !leases.granted.contains(&pair.lease) {
                    written.ended += 1;
                    continue;
                }
                let size = pair.key.len() + pair.value.len();
                if batch.len() >= self.mode.most || bytes + size > TXN_BYTES && !batch.is_empty() {
                    self.send(std::mem::take(&mut batch), &mut tasks, &mut written, progress).await?;
                    bytes = 0;
                }
                bytes += size;
                batch.push(pair);
            }
        }
        if !batch.is_empty() {
            self.send(batch, &mut tasks, &mut written, progress).await?;
        }
        while let Some(done) = tasks.join_next().await {
            written.take(done, progress)?;
        }
        Ok(written)
    }

    async fn send(
        &self,
        batch: Vec<KeyValue>,
        tasks: &mut JoinSet<Result<Written, Failure>>,
        written: &mut Written,
        progress: &Progress,
    ) -> Result<(), Failure> {
        if tasks.len() >= IN_FLIGHT
            && let Some(done) = tasks.join_next().await
        {
            written.take(done, progress)?;
        }
        let one = Self { client: Arc::clone(&self.client), mode: self.mode };
        tasks.spawn(async move { one.put(batch).await });
        Ok(())
    }

    async fn put(&self, batch: Vec<KeyValue>) -> Result<Written, Failure> {
        let mut written = Written { transactions: 1, ..Written::default() };
        match self.send_with_retry(transaction(&batch)).await {
            Ok(_) => batch.iter().for_each(|pair| written.add(pair)),
            // A lease has expired, as it has at the source. Write the keys that are not attached to it.
            Err(error) if error.has_message(NO_LEASE) => {
                for pair in &batch {
                    match self.send_with_retry(transaction(std::slice::from_ref(pair))).await {
                        Ok(_) => written.add(pair),
                        Err(error) if error.has_message(NO_LEASE) => written.ended += 1,
                        Err(error) => return Err(refused(std::slice::from_ref(pair), &error)),
                    }
                }
            }
            Err(error) => return Err(refused(&batch, &error)),
        }
        Ok(written)
    }

    /// Retries a request until a member responds. Only for idempotent requests.
    async fn send_with_retry<Q: Call>(&self, request: Q) -> Result<Q::Response, CallError> {
        let end = clock::now() + RETRY_TIMEOUT;
        loop {
            match self.client.send(request.clone()).await {
                Err(CallError::Refused(status)) if lost(&status) && clock::now() < end => (),
                Err(CallError::DeadlineExceeded) if clock::now() < end => (),
                response => return response,
            }
        }
    }

    /// Reads the target back. Returns the digest of the keys without a lease, and the number of those with one.
    pub async fn sum(&self) -> Result<(Sum, u64), Failure> {
        let (mut lasting, mut leased) = (Sum::default(), 0);
        let mut pages = Pages::new(&self.client, 0);
        while let Some(page) = pages.next().await.map_err(|error| failed("read the target", &error))? {
            for pair in page {
                match pair.lease {
                    0 => lasting.add(&pair.key, &pair.value),
                    _ => leased += 1,
                }
            }
        }
        Ok((lasting, leased))
    }
}

impl Written {
    fn add(&mut self, pair: &KeyValue) {
        self.keys += 1;
        self.bytes += (pair.key.len() + pair.value.len()) as u64;
        if pair.lease == 0 {
            self.lasting.add(&pair.key, &pair.value);
        }
    }

    /// Adds the totals of one transaction.
    fn take(
        &mut self,
        done: Result<Result<Self, Failure>, tokio::task::JoinError>,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let more = done.map_err(|error| Failure::error(error.to_string()))??;
        self.keys += more.keys;
        self.bytes += more.bytes;
        self.transactions += more.transactions;
        self.ended += more.ended;
        self.lasting.keys += more.lasting.keys;
        self.lasting.digest = self.lasting.digest.wrapping_add(more.lasting.digest);
        progress.keys.store(self.keys, Ordering::Relaxed);
        progress.bytes.store(self.bytes, Ordering::Relaxed);
        Ok(())
    }
}

/// Builds a transaction of puts. The keys must be distinct.
fn transaction(batch: &[KeyValue]) -> e::TxnRequest {
    let put = |pair: &KeyValue| {
        let (key, value, lease) = (pair.key.clone(), pair.value.clone(), pair.lease);
        e::RequestOp { request: Some(Request::RequestPut(e::PutRequest { key, value, lease, ..Default::default() })) }
    };
    e::TxnRequest { success: batch.iter().map(put).collect(), ..Default::default() }
}

fn refused(batch: &[KeyValue], error: &CallError) -> Failure {
    match batch {
        [pair] => {
            let (key, bytes) = (go::quote(&pair.key), pair.key.len() + pair.value.len());
            let hint = if bytes > TXN_BYTES { "; the target may need --max-request-bytes" } else { "" };
            failed(&format!("write {key} of {bytes} bytes{hint}"), error)
        }
        _ => {
            let first = batch.first().map(|pair| go::quote(&pair.key)).unwrap_or_default();
            failed(&format!("write {} keys, the first of them {first}", batch.len()), error)
        }
    }
}
