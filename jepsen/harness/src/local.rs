//! Treats the servers of a local cluster (`pintle cluster up`) as external members: their addresses, certificates, and
//! the commands that kill and start them.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use pintle_client::remote::tls;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::nodes::Elsewhere;
use crate::objects::Access;
use crate::shell::quoted;
use crate::wire::Security;

/// Reads the servers of a cluster from the `pintle` binary.
///
/// # Errors
/// If there is no such cluster, or it does not run.
pub async fn members(cluster: &Cluster) -> Result<Elsewhere> {
    let (pintle, name) = (&cluster.pintle, cluster.name.as_str());
    let settings = exported(&cluster.env().await?);
    let setting = |key: &str| settings.get(key).with_context(|| format!("`pintle cluster env` does not name {key}"));
    let read = |key: &str| -> Result<Vec<u8>> {
        let path = setting(key)?;
        std::fs::read(path).with_context(|| format!("read {path}"))
    };
    let own = (read("ETCDCTL_CERT")?, read("ETCDCTL_KEY")?);
    let security = tls::client_config(&read("ETCDCTL_CACERT")?, Some((&own.0, &own.1)))?;
    let endpoints = setting("ETCDCTL_ENDPOINTS")?.split(',');
    let endpoints: Vec<String> = endpoints.map(|url| url.trim_start_matches("https://").to_owned()).collect();
    let status = cluster.status().await?;
    let servers: Vec<String> = servers_of(&status).filter_map(|server| server["name"].as_str().map(quoted)).collect();
    if servers.len() != endpoints.len() {
        bail!("cluster {name} has {} servers and {} addresses", servers.len(), endpoints.len());
    }
    let api = servers_of(&status).filter_map(|server| server["api"].as_str()?.parse().ok()).collect();
    let api = Some(Access { servers: api, tls: Arc::clone(&security) });
    let pintle = quoted(&pintle.display().to_string());
    let command = |what: &str| {
        format!("set -- {}; shift \"$MEMBER\"; exec {pintle} cluster {what} --name {}", servers.join(" "), quoted(name))
    };
    let (kill, start) = (Some(command("kill \"$1\" --signal \"$SIGNAL\"")), Some(command("start \"$1\"")));
    Ok(Elsewhere { endpoints, security: Security(Some(security)), kill, start, signals: true, api })
}

fn servers_of(status: &Value) -> impl Iterator<Item = &Value> {
    status["servers"].as_array().into_iter().flatten()
}

/// Settings in lines `export NAME=VALUE`, where a value may stand in single quotes.
fn exported(text: &str) -> HashMap<String, String> {
    let plain = |value: &str| match value.strip_prefix('\'').and_then(|value| value.strip_suffix('\'')) {
        Some(inner) => inner.replace(r"'\''", "'"),
        None => value.to_owned(),
    };
    let line = |line: &str| {
        let (name, value) = line.strip_prefix("export ")?.split_once('=')?;
        Some((name.to_owned(), plain(value)))
    };
    text.lines().filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_as_a_shell_does() {
        let path = "/a b/it's";
        let read = exported(&format!("export A=1,2\n# export B=3\nexport C={}\nD=4\n", quoted(path)));
        assert_eq!((read["A"].as_str(), read["C"].as_str(), read.len()), ("1,2", path, 2));
    }
}
