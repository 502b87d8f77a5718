//! The server bundle: the cluster's keys, the settings that all servers share, and the files that those settings refer
//! to. A joining server receives it, and a backup contains it.
//!
//! Invariants: the keys of another cluster are never overwritten, and no path in a bundle decides where a file goes.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use pintle_base::{durable, text};
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::{self, Authority};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::server::ServerConfig;

/// The subdirectory, next to `server.yaml`, for the files that the settings refer to.
pub(crate) const FILES_DIR: &str = "shared";

const PER_SERVER: [&str; 9] =
    ["name", "data-dir", "pki-dir", "listen-api", "listen-client", "listen-peer", "members", "join", "manifests-dir"];

const ENCRYPTION: &str = "/security/encryption-provider-config";
/// JSON pointers to the settings that name a file to read.
const FILE_SETTINGS: [&str; 11] = [
    ENCRYPTION,
    "/security/audit-policy-file",
    "/security/audit-webhook-config-file",
    "/security/authentication-config",
    "/security/authentication-token-webhook-config-file",
    "/security/oidc-ca-file",
    "/scheduler-config",
    "/acme/ca-file",
    "/alerts/ca-file",
    "/backup/s3/ca-file",
    "/backup/s3/credentials-file",
];

/// Holds private keys, so it has no `Debug`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Bundle {
    #[serde(flatten)]
    pub(crate) keys: Authority,
    settings: Value,
    /// File contents, keyed by entry of [`FILE_SETTINGS`].
    files: BTreeMap<String, String>,
    /// The API, etcd client and peer ports. A new server uses the same ones.
    ports: [u16; 3],
    listens_on_all_addresses: bool,
}

impl Bundle {
    /// Builds a bundle from the current contents of the files.
    pub(crate) fn collect(config: &ServerConfig) -> Result<Self> {
        let keys = Authority::load(&config.pki_dir)?;
        let mut settings = serde_json::to_value(config)?;
        if let Some(settings) = settings.as_object_mut() {
            settings.retain(|key, _| !PER_SERVER.contains(&key.as_str()));
        }
        let mut files = BTreeMap::new();
        for setting in FILE_SETTINGS {
            if let Some(path) = settings.pointer(setting).and_then(Value::as_str) {
                files.insert(setting.to_owned(), text::read(Path::new(path)).with_context(|| format!("read {path}"))?);
            }
        }
        Ok(Self {
            keys,
            settings,
            files,
            ports: [config.listen_api, config.listen_client, config.listen_peer].map(|address| address.port()),
            listens_on_all_addresses: config.listen_peer.ip().is_unspecified(),
        })
    }

    /// The configuration of a new server at `ip`, which lists only itself, under the id 1.
    pub(crate) fn config(&self, name: &str, ip: IpAddr, directory: &Path, data_dir: &Path) -> Result<ServerConfig> {
        let mut settings = self.settings.clone();
        for setting in FILE_SETTINGS {
            if let Some(path) = settings.pointer_mut(setting).filter(|path| !path.is_null()) {
                *path = json!(file_path(directory, setting));
            }
        }
        let shared: ServerConfig = serde_json::from_value(settings)
            .context("the cluster has a setting that this pintle does not know; install the cluster's version")?;
        let any = if ip.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { IpAddr::from(Ipv6Addr::UNSPECIFIED) };
        let bound = if self.listens_on_all_addresses { any } else { ip };
        let [listen_api, listen_client, listen_peer] = self.ports.map(|port| SocketAddr::new(bound, port));
        let [api, client, peer] = self.ports.map(|port| SocketAddr::new(ip, port).to_string());
        let mut config = ServerConfig {
            name: name.to_owned(),
            data_dir: data_dir.to_owned(),
            pki_dir: directory.join("pki"),
            listen_api,
            listen_client,
            listen_peer,
            members: vec![MemberConfig { name: name.to_owned(), id: 1, api, client, peer, witness: false }],
            ..shared
        };
        if config.api_address.is_some() {
            config.listen_api.set_ip(any);
            config.set_api_address(config.api_address)?;
        }
        Ok(config)
    }

    /// Refuses a `pki_dir` that holds the keys of another cluster.
    pub(crate) fn check_keys(&self, pki_dir: &Path) -> Result<()> {
        let read = |name: &str| {
            let path = pki_dir.join(name);
            path.exists().then(|| text::read(&path).with_context(|| format!("read {}", path.display()))).transpose()
        };
        let is_same = match read("ca.crt")? {
            Some(certificate) => {
                // Either side may have rotated its CA since.
                self.keys.knows_ca(&certificate)?
                    || Authority::load(pki_dir).is_ok_and(|own| own.knows_ca(&self.keys.certificate).unwrap_or(false))
            }
            None => read("ca.key")?.is_none_or(|key| key == self.keys.key),
        };
        if is_same {
            return Ok(());
        }
        let text = format!(
            "{} holds the keys of another cluster; if that one is no longer needed, move away this directory, \
             server.yaml and admin.kubeconfig, then run this command again",
            pki_dir.display()
        );
        Err(exit::with(Exit::Conflict, text))
    }

    /// Refuses an existing configuration with which the cluster's data would be misread.
    pub(crate) fn check_settings(&self, config: &ServerConfig) -> Result<()> {
        for (key, own) in config.shared_settings() {
            let theirs = self.settings[&key].as_str().unwrap_or_default().replace(' ', "");
            if own != theirs {
                let text =
                    format!("{key} is {own} in this server's configuration, and {theirs} in the cluster; correct it");
                return Err(exit::with(Exit::Conflict, text));
            }
        }
        if self.files.contains_key(ENCRYPTION) && serde_json::to_value(config)?.pointer(ENCRYPTION).is_none() {
            let text = "the cluster encrypts Secrets, and this server has no encryption-provider-config; set it, or move \
                        server.yaml away to get the cluster's settings";
            return Err(exit::with(Exit::Conflict, text.to_owned()));
        }
        Ok(())
    }

    /// Writes the keys, unless `pki_dir` has them or later ones.
    pub(crate) fn write_keys(&self, pki_dir: &Path) -> Result<()> {
        self.keys.install(pki_dir, |own| own.serial >= self.keys.keyring.serial)
    }

    /// As [`Self::write_keys`], for a new member. It takes the cluster's keys even if a restore has set those back.
    pub(crate) fn adopt_keys(&self, pki_dir: &Path) -> Result<()> {
        self.keys.install(pki_dir, |own| own.serial == 0 && self.keys.keyring.serial == 0)
    }

    /// Writes the files that [`Self::config`] names.
    pub(crate) fn write_files(&self, directory: &Path) -> Result<()> {
        for (setting, content) in FILE_SETTINGS.iter().filter_map(|setting| Some((setting, self.files.get(*setting)?)))
        {
            pki::private_directory(&directory.join(FILES_DIR))?;
            let path = file_path(directory, setting);
            durable::replace_private(&path, content.as_bytes()).with_context(|| format!("write {}", path.display()))?;
        }
        Ok(())
    }
}

fn file_path(directory: &Path, setting: &str) -> PathBuf {
    directory.join(FILES_DIR).join(setting.trim_start_matches("/security").trim_start_matches('/').replace('/', "-"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_server_gets_keys_settings_and_the_files_they_name() {
        let root = tempfile::tempdir().expect("tempdir");
        let (old, new) = (root.path().join("old"), root.path().join("new"));
        let authority = Authority::load_or_create(&old.join("pki"), "test").expect("authority");
        std::fs::write(old.join("keys.yaml"), "the keys").expect("write");
        let text = format!(
            "{{name: a, pki-dir: {0}/pki, listen-api: '0.0.0.0:7443', cluster-domain: k8s.test, manifests-dir: /m, \
             security: {{encryption-provider-config: {0}/keys.yaml}}}}",
            old.display()
        );
        let bundle = Bundle::collect(&pintle_common::yaml::settings(&text).expect("settings")).expect("collected");

        let config = bundle.config("b", [10, 0, 0, 2].into(), &new, Path::new("/d")).expect("configuration");
        assert_eq!((&*config.cluster_domain, &config.manifests_dir), ("k8s.test", &None));
        assert_eq!(config.myself().expect("listed").api, "10.0.0.2:7443");
        bundle.check_settings(&config).expect("agrees");
        assert!(bundle.check_settings(&ServerConfig { security: Default::default(), ..config.clone() }).is_err());
        bundle.write_keys(&config.pki_dir).and_then(|()| bundle.write_files(&new)).expect("written");
        let again = Bundle::collect(&config).expect("collected");
        assert_eq!((again.keys.key, &*again.files[ENCRYPTION]), (authority.key, "the keys"));

        Authority::load_or_create(&root.path().join("other"), "other").expect("authority");
        assert!(bundle.check_keys(&config.pki_dir).is_ok() && bundle.check_keys(&root.path().join("other")).is_err());
    }
}
