//! The VXLAN tunnel to the pods of nodes behind a router.
//!
//! Invariants: both ends derive each other's MAC address from the node address, so nothing has to be negotiated or
//! learned. Tunnelled packets have a source address in the pod CIDR, even if the node itself sent them, so that replies
//! take the same path.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pintle_api::family::Family;
use serde_json::Value;

use super::{interface_of, ip};
use crate::program::{self, ProgramError};
use crate::{limits, nft};

/// The VXLAN interface, shared by all peers.
pub const INTERFACE: &str = "pintle-vx";
pub const TABLE: &str = "pintle-tunnel";
/// The VXLAN network identifier, which is the same on all nodes, and the standard VXLAN port.
const ID: &str = "112";
const PORT: &str = "4789";
/// The encapsulation overhead in bytes.
const OVERHEAD: u64 = 50;

/// This node's VXLAN tunnel endpoint (VTEP).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct End {
    pub node: Ipv4Addr,
    /// The node's own pod CIDR.
    pub block: IpNet,
}

/// Derives the locally administered MAC address of the endpoint at `node`.
fn hardware(node: Ipv4Addr) -> String {
    let [a, b, c, d] = node.octets();
    format!("02:70:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}

/// Returns the next hop for `block`: an address in it that no pod has. For IPv6 that is the last, because the first is
/// the subnet-router anycast address.
pub fn hop(block: &IpNet) -> IpAddr {
    Family::of(block.addr()).choose(block.network(), block.broadcast())
}

/// Loads the rule that clamps TCP's segment size to the tunnel's MTU, which pods do not know, unless it is there.
pub async fn clamp_mss(family: Family) -> Result<(), ProgramError> {
    let table = nft::Table(family, TABLE);
    if nft::is_intact(table, &nft::Shape { chains: [("forward".to_owned(), 1)].into(), ..nft::Shape::default() }).await
    {
        return Ok(());
    }
    let clamp = format!(
        "add chain {table} forward {{ type filter hook forward priority mangle ; }}\n\
         add rule {table} forward oifname {INTERFACE} tcp flags syn tcp option maxseg size set rt mtu\n"
    );
    nft::load(table.emptied() + &clamp).await
}

impl End {
    /// Sets up the interface for the family of the pod CIDR, if necessary.
    pub async fn open(&self) -> Result<(), ProgramError> {
        let (family, address) = (Family::of(self.block.addr()), hop(&self.block).to_string());
        let found = ip(&["-json", "address", "show", "dev", INTERFACE]).await.unwrap_or_default();
        if !found.contains(&hardware(self.node)) {
            self.make().await?;
        } else if found.contains(&format!("\"{address}\"")) {
            return Ok(());
        }
        clamp_mss(family).await?;
        // The node may have had another pod CIDR.
        ip(&[family.choose("-4", "-6"), "address", "flush", "dev", INTERFACE, "scope", "global"]).await?;
        ip(&["link", "set", INTERFACE, "up"]).await?;
        // Added last, because the address marks the setup as complete.
        let mut add = vec!["address", "replace", &address, "dev", INTERFACE];
        add.extend(family.choose(None, Some("nodad")));
        ip(&add).await.map(|_| ())
    }

    /// Recreates the interface. All of its settings depend on the node's address.
    async fn make(&self) -> Result<(), ProgramError> {
        if ip(&["link", "show", "dev", INTERFACE]).await.is_ok() {
            ip(&["link", "delete", INTERFACE]).await?;
        }
        let node = self.node.to_string();
        ip(&["link", "add", INTERFACE, "type", "vxlan", "id", ID, "dstport", PORT, "local", &node, "nolearning"])
            .await?;
        let around = interface_of(IpAddr::V4(self.node)).await?.map_or(1500, |interface| interface.mtu);
        let mtu = around.saturating_sub(OVERHEAD).to_string();
        ip(&["link", "set", INTERFACE, "address", &hardware(self.node), "mtu", &mtu]).await.map(|_| ())
    }

    /// Routes `block` through the tunnel to `node`.
    pub async fn add_route(&self, block: &IpNet, node: Ipv4Addr, protocol: &str) -> Result<(), ProgramError> {
        self.open().await?;
        let (other, hop, node) = (hardware(node), hop(block).to_string(), node.to_string());
        let place = ["fdb", "replace", &other, "dev", INTERFACE, "dst", &node, "self", "permanent"];
        program::run("bridge", &place, None, limits::PROGRAM).await?;
        ip(&["neighbour", "replace", &hop, "lladdr", &other, "dev", INTERFACE, "nud", "permanent"]).await?;
        let block = block.to_string();
        ip(&["route", "replace", &block, "via", &hop, "dev", INTERFACE, "onlink", "proto", protocol]).await.map(|_| ())
    }
}

/// Returns the hops whose neighbour entry matches `wanted`, and removes the entries of unwanted hops.
pub async fn right_hops(family: Family, wanted: &BTreeMap<IpAddr, Ipv4Addr>) -> Result<BTreeSet<IpAddr>, ProgramError> {
    let text = ip(&["-json", "neighbour", "show", "dev", INTERFACE, "nud", "permanent"]).await?;
    let rows: Vec<Value> = serde_json::from_str(&text).unwrap_or_default();
    let mut right = BTreeSet::new();
    for row in &rows {
        let Some(hop) = row["dst"].as_str().and_then(|hop| family.part(hop)?.parse::<IpAddr>().ok()) else { continue };
        let leads = row["lladdr"].as_str().unwrap_or_default();
        if wanted.get(&hop).is_some_and(|node| hardware(*node) == leads) {
            right.insert(hop);
        } else if !wanted.contains_key(&hop) {
            ip(&["neighbour", "delete", &hop.to_string(), "dev", INTERFACE]).await?;
            // Both families share the FDB entry, which may be gone already.
            if rows.iter().filter(|other| other["lladdr"] == leads).count() == 1 {
                let _ =
                    program::run("bridge", &["fdb", "delete", leads, "dev", INTERFACE], None, limits::PROGRAM).await;
            }
        }
    }
    Ok(right)
}
