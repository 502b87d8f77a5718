//! A server's memory of its cluster: the file `member-NAME.json` beside the keys, which outlasts the data directory.
//!
//! An empty data directory looks the same at the first start, after the loss of a disk, and before a disk is mounted.
//! This file tells them apart, and names the servers that have joined since `server.yaml` was written. The name is in
//! the file's name because key directories are copied between servers, and local servers share one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use pintle_base::{clock, durable};
use pintle_common::config::MemberConfig;
use pintle_common::exit::Exit;
use serde::{Deserialize, Serialize};

use crate::blocking::blocking;
use crate::limits;
use crate::member::Permanent;
use crate::parts::Parts;
use crate::settings::Settings;

/// Later releases may add fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct MemberRecord {
    /// This server's member id.
    pub id: u64,
    /// See [`pintle_common::pki::Authority::lineage`]. They tie the record to its cluster.
    pub ca_keys: Vec<String>,
    /// The last membership that this server has seen.
    pub members: Vec<MemberConfig>,
    /// That of the data directory in which this server last took part; see [`begin_generation`].
    #[serde(default)]
    pub generation: u64,
}

/// In the data directory. Without it, the generation is 0.
const GENERATION_FILE: &str = "generation";

pub fn path(pki_dir: &Path, name: &str) -> PathBuf {
    pki_dir.join(format!("member-{}.json", name.replace('/', "_")))
}

/// Returns `None` if the server `name` has never been a member. Blocks.
pub fn read(pki_dir: &Path, name: &str) -> Result<Option<MemberRecord>> {
    let path = path(pki_dir, name);
    let bytes = match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.with_context(|| format!("read {}", path.display()))?,
    };
    serde_json::from_slice(&bytes).map(Some).with_context(|| format!("{} is damaged", path.display()))
}

/// The members as the server `name` last saw them, with its own entry as configured. `configured` if it has no record
/// of them. Blocks.
pub fn current_members(pki_dir: &Path, name: &str, configured: &[MemberConfig]) -> Vec<MemberConfig> {
    let me = configured.iter().find(|member| member.name == name);
    let (Some(me), Ok(Some(record))) = (me, read(pki_dir, name)) else { return configured.to_vec() };
    // The server has joined again, and its configuration is the newer list.
    if record.id != me.id {
        return configured.to_vec();
    }

    let others = record.members.into_iter().filter(|member| member.name != name);
    let mut members: Vec<MemberConfig> = others.chain([me.clone()]).collect();
    members.sort_by(|one, other| one.name.cmp(&other.name));
    members
}

/// Every server that may belong to the cluster of the server `name`: the configured ones, and the recorded ones. One
/// that has moved is listed with both addresses. Blocks.
pub fn known_members(pki_dir: &Path, name: &str, configured: &[MemberConfig]) -> Vec<MemberConfig> {
    let recorded = read(pki_dir, name).ok().flatten().unwrap_or_default();
    merge(name, configured, &recorded.members)
}

pub(super) fn merge(name: &str, configured: &[MemberConfig], recorded: &[MemberConfig]) -> Vec<MemberConfig> {
    let is_new = |member: &&MemberConfig| member.name != name && !configured.contains(member);
    configured.iter().chain(recorded.iter().filter(is_new)).cloned().collect()
}

/// Marks the empty `data_dir` as later than any in which the server `name` has taken part. Blocks.
pub fn begin_generation(pki_dir: &Path, name: &str, data_dir: &Path) -> Result<()> {
    let Ok(Some(record)) = read(pki_dir, name) else { return Ok(()) };
    write_generation(data_dir, record.generation.saturating_add(1))
}

/// Marks `data_dir` as current, for a restore. The data that it replaces stays usable, since that is another history.
/// Blocks.
pub fn keep_generation(pki_dir: &Path, name: &str, data_dir: &Path) -> Result<()> {
    match read(pki_dir, name) {
        Ok(Some(record)) if record.generation > 0 => write_generation(data_dir, record.generation),
        _ => Ok(()),
    }
}

fn write_generation(data_dir: &Path, generation: u64) -> Result<()> {
    let path = data_dir.join(GENERATION_FILE);
    durable::replace(&path, format!("{generation}\n").as_bytes()).with_context(|| format!("write {}", path.display()))
}

/// Refuses data that the server has since replaced, as on a disk that was not mounted when it rejoined. It would have
/// forgotten its votes and the writes that it has acknowledged. Blocks.
pub fn refuse_earlier_generation(settings: &Settings) -> Result<()> {
    let Settings { pki_dir, data_dir, me, .. } = settings;
    let Ok(Some(record)) = read(pki_dir, &me.name) else { return Ok(()) };
    if record.id != me.id || record.generation == 0 || generation(data_dir)? >= record.generation {
        return Ok(());
    }

    let message = format!(
        "server {} has run on other data since it used {}, as when a disk is mounted late; move that directory's raft \
         and state away, so that it rejoins. If this is the cluster's last copy, run `pintle restore {}`",
        me.name,
        data_dir.display(),
        data_dir.display()
    );
    Err(Permanent { exit: Exit::Conflict, message }.into())
}

fn generation(data_dir: &Path) -> Result<u64> {
    let path = data_dir.join(GENERATION_FILE);
    match std::fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
        Ok(content) => String::from_utf8_lossy(&content).trim().parse().with_context(|| {
            format!(
                "{} is damaged; if the server last ran on this directory, write the generation from member-NAME.json \
                 in pki-dir into it",
                path.display()
            )
        }),
    }
}

/// Keeps the file current. Runs until dropped.
pub(super) async fn keep_current(parts: Parts) {
    let mut views = parts.shared.views();
    let mut saved = Vec::new();
    let mut has_failed = false;

    loop {
        let has_formed = views.borrow_and_update().cluster_id != 0;
        let status = parts.raft.status();
        let members: Vec<_> = status.peers.iter().map(|member| MemberConfig::from_peer(&member.peer)).collect();

        // A joining server replays memberships of the past.
        if has_formed && !status.joining && members != saved {
            match save(&parts, members.clone()).await {
                Ok(()) => {
                    saved = members;
                    has_failed = false;
                }
                Err(error) if !has_failed => {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "the membership is not recorded, so after a loss of its data this server may found an empty \
                         cluster; make pki-dir writable"
                    );
                    has_failed = true;
                }
                Err(_) => (),
            }
        }

        // Joins and removals also change the servers' records in the view.
        tokio::select! {
            Ok(()) = views.changed() => (),
            () = clock::sleep(limits::RECORD_INTERVAL) => (),
        }
    }
}

async fn save(parts: &Parts, members: Vec<MemberConfig>) -> Result<()> {
    let settings = parts.settings.clone();
    let ca_keys = parts.identity.authority().lineage()?;
    blocking(move || {
        let record = MemberRecord { id: settings.me.id, ca_keys, members, generation: generation(&settings.data_dir)? };
        write(&settings.pki_dir, &settings.me.name, &record)
    })
    .await
}

fn write(pki_dir: &Path, name: &str, record: &MemberRecord) -> Result<()> {
    if read(pki_dir, name).is_ok_and(|found| found.as_ref() == Some(record)) {
        return Ok(());
    }

    let path = path(pki_dir, name);
    durable::replace_private(&path, &serde_json::to_vec_pretty(record)?)
        .with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, id: u64, peer: &str) -> MemberConfig {
        MemberConfig { name: name.to_owned(), id, peer: peer.to_owned(), ..MemberConfig::default() }
    }

    #[test]
    fn members_follow_joins_and_removals_until_the_server_joins_again() {
        let dir = tempfile::tempdir().expect("tempdir");
        let [a, b, c] = [member("a", 1, "new"), member("b", 2, "b"), member("c", 3, "c")];
        let configured = [a.clone(), b.clone()];
        assert_eq!(current_members(dir.path(), "a", &configured), configured);

        let record =
            MemberRecord { id: 1, ca_keys: Vec::new(), members: vec![c.clone(), member("a", 1, "old")], generation: 0 };
        write(dir.path(), "a", &record).expect("written");
        assert_eq!(current_members(dir.path(), "a", &configured), [a.clone(), c.clone()]);
        assert_eq!(known_members(dir.path(), "a", &configured), [a, b.clone(), c]);
        assert_eq!(current_members(dir.path(), "b", &configured), configured, "a copy of another server's keys");

        let rejoined = [member("a", 9, "new"), b];
        assert_eq!(current_members(dir.path(), "a", &rejoined), rejoined);
    }

    #[test]
    fn damaged_generation_is_an_error_and_not_the_first_one() {
        let dir = tempfile::tempdir().expect("tempdir");
        assert_eq!(generation(dir.path()).expect("absent"), 0);
        write_generation(dir.path(), 3).expect("written");
        assert_eq!(generation(dir.path()).expect("intact"), 3);

        std::fs::write(dir.path().join(GENERATION_FILE), "3x").expect("write");
        assert!(generation(dir.path()).expect_err("damaged").to_string().contains("is damaged"));
    }
}
