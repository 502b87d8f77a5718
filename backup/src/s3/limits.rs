//! The bounds and timeouts of the S3 client (I11).

use std::time::Duration;

/// The timeout of a connection, including a proxy's tunnel and TLS.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of a response, between two frames of its body, and for sent data to be acknowledged.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest transfer that does not time out, in bytes per second.
pub(super) const SLOWEST_TRANSFER: u64 = 16 << 10;
/// AWS may take several minutes to complete a multipart upload, and sends white space meanwhile.
pub(super) const COMPLETION_TIMEOUT: Duration = Duration::from_mins(15);

/// Idle connections: as many as the segments that a restore reads at a time.
pub(super) const POOL_CONNECTIONS: usize = 8;
/// How long an idle connection is reused: longer than the time between two segments, and shorter than S3 servers and
/// NAT gateways keep it.
pub(super) const POOL_IDLE: Duration = Duration::from_secs(10);

/// The attempts at one request. A server repeats the whole upload later, so these only bridge short faults.
pub(super) const ATTEMPTS: u32 = 5;
/// The pause before the second attempt. It doubles for each further one, and is up to twice as long at random.
pub(super) const FIRST_RETRY: Duration = Duration::from_millis(200);
/// After this time only a second attempt begins, so that timeouts do not add up.
pub(super) const RETRY_WINDOW: Duration = Duration::from_secs(30);
/// The longest `Retry-After` that is honoured.
pub(super) const LONGEST_RETRY: Duration = Duration::from_secs(10);
/// A broken download that has advanced this far gets all its attempts again.
pub(super) const RESUME_PROGRESS_BYTES: u64 = 1 << 20;

/// Each attempt is signed again, and S3 checks the expiry only when a request begins.
pub(super) const SIGNATURE_LIFETIME: Duration = Duration::from_mins(15);
/// A refused request is signed again with the server's time if that differs by this much.
pub(super) const CLOCK_SKEW: Duration = Duration::from_secs(60);

/// Larger files are uploaded in parts of at least this size. AWS requires 5 MiB.
pub(super) const PART_BYTES: u64 = 8 << 20;
/// A part is held in memory. This makes files of up to 2.4 TiB.
pub(super) const LARGEST_PART_BYTES: u64 = 256 << 20;
/// AWS's limit.
pub(super) const PARTS: u64 = 10_000;
/// The largest page of a listing.
pub(super) const BODY_BYTES: usize = 64 << 20;
/// The largest change segment that is read. One revision is never split, and may delete millions of keys.
pub(super) const SEGMENT_BYTES: usize = 1 << 30;
/// The part of an error response that is read.
pub(super) const ERROR_BYTES: usize = 64 << 10;
/// The pages of a listing, which have up to 1,000 files each. Five servers write 110,000 segments a day.
pub(super) const LIST_PAGES: usize = 10_000;
