//! The limits on responses (I11). Each is about what a person reads at once; the dashboard requests more as needed.

use std::time::Duration;

/// The number of groups of unready pods, and of unready nodes.
pub const TROUBLES: usize = 100;
/// The Gateways, and the HTTPRoutes, that Health reads. They are listed for each request.
pub const ROUTES: usize = 500;
/// Timeout for each of these lists, which a broken conversion webhook can delay.
pub const ROUTES_TIMEOUT: Duration = Duration::from_secs(3);
/// Rows of the table of nodes.
pub const NODES: usize = 100;
/// Keys and folders below a prefix. Each folder costs two reads of the store.
pub const KEYS: usize = 100;
/// Versions of one key, and the bytes of all of them. A value has up to 1.5 MB.
pub const VERSIONS: usize = 20;
pub const VERSION_BYTES: usize = 4 << 20;
/// How long a new workload or Ingress, or one that makes progress, may lack pods before it counts as failing.
pub const STARTING_SECONDS: i64 = 60;
