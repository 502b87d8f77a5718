//! Where the node's registry credentials come from.

use std::path::{Path, PathBuf};

use anyhow::{Result, anyhow, bail};
use pintle_common::config::Runtime;
use pintle_node::{CredentialProviders, NodeOptions};

use super::AgentConfig;

/// Reads the configuration of the credential providers, and chooses the Docker configuration files.
pub(super) fn fill(config: &AgentConfig, options: &mut NodeOptions) -> Result<()> {
    match (&config.image_credential_provider_config, &config.image_credential_provider_bin_dir) {
        (None, None) => (),
        (Some(path), Some(bin_dir)) => {
            options.credential_providers = CredentialProviders::read(path, bin_dir)
                .map_err(|text| anyhow!("image-credential-provider-config: {text}"))?;
        }
        _ => bail!("set both image-credential-provider-config and image-credential-provider-bin-dir, or neither"),
    }
    if config.runtime == Runtime::Cri {
        let home = std::env::var_os("HOME").filter(|home| !home.is_empty()).map(PathBuf::from);
        options.docker_config_files = docker_config_files(&config.data_dir, home.as_deref());
    }
    Ok(())
}

/// The kubelet's search path, with the agent's data directory before the kubelet's.
fn docker_config_files(data_dir: &Path, home: Option<&Path>) -> Vec<PathBuf> {
    let own = [data_dir, Path::new("/var/lib/kubelet"), Path::new(".")];
    let homes: Vec<&Path> = home.into_iter().chain([Path::new("/")]).collect();
    let mut files: Vec<PathBuf> = own.iter().map(|dir| dir.join("config.json")).collect();
    files.extend(homes.iter().map(|dir| dir.join(".docker/config.json")));
    files.extend(own.iter().chain(&homes).map(|dir| dir.join(".dockercfg")));
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_provider_configuration_stops_the_agent() {
        let dir = tempfile::tempdir().expect("tempdir");
        let refused = |bin_dir: Option<PathBuf>| {
            let config = AgentConfig {
                image_credential_provider_config: Some(dir.path().join("absent.yaml")),
                image_credential_provider_bin_dir: bin_dir,
                ..AgentConfig::default()
            };
            fill(&config, &mut crate::agent::tests::default_options()).expect_err("refused").to_string()
        };
        assert!(refused(None).contains("set both"));
        assert!(refused(Some(dir.path().to_owned())).contains("absent.yaml"));
    }

    #[test]
    fn docker_configurations_are_searched_in_the_order_of_the_kubelet() {
        let files = docker_config_files(Path::new("/data"), Some(Path::new("/home")));
        let want = "/data/config.json /var/lib/kubelet/config.json ./config.json /home/.docker/config.json \
                    /.docker/config.json /data/.dockercfg /var/lib/kubelet/.dockercfg ./.dockercfg /home/.dockercfg \
                    /.dockercfg";
        assert_eq!(files, want.split(' ').map(PathBuf::from).collect::<Vec<_>>());
    }
}
