//! Checks that a ReplicaSet never had more pods than it requested, as happens if two controllers both believe that they
//! lead.
//!
//! ReplicaSets and pods come from two watches, and either may be ahead. So the check runs at the end, in revision
//! order.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Pods {
    sets: BTreeMap<String, Set>,
}

#[derive(Default)]
struct Set {
    /// The desired replica count, by the revision from which it holds.
    asked: BTreeMap<i64, usize>,
    /// Whether a pod lives from a revision on.
    changes: BTreeMap<(i64, String), bool>,
}

impl Pods {
    pub fn asked(&mut self, set: &str, revision: i64, replicas: usize) {
        self.sets.entry(set.to_owned()).or_default().asked.insert(revision, replicas);
    }

    pub fn changed(&mut self, pod: &str, set: &str, revision: i64, lives: bool) {
        self.sets.entry(set.to_owned()).or_default().changes.insert((revision, pod.to_owned()), lives);
    }

    /// The revisions at which a surplus pod was created, each with a description.
    pub fn too_many(&self) -> Vec<(i64, String)> {
        self.sets.iter().flat_map(|(name, set)| set.too_many(name)).collect()
    }
}

impl Set {
    fn too_many(&self, name: &str) -> Vec<(i64, String)> {
        let (mut living, mut found) = (BTreeSet::new(), Vec::new());
        for ((revision, pod), lives) in &self.changes {
            if !lives {
                living.remove(pod);
            } else if living.insert(pod) {
                // A controller may still act on the previous replica count.
                let most = self.asked.range(..revision).rev().take(2).map(|(_, replicas)| *replicas).max().unwrap_or(0);
                if living.len() > most {
                    let count = living.len();
                    found.push((
                        *revision,
                        format!("{pod} is pod {count} of ReplicaSet {name}, which asked for {most}"),
                    ));
                }
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_more_than_asked_for_is_found() {
        let mut pods = Pods::default();
        pods.asked("a", 1, 2);
        for (pod, revision, lives) in [("x", 2, true), ("y", 3, true), ("x", 4, false), ("z", 5, true), ("z", 6, true)]
        {
            pods.changed(pod, "a", revision, lives);
        }
        // Fewer from now on; a controller that did not see it yet is no fault.
        pods.asked("a", 7, 1);
        pods.changed("y", "a", 8, false);
        pods.changed("v", "a", 9, true);
        assert_eq!(pods.too_many(), []);
        pods.changed("w", "a", 10, true);
        assert_eq!(pods.too_many(), [(10, "w is pod 3 of ReplicaSet a, which asked for 2".to_owned())]);
    }
}
