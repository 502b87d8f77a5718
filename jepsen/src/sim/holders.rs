//! Simulated lock holders. Each renews a lease through all members for a while and then dies, so that the checker sees
//! the expiry of leases whose last renewals only a former leader knew.

use std::time::Duration;

use pintle_base::task::Group;
use pintle_base::{clock, rng};

use crate::history::{Outcome, Request, Response};
use crate::recorder::Recorder;
use crate::wire::Client;

const HOLDERS: usize = 4;
/// Longer than the grace period after an election, which would otherwise hide a forgotten renewal.
const TTL_SECONDS: i64 = 12;
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The longest life of a holder, in renewals.
const MOST_RENEWALS: u64 = 20;

pub(super) fn begin(clients: &[Client], prefix: &str, recorder: &Recorder, group: &Group) {
    for holder in 0..HOLDERS {
        let (clients, prefix, recorder, stop) = (clients.to_vec(), prefix.to_owned(), recorder.clone(), group.token());
        // Not cancelled with the group, so that every request gets its outcome.
        group.spawn("holder", async move {
            let send = async |request: &(dyn Fn(u64) -> Request + Sync)| {
                let (op, member) = (recorder.number(), rng::below(clients.len() as u64) as usize);
                recorder.send(op, &clients[member], member, &request(op), TIMEOUT).await
            };
            for life in 0.. {
                let (lease, key) = ((rng::u64() >> 1).cast_signed().max(1), format!("{prefix}holder/{holder}/{life}"));
                send(&|_| Request::Grant { lease, seconds: TTL_SECONDS }).await;
                send(&|op| Request::Put { key: key.clone(), value: format!("{op} holds"), lease }).await;
                for _ in 0..=rng::below(MOST_RENEWALS) {
                    if stop.run_until_cancelled(clock::sleep(RENEWAL_INTERVAL)).await.is_none() {
                        return;
                    }
                    if let Outcome::Done { answer: Response::Lease(0), .. } = send(&|_| Request::Renew { lease }).await
                    {
                        break;
                    }
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, Result};
    use futures::{TryStreamExt, future, stream};
    use pintle_proto::etcdserverpb::lease_client::LeaseClient;
    use pintle_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseTimeToLiveRequest};
    use pintle_raft::simulated::Weather;
    use pintle_store::limits::LEASE_WINDOW;
    use tempfile::TempDir;

    use super::*;
    use crate::port::Port;
    use crate::sim::cluster::Cluster;

    const SECOND: Duration = Duration::from_secs(1);

    /// Three members with the leases 1 and 2, each renewed once.
    async fn cluster(seconds: i64) -> Result<(Cluster, TempDir)> {
        let dir = tempfile::tempdir()?;
        let mut cluster = Cluster::new(3, 1, dir.path(), false)?;
        for member in 0..3 {
            cluster.start(member).await?;
        }
        cluster.is_whole().await?;
        for lease in [1, 2] {
            assert_eq!(ask(&cluster, 0, Request::Grant { lease, seconds }).await, Some(seconds));
            assert_eq!(renew(&cluster, 0, lease).await, Some(seconds));
        }
        Ok((cluster, dir))
    }

    async fn ask(cluster: &Cluster, member: usize, request: Request) -> Option<i64> {
        match cluster.client(member).ask(&request, SECOND * 8).await {
            Outcome::Done { answer: Response::Lease(ttl), .. } => Some(ttl),
            Outcome::Done { .. } => Some(0),
            _ => None,
        }
    }

    async fn renew(cluster: &Cluster, member: usize, lease: i64) -> Option<i64> {
        ask(cluster, member, Request::Renew { lease }).await
    }

    async fn left(cluster: &Cluster, member: usize, id: i64) -> Result<i64> {
        let mut leases = LeaseClient::new(cluster.client(member).channel());
        Ok(leases.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await?.into_inner().ttl)
    }

    async fn stop(cluster: Cluster) -> Result<()> {
        for member in 0..3 {
            cluster.crash(member).await;
        }
        assert_eq!(*cluster.troubles.lock(), [""; 0]);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn renewals_are_not_logged_and_survive_the_leader() -> Result<()> {
        let (cluster, _dir) = cluster(20).await?;
        let leader = cluster.leader().context("a leader")?;
        let (follower, logged) = ((leader + 1) % 3, cluster.last_log(leader).context("a log")?);
        let began = clock::now();
        let mut member = 0;
        // Halfway through its window, each lease opens the next. The leader crashes more than a TTL after that.
        for (until, entries) in [(LEASE_WINDOW / 2 - SECOND * 2, 0..=0), (LEASE_WINDOW - SECOND * 7, 1..=2)] {
            while began.elapsed() < until {
                clock::sleep(SECOND).await;
                member = (member + 1) % 3;
                assert_eq!([renew(&cluster, member, 1).await, renew(&cluster, member, 2).await], [Some(20); 2]);
            }
            let added = cluster.last_log(leader).context("a log")? - logged;
            assert!(entries.contains(&added), "{added} entries after {until:?}");
        }
        assert_eq!(left(&cluster, follower, 1).await?, 19, "a follower reports the leader's deadline");
        cluster.crash(leader).await;
        clock::sleep(SECOND * 19).await;
        assert_eq!(renew(&cluster, follower, 1).await, Some(20));
        clock::sleep(SECOND * 6).await;
        assert_eq!(left(&cluster, follower, 2).await?, -1);
        stop(cluster).await
    }

    /// With seed 4303, a cluster on busy cores lost 3,183 of 5,000 leases, because it renewed some 500 per round trip.
    #[tokio::test(start_paused = true)]
    async fn thousands_of_renewals_share_a_few_round_trips() -> Result<()> {
        let (cluster, _dir) = cluster(20).await?;
        let (leader, latency) = (cluster.leader().context("a leader")?, Duration::from_millis(50));
        cluster.net.set_weather(Weather { slowest: u64::try_from(latency.as_micros())?, ..Weather::FAIR });
        let renew = async |ids: Vec<i64>| {
            let requests = stream::iter(ids.into_iter().map(|id| LeaseKeepAliveRequest { id }));
            let responses = LeaseClient::new(cluster.client(leader).channel()).lease_keep_alive(requests).await?;
            responses.into_inner().map_ok(|response| (response.id, response.ttl)).try_collect::<Vec<_>>().await
        };
        for (streams, renewals) in [(1, 12_000), (3_000, 1)] {
            let ids = [1, 3, 2].into_iter().cycle().take(renewals);
            let expected: Vec<_> = ids.clone().map(|id| (id, if id == 3 { 0 } else { 20 })).collect();
            let mut times = [Duration::ZERO; 5];
            for time in &mut times {
                let began = clock::now();
                let responses = future::try_join_all((0..streams).map(|_| renew(ids.clone().collect()))).await?;
                assert!(responses.iter().all(|responses| *responses == expected));
                *time = began.elapsed();
            }
            times.sort();
            // A batch may wait for the running confirmation, and then needs its own. Each has two messages, and each
            // message may queue behind a heartbeat.
            let (usual, worst) = (latency * 2 * 3, latency * 2 * 2 * 2);
            assert!(times[2] < usual && times[4] < worst, "{streams} streams took {times:?}");
        }
        stop(cluster).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_holders_lease_ends_while_leaders_keep_changing() -> Result<()> {
        let (cluster, _dir) = cluster(10).await?;
        let began = clock::now();
        while left(&cluster, 0, 2).await? >= 0 {
            assert!(began.elapsed() < LEASE_WINDOW + SECOND * 30, "the lease does not end");
            assert_eq!(renew(&cluster, 0, 1).await, Some(10));
            clock::sleep(SECOND * 2).await;
            cluster.move_leader().await?;
            cluster.is_whole().await?;
        }
        assert_eq!(renew(&cluster, 0, 1).await, Some(10));
        stop(cluster).await
    }

    #[tokio::test(start_paused = true)]
    async fn time_without_a_quorum_does_not_count() -> Result<()> {
        let (cluster, _dir) = cluster(30).await?;
        assert_eq!(ask(&cluster, 0, Request::Grant { lease: 3, seconds: 30 }).await, Some(30));
        for member in 0..3 {
            cluster.net.isolate(cluster.id(member), (0..3).map(|other| cluster.id(other)));
        }
        clock::sleep(LEASE_WINDOW * 2).await;
        cluster.net.heal();
        cluster.is_whole().await?;
        clock::sleep(SECOND * 20).await;
        assert_eq!([renew(&cluster, 0, 1).await, renew(&cluster, 0, 3).await], [Some(30); 2]);
        stop(cluster).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_deposed_leader_does_not_renew_a_revoked_lease() -> Result<()> {
        let (cluster, _dir) = cluster(30).await?;
        let old = cluster.leader().context("a leader")?;
        cluster.net.isolate(cluster.id(old), (0..3).map(|other| cluster.id(other)));
        // It still believes that it leads, but its leader lease of a few milliseconds has ended, and no quorum confirms it.
        clock::sleep(Duration::from_millis(10)).await;
        let (stale, ()) = tokio::join!(renew(&cluster, old, 1), async {
            clock::sleep(SECOND * 4).await;
            assert_eq!(ask(&cluster, (old + 1) % 3, Request::Revoke { lease: 1 }).await, Some(0));
        });
        assert_eq!(stale, None);
        cluster.net.heal();
        cluster.is_whole().await?;
        assert_eq!(renew(&cluster, old, 1).await, Some(0));
        stop(cluster).await
    }
}
