//! The routes of a rollout, below [`pintle_common::admin_api::ROOT`], and what they and the store carry.
//!
//! Every rollout mixes two builds, which both read and write these types. Fields may be added, with a default.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// `POST` a [`Request`] for a [`Begun`]; `POST` a [`Poll`] to `/ID` for the [`Progress`].
pub const ROLLOUTS: &str = "/rollouts";
/// `GET` or `PUT` `/DIGEST-OFFSET`: a chunk of a package. `PUT` returns the number of bytes that the server has.
pub const PACKAGES: &str = "/packages";
/// A node `POST`s its [`Report`], or `null`, for its [`Order`], or `null`.
pub const ORDERS: &str = "/orders";
/// Annotation of a Node. A new value only makes its agent ask a server for its order.
pub const TRIGGER: &str = "pintle.io/upgrade-check";

/// A package, and the build in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Build {
    pub version: String,
    /// The newest cluster format that it supports.
    pub format: u32,
    /// As `uname -m` prints it.
    pub architecture: String,
    /// The SHA-256 of the package, in hex.
    pub digest: String,
    pub bytes: u64,
    pub unpacked_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Options {
    /// Leave out the machines that cannot take the package.
    pub partial: bool,
    /// Go on despite problems that do not endanger the quorum.
    pub force: bool,
    /// Restart servers although the others are no majority.
    pub allow_downtime: bool,
    /// The nodes that install at the same time.
    pub parallel: usize,
    /// The time that a machine has to fetch the package, and again to become ready.
    pub timeout_seconds: u64,
}

impl Options {
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_seconds)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Request {
    pub build: Build,
    pub options: Options,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Begun {
    /// The server has only this many bytes of the package. Nothing has begun.
    Upload(u64),
    /// The id of the rollout, which may have been running already.
    Rollout(String),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Stage {
    /// Machines fetch and check the package. None has changed.
    #[default]
    Preparing,
    Installing,
    Finished,
    /// Stopped for this reason, before any machine changed.
    Refused(String),
    Stopped(String),
}

/// The running or last rollout, as the store has it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rollout {
    pub id: String,
    /// The cluster's history (I15). Backups contain rollouts, which a restore must not revive.
    pub history: u64,
    pub user: String,
    pub build: Build,
    pub options: Options,
    pub stage: Stage,
    /// The machines that may install now: one server, or some nodes.
    pub turn: BTreeSet<String>,
    /// The nodes that were left out because they did not respond.
    pub silent: BTreeSet<String>,
    /// When a command last drove it, in Unix seconds.
    pub driven_at: i64,
}

impl Rollout {
    pub fn is_active(&self) -> bool {
        matches!(self.stage, Stage::Preparing | Stage::Installing)
    }
}

/// What a rollout wants from one machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Order {
    pub rollout: String,
    pub build: Build,
    pub options: Options,
    /// Until it is its turn, a machine only prepares.
    pub may_install: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    pub rollout: String,
    pub state: State,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// What the machine does or waits for, possibly still for an earlier rollout.
    Busy(String),
    Prepared,
    /// It ran the build already.
    Current,
    Installed,
    /// Why the installation has failed. The machine has gone back.
    Failed(String),
    /// Why it cannot take the package, and what to do instead.
    Unable(String),
    OptedOut,
    /// An agent whose binary is also a server's, and is replaced in that server's turn.
    FollowsServer,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Poll {
    /// The last [`Progress::mark`], and how long the command has seen it. Timeouts thus need no server's clock, and do
    /// not run while no command does.
    pub mark: String,
    pub stalled_seconds: u64,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Progress {
    pub stage: Stage,
    /// Changes whenever the rollout advances.
    pub mark: String,
    pub machines: usize,
    /// The machines that have checked the package, or need none.
    pub checked: usize,
    /// The machines that run the build, such as `server a`.
    pub done: Vec<String>,
    pub waiting_for: String,
    pub left_out: Vec<LeftOut>,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct LeftOut {
    pub machine: String,
    pub reason: String,
    pub has_opted_out: bool,
}

/// The name of a server's machine in a rollout.
pub fn server_machine(name: &str) -> String {
    format!("server {name}")
}

pub fn node_machine(name: &str) -> String {
    format!("node {name}")
}

/// Compares versions, either of which may come from a Node, where `-` stands for `+`.
pub fn is_same_version(one: &str, other: &str) -> bool {
    one.replace('+', "-") == other.replace('+', "-")
}
