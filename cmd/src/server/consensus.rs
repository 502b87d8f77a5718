//! Starts a server's store and Raft, after determining its cluster from the data directory or, if that is empty, from
//! the other servers.
//!
//! Invariant: the cluster id is derived from the CA certificate only at bootstrap, so that the certificate can be
//! renewed.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use futures::future::join_all;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_cluster::backup::before_upgrade;
use pintle_cluster::data_dir::Stamp;
use pintle_cluster::identity::Identity;
use pintle_cluster::shared;
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_common::pki;
use pintle_raft as raft;
use pintle_store::snapshot::{RAFT_DIR, STATE_DIR};
use pintle_store::{AutoCompaction, Store, StoreOptions};

use super::ServerConfig;
use crate::{VERSION, backup, member};

const DISCOVERY_RETRY: Duration = Duration::from_secs(1);
/// A server that responds may not have heard of a new member yet.
const DISCOVERY_ATTEMPTS: u32 = 3;

/// How this member starts.
struct Start {
    cluster_id: u64,
    peers: Vec<raft::Peer>,
    join: bool,
}

/// Starts the store and Raft. Returns `None` if `server` stops while this member still looks for the others.
pub(super) async fn start(
    config: &Arc<ServerConfig>,
    identity: &Identity,
    server: &Group,
    consensus: &Group,
) -> Result<Option<(Store, raft::Handle)>> {
    let (me, peering, raft_dir) = (config.myself()?, identity.peering()?, config.data_dir.join(RAFT_DIR));
    let found = Stamp::read(&config.data_dir)?;
    if let Some(conflict) = found.conflict(VERSION) {
        return Err(exit::with(Exit::Conflict, format!("data directory {}: {conflict}", config.data_dir.display())));
    }
    let stamp = Stamp { format: found.format, ..Stamp::new(VERSION, &identity.authority())? };
    let claimed = raft::claimed(&raft_dir).map_err(member::refused)?;
    let Start { cluster_id, peers, join } = match claimed {
        Some((cluster_id, _)) => {
            check_authority(config, identity, cluster_id, &found, &stamp)?;
            as_configured(config, cluster_id)
        }
        None => tokio::select! {
            () = server.stopping() => return Ok(None),
            start = discover(config, me, identity, &peering) => start?,
        },
    };
    let options = StoreOptions {
        cluster_id,
        member_id: me.id,
        auto_compaction: Some(AutoCompaction::Periodic(Duration::from_secs(300))),
        corruption_check: Some(Duration::from_secs(config.corrupt_check_seconds)).filter(|period| !period.is_zero()),
        ..StoreOptions::default()
    };
    let (store, machine) = member::open(&config.data_dir.join(STATE_DIR), options)?;
    if claimed.is_some() && found.version != stamp.version && !me.witness {
        let cluster = shared::read(&store).await?.cluster_id;
        before_upgrade(&backup::owner(config), &backup::settings(config)?, &store, cluster).await?;
    }
    if found != stamp {
        stamp.write(&config.data_dir)?;
    }
    let mut options = raft::Options::new(me.id, cluster_id, raft_dir, vec![config.listen_peer], peers, peering);
    options.join = join;
    options.heartbeat = Duration::from_millis(config.heartbeat_ms());
    options.election_min = Duration::from_millis(config.election_min_ms);
    options.election_max = Duration::from_millis(config.election_max_ms);
    let handle = member::start(&store, machine, options, consensus).await?;
    Ok(Some((store, handle)))
}

fn as_configured(config: &ServerConfig, cluster_id: u64) -> Start {
    let peers: Vec<raft::Peer> = config.members.iter().map(MemberConfig::to_peer).collect();
    Start { cluster_id, join: config.join && peers.len() > 1, peers }
}

/// Refuses a data directory that was written under another CA.
fn check_authority(config: &ServerConfig, identity: &Identity, id: u64, found: &Stamp, current: &Stamp) -> Result<()> {
    let certificates = pki::certificates(&identity.authority().certificate)?;
    let has_founded = certificates.iter().any(|certificate| pki::cluster_id_of(certificate) == id);
    if has_founded || found.ca_keys.iter().any(|key| current.ca_keys.contains(key)) {
        return Ok(());
    }
    let text = format!(
        "data directory {} belongs to cluster {id:x}, whose CA is not in {}; put the cluster's ca.crt back, or use an \
         empty directory",
        config.data_dir.display(),
        identity.authority().certificate_path().display()
    );
    Err(exit::with(Exit::Failure, text))
}

/// Asks the other listed servers whether the cluster exists.
async fn discover(
    config: &ServerConfig,
    me: &MemberConfig,
    identity: &Identity,
    peering: &raft::Peering,
) -> Result<Start> {
    if config.join && config.members.len() < 2 {
        let text = "configuration: join is set and the data directory is empty, so members must list another server";
        return Err(exit::with(Exit::Usage, text.to_owned()));
    }
    let mut refusals = 0;
    loop {
        match describe(config, peering).await {
            Some(cluster) if cluster.members.iter().any(|member| member.id == me.id) => {
                return Ok(within(config, me, cluster));
            }
            Some(cluster) if refusals + 1 >= DISCOVERY_ATTEMPTS => return Err(not_a_member(me, &cluster)),
            Some(_) => refusals += 1,
            None if config.join => tracing::info!("waiting for another server in `members` to respond"),
            None => return Ok(as_configured(config, identity.authority().cluster_id()?)),
        }
        clock::sleep(DISCOVERY_RETRY).await;
    }
}

/// The newest membership that another listed server knows.
async fn describe(config: &ServerConfig, peering: &raft::Peering) -> Option<raft::Description> {
    let others = config.members.iter().filter(|member| member.name != config.name);
    let responses = join_all(others.map(async |member| raft::describe_member(peering, &member.to_peer()).await)).await;
    let known = responses.into_iter().filter_map(|response| {
        response.inspect_err(|error| tracing::info!(%error, "a listed server does not respond")).ok()
    });
    known.filter(|cluster| !cluster.members.is_empty()).max_by_key(|cluster| cluster.index)
}

fn within(config: &ServerConfig, me: &MemberConfig, cluster: raft::Description) -> Start {
    // The first membership is the founders' proposal, which may still need this server's vote.
    if cluster.index == 0 {
        return as_configured(config, cluster.cluster_id);
    }
    let (own, others): (Vec<_>, Vec<_>) = cluster.members.into_iter().partition(|member| member.id == me.id);
    if let Some(recorded) = own.first().filter(|recorded| recorded.peer_addr != me.peer) {
        tracing::warn!(
            recorded = recorded.peer_addr,
            "an empty server cannot change its address; remove it with `pintle member remove`, and join it again"
        );
    }
    Start { cluster_id: cluster.cluster_id, peers: others.into_iter().chain([me.to_peer()]).collect(), join: true }
}

fn not_a_member(me: &MemberConfig, cluster: &raft::Description) -> anyhow::Error {
    let names: Vec<&str> = cluster.members.iter().map(|member| member.name.as_str()).collect();
    let text = format!(
        "server {} (id {}) is not a member of the running cluster of {}, and listing it in `members` does not add it; \
         join it with `pintle join ADDRESS --token TOKEN`, with a token from `pintle token create --server`",
        me.name,
        me.id,
        names.join(", ")
    );
    exit::with(Exit::Conflict, text)
}
