//! Store keys of allocations. They are outside `/registry/`, so no API client can write them.

use bytes::Bytes;
use serde_json::json;

pub(crate) const ALL: &str = "/pintle/alloc/";
pub(crate) const ADDRESSES: &str = "/pintle/alloc/clusterip/";
pub(crate) const NODE_PORTS: &str = "/pintle/alloc/nodeport/";

/// Returns the value of an allocation key: the owning Service, for people who inspect the store.
pub(crate) fn owner(namespace: &str, name: &str) -> Bytes {
    json!({ "service": format!("{namespace}/{name}") }).to_string().into()
}

pub(crate) fn address(ip: &str) -> Bytes {
    format!("{ADDRESSES}{ip}").into()
}

pub(crate) fn node_port(port: u16) -> Bytes {
    format!("{NODE_PORTS}{port}").into()
}
