//! Converts between a server's configuration and the [`Bundle`] that a joining server receives and a backup contains.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result};
use pintle_cluster::bundle::{Bundle, ENCRYPTION, FILE_SETTINGS, file_path, protections, read_files};
use pintle_cluster::roster;
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_common::pki::Authority;
use serde_json::{Value, json};

use crate::server::ServerConfig;

const PER_SERVER: [&str; 9] =
    ["name", "data-dir", "pki-dir", "listen-api", "listen-client", "listen-peer", "members", "join", "manifests-dir"];

/// Builds a bundle from the current contents of the files.
pub(crate) fn collect(config: &ServerConfig) -> Result<Bundle> {
    let keys = Authority::load(&config.pki_dir)?;
    let mut settings = serde_json::to_value(config)?;
    if let Some(settings) = settings.as_object_mut() {
        settings.retain(|key, _| !PER_SERVER.contains(&key.as_str()));
    }
    let files = read_files(&settings)?;

    // The configuration lists only the servers that existed when it was written.
    let members = roster::read(&config.data_dir).map_or_else(|_| config.members.clone(), |roster| roster.members);
    Ok(Bundle {
        keys,
        settings,
        files,
        ports: [config.listen_api, config.listen_client, config.listen_peer].map(|address| address.port()),
        listens_on_all_addresses: config.listen_peer.ip().is_unspecified(),
        members,
    })
}

/// The configuration of a new server at `ip`, which lists only itself, under the id 1.
pub(crate) fn config(
    bundle: &Bundle,
    name: &str,
    ip: IpAddr,
    directory: &Path,
    data_dir: &Path,
) -> Result<ServerConfig> {
    let mut settings = bundle.settings.clone();
    for setting in FILE_SETTINGS {
        if let Some(path) = settings.pointer_mut(setting).filter(|path| !path.is_null()) {
            *path = json!(file_path(directory, setting));
        }
    }
    let shared: ServerConfig = serde_json::from_value(settings)
        .context("the cluster has a setting that this pintle does not know; install the cluster's version")?;
    let any = if ip.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { IpAddr::from(Ipv6Addr::UNSPECIFIED) };
    let bound = if bundle.listens_on_all_addresses { any } else { ip };
    let [listen_api, listen_client, listen_peer] = bundle.ports.map(|port| SocketAddr::new(bound, port));
    let [api, client, peer] = bundle.ports.map(|port| SocketAddr::new(ip, port).to_string());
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

/// Refuses an existing configuration with which the cluster's data would be misread, and warns of one that
/// lacks a protection. That may be intended, or be given as a flag.
pub(crate) fn check_settings(bundle: &Bundle, config: &ServerConfig) -> Result<()> {
    for (key, own) in config.shared_settings() {
        let theirs = bundle.settings[&key].as_str().unwrap_or_default().replace(' ', "");
        if own != theirs {
            let text =
                format!("{key} is {own} in this server's configuration, and {theirs} in the cluster; correct it");
            return Err(exit::with(Exit::Conflict, text));
        }
    }
    if bundle.settings["rehearsal"] == true && !config.rehearsal {
        let text = "the cluster is a rehearsal, and this server's configuration is not; name new directories with \
                    --directory and --data-dir";
        return Err(exit::with(Exit::Conflict, text.to_owned()));
    }

    let own = serde_json::to_value(config)?;
    for setting in missing_protections(&bundle.settings, &own) {
        eprintln!("warning: the cluster sets {setting}, and this server does not; set it in server.yaml");
    }
    if bundle.files.contains_key(ENCRYPTION) && own.pointer(ENCRYPTION).is_none() {
        let text = "the cluster encrypts Secrets, and this server has no encryption-provider-config; set it, or move \
                        server.yaml away to get the cluster's settings";
        return Err(exit::with(Exit::Conflict, text.to_owned()));
    }
    Ok(())
}

/// The protections of the `cluster` that are missing or different in `own`.
fn missing_protections(cluster: &Value, own: &Value) -> Vec<String> {
    let own = protections(own);
    protections(cluster).into_iter().filter(|setting| !own.contains(setting)).collect()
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
        let bundle = collect(&pintle_common::yaml::settings(&text).expect("settings")).expect("collected");

        let config = config(&bundle, "b", [10, 0, 0, 2].into(), &new, Path::new("/d")).expect("configuration");
        assert_eq!((&*config.cluster_domain, &config.manifests_dir), ("k8s.test", &None));
        assert_eq!(config.myself().expect("listed").api, "10.0.0.2:7443");
        check_settings(&bundle, &config).expect("agrees");
        assert!(check_settings(&bundle, &ServerConfig { security: Default::default(), ..config.clone() }).is_err());
        bundle.write_keys(&config.pki_dir).and_then(|()| bundle.write_files(&new)).expect("written");
        let again = collect(&config).expect("collected");
        assert_eq!((again.keys.key, &*again.files[ENCRYPTION]), (authority.key, "the keys"));

        Authority::load_or_create(&root.path().join("other"), "other").expect("authority");
        assert!(bundle.check_keys(&config.pki_dir).is_ok() && bundle.check_keys(&root.path().join("other")).is_err());
    }

    #[test]
    fn missing_and_weaker_protections_are_reported() {
        let cluster = json!({"enable-admission-plugins": ["AlwaysPullImages", "NodeRestriction"],
            "security": {"anonymous-auth": false, "tls-min-version": "VersionTLS13", "trusted-ca-file": "/a"}});
        let own = json!({"enable-admission-plugins": ["NodeRestriction"],
            "security": {"tls-min-version": "VersionTLS12", "trusted-ca-file": "/b"}});
        assert_eq!(
            missing_protections(&cluster, &own),
            [
                "enable-admission-plugins=AlwaysPullImages",
                "security.anonymous-auth=false",
                "security.tls-min-version=VersionTLS13"
            ]
        );
        assert!(missing_protections(&cluster, &cluster).is_empty());
    }
}
