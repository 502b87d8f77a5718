//! One write that keeps the state machine of every member busy for seconds: the deletion of a large prefix.

use std::time::Duration;

use anyhow::{Result, bail};
use futures::{StreamExt, TryStreamExt, stream};
use pintle_base::clock;

use super::admin::retry;
use crate::history::{Keys, Outcome, Request, Response};
use crate::load::REQUEST_TIMEOUT;
use crate::mix::after;
use crate::port::Port;
use crate::progress;
use crate::wire::Client;

/// Outside the keys that the checker watches.
const PREFIX: &str = "/pintle-jepsen-bulk/";
pub const KEYS: usize = 500_000;
/// Below the default of `--max-txn-ops`.
const KEYS_PER_TXN: usize = 125;
const TXNS_IN_FLIGHT: usize = 16;

pub async fn create_keys(client: &Client) -> Result<()> {
    let batches = stream::iter((0..KEYS).step_by(KEYS_PER_TXN)).map(|first| create_batch(client, first));
    batches.buffer_unordered(TXNS_IN_FLIGHT).try_collect().await
}

async fn create_batch(client: &Client, first: usize) -> Result<()> {
    let put = |number| Request::Put { key: format!("{PREFIX}{number}"), value: String::new(), lease: 0 };
    let then = (first..first + KEYS_PER_TXN).map(put).collect();
    let request = Request::Txn { when: Vec::new(), then, otherwise: Vec::new() };
    retry("create the keys", || progress::send(client, &request)).await
}

/// Deletes the keys with one request. Returns the time until the member had applied it.
pub async fn delete_keys(client: &Client) -> Result<Duration> {
    let began = clock::now();
    let all = Request::Delete(Keys { key: PREFIX.to_owned(), end: Some(after(PREFIX)) });
    // It is expected to time out, so a read tells whether it took effect.
    let deletion = client.ask(&all, REQUEST_TIMEOUT).await;

    let first = Request::Get { keys: Keys { key: format!("{PREFIX}0"), end: None }, revision: 0, serializable: false };
    retry("wait for the deletion", || async {
        match client.ask(&first, REQUEST_TIMEOUT).await {
            Outcome::Done { answer: Response::Items(items), .. } if items.is_empty() => Ok(began.elapsed()),
            read => bail!("it returned {deletion:?}, and a read returns {read:?}"),
        }
    })
    .await
}
