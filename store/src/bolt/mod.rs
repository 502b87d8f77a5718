//! Reads and writes bbolt files, the format of etcd's database and snapshots. Writing is a stream.
//!
//! Flow: [`Layout`] (lengths only) → [`Emitter`] (the same items with their bytes) → a sink; a file → [`Bolt`] →
//! [`Items`]. The meaning of the buckets is not known here.
//!
//! - Memory does not grow with the data: writing holds one page per level of one tree, reading one page per level of
//!   the bucket that is read.
//! - The output depends on the items alone, so the length is known before the first byte.
//! - Input files are hostile: whatever their pages say, the result is data or an error that names the page.
// Rule: go.etcd.io/bbolt, format version 2: internal/common/{page,meta,inode,bucket}.go.

mod format;
mod items;
mod layout;
mod meta;
mod page;
mod read;
mod tree;
mod write;

pub use items::Items;
pub use layout::{Layout, LayoutBuilder};
pub use meta::MetaError;
pub use read::{Bolt, BoltError};
pub use write::Emitter;

#[cfg(any(test, debug_assertions))]
pub(crate) use meta::repair as repair_metas;

#[cfg(test)]
mod tests;
