//! The shape of one tree, built from left to right: which items share a page, and the number of each page.
//!
//! Both passes use it, one with the lengths of keys and one with the keys themselves, so their shapes cannot differ. A
//! page gets its number and goes to [`Pages`] when it is full: children come before parents, and each level has one
//! open page.

use std::io;

use super::format::{ELEMENT, HEADER, PAGE};

/// Maximum pages of a leaf, unless its first item needs more. Longer leaves waste less space, but finding an item
/// touches more pages, and changing one rewrites them all.
const LEAF_PAGES: u64 = 16;
/// A leaf is closed once less than one part in this many of its pages would stay empty, or once it has [`LEAF_PAGES`].
const LEAF_EMPTY: usize = 16;

/// Fewest children of a branch, however long their keys: each level has at most half as many pages as the one below.
const CHILDREN_MIN: usize = 2;

/// A key, or in the first pass its length.
pub(super) trait Key {
    fn length(&self) -> usize;
}

/// The length of a key.
pub(super) struct Length(pub usize);

impl Key for Length {
    fn length(&self) -> usize {
        self.0
    }
}

impl Key for Vec<u8> {
    fn length(&self) -> usize {
        self.len()
    }
}

pub(super) struct Child<K> {
    pub key: K,
    pub page: u64,
}

/// Receives full pages and numbers them.
pub(super) trait Pages<K> {
    /// Completes a leaf of `span` pages with the items added since the one before, and returns its page number.
    fn leaf(&mut self, span: u64) -> io::Result<u64>;
    fn branch(&mut self, span: u64, children: &[Child<K>]) -> io::Result<u64>;
}

pub(super) struct Tree<K> {
    /// First key of the open leaf; `None` if it is empty.
    first: Option<K>,
    leaf_bytes: usize,
    levels: Vec<Level<K>>,
}

struct Level<K> {
    children: Vec<Child<K>>,
    bytes: usize,
}

impl<K: Key> Tree<K> {
    pub fn new() -> Self {
        Self { first: None, leaf_bytes: HEADER, levels: Vec::new() }
    }

    /// Adds an item. If it does not fit into the open leaf, that one is closed first.
    pub fn add(
        &mut self,
        key_length: usize,
        value_length: usize,
        key: impl FnOnce() -> K,
        pages: &mut impl Pages<K>,
    ) -> io::Result<()> {
        let bytes = ELEMENT + key_length + value_length;
        if self.first.is_some() && self.is_full(bytes) {
            self.close_leaf(pages)?;
        }
        self.first.get_or_insert_with(key);
        self.leaf_bytes += bytes;
        Ok(())
    }

    /// Whether the open leaf ends before an item of `next` bytes. Without this rule, items of about one page each would
    /// leave half of the file empty.
    fn is_full(&self, next: usize) -> bool {
        let capacity = usize::try_from(span(self.leaf_bytes)).unwrap_or(usize::MAX).saturating_mul(PAGE);
        let (empty, after) = (capacity.saturating_sub(self.leaf_bytes), self.leaf_bytes.saturating_add(next));
        after > capacity && (empty <= capacity / LEAF_EMPTY || span(after) > LEAF_PAGES)
    }

    /// Completes the tree and returns its root page; `None` if there were no items.
    pub fn finish(mut self, pages: &mut impl Pages<K>) -> io::Result<Option<u64>> {
        self.close_leaf(pages)?;
        let mut at = 0;
        while let Some(level) = self.levels.get(at) {
            if let ([only], true) = (&level.children[..], at + 1 == self.levels.len()) {
                return Ok(Some(only.page));
            }
            if let Some(parent) = self.close(at, pages)? {
                self.push(at + 1, parent, pages)?;
            }
            at += 1;
        }
        Ok(None)
    }

    fn close_leaf(&mut self, pages: &mut impl Pages<K>) -> io::Result<()> {
        let Some(key) = self.first.take() else { return Ok(()) };
        let page = pages.leaf(span(self.leaf_bytes))?;
        self.leaf_bytes = HEADER;
        self.push(0, Child { key, page }, pages)
    }

    fn push(&mut self, mut at: usize, mut child: Child<K>, pages: &mut impl Pages<K>) -> io::Result<()> {
        loop {
            if self.levels.len() == at {
                self.levels.push(Level { children: Vec::new(), bytes: HEADER });
            }
            let bytes = ELEMENT + child.key.length();
            let open = &self.levels[at];
            let full = open.children.len() >= CHILDREN_MIN && open.bytes + bytes > PAGE;
            let parent = if full { self.close(at, pages)? } else { None };
            self.levels[at].bytes += bytes;
            self.levels[at].children.push(child);
            let Some(parent) = parent else { return Ok(()) };
            (at, child) = (at + 1, parent);
        }
    }

    /// Closes the open page of a level and returns it as a child of the level above.
    fn close(&mut self, at: usize, pages: &mut impl Pages<K>) -> io::Result<Option<Child<K>>> {
        let open = std::mem::replace(&mut self.levels[at], Level { children: Vec::new(), bytes: HEADER });
        let page = pages.branch(span(open.bytes), &open.children)?;
        Ok(open.children.into_iter().next().map(|first| Child { key: first.key, page }))
    }
}

/// Number of pages for `bytes`.
fn span(bytes: usize) -> u64 {
    bytes.div_ceil(PAGE) as u64
}
