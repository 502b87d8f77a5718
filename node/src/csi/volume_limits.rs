//! Refreshes each CSI driver's volume limit for this node, at the CSIDriver's `nodeAllocatableUpdatePeriodSeconds`.
//!
//! In a cloud the limit drops when a network interface takes a disk's attachment slot.
//!
//! Invariant: a node without drivers starts no watch for this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::storage::v1::CSIDriver;
use pintle_base::clock::{self, Instant};
use pintle_base::task::Group;
use pintle_client::reflector::Selection;
use pintle_client::{Key, SharedReflector};

use super::Drivers;
use crate::limits;

/// Runs until the agent stops.
pub async fn run(drivers: Arc<Drivers>, client: kube::Client, group: Group) {
    if drivers.node_infos.subscribe().wait_for(|node_infos| !node_infos.is_empty()).await.is_err() {
        return;
    }
    let objects = SharedReflector::<CSIDriver>::detached();
    objects.follow(client, Selection::all(), &group);
    let mut last_check = BTreeMap::<String, Instant>::new();
    loop {
        clock::sleep(limits::VOLUME_LIMIT_INTERVAL).await;
        let names: Vec<String> = drivers.node_infos.borrow().keys().cloned().collect();
        last_check.retain(|name, _| names.contains(name));
        let due = names.into_iter().filter(|name| {
            let seconds = objects
                .get(&Key::cluster(name.clone()))
                .and_then(|one| one.spec.node_allocatable_update_period_seconds);
            let period = seconds.map(|seconds| Duration::from_secs(seconds.unsigned_abs()));
            period.is_some_and(|period| last_check.get(name).is_none_or(|at| at.elapsed() >= period))
        });
        let due: Vec<String> = due.collect();
        last_check.extend(due.iter().map(|name| (name.clone(), clock::now())));
        futures::future::join_all(due.iter().map(|name| drivers.refresh_volume_limit(name))).await;
    }
}

impl Drivers {
    /// Reads a driver's volume limit again, for the CSINode. If the call fails, the previous limit stays.
    pub async fn refresh_volume_limit(&self, name: &str) {
        let Ok(driver) = self.get(name) else { return };
        let Ok(Ok(node_info)) = clock::timeout(limits::PLUGIN_REGISTRATION_TIMEOUT, driver.node_info()).await else {
            tracing::warn!(driver = name, "cannot read a CSI driver's volume limit");
            return;
        };
        let most = node_info.max_volumes_per_node;
        self.node_infos.send_if_modified(|node_infos| {
            node_infos
                .get_mut(name)
                .is_some_and(|known| std::mem::replace(&mut known.max_volumes_per_node, most) != most)
        });
    }
}
