//! The part of a server's configuration that the protocols need.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use pintle_common::config::MemberConfig;

#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The version of pintle that this server runs.
    pub version: &'static str,
    /// This server's entry in `members`.
    pub me: MemberConfig,
    /// The listed servers. The Raft membership may differ.
    pub members: Vec<MemberConfig>,
    /// Whether this server was added to a running cluster, and so never bootstraps one.
    pub join: bool,
    /// Whether the configuration is that of a rehearsal.
    pub is_rehearsal: bool,
    pub data_dir: PathBuf,
    pub pki_dir: PathBuf,
    pub api_address: Option<IpAddr>,
    /// The settings that must be the same on all servers, by key.
    pub shared: BTreeMap<String, String>,
    /// The controllers and admission plugins that are turned off, and `scheduler` if that is.
    pub disabled: Vec<String>,
    /// The security settings in effect, as `KEY=VALUE`, or as `KEY` for a file.
    pub protections: Vec<String>,
    /// Zero for never.
    pub confirm_upgrade_after: Duration,
}
