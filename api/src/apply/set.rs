//! Sets of field paths, stored as trees. They record ownership and the changes of a write.
//!
//! Invariants: nodes are sorted by element, elements are unique, and no node is empty.

use std::cmp::Ordering;

use super::element::Element;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Set<'a> {
    nodes: Vec<Node<'a>>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Node<'a> {
    pub element: Element<'a>,
    /// The path that ends here is in the set.
    pub member: bool,
    /// The paths below this element.
    pub inner: Set<'a>,
}

impl Node<'_> {
    fn is_nothing(&self) -> bool {
        !self.member && self.inner.is_empty()
    }
}

impl<'a> Set<'a> {
    /// Builds a set from nodes in any order, merging those with equal elements.
    pub fn of(mut nodes: Vec<Node<'a>>) -> Self {
        nodes.retain(|node| !node.is_nothing());
        if !nodes.is_sorted_by(|a, b| a.element < b.element) {
            nodes.sort_by(|a, b| a.element.cmp(&b.element));
            nodes.dedup_by(|next, kept| {
                let same = next.element == kept.element;
                if same {
                    kept.member |= next.member;
                    kept.inner = std::mem::take(&mut kept.inner).union(std::mem::take(&mut next.inner));
                }
                same
            });
        }
        Self { nodes }
    }

    pub fn nodes(&self) -> &[Node<'a>] {
        &self.nodes
    }

    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    pub fn find(&self, element: &Element<'_>) -> Option<&Node<'a>> {
        let at = self.nodes.binary_search_by(|node| node.element.cmp(element)).ok()?;
        Some(&self.nodes[at])
    }

    /// The paths that are in either set.
    pub fn union(self, other: Self) -> Self {
        if self.is_empty() || other.is_empty() {
            return if self.is_empty() { other } else { self };
        }
        let mut nodes = Vec::with_capacity(self.nodes.len().max(other.nodes.len()));
        let (mut left, mut right) = (self.nodes.into_iter().peekable(), other.nodes.into_iter().peekable());
        while let (Some(a), Some(b)) = (left.peek(), right.peek()) {
            match a.element.cmp(&b.element) {
                Ordering::Less => nodes.extend(left.next()),
                Ordering::Greater => nodes.extend(right.next()),
                Ordering::Equal => {
                    nodes.extend(left.next().zip(right.next()).map(|(a, b)| Node {
                        element: a.element,
                        member: a.member || b.member,
                        inner: a.inner.union(b.inner),
                    }));
                }
            }
        }
        nodes.extend(left);
        nodes.extend(right);
        Self { nodes }
    }

    /// Removes the paths of `other`, but not the paths below them. Returns whether any were removed.
    pub fn subtract(&mut self, other: &Set<'_>) -> bool {
        self.reduce(other, |mine, other| {
            let was = mine.member;
            mine.member &= !other.member;
            let less = mine.inner.subtract(&other.inner);
            less || was != mine.member
        })
    }

    /// Calls `change` for each pair of equal elements, then removes empty nodes.
    fn reduce(&mut self, other: &Set<'_>, mut change: impl FnMut(&mut Node<'a>, &Node<'_>) -> bool) -> bool {
        let mut changed = false;
        let mut rest = other.nodes.as_slice();
        for mine in &mut self.nodes {
            let skipped = rest.partition_point(|node| node.element < mine.element);
            rest = &rest[skipped..];
            match rest.first() {
                None => break,
                Some(theirs) if theirs.element == mine.element => changed |= change(mine, theirs),
                Some(_) => (),
            }
        }
        if changed {
            self.nodes.retain(|node| !node.is_nothing());
        }
        changed
    }

    /// The paths that are in both.
    pub fn common(&self, other: &Set<'_>) -> Self {
        let both = self.nodes.iter().filter_map(|mine| {
            let theirs = other.find(&mine.element)?;
            let (member, inner) = (mine.member && theirs.member, mine.inner.common(&theirs.inner));
            (member || !inner.is_empty()).then(|| Node { element: mine.element.clone(), member, inner })
        });
        Self { nodes: both.collect() }
    }

    /// Whether every path of `other` is in this set.
    pub fn covers(&self, other: &Set<'_>) -> bool {
        let mut rest = self.nodes.as_slice();
        other.nodes.iter().all(|theirs| {
            rest = &rest[rest.partition_point(|node| node.element < theirs.element)..];
            let mine = rest.first().filter(|node| node.element == theirs.element);
            mine.is_some_and(|mine| (mine.member || !theirs.member) && mine.inner.covers(&theirs.inner))
        })
    }

    /// Calls `visit` for every path, those that end at one level before those that go on.
    pub fn visit<'s>(&'s self, path: &mut Vec<&'s Element<'a>>, visit: &mut impl FnMut(&[&Element<'a>])) {
        for node in self.nodes.iter().filter(|node| node.member) {
            path.push(&node.element);
            visit(path);
            path.pop();
        }
        for node in self.nodes.iter().filter(|node| !node.inner.is_empty()) {
            path.push(&node.element);
            node.inner.visit(path, visit);
            path.pop();
        }
    }

    /// A copy of the set with `change` applied to each top-level node.
    pub fn map(&self, change: impl FnMut(&Node<'a>) -> Node<'a>) -> Self {
        Self { nodes: self.nodes.iter().map(change).collect() }
    }

    /// Calls `change` for each top-level node, then removes empty nodes. `change` must not alter elements.
    pub fn edit(&mut self, change: impl FnMut(&mut Node<'a>)) {
        self.nodes.iter_mut().for_each(change);
        self.nodes.retain(|node| !node.is_nothing());
    }
}
