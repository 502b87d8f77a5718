//! Lists and deletes UDP conntrack entries, for the service proxy and for host ports.

use std::net::IpAddr;

use pintle_api::family::Family;
use pintle_base::error::Chain;
use pintle_dataplane::endpoints::Back;

use crate::{limits, program};

/// A filter for stale UDP conntrack entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stale {
    /// The Service's address; `None` for a node port.
    pub address: Option<IpAddr>,
    pub port: u16,
    /// The removed endpoint. `None` if the Service had none before, so that flows may have been tracked without DNAT.
    pub endpoint: Option<IpAddr>,
}

/// A tracked connection.
pub struct Flow {
    pub to: IpAddr,
    pub port: u16,
    /// The source of the replies.
    pub reply_source: Back,
}

impl Flow {
    /// Parses `udp 17 29 src=… dst=… sport=… dport=… [UNREPLIED] src=… dst=… sport=… dport=… …`: first the original
    /// direction, then the reply.
    pub fn parse(line: &str) -> Option<Self> {
        let values = |name: &'static str| {
            line.split_whitespace().filter_map(move |word| word.strip_prefix(name)?.strip_prefix('='))
        };
        let reply_source =
            Back { address: values("src").nth(1)?.parse().ok()?, port: values("sport").nth(1)?.parse().ok()? };
        Some(Self {
            to: values("dst").next()?.parse().ok()?,
            port: values("dport").next()?.parse().ok()?,
            reply_source,
        })
    }
}

/// The tracked UDP connections, a [`Flow`] in each line; empty if `conntrack` fails.
pub async fn list(family: Family) -> String {
    let args = ["-L", "-p", "udp", "-f", family.choose("ipv4", "ipv6")];
    match program::read_all("conntrack", &args, None, limits::PROGRAM, limits::PROXY_CONNECTIONS).await {
        Ok(listing) => listing,
        Err(error) => {
            tracing::warn!(error = %Chain(&error), "conntrack entries not listed; UDP clients may keep a stale one");
            String::new()
        }
    }
}

pub async fn forget(family: Family, stale: &[Stale]) {
    for stale in stale {
        let args = forgetting(stale);
        let args: Vec<&str> = args.iter().map(String::as_str).chain(["-f", family.choose("ipv4", "ipv6")]).collect();
        match program::run("conntrack", &args, None, limits::PROGRAM).await {
            Ok(_) => (),
            // It exits with 1 when there was nothing to delete; where it is not installed, entries time out.
            Err(error) => tracing::trace!(error = %Chain(&error), "no connection forgotten"),
        }
    }
}

/// Returns the `conntrack` arguments that delete the entries. The endpoint is matched as the reply source.
fn forgetting(stale: &Stale) -> Vec<String> {
    let mut args = ["-D", "-p", "udp", "--orig-port-dst"].map(str::to_owned).to_vec();
    args.push(stale.port.to_string());
    for (option, address) in [("--orig-dst", stale.address), ("--reply-src", stale.endpoint)] {
        args.extend(address.into_iter().flat_map(|address| [option.to_owned(), address.to_string()]));
    }
    args
}
