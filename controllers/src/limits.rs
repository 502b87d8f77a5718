//! Bounds of this crate, each with its reason (I11).

#[doc(hidden)]
pub use crate::compat::limits::*;
use std::time::Duration;

/// Keys that one controller reconciles concurrently, as upstream: enough to hide write latency, few enough not to crowd
/// out users' requests.
pub const WORKERS: usize = 5;
/// After this long, a reconcile leaves its place to a spare worker. Most take milliseconds, and a webhook that hangs
/// takes ten seconds by default.
pub(crate) const SLOW_RECONCILE: Duration = Duration::from_secs(5);
/// The spare workers of one controller. Few, because an overloaded API server makes every reconcile slow.
pub(crate) const SPARE_WORKERS: usize = 15;

/// An object gets an Event once its reconciles have failed for this long. Errors from a stale cache pass sooner.
pub(crate) const ERROR_EVENT_AFTER: Duration = Duration::from_secs(5);
/// The same for conflicts, which are normal while an object changes often.
pub(crate) const CONFLICT_EVENT_AFTER: Duration = Duration::from_secs(300);

/// The latest changes that each controller of a follower remembers. After a failover, it reconciles them before all others.
pub(crate) const RECENT_KEYS: usize = 64;

/// After a controller of a new leader has listed its keys, the next one waits this many times as long as that took.
pub(crate) const RESYNC_PAUSE_FACTOR: u32 = 3;
/// The longest such pause, in case the process was stopped meanwhile.
pub(crate) const RESYNC_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The longest wait for all earlier controllers, in case one of them is stuck.
pub(crate) const RESYNC_TURN_TIMEOUT: Duration = Duration::from_secs(60);

/// Longest backoff for a key that keeps failing, as upstream. The shorter one applies where users wait for the result:
/// namespace deletion and Jobs.
pub const RETRY_LONGEST: Duration = Duration::from_secs(1000);
pub const RETRY_AWAITED: Duration = Duration::from_secs(60);

/// How often an Event about a lasting problem is recorded again. Events expire after an hour.
pub(crate) const EVENT_REFRESH: Duration = Duration::from_secs(20 * 60);

/// Pods one reconcile creates or deletes at most, as upstream: a huge replica set must not starve the others.
pub const POD_BURST: usize = 500;
/// Size of a StatefulSet's spec times the pods that one reconcile creates at most. It always creates one.
pub(crate) const POD_BURST_BYTES: usize = 1 << 20;

/// Size of the first batch of pod creations (slow start). Each successful batch doubles it, so that one rejection does
/// not become 500.
pub const SLOW_START: usize = 1;

/// Timeout of an expectation, as upstream: a lost watch event must not block a ReplicaSet forever.
pub const EXPECTATION: Duration = Duration::from_secs(300);

/// Longest `deployment.kubernetes.io/revision-history` annotation, as upstream.
pub const REVISION_HISTORY: usize = 2000;

/// Addresses in one Endpoints object, as upstream: larger ones are cut and marked.
pub const ENDPOINTS_ADDRESSES: usize = 1000;
/// Addresses times ports of an Endpoints object whose subsets are merged for mirroring, which takes memory for each
/// pair. Larger ones are mirrored as they are written.
pub(crate) const REPACKED_PAIRS: usize = 100_000;
/// Different sets of ports that are mirrored from one Endpoints object, each into an EndpointSlice of its own.
pub(crate) const MIRRORED_GROUPS: usize = 1000;
/// Their number times the size of the labels and annotations, which each slice repeats.
pub(crate) const MIRRORED_METADATA_BYTES: usize = 16 << 20;

/// Endpoints in one EndpointSlice, as upstream: a change of one endpoint sends at most this many again.
pub const SLICE_ENDPOINTS: usize = 100;

/// How often the garbage collector retries a delete that conflicts with an irrelevant change, before it requeues the
/// object.
pub const COLLECT_RETRIES: usize = 5;
/// Timeout for collecting one object: objects of aggregated APIs are deleted by servers that may hang.
pub const COLLECT_TIME: Duration = Duration::from_secs(10);
/// Retries after which the garbage collector logs that it cannot look up an owner: about 40 s, enough to discover a
/// new kind.
pub(crate) const OWNER_QUIET_RETRIES: u32 = 13;
/// Owners deleted with the orphan policy that the garbage collector remembers, for dependents that it sees late.
pub(crate) const ORPHANED_OWNERS: usize = 50_000;

/// Period of the pod garbage collector, and how long a node must be missing before its pods are deleted. Upstream's
/// values.
pub const POD_GC_PERIOD: Duration = Duration::from_secs(20);
pub const NODE_QUARANTINE: Duration = Duration::from_secs(40);

/// Terminated pods retained for inspection, as upstream. Beyond this number the oldest are deleted.
pub const ENDED_PODS: usize = 12_500;

/// Backoff before a Job's first failed pod is replaced. It doubles with each failure up to the maximum. Upstream's
/// values.
pub const JOB_BACKOFF: Duration = Duration::from_secs(10);
pub const JOB_BACKOFF_MAX: Duration = Duration::from_secs(600);
/// Most uids in a Job's `status.uncountedTerminatedPods`, as upstream: about 20 KB.
pub const UNCOUNTED_PODS: usize = 500;

/// Missed runs of a CronJob above which an Event warns that its clock or deadline may be wrong. Upstream's value.
pub const MISSED_RUNS: i64 = 100;

/// Batching delay for pod changes, per pod that the object already has, and its maximum. One pass over all pods of a
/// Service or ReplicaSet takes about a tenth of the delay, so even the largest leaves CPU time for others.
pub const ENDPOINTS_PAUSE: Duration = Duration::from_micros(100);
pub const ENDPOINTS_PAUSE_MAX: Duration = Duration::from_millis(500);
pub const REPLICAS_PAUSE: Duration = Duration::from_micros(20);
pub const REPLICAS_PAUSE_MAX: Duration = Duration::from_millis(200);
/// Batching delay for pod changes before NetworkPolicies are reconciled: each reconcile may scan all pods.
pub const POLICY_PAUSE: Duration = Duration::from_millis(100);
/// Distinct peers with selectors in one NetworkPolicy. Real policies have a few dozen at most.
pub(crate) const POLICY_PEERS: usize = 500;
/// Distinct peers with selectors in the NetworkPolicies of a namespace. Each costs a scan of the pods.
pub(crate) const NAMESPACE_POLICY_PEERS: usize = 2000;
/// Addresses that are published for those peers, and that every agent caches: ten times all pods of a dual-stack
/// cluster with 10,000.
pub(crate) const NAMESPACE_POLICY_ADDRESSES: usize = 200_000;
/// EndpointSlices that these addresses need. With named ports, each pod can need a slice of its own.
pub(crate) const NAMESPACE_POLICY_SLICES: usize = 6000;

/// How long a pod may stay after its eviction was granted before it counts as healthy again, and how long it may carry
/// `DisruptionTarget` without terminating. Upstream's value.
pub const DISRUPTION_TIMEOUT: Duration = Duration::from_secs(120);
/// Retry delay for a PDB whose pods could not be counted. It is long because a controller without `scale` rarely gains
/// one.
pub const DISRUPTION_RETRY: Duration = Duration::from_secs(30);
/// Timeout for reading the `scale` of a pod's owner. Other PDBs wait meanwhile.
pub const SCALE_TIME: Duration = Duration::from_secs(5);

/// How long namespace deletion caches API discovery, and how often the garbage collector repeats discovery (upstream's
/// value). Discovery costs one request per API group.
pub const KINDS_AGE: Duration = Duration::from_secs(10);
pub const KINDS_PERIOD: Duration = Duration::from_secs(30);
/// Retry delay after a failed discovery.
pub const KINDS_RETRY: Duration = Duration::from_secs(1);
/// How long the garbage collector waits for every kind to be listed before it continues without the rest (upstream's
/// value). One unreadable kind must not block the collection of all others.
pub const GC_SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// Resync period of each ResourceQuota, even if no change is known. Upstream's value.
pub const QUOTA_PERIOD: Duration = Duration::from_secs(300);

/// Page size and concurrent deletes while a namespace is emptied: about one proposal batch, and pages that take a few
/// milliseconds to read.
pub const NAMESPACE_PAGE: u32 = 500;
pub const NAMESPACE_DELETES: usize = 16;
/// API groups that are emptied concurrently: normally more than there are slow aggregated servers.
pub const NAMESPACE_GROUPS: usize = 16;

/// Longest wait until a bootstrap token is checked again: it expires by the wall clock, which can be adjusted.
pub const TOKEN_RECHECK: Duration = Duration::from_secs(3600);

/// Upper bound on the duration of a node's Lease. Agents write 40 seconds, and a wrong value must not keep pods on a
/// dead node.
pub const MAX_LEASE_DURATION: Duration = Duration::from_secs(60);

/// Pods of lost or tainted nodes that are written concurrently. Each write may wait for a webhook that ran on such a
/// node.
pub(crate) const NODE_POD_WRITES: usize = 32;
/// Longest backoff of a failed write to such a node or pod. Services send traffic to the pod meanwhile.
pub(crate) const NODE_RETRY: Duration = Duration::from_secs(30);
/// How long a new node may take to post its first status. Upstream's value.
pub(crate) const NODE_STARTUP_GRACE: Duration = Duration::from_secs(60);
/// Shortest interval between two checkpoints of a node's eviction or detach timers. Each is a write to the Node.
pub(crate) const COUNTDOWN_CHECKPOINT: Duration = Duration::from_secs(5);
/// Checkpoints during a long timer, at least. A change of leader loses the time since the last one.
pub(crate) const COUNTDOWN_CHECKPOINTS: u32 = 10;
/// Time that a resumed timer has left at least, so that a node which recovered during an outage can report that.
pub(crate) const COUNTDOWN_RESUMED: Duration = Duration::from_secs(10);

/// Time between evictions from two unhealthy nodes of a zone (upstream's 0.1 nodes a second). The other nodes must
/// absorb the pods, and a control plane fault does little harm before somebody notices it.
pub const EVICTION_PERIOD: Duration = Duration::from_secs(10);
/// The eviction period in a large zone in partial disruption (upstream's 0.01 nodes a second).
pub const EVICTION_PERIOD_REDUCED: Duration = Duration::from_secs(100);
/// A zone with more nodes than this is large. In a small zone, evictions stop during partial disruption, because the
/// pods have nowhere to go. Upstream's value.
pub const LARGE_ZONE: usize = 50;
/// A zone is in partial disruption when at least this percentage of its nodes, and more than this number, are
/// unhealthy. Upstream's values.
pub const ZONE_LOST_PERCENT: usize = 55;
pub const ZONE_LOSSES: usize = 2;

/// Names tried for a new revision of a pod template: two templates with one hash are rare, and more in a row are a
/// fault.
pub const REVISION_NAMES: usize = 10;
/// Longest prefix of an owner's name in a ControllerRevision's name, as upstream: with the hash it must fit into 253
/// bytes.
pub const REVISION_PREFIX: usize = 223;

/// Pods of a daemon set that one reconcile creates, and deletes, at most, as upstream: all nodes pull their images at
/// once.
pub const DAEMON_BURST: usize = 250;
/// Backoff before a failed daemon pod is replaced, doubled with each failure on the same node: a node may keep
/// rejecting the pod. Upstream's values.
pub const FAILED_DAEMON_FIRST: Duration = Duration::from_secs(1);
pub const FAILED_DAEMON_MAX: Duration = Duration::from_secs(900);
/// How often expired backoff entries of daemon pods are removed.
pub const FAILED_DAEMON_SWEEP: Duration = Duration::from_secs(60);

/// Sync period of an HPA (upstream's value). Metrics are no fresher than this anyway.
pub const AUTOSCALER_PERIOD: Duration = Duration::from_secs(15);
/// Timeout of one request for a scale or metrics. Upstream waits a minute; here [`WORKERS`] stuck HPAs would then block
/// all others.
pub const AUTOSCALER_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Default scale-down stabilization window of an HPA. Upstream's value.
pub const DOWNSCALE_WINDOW: Duration = Duration::from_secs(300);
/// How long recommendations and scale events are retained: the longest window that an HPA may specify. With one sync
/// per [`AUTOSCALER_PERIOD`] that is 240 entries.
pub const SCALING_MEMORY: Duration = Duration::from_secs(3600);
/// How long a new pod's CPU usage may still reflect its startup, and how soon after its start an unready pod counts as
/// never having been ready. Upstream's values.
pub const CPU_INITIALIZATION: Duration = Duration::from_secs(300);
pub const INITIAL_READINESS: Duration = Duration::from_secs(30);
/// Attempts to write a scale that conflicts with other writers, as upstream.
pub const SCALE_TRIES: u32 = 5;

/// How long a deleted ServiceCIDR stays after its last address is released (upstream's value). By then every server
/// must have stopped allocating from it.
pub const SERVICE_CIDR_GRACE: Duration = Duration::from_secs(10);

/// Timeout for an agent to create or remove a volume's directory. It only creates or renames one directory, whatever
/// that contains.
pub const VOLUME_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Retry delay for a Service that got no load balancer address: one may have become free.
pub const BALANCER_RETRY: Duration = Duration::from_secs(10);
/// Agents that serve cluster DNS to the pods of kubelets.
pub(crate) const DNS_ENDPOINTS: usize = 10;
/// Interval at which an agent is asked whether it has finished cloning a local volume.
pub(crate) const CLONE_POLL: Duration = Duration::from_secs(1);

/// How often a volume is rechecked while it waits for a node to release it.
pub const ATTACHMENT_RECHECK: Duration = Duration::from_secs(15);

/// Most addresses of one load balancer: clients try one or two, and each address is in every copy of the Service.
pub const BALANCER_ADDRESSES: usize = 16;

/// How often the controller checks whether the Gateway API's CRDs were installed or removed. Users wait for this only
/// once.
pub const GATEWAY_CRD_POLL: Duration = Duration::from_secs(5);
/// How often the caches of the Gateway API are compared with the server, and how long they may lag before an alert. A
/// conversion webhook restarts sooner.
pub(crate) const GATEWAY_READ_OVERDUE: Duration = Duration::from_secs(90);
/// Batching delay before all Gateways are planned again, retry delay after a rejected write, and resync period.
pub const GATEWAYS_SETTLE: Duration = Duration::from_millis(100);
pub const GATEWAYS_RETRY: Duration = Duration::from_secs(1);
pub const GATEWAYS_RESYNC: Duration = Duration::from_secs(600);
/// Size of the record of a Gateway's host owners, about 1,000 hosts. It shares the 256 KiB of a Service's annotations
/// with the routes.
pub(crate) const GATEWAY_OWNERS_BYTES: usize = 40 << 10;
/// Namespaces whose routes are cut one by one at a full Gateway, before all others are cut at the same size. Each
/// takes a binary search that compresses the configuration.
pub(crate) const GATEWAY_FIT_ROUNDS: usize = 4;
/// The highest compression ratio that a namespace is credited with at a full Gateway. Beyond it, the limit of the
/// uncompressed configuration is reached first.
pub(crate) const GATEWAY_COMPRESSION_RATIO: usize = 200;
/// Addresses in a Gateway's status. Its CRD rejects more, which a dual-stack Service can have.
pub(crate) const GATEWAY_ADDRESSES: usize = 16;

/// Problems of one kind that an Ingress's Event names. An Event's message is cut at 1 KiB.
pub(crate) const INGRESS_EVENT_ITEMS: usize = 5;
/// The pause between two rounds of polling the Ingress proxies. An unchanged report is a few bytes.
pub(crate) const INGRESS_POLL: Duration = Duration::from_secs(2);
/// Timeout for the report of one proxy, and so the longest that a hung agent delays a round.
pub(crate) const INGRESS_POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// The nodes that one round polls, so that its cost does not grow with the cluster.
pub(crate) const INGRESS_POLLED_NODES: usize = 16;
/// How long a proxy's report counts after it has stopped responding. Restarting an agent then rewrites no Ingress.
pub(crate) const INGRESS_REPORT_AGE: Duration = Duration::from_secs(20);
/// The pause after writing the status of an Ingress. Every agent receives each write.
pub(crate) const INGRESS_STATUS_PAUSE: Duration = Duration::from_millis(100);
/// The paths in the status of an Ingress. All its annotations together may have 256 KiB.
pub(crate) const INGRESS_STATUS_ROUTES: usize = 50;
/// Characters of a message in the status of an Ingress, which is about what fits into an Event.
pub(crate) const INGRESS_STATUS_MESSAGE: usize = 1000;
/// The pods of an Ingress's backend that are checked against NetworkPolicies. They rarely differ.
pub(crate) const INGRESS_POLICY_PODS: usize = 16;
/// How often that check is repeated, for changes of pods, nodes and namespaces. A changed policy is checked at once.
pub(crate) const INGRESS_POLICY_RECHECK: Duration = Duration::from_secs(30);

/// Concurrent ACME orders. Each mostly waits, and CAs limit requests per second.
pub const ACME_ORDERS: usize = 4;
/// Timeout of an ACME order, which normally takes seconds.
pub const ACME_ORDER: Duration = Duration::from_secs(180);
/// Timeout of one ACME request, from connecting to the end of the response.
pub const ACME_REQUEST: Duration = Duration::from_secs(30);
/// Largest ACME response. The largest real one, a certificate chain, has a few thousand bytes.
pub const ACME_RESPONSE_BYTES: usize = 1 << 20;
/// Hosts of one certificate, as at Let's Encrypt.
pub const ACME_HOSTS: usize = 100;
/// Propagation delay for a challenge to reach the agents, and for a new certificate to reach the caches. Agents do not
/// acknowledge it (ADR 29).
pub const ACME_SPREAD: Duration = Duration::from_secs(3);
/// Minutes until the next order after the first, second and each further one that failed. Let's Encrypt allows five
/// failures an hour for a host.
pub const ACME_RETRY_MINUTES: [u64; 4] = [1, 5, 20, 60];
/// The last of those pauses then doubles up to this. Let's Encrypt blocks a host after 1,152 failures in a row.
pub(crate) const ACME_RETRY_MAX: Duration = Duration::from_secs(24 * 3600);
/// The period in which orders are counted. Let's Encrypt allows an account 300 in it.
pub(crate) const ACME_WINDOW: Duration = Duration::from_secs(3 * 3600);
/// Orders of the cluster within [`ACME_WINDOW`].
pub(crate) const ACME_CLUSTER_ORDERS: usize = 280;
/// Orders of one namespace within [`ACME_WINDOW`]. Let's Encrypt issues no more for a domain in a week.
pub(crate) const ACME_NAMESPACE_ORDERS: usize = 50;
/// How often certificates are checked for renewal. They are valid for days at least.
pub const ACME_RECHECK: Duration = Duration::from_secs(60);
/// Shortest time between two checks that changes trigger: each reads all ordered certificates.
pub const ACME_SETTLE: Duration = Duration::from_secs(1);

/// Size of the annotation with an HPA's history. An hour with a scale event at every sync fits. A longer history is not
/// stored, and the next leader starts a new one.
pub(crate) const SCALING_HISTORY_BYTES: usize = 16 << 10;

/// Days without a use after which an auto-generated service account token is invalidated, and then again until it is
/// deleted. Upstream's default.
pub(crate) const LEGACY_TOKEN_UNUSED_DAYS: i64 = 365;
/// How often each token Secret is checked for that. Upstream's value.
pub(crate) const LEGACY_TOKEN_RECHECK: Duration = Duration::from_secs(24 * 3600);

/// How often fencing checks that the cluster has enough machines.
pub(crate) const FENCING_RECHECK: Duration = Duration::from_secs(15);
/// The longest backoff of a node in the fencing controller.
pub(crate) const FENCING_RETRY: Duration = Duration::from_secs(2);
/// How long before a fence the leader tests that the node's record can be written. An agent retries every second.
pub(crate) const FENCING_GRACE: Duration = Duration::from_secs(5);
/// Concurrent deletions of a fenced node's pods. One at a time, the last pod of a full node would wait for seconds.
pub(crate) const FENCING_DELETIONS: usize = 16;

/// The longest pause of a namespace's controllers that counts. A restore asks for an hour; the rest is for clock skew.
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(2 * 3600);
/// How often a key in a paused namespace is checked again, since no event marks the expiry of a pause.
pub(crate) const PAUSE_POLL: Duration = Duration::from_secs(30);
/// How long an agent keeps a deleted ephemeral volume, for a restore of the whole cluster.
pub(crate) const EPHEMERAL_VOLUME_RETENTION: Duration = Duration::from_secs(3600);
/// How often an unfinished restore of a namespace is reported as an Event.
pub(crate) const RESTORE_REMINDER: Duration = Duration::from_secs(300);
/// How soon an agent that did not respond is asked again for its deleted volumes. Pods may be waiting for them.
pub(crate) const DELETED_VOLUMES_RETRY: Duration = Duration::from_secs(5);
