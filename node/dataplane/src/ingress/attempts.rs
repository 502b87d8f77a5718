//! Tries the pods of a backend for one request, until one responds.
//!
//! Invariants: a request that a pod may have read goes to another only if it has a [`Replay`]. Suspicion never ends
//! such an attempt: the next one runs beside it, and the first response wins. No response is retried, whatever its status.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use http::{Request, Response};
use hyper::body::Incoming;
use pintle_api::ingress::settings::BackendProtocol;
use pintle_base::error::Chain;

use super::access_log::Entry;
use super::backends::Backend;
use super::body::RequestBody;
use super::health::{Peer, PodState, until_unreachable};
use super::pool::{Pool, SendError};
use super::replay::Replay;
use crate::{limits, metrics};

/// What all attempts of a request have in common.
pub struct Attempts<'a> {
    pub pool: &'a Pool,
    pub backend: &'a Backend,
    pub protocol: BackendProtocol,
    pub client: IpAddr,
    pub connect_timeout: Duration,
    pub replay: Option<&'a Replay>,
    pub log: Option<&'a Entry>,
}

impl Attempts<'_> {
    /// Returns the first response and its pod, or `None` if all attempts failed. `cookie` is the client's affinity cookie.
    pub async fn run(
        &self,
        mut request: Request<RequestBody>,
        cookie: Option<&str>,
    ) -> Option<(Response<Incoming>, SocketAddr)> {
        let mut pod = self.backend.in_turn(self.client, cookie).next()?;
        if self.state(pod) != PodState::Healthy {
            pod = self.alternative(&[])?;
        }

        let mut tried = Vec::new();
        let mut running = FuturesUnordered::new();
        loop {
            tried.push(pod);
            running.push(self.attempt(pod, request, tried.clone()));

            // Only the newest attempt is followed by another.
            let mut may_hedge = self.replay.is_some();
            (pod, request) = loop {
                let next = tokio::select! {
                    biased;
                    finished = running.next() => match finished? {
                        (from, Ok(response)) => {
                            self.record(from, tried.len());
                            return Some((response, from));
                        }
                        (from, Err(error)) if from == pod => self.retry_of(pod, error, &tried),
                        (_, Err(_)) => continue,
                    },
                    other = self.failover(pod, &tried), if may_hedge => self.replay.map(|copy| (other, copy.request())),
                };
                match next {
                    Some(next) => break next,
                    None => may_hedge = false,
                }
            };
            metrics::count_retry();
        }
    }

    /// `tried` includes `pod`.
    async fn attempt(
        &self,
        pod: SocketAddr,
        request: Request<RequestBody>,
        tried: Vec<SocketAddr>,
    ) -> (SocketAddr, Result<Response<Incoming>, SendError>) {
        self.record(pod, tried.len());
        let give_up = async {
            self.failover(pod, &tried).await;
        };
        let result = self.pool.send(self.peer(pod), request, self.replay, self.connect_timeout, give_up).await;
        (pod, result)
    }

    /// Returns the pod and the request for the next attempt, if it is safe to make one.
    fn retry_of(
        &self,
        pod: SocketAddr,
        error: SendError,
        tried: &[SocketAddr],
    ) -> Option<(SocketAddr, Request<RequestBody>)> {
        match error {
            SendError::Unsent(request, error) => {
                tracing::debug!(error = %Chain(&error), %pod, "cannot connect to a backend pod");
                Some((self.alternative(tried)?, *request))
            }
            SendError::Failed(error) => {
                tracing::debug!(error = %Chain(&error), %pod, "request to a backend pod failed");
                let replay = self.replay?;
                let other = self.alternative(tried)?;
                // Another pod would send the same invalid response.
                (!error.is_parse() && self.pool.health.take_resend(self.peer(pod))).then(|| (other, replay.request()))
            }
        }
    }

    /// Resolves to a reachable pod once `pod` is unreachable, and never if there is none then.
    ///
    /// This needs no budget: it moves only the requests that were waiting, because later ones avoid the pod.
    async fn failover(&self, pod: SocketAddr, tried: &[SocketAddr]) -> SocketAddr {
        until_unreachable(self.pool.health.unreachable.clone(), pod.ip()).await;
        match self.alternative(tried) {
            Some(other) if self.state(other) != PodState::Unreachable => {
                self.pool.discard_idle(self.peer(pod));
                other
            }
            _ => std::future::pending().await,
        }
    }

    fn alternative(&self, tried: &[SocketAddr]) -> Option<SocketAddr> {
        if tried.len() >= limits::INGRESS_TRIES {
            return None;
        }
        self.backend.healthiest(self.client, tried, |pod| self.state(pod))
    }

    fn state(&self, pod: SocketAddr) -> PodState {
        self.pool.health.state(self.peer(pod))
    }

    fn peer(&self, address: SocketAddr) -> Peer {
        Peer { address, protocol: self.protocol }
    }

    fn record(&self, pod: SocketAddr, attempts: usize) {
        if let Some(entry) = self.log {
            entry.set_endpoint(pod, attempts);
        }
    }
}
