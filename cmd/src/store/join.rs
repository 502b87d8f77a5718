//! Which member this is, and of which cluster: by its data directory once it has one; before that as a founder by its flags,
//! and as one that was added by asking the others.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_raft as raft;

use super::config::{Config, Founder, shown};
use crate::member;

/// How long a member that has data asks the others where they are now, before it goes by its log and its flags. After a loss of power all of them
/// ask at once, and nobody answers.
const MOVED: Duration = Duration::from_millis(300);

/// How long a new member waits until the others have heard of it.
const PATIENCE: Duration = Duration::from_secs(3);

/// Between two questions while the others may not have heard of this member yet.
const AGAIN: Duration = Duration::from_millis(200);

/// What a member needs to know to start.
pub struct MemberPlan {
    pub cluster_id: u64,
    pub id: u64,
    /// This member and others.
    pub peers: Vec<raft::Peer>,
    /// It is to be let in by a cluster that exists.
    pub join: bool,
}

pub async fn place(config: &Config, peering: &raft::Peering, raft_dir: &Path) -> Result<MemberPlan> {
    let claimed = raft::claimed(raft_dir).map_err(member::refused)?;
    if !config.join {
        let me = config.myself()?;
        if claimed.is_none() {
            config.check_founding()?;
        }
        let (cluster_id, id) = claimed.unwrap_or((config.cluster_id, me.id));
        if let Some(other) = config.founders.iter().find(|other| other.id == id && other.name != config.name) {
            bail!(
                "{} is the data directory of member {}, this is {}",
                config.data_dir.display(),
                other.name,
                config.name
            );
        }
        return Ok(MemberPlan { cluster_id, id, peers: with_me(config, id, founders(config)), join: false });
    }
    let Some((cluster_id, id)) = claimed else { return enter(config, peering).await };
    // Where the others are may have changed while this one was away; if none answers, they are where they were.
    let asked = clock::timeout(MOVED, ask(config, peering)).await;
    let others = match asked {
        Ok(found) if found.cluster_id == cluster_id => found.members,
        _ => founders(config),
    };
    Ok(MemberPlan { cluster_id, id, peers: with_me(config, id, others), join: true })
}

/// Finds out as which member this one was added.
async fn enter(config: &Config, peering: &raft::Peering) -> Result<MemberPlan> {
    let own = config.address();
    let mut found = ask(config, peering).await;
    // Who answered may not have heard of it yet.
    let deadline = clock::now() + PATIENCE;
    let is_own = |member: &&raft::Peer| raft::share_address(&member.peer_addr, &own);
    while !found.members.iter().any(|member| is_own(&member)) && clock::now() < deadline {
        clock::sleep(AGAIN).await;
        found = ask(config, peering).await;
    }
    let Some(me) = found.members.iter().find(is_own) else {
        let known: Vec<&str> = found.members.iter().map(|member| member.peer_addr.as_str()).collect();
        bail!(
            "the cluster has no member at {own}, only at {}: add it first, with\n  etcdctl member add {} --peer-urls={}",
            known.join(", "),
            config.name,
            shown(&config.advertise_peers)
        );
    };
    let id = me.id;
    tracing::info!(id = format!("{id:x}"), cluster = format!("{:x}", found.cluster_id), "joining as this member");
    Ok(MemberPlan { cluster_id: found.cluster_id, id, peers: with_me(config, id, found.members), join: true })
}

/// Asks all, until one answers that knows the cluster; what the one says that knows most.
async fn ask(config: &Config, peering: &raft::Peering) -> raft::Description {
    let others: Vec<&Founder> = config.founders.iter().filter(|one| one.name != config.name).collect();
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
    loop {
        let answers = others.iter().map(|other| async move { raft::describe(peering, &other.address()).await });
        let mut newest: Option<raft::Description> = None;
        for (other, answer) in others.iter().zip(futures::future::join_all(answers).await) {
            match answer {
                Ok(found) if found.members.is_empty() => {
                    tracing::info!(name = other.name, "this member is in no cluster yet");
                }
                Ok(found) if newest.as_ref().is_none_or(|known| known.index < found.index) => newest = Some(found),
                Ok(_) => (),
                Err(error) => tracing::info!(%error, "still asking the others which cluster this is"),
            }
        }
        if let Some(newest) = newest {
            return newest;
        }
        clock::sleep(backoff.next_delay()).await;
    }
}

pub fn founders(config: &Config) -> Vec<raft::Peer> {
    let peer = |founder: &Founder| raft::Peer {
        id: founder.id,
        name: founder.name.clone(),
        peer_addr: founder.address(),
        // Known to the member alone, who publishes it: the founders must agree on what they found.
        client_addr: String::new(),
        api_addr: String::new(),
    };
    config.founders.iter().map(peer).collect()
}

/// The others, and this member under its id and its name.
fn with_me(config: &Config, id: u64, others: Vec<raft::Peer>) -> Vec<raft::Peer> {
    let own = config.address();
    let me = raft::Peer { id, name: config.name.clone(), peer_addr: own.clone(), ..raft::Peer::default() };
    let different =
        |peer: &raft::Peer| peer.id != id && !raft::share_address(&peer.peer_addr, &own) && peer.name != config.name;
    others.into_iter().filter(different).chain([me]).collect()
}

/// Refuses flags that cannot lead into a cluster.
pub fn check(config: &Config) -> Result<()> {
    let others = config.founders.iter().filter(|one| one.name != config.name).count();
    if config.join && others == 0 {
        bail!("--initial-cluster: a member that joins needs the name and URL of at least one other");
    }
    config.myself().map(drop).context("--initial-cluster")
}
