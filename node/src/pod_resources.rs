//! The kubelet's pod-resources API at `pod-resources/kubelet.sock`: tells GPU exporters and CNI plugins which container
//! has which devices, from device plugins ([`crate::devices`]) and from ResourceClaims ([`crate::dra`]).
//!
//! Invariant: responses come from memory, so they wait for no server, plugin or disk.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use pintle_base::error::Chain;
use pintle_client::SharedReflector;
use pintle_proto::pod_resources as api;
use pintle_proto::pod_resources::pod_resources_lister_server::{PodResourcesLister, PodResourcesListerServer};
use tonic::{Request, Response, Status};

use crate::devices::{Devices, Instance};
use crate::dra::Dra;
use crate::plugins::server;
use crate::pod_spec::is_over;
use crate::pod_spec::members::{self, Role};
use crate::pods::Context;

const DIRECTORY: &str = "pod-resources";

/// Serves the socket until dropped.
pub(crate) async fn serve(context: Arc<Context>, pods: SharedReflector<Pod>) {
    let connections = server::connections(&context.data_dir.join(DIRECTORY)).await;
    let lister = Lister { pods, devices: Arc::clone(&context.devices), dra: Arc::clone(&context.dra) };
    let router = tonic::transport::Server::builder().add_service(PodResourcesListerServer::new(lister));
    if let Err(error) = router.serve_with_incoming(connections).await {
        tracing::error!(error = %Chain(&error), "the pod-resources API is not served until the agent restarts");
    }
}

struct Lister {
    pods: SharedReflector<Pod>,
    devices: Arc<Devices>,
    dra: Arc<Dra>,
}

#[tonic::async_trait]
impl PodResourcesLister for Lister {
    async fn list(
        &self,
        _: Request<api::ListPodResourcesRequest>,
    ) -> Result<Response<api::ListPodResourcesResponse>, Status> {
        let pod_resources = self.active_pods()?.iter().map(|pod| self.resources_of(pod)).collect();
        Ok(Response::new(api::ListPodResourcesResponse { pod_resources }))
    }

    async fn get(
        &self,
        request: Request<api::GetPodResourcesRequest>,
    ) -> Result<Response<api::GetPodResourcesResponse>, Status> {
        let api::GetPodResourcesRequest { pod_name: name, pod_namespace: namespace } = request.into_inner();
        let is_requested = |pod: &Arc<Pod>| {
            pod.metadata.name.as_ref() == Some(&name) && pod.metadata.namespace.as_ref() == Some(&namespace)
        };
        let Some(pod) = self.active_pods()?.into_iter().find(is_requested) else {
            // The kubelet's code and message.
            return Err(Status::unknown(format!("pod {name} in namespace {namespace} not found")));
        };
        Ok(Response::new(api::GetPodResourcesResponse { pod_resources: Some(self.resources_of(&pod)) }))
    }

    async fn get_allocatable_resources(
        &self,
        _: Request<api::AllocatableResourcesRequest>,
    ) -> Result<Response<api::AllocatableResourcesResponse>, Status> {
        Ok(Response::new(api::AllocatableResourcesResponse { devices: device_entries(&self.devices.healthy()) }))
    }
}

impl Lister {
    fn active_pods(&self) -> Result<Vec<Arc<Pod>>, Status> {
        // An empty list would say that all devices are free.
        if !self.pods.is_known() {
            return Err(Status::unavailable("the pods of this node are not known yet"));
        }
        Ok(self.pods.list().into_iter().filter(|pod| !is_over(pod)).collect())
    }

    fn resources_of(&self, pod: &Pod) -> api::PodResources {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let sidecars = members::init(pod).filter(|member| member.role == Role::Sidecar);
        let containers = sidecars.chain(members::apps(pod)).map(|container| api::ContainerResources {
            name: container.name.clone(),
            devices: device_entries(&self.devices.assigned(uid, &container.name)),
            dynamic_resources: self.dra.dynamic_resources(pod, &container),
        });
        api::PodResources {
            name: pod.metadata.name.clone().unwrap_or_default(),
            namespace: pod.metadata.namespace.clone().unwrap_or_default(),
            containers: containers.collect(),
        }
    }
}

/// One entry for each device and NUMA node, as a kubelet reports them.
fn device_entries(devices: &[Instance]) -> Vec<api::ContainerDevices> {
    let mut entries = Vec::new();
    for device in devices {
        let entry = |numa_node: Option<i64>| api::ContainerDevices {
            resource_name: device.resource.clone(),
            device_ids: vec![device.id.clone()],
            topology: numa_node.map(|id| api::TopologyInfo { nodes: vec![api::NumaNode { id }] }),
        };
        if device.numa_nodes.is_empty() {
            entries.push(entry(None));
        }
        entries.extend(device.numa_nodes.iter().map(|id| entry(Some(*id))));
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_is_listed_once_for_each_numa_node() {
        let listed = |numa_nodes: Vec<i64>| -> Vec<Option<i64>> {
            let entries = device_entries(&[Instance { resource: "a/b".into(), id: "0".into(), numa_nodes }]);
            entries.into_iter().map(|entry| entry.topology.map(|topology| topology.nodes[0].id)).collect()
        };
        assert_eq!(listed(vec![]), [None]);
        assert_eq!(listed(vec![0, 1]), [Some(0), Some(1)]);
    }
}
