//! The kernel objects of the service proxy, network policies and load balancers, which the firewall and the teardown
//! must recognize.

pub(crate) const PROXY_TABLE: &str = "pintle";
pub(crate) const POLICIES_TABLE: &str = "pintle-policies";
pub(crate) const BALANCERS_TABLE: &str = "pintle-balancers";
pub(crate) const BALANCERS_INTERFACE: &str = "pintle-lb";

/// Mark of packets whose source must become the node's address.
pub(crate) const MASQUERADE: &str = "0x4000";
