//! Bounds of queues, batches, messages and waits, each with its reason (I11).

use std::time::Duration;

#[doc(hidden)]
pub use crate::compat::limits::*;

/// Bytes of a single command. Above etcd's recommended maximum for `--max-request-bytes`, 10 MiB, so that the store's own
/// limit is hit first.
pub const COMMAND_BYTES: usize = 12 << 20;

/// Commands in one batch and in one log entry: one write batch of the state machine, some milliseconds of apply time.
pub const BATCH_COMMANDS: usize = 1024;

/// Bytes of commands in one batch or log entry, unless its only command is larger: an entry must fit one message with
/// room to spare.
pub const BATCH_BYTES: usize = 1 << 20;

/// Batches that a member has proposed and that have no result yet. More do not raise throughput; they only make batches
/// smaller.
pub const BATCHES_IN_FLIGHT: usize = 4;

/// How long a follower's batch waits to reach three quarters of the previous batch's size, while other batches are in
/// flight.
pub const PROPOSAL_LINGER: Duration = Duration::from_millis(1);

/// Entries that the leader has proposed and that are not yet applied. Commands that arrive while one is in flight
/// become the next. A second one beside it makes entries smaller, costs a tenth more CPU per command and a quarter more
/// synced writes, and does not raise throughput.
pub const ENTRIES_IN_FLIGHT: usize = 1;

/// Further batches, entries and ReadIndex rounds in flight on a slow network. A request then waits for an eighth of a
/// round trip. With [`BATCHES_IN_FLIGHT`], this stays below the peer's [`REQUESTS_IN_FLIGHT`].
pub(crate) const PIPELINE_DEPTH: usize = 8;

/// Time in transit from which a network counts as slow for that purpose: more than within a data centre.
pub(crate) const PIPELINE_NETWORK_TIME: Duration = Duration::from_millis(16);

/// Batches that wait at the leader to become entries. Senders wait when the queue is full; each has few batches.
pub const BATCHES_WAITING: usize = 64;

/// Batches of followers that the leader works on at once: the bounds of each follower, with room for their retries.
pub const FORWARDED_IN_FLIGHT: usize = 128;

/// Requests of one peer that are served at once: its batches, a read index, heartbeats. Further ones wait in its
/// stream.
pub const REQUESTS_IN_FLIGHT: usize = 16;

/// Timeout for the first message of a peer's request stream.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// Commands waiting or in flight. Further ones are refused as `Overloaded`.
pub const PROPOSALS_WAITING: usize = 16 * 1024;

/// Commands of one flow among them: a client that floods leaves room for others.
pub const PROPOSALS_OF_FLOW: usize = 8 * 1024;

/// Urgent commands that may wait beyond [`PROPOSALS_WAITING`]: about the lease renewals of a member in one second.
pub const URGENT_WAITING: usize = 16 * 1024;

/// Bytes that a flow is charged for each command beside the command's own: replicating and applying the smallest
/// command costs about as much.
pub const PROPOSAL_COST: usize = 512;

/// Bytes of commands waiting or in flight. Further ones are refused as `Overloaded`.
pub const PROPOSAL_BYTES: usize = 128 << 20;

/// Committed entries that are not yet applied. With more of them nothing new is proposed: openraft's core waits on a
/// full apply queue, and must never get there.
pub const APPLY_LAG: u64 = 5000;

/// Longest wait of a proposal or a read for a leader. An election takes about one election timeout, and a tenth of that
/// after the leader's process has ended.
pub const LEADER_WAIT: Duration = Duration::from_secs(5);

/// Pause before a proposal or a read that was refused with "not the leader" is tried again, unless another leader
/// becomes known before.
pub const LEADER_RETRY: Duration = Duration::from_millis(20);

/// Longest time from proposing an entry to its being applied. Then its outcome is called unknown: the leader may have
/// lost its quorum after it took the entry.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(7);

/// Timeout of a follower for the response to a forwarded batch or read index. Longer than the leader's own
/// [`COMMIT_TIMEOUT`].
pub const FORWARD_TIMEOUT: Duration = Duration::from_secs(8);

/// The same timeout after the leader has changed, so that the old leader can still report what it had committed.
pub const DEPOSED_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Time after reporting its term in which a voter completes no vote for a later one. A leadership transfer may take twice
/// this much longer.
pub(crate) const VOTE_DELAY: Duration = Duration::from_millis(10);

/// Time for which a leader relies on that. The rest covers clocks that run at different rates.
pub(crate) const LEADER_LEASE: Duration = Duration::from_millis(8);

/// Longest wait of a read index round for more reads, if the round before served many.
pub const READ_LINGER: Duration = Duration::from_millis(1);

/// Reads that wait for one round of read index.
pub const READS_WAITING: usize = 64 * 1024;

/// Bytes of entries in one append message, unless its only entry is larger.
pub const APPEND_BYTES: usize = 2 << 20;

/// Entries in one append message.
pub const APPEND_ENTRIES: u64 = 1024;

/// Bytes of a message from a peer: an append with one full batch, its largest command and protocol overhead.
pub const MESSAGE_BYTES: usize = 16 << 20;

/// Bytes of replies in one message to the follower that forwarded the commands; the rest follows in further messages.
/// Leaves room for the framing of a full batch below [`MESSAGE_BYTES`].
pub const REPLY_BYTES: usize = 12 << 20;

/// How long a commit index update is delayed when there is nothing else to send to a follower. Piggybacked on the next
/// entry it is free; alone it costs a message, its response and two wake-ups. A read that waits at a follower ends the
/// delay for all followers. Followers with watchers get the commit index at once, unless commands already wait for the
/// next entry.
pub const COMMIT_LINGER: Duration = Duration::from_millis(1);

/// Bytes of recent entries kept in memory for replication and apply. Entries that are not yet on disk are kept beyond
/// it.
pub const TAIL_BYTES: usize = 32 << 20;

/// Bytes above which applied entries leave memory. A follower that is further behind gets them from the log's files.
pub(crate) const TAIL_APPLIED_BYTES: usize = 4 << 20;

/// Interval of tail eviction: entries that are on disk and were already in memory at the previous pass are dropped.
pub const TAIL_AGE: Duration = Duration::from_secs(60);

/// Operations that wait for the log writer. openraft's own windows are smaller; a full queue holds Raft's core back.
pub const WRITER_QUEUE: usize = 4096;

/// Bytes of a log file, unless its only write is larger. Purged entries are removed file by file; writes wait while the
/// next file is made.
pub const SEGMENT_BYTES: u64 = 32 << 20;

/// Bytes of synced zeros after the last write in the log file. As many are added once half of them are used. Larger
/// steps slow down the write that they are synced with; smaller steps affect more writes.
pub const PREPARED_BYTES: u64 = 512 << 10;

/// Largest write buffer that is reused for the next write.
pub const WRITE_MEMORY: usize = 2 << 20;

/// Bytes of entries in one synced write.
pub const WRITE_BYTES: usize = 8 << 20;

/// Bytes of a record in the log: the largest entry with its head.
pub const RECORD_BYTES: u64 = 32 << 20;

/// Bytes of a small record: vote, log id, membership of a thousand members, identity.
pub const META_BYTES: u64 = 1 << 20;

/// Time by which the low-water mark trails a log that is written often; a write and the removal of a file can add to
/// it.
pub const MARK_AGE: Duration = Duration::from_secs(1);

/// Time by which it trails a log that is hardly written. Each mark is a write to disk, and an idle server should do
/// few.
pub const MARK_AGE_IDLE: Duration = Duration::from_secs(10);

/// Writes after the mark from which a log counts as written often.
pub const MARK_WRITES: u32 = 16;

/// Time that a call to the leader waits for the apply thread before it reads the unapplied entries itself. An ordinary
/// entry is applied sooner.
pub(crate) const LEADER_CALL_APPLY_WAIT: Duration = Duration::from_millis(20);

/// Time in which a member must show that it runs no legacy release. Lease renewals wait for that, so it is well below
/// the shortest TTL.
pub(crate) const RELEASE_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Chunks of entries that wait for the apply thread.
pub const APPLY_QUEUE: usize = 64;
/// Committed entries that the state machine may apply in one write.
pub(crate) const APPLY_BATCH_ENTRIES: usize = 32;

/// Bytes that a follower receives ahead of what it has applied: seconds of writing at full speed.
pub(crate) const APPLY_BACKLOG_BYTES: usize = 128 << 20;

/// Time after which a leader forgets that it handed over because its entries did not arrive.
pub(crate) const STALL_MEMORY: Duration = Duration::from_secs(60);

/// Entries in one chunk for the apply thread.
pub const APPLY_CHUNK: usize = 64;

/// Messages from openraft to its apply task. A full queue would stop Raft's core; entries are not held in it.
pub const APPLY_COMMANDS: u64 = 64 * 1024;

/// Bytes applied since the last snapshot that make the next one due. Bounds the log that is replayed at a start and
/// kept on disk.
pub const SNAPSHOT_LOG_BYTES: u64 = 64 << 20;

/// Entries applied since the last snapshot that make the next one due.
pub const SNAPSHOT_LOG_ENTRIES: u64 = 100_000;

/// Entries kept in the log although a snapshot holds them, so that a member that was away for a short time catches up
/// from the log. They also keep purges far from the entries that openraft is about to apply (its issue 2116).
pub const ENTRIES_KEPT: u64 = 4096;

/// Bytes of the entries kept for that reason: seconds of writing at full speed. Of large entries fewer are kept.
pub const BYTES_KEPT: u64 = 64 << 20;

/// Entries kept in any case, however large.
pub const ENTRIES_KEPT_ALWAYS: u64 = 64;

/// Bytes of entries kept for a member that is alive and lacks them, while it receives a snapshot or catches up.
pub const BYTES_HELD: u64 = 1 << 30;

/// A member counts as alive for this long after its last response.
pub const ALIVE_WINDOW: Duration = Duration::from_secs(3);

/// Interval of checks whether the log can be purged: members that it was retained for may have caught up, or be gone.
pub const PURGE_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for a triggered snapshot. After it, the log is purged up to the previous snapshot.
pub const SNAPSHOT_MADE: Duration = Duration::from_secs(60);

/// Bytes of a snapshot chunk: small enough not to delay other traffic of the connection.
pub const SNAPSHOT_CHUNK: usize = 256 << 10;

/// Bytes of a snapshot chunk that is accepted from a peer.
pub const SNAPSHOT_CHUNK_ACCEPTED: usize = 4 << 20;

/// How long a verified snapshot is sent without another verification, so that a transfer that keeps failing does not
/// read it each time. The receiver verifies it in any case.
pub(crate) const SNAPSHOT_VERIFIED_FOR: Duration = Duration::from_secs(30);

/// Timeout of a probe that asks whether a peer's disk is healthy. It is long, because silence can raise NOSPACE.
pub(crate) const INTEGRITY_PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Files in one snapshot.
pub const SNAPSHOT_FILES: usize = 100_000;

/// Length of a path in a snapshot's manifest.
pub const SNAPSHOT_PATH: usize = 512;

/// Silence of the sender after which a snapshot transfer is given up.
pub const SNAPSHOT_SILENCE: Duration = Duration::from_secs(10);

/// Longest time that the receiver takes to install a snapshot.
pub const SNAPSHOT_INSTALL: Duration = Duration::from_secs(300);

/// Entries that a learner may lack when it is promoted to a voter.
pub const PROMOTE_LAG: u64 = 1000;

/// Longest wait of a membership change until the members that it needs are seen to be alive and to have enough of the
/// log: several heartbeats.
pub const READY_WAIT: Duration = Duration::from_millis(700);

/// Polling interval during that wait.
pub const READY_TICK: Duration = Duration::from_millis(50);

/// Longest wait of one connection attempt for a name lookup. A slower lookup goes on, and serves a later attempt.
pub(crate) const LOOKUP_WAIT: Duration = Duration::from_secs(2);

/// Shortest pause between two lookups of a name, so that redialling a dead peer does not flood the name server.
pub(crate) const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// Host names whose addresses are cached, and so lookups at once: many for each member.
pub(crate) const RESOLVED_NAMES: usize = 256;

/// DNS names of a peer's certificate that are looked up to find its address. Certificates of members have a few.
pub(crate) const CERTIFICATE_LOOKUPS: usize = 16;

/// Longest wait for those lookups, and then for the other members, before an unknown certificate is judged. Both
/// together end before the sender gives its connection up, after [`PING_INTERVAL`] and [`PING_TIMEOUT`].
pub(crate) const CERTIFICATE_CHECK_STEP: Duration = Duration::from_millis(600);

/// Period in which refused connections with the same sender and reason are logged once.
pub(crate) const REFUSAL_LOG_PERIOD: Duration = Duration::from_secs(60);

/// Different refusals that are logged in that period: more than a cluster has members.
pub(crate) const REFUSAL_LOG_LINES: usize = 32;

/// Longest time to open a TCP connection to a peer: a round trip of one second, with a margin.
pub(crate) const TCP_TIMEOUT: Duration = Duration::from_millis(1500);

/// Time after which another attempt to connect to a peer starts beside the earlier ones. A healed partition is noticed
/// within it.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(900);

/// Pause after the first failed attempt to open an append stream.
pub const RECONNECT_FIRST: Duration = Duration::from_millis(10);

/// Longest such pause: a peer that is back is found within it.
pub const RECONNECT_MAX: Duration = Duration::from_millis(200);

/// Longest wait for the peer's part of a TLS handshake: two round trips of one second, with a margin.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(4);

/// TLS handshakes that go on at once. Members are few; more come from strangers.
pub const HANDSHAKES: usize = 64;

/// Interval of HTTP/2 pings. With [`PING_TIMEOUT`], a dead connection is found within two seconds.
pub const PING_INTERVAL: Duration = Duration::from_millis(600);

/// Silence after a ping that closes the connection.
pub const PING_TIMEOUT: Duration = Duration::from_millis(1200);

/// Minimum hedging delay of a ReadIndex round: how long the leader waits for the nearest voters before it asks the
/// others too. The delay is twice the last round trip, clamped to this bound and [`CONFIRM_HEDGE_MAX`].
pub const CONFIRM_HEDGE_MIN: Duration = Duration::from_millis(20);

/// Maximum hedging delay.
pub const CONFIRM_HEDGE_MAX: Duration = Duration::from_millis(200);

/// Interval of round-trip measurements to the other members, and their timeout.
pub const ROUND_TRIP_EVERY: Duration = Duration::from_secs(3);

/// HTTP/2 flow-control windows of streams and connections: several full append messages in flight.
pub const WINDOW_BYTES: u32 = 16 << 20;

/// Timeout of a probe, which asks a peer whether it is in a cluster or still leads.
pub const PROBE_TIMEOUT: Duration = Duration::from_millis(700);

/// Timeout for asking a member about its cluster on a new connection, with a slow lookup and the handshakes.
pub(crate) const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(6);

/// Pause between two rounds of probes.
pub const PROBE_RETRY: Duration = Duration::from_millis(100);

/// Interval at which a member without a leader asks the voters whether they belong to another history.
pub(crate) const HISTORY_PROBE: Duration = Duration::from_secs(2);

/// Heartbeat intervals that a sole founder listens before it founds. If it was a member before, its leader calls by
/// then.
pub(crate) const FOUNDER_LISTENS: u32 = 2;

/// The same wait if peers may be on other machines: a failed attempt to connect, a lost packet, and the handshakes of a
/// slow network.
pub(crate) const FOUNDER_LISTENS_REMOTE: Duration = Duration::from_secs(3);

/// Age of the oldest election that a member of a release up to `98433dc5` may still be running, in configured election
/// timeouts: its own, the responses in transit, and one for a clock that runs differently.
pub const ELECTION_LIFE: u32 = 3;

/// Longest election timeout that measurements can lead to: enough for round trips of a second. A configured one may be
/// longer.
pub(crate) const ELECTION_TIMEOUT_MAX: Duration = Duration::from_secs(5);

/// Time after which a gap between heartbeats counts half, unless it recurs.
pub(crate) const GAP_HALF_LIFE: Duration = Duration::from_secs(30);

/// Age of a vote request after which its response is discarded. It is the same on every member, because a member that
/// lost its disk relies on it to know that an election is over.
pub(crate) const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of a heartbeat. A late response still counts, and pings find a dead connection sooner.
pub(crate) const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(5);

/// Sync time from which a member does not count as healthy: the two entries of a membership change would time out.
pub(crate) const SYNC_UNHEALTHY: Duration = Duration::from_millis(2500);

/// Round trip from which the connection for entries is opened in advance, because its handshakes would delay a failover.
pub(crate) const PRECONNECT_ROUND_TRIP: Duration = Duration::from_millis(20);

/// Longest wait of a membership change for the one before it, and longest time to commit it. Longer than an election.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Longest time to hand leadership over before stopping.
pub const HANDOVER: Duration = Duration::from_secs(3);

/// Longest wait for Raft's core to stop; it may be waiting for a disk or a state machine that hangs.
pub const CORE_STOP: Duration = Duration::from_secs(5);

/// Longest flush of the state machine before stopping. An unfinished one costs a replay of the log at the next start.
pub const FLUSH_STOP: Duration = Duration::from_secs(15);

/// Timeout for a thread to stop. After it the thread is abandoned, and the process ends anyway.
pub const THREAD_STOP: Duration = Duration::from_secs(5);

/// Longest wait for Raft's runtime to stop; its remaining tasks are abandoned.
pub const RUNTIME_STOP: Duration = Duration::from_secs(5);

/// Niceness of Raft's threads and of the log writer, where the system permits it: elections and writes must not wait
/// behind requests.
pub const NICENESS: i32 = -10;

/// Threads of Raft's own runtime, for its core, transport and timers. Its tasks wake each other constantly, and with a
/// second thread each wake-up crosses threads. One thread, together with one stream between two members, saved a sixth
/// of the CPU time of a put.
pub const RUNTIME_THREADS: usize = 1;

/// Threads for blocking reads of old entries and snapshot files.
pub const BLOCKING_THREADS: usize = 8;
