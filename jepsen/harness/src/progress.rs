//! Progress checks, for real and simulated members. A store that commits nothing breaks no rule of the checker.
//!
//! The probe deletes a key that does not exist. That takes a commit, but creates no revision and leaves nothing behind,
//! so it need not be in the history.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::{select_ok, try_join_all};
use pintle_base::clock;

use crate::history::{Keys, Outcome, Request};
use crate::load::REQUEST_TIMEOUT;
use crate::operator::admin::{leader, retry};
use crate::port::Port;
use crate::session::WHOLE;
use crate::wire::Client;

const PROBE_KEY: &str = "/pintle-jepsen/progress";
/// Several election timeouts, also on slow hardware.
const STABLE_TIME: Duration = Duration::from_secs(10);

/// Waits until a write through any member is committed.
pub async fn wait_for_quorum(clients: &[Client]) -> Result<()> {
    let what = format!("a connected majority commits no write within {} s", WHOLE.as_secs());
    let attempts = clients.iter().map(|client| Box::pin(retry(&what, move || probe(client))));
    select_ok(attempts).await?;
    Ok(())
}

/// Waits until each member has served a write and a linearizable read. Returns the latency of the slowest write.
pub async fn wait_for_all(clients: &[Client]) -> Result<Duration> {
    let latencies = try_join_all((0..clients.len()).map(|member| wait_for_member(clients, member))).await?;
    Ok(latencies.into_iter().max().unwrap_or_default())
}

/// Like [`wait_for_all`], for one member.
pub(crate) async fn wait_for_member(clients: &[Client], member: usize) -> Result<Duration> {
    let what = format!("m{member} makes no progress within {} s", WHOLE.as_secs());
    retry(&what, || probe(&clients[member])).await
}

/// Waits until a leader stays in office. No fault may be active.
pub async fn wait_for_stable_leader(clients: &[Client]) -> Result<()> {
    let began = clock::now();
    let first = leader_term(clients).await?;
    let mut previous = first;
    loop {
        clock::sleep(STABLE_TIME).await;
        let term = leader_term(clients).await?;
        if term == previous {
            return Ok(());
        }
        ensure!(
            began.elapsed() < WHOLE,
            "elections do not end without a fault: the term went from {first} to {term} in {} s",
            began.elapsed().as_secs()
        );
        previous = term;
    }
}

pub(crate) async fn leader_term(clients: &[Client]) -> Result<u64> {
    let (leader, statuses) = retry("find the leader", || leader(clients)).await?;
    Ok(statuses[leader].as_ref().map_or(0, |member| member.status.term))
}

/// Reads and writes once. Returns the latency of the write.
pub(crate) async fn probe(client: &Client) -> Result<Duration> {
    let keys = Keys { key: PROBE_KEY.to_owned(), end: None };
    // The read goes first, so that the latency includes neither an election nor the time to connect.
    send(client, &Request::Get { keys: keys.clone(), revision: 0, serializable: false }).await?;

    let began = clock::now();
    send(client, &Request::Delete(keys)).await?;
    Ok(began.elapsed())
}

/// Sends a request outside the history. Any outcome but success is an error.
pub(crate) async fn send(port: &impl Port, request: &Request) -> Result<()> {
    match port.ask(request, REQUEST_TIMEOUT).await {
        Outcome::Done { .. } => Ok(()),
        Outcome::Refused(reason) | Outcome::Unknown(reason) => bail!("{reason}"),
    }
}
