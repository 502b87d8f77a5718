//! Internal. Decides whether an agent may follow a server, by the history of the cluster that the server belongs to
//! (docs/internals/adr/0075). Pure.
//!
//! A certificate only shows that a server has the cluster's keys. So does an empty cluster that a server has founded
//! by accident, a rehearsal of a restore, and a server that a restore has left behind. An agent that believed one of
//! them would stop its pods, and forget the real servers.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// Where a server returns its [`History`], or `null` while it has no data. It needs no credentials and no quorum.
pub const PATH: &str = "/pintle/v1/cluster-history";

/// What a server says about its data. The JSON crosses versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct History {
    /// Raft's history id, which every bootstrap and restore changes.
    pub id: u64,
    /// The cluster's id, which a restore keeps.
    pub cluster: u32,
    /// Any revision of this history. A restore continues above all revisions of earlier histories, so this orders them.
    pub revision: i64,
    /// The history that was restored, if that is recorded.
    #[serde(default)]
    pub parent: Option<u64>,
    #[serde(default)]
    pub is_rehearsal: bool,
}

/// How a server's history relates to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    Same,
    /// It has replaced the other, through one restore or several.
    Successor,
    Predecessor,
    Rehearsal,
    Unrelated,
}

impl History {
    pub fn relation_to(&self, known: &Self) -> Relation {
        if self.id == known.id {
            return Relation::Same;
        }

        // A backup from before clusters had ids is restored under a new one.
        let is_child = self.parent == Some(known.id);
        let is_parent = known.parent == Some(self.id);
        if self.cluster != known.cluster && !is_child && !is_parent {
            return Relation::Unrelated;
        }
        if self.is_rehearsal && !known.is_rehearsal {
            return Relation::Rehearsal;
        }
        // The nodes of a rehearsal are for tests, and stay out of the real cluster.
        if known.is_rehearsal && !self.is_rehearsal && !is_child {
            return Relation::Unrelated;
        }

        // A recorded parent is proof. Revisions may be hours ahead of the clock after restores by a release.
        let is_later = is_child || (!is_parent && self.revision > known.revision);
        if is_later { Relation::Successor } else { Relation::Predecessor }
    }

    /// Says what a server of this history is, to someone of the history `known`.
    pub fn describe(&self, known: &Self) -> String {
        let what = match self.relation_to(known) {
            Relation::Same => "the same history",
            Relation::Successor => "a later restore of this cluster",
            Relation::Predecessor => "this cluster from before a restore",
            Relation::Rehearsal => "the rehearsal of a restore",
            Relation::Unrelated => "another cluster with the same keys",
        };
        format!("{what} (history {:016x}, not {:016x})", self.id, known.id)
    }

    /// Returns why the agent in `data_dir`, which follows the history `known`, does not use a server of this one.
    pub fn refusal(&self, known: &Self, data_dir: &Path) -> Option<String> {
        if matches!(self.relation_to(known), Relation::Same | Relation::Successor) {
            return None;
        }

        Some(format!(
            "it serves {}; stop that server. To move this node there, which stops the pods that it does not know, \
             delete {} and restart the agent",
            self.describe(known),
            file(data_dir).display()
        ))
    }
}

/// The file of the checkpoint that names the agent's history.
pub(crate) fn file(data_dir: &Path) -> PathBuf {
    data_dir.join("checkpoint/history.ckpt")
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOUNDED: History = History { id: 1, cluster: 7, revision: 5000, parent: None, is_rehearsal: false };

    /// The `number`th restore, of a backup of `parent`.
    fn restored(number: u8, parent: &History) -> History {
        let revision = i64::from(number) * 1_000_000_000;
        History { id: 100 + u64::from(number), revision, parent: Some(parent.id), ..FOUNDED }
    }

    #[track_caller]
    fn check(server: History, known: History, want: Relation) {
        assert_eq!(server.relation_to(&known), want);
        let is_followed = matches!(want, Relation::Same | Relation::Successor);
        assert_eq!(server.refusal(&known, Path::new("/d")).is_none(), is_followed);
    }

    #[test]
    fn lagging_server_of_the_same_history_is_followed() {
        check(History { revision: 3, ..FOUNDED }, FOUNDED, Relation::Same);
    }

    #[test]
    fn empty_cluster_with_the_same_ca_is_unrelated_at_any_revision() {
        let empty = History { id: 2, cluster: 8, revision: 9000, ..FOUNDED };
        check(empty, FOUNDED, Relation::Unrelated);
        check(History { cluster: 8, ..restored(1, &empty) }, FOUNDED, Relation::Unrelated);
    }

    #[test]
    fn restores_are_followed_forwards_only() {
        let first = restored(1, &FOUNDED);
        let second = restored(2, &first);
        let sibling = restored(3, &FOUNDED);
        let by_a_release = History { parent: None, ..restored(4, &sibling) };

        let all = [FOUNDED, first, second, sibling, by_a_release];
        for (position, earlier) in all.iter().enumerate() {
            for later in &all[position + 1..] {
                check(*later, *earlier, Relation::Successor);
                check(*earlier, *later, Relation::Predecessor);
            }
        }
    }

    #[test]
    fn restore_of_a_backup_without_cluster_id_is_followed() {
        let renamed = History { cluster: 8, ..restored(1, &FOUNDED) };
        check(renamed, FOUNDED, Relation::Successor);
        check(FOUNDED, renamed, Relation::Predecessor);
    }

    #[test]
    fn nodes_do_not_cross_between_a_rehearsal_and_its_cluster() {
        let rehearsal = History { is_rehearsal: true, ..restored(1, &FOUNDED) };
        check(rehearsal, FOUNDED, Relation::Rehearsal);
        check(FOUNDED, rehearsal, Relation::Unrelated);
        check(restored(2, &FOUNDED), rehearsal, Relation::Unrelated);
        check(History { is_rehearsal: true, ..restored(2, &FOUNDED) }, rehearsal, Relation::Successor);
        check(restored(2, &rehearsal), rehearsal, Relation::Successor);
    }

    #[test]
    fn child_follows_a_parent_whose_revisions_ran_ahead() {
        let parent = History { revision: i64::MAX / 2, ..FOUNDED };
        check(restored(1, &parent), parent, Relation::Successor);
        check(parent, restored(1, &parent), Relation::Predecessor);
    }
}
