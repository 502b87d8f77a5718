//! Internal. Detects changes of the nftables ruleset without listing it, over nfnetlink.

use std::io;

use libc::NETLINK_NETFILTER;

use crate::error::{Error, Failure};
use crate::socket::{self, Socket};

const GET_GENERATION: u16 = ((libc::NFNL_SUBSYS_NFTABLES << 8) | libc::NFT_MSG_GETGEN) as u16;
/// `struct nfgenmsg` for all families. Requests and responses begin with one.
const HEADER: [u8; 4] = [0; 4];
const NFTA_GEN_ID: u16 = 1;

/// A version of one network namespace's ruleset. Each transaction makes a new one; counters and dynamic sets do not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Generation {
    namespace: u64,
    id: u32,
}

/// Returns the current generation. Fails before Linux 5.14, which cannot identify a socket's namespace.
pub async fn generation() -> Result<Generation, Error> {
    socket::run_on(NETLINK_NETFILTER, "read the nftables generation".to_owned(), read_generation).await
}

fn read_generation(socket: &Socket) -> Result<Generation, Failure> {
    let namespace = socket.namespace_cookie()?;
    let payload = socket.get_encoded(GET_GENERATION, &HEADER)?;

    let mut attributes = socket::attributes(&payload, HEADER.len())?;
    let attribute = attributes.find(|found| found.kind_bare() == NFTA_GEN_ID);
    let id = attribute.and_then(|found| <[u8; 4]>::try_from(found.value()).ok());
    let id = id.ok_or(io::Error::from(io::ErrorKind::InvalidData))?;
    Ok(Generation { namespace, id: u32::from_be_bytes(id) })
}
