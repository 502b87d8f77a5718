//! The state that the servers of a cluster share through the store, below `/pintle/cluster/`:
//!
//! | key | value |
//! |---|---|
//! | `id` | a random number that names the cluster's backups |
//! | `branch` | the [`Branch`] at which a restore began this history |
//! | `settings/KEY` | a setting that must be the same on all servers |
//! | `servers/ID` | a [`ServerRecord`] |
//! | `revoked/USER` | the time up to which the user's certificates are revoked |
//! | `renew-until` | the time until which nodes may renew expired certificates |
//! | `rotation` | the running or last [`Rotation`] |
//! | `format`, `probe` | the confirmed format, and a nonce that servers repeat in their records before it rises |
//!
//! This module does no I/O. Invariant: no key or secret is stored here in plain text.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use jiff::Timestamp;
use pintle_apiserver::endpoints::edge::CertificatePolicy;
use pintle_apiserver::skew;
use pintle_apiserver::storage::encryption::NO_KEY;
use pintle_common::admin_api::BackupState;
use pintle_common::config::MemberConfig;
use pintle_common::pki::rotation::KeyKind;
use pintle_raft as raft;
use serde::{Deserialize, Serialize};

use crate::data_dir::FORMAT;
use crate::settings::Settings;

pub(crate) const ID: &str = "id";
pub(crate) const BRANCH: &str = "branch";
pub const SETTINGS: &str = "settings/";
pub(crate) const SERVERS: &str = "servers/";
pub const REVOKED: &str = "revoked/";
pub const RENEW_UNTIL: &str = "renew-until";
pub(crate) const ROTATION: &str = "rotation";
pub(crate) const FORMAT_KEY: &str = "format";
pub(crate) const PROBE: &str = "probe";

/// How the names and fingerprints of the keyring's encryption keys begin.
const KEYRING_KEY: &str = "rotated-";

/// The point at which a restore began a history, as in a PostgreSQL timeline's history file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Branch {
    /// Raft's id of the history that was restored; 0 if it is unknown.
    pub parent: u64,
    /// The parent's last revision that this history has.
    pub revision: i64,
    /// The restored moment, if the source records times.
    pub time: Option<Timestamp>,
    pub restored_at: Timestamp,
    /// Every history that descends from a rehearsal is one, too.
    pub is_rehearsal: bool,
}

/// The history that a server belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct History {
    /// Raft's history id; 0 in a cluster that is older than these ids.
    pub id: u64,
    /// `None` for a cluster that was never restored.
    pub branch: Option<Branch>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Phase {
    Add,
    Use,
    Retire,
}

/// What a rotation replaces. Extends the released [`KeyKind`], with the same names on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RotationKind {
    Ca,
    ServiceAccountKey,
    EncryptionKey,
    BackupSecret,
}

impl RotationKind {
    /// `None` for the backup secret.
    pub fn key_kind(self) -> Option<KeyKind> {
        match self {
            Self::Ca => Some(KeyKind::Ca),
            Self::ServiceAccountKey => Some(KeyKind::ServiceAccountKey),
            Self::EncryptionKey => Some(KeyKind::EncryptionKey),
            Self::BackupSecret => None,
        }
    }
}

impl fmt::Display for RotationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.key_kind() {
            Some(kind) => kind.fmt(f),
            None => f.write_str("backup-secret"),
        }
    }
}

/// The running or last rotation, as the store has it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Rotation {
    pub kind: RotationKind,
    /// The id of the new key, which also identifies this rotation.
    pub id: String,
    pub phase: Phase,
    /// The keyring's serial once the phase is applied.
    pub serial: u64,
    /// The new key, encrypted for the servers. Empty after the first phase.
    pub sealed: String,
    pub is_finished: bool,
}

impl Rotation {
    pub fn drops_encryption_keys(&self) -> bool {
        self.kind == RotationKind::EncryptionKey && self.phase == Phase::Retire
    }

    pub fn in_phase(&self, phase: Phase) -> Self {
        Self { phase, serial: self.serial + 1, sealed: String::new(), ..self.clone() }
    }
}

/// A server's progress in a rotation, published in its record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyState {
    /// The acknowledged serial.
    pub serial: u64,
    /// Why the next phase fails here.
    pub error: Option<String>,
    /// The public key to which a new backup secret is encrypted. Its private key is only in the process's memory.
    pub recipient: String,
    /// The serial of a phase for which it lacks the new backup secret, as after a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<u64>,
}

/// The status that a server publishes about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct ServerRecord {
    pub version: String,
    /// Fingerprints; the first key signs or encrypts. Both are empty for a witness.
    pub service_account_keys: Vec<String>,
    pub encryption_keys: Vec<String>,
    pub api_address: Option<IpAddr>,
    pub backup: BackupState,
    /// When its last successful test restore began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verified: Option<jiff::Timestamp>,
    pub keys: KeyState,
    /// The newest format that it supports, and the last probe that it has seen.
    pub format: u32,
    pub probe: String,
    /// Whether it has run for its `confirm-upgrade-after`.
    pub is_settled: bool,
    /// The controllers and admission plugins that are turned off, and `scheduler` if that is.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disabled: Vec<String>,
    /// See [`Settings::protections`]. Earlier releases record none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protections: Option<Vec<String>>,
    /// The ID of the backup secret that it uses, if that was ever rotated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_secret_id: Option<String>,
    /// Its addresses, and Raft's history id. A snapshot has neither, and a restore needs both.
    pub member: Option<MemberConfig>,
    pub history: u64,
}

/// Whether a server encrypts the Secrets that it writes, by the fingerprints of its encryption keys.
pub fn encrypts_secrets(fingerprints: &[String]) -> bool {
    fingerprints.first().is_some_and(|key| key != NO_KEY)
}

/// A decoded snapshot of all shared keys.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// 0 until the first server has chosen it.
    pub cluster_id: u32,
    pub branch: Option<Branch>,
    pub settings: BTreeMap<String, String>,
    pub servers: BTreeMap<u64, ServerRecord>,
    pub policy: CertificatePolicy,
    pub rotation: Option<Rotation>,
    /// The mod revision of the key `rotation`; 0 if there is none.
    pub rotation_revision: i64,
    /// 0 in a cluster that is older than formats.
    pub format: u32,
    pub probe: String,
    pub revision: i64,
}

impl View {
    /// Decodes one entry. Unknown keys are ignored, because a newer version may have written them.
    pub(crate) fn insert(&mut self, key: &str, value: &str) -> Option<()> {
        if let Some(setting) = key.strip_prefix(SETTINGS) {
            self.settings.insert(setting.to_owned(), value.to_owned());
        } else if let Some(id) = key.strip_prefix(SERVERS) {
            self.servers.insert(id.parse().ok()?, serde_json::from_str(value).ok()?);
        } else if let Some(user) = key.strip_prefix(REVOKED) {
            self.policy.revoked.insert(user.to_owned(), value.parse().unwrap_or(u64::MAX));
        } else if key == RENEW_UNTIL {
            self.policy.renew_expired_until = value.parse().ok()?;
        } else if key == ROTATION {
            self.rotation = Some(serde_json::from_str(value).ok()?);
        } else if key == FORMAT_KEY {
            self.format = value.parse().ok()?;
        } else if key == PROBE {
            value.clone_into(&mut self.probe);
        } else if key == BRANCH {
            self.branch = Some(serde_json::from_str(value).ok()?);
        } else if key == ID {
            self.cluster_id = value.parse().ok()?;
        }
        Some(())
    }

    /// Whether this is the data of a rehearsal.
    pub fn is_rehearsal(&self) -> bool {
        self.branch.as_ref().is_some_and(|branch| branch.is_rehearsal)
    }

    /// The records of the current members, by name.
    fn records<'a>(&'a self, status: &'a raft::Status) -> impl Iterator<Item = (&'a str, &'a ServerRecord)> + Clone {
        status.peers.iter().filter_map(|member| Some((member.peer.name.as_str(), self.servers.get(&member.peer.id)?)))
    }

    /// Returns the reason why a server with this configuration must not run, if there is one.
    pub fn disagreement(
        &self,
        settings: &Settings,
        encryption_keys: &[String],
        status: &raft::Status,
    ) -> Option<String> {
        let name = &settings.me.name;
        let version = settings.version;
        if self.format > FORMAT {
            return Some(format!("the cluster's upgrade is confirmed, and {version} on {name} is too old; upgrade it"));
        }
        if self.is_rehearsal() && !settings.is_rehearsal {
            return Some(format!(
                "the data of server {name} is that of a rehearsal, which never becomes a real cluster; put \
                 `rehearsal: true` back into its configuration"
            ));
        }
        if settings.is_rehearsal && !self.is_rehearsal() {
            return Some(format!(
                "server {name} has `rehearsal: true`, and its data is no rehearsal's; remove the setting, or run \
                 `pintle restore --rehearsal`"
            ));
        }
        let mut others = self.records(status).filter(|(other, _)| other != name);
        if let Some((other, record)) = others.find(|(_, record)| !skew::servers_agree(&record.version, version)) {
            return Some(format!(
                "server {name} has version {version}, and {other} has {}; servers may be one minor version apart",
                record.version
            ));
        }
        for (key, own) in &settings.shared {
            if let Some(stored) = self.settings.get(key).filter(|stored| *stored != own) {
                return Some(format!(
                    "server {name} has {key} {own}, and the cluster has {stored}; correct its configuration. To change \
                     the setting for the cluster, first run `pintle member settings {key}={own}`"
                ));
            }
        }

        // Differences between the operator's own files only raise an alert, since they are edited one at a time.
        let has_configured_keys = encryption_keys.iter().any(|key| key != NO_KEY && !key.starts_with(KEYRING_KEY));
        if settings.me.witness || has_configured_keys {
            return None;
        }
        let mut writers =
            self.records(status).filter_map(|(other, record)| Some((other, record.encryption_keys.first()?)));
        let (other, key) =
            writers.find(|(other, key)| other != name && *key != NO_KEY && !encryption_keys.contains(key))?;
        let remedy = if key.starts_with(KEYRING_KEY) {
            "copy keyring.json from that server's pki-dir"
        } else {
            "give it the same encryption-provider-config"
        };
        Some(format!("server {name} has no encryption keys for the Secrets that {other} writes; {remedy}"))
    }

    /// Keys that one server writes with, and that another cannot read. The steps of a rotation cause none.
    pub fn key_conflicts(&self, status: &raft::Status) -> Vec<String> {
        let mut conflicts = Vec::new();
        for (writer, written) in self.records(status) {
            for (reader, read) in self.records(status) {
                let kinds = [
                    ("service account", &written.service_account_keys, &read.service_account_keys),
                    ("encryption", &written.encryption_keys, &read.encryption_keys),
                ];
                for (kind, written, read) in kinds {
                    if !read.is_empty() && written.first().is_some_and(|key| !read.contains(key)) {
                        conflicts.push(format!("{reader} lacks the {kind} key that {writer} uses"));
                    }
                }
            }
        }
        conflicts
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pintle_common::config::MemberConfig;

    use super::*;

    /// Servers `a`, `b`, … with these encryption keys.
    fn cluster(keys: &[&[&str]]) -> (View, raft::Status) {
        let (mut view, mut peers) = (View::default(), Vec::new());
        for ((id, name), keys) in (1..).zip('a'..).zip(keys) {
            let encryption_keys = keys.iter().map(|key| (*key).to_owned()).collect();
            view.servers.insert(id, ServerRecord { encryption_keys, ..ServerRecord::default() });
            let peer = raft::Peer { id, name: name.to_string(), ..raft::Peer::default() };
            peers.push(raft::PeerStatus { peer, voter: true });
        }
        (view, raft::Status { peers: Arc::new(peers), ..raft::Status::default() })
    }

    #[test]
    fn the_steps_of_a_key_rotation_are_no_conflict() {
        let steps: [&[&str]; 6] = [&[NO_KEY], &[NO_KEY, "1"], &["1", NO_KEY], &["1", "2"], &["2", "1"], &["2"]];
        for pair in steps.windows(2) {
            let (view, status) = cluster(&[pair[0], pair[1], &[]]);
            assert_eq!(view.key_conflicts(&status), [""; 0], "{pair:?}");
        }
        let (view, status) = cluster(&[&["1"], &["2", "1"]]);
        assert_eq!(view.key_conflicts(&status), ["a lacks the encryption key that b uses"]);
    }

    #[test]
    fn configuration_and_data_must_agree_on_being_a_rehearsal() {
        for (configured, restored) in [(false, false), (false, true), (true, false), (true, true)] {
            let (mut view, status) = cluster(&[]);
            let restored_at = Timestamp::UNIX_EPOCH;
            let branch = Branch { parent: 1, revision: 2, time: None, restored_at, is_rehearsal: restored };
            view.insert(BRANCH, &serde_json::to_string(&branch).expect("JSON")).expect("decoded");

            let settings = Settings { is_rehearsal: configured, ..Settings::default() };
            assert_eq!(view.disagreement(&settings, &[], &status).is_some(), configured != restored);
        }
    }

    #[test]
    fn a_server_is_refused_for_another_network_or_for_missing_encryption() {
        let me = MemberConfig { name: "a".to_owned(), ..MemberConfig::default() };
        let shared = BTreeMap::from([("service-cidr".to_owned(), "10.96.0.0/16".to_owned())]);
        let settings = Settings { me, shared, ..Settings::default() };
        let (mut view, status) = cluster(&[&[NO_KEY], &["1"]]);
        let refusal =
            |view: &View, key: &str| view.disagreement(&settings, &[key.to_owned()], &status).unwrap_or_default();
        assert!(refusal(&view, NO_KEY).contains("has no encryption keys for the Secrets that b writes"));
        assert!(refusal(&view, "rotated-1").contains("the same encryption-provider-config"));
        let (rotated, _) = cluster(&[&[], &["rotated-2"]]);
        assert!(refusal(&rotated, "rotated-1").contains("keyring.json"));
        assert_eq!(refusal(&rotated, "rotated-2"), "");
        assert_eq!(refusal(&view, "2"), "", "different keys raise an alert");
        view.settings.insert("service-cidr".to_owned(), "10.43.0.0/16".to_owned());
        assert!(refusal(&view, "1").starts_with("server a has service-cidr 10.96.0.0/16, and the cluster has 10.43"));
    }
}
