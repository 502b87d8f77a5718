//! Tells the Nodes of pintle's agent from those of a kubelet, and names what an agent publishes on its Node.

/// Label of a Node that an agent runs, so that DaemonSets such as kube-proxy can avoid it. The value is the runtime.
pub const LABEL: &str = "pintle.io/agent";
/// Value of [`LABEL`] on a node that runs real containers, and so is on the pod network.
pub const REAL_RUNTIME: &str = "cri";
/// Annotation of a Node: the port on which its agent can serve cluster DNS to the pods of kubelets.
pub const DNS_PORT: &str = "pintle.io/dns-port";
/// Internal. Annotation of a Node: the port on which its agent can serve Ingresses.
#[doc(hidden)]
pub const INGRESS_PORT: &str = "pintle.io/ingress-port";
/// Internal. Annotation of a mirror pod that an agent created: the file name of its manifest.
#[doc(hidden)]
pub const MANIFEST: &str = "pintle.io/manifest";
/// The namespace and name of the Service at whose address agents serve cluster DNS.
pub const DNS_SERVICE: (&str, &str) = ("kube-system", "kube-dns");
/// The `managed-by` label of the EndpointSlices that list agents as the endpoints of `kube-dns`.
pub const DNS_MANAGER: &str = "cluster-dns.pintle.io";
/// Internal. The label that names the manager of an EndpointSlice.
#[doc(hidden)]
pub const SLICE_MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
/// Internal. The manager of the EndpointSlices that list the pods of a Service.
#[doc(hidden)]
pub const SLICE_CONTROLLER: &str = "endpointslice-controller.k8s.io";
/// Internal. The manager of the EndpointSlices that list the Ingress proxies.
#[doc(hidden)]
pub const INGRESS_MANAGER: &str = "ingress-controller.pintle.io";

/// The agent's version in `status.nodeInfo.kubeletVersion`. Unlike [`LABEL`], every release has set it.
pub fn version(kubelet_version: &str) -> Option<&str> {
    Some(kubelet_version.split_once("+pintle")?.1)
}

/// Whether a kubelet reported this `status.nodeInfo.kubeletVersion`. A Node that was created by hand has none.
pub fn is_kubelet(kubelet_version: &str) -> bool {
    !kubelet_version.is_empty() && version(kubelet_version).is_none()
}
