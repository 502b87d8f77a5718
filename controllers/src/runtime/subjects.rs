//! What a controller's keys stand for: the objects that its failures are reported on, and the quarantined objects that
//! it must wait for.
//!
//! Invariant: a key is not reconciled while its own object does not decode, or while an object that it owns is
//! quarantined. The controller would take either for absent, and delete or duplicate something.

use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::RwLock;
use pintle_client::object::reference;
use pintle_client::reflector::{Quarantined, Reflected};
use pintle_client::{Key, SharedReflector};

#[derive(Default)]
pub(crate) struct Subjects {
    kinds: RwLock<Vec<Kind>>,
    dependencies: RwLock<Vec<Box<dyn Fn(&Key, &Quarantined) -> bool + Send + Sync>>>,
}

struct Kind {
    name: String,
    find: Box<dyn Fn(&Key) -> Option<ObjectReference> + Send + Sync>,
}

impl Subjects {
    /// Declares that the keys are those of `reflector`. [`Intake::every`](super::Intake::every) does so itself.
    pub fn keyed_by<K: Reflected>(&self, reflector: SharedReflector<K>) -> &Self {
        let find = Box::new(move |key: &Key| reflector.get(key).map(|object| reference(&*object)));
        self.kinds.write().push(Kind { name: K::kind(&()).into_owned(), find });
        self
    }

    /// Makes a key wait also for the quarantined objects for which `depends` is true.
    pub fn waits_for(&self, depends: impl Fn(&Key, &Quarantined) -> bool + Send + Sync + 'static) {
        self.dependencies.write().push(Box::new(depends));
    }

    pub(super) fn reference(&self, key: &Key) -> ObjectReference {
        let kinds = self.kinds.read();
        kinds.iter().find_map(|kind| (kind.find)(key)).unwrap_or_else(|| ObjectReference {
            kind: kinds.first().map(|kind| kind.name.clone()),
            namespace: Some(key.namespace.clone()),
            name: Some(key.name.clone()),
            ..ObjectReference::default()
        })
    }

    pub(super) fn must_wait(&self, key: &Key, quarantined: &Quarantined) -> bool {
        let is_or_owns = |kind: &Kind| {
            let is_itself = quarantined.kind == kind.name && quarantined.key == *key;
            (is_itself && !quarantined.is_decoded) || is_owner(&kind.name, key, quarantined)
        };
        self.kinds.read().iter().any(is_or_owns)
            || self.dependencies.read().iter().any(|depends| depends(key, quarantined))
    }
}

fn is_owner(kind: &str, key: &Key, quarantined: &Quarantined) -> bool {
    // Only its name is known. A workload names its pods after itself.
    if quarantined.uid.is_empty() && quarantined.kind == "Pod" {
        return matches!(kind, "DaemonSet" | "Job" | "ReplicaSet" | "ReplicationController")
            && quarantined.key.namespace == key.namespace
            && quarantined.key.name.starts_with(&format!("{}-", key.name));
    }

    let mut owners = quarantined.object["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    quarantined.key.namespace == key.namespace && owners.any(|owner| owner["kind"] == kind && owner["name"] == key.name)
}
