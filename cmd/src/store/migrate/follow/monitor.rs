//! The background process of a switchover. It ends the [`hold`] on each lease that has run out at the source, and on all
//! leases once the source is stopped. A client that has renewed at the target has no hold, so if it returns to the source,
//! this process relays its renewals.
//!
//! Always holds: a source that does not respond counts as running, because its clients may still reach it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use futures::{StreamExt, future, stream};
use pintle_base::clock;
use pintle_etcdctl::client::{CallError, Client};
use pintle_etcdctl::settings::Settings;
use pintle_etcdctl::{Done, Failure};
use pintle_proto::etcdserverpb::lease_client::LeaseClient;
use pintle_proto::etcdserverpb::{
    LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use pintle_store::MIGRATION_HOLD_LEASE;
use tokio::net::{TcpStream, UnixStream};

use super::hold::{self, MonitorConfig};
use super::session::{self, Error};
use super::{POLL_INTERVAL, RETRY_TIMEOUTS};

/// A source that refuses connections for less than this may only be restarting.
const STOPPED_AFTER: Duration = Duration::from_secs(10);
/// Bounds the wait that follows from a TTL of the source.
const LONGEST_CHECK_DELAY: Duration = Duration::from_secs(3600);
/// Leaves a relayed lease time to survive a late check.
const CHECKS_PER_TTL: u32 = 4;
/// The resolution of the checks' schedule: well below etcd's shortest TTL, which is 2 s by default.
const CHECK_TICK: Duration = Duration::from_millis(250);
/// Lets renewals share log entries, without crowding out the target's clients.
const CHECKS_AT_ONCE: usize = 16;

/// The time of the next check of each lease that the source may still renew.
type Schedule = BTreeMap<i64, clock::Instant>;

pub(crate) async fn run(defaults: &Settings) -> Done {
    let config: MonitorConfig = serde_json::from_reader(io::stdin())
        .map_err(|error| Failure::bad_args(format!("read the configuration from --switch-over: {error}")))?;
    let source = config.source.into_settings(defaults);
    let target = config.target.into_settings(defaults);
    eprintln!("waiting until the source's leases run out, or it refuses connections at {:?}", config.source_urls);

    let monitor = async {
        let client = retry(&target, || session::connect("target", &target)).await?;
        tokio::select! {
            ended = until_hold_ends(&client, config.target_id) => return ended,
            () = until_stopped(&config.source_urls, source.dial_timeout) => eprintln!("the source is stopped"),
            () = release_all(&source, &client) => eprintln!("all leases have run out at the source"),
        }
        retry(&target, || end_hold(&client, config.target_id)).await
    };
    let ended: Result<(), Error> = monitor.await;
    ended.map_err(|error| Failure::error(format!("{}; {}", error.text(), hold::manual_release())))?;
    eprintln!("the hold has ended");
    Ok(())
}

async fn retry<T, F>(settings: &Settings, call: impl Fn() -> F) -> Result<T, Error>
where
    F: Future<Output = Result<T, Error>>,
{
    let began = clock::now();
    loop {
        match call().await {
            Err(Error::Transient(why)) if began.elapsed() < settings.command_timeout * RETRY_TIMEOUTS => {
                eprintln!("warning: {why}; retrying");
                clock::sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

/// Returns once somebody else has ended the hold. Its requests also keep the client's token valid.
async fn until_hold_ends(target: &Client, target_id: u64) -> Result<(), Error> {
    while retry(&target.settings, || is_held(target, target_id)).await? {
        clock::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

async fn is_held(target: &Client, target_id: u64) -> Result<bool, Error> {
    let marker = target.send(hold::marker_request()).await;
    let marker = marker.map_err(|error| Error::of("read the hold at the target", &error))?;
    if marker.header.unwrap_or_default().cluster_id != target_id {
        return Err(Error::Fatal("another cluster has the target's address".to_owned()));
    }
    Ok(marker.granted_ttl > 0)
}

async fn end_hold(target: &Client, target_id: u64) -> Result<(), Error> {
    if !is_held(target, target_id).await? {
        return Ok(());
    }
    match target.send(LeaseRevokeRequest { id: MIGRATION_HOLD_LEASE }).await {
        Ok(_) => Ok(()),
        Err(error) if error.has_message("etcdserver: requested lease not found") => Ok(()),
        Err(error) => Err(Error::of("end the hold at the target", &error)),
    }
}

async fn until_stopped(urls: &BTreeSet<String>, timeout: Duration) {
    let mut refusing_since: Option<clock::Instant> = None;
    loop {
        let probes = future::join_all(urls.iter().map(|url| clock::timeout(timeout, refuses_connections(url)))).await;
        if !probes.into_iter().all(|refuses| refuses.unwrap_or(false)) {
            refusing_since = None;
        } else if refusing_since.get_or_insert_with(clock::now).elapsed() >= STOPPED_AFTER {
            return;
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

async fn refuses_connections(url: &str) -> bool {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let connected = if scheme.starts_with("unix") {
        UnixStream::connect(rest).await.map(drop)
    } else {
        TcpStream::connect(rest.split('/').next().unwrap_or_default()).await.map(drop)
    };
    connected.is_err_and(|error| matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound))
}

/// Returns once every lease has run out at the source.
async fn release_all(source: &Settings, target: &Client) {
    // Outlasts errors, because releasing a lease again would extend it again.
    let mut released = BTreeSet::new();
    let mut reported = String::new();
    while let Err(error) = release_remaining(source, target, &mut released).await {
        // The source may stay unreachable for months.
        if error.text() != reported {
            reported = error.text().to_owned();
            eprintln!("warning: {reported}; retrying. To end the hold yourself: {}", hold::manual_release());
        }
        clock::sleep(POLL_INTERVAL).await;
    }
}

async fn release_remaining(source: &Settings, target: &Client, released: &mut BTreeSet<i64>) -> Result<(), Error> {
    let source = session::connect("source", source).await?;
    // etcd lists leases without a read barrier, and a lease that a lagging member omits would lose its hold.
    source.send(session::probe(0)).await.map_err(|error| Error::of("read the revision at the source", &error))?;
    let list = source.send(LeaseLeasesRequest {}).await;
    let list = list.map_err(|error| Error::of("list the leases at the source", &error))?;
    check_not_repointed(&source).await?;
    let remaining = list.leases.iter().filter(|lease| !released.contains(&lease.id));
    let mut schedule: Schedule = remaining.map(|lease| (lease.id, clock::now())).collect();

    while !schedule.is_empty() {
        let now = clock::now();
        let due: Vec<i64> = schedule.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        let mut checks = stream::iter(due).map(|id| check(&source, target, id)).buffer_unordered(CHECKS_AT_ONCE);
        while let Some(checked) = checks.next().await {
            let (id, delay) = checked?;
            if let Some(delay) = delay {
                schedule.insert(id, clock::now() + delay.min(LONGEST_CHECK_DELAY));
            } else {
                schedule.remove(&id);
                released.insert(id);
            }
        }
        clock::sleep(CHECK_TICK).await;
    }
    Ok(())
}

/// Fails if the source's address is a proxy that now leads to the target. Relaying the target's leases to itself would
/// keep them alive for ever. Cluster ids may be equal, but only the target has the marker.
async fn check_not_repointed(source: &Client) -> Result<(), Error> {
    if read_lease("source", source, MIGRATION_HOLD_LEASE).await?.granted_ttl > 0 {
        return Err(Error::Transient("the source's address leads to the target".to_owned()));
    }
    Ok(())
}

/// Returns the id and the time until the lease's next check. A lease that has run out at the source is released, and
/// needs none: a frozen etcd cannot remove it, but no longer renews it.
async fn check(source: &Client, target: &Client, id: i64) -> Result<(i64, Option<Duration>), Error> {
    let at_source = read_lease("source", source, id).await?;
    let Ok(seconds_left) = u64::try_from(at_source.ttl) else {
        // It is not revoked, because its holder may have moved to the target.
        renew(target, id).await?;
        return Ok((id, None));
    };

    if needs_relay(at_source.ttl, &read_lease("target", target, id).await?) {
        check_not_repointed(source).await?;
        renew(target, id).await?;
    }
    let interval = Duration::from_secs(at_source.granted_ttl.unsigned_abs()) / CHECKS_PER_TTL;
    Ok((id, Some(interval.min(Duration::from_secs(seconds_left)))))
}

/// Whether the lease may expire at the target before it does at the source. A held lease reports its full TTL, and must
/// not be renewed, because that would end its hold.
fn needs_relay(seconds_at_source: i64, at_target: &LeaseTimeToLiveResponse) -> bool {
    (0..at_target.granted_ttl).contains(&at_target.ttl) && at_target.ttl <= seconds_at_source
}

async fn read_lease(side: &str, client: &Client, id: i64) -> Result<LeaseTimeToLiveResponse, Error> {
    let lease = client.send(LeaseTimeToLiveRequest { id, keys: false }).await;
    lease.map_err(|error| Error::of(&format!("read a lease at the {side}"), &error))
}

/// Also ends the lease's hold.
async fn renew(target: &Client, id: i64) -> Result<(), Error> {
    const WHAT: &str = "renew a lease at the target";
    let mut leases = LeaseClient::with_interceptor(session::channel("target", target).await?, target.identity().await);
    let renewal = async {
        let requests = stream::iter([LeaseKeepAliveRequest { id }]).chain(stream::pending());
        leases.lease_keep_alive(requests).await?.into_inner().message().await
    };
    match clock::timeout(target.settings.command_timeout, renewal).await {
        Ok(Ok(Some(_))) => Ok(()),
        Ok(Ok(None)) => Err(Error::Transient(format!("{WHAT}: the stream ended"))),
        Ok(Err(status)) => Err(Error::of_status(WHAT, status)),
        Err(_) => Err(Error::of(WHAT, &CallError::DeadlineExceeded)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_is_relayed_only_if_the_lease_may_expire_at_the_target_first() {
        let lease = |ttl, granted_ttl| LeaseTimeToLiveResponse { ttl, granted_ttl, ..Default::default() };
        assert!(needs_relay(9, &lease(4, 10)));
        assert!(needs_relay(4, &lease(4, 10)), "both are rounded down");
        assert!(!needs_relay(4, &lease(9, 10)), "the client has moved");
        assert!(!needs_relay(11, &lease(10, 10)), "it is held, and an election has extended it at the source");
        assert!(!needs_relay(9, &lease(-1, 0)), "it was revoked");
    }
}
