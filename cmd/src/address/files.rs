//! Reads and writes `address.yaml`, and puts a new address into the files beside it. All functions block.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use pintle_base::{durable, text};
use pintle_common::{pki, yaml};
use regex::Regex;

use super::RECORD;
use super::plan::{Change, Record};
use crate::agent::AgentConfig;
use crate::init::ADMIN_KUBECONFIG;
use crate::install::{AGENT_CONFIG, SERVER_CONFIG};
use crate::server::ServerConfig;

const HEADER: &str = "# `follow` says whether pintle may replace this machine's address. pintle maintains the rest.\n";

pub(super) fn read_record(directory: &Path) -> Result<Record> {
    let path = directory.join(RECORD);
    if exists(&path)? { yaml::read(&path) } else { Ok(Record::default()) }
}

pub(super) fn write_record(directory: &Path, record: &Record) -> Result<()> {
    let path = directory.join(RECORD);
    let content = HEADER.to_owned() + &serde_saphyr::to_string(record).context("write the address as YAML")?;
    durable::replace_private(&path, content.as_bytes()).with_context(|| format!("write {}", path.display()))
}

/// Carries out `change`. It is recorded first, so that a later call can finish it after a crash.
pub(super) fn apply(directory: &Path, mut record: Record, change: Change) -> Result<()> {
    let edits = edits(directory, change)?;
    record.last_change = Some(change);
    write_record(directory, &record)?;

    for (path, content) in edits {
        replace_file(&path, &content).with_context(|| format!("update {}", path.display()))?;
    }
    record.last_change = Some(Change { complete: true, ..change });
    write_record(directory, &record)
}

/// The new content of each file that changes. The text is edited, so that comments and other settings stay.
fn edits(directory: &Path, change: Change) -> Result<Vec<(PathBuf, String)>> {
    let mut ports = Vec::new();
    if exists(&directory.join(SERVER_CONFIG))? {
        let server = ServerConfig::read(&directory.join(SERVER_CONFIG))?;
        ports.extend(server.myself()?.addresses().filter_map(|it| it.parse::<SocketAddr>().ok()).map(|it| it.port()));
    }

    let mut edits = Vec::new();
    for name in [ADMIN_KUBECONFIG, AGENT_CONFIG, SERVER_CONFIG] {
        let path = directory.join(name);
        if !exists(&path)? {
            continue;
        }
        let old = text::read(&path).with_context(|| format!("read {}", path.display()))?;
        let new = replace_address(&old, &ports, change)?;
        let address = configured_address(name, &new).with_context(|| format!("read {}", path.display()))?;
        ensure!(address != Some(IpAddr::V4(change.old)), "{} has the address in an unusual notation", path.display());
        if new != old {
            edits.push((path, new));
        }
    }
    Ok(edits)
}

fn configured_address(file: &str, content: &str) -> Result<Option<IpAddr>> {
    Ok(match file {
        AGENT_CONFIG => yaml::settings::<AgentConfig>(content)?.node_ip.map(|addresses| addresses.first),
        SERVER_CONFIG => Some(yaml::settings::<ServerConfig>(content)?.myself()?.ip()?),
        _ => None,
    })
}

/// Replaces the address as the value of `node-ip`, and in front of the server's `ports`.
fn replace_address(content: &str, ports: &[u16], change: Change) -> Result<String> {
    let old = regex::escape(&change.old.to_string());
    let new = change.new;
    let node_ip = Regex::new(&format!(r#"(node-ip["']?[ \t]*:[ \t\r\n]*["']?){old}(?-u:\b)"#))?;
    let mut content = node_ip.replace_all(content, format!("${{1}}{new}")).into_owned();
    for port in ports {
        let endpoint = Regex::new(&format!(r"(?-u:\b){old}:{port}(?-u:\b)"))?;
        content = endpoint.replace_all(&content, format!("{new}:{port}")).into_owned();
    }
    Ok(content)
}

/// Keeps a symbolic link and, if this process may, the file's owner and mode.
fn replace_file(path: &Path, content: &str) -> Result<()> {
    let path = path.canonicalize()?;
    let before = fs::metadata(&path)?;
    pki::write_private(&path, content)?;
    match chown(&path, Some(before.uid()), Some(before.gid())) {
        Ok(()) => fs::set_permissions(&path, before.permissions())?,
        Err(error) => tracing::warn!(%error, path = %path.display(), "only root can read this file now"),
    }
    Ok(durable::sync_dir(path.parent().context("find the directory")?)?)
}

pub(super) fn exists(path: &Path) -> Result<bool> {
    path.try_exists().with_context(|| format!("look for {}", path.display()))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const CHANGE: Change =
        Change { old: Ipv4Addr::new(10, 0, 0, 1), new: Ipv4Addr::new(10, 0, 0, 9), unix_time: 0, complete: false };

    #[test]
    fn only_the_node_ip_and_the_servers_endpoints_are_replaced() {
        let replaced = |text: &str| replace_address(text, &[6443], CHANGE).expect("replaced");
        assert_eq!(replaced("node-ip: '10.0.0.1,fd00::1' # LAN"), "node-ip: '10.0.0.9,fd00::1' # LAN");
        assert_eq!(replaced("server: https://10.0.0.1:6443"), "server: https://10.0.0.9:6443");
        for kept in ["node-ip: 10.0.0.11", "110.0.0.1:6443", "http://10.0.0.1:9000", "tls-names: [10.0.0.1]"] {
            assert_eq!(replaced(kept), kept);
        }
    }

    #[test]
    fn change_can_be_repeated_and_leaves_an_invalid_file_alone() {
        let directory = tempfile::tempdir().expect("tempdir");
        let directory = directory.path();
        let agent = directory.join(AGENT_CONFIG);
        fs::write(&agent, "node-ip: 10.0.0.1\nmistake: 1\n").expect("write");
        apply(directory, Record::default(), CHANGE).expect_err("an unknown key");
        assert_eq!(read_record(directory).expect("read"), Record::default());

        fs::write(&agent, "node-ip: 10.0.0.1\n").expect("write");
        for _ in 0..2 {
            apply(directory, Record::default(), CHANGE).expect("applied");
            assert_eq!(fs::read_to_string(&agent).expect("read"), "node-ip: 10.0.0.9\n");
            assert!(read_record(directory).expect("read").last_change.is_some_and(|change| change.complete));
        }
    }
}
