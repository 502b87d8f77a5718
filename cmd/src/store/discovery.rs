//! `--discovery-srv`: finds the initial members in DNS.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, bail};

use super::config::Config;
use super::url::{Url, shown};

const RESOLV_CONF: &str = "/etc/resolv.conf";

/// Replaces the initial members of `config` by those in DNS, if it asks for that.
pub(super) async fn find_members(config: &mut Config) -> Result<()> {
    let Some((domain, suffix)) = &config.discovery_srv else { return Ok(()) };
    // All members have the same scheme, so the records of the other one could not be reached.
    let (service, scheme) =
        if config.listen_peers[0].tls { ("etcd-server-ssl", "https") } else { ("etcd-server", "http") };
    let dash = if suffix.is_empty() { "" } else { "-" };
    let name = format!("_{service}{dash}{suffix}._tcp.{}.", domain.trim_end_matches('.'));
    let resolvers = resolvers(&std::fs::read_to_string(RESOLV_CONF).with_context(|| format!("read {RESOLV_CONF}"))?);
    let records = pintle_node::dns::lookup_srv(&resolvers, &name).await;
    let records = records.with_context(|| format!("--discovery-srv: look up {name}"))?;
    let urls = records.iter().map(|(host, port)| Url::parse(&format!("{scheme}://{host}:{port}")));
    let urls: Vec<Url> = urls.collect::<Result<_>>()?;
    if urls.is_empty() {
        bail!("--discovery-srv: {name} has no SRV records");
    }
    let own: Vec<SocketAddr> = config.advertise_peers.iter().map(Url::addresses).collect::<Result<Vec<_>>>()?.concat();
    let is_own = |url: &&Url| url.addresses().is_ok_and(|found| found.iter().any(|address| own.contains(address)));
    let Some(own) = urls.iter().find(is_own) else {
        bail!(
            "cannot find local etcd member {:?} in SRV records: {name} lists {}, and none has an address of \
             --initial-advertise-peer-urls={}",
            config.name,
            shown(&urls),
            shown(&config.advertise_peers)
        );
    };
    tracing::info!(name, members = shown(&urls), "found the initial members in DNS");
    config.set_discovered(&urls, own)
}

fn resolvers(resolv_conf: &str) -> Vec<SocketAddr> {
    let address = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse::<IpAddr>().ok();
    resolv_conf.lines().filter_map(address).map(|address| (address, 53).into()).collect()
}
