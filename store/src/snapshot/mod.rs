//! Snapshots: the whole state in one file, which `Maintenance.Snapshot` sends and from which a cluster is restored. The
//! file is a bbolt database in etcd's schema, so etcd's tools can read it, and snapshots of etcd can be restored here.
//!
//! [`schema`] has the buckets and their rows. [`save`] writes a view of the state, [`send`] streams it to a client,
//! [`write`] to a sink in this process, and [`restore`] creates a member's directory from a file. [`scan`] and
//! [`ImportSource`] only read one.

mod import_source;
pub(crate) mod restore;
pub(crate) mod save;
mod scan;
pub(crate) mod schema;
pub(crate) mod send;
mod write;

pub use import_source::ImportSource;
pub use restore::{RAFT_DIR, RestoreError, RestoreOptions, Restored, STATE_DIR, restore};
pub use scan::scan;
pub use write::write;
