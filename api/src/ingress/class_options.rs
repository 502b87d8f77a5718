//! Internal. The annotations of IngressClasses that configure the proxy of Ingresses and Gateways. The API server
//! validates them.

/// On the class `pintle`: the addresses and CIDRs whose `X-Forwarded-For` counts.
pub const TRUSTED_PROXIES: &str = "pintle.io/trusted-proxies";
/// On the class `pintle`: the addresses and CIDRs whose connections begin with a PROXY header.
pub const PROXY_PROTOCOL_FROM: &str = "pintle.io/proxy-protocol-from";
/// On the class `pintle`: `true` or `false`.
pub const ACCESS_LOG: &str = "pintle.io/access-log";
/// On the class `pintle`: with `Enforce`, NetworkPolicies also apply to the proxy of a pod's own node.
pub const POLICY_MODE: &str = "pintle.io/network-policies";
/// On the class `pintle`: a label selector for the nodes that serve Ingresses and Gateways.
pub const NODE_SELECTOR: &str = "pintle.io/node-selector";
/// On the class `pintle`: the hosts outside the cluster that `auth-url` may name.
pub const AUTH_URL_HOSTS: &str = "pintle.io/auth-url-hosts";
/// On the class `pintle`: `Enforce` or `Admission`.
pub const AUTH_URL_POLICY: &str = "pintle.io/auth-url-policy";
/// On the class `pintle`: the budget of every namespace and of single ones, as in `64Mi,shop=256Mi`.
pub const NAMESPACE_BUDGET: &str = "pintle.io/namespace-budget";

/// On any class that pintle serves: a further namespace in which NetworkPolicies can select the proxy.
pub const POLICY_NAMESPACE: &str = "pintle.io/policy-namespace";
/// The proxy's pod labels in that namespace, as `KEY=VALUE,KEY=VALUE`.
pub const POLICY_LABELS: &str = "pintle.io/policy-labels";
