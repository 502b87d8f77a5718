//! Completes the settings that local clusters and benchmarks choose into the configuration files of servers and agents.

use anyhow::{Context, Result};
use pintle_local::templates::{AgentSettings, ServerSettings, Templates};
use serde_json::Value;

use crate::agent::AgentConfig;
use crate::networks::NodeAddresses;
use crate::server::ServerConfig;

pub(crate) const TEMPLATES: Templates = Templates { server, agent };

fn server(chosen: ServerSettings) -> Result<Value> {
    let config = ServerConfig {
        name: chosen.name,
        pki_dir: chosen.pki_dir,
        listen_api: chosen.listen_api,
        listen_client: chosen.listen_client,
        listen_peer: chosen.listen_peer,
        tls_names: chosen.tls_names,
        cluster_cidr: chosen.cluster_cidr,
        service_cidr: chosen.service_cidr,
        load_balancer_pool: chosen.load_balancer_pool,
        members: chosen.members,
        join: chosen.join,
        ..ServerConfig::generated(&chosen.data_dir)
    };
    serde_json::to_value(config).context("write the configuration")
}

fn agent(chosen: AgentSettings) -> Result<Value> {
    let config = AgentConfig {
        name: chosen.name,
        data_dir: chosen.data_dir,
        servers: chosen.servers,
        token: chosen.token,
        ca_file: Some(chosen.ca_file),
        node_ip: Some(NodeAddresses { first: chosen.node_ip, ipv6: chosen.node_ipv6 }),
        runtime: chosen.runtime,
        nodes: chosen.nodes,
        cluster_cidr: chosen.cluster_cidr,
        service_cidr: chosen.service_cidr,
        eviction_hard: chosen.eviction_hard,
        image_gc_high_threshold_percent: chosen.image_gc_high_threshold_percent,
        runtime_endpoint: chosen.runtime_endpoint,
        cni_conf_dir: chosen.cni_conf_dir,
        log_dir: chosen.log_dir,
        ..AgentConfig::default()
    };
    serde_json::to_value(config).context("write the configuration")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use pintle_local::settings::{OF_SERVER, update};

    #[test]
    fn what_a_user_changed_stays_and_what_the_cluster_decides_follows_it() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("config.yaml");
        let mut config =
            ServerConfig { name: "s1".into(), tls_names: vec!["127.0.0.1".into()], ..ServerConfig::default() };
        let update = |config: &ServerConfig| update(&path, config, OF_SERVER);
        let read = || fs::read_to_string(&path).expect("read");
        let load = || serde_saphyr::from_str::<ServerConfig>(&read()).expect("settings");
        update(&config).expect("written");
        assert_eq!(load().node_grace_seconds, config.node_grace_seconds);

        let changed = read()
            .replace("node-grace-seconds: 8", "node-grace-seconds: 40 # a slow network")
            .replace("127.0.0.1", "api.example");
        let changed = changed.replace("corrupt-check-seconds: 60\n", "");
        assert!(changed.contains("40 #"), "{changed}");
        fs::write(&path, &changed).expect("write");
        update(&config).expect("updated");
        assert_eq!((load().node_grace_seconds, load().tls_names), (40, vec!["api.example".into(), "127.0.0.1".into()]));
        let before = read();
        update(&config).expect("nothing to do");
        assert_eq!(read(), before);

        config.listen_api = "127.0.0.1:7443".parse().expect("address");
        update(&config).expect("updated");
        assert_eq!((load().node_grace_seconds, load().listen_api), (40, config.listen_api));

        fs::write(&path, "name: [").expect("write");
        assert!(update(&config).is_err() && read() == "name: [", "a broken file is told and kept");
    }

    #[test]
    fn a_file_in_which_nothing_has_to_change_keeps_its_comments() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("config.yaml");
        let config = ServerConfig { name: "s1".into(), ..ServerConfig::default() };
        update(&path, &config, OF_SERVER).expect("written");
        let text = format!("# mine\n{}", fs::read_to_string(&path).expect("read"));
        fs::write(&path, &text).expect("write");
        update(&path, &config, OF_SERVER).expect("updated");
        assert_eq!(fs::read_to_string(&path).expect("read"), text);
    }
}
