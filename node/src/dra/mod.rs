//! The node side of dynamic resource allocation: has DRA plugins prepare the devices of a pod's ResourceClaims, and
//! gives their CDI ids to its containers.
//!
//! Invariants: a claim is in the checkpoint before a driver is asked to prepare it, and until all its drivers have
//! unprepared it, which they do after its last pod on this node has stopped. Calls for one claim do not overlap.

mod claims;
mod plugin;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::api::resource::v1::{ResourceClaim, ResourceSlice};
use kube::Api;
use kube::api::{DeleteParams, ListParams};
use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::error::Chain;
use pintle_base::{clock, durable};
use pintle_proto::dra_v1 as api;
use pintle_proto::pod_resources::DynamicResource;
use tokio_util::task::AbortOnDropHandle;

use self::claims::{Claim, Claims, Device, Reference};
use self::plugin::Plugin;
use crate::plugins::registry::{PluginHandler, PluginInfo};
use crate::{blocking, limits};

const CHECKPOINT: &str = "dra-claims.json";

/// The DRA plugins of one node, and the claims that they have prepared.
pub(crate) struct Dra {
    client: kube::Client,
    node_name: String,
    checkpoint: PathBuf,
    plugins: Mutex<BTreeMap<String, Plugin>>,
    /// The tasks that withdraw the ResourceSlices of drivers that have gone.
    withdrawals: Mutex<BTreeMap<String, AbortOnDropHandle<()>>>,
    claims: Arc<Mutex<Claims>>,
    /// Held until a change is on disk and in `claims`, even if its caller is dropped.
    writer: Arc<tokio::sync::Mutex<()>>,
    /// By the claim's uid.
    locks: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

impl Dra {
    /// Blocks while it reads the checkpoint.
    pub(crate) fn new(client: kube::Client, data_dir: &Path, node_name: &str) -> Self {
        let checkpoint = data_dir.join(CHECKPOINT);
        let claims = match std::fs::read(&checkpoint).and_then(|text| Ok(serde_json::from_slice(&text)?)) {
            Ok(claims) => claims,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Claims::new(),
            Err(error) => {
                tracing::error!(%error, "DRA checkpoint is corrupt; the devices of running pods will not be unprepared");
                Claims::new()
            }
        };
        let (plugins, withdrawals, locks) = Default::default();
        Self {
            client,
            node_name: node_name.to_owned(),
            checkpoint,
            plugins,
            withdrawals,
            claims: Arc::new(Mutex::new(claims)),
            writer: Arc::default(),
            locks,
        }
    }

    /// Has all claims of `pod` prepared.
    ///
    /// # Errors
    /// A message for the pod's event.
    pub(crate) async fn prepare(&self, pod: &Pod) -> Result<(), String> {
        for reference in claims::references(pod)? {
            let (uid, claim) = self.resolve(pod, &reference).await?;
            self.prepare_claim(pod.metadata.uid.as_deref().unwrap_or_default(), &uid, claim).await?;
        }
        Ok(())
    }

    /// The CDI devices of a container. A container that restarts needs neither the driver nor a server.
    pub(crate) async fn cdi_ids(&self, pod: &Pod, container: &Container) -> Result<Vec<String>, String> {
        let recorded = || claims::cdi_ids(&self.claims.lock(), pod, container);
        if let Some(ids) = recorded() {
            return Ok(ids);
        }
        self.prepare(pod).await?;
        recorded().ok_or_else(|| "the container's ResourceClaims are not prepared".to_owned())
    }

    /// The claims of a container, for the pod-resources API.
    pub(crate) fn dynamic_resources(&self, pod: &Pod, container: &Container) -> Vec<DynamicResource> {
        claims::dynamic_resources(&self.claims.lock(), pod, container)
    }

    /// Has the claims unprepared that only this stopped pod used.
    ///
    /// # Errors
    /// A message for the pod's event. A retry handles the remaining claims.
    pub(crate) async fn release(&self, pod: &str) -> Result<(), String> {
        self.await_writes().await;
        let used: Vec<String> = self
            .claims
            .lock()
            .iter()
            .filter(|(_, claim)| claim.pods.contains(pod))
            .map(|(uid, _)| uid.clone())
            .collect();
        for uid in used {
            let _lock = self.lock(&uid).lock_owned().await;
            self.await_writes().await;
            let Some(mut claim) = self.claims.lock().get(&uid).cloned() else { continue };
            if claim.pods.iter().all(|user| user == pod) {
                // If a call fails halfway, the next pod must have the claim prepared again.
                claim.is_current = false;
                self.store(&uid, claim.clone()).await?;
                for driver in claim.drivers.keys() {
                    self.plugin(driver)?.unprepare(&message(&uid, &claim)).await?;
                }
            }
            claim.pods.remove(pod);
            self.store(&uid, claim).await?;
        }
        Ok(())
    }

    /// The uids of the pods that have claims here.
    pub(crate) fn pods(&self) -> BTreeSet<String> {
        self.claims.lock().values().flat_map(|claim| claim.pods.iter().cloned()).collect()
    }

    async fn resolve(&self, pod: &Pod, reference: &Reference<'_>) -> Result<(String, Claim), String> {
        let name = reference.name;
        if let Some((uid, claim)) = claims::find(&self.claims.lock(), pod, name) {
            return Ok((uid.clone(), claim.clone()));
        }
        let api = Api::<ResourceClaim>::namespaced(
            self.client.clone(),
            pod.metadata.namespace.as_deref().unwrap_or_default(),
        );
        let stored = clock::timeout(limits::DRA_CALL, api.get(name)).await;
        let stored = stored.map_err(|_| format!("fetch ResourceClaim {name}: no server responds"))?;
        let stored = stored.map_err(|error| format!("fetch ResourceClaim {name}: {}", Chain(&error)))?;
        Ok((stored.metadata.uid.clone().unwrap_or_default(), Claim::of(&stored, pod, reference.is_generated)?))
    }

    async fn prepare_claim(&self, pod: &str, uid: &str, resolved: Claim) -> Result<(), String> {
        let _lock = self.lock(uid).lock_owned().await;
        self.await_writes().await;
        let mut claim = self.claims.lock().get(uid).cloned().unwrap_or(resolved);
        if let Some(old) = claims::predecessor(&self.claims.lock(), uid, &claim) {
            return Err(format!(
                "old ResourceClaim with same name {} and different UID {old} still exists",
                claim.name
            ));
        }
        // Before the claim is recorded, so that a pod whose driver is not installed can be deleted.
        let pending = claim.drivers.keys().filter(|_| !claim.is_current);
        let plugins: Vec<_> =
            pending.map(|name| Ok((name.clone(), self.plugin(name)?))).collect::<Result<_, String>>()?;
        claim.pods.insert(pod.to_owned());
        self.store(uid, claim.clone()).await?;
        for (name, plugin) in plugins {
            let devices = plugin.prepare(&message(uid, &claim)).await?.into_iter();
            let devices = devices.map(|device| Device {
                requests: device.request_names,
                cdi_ids: device.cdi_device_ids,
                pool: device.pool_name,
                name: device.device_name,
                share_id: device.share_id,
            });
            claim.drivers.insert(name, Some(devices.collect()));
        }
        claim.is_current = true;
        self.store(uid, claim).await
    }

    /// Records a claim, or forgets it if no pod uses it. Nothing changes if the checkpoint cannot be written.
    async fn store(&self, uid: &str, claim: Claim) -> Result<(), String> {
        let writer = Arc::clone(&self.writer).lock_owned().await;
        let mut changed = self.claims.lock().clone();
        changed.insert(uid.to_owned(), claim);
        changed.retain(|_, claim| !claim.pods.is_empty());
        if changed == *self.claims.lock() {
            return Ok(());
        }

        let claims = Arc::clone(&self.claims);
        let checkpoint = self.checkpoint.clone();
        let written = blocking::run(move || -> io::Result<()> {
            let _writer = writer;
            durable::replace(&checkpoint, &serde_json::to_vec(&changed)?)?;
            *claims.lock() = changed;
            Ok(())
        });
        written.await.map_err(|error| format!("write the DRA checkpoint: {error}"))
    }

    /// Waits until `claims` has the changes of callers that were dropped.
    async fn await_writes(&self) {
        drop(self.writer.lock().await);
    }

    fn plugin(&self, driver: &str) -> Result<Plugin, String> {
        self.plugins.lock().get(driver).cloned().ok_or_else(|| format!("DRA driver {driver} is not registered"))
    }

    fn lock(&self, claim: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(claim).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(claim.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

fn message(uid: &str, claim: &Claim) -> api::Claim {
    api::Claim { namespace: claim.namespace.clone(), uid: uid.to_owned(), name: claim.name.clone() }
}

#[async_trait]
impl PluginHandler for Dra {
    fn kind(&self) -> &'static str {
        "DRAPlugin"
    }

    async fn take(&self, plugin: &PluginInfo) -> Result<(), String> {
        // The name becomes part of a field selector.
        if let Some(rule) = pintle_api::names::dns_subdomain(&plugin.name.to_lowercase()).first() {
            return Err(format!("{:?} is not the name of a DRA driver: {rule}", plugin.name));
        }
        self.plugins.lock().insert(plugin.name.clone(), Plugin::new(plugin)?);
        self.withdrawals.lock().remove(&plugin.name);
        Ok(())
    }

    async fn forget(&self, name: &str) {
        self.plugins.lock().remove(name);
        let selector = format!("spec.nodeName={},spec.driver={name}", self.node_name);
        let task = tokio::spawn(withdraw(self.client.clone(), selector));
        self.withdrawals.lock().insert(name.to_owned(), AbortOnDropHandle::new(task));
    }
}

/// Deletes the ResourceSlices of a driver that has not come back, so that no more pods are scheduled to its devices.
async fn withdraw(client: kube::Client, selector: String) {
    clock::sleep(limits::DRA_DRIVER_ABSENCE).await;
    let (slices, selection) = (Api::<ResourceSlice>::all(client), ListParams::default().fields(&selector));
    let mut backoff = Backoff::new(limits::PLUGIN_SCAN_INTERVAL, limits::BACKOFF_MAX);
    while let Err(error) = slices.delete_collection(&DeleteParams::default(), &selection).await {
        tracing::warn!(error = %Chain(&error), selector, "ResourceSlices of a removed driver not deleted, will retry");
        clock::sleep(backoff.next_delay()).await;
    }
}
