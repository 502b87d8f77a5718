//! `pintle store serve`, or the binary invoked as `etcd`: one member of a standalone store, without Kubernetes. Wires
//! up flags, listeners, store, Raft and the etcd API, waits for the stop request, and shuts down in reverse order.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_cluster::repair::Repair;
use pintle_raft as raft;
use pintle_store::snapshot::{RAFT_DIR, STATE_DIR};
use pintle_store::{Store, StoreOptions, etcd};
use tokio::task::JoinHandle;

use super::config::Config;
use super::listen::{self, Listener};
use super::url::{Url, shown};
use super::{data_dir, discovery, join, tls};
use crate::member;

/// Returns the minimum lease TTL: 1.5 election timeouts, rounded up to seconds, as in etcd. Leases survive longer
/// elections too, because time without a leader does not count.
fn shortest_lease(election: Duration) -> i64 {
    let seconds = (election * 3 / 2).as_millis().div_ceil(1000);
    i64::try_from(seconds).unwrap_or(i64::MAX).max(1)
}

/// Maps etcd's `--election-timeout` to Raft's shortest and longest election timeout. An etcd follower campaigns after a
/// silence of one to two times that flag. Here it is 1 to 1.05 times (the longest timeout plus a random one between
/// both): never before etcd's could, and usually earlier. The range can be narrow, because pre-votes that cross do not
/// split the vote.
fn elections(election: Duration) -> (Duration, Duration) {
    let half_spread = (election / 40).max(Duration::from_micros(500));
    ((election / 2).saturating_sub(half_spread), election / 2 + half_spread)
}

pub async fn run(config: Config) -> Result<()> {
    let repair = Repair::new(&config.data_dir, crate::restart::inherited());
    let is_forced = config.force_new_cluster;
    let member = Box::pin(run_member(config, &repair));
    // A restart with that flag would remove the members that were added since.
    if is_forced { member.await } else { repair.supervise(member).await }
}

async fn run_member(mut config: Config, repair: &Repair) -> Result<()> {
    if repair.is_pending() {
        data_dir::prepare(&config.data_dir)?;
        let _in_use = member::lock(&config.data_dir)?;
        repair.prepare(&tls::peering(&config)?).await?;
    }
    let raft_dir = config.data_dir.join(RAFT_DIR);
    if !raft::is_admitted(&raft_dir).map_err(member::refused)? && !raft::repair::is_rejoining(&raft_dir) {
        discovery::find_members(&mut config).await?;
        join::check(&config)?;
    }
    refuse_etcd_data_dir(&config.data_dir)?;
    data_dir::prepare(&config.data_dir)?;
    let _in_use = member::lock(&config.data_dir)?;
    member::raise_file_limit()?;
    warn_of_plain_text(&config);
    let clients = tls::clients(&config)?;
    let peering = tls::peering(&config)?;
    config.peer_tls.address_check.install();
    let backup = config.backup.as_ref().map(|backup| backup.prepare(&config.name, &config.data_dir)).transpose()?;
    let (ports, mut listeners) = (ports(&config), Vec::new());
    for (url, kind) in &ports {
        let listener = Listener::bind(url, ports.iter().map(|(other, _)| *other))?;
        listeners.push((listener, clients.clone().filter(|_| url.tls), *kind));
    }
    let server = Group::new("store");
    pintle_common::signals::stop_on_signal(&server)?;
    let consensus = Group::new("consensus");
    if config.force_new_cluster {
        force_new_cluster(&raft_dir)?;
    }
    let plan = tokio::select! {
        plan = join::plan(&config, &peering, &raft_dir) => plan?,
        () = server.stopping() => return Ok(()),
    };
    let (store, handle) = start(&config, plan, peering, &consensus).await?;
    store.watch_disk(&handle, &server);
    repair.watch(&store, &handle, &server);
    let front = |(listener, tls, kind): (Listener, Option<etcd::Tls>, Port)| {
        let router = match kind {
            Port::All => etcd::router(&store),
            Port::Grpc => etcd::grpc_router(&store),
            Port::Http => etcd::http_router(&store),
            Port::Metrics => etcd::metrics_router(&store),
        };
        listener.serve(router.with_http2(config.http2), tls, &server)
    };
    let fronts: Vec<JoinHandle<()>> = listeners.into_iter().map(front).collect();
    announce(&config, store.clone(), &handle, &server);
    join::warn_of_bootstrap_flags(&config, &handle, &server);
    if let Some(backup) = backup {
        backup.start(&store, &handle, &server)?;
    }

    member::run_to_end(&store, &handle, &config.data_dir, &server, &consensus, fronts).await
}

/// Refuses etcd's own data directory. A new cluster beside that data would look to clients as if everything were lost.
fn refuse_etcd_data_dir(data_dir: &std::path::Path) -> Result<()> {
    let database = data_dir.join("member/snap/db");
    if !database.exists() || data_dir.join(RAFT_DIR).exists() {
        return Ok(());
    }
    bail!(
        "{} is the data directory of an etcd. Take its data over: stop all of its members, and restore the file of the one with the highest revision \
         (`pintle store snapshot status`) on every new member, with `pintle store snapshot restore {} --skip-hash-check --data-dir=DIR` and the \
         member's flags. Or start on an empty directory, and follow the running etcd with `pintle store migrate --follow --from-etcd=URL`",
        data_dir.display(),
        database.display()
    )
}

/// Makes this the only member, if it is not already. If the flag is left in a unit file, each start would remove the
/// members added since, so this logs a reminder.
fn force_new_cluster(raft_dir: &std::path::Path) -> Result<()> {
    let gone = raft::offline::force_alone(raft_dir).context("--force-new-cluster")?;
    for id in &gone {
        tracing::warn!(
            member = format!("{id:x}"),
            "--force-new-cluster: this member was removed; remove its data directory, it must never start on it again"
        );
    }
    if gone.is_empty() {
        tracing::info!("--force-new-cluster: this member is the only one already, take the flag away");
    }
    Ok(())
}

/// The protocols served at a URL.
#[derive(Clone, Copy)]
enum Port {
    All,
    Grpc,
    Http,
    Metrics,
}

fn ports(config: &Config) -> Vec<(&Url, Port)> {
    let clients = if config.listen_http.is_empty() { Port::All } else { Port::Grpc };
    let groups =
        [(&config.listen_clients, clients), (&config.listen_http, Port::Http), (&config.listen_metrics, Port::Metrics)];
    groups.into_iter().flat_map(|(urls, kind)| urls.iter().map(move |url| (url, kind))).collect()
}

async fn start(
    config: &Config,
    plan: join::MemberPlan,
    peering: raft::Peering,
    group: &Group,
) -> Result<(Store, raft::Handle)> {
    let join::MemberPlan { cluster_id, id, peers, join } = plan;
    let options = StoreOptions {
        cluster_id,
        member_id: id,
        name: config.name.clone(),
        members_by_url: true,
        max_learners: config.max_learners,
        lease_ttl_min: shortest_lease(config.election),
        request_timeout: Duration::from_secs(5) + config.election * 2,
        leader_patience: config.election * 3,
        auto_compaction: config.auto_compaction,
        origins: config.origins.clone(),
        hosts: config.hosts.clone(),
        txn_operations: config.txn_operations,
        request_bytes: config.request_bytes,
        progress_interval: config.progress_interval,
        client_urls: config.advertise_clients.iter().map(Url::to_string).collect(),
        scheme: if config.listen_peers.iter().any(|url| url.tls) { "https" } else { "http" },
        quota_bytes: config.quota_bytes,
        tokens: config.tokens.clone(),
        bcrypt_cost: config.bcrypt_cost,
        audit: config.audit.clone(),
        slow_request: config.slow_request,
        slow_apply: config.slow_apply,
        json_gateway: config.json_gateway,
        corruption_check: config.corruption_check,
        ..StoreOptions::default()
    };
    let (store, machine) = member::open(&config.data_dir.join(STATE_DIR), options)?;
    let listen: Vec<SocketAddr> = config
        .listen_peers
        .iter()
        .map(|url| listen::address(url, config.listen_peers.iter()))
        .collect::<Result<_>>()?;
    let mut options = raft::Options::new(id, cluster_id, config.data_dir.join(RAFT_DIR), listen, peers, peering);
    options.join = join;
    options.heartbeat = config.heartbeat;
    (options.election_min, options.election_max) = elections(config.election);
    options.snapshot_entries = config.snapshot_entries;
    options.entries_kept = config.entries_kept;
    let handle = member::start(&store, machine, options, group).await?;
    Ok((store, handle))
}

/// How long an initial member waits to become a voter before it logs that it is ready.
const VOTE: Duration = Duration::from_secs(10);

/// How often a member that started without data checks whether it serves clients yet.
const CATCH_UP_POLL: Duration = Duration::from_millis(20);

/// Logs the readiness line that scripts and test frameworks wait for, once there is a leader. An initial member refuses
/// clients until it is a voter, which takes a moment longer.
fn announce(config: &Config, store: Store, handle: &raft::Handle, group: &Group) {
    let mut status = handle.status_watch();
    let (name, urls, founds) = (config.name.clone(), shown(&config.listen_clients), !config.join);
    group.spawn_until_stopped("announce", async move {
        if status.wait_for(|now| now.leader.is_some() && !now.joining).await.is_err() {
            return;
        }
        if founds {
            // A member that was later added as a learner may have the same flags, so this wait is bounded.
            let votes = status.wait_for(|now| now.leader.is_some() && now.role != raft::Role::Learner);
            let _ = clock::timeout(VOTE, votes).await;
        }
        while store.is_rejoining() {
            clock::sleep(CATCH_UP_POLL).await;
        }
        tracing::info!(name, urls, "ready to serve client requests");
    });
}

fn warn_of_plain_text(config: &Config) {
    let plain = config.listen_clients.iter().chain(&config.listen_peers).filter(|url| !url.tls && !url.unix);
    let open: Vec<String> = plain
        .filter(|url| !url.address().is_ok_and(|address| address.ip().is_loopback()))
        .map(ToString::to_string)
        .collect();
    if !open.is_empty() {
        tracing::warn!(
            urls = open.join(","),
            "serving in plain text beyond this machine: everybody on the way can read and change everything"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_election_begins_before_etcds_could_and_none_as_late() {
        for millis in [5, 50, 250, 1000, 50_000] {
            let election = Duration::from_millis(millis);
            let (min, max) = elections(election);
            assert!(min + max >= election && max * 2 < election * 3 / 2, "{election:?}");
            assert!(min.as_millis() < max.as_millis(), "{election:?}");
            // etcd rejects a heartbeat interval above a fifth of the election timeout.
            assert!(min > election / 5 * 3 / 2, "{election:?}");
        }
    }

    #[test]
    fn the_shortest_lease_outlives_an_election() {
        let shortest = |millis| shortest_lease(Duration::from_millis(millis));
        assert_eq!([shortest(1000), shortest(100), shortest(2000)], [2, 1, 3]);
    }
}
