//! Decides whether the cluster that a restore replaces is gone. Pure.
//!
//! A refused connection proves that a server does not run. A timeout proves nothing, yet it is all that a lost machine
//! gives. Such a server counts as gone once it has written no backup file for longer than a running one can pause.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use pintle_backup::name::Origin;

use crate::limits;

/// An address at which a server of the old cluster may run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Contact {
    /// `None` for the API address, and for a source that has no names.
    pub server: Option<String>,
    /// `host:port`.
    pub address: String,
}

/// What the probe of one address has shown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The server with this name has responded. It may differ from the expected one.
    Running(String),
    /// Something accepts connections, and does not respond. A stuck server may continue at any time.
    Stuck,
    /// Nothing listens there, or something that is not part of the old cluster.
    Absent,
    Unreachable,
}

/// The outcomes of all probes.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// An address of each running server, by its name.
    pub running: BTreeMap<String, String>,
    /// Addresses.
    pub stuck: BTreeSet<String>,
    /// Addresses.
    pub unreachable: BTreeSet<String>,
    /// The servers that are absent from all their addresses.
    pub stopped: BTreeSet<String>,
}

/// The time and name of the newest file that each server has written to a backup target.
pub type NewestFiles = BTreeMap<String, (Timestamp, String)>;

impl Survey {
    pub fn of(outcomes: Vec<(Contact, Outcome)>) -> Self {
        let mut survey = Self::default();
        let mut in_doubt = BTreeSet::new();
        for (Contact { server, address }, outcome) in outcomes {
            if outcome != Outcome::Absent {
                in_doubt.extend(server.clone());
            }
            match outcome {
                Outcome::Running(name) => drop(survey.running.insert(name, address)),
                Outcome::Stuck => drop(survey.stuck.insert(address)),
                Outcome::Unreachable => drop(survey.unreachable.insert(address)),
                Outcome::Absent => survey.stopped.extend(server),
            }
        }

        survey.stopped.retain(|server| !in_doubt.contains(server));
        survey
    }

    /// Returns the reason why the restore must not go on, if there is one.
    pub fn refusal(&self, assumes_stopped: bool) -> Option<String> {
        if !self.running.is_empty() {
            let names = list(self.running.keys());
            let addresses = list(self.running.values());
            return Some(format!(
                "other servers still run ({names}), at {addresses}; stop all servers before a restore, or pass \
                 --rehearsal to try the backup beside them"
            ));
        }
        if !self.stuck.is_empty() && !assumes_stopped {
            return Some(format!(
                "a server of the old cluster may be stuck at {}: connections are accepted, and get no response. Stop \
                 it or its machine; pass --assume-stopped if this is no server, or --rehearsal to try the backup",
                list(&self.stuck)
            ));
        }
        None
    }

    /// Returns how much longer the servers must write nothing to a target before they count as gone.
    pub fn remaining_silence(&self, files: &NewestFiles, is_bucket: bool, now: Timestamp) -> Duration {
        // File names have a server's name in a restricted alphabet.
        let stopped: BTreeSet<String> = self.stopped.iter().map(|name| Origin::new(0, name).server).collect();

        let mut remaining = Duration::ZERO;
        for (server, (time, _)) in files {
            let required = if !stopped.contains(server) {
                limits::TAKEOVER_SILENCE
            } else if is_bucket {
                // A bucket also serves other networks, in which the same addresses belong to other machines.
                limits::TAKEOVER_BRIEF_SILENCE
            } else {
                Duration::ZERO
            };
            // The writer's clock may be ahead.
            let age = Duration::try_from(now.duration_since(*time)).unwrap_or_default();
            remaining = remaining.max(required.saturating_sub(age));
        }
        remaining
    }
}

/// Returns a server that has written a file between two listings, and that file.
pub fn active_writer<'a>(before: &NewestFiles, after: &'a NewestFiles) -> Option<(&'a str, &'a str)> {
    let is_new = |server: &String, file: &(Timestamp, String)| before.get(server).is_none_or(|known| file > known);
    let (server, (_, name)) = after.iter().find(|(server, file)| is_new(server, file))?;
    Some((server, name))
}

pub(super) fn list<'a>(items: impl IntoIterator<Item = &'a String>) -> String {
    items.into_iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each probe is a server's name, which may be empty, and an outcome. The addresses count up.
    fn survey(probes: &[(&str, Outcome)]) -> Survey {
        let mut outcomes = Vec::new();
        for ((server, outcome), port) in probes.iter().zip(1..) {
            let server = (!server.is_empty()).then(|| (*server).to_owned());
            outcomes.push((Contact { server, address: format!("host:{port}") }, outcome.clone()));
        }
        Survey::of(outcomes)
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    fn files(newest: &[(&str, i64)]) -> NewestFiles {
        let entry = |(server, second): &(&str, i64)| ((*server).to_owned(), (at(*second), format!("file-{second}")));
        newest.iter().map(entry).collect()
    }

    #[test]
    fn running_server_is_refused_under_the_name_that_it_presents() {
        let survey = survey(&[("a", Outcome::Absent), ("", Outcome::Running("c".to_owned()))]);
        for assumes_stopped in [false, true] {
            let refusal = survey.refusal(assumes_stopped).expect("refused");
            assert!(refusal.contains("still run (c), at host:2") && refusal.contains("--rehearsal"), "{refusal}");
        }
    }

    #[test]
    fn stuck_server_needs_the_operators_word_and_lost_machine_does_not() {
        let stuck = survey(&[("a", Outcome::Stuck)]);
        assert!(stuck.refusal(false).is_some_and(|text| text.contains("stuck at host:1")));
        assert_eq!(stuck.refusal(true), None);
        assert_eq!(survey(&[("a", Outcome::Unreachable), ("b", Outcome::Absent)]).refusal(false), None);
    }

    #[test]
    fn server_is_stopped_only_if_it_is_absent_from_all_its_addresses() {
        let survey = survey(&[("a", Outcome::Absent), ("b", Outcome::Absent), ("b", Outcome::Unreachable)]);
        assert_eq!(list(&survey.stopped), "a");
    }

    #[test]
    fn fresh_files_of_a_server_in_doubt_are_watched_for_longer_than_its_longest_pause() {
        let survey = survey(&[("a b", Outcome::Absent), ("lost", Outcome::Unreachable)]);
        let remaining =
            |newest: &[(&str, i64)], is_bucket| survey.remaining_silence(&files(newest), is_bucket, at(9000));
        let second = Duration::from_secs(1);

        assert!(limits::TAKEOVER_SILENCE > limits::SEGMENT_IDLE_INTERVAL);
        assert_eq!(remaining(&[("lost", 8999)], false), limits::TAKEOVER_SILENCE - second);
        assert_eq!(remaining(&[("unlisted", 8999), ("a_b", 9000)], true), limits::TAKEOVER_SILENCE - second);
        assert_eq!(remaining(&[("lost", 99_000)], true), limits::TAKEOVER_SILENCE, "its clock is ahead");
        assert_eq!(remaining(&[("lost", 1000)], true), Duration::ZERO);
        assert_eq!(remaining(&[("a_b", 8999)], true), limits::TAKEOVER_BRIEF_SILENCE - second);
        assert_eq!(remaining(&[("a_b", 8999)], false), Duration::ZERO);
    }

    #[test]
    fn only_a_newer_file_proves_that_a_server_runs() {
        let before = files(&[("a", 5), ("b", 5)]);
        assert_eq!(active_writer(&before, &before), None);
        assert_eq!(active_writer(&before, &files(&[("a", 4)])), None, "files were deleted");
        assert_eq!(active_writer(&before, &files(&[("a", 5), ("b", 6)])), Some(("b", "file-6")));
        assert_eq!(active_writer(&before, &files(&[("c", 1)])), Some(("c", "file-1")));
    }
}
