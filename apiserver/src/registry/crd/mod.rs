//! The served CustomResourceDefinitions (CRDs), compiled from the watch cache.
//!
//! The set is rebuilt on the first access after a CRD changes, so it is never older than the cache. An unchanged CRD is
//! not recompiled. If the served kinds do not change, neither does their `Arc`, which tells discovery that its
//! documents are still valid.

pub(crate) mod documents;

use std::collections::HashMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use pintle_api::kinds::{Kind, Kinds};
use pintle_api::meta::Meta;
use pintle_api::tree;
use pintle_base::error::Chain;
use pintle_crd::{Definition, conditions};
use serde_json::Value;

use crate::storage::lister::GroupResource;
use crate::storage::watch_cache::{Cache, Object};

pub(crate) const CRDS: GroupResource = GroupResource("apiextensions.k8s.io", "customresourcedefinitions");

/// The finalizer that holds a deleted CRD until its custom resources are gone.
pub(crate) const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

pub(crate) fn is_crd(kind: &Kind) -> bool {
    kind.is("apiextensions.k8s.io", "CustomResourceDefinition")
}

/// The served CRDs and kinds at one version of the cache.
#[derive(Default)]
pub(crate) struct ServedCrds {
    /// The cache version of the CRDs that this was built from.
    version: u64,
    pub kinds: Arc<Kinds>,
    known: HashMap<Box<str>, Compiled>,
}

/// A compiled CRD.
#[derive(Clone)]
struct Compiled {
    revision: i64,
    /// A fingerprint of all inputs of the compilation.
    marks: Arc<str>,
    /// `None`: it cannot be served.
    definition: Option<Arc<Definition>>,
}

#[derive(Default)]
pub(crate) struct CrdCache {
    current: ArcSwap<ServedCrds>,
    making: Mutex<()>,
}

impl ServedCrds {
    /// Returns the CRD of `kind`.
    pub fn definition(&self, kind: &Kind) -> Option<&Arc<Definition>> {
        kind.rules()?;
        self.by_name(&format!("{}.{}", kind.resource(), kind.group()))
    }

    pub fn by_name(&self, name: &str) -> Option<&Arc<Definition>> {
        self.known.get(name)?.definition.as_ref()
    }

    pub fn definitions(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.known.values().filter_map(|known| known.definition.as_ref())
    }
}

impl CrdCache {
    /// Returns the served CRDs for the current state of the cache.
    pub fn served(&self, cache: &Cache) -> Arc<ServedCrds> {
        let Some(kind) = CRDS.kind() else { return self.current.load_full() };
        let is_current = |served: &ServedCrds| served.version == cache.version(kind);
        let current = self.current.load();
        if is_current(&current) {
            return Arc::clone(&current);
        }
        let _making = self.making.lock();
        let current = self.current.load_full();
        if is_current(&current) {
            return current;
        }
        // Read the version before the objects, so that a change in between triggers another rebuild.
        let version = cache.version(kind);
        let served = Arc::new(current.next(version, &cache.list(kind, "")));
        self.current.store(Arc::clone(&served));
        served
    }
}

impl ServedCrds {
    fn next(&self, version: u64, objects: &[Arc<Object>]) -> Self {
        let known: HashMap<Box<str>, Compiled> =
            objects.iter().map(|object| (object.name().into(), self.know(object))).collect();
        let same = known.len() == self.known.len()
            && known.iter().all(|(name, new)| self.known.get(name).is_some_and(|old| old.marks == new.marks));
        let kinds = match same {
            true => Arc::clone(&self.kinds),
            false => {
                let definitions = known.values().filter_map(|known| known.definition.as_ref());
                let established = definitions.filter(|definition| definition.established);
                Arc::new(Kinds::with(established.flat_map(|definition| definition.kinds())))
            }
        };
        Self { version, kinds, known }
    }

    fn know(&self, object: &Object) -> Compiled {
        let old = self.known.get(object.name());
        if let Some(old) = old.filter(|old| old.revision == object.revision) {
            return old.clone();
        }
        let tree = object.tree();
        let marks = marks(&tree);
        if let Some(old) = old.filter(|old| *old.marks == *marks) {
            return Compiled { revision: object.revision, ..old.clone() };
        }
        let definition = match Definition::parse(&tree) {
            Ok(definition) => Some(Arc::new(definition)),
            Err(error) => {
                tracing::warn!(name = object.name(), error = %Chain(&error), "stored CRD cannot be served");
                None
            }
        };
        Compiled { revision: object.revision, marks: marks.into(), definition }
    }
}

fn marks(definition: &Value) -> String {
    let meta = Meta::of(definition);
    let established = conditions::is_true(definition, "Established");
    let names = tree::at(definition, "/status/acceptedNames").map(Value::to_string).unwrap_or_default();
    format!("{} {} {established} {} {names}", meta.uid(), meta.generation(), meta.is_deleting())
}
