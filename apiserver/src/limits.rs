//! Bounds of the API server (I11), each with its reason.

use std::time::Duration;

#[doc(hidden)]
pub use crate::compat::limits::*;

/// Largest request body. Upstream's limit, twice the largest object plus patch overhead.
pub const BODY_BYTES: usize = 3 * 1024 * 1024;
/// An oversized body is read and discarded up to this size, so that the client can receive the error.
pub const BODY_DRAIN_BYTES: usize = 16 * 1024 * 1024;
/// Timeout for reading a whole request body, so the largest needs 100 KB/s. The request holds no permit meanwhile.
pub const BODY_DEADLINE: Duration = Duration::from_secs(30);
/// Total bytes of request bodies in memory, both in flight and still arriving. One user gets at most 48 MiB.
pub const BODIES_BYTES: usize = 128 * 1024 * 1024;
/// Minimum charge of a body against [`BODIES_BYTES`], for its task and buffers. This also bounds the number of bodies.
pub const BODY_COST: usize = 8 * 1024;
/// Fields and list items that large writes have decoded at once. A tenant gets half, which is about the costliest pod.
/// A larger write takes that half, and further ones wait. Nodes and administrators each have another such budget.
pub(crate) const DECODED_VALUES: usize = 260_000;
/// A write with fewer values, in its body and its stored object together, does not wait. Such writes of tenants share
/// a further budget of that size, beyond which they get 429. A stored object below 2 KiB is not counted.
pub(crate) const DECODED_CHARGED_FROM: usize = 1_024;
/// How long the deletion of a collection waits for the turn of a large object. It holds a seat meanwhile.
pub(crate) const DECODED_SEATED_WAIT: Duration = Duration::from_secs(2);
/// Bytes of responses to reads that are encoded but not yet sent: an eighth of the memory, within this range.
pub(crate) const RESPONSES_BYTES: std::ops::RangeInclusive<usize> = 128 << 20..=1 << 30;
/// A streamed list, or the initial objects of a watch, are charged at most one part in this many of that budget, so that
/// they can have any size.
pub(crate) const RESPONSE_MAX_PART: usize = 8;
/// The same, in percent, for a response that is encoded whole, such as a list in protobuf. A user may hold 37 %, so they
/// get one such response at a time, and small ones beside it.
pub(crate) const ENCODED_MAX_PERCENT: usize = 30;
/// Smaller responses are not charged: they take about as much memory as their stream.
pub(crate) const RESPONSE_CHARGED_FROM: usize = 16 * 1024;
/// Unsent data of watches, logs and proxied responses has a budget of one part in this many of that for responses.
pub(crate) const STREAMS_PART: usize = 2;
/// The interval at which a paused stream looks whether its user is below their share again: at first, and at most.
pub(crate) const STREAM_PAUSE: std::ops::RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(1);
/// Time in which a client must read each [`SEND_PIECE_BYTES`] of a charged response or a watch, or lose its connection.
pub(crate) const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// Some three pieces are buffered at once, so a client must read about 13 KB/s.
pub(crate) const SEND_PIECE_BYTES: usize = 256 * 1024;
/// Bytes that wait in the kernel for one connection. Its default is megabytes, which no budget would see.
pub(crate) const SOCKET_UNSENT_BYTES: u32 = 128 * 1024;
/// Largest stored object, as JSON before encryption. etcd's default request limit, which clients know as the object
/// limit.
pub const OBJECT_BYTES: usize = 1536 * 1024;
/// Most members and elements of a stored object. It is below the limit for request bodies, so that whatever is stored
/// can be updated and patched.
pub(crate) const OBJECT_VALUES: usize = 390_000;
/// Further bytes and values for a terminating object, whose last status and conditions must still fit.
pub(crate) const TERMINATING_BYTES: usize = 64 * 1024;
pub(crate) const TERMINATING_VALUES: usize = 5_000;
/// Deepest nesting of a stored object, including its `managedFields`. JSON decoders stop at 127 levels, and lists,
/// tables, watch events and reviews put up to four around an object.
pub(crate) const OBJECT_DEPTH: usize = 120;
/// Longest path; longer ones cannot name anything we serve. The query counts towards [`HEADER_BYTES`].
pub const URI_BYTES: usize = 16 * 1024;
/// Most header bytes of one request (HTTP/1 buffer, HTTP/2 header list).
pub const HEADER_BYTES: u32 = 64 * 1024;

/// Timeout of requests that are not long-running. Upstream's default.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(60);
/// How long a request for a node waits for the node's agent to reconnect. An agent that loses its server finds another
/// within three seconds, or later on an overloaded machine. A missing entry in the session directory is rewritten
/// within seven.
pub const AGENT_RECONNECT_WAIT: Duration = Duration::from_secs(10);
/// Maximum number of times that a request for a node is forwarded to the server its agent has moved to.
pub const FORWARD_HOPS: usize = 3;
/// Timeout for connecting to a kubelet, or directly to one of its pods.
pub(crate) const KUBELET_CONNECT: Duration = Duration::from_secs(10);
/// Poll interval while waiting for the agent.
pub const AGENT_POLL: Duration = Duration::from_millis(100);
/// Time for a TLS handshake: slow-loris protection; WAN handshakes need well under a second.
pub const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
/// Time for the header of a request to arrive, and for an idle HTTP/1 connection.
pub const HEADER_DEADLINE: Duration = Duration::from_secs(30);
/// Timeout for the first request after the handshake. A client only connects when it has a request to send.
pub const FIRST_REQUEST_DEADLINE: Duration = Duration::from_secs(30);
/// Idle timeout of a connection without requests in flight. It matches upstream and the idle timeout of Go clients.
pub const IDLE_DEADLINE: Duration = Duration::from_secs(90);
/// HTTP/2 keep-alive of idle connections, so that dead clients do not hold watches.
pub const KEEP_ALIVE: Duration = Duration::from_secs(30);
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Drain timeout of a graceful shutdown, after which connections are dropped. It is shorter than the process's shutdown
/// timeout for requests.
pub const DRAIN: Duration = Duration::from_secs(3);
/// How long a stopping server waits for the first request of a new connection, in order to refuse it with 429.
pub(crate) const NEW_CONNECTION_GRACE: Duration = Duration::from_secs(2);

/// Connections at once; each costs a task and TLS state (about 50 KiB).
pub const CONNECTIONS: usize = 10_000;
/// Connections per client address (per /64 for IPv6). A load balancer or NAT may front all 5,000 nodes of a large
/// cluster and its users, so the limit is high, but it always leaves capacity for other addresses.
pub const CONNECTIONS_PER_ADDRESS: usize = CONNECTIONS / 5 * 3;
/// Streams per HTTP/2 connection; kubectl and informers of one client need dozens, agents a hundred.
pub const STREAMS: u32 = 1_000;
/// Mutating requests in flight or queued; further ones get 429. A single user may have 375, because some load tests and
/// importers run 256 clients.
pub const MUTATING: usize = 1_000;
/// Read-only requests in flight or queued; further ones get 429.
pub const READING: usize = 2_000;
/// Total APF concurrency, shared among the priority levels. Twice upstream's default.
pub const SEATS: usize = 1_200;
/// Size of the cache of verified service account tokens, which holds up to twice this many. Each takes about 500 bytes.
pub const TOKENS_REMEMBERED: usize = 4_096;
/// Longest time that a request queues for a seat in its priority level. As upstream, a quarter of the request timeout.
pub const SEAT_WAIT: Duration = Duration::from_secs(15);
/// Pod writes, node Events and scrapes that start per CPU and pass of the run queue.
pub(crate) const PACED_PER_CPU: usize = 2;
/// The longest that they are delayed in favour of other requests.
pub(crate) const PACING_WAIT: Duration = Duration::from_secs(2);
/// Watches and streams at once, of users other than nodes.
pub const LONG_RUNNING: usize = 20_000;
/// Watches and streams of all nodes. Each node has a fixed few, and one for each ConfigMap and Secret that its pods use.
pub(crate) const NODE_WATCHES: usize = 500_000;
/// Watches and streams of one node: those of two full connections, because an old one may still be draining.
pub(crate) const WATCHES_PER_NODE: usize = 2 * STREAMS as usize;
/// One in this many permits for reads and writes, and of the body bytes, is reserved for nodes. Their Lease and status updates
/// must get through under any load, or their pods are evicted.
pub const NODES_PART: usize = 4;

/// Minimum response size for gzip, in bytes. Upstream's value.
pub const GZIP_FROM: usize = 128 * 1024;

/// Largest response that an audit event of the level `RequestResponse` includes. Only lists are larger.
pub(crate) const AUDITED_RESPONSE_BYTES: usize = 8 << 20;

/// Lists with at least this many objects are not encoded inline by the request's task. Shorter ones take a few
/// milliseconds.
pub const LONG_LIST: usize = 2_000;
/// The same for lists whose objects have at least this many bytes.
pub(crate) const LONG_LIST_BYTES: usize = 4 * 1024 * 1024;
/// Objects per chunk of a long list: a few hundred KB for pods.
pub const LIST_PIECE: usize = 64;
/// A chunk ends early with the object that reaches this size.
pub(crate) const LIST_PIECE_BYTES: usize = 512 * 1024;
/// Chunks buffered for the client, so that encoding overlaps with sending.
pub const LIST_PIECES_AHEAD: usize = 2;
/// Long lists encoded concurrently in a format that cannot be streamed (protobuf, YAML, tables), and likewise chunks of
/// streamed lists. The rest wait.
pub const LONG_LISTS: usize = 2;
/// An item of a list in YAML or indented JSON is written as compact JSON if it would be more than this many times larger.
pub(crate) const LIST_ITEM_GROWTH: usize = 9;
/// Minimum response size, in bytes, for streaming compression.
pub const GZIP_IN_PIECES: usize = 2 * 1024 * 1024;

/// The older objects of a kind are compressed in the cache once it has this many. Below that, the memory saved is not
/// worth decompressing them for each list.
pub const PACKED_FROM: usize = 2_000;
/// Neighbours on each side that are searched for a compressed object whose dictionary can be reused.
pub const PACKED_NEIGHBOURS: usize = 32;

/// Events kept per kind for watches that resume.
pub const RING_EVENTS: usize = 8192;
/// Bytes of object text kept per kind by those events; large objects shorten the history instead of filling memory.
/// Their protobuf encodings, if a client has read them, are not counted.
pub const RING_BYTES: usize = 8 * 1024 * 1024;
/// Interval at which events older than one interval are dropped, so that memory is freed minutes after a burst. Watches
/// that resume from an earlier revision read the store's history.
pub const RING_TICK: Duration = Duration::from_secs(120);
/// Events dropped, and their objects compressed, per batch. The cache is locked meanwhile and applies no writes.
pub const AGED_AT_ONCE: usize = 64;
/// Revisions of history read at start-up, so that watches from other servers resume here.
pub const HISTORY_REVISIONS: i64 = 4096;
/// As many revisions again are read for each this many nodes, whose Lease renewals add up between two bookmarks.
pub(crate) const HISTORY_NODES: i64 = 1000;
/// Events waiting in one watcher before it is ended. A client that is this far behind should resume from its last
/// revision.
pub const WATCHER_EVENTS: usize = 4096;
/// Bytes of object JSON queued in one watcher before it is closed, counting old and new versions. This fits several of
/// the largest objects. Watchers share the bytes, but one that does not read would keep them all alive.
pub const WATCHER_BYTES: usize = 16 * 1024 * 1024;
/// A watcher is closed if one of its events stays pending while once to twice this many bytes of objects are written.
/// This bounds the memory of all watchers together.
pub(crate) const WATCHER_SWEEP_BYTES: usize = 32 << 20;
/// Retry interval and time budget for objects that cannot be decrypted. The cache does not advance during a retry.
pub const DECRYPT_RETRY: Duration = Duration::from_secs(10);
pub const SEALED_TIME: Duration = Duration::from_millis(500);
/// Largest number of keys of one range while filling the cache or reading a page of an old revision.
pub const PAGE_KEYS: i64 = 500;
/// Ranges that have been read but not yet decoded while filling the cache.
pub const PAGES_AHEAD: usize = 4;
/// With more Events than this, a server is ready before it has read them. Fewer take a fraction of a second.
pub(crate) const EVENTS_DEFERRED_ABOVE: i64 = 10_000;
/// Time after which it reads them if no request has asked for them. Until then, the CPU goes to reconnecting nodes.
pub(crate) const EVENTS_DELAY: Duration = Duration::from_secs(60);
/// Pause after that read has failed, as when its revision is compacted.
pub(crate) const EVENTS_RETRY: Duration = Duration::from_secs(1);
/// After this many failures of that read, the server reports an outage. A compaction causes only one.
pub(crate) const EVENTS_FAILURES: u64 = 10;
/// Minimum batch of custom resources that are converted together while a page is filled with those that match a
/// selector.
pub const PRESENTED_STEP: usize = 500;
/// Largest `limit` a list honours in one page of an old revision.
pub const LIST_PAGE: usize = 10_000;

/// Time the cache may be behind a read before the read fails (upstream waits 3 s).
pub const CACHE_WAIT: Duration = Duration::from_secs(3);
/// Interval at which a write of a role or binding checks for a rebuilt RBAC index. A rebuild takes milliseconds.
pub(crate) const RBAC_INDEX_POLL: Duration = Duration::from_millis(2);
/// Watches without `timeoutSeconds` live this long, up to twice (random), so that clients spread again over servers.
pub const WATCH_MIN: Duration = Duration::from_secs(1800);
/// Longest `timeoutSeconds` honoured.
pub const WATCH_MAX: Duration = Duration::from_secs(24 * 3600);
/// Bookmarks are sent this often, and shortly before a watch ends.
pub const BOOKMARK: Duration = Duration::from_secs(60);
/// Bytes of watch frames gathered before they are handed to the connection.
pub const WATCH_CHUNK: usize = 64 * 1024;

/// How many revisions back a watch that the cache cannot serve is replayed from the store's history. Reading that many
/// takes a second or two, as long as a relist of a large kind.
pub const PAST_REVISIONS: i64 = 200_000;
/// Like [`PAST_REVISIONS`], for a watch of one node's pods or of one object. It would scan the whole history, while a
/// relist is cheap.
pub const PAST_REVISIONS_OF_FEW: i64 = 500;
/// Watches that may replay the store's history concurrently, each with up to one batch in memory. The others must
/// relist.
pub const PAST_WATCHES: usize = 64;
/// Events that a watch handles before it yields to other tasks. Selectors may filter out all of them.
pub const WATCH_TURN: usize = 256;

/// Attempts for a patch without a resourceVersion. Upstream's value.
pub const PATCH_RETRIES: u32 = 5;
/// Combined size of object and patch from which the patch goes through the CPU queue. Smaller ones take at most a
/// few milliseconds, which is what the handoff can cost under load.
pub const LARGE_PATCH_BYTES: usize = 16 * 1024;
/// Minimum concurrency of the CPU queue, which otherwise has one slot per CPU. One tenant gets half of the slots.
pub const LARGE_PATCHES: usize = 2;
/// Attempts for internal read-modify-write loops and for deletes.
pub const UPDATE_RETRIES: u32 = 16;
/// Attempts for `generateName`. Upstream's value.
pub const NAME_RETRIES: u32 = 8;
/// Attempts for a create or update that conflicts on a cluster IP, node port or quota key. Only other servers cause
/// such conflicts, each with one write at a time. With four of them, one write in a hundred million runs out of
/// attempts.
pub const CLAIM_RETRIES: u32 = 64;
/// Lock stripes shared by namespaces with quotas: enough that a busy namespace rarely blocks another.
pub const QUOTA_TURNS: usize = 256;
/// Number of existing pods that are checked against a namespace's new Pod Security level, and the time budget for it.
/// Upstream's values.
pub const SECURITY_PODS: usize = 3000;
pub const SECURITY_TIME: Duration = Duration::from_secs(1);
/// Variables per admission policy. Every matching request searches them. Upstream has no limit.
pub const POLICY_VARIABLES: usize = 1000;
/// Expression errors reported per policy. Each message can be several times as long as the policy.
pub const EXPRESSION_ERRORS: usize = 10;
/// Kinds that a policy's expressions are type-checked against. Upstream applies this value per rule.
pub const POLICY_KINDS: usize = 10;
/// Number and size in bytes of a policy's type-checking warnings, so that its status stays small.
pub const TYPE_WARNINGS: usize = 32;
pub const TYPE_WARNING_BYTES: usize = 4 * 1024;
/// Longest name of a field manager, in bytes. Upstream's limit.
pub const FIELD_MANAGER_BYTES: usize = 128;
/// Total characters of a response's warnings, and characters per warning once that total is exceeded. These are
/// upstream's limits, because clients bound the headers they read.
pub const WARNINGS_CHARACTERS: usize = 4 * 1024;
pub const WARNING_CHARACTERS: usize = 256;
/// Deletes in flight of one deletecollection. Enough to fill a proposal batch, small beside [`MUTATING`].
pub const DELETE_PARALLEL: usize = 16;

/// Life of Event objects. Upstream's default.
pub const EVENT_TTL: Duration = Duration::from_secs(3600);
/// Events written within this time share one lease.
pub const LEASE_SHARE: Duration = Duration::from_secs(60);
/// Largest number of objects on one shared lease; an expiring lease deletes them in one revision.
pub const LEASE_OBJECTS: u32 = 1000;

/// Interval at which a watch of a custom resource checks whether its CRD has changed.
pub const CRD_POLL: Duration = Duration::from_secs(2);

/// Warnings per write about errors that validation tolerates. More would fill the terminal.
pub(crate) const TOLERATED_ERROR_WARNINGS: usize = 5;
/// Bootstrap tokens that sign `cluster-info`. Their signatures fill half of a ConfigMap.
pub(crate) const CLUSTER_INFO_SIGNATURES: usize = 5_000;

/// Timeout of a conversion webhook. Upstream's value.
pub const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of objects per conversion webhook call. They may grow threefold before the response exceeds its limit.
pub const CONVERSION_BYTES: usize = 2 * 1024 * 1024;
/// Converted versions cached per custom resource: one for old clients and one for new ones. Each is as large as the
/// object.
pub const PRESENTED: usize = 2;
/// Deleted CRDs whose custom resources are cleaned up concurrently, so that one failing conversion webhook does not
/// block the others.
pub const CLEANUPS: usize = 5;

/// Combined tolerations of a pod and its RuntimeClass up to which redundant ones are removed. The comparison is
/// quadratic, and a body can hold a hundred thousand.
pub const MERGED_TOLERATIONS: usize = 1000;

/// Requests and limits that LimitRanges may add to one pod. Each default is copied into each container.
pub(crate) const LIMIT_RANGE_DEFAULTS: usize = 20_000;

/// Maximum age of cached node and pod metrics. Agents sample at the same interval.
pub const USAGE_AGE: Duration = Duration::from_secs(10);
/// Timeout for an agent's metrics response. The first one needs two samples, a second apart.
pub const USAGE_TIMEOUT: Duration = Duration::from_secs(4);
/// Agents queried concurrently.
pub const USAGE_PARALLEL: usize = 64;
/// Largest metrics response. Each container takes about 500 bytes.
pub const USAGE_BYTES: usize = 8 << 20;
/// Minimum lifetime, in seconds, of a client certificate that is assumed to be renewed by hand, and the earliest
/// warning before it expires.
pub const CERTIFICATE_LONG_LIFE: i64 = 30 * 86_400;
pub const CERTIFICATE_NOTICE: i64 = 30 * 86_400;
/// Seconds for which a certificate counts as in use after a request: some people come once a week.
pub const CERTIFICATE_IN_USE: i64 = 7 * 86_400;
/// Maximum number of users tracked for expiring certificates. An alert names only a few.
pub const CERTIFICATES_EXPIRING: usize = 100;
/// Idle connections pooled per peer server for collecting metrics and logs: as many as are used concurrently.
pub const COLLECTING_CONNECTIONS: usize = 64;

/// Changes that wait to be written to the object history. Further ones are missing from it.
pub(crate) const HISTORY_QUEUE: usize = 4096;
/// Bytes of the objects that those changes keep in memory. Further changes are recorded without their states.
pub(crate) const HISTORY_QUEUE_BYTES: usize = 32 << 20;
/// The size of an object's states before and after a change, above which the history omits them. A log line has 256 KiB.
pub(crate) const HISTORY_CHANGE_BYTES: usize = 200 << 10;
/// The changed keys of a Secret that the history names.
pub(crate) const HISTORY_KEYS: usize = 100;

/// Interval at which the leader looks for stored objects that do not decode, to report them in Events.
pub(crate) const UNREADABLE_CHECK: Duration = Duration::from_secs(5);
/// Undecodable objects that one such check reports, and that one list warns of. A damaged store may have thousands.
pub(crate) const UNREADABLE_REPORTS: usize = 10;

/// How long a response waits for the daily write of a legacy token's last use. Cached reads must work without a quorum.
pub(crate) const TOKEN_TRACKING_TIMEOUT: Duration = Duration::from_secs(1);
