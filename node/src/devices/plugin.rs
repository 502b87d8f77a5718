//! The endpoints that serve one resource, and their devices. No I/O.
//!
//! Two processes of a plugin overlap during an update, and either may register last or end first.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use pintle_proto::device_plugins as api;
use pintle_proto::device_plugins::device_plugin_client::DevicePluginClient;
use tonic::transport::Channel;

/// What a plugin reports about a device.
#[derive(Clone)]
pub(super) struct Reported {
    is_healthy: bool,
    pub(super) numa_nodes: Vec<i64>,
}

impl Reported {
    pub(super) fn of(device: &api::Device) -> Self {
        let numa_nodes = device.topology.iter().flat_map(|topology| &topology.nodes).map(|node| node.id).collect();
        Self { is_healthy: device.health == "Healthy", numa_nodes }
    }
}

/// By id.
pub(super) type DeviceList = BTreeMap<String, Reported>;

/// One registration.
#[derive(Clone)]
pub(super) struct Endpoint {
    pub(super) socket: PathBuf,
    pub(super) client: DevicePluginClient<Channel>,
    pub(super) options: api::DevicePluginOptions,
}

pub(super) struct Plugin {
    /// The endpoint that gets the calls.
    pub(super) current: Endpoint,
    pub(super) devices: DeviceList,
    /// Serialises allocations from this plugin.
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
    /// By term, each with its devices unless its ListAndWatch stream is broken.
    endpoints: BTreeMap<u64, (Endpoint, Option<DeviceList>)>,
    /// Incremented on each registration.
    term: u64,
}

impl Plugin {
    pub(super) fn new(current: Endpoint) -> Self {
        Self { current, devices: DeviceList::new(), turn: Arc::default(), endpoints: BTreeMap::new(), term: 0 }
    }

    pub(super) fn healthy(&self) -> impl Iterator<Item = (&String, &Reported)> {
        self.devices.iter().filter(|(_, device)| device.is_healthy)
    }

    /// Replaces the endpoints that are lost or have the same socket. Returns the term of the new one.
    pub(super) fn register(&mut self, endpoint: Endpoint) -> u64 {
        self.endpoints.retain(|_, (other, devices)| devices.is_some() && other.socket != endpoint.socket);
        self.term += 1;
        // Until its first list, the devices are taken to be unchanged.
        self.endpoints.insert(self.term, (endpoint.clone(), Some(self.devices.clone())));
        self.current = endpoint;
        self.term
    }

    /// Records the devices of an endpoint, or with `None` its loss. Returns false if it has been replaced.
    pub(super) fn update(&mut self, term: u64, devices: Option<DeviceList>) -> bool {
        let Some((_, known)) = self.endpoints.get_mut(&term) else { return false };
        *known = devices;

        if let Some((endpoint, Some(devices))) = self.endpoints.values().rfind(|(_, devices)| devices.is_some()) {
            self.current.clone_from(endpoint);
            self.devices.clone_from(devices);
        } else {
            // The devices stay in the capacity, but cannot be allocated.
            self.devices.values_mut().for_each(|device| device.is_healthy = false);
        }
        true
    }
}
