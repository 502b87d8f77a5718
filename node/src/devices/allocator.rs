//! Chooses free devices for containers, and checkpoints the allocations in a file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::{Mutex, MutexGuard};
use pintle_base::durable;
use pintle_proto::device_plugins::ContainerAllocateResponse;
use prost::Message;
use serde::{Deserialize, Serialize};

#[doc(hidden)]
pub use crate::compat::allocator::*;

const FILE: &str = "given.json";

/// The devices that one container requests.
#[derive(Clone, Debug)]
pub struct DeviceRequest<'a> {
    /// The pod's uid.
    pub uid: &'a str,
    pub container: &'a str,
    /// The pod's init containers that finish before this container starts. It may reuse their devices.
    pub before: BTreeSet<&'a str>,
    /// Extended resources, and how many of each.
    pub amounts: BTreeMap<String, usize>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Given {
    uid: String,
    container: String,
    resource: String,
    ids: BTreeSet<String>,
    /// The plugin's Allocate response, as base64-encoded protobuf.
    answer: String,
}

/// The devices available to a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Free {
    /// Devices of the pod's finished init containers.
    own: BTreeSet<String>,
    others: BTreeSet<String>,
}

impl Free {
    pub fn all(&self) -> impl Iterator<Item = &String> {
        self.own.iter().chain(&self.others)
    }

    pub fn count(&self) -> usize {
        self.own.len() + self.others.len()
    }

    /// Returns the devices that must be included whatever the plugin prefers: a pod should not hold more than its
    /// largest container needs.
    pub fn first(&self, wanted: usize) -> impl Iterator<Item = &String> {
        self.own.iter().take(wanted)
    }

    pub fn choose(&self, wanted: usize, preferred: &[String]) -> BTreeSet<String> {
        let preferred = preferred.iter().filter(|id| self.others.contains(*id));
        let mut chosen = BTreeSet::new();
        for id in self.own.iter().chain(preferred).chain(&self.others) {
            if chosen.len() < wanted {
                chosen.insert(id.clone());
            }
        }
        chosen
    }
}

pub struct DeviceAllocator {
    directory: PathBuf,
    kept: Kept,
}

/// The contents of the checkpoint file.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Kept {
    /// Resources that device plugins manage, even while the plugin is absent.
    resources: BTreeSet<String>,
    given: Vec<Given>,
}

impl DeviceAllocator {
    /// Loads the allocations of an earlier agent.
    pub fn open(directory: &Path) -> Self {
        let kept = match fs::read(directory.join(FILE)) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::warn!(%error, directory = %directory.display(), "device checkpoint is corrupt; allocations are lost");
                Kept::default()
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Kept::default(),
            Err(error) => {
                tracing::warn!(%error, directory = %directory.display(), "device checkpoint is unreadable; allocations are lost");
                Kept::default()
            }
        };
        Self { directory: directory.to_owned(), kept }
    }

    /// Whether a plugin has ever registered the resource.
    pub fn knows(&self, resource: &str) -> bool {
        self.kept.resources.contains(resource)
    }

    /// Records that a plugin manages `resource`.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn know(&mut self, resource: &str) -> io::Result<()> {
        match self.kept.resources.insert(resource.to_owned()) {
            true => self.write(),
            false => Ok(()),
        }
    }

    /// Returns the Allocate response and the device ids of the container's existing allocation.
    pub fn allocation(
        &self,
        wish: &DeviceRequest<'_>,
        resource: &str,
    ) -> Option<(ContainerAllocateResponse, BTreeSet<String>)> {
        let is_it =
            |given: &&Given| (&*given.uid, &*given.container, &*given.resource) == (wish.uid, wish.container, resource);
        let given = self.kept.given.iter().find(is_it)?;
        let response = STANDARD.decode(&given.answer).ok()?;
        Some((ContainerAllocateResponse::decode(&*response).ok()?, given.ids.clone()))
    }

    /// The resource and the id of each device that a container has.
    pub(super) fn assigned(&self, uid: &str, container: &str) -> Vec<(String, String)> {
        let own = self.kept.given.iter().filter(|given| given.uid == uid && given.container == container);
        own.flat_map(|given| given.ids.iter().map(move |id| (given.resource.clone(), id.clone()))).collect()
    }

    /// The uids of the pods that have devices.
    pub(super) fn pods(&self) -> BTreeSet<String> {
        self.kept.given.iter().map(|given| given.uid.clone()).collect()
    }

    /// Removes the allocations of a pod that include a device which is not `healthy`. Does not roll back after an error.
    pub(super) fn release_failed(&mut self, uid: &str, resource: &str, healthy: &BTreeSet<String>) -> io::Result<()> {
        let before = self.kept.given.len();
        self.kept.given.retain(|given| given.uid != uid || given.resource != resource || given.ids.is_subset(healthy));
        if self.kept.given.len() == before { Ok(()) } else { self.write() }
    }

    pub fn free(&self, wish: &DeviceRequest<'_>, resource: &str, healthy: &BTreeSet<String>) -> Free {
        let of_resource = || self.kept.given.iter().filter(|given| given.resource == resource);
        let is_before = |given: &&Given| given.uid == wish.uid && wish.before.contains(&*given.container);
        let of =
            |given: Vec<&Given>| -> BTreeSet<String> { given.into_iter().flat_map(|one| one.ids.clone()).collect() };
        let taken = of(of_resource().filter(|given| !is_before(given)).collect());
        let own = of(of_resource().filter(is_before).collect());
        let own: BTreeSet<String> = own.intersection(healthy).filter(|id| !taken.contains(*id)).cloned().collect();
        let others = healthy.iter().filter(|id| !taken.contains(*id) && !own.contains(*id)).cloned().collect();
        Free { own, others }
    }

    /// Records an allocation.
    ///
    /// # Errors
    /// Any I/O error; nothing is allocated then.
    pub fn record(
        &mut self,
        wish: &DeviceRequest<'_>,
        resource: &str,
        ids: BTreeSet<String>,
        response: &ContainerAllocateResponse,
    ) -> io::Result<()> {
        self.kept.given.push(Given {
            uid: wish.uid.to_owned(),
            container: wish.container.to_owned(),
            resource: resource.to_owned(),
            ids,
            answer: STANDARD.encode(response.encode_to_vec()),
        });
        self.write().inspect_err(|_| drop(self.kept.given.pop()))
    }

    /// Removes all allocations of a pod.
    ///
    /// # Errors
    /// Any I/O error; the devices stay allocated then.
    pub fn release(&mut self, uid: &str) -> io::Result<()> {
        if self.kept.given.iter().all(|given| given.uid != uid) {
            return Ok(());
        }
        let before = self.kept.given.clone();
        self.kept.given.retain(|given| given.uid != uid);
        self.write().inspect_err(|_| self.kept.given = before)
    }

    fn write(&self) -> io::Result<()> {
        fs::create_dir_all(&self.directory)?;
        durable::replace_private(&self.directory.join(FILE), &serde_json::to_vec(&self.kept)?)
    }
}

/// An allocator whose readers never wait for the disk.
pub(super) struct SharedAllocator {
    current: Mutex<DeviceAllocator>,
    writer: Mutex<()>,
}

impl SharedAllocator {
    pub(super) fn new(allocator: DeviceAllocator) -> Self {
        Self { current: Mutex::new(allocator), writer: Mutex::default() }
    }

    /// For reading only.
    pub(super) fn current(&self) -> MutexGuard<'_, DeviceAllocator> {
        self.current.lock()
    }

    /// Changes a copy, which readers see once it is on disk. Blocks.
    pub(super) fn commit(&self, change: impl FnOnce(&mut DeviceAllocator) -> io::Result<()>) -> io::Result<()> {
        let _writer = self.writer.lock();
        let mut copy = {
            let current = self.current();
            DeviceAllocator { directory: current.directory.clone(), kept: current.kept.clone() }
        };
        change(&mut copy)?;
        *self.current.lock() = copy;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[&str]) -> BTreeSet<String> {
        ids.iter().map(|id| (*id).to_owned()).collect()
    }

    fn wish<'a>(uid: &'a str, container: &'a str, before: &[&'a str]) -> DeviceRequest<'a> {
        DeviceRequest { uid, container, before: before.iter().copied().collect(), amounts: BTreeMap::new() }
    }

    #[test]
    fn a_device_has_one_user_also_for_the_next_agent() {
        let data = tempfile::tempdir().expect("directory");
        let mut allocator = DeviceAllocator::open(data.path());
        let response =
            ContainerAllocateResponse { envs: [("A".to_owned(), "1".to_owned())].into(), ..Default::default() };
        allocator.record(&wish("u1", "c", &[]), "r", ids(&["a"]), &response).expect("kept");
        let mut allocator = DeviceAllocator::open(data.path());
        assert_eq!(allocator.allocation(&wish("u1", "c", &[]), "r"), Some((response, ids(&["a"]))));
        assert_eq!(allocator.allocation(&wish("u1", "d", &[]), "r"), None);
        allocator.know("r").expect("kept");
        assert!(DeviceAllocator::open(data.path()).knows("r") && !allocator.knows("other"));
        let free = |allocator: &DeviceAllocator, resource| {
            allocator.free(&wish("u2", "c", &[]), resource, &ids(&["a", "b"])).count()
        };
        assert_eq!((free(&allocator, "r"), free(&allocator, "other")), (1, 2));
        allocator.release("u1").expect("released");
        assert_eq!(free(&DeviceAllocator::open(data.path()), "r"), 2);
    }

    #[test]
    fn readers_see_the_old_allocations_while_the_checkpoint_is_written() {
        let data = tempfile::tempdir().expect("directory");
        let shared = SharedAllocator::new(DeviceAllocator::open(data.path()));
        let written = shared.commit(|allocator| {
            allocator.know("r")?;
            assert!(shared.current.try_lock().is_some_and(|current| !current.knows("r")));
            Ok(())
        });
        written.expect("written");
        assert!(shared.current().knows("r"));
    }

    #[test]
    fn a_container_takes_over_what_those_before_it_had() {
        let data = tempfile::tempdir().expect("directory");
        let mut allocator = DeviceAllocator::open(data.path());
        let healthy = ids(&["a", "b", "c", "d"]);
        allocator
            .record(&wish("u1", "init", &[]), "r", ids(&["b"]), &ContainerAllocateResponse::default())
            .expect("kept");
        let free = allocator.free(&wish("u1", "app", &["init"]), "r", &healthy);
        assert_eq!(free.choose(1, &[]), ids(&["b"]));
        assert_eq!(free.choose(2, &["d".to_owned(), "x".to_owned()]), ids(&["b", "d"]));
        assert_eq!(allocator.free(&wish("u2", "app", &["init"]), "r", &healthy).count(), 3);
        allocator
            .record(&wish("u1", "app", &["init"]), "r", ids(&["b"]), &ContainerAllocateResponse::default())
            .expect("kept");
        assert_eq!(
            allocator.free(&wish("u1", "other", &["init"]), "r", &healthy).count(),
            3,
            "an app keeps what it has"
        );
    }
}
