//! The registry credentials of the node, which serve all its pods: those of a Docker configuration file, and those of
//! credential provider plugins.

use std::io;
use std::path::{Path, PathBuf};

use pintle_proto::cri_v1::AuthConfig;
use serde_json::{Map, Value};

use super::credential_plugin::{Plugin, keyring};
use crate::options::NodeOptions;

#[derive(Default)]
pub(crate) struct NodeLogins {
    files: Vec<PathBuf>,
    plugins: Vec<Plugin>,
}

impl NodeLogins {
    pub(crate) fn new(options: &NodeOptions) -> Self {
        let plugins = options.credential_providers.0.iter().cloned().map(Plugin::new).collect();
        Self { files: options.docker_config_files.clone(), plugins }
    }

    /// Returns the credentials to try for `image`, in order. An error stands for a plugin that failed. Tenants may read
    /// it, so the reason is only logged.
    pub(super) async fn of(&self, image: &str) -> Vec<Result<AuthConfig, String>> {
        let mut found: Vec<_> = keyring(self.stored().await).of(image).into_iter().map(Ok).collect();
        for plugin in &self.plugins {
            match plugin.logins(image).await {
                Ok(logins) => found.extend(logins.into_iter().map(Ok)),
                Err(error) => {
                    tracing::warn!(provider = plugin.name(), image, %error, "a credential provider failed");
                    found.push(Err(format!("credential provider {} failed, see the agent's log", plugin.name())));
                }
            }
        }
        // `docker login` leaves an empty entry if a credential helper has the password.
        found.retain(|login| *login != Ok(AuthConfig::default()));
        found
    }

    /// The entries of the first file that has any. Read for each pull, so a renewed password needs no restart.
    async fn stored(&self) -> Map<String, Value> {
        for path in &self.files {
            match read(path).await {
                Ok(entries) if entries.is_empty() => (),
                Ok(entries) => return entries,
                Err(error) if error.kind() == io::ErrorKind::NotFound => (),
                Err(error) => tracing::warn!(file = %path.display(), %error, "cannot read registry credentials"),
            }
        }
        Map::new()
    }
}

async fn read(path: &Path) -> io::Result<Map<String, Value>> {
    let owned = path.to_owned();
    let text =
        tokio::task::spawn_blocking(move || pintle_base::text::read(&owned)).await.map_err(io::Error::other)??;
    let config: Value = serde_json::from_str(&text)?;
    if config.get("credsStore").or(config.get("credHelpers")).is_some() {
        tracing::warn!(file = %path.display(), "Docker's credential helpers are not used; configure a credential provider");
    }
    let entries = if path.ends_with(".dockercfg") { &config } else { &config["auths"] };
    Ok(entries.as_object().cloned().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::credential_plugin::tests::{SCRIPT, provider};
    use super::*;

    async fn users(logins: &NodeLogins, image: &str) -> Vec<String> {
        let found = logins.of(image).await;
        found.into_iter().map(|login| login.map_or_else(|error| error, |login| login.username)).collect()
    }

    #[tokio::test]
    async fn the_first_file_with_credentials_goes_before_the_plugins() {
        let dir = tempfile::tempdir().expect("directory");
        let files = ["absent.json", "config.json", ".dockercfg"].map(|name| dir.path().join(name));
        let plugins = vec![Plugin::new(provider(dir.path(), SCRIPT, &json!({})))];
        let logins = NodeLogins { files: files.to_vec(), plugins };
        let entries = |user: &str| json!({ "r.example": { "username": user, "password": "p" }, "helper.test": {} });
        std::fs::write(&files[1], "{").expect("written");
        std::fs::write(&files[2], entries("legacy").to_string()).expect("written");
        assert_eq!(users(&logins, "r.example/app").await, ["legacy", "plugin"]);
        std::fs::write(&files[1], json!({ "auths": entries("docker") }).to_string()).expect("written");
        assert_eq!(users(&logins, "r.example/app").await, ["docker", "plugin"]);
        assert!(users(&logins, "helper.test/app").await.is_empty());
    }

    #[tokio::test]
    async fn pods_do_not_learn_why_a_plugin_failed() {
        let dir = tempfile::tempdir().expect("directory");
        let plugins = vec![Plugin::new(provider(dir.path(), "echo account 1234 >&2; exit 1", &json!({})))];
        let logins = NodeLogins { files: Vec::new(), plugins };
        assert_eq!(users(&logins, "r.example/app").await, ["credential provider test failed, see the agent's log"]);
    }
}
