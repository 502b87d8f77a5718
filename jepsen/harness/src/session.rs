//! The clients' side of a run: workload, watches, and the final recovery check. It is the same for real and simulated
//! members, and for the store and the Kubernetes API.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::join_all;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_proto::etcdserverpb::HashKvResponse;
use tonic::{Code, Status};

use crate::history::{Event, Keys, Outcome, Request, Response};
use crate::load;
use crate::mix::{Mix, after};
use crate::port::{Port, Watch};
use crate::recorder::Recorder;
use crate::wire::Client;

/// Timeout for recovery after faults.
pub const WHOLE: Duration = Duration::from_secs(60);
/// Members hash with a low priority, which takes long on a busy machine. A repeated request starts from the beginning.
const HASH_TIMEOUT: Duration = Duration::from_mins(2);
/// The time for which a hash is requested again.
const HASH_RETRY_TIME: Duration = Duration::from_mins(3);
/// How the client's errors end if it has lost its connection. It drops one itself when a ping takes a second.
const CONNECTION_LOST: [&str; 2] = ["http2 error", "transport error"];
const RETRY: Duration = Duration::from_millis(100);
/// The response of an API server whose watch cache is not filled yet.
const CACHE_NOT_FILLED: &str = "429 Too Many Requests: storage is (re)initializing";

/// Parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Requests per second, over all clients.
    pub rate: u32,
    pub value_bytes: usize,
    pub seed: u64,
    /// Whether old revisions are removed meanwhile.
    pub compacts: bool,
}

/// The keys of one history, and the progress of their watches.
pub(crate) struct WatchedKeys {
    /// Their prefix in the store.
    pub prefix: String,
    positions: Vec<Arc<Mutex<i64>>>,
}

impl WatchedKeys {
    /// The revision that the fastest watch has reached, and so the checker's model.
    pub fn shown_revision(&self) -> i64 {
        self.positions.iter().map(|next| *next.lock() - 1).max().unwrap_or(0)
    }
}

pub struct Session<P> {
    /// One for each member.
    pub clients: Vec<P>,
    pub recorder: Recorder,
    /// Prefix of all keys.
    pub prefix: String,
    watched: Vec<Arc<Mutex<i64>>>,
}

impl<P: Port> Session<P> {
    pub fn new(clients: Vec<P>, recorder: Recorder, prefix: String) -> Self {
        Self { clients, recorder, prefix, watched: Vec::new() }
    }

    pub fn all_keys(&self) -> Keys {
        Keys { key: self.prefix.clone(), end: Some(after(&self.prefix)) }
    }

    /// `root` is what precedes the session's keys in the store.
    pub(crate) fn watched_keys(&self, root: &str) -> WatchedKeys {
        WatchedKeys { prefix: format!("{root}{}", self.prefix), positions: self.watched.clone() }
    }

    fn all(&self) -> Request {
        Request::Get { keys: self.all_keys(), revision: 0, serializable: false }
    }

    /// Starts the clients in `load`, and the watches and status polling in `watches`.
    ///
    /// # Errors
    /// If the store does not respond, or already has keys with the prefix.
    pub async fn begin(&mut self, what: &Load, load: &Group, watches: &Group) -> Result<()> {
        // The store may just be electing its first leader, and fail the first requests.
        let deadline = clock::now() + WHOLE;
        let (revision, items) = loop {
            match self.clients[0].ask(&self.all(), WHOLE).await {
                Outcome::Done { revision, answer: Response::Items(items) } => break (revision, items),
                other if clock::now() > deadline => bail!("the store does not respond to the first read: {other:?}"),
                _ => clock::sleep(RETRY).await,
            }
        };
        if !items.is_empty() {
            bail!("there are keys below {} already: another run, or left from one", self.prefix);
        }
        for (member, client) in self.clients.iter().enumerate() {
            let from = revision + 1;
            self.watched.push(load::watch(member, client.clone(), &self.prefix, from, &self.recorder, watches));
        }
        // One client per member, which talks only to that member, like an application without a member list.
        let members = u32::try_from(self.clients.len())?;
        let period = Duration::from_secs(1) * members / what.rate.max(1);
        for (member, client) in self.clients.iter().enumerate() {
            load::look(period, member, client.store().clone(), &self.recorder, watches);
            let mix = Mix::new(P::SHARES, what.seed, member as u64, &self.prefix, what.value_bytes);
            load::client(mix, member, client.clone(), period, &self.recorder, load);
        }
        let watched = self.watched.clone();
        let newest = move || watched.iter().map(|next| *next.lock()).max().unwrap_or(0);
        if what.compacts {
            let stores = self.clients.iter().map(|client| client.store().clone()).collect();
            load::compact_for_rate(what.rate, stores, newest, &self.recorder, load);
        }
        Ok(())
    }

    /// Internal. Adds a [lagging watch](load::lagging_watch) on each member. Call it right after [`begin`](Self::begin).
    #[doc(hidden)]
    pub fn add_lagging_watches(&self, watches: &Group) -> Result<()> {
        for (member, (client, next)) in self.clients.iter().zip(&self.watched).enumerate() {
            let watch = Watch::new(u32::try_from(self.clients.len() + member)?, *next.lock(), self.recorder.clone());
            load::lagging_watch(watch, member, client.clone(), &self.prefix, watches);
        }
        Ok(())
    }

    /// Sends a request, and repeats it after a lost connection, and while an API server that has just started fills its
    /// watch cache. Any other 429 is a failure: without load, it means that a queue or a budget has not recovered.
    async fn send_with_retry(&self, member: usize, request: impl Fn(u64) -> Request) -> Outcome {
        let deadline = clock::now() + WHOLE;
        loop {
            let op = self.recorder.number();
            match self.recorder.send(op, &self.clients[member], member, &request(op), load::REQUEST_TIMEOUT).await {
                outcome if is_transient(&outcome) && clock::now() < deadline => clock::sleep(RETRY).await,
                outcome => return outcome,
            }
        }
    }

    /// Checks recovery after all faults: every member must serve, and every watch catch up. Also records each member's
    /// data hash for the checker. Returns the failures.
    pub async fn look_whether_all_works(&self) -> Vec<String> {
        let mut unhealed = Vec::new();
        let mut newest = 0;
        for member in 0..self.clients.len() {
            let read = |_| self.all();
            let put = |op| Request::Put { key: format!("{}end", self.prefix), value: format!("{op} end"), lease: 0 };
            // The put comes last: a read may name the revision of somebody else's key, which no watch of ours has to
            // show.
            for outcome in [self.send_with_retry(member, read).await, self.send_with_retry(member, put).await] {
                match outcome {
                    Outcome::Done { revision, .. } => newest = revision.max(newest),
                    other => unhealed.push(format!("m{member} does not serve again after the faults: {other:?}")),
                }
            }
        }
        let deadline = clock::now() + WHOLE;
        for (member, next) in self.watched.iter().enumerate() {
            while *next.lock() <= newest && clock::now() < deadline {
                clock::sleep(Duration::from_millis(20)).await;
            }
            let reached = *next.lock() - 1;
            if reached < newest {
                unhealed.push(format!("the watch at m{member} stays at revision {reached} of {newest}"));
            }
        }
        self.recorder.record(Event::Healed {});
        unhealed.extend(self.record_hashes(newest).await);
        unhealed
    }

    /// Internal. Records each member's hash at `revision`, and returns the failures. A hash covers the history since the last
    /// compaction, so all are requested again if the store compacts between them. A member that does not respond in
    /// time makes the run inconclusive.
    #[doc(hidden)]
    pub async fn record_hashes(&self, revision: i64) -> Vec<String> {
        // Starts after the first round, which may itself take longer.
        let mut deadline = None;
        let responses = loop {
            let responses = join_all(self.clients.iter().map(|client| request_hash(client.store(), revision))).await;
            let compacted: BTreeSet<i64> = responses.iter().flatten().map(|it| it.compact_revision).collect();
            if compacted.len() <= 1 {
                break responses;
            }
            if clock::now() >= *deadline.get_or_insert_with(|| clock::now() + WHOLE) {
                return vec![format!("the members do not agree on the compact revision: {compacted:?}")];
            }
            clock::sleep(RETRY).await;
        };
        let mut failures = Vec::new();
        for (member, response) in responses.into_iter().enumerate() {
            match response {
                Ok(response) => self.recorder.record(Event::Hash { member, revision, hash: response.hash }),
                Err(error) if is_unanswered(&error) || is_compacted(&error) => {
                    self.recorder.record_inconclusive(format!("the hash of m{member} was not compared: {error:#}"));
                }
                Err(error) => failures.push(format!("m{member} does not report the hash of its data: {error:#}")),
            }
        }
        failures
    }
}

fn is_transient(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Done { .. } => false,
        Outcome::Refused(reason) => reason == CACHE_NOT_FILLED,
        Outcome::Unknown(reason) => CONNECTION_LOST.into_iter().any(|ending| reason.ends_with(ending)),
    }
}

/// Requests a member's hash until it responds, or [`HASH_RETRY_TIME`] has passed.
async fn request_hash(client: &Client, revision: i64) -> Result<HashKvResponse> {
    let deadline = clock::now() + HASH_RETRY_TIME;
    loop {
        match client.hash_kv(revision, HASH_TIMEOUT).await {
            Err(error) if is_unanswered(&error) && clock::now() < deadline => clock::sleep(RETRY).await,
            result => return result,
        }
    }
}

/// Whether a request timed out or lost its connection, which says nothing about the member's data.
fn is_unanswered(error: &anyhow::Error) -> bool {
    let Some(status) = error.downcast_ref::<Status>() else { return error.is::<clock::Elapsed>() };
    matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled)
        || CONNECTION_LOST.into_iter().any(|ending| status.message().ends_with(ending))
}

/// Servers compact on their own, also while a hash is retried.
fn is_compacted(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|status| status.message().ends_with("has been compacted"))
}

#[cfg(test)]
mod tests {
    use std::io;

    use hyper_util::rt::TokioIo;
    use tokio::io::DuplexStream;
    use tonic::transport::Endpoint;

    use super::*;
    use crate::evaluation::{self, Expectations, evaluate};
    use crate::findings::Findings;
    use crate::history::{CURRENT_FORMAT, Opening, Writer};

    #[tokio::test(start_paused = true)]
    async fn hash_timeout_is_retried_and_then_inconclusive() -> Result<()> {
        let hang = tower::service_fn(|_| std::future::pending::<io::Result<TokioIo<DuplexStream>>>());
        let client = Client::over(Endpoint::from_static("http://member.invalid").connect_with_connector_lazy(hang));
        let dir = tempfile::tempdir()?;
        let history = dir.path().join("pintle.jsonl");
        let opening = Opening { format: CURRENT_FORMAT, members: vec!["m0".to_owned()], ..Opening::default() };
        let session = Session::new(vec![client], Recorder::new(Writer::create(&history, &opening)?), String::new());
        let began = clock::now();

        let violations = session.record_hashes(1).await;
        assert!(began.elapsed() >= HASH_TIMEOUT * 2);

        let live = session.recorder.finish_with(Findings { violations, ..Findings::default() })?;
        for ran in [live, crate::results::read(&history)?] {
            let verdict = evaluate(&ran, &Expectations::default());
            assert_eq!(verdict.outcome, evaluation::Outcome::Unknown);
            assert!(verdict.sentence.contains("the hash of m0 was not compared"), "{verdict:?}");
        }
        Ok(())
    }

    #[test]
    fn lost_connection_is_retried_but_an_error_of_the_member_is_not() {
        assert!(is_transient(&Outcome::Unknown("The service is currently unavailable: http2 error".to_owned())));
        assert!(!is_transient(&Outcome::Unknown("etcdserver: request timed out".to_owned())));
        assert!(is_unanswered(&Status::unknown("transport error").into()));
        assert!(!is_unanswered(&Status::data_loss("etcdserver: corrupt cluster").into()));
    }

    #[tokio::test(start_paused = true)]
    async fn hash_request_fails_only_after_its_retries() {
        let refuse = tower::service_fn(|_| async {
            Err::<TokioIo<DuplexStream>, _>(io::Error::from(io::ErrorKind::ConnectionRefused))
        });
        let client = Client::over(Endpoint::from_static("http://member.invalid").connect_with_connector_lazy(refuse));
        let began = clock::now();

        assert!(request_hash(&client, 1).await.is_err());
        assert_eq!(began.elapsed().as_secs(), HASH_RETRY_TIME.as_secs());
    }
}
