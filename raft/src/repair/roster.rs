//! The roster file: a second copy of a member's identity, history and peers. With it a member finds its cluster when
//! any other file is damaged. Flags cannot do that, because they describe the cluster at its bootstrap.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use pintle_base::durable;
use serde::{Deserialize, Serialize};

use super::quorum;
use crate::codec;
use crate::core::Record;
use crate::history::file::{self, Stored};
use crate::history::{History, Tag};
use crate::identity::{self, Identity};
use crate::machine::Peer;
use crate::metrics::PeerMetrics;
use crate::node::Node;
use crate::options::{Options, Peering};
use crate::transport::{Links, Me, over_tcp};

const FILE: &str = "roster";

/// Internal. A member and its cluster, as of the last time that it had a leader.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roster {
    identity: Identity,
    name: String,
    history: Tag,
    members: BTreeMap<u64, Record>,
    voters: BTreeSet<u64>,
}

impl Roster {
    pub(super) fn of(node: &Node) -> Self {
        let membership = node.membership();
        let identity = *node.identity.lock();
        Self {
            identity,
            name: node.me().name.clone(),
            history: node.history(),
            members: membership.nodes().map(|(id, record)| (*id, record.clone())).collect(),
            voters: membership.voter_ids().collect(),
        }
    }

    /// Reads the roster in the Raft data directory `dir`.
    ///
    /// # Errors
    /// It is missing or damaged, or the member was forced into a new history since it was written.
    pub fn read(dir: &Path) -> io::Result<Self> {
        let path = dir.join(FILE);
        let failed = |why: String| io::Error::other(format!("read {}: {why}", path.display()));
        let record = fs::read(&path).map_err(|error| failed(error.to_string()))?;
        let roster: Self = codec::decode(FILE.as_bytes(), &record).map_err(|error| failed(error.to_string()))?;
        if matches!(file::read(dir), Ok(Some(stored)) if stored != Stored::Active(roster.history)) {
            return Err(failed("it is from another history of the cluster".to_owned()));
        }
        Ok(roster)
    }

    /// Writes the roster to `dir`, unless the file is intact and equal. Blocks.
    pub fn refresh(&self, dir: &Path) -> io::Result<()> {
        match Self::read(dir) {
            Ok(stored) if stored == *self => return Ok(()),
            Err(error) if dir.join(FILE).exists() => tracing::warn!(%error, "rewriting the member list for repairs"),
            Ok(_) | Err(_) => (),
        }
        self.write(dir)
    }

    /// Replaces the roster in `dir`, durably. Blocks.
    fn write(&self, dir: &Path) -> io::Result<()> {
        let record = codec::encode(FILE.as_bytes(), self).map_err(io::Error::other)?;
        durable::replace(&dir.join(FILE), &record)
    }

    /// Whether there are enough other voters for a quorum without this member.
    pub fn has_enough_voters(&self) -> bool {
        self.voters.iter().filter(|id| **id != self.identity.node_id).count() > self.voters.len() / 2
    }

    /// Proves that the others form a healthy quorum with a leader, for a member that is not running.
    pub async fn prove_quorum(&self, peering: &Peering, dir: &Path) -> io::Result<()> {
        let Identity { cluster_id, group_id, node_id: id, .. } = self.identity;
        let history = Arc::new(History::new(dir.to_owned(), self.history));
        let me = Me { cluster_id, group_id, id, name: self.name.clone(), history };
        let metrics = PeerMetrics::new(&prometheus::Registry::new(), id).map_err(io::Error::other)?;
        let links = Links::new(me, over_tcp(peering, &self.others()), metrics);
        quorum::prove(&links, self.members.clone(), 0).await.map_err(io::Error::other)
    }

    /// Fills the empty directory `dir`, so that the member that starts on it can only rejoin this history. Blocks.
    pub fn prepare_rejoin(&self, dir: &Path) -> io::Result<()> {
        self.write(dir)?;
        file::write(dir, Stored::Active(self.history))?;
        identity::write(dir, Identity { joining: true, ..self.identity })
    }

    fn others(&self) -> Vec<Peer> {
        let others = self.members.iter().filter(|(id, _)| **id != self.identity.node_id);
        others.map(|(id, record)| record.peer(*id)).collect()
    }
}

/// Internal. Whether the member in the Raft data directory `dir` has set its data aside, and has not caught up yet.
#[doc(hidden)]
pub fn is_rejoining(dir: &Path) -> bool {
    dir.join(FILE).exists() && matches!(identity::read(dir), Ok(Some(identity)) if identity.joining)
}

/// Makes a rejoining member join the peers of its roster, even if its flags tell it to found a cluster.
pub(crate) fn with_roster(mut options: Options) -> Options {
    if !is_rejoining(&options.data_dir) {
        return options;
    }
    options.join = true;
    match Roster::read(&options.data_dir) {
        Ok(roster) => {
            options.peers.retain(|peer| peer.id == options.id);
            options.peers.extend(roster.others());
        }
        Err(error) => tracing::warn!(%error, "rejoining through the configured members"),
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    fn roster() -> Roster {
        Roster {
            identity: Identity { cluster_id: 7, group_id: 0, node_id: 1, joining: false },
            name: "a".to_owned(),
            history: Tag { settled: true, ..Tag::random(0) },
            members: (1..=3).map(|id| (id, Record::default())).collect(),
            voters: (1..=3).collect(),
        }
    }

    #[test]
    fn sole_founder_rejoins_instead_of_founding() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let peers = vec![Peer { id: 1, ..Peer::default() }];
        let options = Options::new(1, 7, dir.path().to_owned(), Vec::new(), peers, Peering::Plain);
        assert!(!with_roster(options.clone()).join);

        roster().prepare_rejoin(dir.path()).expect("prepared");
        let rejoining = with_roster(options.clone());
        assert_eq!((rejoining.join, rejoining.peers.len()), (true, 3));

        fs::write(dir.path().join(FILE), "damaged").expect("write");
        assert!(with_roster(options).join);
    }

    #[test]
    fn roster_from_before_forced_restart_is_refused() {
        let dir = tempfile::tempdir().expect("temporary directory");
        roster().write(dir.path()).expect("written");
        file::write(dir.path(), Stored::Active(Tag::random(0))).expect("written");
        assert!(Roster::read(dir.path()).is_err());
    }
}
