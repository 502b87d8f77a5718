//! Generated protobuf and gRPC code for every protocol that pintle uses or serves, and its codec. Lowest layer (L1):
//! imports no other pintle crate.
//!
//! One module per package: `etcdserverpb`, `mvccpb`, `authpb`, `v3lockpb`, `v3electionpb` (etcd v3), `raft_v1` (between
//! servers), `store_v1` (parts of log commands), `node_v1` (agent session), `cri_v1` (container runtimes), `csi_v1` and
//! `pluginregistration` (storage drivers), `device_plugins`, `dra_v1` and `pod_resources` (devices). `bytes` fields are
//! [`bytes::Bytes`] throughout, so that decoding never copies values.

#![allow(clippy::all, rustdoc::all, missing_docs)]

pub mod codec;

include!(concat!(env!("OUT_DIR"), "/modules.rs"));

/// The encoded descriptors of etcd's packages, for converting their messages to and from JSON.
pub const ETCD_DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/etcd.bin"));
