//! Bounds of the API server (I11), each with its reason.

use std::time::Duration;

/// Largest request body. Upstream's limit, twice the largest object plus patch overhead.
pub const BODY_BYTES: usize = 3 * 1024 * 1024;
/// A body that is too long is read and dropped up to here, so that the client hears why it was refused.
pub const BODY_DRAIN_BYTES: usize = 16 * 1024 * 1024;
/// Time for a whole body to arrive: the largest needs 100 KB a second. It holds no place meanwhile.
pub const BODY_DEADLINE: Duration = Duration::from_secs(30);
/// Bytes of bodies in memory at once, those of requests in work and those still arriving. One user gets 48 MiB of it at most.
pub const BODIES_BYTES: usize = 128 * 1024 * 1024;
/// What a body costs of that at least, for the task and the buffers that wait for it. Bounds their number too.
pub const BODY_COST: usize = 8 * 1024;
/// Largest stored object. etcd's default request limit, which clients know as the object limit.
pub const OBJECT_BYTES: usize = 1536 * 1024;
/// Longest path and query together; longer ones cannot name anything we serve.
pub const URI_BYTES: usize = 16 * 1024;
/// Most header bytes of one request (HTTP/1 buffer, HTTP/2 header list).
pub const HEADER_BYTES: u32 = 64 * 1024;

/// Time for everything that is not a watch or a stream. Upstream's default.
pub const REQUEST_DEADLINE: Duration = Duration::from_secs(60);
/// How long a request for a node waits for its agent: when it loses its server it finds another within three seconds, later on a machine that
/// is short of time, and an entry that is missing in the directory of sessions is made again within seven.
pub const AGENT_MOVES: Duration = Duration::from_secs(10);
/// How often a request for a node is passed on to the server that its agent has moved to.
pub const PASSES: usize = 3;
/// Between two looks for it.
pub const AGENT_LOOK: Duration = Duration::from_millis(100);
/// Time for a TLS handshake: slow-loris protection; WAN handshakes need well under a second.
pub const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);
/// Time for the header of a request to arrive, and for an idle HTTP/1 connection.
pub const HEADER_DEADLINE: Duration = Duration::from_secs(30);
/// Time for the first request after the handshake. A client connects because it has something to ask.
pub const FIRST_REQUEST_DEADLINE: Duration = Duration::from_secs(30);
/// A connection without a request in work is ended after this. Upstream's figure, and what Go clients keep idle ones for.
pub const IDLE_DEADLINE: Duration = Duration::from_secs(90);
/// HTTP/2 keep-alive of idle connections, so that dead clients do not hold watches.
pub const KEEP_ALIVE: Duration = Duration::from_secs(30);
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// Graceful shutdown: connections that have not ended by then are dropped. Shorter than what the process gives all of its requests.
pub const DRAIN: Duration = Duration::from_secs(3);

/// Connections at once; each costs a task and TLS state (about 50 KiB).
pub const CONNECTIONS: usize = 10_000;
/// Connections of one address (of one /64 with IPv6). Generous, for a balancer or a NAT stands for many clients: all
/// 5,000 nodes of a large cluster and its users, but so that there is always room for the others.
pub const CONNECTIONS_PER_ADDRESS: usize = CONNECTIONS / 5 * 3;
/// Streams per HTTP/2 connection; kubectl and informers of one client need dozens, agents a hundred.
pub const STREAMS: u32 = 1_000;
/// Mutating requests that are in work or wait for their turn; more are told to come back (429). A user alone may have 375 of them: there are load
/// tests and importers with 256 clients.
pub const MUTATING: usize = 1_000;
/// The same for reads.
pub const READING: usize = 2_000;
/// Requests in work at once, shared by priority levels. Twice upstream's.
pub const SEATS: usize = 1_200;
/// Service account tokens whose signatures need not be checked again; twice as many at most. Some 500 bytes each.
pub const TOKENS_REMEMBERED: usize = 4_096;
/// Longest time a request waits for a seat of its priority level. Upstream's: a quarter of the time for a request.
pub const SEAT_WAIT: Duration = Duration::from_secs(15);
/// Watches and streams at once.
pub const LONG_RUNNING: usize = 20_000;
/// One part in so many of the places of each class, and of the bytes of bodies, is kept for nodes: their leases and statuses must
/// come through whatever others do, or their pods are moved.
pub const NODES_PART: usize = 4;

/// Bytes from which an answer is compressed, if the client asks. Upstream's figure.
pub const GZIP_FROM: usize = 128 * 1024;

/// Objects from which on a list is not written by the task of its request at once: below, that takes some milliseconds.
pub const LONG_LIST: usize = 2_000;
/// Objects of a long list that are written together: a few hundred KB of pods.
pub const LIST_PIECE: usize = 64;
/// Pieces that wait for the client, so that the next one is written while one is sent.
pub const LIST_PIECES_AHEAD: usize = 2;
/// Long lists that are written at once in a form that must be whole (protobuf, YAML, tables), and as many pieces of others. The rest wait.
pub const LONG_LISTS: usize = 2;
/// Bytes from which an answer is compressed as the client reads it.
pub const GZIP_IN_PIECES: usize = 2 * 1024 * 1024;

/// Objects from which on a kind's older ones are packed. Fewer take too little memory to be worth unpacking them for each list.
pub const PACKED_FROM: usize = 5_000;
/// Objects on each side among which a packed one is looked for, whose dictionary the next one may use.
pub const PACKED_NEIGHBOURS: usize = 32;

/// Events kept per kind for watches that resume.
pub const RING_EVENTS: usize = 8192;
/// Bytes of object text kept per kind by those events; large objects shorten the history instead of filling memory.
pub const RING_BYTES: usize = 8 * 1024 * 1024;
/// How often events are dropped that were there the time before, so that memory is free again some minutes after a busy time. Watches that
/// resume from before read the store's history.
pub const RING_TICK: Duration = Duration::from_secs(120);
/// Events that are dropped, and their objects packed, at once. The cache is locked meanwhile, and hears of no write.
pub const AGED_AT_ONCE: usize = 64;
/// Revisions of history read at start-up, so that watches from other servers resume here.
pub const HISTORY_REVISIONS: i64 = 4096;
/// Events waiting in one watcher before it is ended. A client that is this far behind should resume from its last revision.
pub const WATCHER_EVENTS: usize = 4096;
/// Bytes of object text waiting in one watcher before it is ended, old and new versions counted: those of several of the
/// largest objects. Watchers share the text, but one that does not read would keep all of it alive.
pub const WATCHER_BYTES: usize = 16 * 1024 * 1024;
/// How often objects that cannot be decrypted are looked at again, and for how long: the cache stands still meanwhile.
pub const SEALED_LOOK: Duration = Duration::from_secs(10);
pub const SEALED_TIME: Duration = Duration::from_millis(500);
/// Largest number of keys of one range while filling the cache or reading a page of an old revision.
pub const PAGE_KEYS: i64 = 500;
/// Such ranges read and not yet decoded while filling the cache.
pub const PAGES_AHEAD: usize = 4;
/// Smallest number of custom objects that are presented together while a page is filled with the selected ones among them.
pub const PRESENTED_STEP: usize = 500;
/// Largest `limit` a list honours in one page of an old revision.
pub const LIST_PAGE: usize = 10_000;

/// Time the cache may be behind a read before the read fails (upstream waits 3 s).
pub const CACHE_WAIT: Duration = Duration::from_secs(3);
/// Watches without `timeoutSeconds` live this long, up to twice (random), so that clients spread again over servers.
pub const WATCH_MIN: Duration = Duration::from_secs(1800);
/// Longest `timeoutSeconds` honoured.
pub const WATCH_MAX: Duration = Duration::from_secs(24 * 3600);
/// Bookmarks are sent this often, and shortly before a watch ends.
pub const BOOKMARK: Duration = Duration::from_secs(60);
/// Bytes of watch frames gathered before they are handed to the connection.
pub const WATCH_CHUNK: usize = 64 * 1024;

/// Revisions back from now at which a watch that the cache cannot serve is served from the store's history: reading it
/// takes a second or two, which is what a new list of a large kind would take.
pub const PAST_REVISIONS: i64 = 200_000;
/// The same for a watch of one node's pods, or of one object: all of the history would be read for it, and its new list costs nothing.
pub const PAST_REVISIONS_OF_FEW: i64 = 500;
/// Watches that read the store's history at once, each with up to a batch of it in memory; others list anew.
pub const PAST_WATCHES: usize = 64;
/// Events a watch looks at before it lets others run: selectors may leave all of them out.
pub const WATCH_TURN: usize = 256;

/// Tries of a patch that named no resourceVersion. Upstream's figure.
pub const PATCH_RETRIES: u32 = 5;
/// Bytes of object and patch together from which a patch is worked out beside the requests: below it takes at most a few
/// milliseconds, which is what handing it over may cost under load.
pub const LARGE_PATCH_BYTES: usize = 16 * 1024;
/// Large patches worked out at once. Each may keep a processor for a second; the others wait.
pub const LARGE_PATCHES: usize = 2;
/// Tries of internal read-modify-write loops and of deletes.
pub const UPDATE_RETRIES: u32 = 16;
/// Tries of `generateName`. Upstream's figure.
pub const NAME_RETRIES: u32 = 8;
/// Tries of a create or update whose claimed key (cluster IP, node port, quota) was written by others meanwhile. Only other
/// servers do that, one write at a time each: with four of them one in a hundred million writes loses so often.
pub const CLAIM_RETRIES: u32 = 64;
/// Turns that the namespaces with quotas share: enough that a busy one rarely keeps another waiting.
pub const QUOTA_TURNS: usize = 256;
/// Pods of a namespace that are held against its new Pod Security level, and for how long. Upstream's figures.
pub const SECURITY_PODS: usize = 3000;
pub const SECURITY_TIME: Duration = Duration::from_secs(1);
/// Variables of an admission policy: every request that it meets looks through them. Upstream has no limit.
pub const POLICY_VARIABLES: usize = 1000;
/// Expressions of a policy whose errors are told at once: each can be as long as several of the policy.
pub const EXPRESSION_ERRORS: usize = 10;
/// Kinds that the expressions of a policy are checked against. Upstream's figure for each of its rules.
pub const POLICY_KINDS: usize = 10;
/// Warnings about the types in a policy, and bytes of each: its status must not outgrow it.
pub const TYPE_WARNINGS: usize = 32;
pub const TYPE_WARNING_BYTES: usize = 4 * 1024;
/// Longest name of a field manager, in bytes. Upstream's limit.
pub const FIELD_MANAGER_BYTES: usize = 128;
/// Most characters of an answer's warnings, and of each of them where there are more. Upstream's limits: clients bound the
/// headers they read.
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

/// How often a watch of a custom kind looks whether its definition is still the same.
pub const DEFINITION_LOOK: Duration = Duration::from_secs(2);

/// Time for a webhook to convert objects. Upstream's.
pub const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of objects that a webhook converts at once: they may grow to three times that before its answer is too long.
pub const CONVERSION_BYTES: usize = 2 * 1024 * 1024;
/// Versions of its kind in which a custom object is remembered: clients of an old and of a new one, each as large as the object.
pub const PRESENTED: usize = 2;
/// Deleted definitions whose objects are deleted at once: a webhook that does not convert them must not hold up the others.
pub const CLEANUPS: usize = 5;

/// Tolerations of a pod and its RuntimeClass up to which those that others include are left out: each is held against all
/// others, and a body has room for a hundred thousand.
pub const MERGED_TOLERATIONS: usize = 1000;

/// Age at which agents are asked again what their nodes and pods use: they look as often.
pub const USAGE_AGE: Duration = Duration::from_secs(10);
/// Time for the answer of one: the first takes two looks, a second apart.
pub const USAGE_ANSWER: Duration = Duration::from_secs(4);
/// Agents asked at once.
pub const USAGE_ASKED: usize = 64;
/// Largest answer: some 500 bytes for each container.
pub const USAGE_BYTES: usize = 8 << 20;
/// Seconds of life from which on a client certificate is one that people renew by hand, and seconds before its end at which they are told at the earliest.
pub const CERTIFICATE_LONG_LIFE: i64 = 30 * 86_400;
pub const CERTIFICATE_NOTICE: i64 = 30 * 86_400;
/// Seconds for which a certificate counts as in use after a request: some people come once a week.
pub const CERTIFICATE_IN_USE: i64 = 7 * 86_400;
/// Users whose certificates are remembered as near their end. An alert names a few.
pub const CERTIFICATES_EXPIRING: usize = 100;
/// Idle connections to one other server that are kept for collecting: as many as are used at once.
pub const COLLECTING_CONNECTIONS: usize = 8;
