//! Every bound of the store, with its reason (I11).

use std::time::Duration;

#[doc(hidden)]
pub use crate::compat::limits::*;

/// Largest request a client may send, in encoded bytes: etcd's default, which clients size their batches by.
pub const REQUEST_BYTES: usize = 1_572_864;
/// Bytes above [`REQUEST_BYTES`] that the transport still accepts, so that the rejection carries etcd's own text.
pub const REQUEST_OVERHEAD_BYTES: usize = 512 * 1024;
/// Largest JSON body of a gateway request, or object of a stream, where requests may have `request_bytes`. Base64 adds
/// a third.
pub const fn gateway_bytes(request_bytes: usize) -> usize {
    request_bytes.saturating_add(REQUEST_OVERHEAD_BYTES).saturating_mul(2)
}
/// Operations in one branch of a transaction: etcd's default.
pub const TXN_OPERATIONS: usize = 128;
/// Bytes that the ranges of a transaction may return if it can write, or if they overlap. Every member builds the response
/// to a write, so the transactions of one log entry share this.
pub(crate) const TXN_RANGES_BYTES: usize = 128 << 20;
/// Bytes that each key counts towards that limit, besides its key and value: the size of its structure in memory.
pub(crate) const RANGE_KEY_COST: usize = 100;
/// Largest transaction of the API server: the largest object in encrypted form, with the node ports that it allocates
/// and the quotas that it is charged to. This also bounds the number of its operations.
pub(crate) const OBJECT_TXN_BYTES: usize = 4 << 20;
/// Learners of a cluster. Each costs the leader a copy of everything it writes.
pub const LEARNERS: usize = 8;
/// Peer URLs of one member.
pub const PEER_URLS: usize = 8;
/// Longest time between automatic compactions by time.
pub const COMPACTION_PERIOD: Duration = Duration::from_secs(3600);
/// Time between automatic compactions by number of revisions.
pub const COMPACTION_TICK: Duration = Duration::from_secs(300);
/// Shortest time between automatic compactions, whatever the configured retention.
pub const COMPACTION_PAUSE_MIN: Duration = Duration::from_millis(100);
/// Read indexes that take longer are counted as slow.
pub const SLOW_READ: Duration = Duration::from_secs(1);
/// Client versions with metrics of their own; all further and longer ones are counted together.
pub const CLIENT_VERSIONS: usize = 20;
pub const CLIENT_VERSION_BYTES: usize = 32;
/// Pause before a member tries again to publish its name and URLs.
pub const PUBLISH_PAUSE: Duration = Duration::from_millis(500);
/// How often the leader checks whether a new voter has caught up.
pub const PROMOTE_TICK: Duration = Duration::from_millis(500);
/// Password hashes computed at once: each takes a core for tens of milliseconds.
pub const PASSWORD_HASHES: usize = 2;
/// Longest password: bcrypt ignores further bytes.
pub const PASSWORD_BYTES: usize = 72;
/// Lifetime of an unused auth token: etcd's default.
pub const TOKEN_TTL: Duration = Duration::from_secs(300);
/// Longest token that is verified: a signed one of the longest user name and key.
pub const TOKEN_BYTES: usize = 8 << 10;
/// Tokens whose last use a member tracks. Further ones expire by their issue time.
pub const TOKENS: usize = 100_000;
/// Longest lease in seconds: etcd's ceiling.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;
/// Time between warnings that a migration keeps leases from expiring: any recent part of the log names the cause.
pub(crate) const LEASE_HOLD_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// Expired leases proposed per [`LEASE_TICK`]: at most 1,000 a second, so that mass expiry does not starve writes.
pub const LEASE_EXPIRIES_PER_TICK: usize = 500;
/// How often the leader looks for expired leases.
pub const LEASE_TICK: Duration = Duration::from_millis(500);
/// Longest time between two ticks that counts against leases. A longer one means that the process was paused.
pub const LEASE_CLOCK_GAP: Duration = Duration::from_secs(2);
/// Time after a logged renewal in which the leader renews that lease in memory. A dead holder's lease can last this much
/// longer while leaders keep changing.
pub const LEASE_WINDOW: Duration = Duration::from_secs(60);
/// Rest of a window at which the leader opens the next one. Renewals are acknowledged through a stall of this length.
pub(crate) const LEASE_WINDOW_RESERVE: Duration = Duration::from_secs(30);
/// Time that a batch waits for renewals that need the log, before it defers them: a small part of the shortest TTL.
pub(crate) const LEASE_LOG_WAIT: Duration = Duration::from_millis(200);
/// Time for which renewals are logged after a member failed to show that it knows windows, so that few of them wait for
/// a member that is down.
pub(crate) const LEASE_PROBE_PAUSE: Duration = Duration::from_secs(10);
/// How often a member saves the remaining times of leases, and the shortest TTL that it saves. A crash prolongs a lease
/// by at most this and the downtime.
pub(crate) const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(60);
/// Renewals at which a batch is full. A batch takes at most one round trip to a quorum.
pub const LEASE_RENEWALS_BATCH: usize = 4096;
/// Unanswered batches of a stream, and of a member. With more than one, a logged renewal does not hold up all others.
pub const LEASE_BATCHES_IN_FLIGHT: usize = 4;
/// Unanswered renewals that a stream reads, and keeps from expiring: 512 KiB of IDs. etcd's Go client repeats a renewal
/// twice a second, so all its leases are among the first.
pub(crate) const LEASE_RENEWALS_READ_AHEAD: usize = 16 * LEASE_RENEWALS_BATCH;
/// Renewals of one batch that are proposed at once: one log entry's worth.
pub(crate) const LEASE_RENEWALS_LOGGED: usize = pintle_raft::limits::BATCH_COMMANDS;
/// Time after which a lease expiry is proposed again, if it was not applied.
pub const LEASE_EXPIRY_RETRY: Duration = Duration::from_secs(3);
/// Time between comparisons of the members' data, unless set otherwise. Each costs a log entry.
pub const CORRUPTION_CHECK: Duration = Duration::from_secs(60);
/// Delay before a member with divergent data retries raising the CORRUPT alarm.
pub const ALARM_PAUSE: Duration = Duration::from_secs(1);
/// How often the size of the data is compared with the quota. Writes in between may exceed it.
pub const SPACE_TICK: Duration = Duration::from_millis(500);
/// Disk space that stays free for log files and flushes: several of each. At most an eighth of the volume.
pub(crate) const DISK_MARGIN_BYTES: u64 = 256 << 20;
/// How often the free disk space is measured when it is near the reserve. Writes through other members are not counted
/// in between.
pub(crate) const DISK_TICK: Duration = Duration::from_millis(100);
/// The least time between two handovers of a leader that is short of disk space. Each pauses writes, and a slower
/// successor may hand the leadership back.
pub(crate) const DISK_HANDOVER_INTERVAL: Duration = Duration::from_secs(30);
/// How often a member that is short of disk space renews its Raft snapshot, which holds on to replaced tables.
pub(crate) const DISK_SNAPSHOT_INTERVAL: Duration = Duration::from_secs(30);
/// Disk space that a Raft snapshot needs besides the flush: copies of the database's manifest and options.
pub(crate) const DISK_SNAPSHOT_BYTES: u64 = 2 << 20;
/// Measurement intervals that a flush is assumed to take. An optional one waits if the disk would be full by then.
pub(crate) const DISK_FLUSH_TICKS: u64 = 10;
/// The pause after a rejoining member's failed read. It refuses clients for at most this long after it has caught up.
pub(crate) const REJOIN_RETRY: Duration = Duration::from_millis(100);
/// Log entries retained behind a snapshot on the smallest volumes, so that a purge stays clear of those being applied.
pub(crate) const DISK_ENTRIES_KEPT: u64 = 8;
/// TTL of the lease for a lock or an election whose caller has none: the default of etcd's sessions.
pub const SESSION_TTL: Duration = Duration::from_secs(60);
/// Bytes of the head index: about 150,000 keys with small values, or 5,000 pods. A miss costs the apply thread a seek.
pub const HEAD_INDEX_BYTES: usize = 24 << 20;
/// Bytes of commands and replies, and changes of keys, from which no further entry joins a write to the database.
pub(crate) const APPLY_BATCH_BYTES: usize = 256 << 10;
pub(crate) const APPLY_BATCH_CHANGES: usize = 1024;
/// Bytes of the range cache: about 90,000 keys with small values.
pub const RANGE_CACHE_BYTES: usize = 32 << 20;
/// Maximum and minimum rows, and maximum bytes, of a new part. Each change is added to one part, so parts are small.
/// Fewer rows than the least are as quick to read from the database.
pub const CACHED_PART_ROWS: usize = 256;
pub const CACHED_PART_ROWS_LEAST: usize = 32;
pub const CACHED_PART_BYTES: usize = 256 << 10;
/// Changes after which a reader rebuilds a part; and after which the part is dropped as unread.
pub const CACHED_PART_CHANGES: usize = 32;
pub const CACHED_PART_CHANGES_MOST: usize = 512;
/// Number and bytes of changes kept for reads that began before them. Results of slower reads are not cached.
pub const CACHE_RECENT_CHANGES: usize = 4096;
pub const CACHE_RECENT_BYTES: usize = 8 << 20;
/// Bytes of the key index: about 250,000 keys. One scan indexes at most half as many.
pub(crate) const KEY_INDEX_BYTES: usize = 32 << 20;
/// Keys of a new segment of the key index. A change moves half of them, and may copy all.
pub(crate) const KEY_SEGMENT_KEYS: usize = 256;
/// Keys, or bytes of values, from which a span is indexed for reads that need no values. Less is as quick to scan.
pub(crate) const KEY_SEGMENT_KEYS_LEAST: usize = 32;
pub(crate) const KEY_SEGMENT_VALUE_BYTES_LEAST: usize = 64 << 10;
/// Bytes of values in the span of a new segment. Loading it reads them, possibly on the apply thread.
pub(crate) const KEY_SEGMENT_LOAD_BYTES: usize = 4 << 20;
/// Dead rows from which a span is indexed for all reads, and further ones for each live key: looking that up takes as long
/// as passing over this many.
pub(crate) const KEY_SEGMENT_DEAD_ROWS: u64 = 32;
pub(crate) const KEY_SEGMENT_DEAD_ROWS_PER_KEY: u64 = 8;
/// Deleted keys from which a segment forgets those that are so many revisions old. Reads before them scan the database.
pub(crate) const KEY_SEGMENT_DELETIONS: usize = 32;
pub(crate) const KEY_SEGMENT_DELETION_REVISIONS: i64 = 256;
/// Versions up to which a hash reads them in key order, which is several times faster and takes 32 bytes for each.
pub(crate) const HASH_SCAN_ROWS: i64 = 1 << 20;
/// Largest limit of a sorted or filtered range whose values are looked up after the keys are chosen.
pub(crate) const SORTED_LOOKUPS: i64 = 64;
/// How often caches evict entries unused since the previous tick, so that memory is freed some minutes after a load
/// peak.
pub const CACHE_TICK: Duration = Duration::from_secs(120);
/// Usual upper bound on the ratio of a block's size in memory to its size on disk. The block cache keeps no more than
/// all live data would need.
pub const BLOCK_EXPANSION: usize = 4;
pub const BLOCKS_LEAST: usize = 1 << 20;
/// Memtable size from which a [`CACHE_TICK`] also flushes it to disk. It would be flushed eventually anyway.
pub const IDLE_WRITES_BYTES: u64 = 8 << 20;
/// Largest value in the head index. Larger ones would displace hundreds of small ones; pods are smaller.
pub const HEAD_VALUE_BYTES: usize = 16 << 10;
/// Revisions kept in memory for watchers that are slightly behind, so that they need not read the disk.
pub const RING_REVISIONS: usize = 8192;
/// Bytes of events in the ring. Small events that were sent are also held in encoded form.
pub const RING_BYTES: usize = 16 << 20;
/// Bytes of deleted values that one write keeps in memory. Watchers with `prev_kv` read a larger deletion from the disk.
pub(crate) const DELETED_VALUE_BYTES: usize = 8 << 20;
/// Largest event that is encoded once for all its watchers. A larger one is mostly value, which is copied for each
/// watcher anyway.
pub const SHARED_ENCODING_BYTES: usize = 1024;
/// Revisions queued for one watcher. Beyond it the watcher reads history instead.
pub const WATCHER_QUEUE_REVISIONS: usize = 1024;
/// Bytes of events queued for one watcher. They are shared with the ring, so this bounds what a stuck watcher keeps in
/// memory.
pub const WATCHER_QUEUE_BYTES: usize = 4 << 20;
/// Revisions per history read and per response, as in etcd.
pub const WATCH_BATCH_REVISIONS: usize = 1000;
/// Bytes after which a history read or a response ends, at the end of a revision.
pub const WATCH_BATCH_BYTES: usize = 1 << 20;
/// Bytes of events that a stream encodes ahead.
pub const WATCH_RESPONSES_BYTES: usize = 64 << 10;
/// Watchers of one etcd stream. etcd's Go client puts all its watches on one.
pub const WATCHERS_PER_STREAM: usize = 100_000;
/// Watchers of one member. Each costs about 1 KiB, and its keys, which count as memory of its call.
pub const WATCHERS: usize = 200_000;
/// Concurrent history reads. Each occupies a blocking thread and the disk.
pub const HISTORY_READERS: usize = 4;
/// Concurrent large reads. Each holds a view of the state and part of its response in memory; they are time-sliced.
pub const RANGE_READERS: usize = 8;
/// Concurrent large reads of one flow (a user, or an unauthenticated connection), so that permits remain for other
/// flows.
pub const RANGE_READERS_OF_FLOW: usize = 4;
/// Reads that wait for a turn or for a large-read permit. Further ones are rejected with "too many requests".
pub const RANGES_WAITING: usize = 10_000;
/// Waiting reads of one flow.
pub const RANGES_WAITING_OF_FLOW: usize = 2_500;
/// Bytes of keys and values that a read handles in one turn. A small read waits this long for each list before it: less
/// than a millisecond if the data is in memory, or slightly more if cores are scarce.
pub const SLICE_BYTES: usize = 1 << 20;
/// Longest turn, for slow disks. Time spent waiting for a core does not count.
pub const SLICE: Duration = Duration::from_millis(5);
/// Cost of a row in addition to its bytes: finding it takes as long as copying this many.
pub const ROW_COST: u64 = 256;
/// Cost up to which a read runs at once, without a turn: handing it to another thread takes about as long.
pub const BRIEF_BYTES: u64 = 128 << 10;
/// Deleted keys and keys of leases that such an inline read may visit, and its time limit, for slow disks. Time spent
/// waiting for a core does not count.
pub const BRIEF_PASSED: u64 = 100;
pub const BRIEF: Duration = Duration::from_millis(5);
/// Units of tokio's cooperative budget that such a read uses, out of the 128 that a connection has before it yields.
pub const BRIEF_BUDGET: usize = 8;
/// Sleep of a reader thread as a multiple of its running time, and the longest sleep. It sleeps if it waited for its
/// core half as long as it ran while other requests were served. Short reads that need a turn wait meanwhile.
pub const READER_REST: u32 = 4;
pub const READER_REST_MOST: Duration = Duration::from_millis(10);
/// Running time after which a reader thread checks whether it has to sleep.
pub const READER_LOOK: Duration = Duration::from_millis(10);
/// Range responses from this size on are encoded by the thread that reads, and sent in pieces.
pub const PIECES_FROM: usize = 64 << 10;
/// Estimated bytes of a key in a response besides key and value.
pub const KV_OVERHEAD: usize = 24;
/// Bytes of a piece: one write to a connection.
pub const PIECE_BYTES: usize = 64 << 10;
/// Niceness of the threads that read ranges: on busy cores they get about a quarter of a serving thread's time.
pub const READER_NICENESS: i32 = 6;
/// Niceness of the thread that removes history: on busy cores it gets a tenth of a serving thread's time.
pub const SCRUB_NICENESS: i32 = 10;
/// Entries of `rev` per scrub batch. There is a pause after each batch.
pub const SCRUB_ENTRIES: usize = 1000;
/// Rows of `kv` that can be scanned in the time of one seek. Handling one change takes a seek.
pub const SCRUB_SEEK_ROWS: u64 = 5;
/// Rows of `kv` per scrub batch when all are scanned; bytes of these rows; and rows removed.
pub const SCRUB_ROWS: u64 = 4000;
pub const SCRUB_BYTES: usize = 8 << 20;
pub const SCRUB_REMOVED: u64 = 2000;
/// Rows deleted per scrub write, two for each version. Applying waits for each of these writes.
pub const SCRUB_DELETES: usize = 200;
/// Removed versions from which disk space is reclaimed. Rewriting tables is not worth it for fewer.
pub const RECLAIM_ROWS: u64 = 100_000;
/// Bytes of tables rewritten in one reclaim step, which cannot be interrupted. The first step also rewrites recent
/// tables.
pub const RECLAIM_STEP_BYTES: usize = 64 << 20;

/// Live data above which etcd's alert about fragmentation applies, and a defragmentation rewrites a half-empty database.
pub(crate) const FRAGMENTATION_ALERT_BYTES: u64 = 100 << 20;
/// Sleep after a scrub batch as a multiple of the batch's duration, with its lower and upper bound. Batches take longer
/// on a busy machine, and so do the sleeps.
pub const SCRUB_REST: u32 = 1;
pub const SCRUB_PAUSE: Duration = Duration::from_millis(5);
pub const SCRUB_PAUSE_MOST: Duration = Duration::from_millis(500);
/// Bytes of responses that clients have not read yet: a few hundred lists of 500 pods, or 8 of the largest lists.
pub const RESPONSES_BYTES: usize = 256 << 20;
/// Unread response bytes of one connection. A kube-apiserver has several connections.
pub const RESPONSES_BYTES_PER_CONNECTION: usize = 64 << 20;
/// Unread bytes of responses to writes, from which further large ones are dropped. They have their own budget, so that
/// no write depends on a list.
pub(crate) const WRITE_RESPONSES_BYTES: usize = 256 << 20;
/// The same for one connection, whose further writes are rejected.
pub(crate) const WRITE_RESPONSES_BYTES_PER_CONNECTION: usize = 128 << 20;
/// Smaller responses never wait, and are never dropped. They count towards the memory of open calls.
pub const SMALL_RESPONSE_BYTES: usize = 64 << 10;
/// Time for a client to read a response, and additional time per MiB: 64 KiB a second.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
pub const RESPONSE_TIMEOUT_PER_MIB: Duration = Duration::from_secs(16);
/// Longest that a client may stop reading its response while other requests wait for memory.
pub const RESPONSE_IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of the check for slow clients.
pub const RESPONSE_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Keys in the first message of a range stream; later ones grow towards [`STREAM_CHUNK_BYTES`].
pub const STREAM_FIRST_KEYS: i64 = 10;
/// Maximum keys in a message of a range stream.
pub const STREAM_CHUNK_KEYS: i64 = 2000;
/// Bytes that a message of a range stream aims at.
pub const STREAM_CHUNK_BYTES: usize = REQUEST_BYTES;
/// Snapshots sent at once. Each holds a view, which keeps deleted data on disk.
pub const SNAPSHOTS: usize = 2;
/// Bytes of a snapshot per message, as in etcd.
pub const SNAPSHOT_PIECE: usize = 32 << 10;
/// Messages of a snapshot that wait for the client.
pub const SNAPSHOT_MESSAGES: usize = 16;
/// Time after which a snapshot is aborted if its client reads nothing.
pub const SNAPSHOT_STALL: Duration = Duration::from_secs(60);
/// Largest revision that can be restored. Real revisions are far smaller, and they need room to grow.
pub const RESTORE_REVISION: i64 = i64::MAX / 2;
/// Bytes per write while a state is restored.
pub const RESTORE_BATCH: usize = 4 << 20;
/// Quotas of prefixes and users together. Each quota over a key adds a row to every write of the key.
pub const QUOTAS: usize = 1000;
/// Longest prefix or user name with a quota.
pub const QUOTA_PREFIX_BYTES: usize = 1024;
/// How often the leader looks for prefixes to count.
pub const QUOTA_TICK: Duration = Duration::from_millis(200);
/// Prefixes counted for `top`, about 200 bytes each. Further ones are counted as part of the prefix above.
pub const TOP_PREFIXES: usize = 8192;
/// Maximum parts of a counted prefix.
pub const TOP_DEPTH: u32 = 4;
/// Longest counted prefix.
pub const TOP_PREFIX_BYTES: usize = 256;
/// Changes kept until the count of existing keys begins.
pub const TOP_WAITING: usize = 100_000;
/// Prefixes in one response.
pub const TOP_ROWS: u32 = 1000;
/// Time without a call after which counting for `top` ends.
pub const TOP_IDLE: Duration = Duration::from_secs(60);
/// Lines of the audit log that wait to be written: half a second of writes at full speed. Further ones are dropped and
/// counted.
pub const AUDIT_LINES: usize = 8192;
/// Bytes of waiting lines.
pub const AUDIT_BYTES: usize = 16 << 20;
/// Time between two reports of dropped lines.
pub const AUDIT_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Writes of one transaction listed in its line; further ones are only counted. By default a branch has at most half as
/// many.
pub const AUDIT_WRITES: usize = 256;
/// Bytes of a key shown in a line.
pub const AUDIT_KEY_BYTES: usize = 1024;
/// Client connections of one member.
pub const CONNECTIONS: usize = 10_000;
/// Streams of one HTTP/2 connection. jetcd opens one for each watch, and hangs silently at this limit, so it lies above
/// [`WATCHERS`], which gives an error.
pub const STREAMS_PER_CONNECTION: u32 = 262_144;
/// Memory of open calls, with their requests and unread responses. Above it the connection that holds the most is closed.
pub(crate) const CALL_MEMORY_BYTES: usize = 512 << 20;
/// The memory of the process divided by this is the limit instead, if that is more.
pub(crate) const CALL_MEMORY_SHARE: usize = 4;
/// Percentage of that limit from which one connection's further calls get "too many requests".
pub(crate) const CALL_MEMORY_PERCENT_OF_CONNECTION: usize = 75;
/// Time for which the rest of such a call's request is read and dropped, before its stream is reset.
pub(crate) const REFUSED_BODY_WAIT: Duration = Duration::from_secs(5);
/// Unsent bytes of a connection from which its watches wait: several round trips of a fast link.
pub(crate) const UNSENT_BYTES: usize = 16 << 20;
/// Time after which they go on for as many bytes again, because the client may be reading only some of its streams.
pub(crate) const UNSENT_WAIT: Duration = Duration::from_secs(5);
/// Watch streams of one connection that read a batch from the history, or hold one that is not encoded yet.
pub(crate) const HISTORY_READS_OF_CONNECTION: usize = 32;
/// Bytes that each renewal counts in the read-ahead of its stream, with its response.
pub(crate) const RENEWAL_COST: usize = 64;
/// Bytes that each call, and each of its headers, counts besides its text: the size of their structures in memory.
pub(crate) const CALL_COST: usize = 6 << 10;
pub(crate) const HEADER_COST: usize = 100;
/// Timeout of a TLS handshake.
pub const HANDSHAKE: Duration = Duration::from_secs(10);
/// Time, and number of KiB, for which a connection stays open after a failed handshake, so that the client can read the
/// reason.
pub const LINGER: Duration = Duration::from_secs(1);
pub const LINGER_READS: usize = 64;
/// Time for a client to show its protocol, and to send its HTTP/1 headers.
pub const HEADERS: Duration = Duration::from_secs(10);
/// Idle time after which an HTTP/2 client is pinged, and the timeout of the ping.
pub const KEEP_ALIVE: Duration = Duration::from_secs(30);
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Bounds of the configured ping interval: pings must not become a load, and connections of vanished clients must not
/// stay for long.
pub const KEEP_ALIVE_LEAST: Duration = Duration::from_secs(1);
pub const KEEP_ALIVE_MOST: Duration = Duration::from_secs(300);
/// Bytes read from a connection before other tasks run, as far as that can be enforced.
pub const READ_IN_A_TURN: usize = 4 << 10;
/// Longest request line and headers of HTTP/1. A new connection can occupy this much memory without sending a request.
pub const HTTP1_BUFFER: usize = 64 << 10;
/// The headers of an HTTP/2 request must be smaller than this, with 32 bytes added for each.
pub(crate) const HTTP2_HEADER_BYTES: u32 = 16 << 10;
/// Undecodable requests of a connection, minus its valid ones, above which its reads are throttled.
pub const UNREADABLE: u32 = 20;
/// Pause between reads of such a connection, each of a few kilobytes.
pub const UNREADABLE_PAUSE: Duration = Duration::from_millis(10);
/// Pings and settings that an HTTP/2 client may send in addition to one per received frame.
pub const CONTROL_FRAMES: u32 = 1000;
/// Time after which one more of them is allowed.
pub const CONTROL_FRAME_TIME: Duration = Duration::from_millis(10);
/// Time between progress notifications of an idle watcher.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
/// Time for open streams to end when the member stops.
pub const DRAIN: Duration = Duration::from_secs(2);
/// Maximum levels of branches in a bbolt file. Each branch has at least two children; etcd's trees have fewer than ten
/// levels.
pub const BOLT_DEPTH: usize = 32;
/// Largest branch page of a bbolt file. A page is at most 64 KiB, larger only if two keys of up to 32 KiB need it.
pub const BOLT_BRANCH_BYTES: usize = 1 << 20;
/// Largest leaf of a bbolt file: a few values of the largest requests that etcd can be set to accept.
pub const BOLT_LEAF_BYTES: usize = 256 << 20;
/// Maximum buckets of a bbolt file; etcd has eleven.
pub const BOLT_BUCKETS: usize = 1000;
/// Bytes over which a bbolt file's checksum is computed at a time.
pub const BOLT_CHECK_BYTES: usize = 1 << 20;

/// Keys of a new census bucket. A count reads up to one bucket at each end of its interval, which takes about a tenth
/// of a millisecond.
pub const CENSUS_BUCKET: i64 = 256;

/// Bytes read beyond an interval to complete its last bucket.
pub const CENSUS_BEYOND_BYTES: usize = 64 << 10;

/// Buckets of the census: some megabytes. Beyond sixteen million keys buckets become larger.
pub const CENSUS_BUCKETS: usize = 1 << 16;

/// Created and deleted keys that are kept to count at earlier revisions. A count looks at all of them, for at most a
/// tenth of a millisecond.
pub const CENSUS_RECENT: usize = 8192;

/// Flow control window of a stream: the largest request fits.
pub const STREAM_WINDOW: u32 = 2 << 20;

/// Flow control window of a connection. With less, a client that opened a few hundred watches at once was cut off for
/// flooding, since the window also bounds small messages.
pub const CONNECTION_WINDOW: u32 = 8 << 20;

/// Bytes read ahead while a database is verified from end to end.
pub const VERIFY_READ_AHEAD: usize = 1 << 20;
/// Rows between two progress reports of `verify`.
pub const VERIFY_PROGRESS_ROWS: u64 = 10_000;
/// Findings listed of one kind: further ones add nothing.
pub const VERIFY_FINDINGS: usize = 10;
/// Bytes shown of a key in a finding.
pub const VERIFY_KEY_BYTES: usize = 64;

/// RocksDB's compaction threads.
pub const COMPACTION_THREADS: i32 = 2;
/// Niceness of the compaction threads: on a busy core they get a quarter of its time.
pub const COMPACTION_NICENESS: i32 = 5;
/// Applied entries, and requests, that take longer count as slow: etcd's defaults.
pub const SLOW_APPLY: Duration = Duration::from_millis(100);
pub const SLOW_REQUEST: Duration = Duration::from_millis(300);
/// Slow operations logged per second.
pub const SLOW_LOG_LINES: u32 = 10;
