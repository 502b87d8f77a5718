//! The configuration files of a local cluster's members, which `cluster up` writes and the user may then edit.
//!
//! Managed settings (names, addresses, paths) follow `cluster.json`, and all others stay as they are. A file that needs
//! no change is not rewritten, so its comments stay too.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};
use pintle_common::pki::write_private;
use pintle_common::yaml;
use serde::Serialize;
use serde_json::Value;

use super::state::NetworkState;

/// The managed settings of a server.
pub const OF_SERVER: &[&str] =
    &["name", "data-dir", "pki-dir", "listen-api", "listen-client", "listen-peer", "members", "join", "cluster-cidr"];
/// The managed settings of an agent.
pub(crate) const OF_AGENT: &[&str] = &[
    "name",
    "data-dir",
    "servers",
    "token",
    "ca-file",
    "node-ip",
    "runtime",
    "nodes",
    "runtime-endpoint",
    "cni-conf-dir",
    "log-dir",
    "cluster-cidr",
];

/// Settings whose default differs in local clusters. They are added to files that predate them.
const LOCAL: &[&str] = &["eviction-hard", "image-gc-high-threshold-percent"];

/// Updates the file at `path` from `settings`. The keys in `decided` override the file.
///
/// # Errors
/// The file cannot be read, or is not a YAML map.
pub fn update(path: &Path, settings: &impl Serialize, decided: &[&str]) -> Result<()> {
    let fresh = serde_json::to_value(settings).context("write the configuration")?;
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return write(path, &fresh),
        Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
    };
    let found = yaml::document(&text)
        .with_context(|| format!("read {}; fix it, or remove it to regenerate it", path.display()))?;
    let merged = merge(&found, &fresh, decided);
    let Some(merged) = merged else { bail!("{} holds no settings; remove it to regenerate it", path.display()) };
    if merged == found { Ok(()) } else { write(path, &merged) }
}

fn write(path: &Path, settings: &Value) -> Result<()> {
    write_private(path, &serde_saphyr::to_string(settings).context("write the configuration as YAML")?)
}

/// Merges `fresh` into `found`. Returns `None` if `found` is not a map.
fn merge(found: &Value, fresh: &Value, decided: &[&str]) -> Option<Value> {
    let mut merged = found.as_object()?.clone();
    for (name, value) in fresh.as_object()? {
        let ours = decided.contains(&name.as_str());
        match merged.get_mut(name) {
            None if !ours && !LOCAL.contains(&name.as_str()) => (), // left out by the user, so the default applies
            None => {
                merged.insert(name.clone(), value.clone());
            }
            Some(old) if ours => {
                if old != value && !["token", "members", "servers"].contains(&name.as_str()) {
                    tracing::warn!(setting = %name, "this setting of a local cluster is decided by cluster.json: the file's is replaced");
                }
                *old = value.clone();
            }
            // The user may add names, but ours must stay.
            Some(Value::Array(old)) if name == "tls-names" => {
                let missing: Vec<Value> = value.as_array()?.iter().filter(|one| !old.contains(one)).cloned().collect();
                old.extend(missing);
            }
            // The generated ranges follow the cluster to another network; those of the user stay.
            Some(Value::Array(old)) if name == "load-balancer-pool" => {
                for range in old {
                    if let Some(fresh) = generated_pool_index(range).and_then(|index| value.get(index)) {
                        *range = fresh.clone();
                    }
                }
            }
            Some(_) => (),
        }
    }
    Some(Value::Object(merged))
}

/// The position of `range` in the pool that `cluster up` generates for some network.
fn generated_pool_index(range: &Value) -> Option<usize> {
    let pool = |octet| NetworkState { bridge: String::new(), octet, dual_stack: true, ipv6_only: false }.pool();
    (0..=u8::MAX).find_map(|octet| pool(octet).iter().position(|generated| range == generated))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_generated_pool_follows_the_cluster_to_another_network() {
        let pool = |ranges: &[&str]| serde_json::json!({ "load-balancer-pool": ranges });
        let fresh = pool(&["10.199.8.220-10.199.8.250"]);
        let merged = merge(&pool(&["192.0.2.0/28", "10.199.7.220-10.199.7.250"]), &fresh, OF_SERVER);
        assert_eq!(merged, Some(pool(&["192.0.2.0/28", "10.199.8.220-10.199.8.250"])));
        assert_eq!(merge(&pool(&[]), &fresh, OF_SERVER), Some(pool(&[])));
    }
}
