//! Indexes the candidate PVs of a pod's PVCs by node label, so that among ten thousand local PVs a node is checked only
//! against its own.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{NodeSelectorRequirement, PersistentVolume};

use crate::state::Map;

#[derive(Default)]
pub(super) struct Free {
    anywhere: Vec<Arc<PersistentVolume>>,
    /// By the key and value of a label without which a node cannot reach them.
    labelled: BTreeMap<String, Map<String, Vec<Arc<PersistentVolume>>>>,
}

impl Free {
    /// Adds a PV. One that is pre-bound to a PVC (`is_kept`) is considered at every node, even where it cannot be
    /// reached.
    pub fn add(&mut self, volume: Arc<PersistentVolume>, is_kept: bool) {
        let Some(demands) = demands(&volume).filter(|_| !is_kept) else { return self.anywhere.push(volume) };
        for demand in demands {
            let values = self.labelled.entry(demand.key.clone()).or_default();
            for value in demand.values.iter().flatten() {
                values.entry(value.clone()).or_default().push(Arc::clone(&volume));
            }
        }
    }

    /// All that a node with these labels can reach, and maybe more; some may come twice.
    pub fn near<'a>(&'a self, labels: &'a BTreeMap<String, String>) -> impl Iterator<Item = &'a Arc<PersistentVolume>> {
        let labelled = self.labelled.iter().filter_map(|(key, values)| values.get(labels.get(key)?));
        self.anywhere.iter().chain(labelled.flatten())
    }
}

/// One `In` of each term of the volume's node affinity, if each has one.
fn demands(volume: &PersistentVolume) -> Option<Vec<&NodeSelectorRequirement>> {
    let terms = &volume.spec.as_ref()?.node_affinity.as_ref()?.required.as_ref()?.node_selector_terms;
    terms.iter().map(|term| term.match_expressions.iter().flatten().find(|one| one.operator == "In")).collect()
}
