//! The ownership graph of all objects by uid, and the verdict that it gives for one object. Pure.
//!
//! Invariants: the graph alone never proves that an owner is gone. An unknown owner is first looked up by name
//! ([`Verdict::Ask`]), because its kind may not have been listed yet. A state older than the known one is ignored,
//! because watch events and direct reads arrive in any order.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use pintle_client::object::resource_version;

use super::orphaned::OrphanedOwners;

pub const FOREGROUND: &str = "foregroundDeletion";
pub const ORPHAN: &str = "orphan";

/// One object, as far as ownership goes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    /// Index of its resource in the collector's table.
    pub resource: usize,
    pub namespace: String,
    pub name: String,
    pub owners: Vec<OwnerReference>,
    pub finalizers: Vec<String>,
    pub deleting: bool,
    /// The resource version this state was read at.
    pub version: u64,
}

impl Node {
    pub fn new(resource: usize, meta: &ObjectMeta) -> Self {
        Self {
            resource,
            namespace: meta.namespace.clone().unwrap_or_default(),
            name: meta.name.clone().unwrap_or_default(),
            owners: meta.owner_references.clone().unwrap_or_default(),
            finalizers: meta.finalizers.clone().unwrap_or_default(),
            deleting: meta.deletion_timestamp.is_some(),
            version: resource_version(meta),
        }
    }

    /// True if both say the same about ownership and deletion, so that what was decided on one holds for the other.
    pub fn agrees(&self, other: &Self) -> bool {
        let of = |node: &Self| (node.resource, node.deleting);
        of(self) == of(other) && self.owners == other.owners && self.finalizers == other.finalizers
    }

    /// False if this object is namespaced and `dependent` is cluster-scoped. Such a reference never deletes anything.
    fn may_own(&self, dependent: &Self) -> bool {
        self.namespace.is_empty() || !dependent.namespace.is_empty()
    }

    fn awaits(&self, finalizer: &str) -> bool {
        self.deleting && self.finalizers.iter().any(|name| name == finalizer)
    }
}

#[derive(Debug, Default)]
pub struct Graph {
    nodes: BTreeMap<String, Node>,
    /// Owner's uid to the uids of its dependents; the owner itself may be unknown.
    dependents: BTreeMap<String, BTreeSet<String>>,
    /// Uids of the owners whose deletion was observed, for as long as they have dependents.
    deleted: BTreeSet<String>,
    orphaned: OrphanedOwners,
}

/// The action to take for one object.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    Nothing,
    /// These owners must be looked up. The absent ones are then passed to [`Graph::evaluate`].
    Ask(Vec<OwnerReference>),
    /// No live owner is left.
    Delete {
        /// Its own dependents must go before it, because an owner waits for all of them.
        foreground: bool,
    },
    /// Like `Delete`, but one of its dependents is itself waiting in a foreground deletion. Clearing
    /// `blockOwnerDeletion` breaks the possible cycle.
    Unblock,
    /// Some owners are gone or wait for its deletion, but others are live. It stays, without the references to these
    /// uids.
    Release(Vec<String>),
    /// It is being deleted in the foreground: evaluate these dependents, each against all of its owners.
    JudgeDependents(Vec<String>),
    /// It is being deleted with the orphan policy: first remove the references to it from these dependents.
    OrphanDependents(Vec<String>),
    /// Its dependents are handled: remove this finalizer.
    Finish(&'static str),
}

impl Graph {
    /// Takes over the object's present state; returns the uids whose verdict may have changed.
    ///
    /// Most changes of objects have nothing to do with ownership and touch nothing.
    pub fn set(&mut self, uid: &str, node: Node) -> Vec<String> {
        if let Some(known) = self.nodes.get_mut(uid) {
            if known.version > node.version {
                return Vec::new();
            }
            if known.agrees(&node) {
                known.version = node.version;
                return Vec::new();
            }
        }
        let mut touched = self.unlink(uid);
        for owner in &node.owners {
            self.dependents.entry(owner.uid.clone()).or_default().insert(uid.to_owned());
            touched.push(owner.uid.clone());
        }
        touched.push(uid.to_owned());
        self.nodes.insert(uid.to_owned(), node);
        self.deleted.remove(uid);
        self.prune_deleted(&touched);
        touched
    }

    /// The object is gone; returns the uids whose verdict may have changed.
    pub fn remove(&mut self, uid: &str) -> Vec<String> {
        let mut touched = self.unlink(uid);
        self.nodes.remove(uid);
        self.prune_deleted(&touched);
        touched.extend(self.dependents.get(uid).into_iter().flatten().cloned());
        touched
    }

    /// Records that the API has reported the object's deletion.
    pub(super) fn record_deletion(&mut self, uid: &str) {
        if self.dependents.contains_key(uid) {
            self.deleted.insert(uid.to_owned());
        }
    }

    /// Records that the object's known dependents are orphaned, so that those which appear later are too.
    pub(super) fn record_orphaning(&mut self, uid: &str) {
        self.orphaned.insert(uid);
    }

    pub(super) fn was_deleted(&self, owner: &str) -> bool {
        self.deleted.contains(owner)
    }

    fn prune_deleted(&mut self, owners: &[String]) {
        for owner in owners {
            if !self.dependents.contains_key(owner) {
                self.deleted.remove(owner);
            }
        }
    }

    pub(super) fn contains_name(&self, resource: usize, name: &str) -> bool {
        self.nodes.values().any(|node| node.resource == resource && node.name == name)
    }

    fn unlink(&mut self, uid: &str) -> Vec<String> {
        let owners: Vec<String> = self
            .nodes
            .get(uid)
            .into_iter()
            .flat_map(|node| node.owners.iter().map(|owner| owner.uid.clone()))
            .collect();
        for owner in &owners {
            if let Some(dependents) = self.dependents.get_mut(owner) {
                dependents.remove(uid);
                if dependents.is_empty() {
                    self.dependents.remove(owner);
                }
            }
        }
        owners
    }

    pub fn get(&self, uid: &str) -> Option<&Node> {
        self.nodes.get(uid)
    }

    pub fn uids_of(&self, resource: usize) -> Vec<String> {
        self.nodes.iter().filter(|(_, node)| node.resource == resource).map(|(uid, _)| uid.clone()).collect()
    }

    /// Objects with an owner that is not known here and that `is_of_kind`.
    pub fn without_known_owner(&self, is_of_kind: impl Fn(&OwnerReference) -> bool) -> Vec<String> {
        let unknown = self.dependents.iter().filter(|(owner, _)| !self.nodes.contains_key(*owner));
        let waits = |owner: &str, uid: &str| {
            let owners = self.nodes.get(uid).into_iter().flat_map(|node| &node.owners);
            owners.filter(|reference| reference.uid == owner).any(&is_of_kind)
        };
        let dependents = unknown.flat_map(|(owner, uids)| uids.iter().filter(move |uid| waits(owner, uid)));
        dependents.cloned().collect()
    }

    /// Decides what to do with `uid`, given that the owners in `absent` are known to be gone.
    pub fn evaluate(&self, uid: &str, absent: &BTreeSet<String>) -> Verdict {
        let Some(node) = self.nodes.get(uid) else { return Verdict::Nothing };
        if node.awaits(FOREGROUND) {
            return self.foreground(uid, node);
        }
        if node.awaits(ORPHAN) {
            let dependents: Vec<String> = self.dependents_of(uid).map(|(uid, _)| uid.to_owned()).collect();
            return if dependents.is_empty() { Verdict::Finish(ORPHAN) } else { Verdict::OrphanDependents(dependents) };
        }
        if node.deleting || node.owners.is_empty() {
            return Verdict::Nothing;
        }

        let owners = node.owners.iter().map(|owner| &owner.uid);
        let orphaned_by: Vec<String> = owners.filter(|owner| self.orphaned.contains(owner)).cloned().collect();
        if !orphaned_by.is_empty() {
            return Verdict::Release(orphaned_by);
        }
        self.by_owners(uid, node, absent)
    }

    fn foreground(&self, uid: &str, owner: &Node) -> Verdict {
        let dependents: Vec<(&str, &Node)> = self.dependents_of(uid).filter(|(_, node)| owner.may_own(node)).collect();
        let blocks = |node: &Node| node.owners.iter().any(|o| o.uid == uid && o.block_owner_deletion == Some(true));
        if !dependents.iter().any(|(_, node)| blocks(node)) {
            return Verdict::Finish(FOREGROUND);
        }
        let alive = dependents.iter().filter(|(_, node)| !node.deleting).map(|(uid, _)| (*uid).to_owned());
        match alive.collect::<Vec<_>>() {
            // They are terminating, and their deletion requeues this object.
            list if list.is_empty() => Verdict::Nothing,
            list => Verdict::JudgeDependents(list),
        }
    }

    fn by_owners(&self, uid: &str, node: &Node, absent: &BTreeSet<String>) -> Verdict {
        let known = |owner: &&OwnerReference| {
            self.nodes.get(&owner.uid).is_some_and(|found| found.name == owner.name && found.may_own(node))
        };
        let (there, others): (Vec<_>, Vec<_>) = node.owners.iter().partition(known);
        let (gone, unknown): (Vec<_>, Vec<_>) = others.into_iter().partition(|owner| absent.contains(&owner.uid));
        if !unknown.is_empty() {
            return Verdict::Ask(unknown.into_iter().cloned().collect());
        }
        // An owner that waits for this object to go does not keep it.
        let waits = |owner: &&OwnerReference| self.nodes.get(&owner.uid).is_some_and(|n| n.awaits(FOREGROUND));
        let (waiting, solid): (Vec<_>, Vec<_>) = there.into_iter().partition(waits);
        let left = || gone.iter().chain(&waiting).map(|owner| owner.uid.clone()).collect::<Vec<_>>();
        match (solid.is_empty(), left()) {
            (false, left) if left.is_empty() => Verdict::Nothing,
            (false, left) => Verdict::Release(left),
            (true, _) => {
                let foreground = !waiting.is_empty() && self.dependents_of(uid).next().is_some();
                let blocks = node.owners.iter().any(|owner| owner.block_owner_deletion == Some(true));
                let circle = foreground && blocks && self.dependents_of(uid).any(|(_, node)| node.awaits(FOREGROUND));
                if circle { Verdict::Unblock } else { Verdict::Delete { foreground } }
            }
        }
    }

    /// The references from and to `uid` whose owner is in another namespace than the dependent, each with the uid of
    /// the dependent.
    pub(super) fn cross_namespace_references(&self, uid: &str) -> Vec<(String, OwnerReference)> {
        let mut found = Vec::new();
        let itself = self.nodes.get(uid).map(|node| (uid, node));
        for (dependent, node) in itself.into_iter().chain(self.dependents_of(uid)) {
            for reference in node.owners.iter().filter(|reference| dependent == uid || reference.uid == uid) {
                let owner = self.nodes.get(&reference.uid);
                if owner.is_some_and(|owner| !owner.namespace.is_empty() && owner.namespace != node.namespace) {
                    found.push((dependent.to_owned(), reference.clone()));
                }
            }
        }
        found
    }

    /// The dependents of `uid` that are not terminating.
    pub(super) fn live_dependents(&self, uid: &str) -> Vec<String> {
        self.dependents_of(uid).filter(|(_, node)| !node.deleting).map(|(uid, _)| uid.to_owned()).collect()
    }

    fn dependents_of(&self, uid: &str) -> impl Iterator<Item = (&str, &Node)> {
        let list = self.dependents.get(uid).into_iter().flatten();
        list.filter_map(|uid| self.nodes.get(uid).map(|node| (uid.as_str(), node)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(uid: &str, blocks: bool) -> OwnerReference {
        OwnerReference {
            api_version: "v1".into(),
            kind: "K".into(),
            name: uid.into(),
            uid: uid.into(),
            controller: None,
            block_owner_deletion: Some(blocks),
        }
    }

    fn node(name: &str, owners: &[&str], finalizer: Option<&str>) -> Node {
        Node {
            name: name.into(),
            owners: owners.iter().map(|uid| owner(uid, true)).collect(),
            finalizers: finalizer.into_iter().map(str::to_owned).collect(),
            deleting: finalizer.is_some(),
            ..Node::default()
        }
    }

    fn graph(nodes: &[(&str, &[&str], Option<&str>)]) -> Graph {
        let mut graph = Graph::default();
        for (uid, owners, finalizer) in nodes {
            graph.set(uid, node(uid, owners, *finalizer));
        }
        graph
    }

    const DELETE: Verdict = Verdict::Delete { foreground: false };

    #[track_caller]
    fn check(graph: &Graph, uid: &str, absent: &[&str], want: Verdict) {
        assert_eq!(graph.evaluate(uid, &absent.iter().map(|uid| (*uid).to_owned()).collect()), want);
    }

    #[test]
    fn object_is_deleted_after_all_owners_are_confirmed_absent() {
        let graph = graph(&[("pod", &["rs"], None)]);
        check(&graph, "pod", &[], Verdict::Ask(vec![owner("rs", true)]));
        check(&graph, "pod", &["rs"], DELETE);
    }

    #[test]
    fn dependents_of_unseen_owner_are_found_by_owner_kind() {
        let graph = graph(&[("rs", &[], None), ("living", &["rs"], None), ("left", &["gone"], None)]);
        assert_eq!(graph.without_known_owner(|reference| reference.kind == owner("gone", true).kind), ["left"]);
        assert!(graph.without_known_owner(|reference| reference.kind == "Other").is_empty());
    }

    #[test]
    fn live_owner_keeps_dependent_and_dangling_reference_is_removed() {
        let graph = graph(&[("rs", &[], None), ("pod", &["rs", "old"], None)]);
        check(&graph, "pod", &["old"], Verdict::Release(vec!["old".into()]));
    }

    #[test]
    fn foreground_deletion_waits_for_blocking_dependents() {
        let mut graph = graph(&[("rs", &[], Some(FOREGROUND)), ("pod", &["rs"], None)]);
        check(&graph, "rs", &[], Verdict::JudgeDependents(vec!["pod".into()]));
        check(&graph, "pod", &[], DELETE);
        let touched = graph.remove("pod");
        assert_eq!(touched, ["rs"]);
        check(&graph, "rs", &[], Verdict::Finish(FOREGROUND));
    }

    #[test]
    fn foreground_deletion_cascades() {
        let graph = graph(&[("d", &[], Some(FOREGROUND)), ("rs", &["d"], None), ("pod", &["rs"], None)]);
        check(&graph, "rs", &[], Verdict::Delete { foreground: true });
        check(&graph, "pod", &[], Verdict::Nothing);
    }

    #[test]
    fn dependent_with_another_owner_survives_foreground_deletion() {
        let graph = graph(&[("rs", &[], Some(FOREGROUND)), ("other", &[], None), ("pod", &["rs", "other"], None)]);
        check(&graph, "rs", &[], Verdict::JudgeDependents(vec!["pod".into()]));
        check(&graph, "pod", &[], Verdict::Release(vec!["rs".into()]));
    }

    #[test]
    fn ownership_cycle_does_not_block_foreground_deletion() {
        let graph = graph(&[("a", &["b"], Some(FOREGROUND)), ("b", &["a"], None)]);
        check(&graph, "b", &[], Verdict::Unblock);
    }

    #[test]
    fn unrelated_and_stale_updates_enqueue_nothing() {
        let at = |version: u64, owners: &[&str]| Node { version, ..node("pod", owners, None) };
        let mut graph = graph(&[("rs", &[], None)]);
        assert_eq!(graph.set("pod", at(5, &["rs"])), ["rs", "pod"]);
        assert!(graph.set("pod", at(6, &["rs"])).is_empty());
        assert!(graph.set("pod", at(4, &[])).is_empty());
        assert_eq!(graph.get("pod").map(|node| (node.version, node.owners.len())), Some((6, 1)));
        assert_eq!(graph.set("pod", at(7, &[])), ["rs", "pod"]);
    }

    #[test]
    fn orphan_deletion_releases_dependents_first() {
        let mut graph = graph(&[("rs", &[], Some(ORPHAN)), ("pod", &["rs"], None)]);
        check(&graph, "rs", &[], Verdict::OrphanDependents(vec!["pod".into()]));
        graph.set("pod", node("pod", &[], None));
        check(&graph, "rs", &[], Verdict::Finish(ORPHAN));
    }

    #[test]
    fn owner_deletion_requeues_its_dependents() {
        let mut graph = graph(&[("rs", &[], None), ("a", &["rs"], None), ("b", &["rs"], None)]);
        assert_eq!(graph.remove("rs"), ["a", "b"]);
    }

    #[test]
    fn mutual_owners_do_not_deadlock() {
        let graph = graph(&[("a", &["b"], None), ("b", &["a"], None)]);
        check(&graph, "a", &[], Verdict::Nothing);
    }

    #[test]
    fn deletion_is_remembered_while_the_owner_has_dependents() {
        let mut graph = graph(&[("pod", &["rs"], None)]);
        graph.record_deletion("rs");
        graph.record_deletion("childless");
        graph.set("pod", node("pod", &["rs", "other"], None));
        assert!(graph.was_deleted("rs"));

        graph.remove("pod");
        assert!(graph.deleted.is_empty());
    }

    #[test]
    fn cross_namespace_reference_is_found_from_either_end() {
        let mut graph = graph(&[("global", &[], None)]);
        graph.set("rs", Node { namespace: "a".into(), ..node("rs", &["global"], None) });
        graph.set("valid", Node { namespace: "a".into(), ..node("valid", &["rs"], None) });
        graph.set("foreign", Node { namespace: "b".into(), ..node("foreign", &["rs", "global"], None) });

        let invalid = [("foreign".to_owned(), owner("rs", true))];
        assert_eq!(graph.cross_namespace_references("foreign"), invalid);
        assert_eq!(graph.cross_namespace_references("rs"), invalid);
        assert!(graph.cross_namespace_references("valid").is_empty());
        assert!(graph.cross_namespace_references("global").is_empty());
    }
}
