//! Requests that outlast the restart of a server. All of a rollout's requests can be repeated, at any server.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::Method;
use pintle_base::clock;
use pintle_cluster::upgrade::rollout::limits::REQUEST_TIMEOUT;
use pintle_common::admin_api;
use pintle_common::admin_client::refused;
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_diagnose::Refusal;
use serde::de::DeserializeOwned;

use crate::access::{Access, AccessArgs};

const RETRY: Duration = Duration::from_millis(500);
/// How long requests are repeated before anything has begun. It outlasts an election.
const FIRST_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Servers {
    /// The kubeconfig's current context, and then those of the other servers.
    all: Vec<Access>,
    current: usize,
    /// How long a request is repeated.
    pub(super) timeout: Duration,
}

impl Servers {
    pub(super) async fn open(args: &AccessArgs) -> Result<Self> {
        let mut all = vec![Access::open(args).await?];
        for other in args.other_servers()? {
            all.push(Access::open(&other).await?);
        }
        Ok(Self { all, current: 0, timeout: FIRST_TIMEOUT })
    }

    /// Calls `on_retry` with the reason before each repetition.
    pub(super) async fn send<T: DeserializeOwned>(
        &mut self,
        method: Method,
        path: &str,
        body: Vec<u8>,
        mut on_retry: impl FnMut(&str),
    ) -> Result<T> {
        let mut first_failure = None;
        loop {
            let refusal = match exchange(&self.all[self.current], &method, path, body.clone()).await {
                Ok(response) => return serde_json::from_slice(&response).context("decode the server's response"),
                Err(refusal) if matches!(refusal.code, 0 | 429 | 500..) => refusal,
                Err(refusal) => return Err(refused(refusal)),
            };

            let reason = plain(&refusal.message);
            if first_failure.get_or_insert_with(clock::now).elapsed() > self.timeout {
                let text =
                    format!("{reason}; see `journalctl -u 'pintle-*'` on the servers, and then repeat this command");
                return Err(exit::with(Exit::Unhealthy, text));
            }
            on_retry(&reason);
            self.current = (self.current + 1) % self.all.len();
            clock::sleep(RETRY).await;
        }
    }
}

async fn exchange(access: &Access, method: &Method, path: &str, body: Vec<u8>) -> Result<Bytes, Refusal> {
    let exchange = async {
        let request = http::Request::builder().method(method).uri(format!("{}{path}", admin_api::ROOT));
        let response = access.client.send(request.body(body.into())?).await?;
        anyhow::Ok((response.status(), response.into_body().collect_bytes().await?))
    };
    let server = &access.server;
    match clock::timeout(REQUEST_TIMEOUT, exchange).await {
        Ok(Ok((code, body))) if code.is_success() => Ok(body),
        Ok(Ok((code, body))) => Err(Refusal::of(code.as_u16(), &body)),
        Ok(Err(error)) => Err(Refusal { code: 0, message: format!("{server} is down: {}", error.root_cause()) }),
        Err(_) => Err(Refusal { code: 0, message: format!("{server} does not respond") }),
    }
}
