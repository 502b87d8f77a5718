//! Replaces the pods of other revisions, within what the strategy allows. Pure.

use std::sync::Arc;

use pintle_rules::pod_view::PodView;

use super::{Fit, NodePods, View, is_terminating, share};

/// The one new and the one old pod that a node may have.
#[derive(Default)]
struct Pair<'a> {
    new: Option<&'a Arc<PodView>>,
    old: Option<&'a Arc<PodView>>,
}

impl<'a> View<'a> {
    /// The nodes to make new pods for beside the old ones, and the old pods to delete.
    pub(super) fn roll(&self) -> (Vec<String>, Vec<Arc<PodView>>) {
        let wanted = self.nodes.iter().filter(|node| node.fit == Fit::Runs).count();
        let (surge, unavailable) = share(self.input.spec, i32::try_from(wanted).unwrap_or(i32::MAX));
        let size = |count: i32| usize::try_from(count).unwrap_or(0);
        if surge == 0 { (Vec::new(), self.replace(size(unavailable))) } else { self.surge(size(surge), wanted) }
    }

    /// Nodes that have a pod or want one, with their pods; `None` if there are more than two, which are sorted out
    /// before.
    fn pairs(&self) -> impl Iterator<Item = (&NodePods<'a>, Option<Pair<'a>>)> {
        let concerned = self.nodes.iter().filter(|node| node.fit == Fit::Runs || !node.pods.is_empty());
        concerned.map(|node| (node, self.pair(node)))
    }

    fn pair(&self, node: &NodePods<'a>) -> Option<Pair<'a>> {
        let mut pair = Pair::default();
        for pod in node.pods.iter().copied().filter(|pod| !is_terminating(pod)) {
            let slot = if self.is_updated(pod) { &mut pair.new } else { &mut pair.old };
            if slot.replace(pod).is_some() {
                return None;
            }
        }
        Some(pair)
    }

    /// Returns the old pods to delete: all unavailable ones, and as many available ones as leave at most `most` nodes
    /// unavailable.
    fn replace(&self, most: usize) -> Vec<Arc<PodView>> {
        let (mut down, mut useless, mut serving) = (0, Vec::new(), Vec::new());
        for (_, pair) in self.pairs() {
            match pair {
                Some(Pair { new: Some(new), old: None }) => down += usize::from(!self.is_available(new)),
                Some(Pair { new: None, old: Some(old) }) if self.is_available(old) => serving.push(Arc::clone(old)),
                Some(Pair { new: None, old: Some(old) }) => {
                    useless.push(Arc::clone(old));
                    down += 1;
                }
                // Its pod is being replaced.
                Some(_) | None => down += 1,
            }
        }
        useless.extend(serving.into_iter().take(most.saturating_sub(down)));
        useless
    }

    /// Plans a surge: new pods on nodes whose old pod is unavailable, and on at most `most` other nodes at a time. Old
    /// pods whose successor is available are deleted.
    fn surge(&self, most: usize, wanted: usize) -> (Vec<String>, Vec<Arc<PodView>>) {
        let (mut surging, mut available) = (0, 0);
        let (mut create, mut candidates) = (Vec::new(), Vec::new());
        let (mut delete, mut leaving) = (Vec::new(), Vec::new());
        for (node, pair) in self.pairs() {
            let Some(pair) = pair else {
                surging += 1;
                continue;
            };
            let serves = pair.old.or(pair.new).is_some_and(|pod| self.is_available(pod));
            available += usize::from(serves);
            let Some(old) = pair.old else { continue };
            match (pair.new, node.fit == Fit::Runs) {
                (Some(new), _) if self.is_available(new) => delete.push(Arc::clone(old)),
                (Some(_), _) => surging += 1,
                (None, true) if serves => candidates.push(node.name.to_owned()),
                (None, true) => create.push(node.name.to_owned()),
                (None, false) if serves => leaving.push(Arc::clone(old)),
                (None, false) => delete.push(Arc::clone(old)),
            }
        }
        create.extend(candidates.into_iter().take(most.saturating_sub(surging)));
        // Nodes that are not wanted any more keep serving until others do.
        delete.extend(leaving.into_iter().take(available.saturating_sub(wanted)));
        (create, delete)
    }
}
