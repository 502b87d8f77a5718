//! Checks a snapshot of the store, and turns it into the data of a cluster with one server. Blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result};
use bytes::Bytes;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::Authority;
use pintle_raft::offline::Founding;
use pintle_raft::{LogId, Peer};
use pintle_store::snapshot::{self, RestoreOptions, Restored};
use serde_json::Value;

use crate::backup::SYSTEM_NAMESPACE;
use crate::rotation::old_keys;
use crate::shared;
use crate::view::{Branch, ROTATION, Rotation, SERVERS, ServerRecord, View};

const PUBLISHED_CA: &[u8] = b"/registry/configmaps/kube-system/kube-root-ca.crt";
const API_ENDPOINTS: &[u8] = b"/registry/services/endpoints/default/kubernetes";
const JOIN_TOKENS: &[u8] = b"/registry/secrets/kube-system/bootstrap-token-";
/// The prefix of an object that is encrypted at rest.
const ENCRYPTED: &[u8] = b"k8s:enc:";
/// The magic prefix of kube-apiserver's protobuf encoding.
const PROTOBUF: &[u8] = b"k8s\0";

/// The facts about a snapshot that a restore needs.
#[derive(Default)]
pub struct Contents {
    pub revision: i64,
    /// The id in the names of the cluster's backups; 0 if it has none yet.
    pub cluster_id: u32,
    /// Raft's id of the history that last wrote to the data; 0 if it is unknown.
    pub history: u64,
    /// The last restore in the past of this data.
    pub branch: Option<Branch>,
    /// The running or last key rotation.
    pub rotation: Option<Rotation>,
    /// The settings that must be the same on all servers.
    pub settings: BTreeMap<String, String>,
    pub servers: BTreeMap<u64, ServerRecord>,
    /// The servers that have recently been behind the Service `kubernetes`. Earlier releases record no other addresses.
    pub api_endpoints: BTreeSet<SocketAddr>,
    /// `None` if it is encrypted.
    pub ca_certificate: Option<String>,
    /// By store key, the name of the encryption key, if a keyring may have it.
    pub encrypted_objects: BTreeMap<Bytes, Option<String>>,
    /// The keys of the Secrets of join tokens.
    pub join_tokens: BTreeSet<Bytes>,
}

/// Collects [`Contents`] from the changes in a snapshot, which come oldest first.
#[derive(Default)]
struct Scan {
    namespace: Option<Bytes>,
    published_ca: Option<Bytes>,
    /// The keys below [`shared::PREFIX`], without it.
    shared: BTreeMap<String, Bytes>,
    history: u64,
    api_endpoints: BTreeSet<SocketAddr>,
    encrypted: BTreeMap<Bytes, Option<String>>,
    join_tokens: BTreeSet<Bytes>,
}

pub(super) fn rotation_key() -> Bytes {
    format!("{}{ROTATION}", shared::PREFIX).into()
}

/// Reads the whole file, and refuses one that is damaged or holds no pintle cluster.
pub fn inspect(file: &Path) -> Result<Contents> {
    let mut scan = Scan::default();
    let revision = snapshot::scan(file, &mut |key, value| scan.visit(&key, value));
    let revision = revision.context("this is neither a backup nor an intact snapshot of the store")?;

    let refused = |text: &str| Err(exit::with(Exit::Usage, text.to_owned()));
    match &scan.namespace {
        None => {
            refused("the snapshot holds no Kubernetes cluster; for a store alone, use `pintle store snapshot restore`")
        }
        Some(value) if value.starts_with(PROTOBUF) => {
            refused("the snapshot was written by kube-apiserver, not by pintle; use `pintle import`")
        }
        Some(_) => Ok(scan.finish(revision)),
    }
}

impl Scan {
    fn visit(&mut self, key: &[u8], value: Option<Bytes>) {
        if let Some(value) = value.as_ref().filter(|value| value.starts_with(ENCRYPTED)) {
            // A copy, since the key may share its buffer with the value.
            self.encrypted.insert(Bytes::copy_from_slice(key), old_keys::key_name(value).map(str::to_owned));
        } else {
            self.encrypted.remove(key);
        }

        if key.starts_with(JOIN_TOKENS) && value.is_some() {
            self.join_tokens.insert(Bytes::copy_from_slice(key));
        } else {
            self.join_tokens.remove(key);
        }

        if let Some(name) = key.strip_prefix(shared::PREFIX.as_bytes()) {
            return self.visit_shared(String::from_utf8_lossy(name).into_owned(), value);
        }
        match key {
            SYSTEM_NAMESPACE => self.namespace = value,
            PUBLISHED_CA => self.published_ca = value,
            API_ENDPOINTS => self.api_endpoints.extend(endpoint_addresses(&value.unwrap_or_default())),
            _ => (),
        }
    }

    fn visit_shared(&mut self, name: String, value: Option<Bytes>) {
        let Some(value) = value else {
            self.shared.remove(&name);
            return;
        };
        // After a restore, the records of the parent's servers remain for a moment. The last write is the current one.
        if name.starts_with(SERVERS) {
            self.history = serde_json::from_slice::<ServerRecord>(&value).map_or(0, |record| record.history);
        }
        self.shared.insert(name, value);
    }

    fn finish(self, revision: i64) -> Contents {
        let mut view = View::default();
        for (name, value) in &self.shared {
            // Servers also ignore a record that they cannot decode.
            view.insert(name, &String::from_utf8_lossy(value));
        }

        let config_map: Option<Value> = self.published_ca.and_then(|value| serde_json::from_slice(&value).ok());
        Contents {
            revision,
            cluster_id: view.cluster_id,
            history: self.history,
            branch: view.branch,
            rotation: view.rotation,
            settings: view.settings,
            servers: view.servers,
            api_endpoints: self.api_endpoints,
            ca_certificate: config_map.and_then(|it| it["data"]["ca.crt"].as_str().map(str::to_owned)),
            encrypted_objects: self.encrypted,
            join_tokens: self.join_tokens,
        }
    }
}

/// The addresses in a stored Endpoints object. One that is encrypted or malformed has none.
fn endpoint_addresses(stored: &[u8]) -> Vec<SocketAddr> {
    let endpoints: Value = serde_json::from_slice(stored).unwrap_or_default();
    let mut addresses = Vec::new();
    for subset in endpoints["subsets"].as_array().into_iter().flatten() {
        let port = subset["ports"][0]["port"].as_u64().and_then(|port| u16::try_from(port).ok());
        for address in subset["addresses"].as_array().into_iter().flatten() {
            let ip = address["ip"].as_str().and_then(|text| text.parse::<IpAddr>().ok());
            addresses.extend(ip.zip(port).map(SocketAddr::from));
        }
    }
    addresses
}

impl Contents {
    pub fn is_rehearsal(&self) -> bool {
        self.branch.as_ref().is_some_and(|branch| branch.is_rehearsal)
    }

    /// Refuses the data of a cluster with another CA: none of its nodes or tokens would work.
    pub fn check_ca(&self, keys: &Authority, pki_dir: &Path) -> Result<()> {
        match &self.ca_certificate {
            Some(published) if !keys.knows_ca(published)? => {
                let text = format!(
                    "the data is from a cluster with other keys; put that cluster's in {}, or pass --new-keys if they \
                     are lost",
                    pki_dir.display()
                );
                Err(exit::with(Exit::Conflict, text))
            }
            _ => Ok(()),
        }
    }
}

/// Creates `directory`. With a `bump`, every older watch must list again.
pub fn restore(file: &Path, directory: &Path, cluster_id: u64, me: Peer, bump: i64) -> Result<Restored> {
    let founding =
        Founding { cluster_id, group_id: 0, node_id: me.id, peers: vec![me], at: LogId { term: 1, index: 1 } };
    let options = RestoreOptions { bump_revision: bump, mark_compacted: bump > 0, ..RestoreOptions::default() };
    Ok(snapshot::restore(file, directory, &founding, &options, &mut |_| ())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan(changes: &[(&str, Option<&str>)]) -> Contents {
        let mut scan = Scan::default();
        for (key, value) in changes {
            scan.visit(key.as_bytes(), value.map(|value| Bytes::from(value.to_owned())));
        }
        scan.finish(1)
    }

    #[test]
    fn server_that_has_left_the_endpoints_is_still_known() {
        let key = "/registry/services/endpoints/default/kubernetes";
        let before =
            r#"{"subsets": [{"addresses": [{"ip": "10.0.0.1"}, {"ip": "fd00::2"}], "ports": [{"port": 7443}]}]}"#;
        let contents = scan(&[(key, Some(before)), (key, Some(r#"{"subsets": []}"#)), (key, Some("junk"))]);
        let addresses: Vec<String> = contents.api_endpoints.iter().map(ToString::to_string).collect();
        assert_eq!(addresses, ["10.0.0.1:7443", "[fd00::2]:7443"]);
    }

    #[test]
    fn only_current_versions_count_as_encrypted() {
        let sealed = Some("k8s:enc:aesgcm:v1:one:...");
        let contents =
            scan(&[("a", sealed), ("a", None), ("b", sealed), ("b", Some("{}")), ("c", sealed), ("c", sealed)]);
        assert_eq!(contents.encrypted_objects.len(), 1);
    }

    #[test]
    fn history_is_that_of_the_last_server_record() {
        let contents = scan(&[
            ("/pintle/cluster/servers/2", Some(r#"{"history": 7}"#)),
            ("/pintle/cluster/servers/1", Some(r#"{"history": 8}"#)),
            ("/pintle/cluster/servers/2", None),
        ]);
        assert_eq!((contents.history, contents.servers.len()), (8, 1));
    }
}
