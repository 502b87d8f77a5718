//! The settings that a local cluster chooses for its members, and the functions that complete them.
//!
//! The configuration types and their defaults belong to `pintle server` and `pintle agent`, which this module must not
//! import. The caller therefore supplies [`Templates`].

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::Result;
use pintle_common::config::{MemberConfig, Runtime};
use serde_json::Value;

/// Functions that return the whole content of a configuration file, with defaults for all other keys.
#[derive(Clone, Copy, Debug)]
pub struct Templates {
    pub server: fn(ServerSettings) -> Result<Value>,
    pub agent: fn(AgentSettings) -> Result<Value>,
}

/// The chosen settings of a server. Each field is the configuration key of the same name.
pub struct ServerSettings {
    pub name: String,
    pub data_dir: PathBuf,
    pub pki_dir: PathBuf,
    pub listen_api: SocketAddr,
    pub listen_client: SocketAddr,
    pub listen_peer: SocketAddr,
    pub tls_names: Vec<String>,
    pub cluster_cidr: String,
    pub service_cidr: String,
    pub load_balancer_pool: Vec<String>,
    pub members: Vec<MemberConfig>,
    pub join: bool,
}

/// The chosen settings of an agent. Each field is the configuration key of the same name, unless it says otherwise.
pub struct AgentSettings {
    pub name: String,
    pub data_dir: PathBuf,
    pub servers: Vec<String>,
    pub token: String,
    pub ca_file: PathBuf,
    pub node_ip: IpAddr,
    /// The second address of `node-ip`, for dual stack.
    pub node_ipv6: Option<IpAddr>,
    pub runtime: Runtime,
    pub nodes: u16,
    pub cluster_cidr: String,
    pub service_cidr: String,
    pub eviction_hard: BTreeMap<String, String>,
    pub image_gc_high_threshold_percent: u8,
    pub runtime_endpoint: Option<PathBuf>,
    pub cni_conf_dir: Option<PathBuf>,
    pub log_dir: Option<PathBuf>,
}
