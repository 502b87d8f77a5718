//! One client that renews many leases on one stream, as jetcd and etcd's Go client do.
//!
//! Its requests are not in the history: a lease that expires while its renewal waits breaks no rule of the checker, but
//! its holder loses it all the same.

use std::collections::{BTreeSet, HashSet};
use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_proto::etcdserverpb::lease_client::LeaseClient;
use pintle_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest};

use super::admin::retry;
use crate::wire::Client;

const SHORTEST_TTL: Duration = Duration::from_secs(6);
const GRANTS_IN_FLIGHT: usize = 64;
/// After this fraction of the TTL without a response, the holder tries the next member.
const ATTEMPTS_PER_TTL: u32 = 6;
const RETRY: Duration = Duration::from_millis(100);

/// The TTL for a store whose writes take `latency`. An attempt to renew then has time for two writes.
pub fn ttl_for(latency: Duration) -> Duration {
    SHORTEST_TTL.max(Duration::from_secs((latency * 2 * ATTEMPTS_PER_TTL).as_secs()))
}

/// Holds `count` leases during `work`, and for one TTL afterwards. Returns the result of `work`, and how many leases
/// were lost.
pub async fn hold<T>(
    clients: &[Client],
    count: usize,
    ttl: Duration,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, usize)> {
    let held = Mutex::new(Vec::new());
    let observe = async {
        let grants = stream::iter(clients.iter().cycle().take(count)).map(|client| grant(client, ttl, &held));
        grants.buffer_unordered(GRANTS_IN_FLIGHT).try_collect::<()>().await?;
        let result = work.await?;
        clock::sleep(ttl).await;
        let alive = list(&clients[0]).await?;
        Ok((result, held.lock().iter().filter(|lease| !alive.contains(lease)).count()))
    };
    tokio::select! {
        result = observe => result,
        never = renew(clients, ttl, &held) => match never {},
    }
}

async fn grant(client: &Client, ttl: Duration, held: &Mutex<Vec<i64>>) -> Result<()> {
    let request = LeaseGrantRequest { ttl: ttl.as_secs().cast_signed(), id: 0 };
    let call = |channel| async move { LeaseClient::new(channel).lease_grant(request).await };
    let response = retry("grant a lease", || async { Ok(client.call(call).await?) }).await?;
    held.lock().push(response.into_inner().id);
    Ok(())
}

async fn list(client: &Client) -> Result<HashSet<i64>> {
    let call = |channel| async move { LeaseClient::new(channel).lease_leases(LeaseLeasesRequest {}).await };
    let response = retry("list the leases", || async { Ok(client.call(call).await?) }).await?;
    Ok(response.into_inner().leases.iter().map(|lease| lease.id).collect())
}

async fn renew(clients: &[Client], ttl: Duration, held: &Mutex<Vec<i64>>) -> Infallible {
    let mut member = 0;
    loop {
        let began = clock::now();
        let mut due: BTreeSet<i64> = held.lock().iter().copied().collect();
        while !due.is_empty() {
            if renew_due(&clients[member], &mut due, ttl / ATTEMPTS_PER_TTL).await.is_err() {
                member = (member + 1) % clients.len();
                clock::sleep(RETRY).await;
            }
        }
        clock::sleep((ttl / 3).saturating_sub(began.elapsed())).await;
    }
}

/// Sends all renewals at once, and removes each lease from `due` when its response arrives.
async fn renew_due(client: &Client, due: &mut BTreeSet<i64>, timeout: Duration) -> Result<()> {
    let open = |channel| {
        let requests: Vec<_> = due.iter().map(|id| LeaseKeepAliveRequest { id: *id }).collect();
        async { LeaseClient::new(channel).lease_keep_alive(stream::iter(requests).chain(stream::pending())).await }
    };
    let mut responses = clock::timeout(timeout, client.call(open)).await??.into_inner();
    while !due.is_empty() {
        let response = clock::timeout(timeout, responses.message()).await??.context("the stream ended")?;
        due.remove(&response.id);
    }
    Ok(())
}
