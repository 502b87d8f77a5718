//! Settings of servers and agents that have a value for each family of addresses: IPv4, and for dual stack IPv6 after a comma.

use std::net::IpAddr;
use std::str::FromStr;

use anyhow::{Result, bail};
use ipnet::IpNet;
use pintle_api::family;
use serde::{Deserialize, Serialize};

/// The networks of pods and of Services, a pair for each family.
///
/// # Errors
/// If one is no network, or only one of the two settings has IPv6.
pub fn pairs(cluster_cidr: &str, service_cidr: &str) -> Result<Vec<(IpNet, IpNet)>> {
    let (pods, services) = (read("cluster-cidr", cluster_cidr)?, read("service-cidr", service_cidr)?);
    if pods.len() != services.len() {
        bail!("only one of cluster-cidr and service-cidr has an IPv6 network; for dual stack give one to each");
    }
    Ok(pods.into_iter().zip(services).collect())
}

fn read(key: &str, text: &str) -> Result<Vec<IpNet>> {
    let all: Vec<IpNet> = family::parts(text).map(str::parse).collect::<Result<_, _>>().unwrap_or_default();
    if !matches!(all[..], [IpNet::V4(_)] | [IpNet::V4(_), IpNet::V6(_)]) {
        bail!(
            "{key} is {text:?}; write an IPv4 network, such as 10.96.0.0/16, and for dual stack one of IPv6 after a comma"
        );
    }
    Ok(all)
}

/// `node-ip`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodeAddresses {
    pub first: IpAddr,
    pub ipv6: Option<IpAddr>,
}

impl FromStr for NodeAddresses {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all: Vec<IpAddr> = family::parts(text).map(str::parse).collect::<Result<_, _>>().unwrap_or_default();
        match all[..] {
            [first] => Ok(Self { first, ipv6: None }),
            [first @ IpAddr::V4(_), second @ IpAddr::V6(_)] => Ok(Self { first, ipv6: Some(second) }),
            _ => Err(format!(
                "{text:?} is no address of a node; write 10.0.0.11, or for dual stack 10.0.0.11,2001:db8::11"
            )),
        }
    }
}

impl TryFrom<String> for NodeAddresses {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<NodeAddresses> for String {
    fn from(NodeAddresses { first, ipv6 }: NodeAddresses) -> Self {
        ipv6.map_or_else(|| first.to_string(), |second| format!("{first},{second}"))
    }
}
