//! Paths and JSON bodies of the administration API. Servers and command lines of different versions meet here, so unknown
//! fields are ignored and missing ones have defaults.

use std::collections::BTreeMap;
use std::net::IpAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::config::MemberConfig;
use crate::pki::rotation::KeyKind;

/// The paths below are relative to this one; `GET` on it returns the [`ClusterStatus`].
pub(crate) const ROOT: &str = "/pintle/v1/cluster";
/// `POST` a [`JoinRequest`]; `DELETE` `/NAME`.
pub(crate) const MEMBERS: &str = "/members";
/// `POST` a [`Lifetime`], for a server's join token.
pub(crate) const TOKENS: &str = "/tokens";
/// `PUT` a map of shared settings.
pub(crate) const SETTINGS: &str = "/settings";
/// `GET` the [`BackupList`], or `/NAME` for a file; `POST` is a job that returns a [`BackupEntry`].
pub(crate) const BACKUPS: &str = "/backups";
/// `POST`, so that a role which may read every path cannot read it.
pub(crate) const BACKUP_SECRET: &str = "/backup-secret";
/// `POST` a [`NamespaceRestore`]: a job that returns a [`RestoreReport`].
pub(crate) const RESTORES: &str = "/restores";
/// `GET` the [`UserEntry`]s; `POST` a [`NewUser`] for [`Credentials`]; `DELETE` `/NAME`.
pub(crate) const USERS: &str = "/users";
/// `PUT` a [`Lifetime`], during which nodes may renew expired certificates.
pub(crate) const RENEWAL: &str = "/renewal";
/// `POST` a [`RotationRequest`] for a [`RotationState`].
pub(crate) const ROTATIONS: &str = "/rotations";
/// `GET` the trusted CAs as one string of PEM. Agents use it too.
pub(crate) const CA: &str = "/ca";
/// `POST`, for [`Credentials`] from the new CA in place of the caller's client certificate; `null` if none are needed.
pub(crate) const CERTIFICATE: &str = "/certificate";
/// `POST` confirms an upgrade, and returns whether there was one.
pub(crate) const UPGRADE: &str = "/upgrade";

/// The body of a job's response. Blank lines precede it while the job runs, which may outlast a request's deadline.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum JobOutcome<T> {
    Result(T),
    Error(String),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ClusterStatus {
    /// The server that responds.
    pub(crate) server: String,
    pub(crate) members: Vec<MemberStatus>,
    pub(crate) term: u64,
    pub(crate) settings: BTreeMap<String, String>,
    pub(crate) key_conflicts: Vec<String>,
    pub(crate) ca_expires: Option<Timestamp>,
    pub(crate) unfinished_rotation: Option<KeyKind>,
    pub(crate) is_upgrade_unconfirmed: bool,
    pub(crate) skewed_nodes: Vec<String>,
}

impl ClusterStatus {
    /// Advice about the number of voters, if it tolerates no more failures than one fewer would.
    pub(crate) fn quorum_advice(&self) -> Option<String> {
        let voters = self.members.iter().filter(|member| member.voter).count();
        (voters > 0 && voters.is_multiple_of(2))
            .then(|| format!("{voters} voters tolerate no more failures than {}; add or remove one", voters - 1))
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct MemberStatus {
    pub(crate) member: MemberConfig,
    pub(crate) voter: bool,
    pub(crate) leader: bool,
    /// Its revision; `None` if it does not respond.
    pub(crate) revision: Option<i64>,
    /// Empty if it has not reported one: it has never run, or runs an older release.
    pub(crate) version: String,
    /// The virtual IP that it holds while it leads.
    pub(crate) api_address: Option<IpAddr>,
    pub(crate) backup: BackupState,
    pub(crate) rotation_error: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupState {
    pub(crate) last: Option<Timestamp>,
    /// The last error of each failing job.
    pub(crate) errors: BTreeMap<String, String>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct JoinRequest {
    /// The last part of a server's token; an administrator needs none.
    pub(crate) proof: String,
    /// The joining machine's clock.
    pub(crate) time: Timestamp,
    /// The server to add; its id is ignored. Without one, nothing changes.
    pub(crate) member: Option<MemberConfig>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct JoinResponse<B> {
    /// The cluster's keys and shared settings, whose type belongs to the server.
    pub(crate) bundle: B,
    /// All members, including the new one.
    pub(crate) members: Vec<MemberConfig>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Lifetime {
    pub(crate) seconds: u64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupList {
    pub(crate) backups: Vec<BackupEntry>,
    /// Errors from the targets that cannot be listed.
    pub(crate) errors: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct BackupEntry {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) targets: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct NamespaceRestore {
    pub(crate) namespace: String,
    pub(crate) time: Timestamp,
    pub(crate) dry_run: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RestoreReport {
    pub(crate) objects: Vec<RestoredObject>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RestoredObject {
    /// Such as `deployment/web`.
    pub(crate) object: String,
    pub(crate) action: Action,
    pub(crate) detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Action {
    Created,
    /// The object exists and is unchanged.
    Unchanged,
    /// The object exists with other content, and is left alone.
    Differs,
    Skipped,
    Failed,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct NewUser {
    pub(crate) name: String,
    /// A ClusterRole.
    pub(crate) role: String,
    /// The namespaces in which the role applies; empty for the whole cluster.
    pub(crate) namespaces: Vec<String>,
    pub(crate) lifetime: Lifetime,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) ca: String,
    pub(crate) certificate: String,
    pub(crate) key: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct UserEntry {
    pub(crate) name: String,
    /// `view` or `view in shop`.
    pub(crate) roles: Vec<String>,
    /// Certificates issued up to this time are refused.
    pub(crate) revoked: Option<Timestamp>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RotationRequest {
    pub(crate) kind: KeyKind,
    /// From the last response. Without an id, an unfinished rotation goes on, or a new one starts.
    #[serde(default)]
    pub(crate) id: String,
    #[serde(default)]
    pub(crate) cursor: String,
    /// Skip the nodes that cannot renew.
    #[serde(default)]
    pub(crate) force: bool,
    #[serde(default)]
    pub(crate) may_retire: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum RotationStep {
    #[default]
    Add,
    Use,
    Nodes,
    Objects,
    Retire,
    NodesRetire,
    TokenSecrets,
    Finished,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct RotationState {
    pub(crate) id: String,
    pub(crate) step: RotationStep,
    pub(crate) done: usize,
    pub(crate) total: usize,
    /// Such as `node w1`.
    pub(crate) waiting: Vec<String>,
    pub(crate) cursor: String,
    /// The rotation goes on only with [`RotationRequest::may_retire`].
    pub(crate) is_ready_to_retire: bool,
    pub(crate) notes: Vec<String>,
}

impl RotationState {
    pub(crate) fn new(step: RotationStep, total: usize) -> Self {
        Self { step, total, ..Self::default() }
    }
}
