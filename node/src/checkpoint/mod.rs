//! Saves the agent's caches on disk, so that it can start while no server is reachable (I10, docs/internals/adr/0006).
//!
//! Flow: reflectors, references and tokens → [`Checkpoint::track`] and [`Checkpoint::track_references`] (debounced) →
//! files of a [`CheckpointDir`] → [`Checkpoint::restore`] at the next start → reflectors, seeded but unconfirmed.
//!
//! Invariants: only state that a server has confirmed is written; nothing is stopped or removed on the basis of a
//! checkpoint alone; Secrets and tokens are written only to a tmpfs, never to disk.

mod directory;
pub(crate) mod history;
mod nodes;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, NetworkPolicy};
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_base::task::Group;
use pintle_client::SharedReflector;
use pintle_client::reflector::Reflected;

use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use crate::limits;
use crate::options::NodeOptions;
use crate::pods::Context;
use crate::pods::references::Saved;
use crate::pods::tokens::SavedToken;
use crate::run_dir::is_memory;
use directory::CheckpointDir;

/// Below the data directory.
const DIRECTORY: &str = "checkpoint";

/// Names of the files.
pub mod kind {
    pub const PODS: &str = "pods";
    pub const SERVICES: &str = "services";
    pub const SLICES: &str = "endpointslices";
    pub const NODES: &str = "nodes";
    pub const POLICIES: &str = "networkpolicies";
    pub const INGRESSES: &str = "ingresses";
    pub const INGRESS_CLASSES: &str = "ingressclasses";
    pub const CONFIG_MAPS: &str = "configmaps";
    pub const SECRETS: &str = "secrets";
}

/// The saved form of Secrets and service account tokens.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Secrets {
    pub secrets: Vec<Saved>,
    pub tokens: Vec<SavedToken>,
}

impl Secrets {
    fn is_empty(&self) -> bool {
        self.secrets.is_empty() && self.tokens.is_empty()
    }
}

/// The state that an earlier agent saved. None of it is confirmed by a server.
#[derive(Debug, Default)]
pub struct Restored {
    pub pods: Option<Vec<Pod>>,
    pub services: Option<Vec<Service>>,
    pub slices: Option<Vec<EndpointSlice>>,
    pub nodes: Option<Vec<Node>>,
    pub policies: Option<Vec<NetworkPolicy>>,
    pub ingresses: Option<Vec<Ingress>>,
    pub ingress_classes: Option<Vec<IngressClass>>,
    pub config_maps: Vec<Saved>,
    pub secrets: Secrets,
}

/// The checkpoint of one agent. An unusable part is skipped with a warning, because the agent works without it.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    files: Option<CheckpointDir>,
    /// On a tmpfs, so it does not survive a reboot.
    secrets: Option<CheckpointDir>,
}

impl Checkpoint {
    pub fn open(options: &NodeOptions) -> Self {
        if !options.checkpoint {
            return Self { files: None, secrets: None };
        }
        let files = usable(CheckpointDir::open(&options.data_dir.join(DIRECTORY)), "the agent's state");
        let in_memory = |dir: &PathBuf| {
            let directory = CheckpointDir::open(dir)?;
            let refused = || io::Error::other(format!("{} is not on a file system in memory", dir.display()));
            if is_memory(dir) { Ok(directory) } else { Err(refused()) }
        };
        let secrets = options.run_dir.as_ref().and_then(|dir| usable(in_memory(dir), "secrets of running pods"));
        Self { files, secrets }
    }

    /// Reads all files. Blocks, so it is only for startup.
    pub fn restore(&self) -> Restored {
        let Some(files) = &self.files else { return Restored::default() };
        let mut restored = Restored {
            pods: files.read(kind::PODS),
            services: files.read(kind::SERVICES),
            slices: files.read(kind::SLICES),
            nodes: files.read(kind::NODES),
            policies: files.read(kind::POLICIES),
            ingresses: files.read(kind::INGRESSES),
            ingress_classes: files.read(kind::INGRESS_CLASSES),
            config_maps: files.read(kind::CONFIG_MAPS).unwrap_or_default(),
            secrets: Secrets::default(),
        };
        // Without checkpointed pods, the secrets may be from a node of another cluster that used the same data
        // directory.
        if let Some(secrets) = self.secrets.as_ref().filter(|_| restored.pods.is_some()) {
            restored.secrets = secrets.read(kind::SECRETS).unwrap_or_default();
        }
        restored
    }

    /// Keeps the file of one kind in sync with the `wanted` objects of `reflector`, from its first confirmed list on.
    pub fn track<K: Reflected + Serialize>(
        &self,
        kind: &'static str,
        reflector: &SharedReflector<K>,
        wanted: impl Fn(&K) -> bool + Send + Sync + 'static,
        group: &Group,
    ) {
        let list = move |cache: &SharedReflector<K>| cache.list().into_iter().filter(|object| wanted(object)).collect();
        self.track_list(kind, reflector, list, group);
    }

    /// As [`Self::track`], for the Node `own` and the addresses of the others.
    pub(crate) fn track_nodes(&self, reflector: &SharedReflector<Node>, own: String, group: &Group) {
        let list = move |cache: &SharedReflector<Node>| nodes::to_save(cache.list(), &own);
        self.track_list(kind::NODES, reflector, list, group);
    }

    /// As [`Self::track`], for the objects that `list` derives from the cache.
    pub(crate) fn track_list<K: Reflected + Serialize>(
        &self,
        kind: &'static str,
        reflector: &SharedReflector<K>,
        list: impl Fn(&SharedReflector<K>) -> Vec<Arc<K>> + Send + Sync + 'static,
        group: &Group,
    ) {
        let Some(directory) = self.files.clone() else { return };
        let (reflector, stop) = (reflector.clone(), group.token());
        group.spawn("checkpoint", async move {
            let mut changes = reflector.changes();
            let confirmed = stop.run_until_cancelled(reflector.ready()).await;
            let mut pace = Pace::new(kind);
            while confirmed.is_some() {
                // Read the flag first, so that the final write includes every change made before the stop.
                let last = stop.is_cancelled();
                let objects = list(&reflector);
                let directory = directory.clone();
                let written = write(move || directory.write(kind, &objects)).await;
                if last {
                    return;
                }
                pace.track(written, changes.changed(), &stop).await;
            }
        });
    }

    /// Saves the objects that running pods reference: ConfigMaps on disk, Secrets and tokens on the tmpfs.
    pub fn track_references(&self, context: Arc<Context>, pods: SharedReflector<Pod>, group: &Group) {
        let (files, secrets, stop) = (self.files.clone(), self.secrets.clone(), group.token());
        group.spawn("checkpoint", async move {
            let mut changes = pods.changes();
            let confirmed = stop.run_until_cancelled(pods.ready()).await;
            let mut pace = Pace::new(kind::SECRETS);
            while confirmed.is_some() {
                let last = stop.is_cancelled();
                let (config_maps, held) = gather(&context, &pods.list());
                let (files, secrets) = (files.clone(), secrets.clone());
                let written = write(move || {
                    let public = files.map_or(Ok(0), |directory| directory.write(kind::CONFIG_MAPS, &config_maps));
                    let private = secrets.map_or(Ok(0), |directory| match held.is_empty() {
                        true => directory.remove(kind::SECRETS).map(|()| 0),
                        false => directory.write(kind::SECRETS, &held),
                    });
                    Ok(public? + private?)
                });
                let written = written.await;
                if last {
                    return;
                }
                let changed = async {
                    tokio::select! {
                        () = changes.changed() => (),
                        () = context.references.changed() => (),
                        () = context.tokens.changed() => (),
                    }
                };
                pace.track(written, changed, &stop).await;
            }
        });
    }
}

fn gather(context: &Context, pods: &[Arc<Pod>]) -> (Vec<Saved>, Secrets) {
    let (config_maps, secrets) = context.references.saved(pods);
    (config_maps, Secrets { secrets, tokens: context.tokens.saved(pods) })
}

fn usable(opened: io::Result<CheckpointDir>, what: &str) -> Option<CheckpointDir> {
    opened
        .inspect_err(|error| tracing::warn!(%error, what, "not checkpointed; a restart without a server will lack it"))
        .ok()
}

async fn write(work: impl FnOnce() -> io::Result<u64> + Send + 'static) -> io::Result<u64> {
    tokio::task::spawn_blocking(work).await.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Limits how often a file is written.
struct Pace {
    kind: &'static str,
    backoff: Backoff,
}

impl Pace {
    fn new(kind: &'static str) -> Self {
        Self { kind, backoff: Backoff::new(limits::CHECKPOINT_PAUSE, limits::CHECKPOINT_RETRY_MAX) }
    }

    /// Waits until the next write is due, or the agent stops.
    async fn track(&mut self, written: io::Result<u64>, changed: impl Future<Output = ()>, stop: &CancellationToken) {
        let pause = match written {
            Ok(bytes) => {
                self.backoff.reset();
                stop.run_until_cancelled(changed).await;
                limits::CHECKPOINT_PAUSE.max(Duration::from_secs(bytes / limits::CHECKPOINT_RATE))
            }
            Err(error) => {
                tracing::warn!(kind = self.kind, error = %Chain(&error), "checkpoint not written, will retry");
                self.backoff.next_delay()
            }
        };
        stop.run_until_cancelled(clock::sleep(pause)).await;
    }
}

#[cfg(test)]
impl Checkpoint {
    pub fn keeps_secrets(&self) -> bool {
        self.secrets.is_some()
    }

    /// Writes what an earlier agent would have left.
    pub fn leave(&self, left: &Restored) {
        let Some(files) = &self.files else { return };
        let write = || {
            files.write(kind::PODS, &left.pods)?;
            files.write(kind::SERVICES, &left.services)?;
            files.write(kind::SLICES, &left.slices)?;
            files.write(kind::NODES, &left.nodes)?;
            files.write(kind::POLICIES, &left.policies)?;
            files.write(kind::INGRESSES, &left.ingresses)?;
            files.write(kind::INGRESS_CLASSES, &left.ingress_classes)?;
            files.write(kind::CONFIG_MAPS, &left.config_maps)?;
            self.secrets.as_ref().map_or(Ok(0), |secrets| secrets.write(kind::SECRETS, &left.secrets))
        };
        write().expect("written");
    }
}

#[cfg(test)]
mod tests;
