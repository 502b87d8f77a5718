//! The server bundle: the cluster's keys, the settings that all servers share, and the files that those settings refer
//! to. A joining server receives it, and a backup contains it.
//!
//! Invariants: the keys of another cluster are never overwritten, and no path in a bundle decides where a file goes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use pintle_base::{durable, text};
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::{self, Authority};
use pintle_common::yaml;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The subdirectory, next to `server.yaml`, for the files that the settings refer to.
pub const FILES_DIR: &str = "shared";

pub const ENCRYPTION: &str = "/security/encryption-provider-config";
pub const ADMISSION: &str = "/admission-control-config-file";
const AUTHORIZATION: &str = "/security/authorization-config";
/// JSON pointers to the settings that name a file to read.
pub const FILE_SETTINGS: [&str; 15] = [
    ENCRYPTION,
    ADMISSION,
    AUTHORIZATION,
    "/security/authorization-webhook-config-file",
    "/security/trusted-ca-file",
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

/// The files that name further files: the setting, a list in its file, and the path's place in each item.
const NESTED_FILES: [(&str, &str, &str); 2] =
    [(ADMISSION, "/plugins", "/path"), (AUTHORIZATION, "/authorizers", "/webhook/connectionInfo/kubeConfigFile")];

/// Settings that protect the cluster only if every server has them.
const PROTECTIONS: [&str; 15] = [
    "/default-audit",
    "/restrict-admin-kubeconfig",
    "/enable-admission-plugins",
    "/admission-control-config-file",
    "/security/anonymous-auth",
    "/security/authentication-config",
    "/security/audit-policy-file",
    "/security/audit-log-path",
    "/security/audit-webhook-config-file",
    "/security/authorization-mode",
    "/security/authorization-config",
    "/security/authorization-webhook-config-file",
    "/security/tls-min-version",
    "/security/tls-cipher-suites",
    "/security/trusted-ca-file",
];

/// Holds private keys, so it has no `Debug`.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Bundle {
    #[serde(flatten)]
    pub keys: Authority,
    pub settings: Value,
    /// File contents, keyed by entry of [`FILE_SETTINGS`]. For a file that such a file names, `/INDEX` follows.
    pub files: BTreeMap<String, String>,
    /// The API, etcd client and peer ports. A new server uses the same ones.
    pub ports: [u16; 3],
    pub listens_on_all_addresses: bool,
    /// The cluster's servers, which a restore makes sure are gone. Earlier releases record none.
    #[serde(default)]
    pub members: Vec<MemberConfig>,
}

impl Bundle {
    /// Refuses a `pki_dir` that holds the keys of another cluster.
    pub fn check_keys(&self, pki_dir: &Path) -> Result<()> {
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

    /// Writes the keys, unless `pki_dir` has them or later ones.
    pub fn write_keys(&self, pki_dir: &Path) -> Result<()> {
        self.keys.install(pki_dir, |own| own.serial >= self.keys.keyring.serial)
    }

    /// As [`Self::write_keys`], for a new member. It takes the cluster's keys even if a restore has set those back.
    pub fn adopt_keys(&self, pki_dir: &Path) -> Result<()> {
        self.keys.install(pki_dir, |own| own.serial == 0 && self.keys.keyring.serial == 0)
    }

    /// Writes the files that a new server's configuration names.
    pub fn write_files(&self, directory: &Path) -> Result<()> {
        for (setting, content) in FILE_SETTINGS.iter().filter_map(|setting| Some((setting, self.files.get(*setting)?)))
        {
            pki::private_directory(&directory.join(FILES_DIR))?;
            write_file(directory, setting, &self.write_nested_files(directory, setting, content)?)?;
        }
        Ok(())
    }

    /// Writes the files that `content` names, and returns it with their new paths.
    fn write_nested_files(&self, directory: &Path, setting: &str, content: &str) -> Result<String> {
        let mut document = yaml::document(content).unwrap_or_default();
        let nested = nested_paths(setting, &mut document);
        if nested.is_empty() {
            return Ok(content.to_owned());
        }

        for (key, path) in nested {
            let content =
                self.files.get(&key).with_context(|| format!("the cluster's settings lack the file {path}"))?;
            write_file(directory, &key, content)?;
            *path = std::path::absolute(file_path(directory, &key))?.display().to_string();
        }
        Ok(format!("{document:#}\n"))
    }
}

/// The protections in `settings`, as `KEY=VALUE`. A file has only its key, because paths differ between servers.
pub fn protections(settings: &Value) -> Vec<String> {
    let mut found = Vec::new();
    for setting in PROTECTIONS {
        let key = setting[1..].replace('/', ".");
        let with_value = |value: &Value| format!("{key}={value}").replace('"', "");
        match settings.pointer(setting) {
            None => (),
            Some(_) if FILE_SETTINGS.contains(&setting) || setting.ends_with("-path") => found.push(key),
            // Their order has no effect.
            Some(Value::Array(plugins)) if setting.ends_with("-plugins") => {
                found.extend(plugins.iter().map(with_value))
            }
            Some(value) => found.push(with_value(value)),
        }
    }
    found
}

/// Reads the files that `settings` name, for [`Bundle::files`].
pub fn read_files(settings: &Value) -> Result<BTreeMap<String, String>> {
    let read = |path: &Path| text::read(path).with_context(|| format!("read {}", path.display()));
    let mut files = BTreeMap::new();
    for setting in FILE_SETTINGS {
        let Some(path) = settings.pointer(setting).and_then(Value::as_str).map(Path::new) else { continue };
        let content = read(path)?;

        // A file with a syntax error is carried as it is. No server starts with it.
        let mut document = yaml::document(&content).unwrap_or_default();
        for (key, nested) in nested_paths(setting, &mut document) {
            files.insert(key, read(&path.with_file_name(nested))?);
        }
        files.insert(setting.to_owned(), content);
    }
    Ok(files)
}

/// The paths in the `document` of `setting`, each with its key in [`Bundle::files`].
fn nested_paths<'a>(setting: &str, document: &'a mut Value) -> Vec<(String, &'a mut String)> {
    let Some((_, list, field)) = NESTED_FILES.iter().find(|(of, ..)| *of == setting) else { return Vec::new() };
    let Some(Value::Array(items)) = document.pointer_mut(list) else { return Vec::new() };

    let mut paths = Vec::new();
    for (index, item) in items.iter_mut().enumerate() {
        if let Some(Value::String(path)) = item.pointer_mut(field)
            && !path.is_empty()
        {
            paths.push((format!("{setting}/{index}"), path));
        }
    }
    paths
}

fn write_file(directory: &Path, key: &str, content: &str) -> Result<()> {
    let path = file_path(directory, key);
    durable::replace_private(&path, content.as_bytes()).with_context(|| format!("write {}", path.display()))
}

/// Where a new server, whose `server.yaml` is in `directory`, has the file of `setting`.
pub fn file_path(directory: &Path, setting: &str) -> PathBuf {
    directory.join(FILES_DIR).join(setting.trim_start_matches("/security").trim_start_matches('/').replace('/', "-"))
}
