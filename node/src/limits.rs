//! Every bound of the agent, with its reason (I11).

use std::time::Duration;

pub use pintle_dataplane::limits::*;

#[doc(hidden)]
pub use crate::compat::limits::*;

/// Heartbeat interval of a node's session, unless the cluster is large.
pub const SESSION_BEAT: Duration = Duration::from_secs(1);
/// Lease renewal interval of an agent in a large cluster that cannot open a session.
pub(crate) const LARGE_CLUSTER_RENEW: Duration = Duration::from_secs(15);
/// Shortest time on one connection before an agent of a large cluster moves to a server that it prefers.
pub(crate) const REBALANCE_EARLIEST: Duration = Duration::from_secs(60);
/// The longest. 5,000 agents then make about 15 moves a second, a tenth of what servers admit after a failover.
pub(crate) const REBALANCE_LATEST: Duration = Duration::from_secs(300);
/// A server that an agent loses sooner than this after moving there may be flapping.
pub(crate) const REBALANCE_PROVEN: Duration = Duration::from_secs(3600);
/// The agent's next move then waits this much longer, and twice as long after each further such loss.
pub(crate) const REBALANCE_HOLD_DOWN: Duration = Duration::from_secs(600);
/// The longest such pause.
pub(crate) const REBALANCE_HOLD_DOWN_MAX: Duration = Duration::from_secs(4 * 3600);
/// Nodes of one process that join concurrently. Without a limit, thousands of simulated nodes would all time out.
pub const JOINS: usize = 32;
/// Default maximum of pods per node: upstream's default, and a /24 holds 254 addresses.
pub const MAX_PODS: usize = 110;
/// Containers per pod that the agent handles. The API server rejects oversized specs long before.
pub const CONTAINERS_PER_POD: usize = 256;
/// Statuses waiting to be sent. One per pod (latest wins), so this only bounds a flood of pods.
pub const STATUS_WAITING: usize = 4096;
/// A pod status that admission denied is sent again at the pod's first sync after this time.
pub(crate) const STATUS_DENIED_RETRY: Duration = Duration::from_secs(10);
/// How long such a denial is remembered. It is longer than any pause between two syncs.
pub(crate) const STATUS_DENIED_KEPT: Duration = Duration::from_secs(3600);
/// Concurrent status patches: enough to hide latency, few enough not to flood a server after an outage.
pub const STATUS_IN_FLIGHT: usize = 8;
/// Containers and host-network sandboxes being created at once. runc is CPU-bound; more in parallel only delays all.
pub const STARTS_IN_FLIGHT: usize = 8;
/// Sandboxes on the pod network being created at once. They have their own limit, because a CNI plugin may hang until
/// its daemon's containers have started.
pub(crate) const CNI_STARTS_IN_FLIGHT: usize = 8;
/// Largest gRPC response accepted from the container runtime. A full list of 500 pods is below 2 MiB.
pub const RUNTIME_MESSAGE: usize = 16 << 20;
/// Deadline of a runtime call that should return at once, such as a list or a status.
pub const RUNTIME_CALL: Duration = Duration::from_secs(30);
/// Deadline of a runtime call that changes a container, or removes a sandbox or an image. A container's grace period
/// is added. The default of the kubelet's `--runtime-request-timeout`.
pub const RUNTIME_SANDBOX_CALL: Duration = Duration::from_secs(120);
/// Deadline of sandbox creation, which runs CNI plugins and may boot a virtual machine. The kubelet's default.
pub(crate) const RUNTIME_SANDBOX_CREATION: Duration = Duration::from_secs(240);
/// Minimum time between a container's stop signal and SIGKILL, even if hooks have used up the grace period. Upstream's
/// value; it lets the process close its files.
pub const STOP_GRACE_MIN: Duration = Duration::from_secs(2);
/// Timeout of a postStart hook. Upstream has none, but a hook that hangs for a day will never finish.
pub const POST_START: Duration = Duration::from_secs(24 * 3600);
/// Bytes of the node's /etc/hosts that are copied for hostNetwork pods.
pub const HOSTS_FILE: u64 = 1 << 20;
/// Deadline for the import of an image from a file.
pub const IMAGE_IMPORT: Duration = Duration::from_secs(600);
/// Interval at which all containers are relisted to notice state changes. The period of the kubelet's PLEG.
pub const RELIST: Duration = Duration::from_secs(1);
/// Interval between log lines about an unresponsive runtime: often enough to be at the end of the log, rarely enough
/// not to drown the rest.
pub const RUNTIME_DOWN_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// A pod worker syncs its pod at least this often.
pub const RESYNC: Duration = Duration::from_secs(60);
/// Delay before a pod is synced again after a panic, unless the pod changes. The same input would panic again.
pub(crate) const SYNC_AFTER_PANIC: Duration = Duration::from_secs(30);
/// Factor by which a simulated node stretches its periodic syncs, because thousands share one CPU.
pub const SIMULATED_SLOWDOWN: u32 = 15;
/// Retry interval of a deferred in-place resize.
pub const RESIZE_RETRY: Duration = Duration::from_secs(10);
/// Crash-loop and image-pull backoff.
pub const BACKOFF_FIRST: Duration = Duration::from_secs(10);
/// Ceiling of the crash-loop and image-pull backoff.
pub const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// How often a container that waits for a Secret, a ConfigMap or an imported image checks for it. Someone who supplies
/// it expects the pod to start.
pub(crate) const START_RECHECK: Duration = Duration::from_secs(10);
/// A container that ran this long starts again without backoff.
pub const BACKOFF_FORGET: Duration = Duration::from_secs(600);
/// Bytes of a termination message file that are read (upstream's bound).
pub const TERMINATION_MESSAGE: u64 = 4096;
/// Bytes and lines of log used as the termination message on error.
pub const TERMINATION_LOG_BYTES: u64 = 2048;
/// See [`TERMINATION_LOG_BYTES`].
pub const TERMINATION_LOG_LINES: i64 = 80;
/// Body bytes an HTTP probe reads before it stops reading.
pub const PROBE_BODY: usize = 10 << 10;
/// Output of an exec probe that ends up in an event.
pub const PROBE_OUTPUT: usize = 1024;
/// An exec probe that timed out counts as failed only if the runtime then responds within this time.
pub(crate) const PROBE_RUNTIME_CHECK: Duration = Duration::from_secs(1);
/// Redirects an HTTP probe follows.
pub const PROBE_REDIRECTS: usize = 10;
/// ConfigMaps and Secrets cached per agent, so that restarts do not need a server (I10).
pub const REFERENCES_CACHED: usize = 2048;
/// Timeout of a read from a server when a cached value could be used instead (I10).
pub const REFERENCE_WAIT: Duration = Duration::from_secs(2);
/// After such a timeout, cached values are used for this long without contacting a server.
pub const REFERENCE_SILENCE: Duration = Duration::from_secs(10);
/// How long a pod's deletion waits for its RunPodSandbox. A cancelled call can leave a shim that no CRI call removes.
pub(crate) const SANDBOX_START_WAIT: Duration = Duration::from_secs(30);
/// Initial backoff of a volume's setup or teardown. Most failures are short-lived races.
pub(crate) const VOLUME_RETRY: Duration = Duration::from_millis(500);
/// Maximum backoff of a volume's teardown, for which the pod's deletion waits.
pub(crate) const VOLUME_TEARDOWN_RETRY_MAX: Duration = Duration::from_secs(5);
/// How long the agent watches for the mount of a NodePublishVolume that it gave up. Several times the call's timeout.
pub(crate) const LATE_PUBLISH_WATCH: Duration = Duration::from_secs(600);
/// Concurrent operations on one pod's projected volumes and emptyDirs, and again on its other volumes except those of
/// CSI drivers. Each can hold a thread.
pub(crate) const VOLUME_OPERATIONS: usize = 8;
/// Timeout for the service account tokens of one volume. The next refresh must come before a 10-minute token expires.
pub(crate) const TOKEN_REQUEST: Duration = Duration::from_secs(30);
/// Age at which a service account token is renewed whatever its lifetime, as the API documents.
pub(crate) const TOKEN_RENEWAL_MAX: Duration = Duration::from_secs(24 * 3600);
/// Bytes of one projected volume; ConfigMap and Secret are bounded at 1 MiB each by the API server.
pub const PROJECTED_BYTES: usize = 16 << 20;
/// Size of the tmpfs of a volume with secrets. During an update it holds two generations of [`PROJECTED_BYTES`], each
/// file rounded up to pages. Only written pages use memory.
pub const SECRET_VOLUME_BYTES: usize = 4 * PROJECTED_BYTES;
/// Log, exec and port-forward streams one agent serves at once. Every forwarded TCP connection is one.
pub const STREAMS: usize = 512;
/// Frames in flight per direction of such a stream.
pub const STREAM_FRAMES: usize = 32;
/// Largest payload of one frame; keeps one stream from filling the shared connection.
pub const FRAME_BYTES: usize = 32 << 10;
/// Longest log line that is kept whole; longer ones are passed on in pieces.
pub const LOG_LINE: usize = 1 << 20;
/// Size at which a container log is rotated (upstream's default).
pub const LOG_ROTATE_BYTES: u64 = 10 << 20;
/// Rotated files kept per container log.
pub const LOG_FILES: usize = 4;
/// Largest SPDY frame taken from the runtime's streaming server.
pub const SPDY_FRAME: usize = 1 << 20;
/// Interval at which the kernel's table is compared with the loaded rules. It bounds the outage of Service traffic
/// after a flush, and runs nft only if the ruleset has changed.
pub const PROXY_VERIFY: Duration = Duration::from_secs(3);
/// The largest listing of nft that is cached. It bounds the memory that many Services cost an idle agent.
pub(crate) const NFT_CACHED_BYTES: usize = 1 << 20;
/// How long a listing is cached. A table that ends with its owning process disappears without a transaction.
pub(crate) const NFT_CACHE_AGE: Duration = Duration::from_secs(60);
/// If the table is slow to list, verification takes at most 1/N of the time.
pub const PROXY_VERIFY_SHARE: u32 = 20;
/// Maximum interval between two verifications.
pub const PROXY_VERIFY_MAX: Duration = Duration::from_secs(60);
/// Bytes of a table listing that are compared: about 50,000 chains. A larger table is only checked for existence.
pub const PROXY_LISTING: u64 = 16 << 20;
/// nftables sets for Services. Further Service ports get a rule for each endpoint, and session affinity by a hash.
pub(crate) const PROXY_SETS: usize = 1000;
/// Bytes of the UDP conntrack listing that are examined at a time: about 100,000 entries. The rest time out.
pub const PROXY_CONNECTIONS: u64 = 16 << 20;
/// The best-ranked nodes for a load balancer address, which repeat its holder's heartbeats for a node that misses them.
pub const BALANCER_CANDIDATES: usize = 4;
/// One step of the election for load balancer addresses. The `_TICKS` limits count these.
pub(crate) const ADDRESS_TICK: Duration = Duration::from_millis(100);
/// Ticks between the heartbeats of a node that holds addresses.
pub(crate) const ADDRESS_HEARTBEAT_TICKS: u64 = 2;
/// Ticks without a heartbeat after which the first standby asks the holder's kernel.
pub(crate) const ADDRESS_SILENCE_TICKS: u64 = 3;
/// Unanswered ARP or NDP probes, one in each tick, after which a standby takes an address.
pub(crate) const ADDRESS_PROBES: u64 = 3;
/// Ticks that each further standby waits longer: enough to hear the one before it, whatever the phase of their ticks.
pub(crate) const ADDRESS_STAGGER_TICKS: u64 = 2;
/// Ticks that a move may take. After that a node gives up an address that it cannot serve or add.
pub(crate) const ADDRESS_SETTLE_TICKS: u64 = 30;
/// Ticks for which a silent holder's process may be restarting: more than `ADDRESS_ADOPTION` and a lease.
pub(crate) const ADDRESS_ABSENCE_TICKS: u64 = 120;
/// Ticks without its agent after which a node hands its addresses over. A restart or an upgrade takes less.
pub(crate) const ADDRESS_AGENT_TICKS: u64 = 100;
/// Ticks for which open TCP connections continue through an address's previous holder: ten minutes, to outlast a drain.
pub(crate) const ADDRESS_DRAIN_TICKS: u64 = 6000;
/// How long a node repeats its announcements quickly. It is short because hundreds of addresses may move at once.
pub(crate) const ADDRESS_BURST: Duration = Duration::from_millis(1500);
/// How long a new dataplane process renews its predecessor's addresses before the agent has told it about them.
pub(crate) const ADDRESS_ADOPTION: Duration = Duration::from_secs(8);
/// How long a node that shuts down waits for others to take its addresses. The last able node waits in vain.
pub(crate) const ADDRESS_HANDOVER: Duration = Duration::from_secs(3);
/// Interval between checks while the kernel is not ready for load balancer addresses.
pub(crate) const ADDRESS_RETRY: Duration = Duration::from_millis(500);
/// Longest wait of a new pod for its NetworkPolicy rules; then its start fails and is retried.
pub const POLICY_WAIT: Duration = Duration::from_secs(10);
/// nftables rules for the NetworkPolicies of one namespace on one node. Further rules allow no traffic.
pub(crate) const NAMESPACE_POLICY_RULES: usize = 10_000;
/// nftables sets for those rules: one for each peer with selectors, and each list of IP blocks or ports.
pub(crate) const NAMESPACE_POLICY_SETS: usize = 600;
/// Interval at which the kernel's routes to other nodes' pods are compared with the desired ones.
pub const ROUTES_VERIFY: Duration = Duration::from_secs(5);
/// How often sysctls and the machine's firewall are checked: the longest outage of pods after `ufw enable`.
pub(crate) const NETWORK_VERIFY: Duration = Duration::from_secs(3);
/// Longest pause between two checks of a firewall whose rules take long to list.
pub(crate) const FIREWALL_VERIFY_MAX: Duration = Duration::from_secs(15);
/// How long a network task that has worked may fail before the node is NotReady. A firewall reload is over by then.
pub(crate) const NETWORK_GRACE: Duration = Duration::from_secs(10);
/// Longest wait of a new container for the rules of its host ports; then its start fails and is retried.
pub(crate) const HOST_PORTS_WAIT: Duration = Duration::from_secs(10);
/// Characters of a program's error output that go into a Node condition.
pub(crate) const CONDITION_OUTPUT: usize = 300;
/// Concurrent connections to one Service's health check node port; others wait in the listen backlog.
pub const HEALTH_CONNECTIONS: usize = 16;
/// Timeout of such a connection.
pub const HEALTH_CONNECTION: Duration = Duration::from_secs(5);
/// Maximum size of a checkpoint file; a larger one is not saved. 10,000 EndpointSlices take about 20 MiB.
pub const CHECKPOINT_FILE: usize = 64 << 20;
/// Changes are batched this long before a checkpoint file is written. A crash of the agent loses this much.
pub const CHECKPOINT_PAUSE: Duration = Duration::from_secs(2);
/// Average write rate per checkpoint file, in bytes per second; large files are written less often.
pub const CHECKPOINT_RATE: u64 = 1 << 20;
/// Longest pause after a file could not be written (a full disk).
pub const CHECKPOINT_RETRY_MAX: Duration = Duration::from_secs(60);
/// Timeout for reading the Node from the API before the agent rejects a pod based on its cached copy.
pub const NODE_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Deadline of one helper program (nft, conntrack, ctr).
pub const PROGRAM: Duration = Duration::from_secs(60);
/// Interval at which eviction signals (memory, disk) are checked. The kubelet's default.
pub const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
/// How long a pressure condition stays set after the pressure ends. The kubelet's default transition period.
pub const PRESSURE_HOLD: Duration = Duration::from_secs(300);
/// Measuring the disk usage of pods takes at most 1/N of the time.
pub const PRESSURE_SHARE: u32 = 20;
/// Longest delay of an eviction check by the measurement of pods with disk limits. A later check uses a slower result.
pub(crate) const DISK_USAGE_WAIT: Duration = Duration::from_secs(1);
/// Longest wait for an evicted pod to stop before the next one is evicted.
pub const EVICTION_WAIT: Duration = Duration::from_secs(30);
/// How long a critical pod waits for the first sync of other pods, and for victims beyond their grace period. A pod
/// that is stuck must not keep it from starting.
pub(crate) const PREEMPTION_WAIT: Duration = Duration::from_secs(15);
/// Longest pause of disk evictions while an evicted pod's files are being deleted. Millions of files take minutes.
pub(crate) const EVICTION_DELETION_WAIT: Duration = Duration::from_secs(300);
/// Maximum age of the runtime's figures for writable layers: two of containerd's measuring periods.
pub(crate) const LAYER_USAGE_AGE: Duration = Duration::from_secs(20);
/// How long the layers of removed containers count as free space. containerd deletes them in the background, after 50
/// times the duration of its average garbage collection.
pub(crate) const LAYER_DELETION_WAIT: Duration = Duration::from_secs(120);
/// Grace period of an evicted pod, in seconds. The node needs its resources at once.
pub const EVICTION_GRACE: i64 = 1;
/// Longest wait after the grace period of a node shutdown for the final pod statuses to reach a server.
pub const SHUTDOWN_STATUS_WAIT: Duration = Duration::from_secs(5);
/// Longest wait at a node shutdown until a server has stored that the pods are not ready.
pub(crate) const SHUTDOWN_WITHDRAW_WAIT: Duration = Duration::from_secs(5);
/// How long the pods serve after that, while EndpointSlices and the rules of other nodes follow, and requests end.
pub(crate) const SHUTDOWN_SETTLE: Duration = Duration::from_secs(3);
/// Longest wait at a node shutdown for addresses to move and Ingress connections to drain.
pub(crate) const SHUTDOWN_DRAIN_WAIT: Duration = Duration::from_secs(15);
/// Interval of image garbage collection while there is no disk pressure.
pub const IMAGE_GC_INTERVAL: Duration = Duration::from_secs(300);
/// Minimum time since an image was pulled or used before it may be garbage collected.
pub const IMAGE_AGE: Duration = Duration::from_secs(120);
/// Age at which CPU and memory usage is sampled again, as in the kubelet.
pub const USAGE_AGE: Duration = Duration::from_secs(10);
/// Longest window over which usage is averaged; older samples say nothing about current usage.
pub const USAGE_WINDOW: Duration = Duration::from_secs(120);
/// Concurrent connections to the kubelet port, and the size of its authorization cache.
pub const KUBELET_CONNECTIONS: usize = 64;
/// Interval at which static pod manifests are read.
pub const STATIC_POD_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for collecting volume stats. Servers wait 4 s for the whole response, of which the first sample takes one.
pub const VOLUME_STATS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of a network mount. `mount` itself would try for two minutes, and the pod retries anyway.
pub const MOUNT: Duration = Duration::from_secs(30);
/// Interval at which the plugin registration directory is scanned.
pub const PLUGIN_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of plugins. A node has a handful.
pub const PLUGINS: usize = 256;
/// Timeout of a plugin's registration handshake.
pub const PLUGIN_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of a CSI call that mounts or unmounts a volume. The kubelet's value.
pub const DRIVER_CALL: Duration = Duration::from_secs(120);
/// Timeout of a call to a DRA plugin. The kubelet's value.
pub(crate) const DRA_CALL: Duration = Duration::from_secs(45);
/// Time after which the ResourceSlices of a DRA driver that has deregistered are deleted. The kubelet's value.
pub(crate) const DRA_DRIVER_ABSENCE: Duration = Duration::from_secs(30);
/// Local volumes that a node clones at the same time. Further clones wait.
pub(crate) const CLONES: usize = 4;
/// Depth of the directories in a local volume that is cloned.
pub(crate) const CLONE_DEPTH: usize = 256;
/// Time after which a clone that no server asks for is deleted.
pub(crate) const CLONE_ABANDONED: Duration = Duration::from_secs(300);
/// Interval at which the disk of deleted local volumes is checked. Pods fill only a small part of the margin in this time.
pub(crate) const DELETED_VOLUMES_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds of the tenth of a disk that deleted local volumes leave free. It covers the reserve of a store on that disk.
pub(crate) const DELETED_VOLUMES_MARGIN_BYTES: (u64, u64) = (1 << 30, 20 << 30);
/// Interval for checking whether a CSI driver's volume limit is due for a refresh. The shortest period that the API
/// accepts.
pub const VOLUME_LIMIT_INTERVAL: Duration = Duration::from_secs(10);
/// How long a pod waits for a notification that its volume is attached, before it checks again.
pub const ATTACHMENT_WAIT: Duration = Duration::from_secs(5);
/// Time after which a pod reports that it is waiting for a CSI call, or for a volume's file system.
pub const DRIVER_SLOW: Duration = Duration::from_secs(10);
/// How long after the agent's start the Node still offers the devices of a plugin that has not registered again. A
/// running plugin takes seconds, and pods that were bound during the restart are not rejected meanwhile.
pub(crate) const DEVICE_PLUGIN_GRACE: Duration = Duration::from_secs(30);
/// Maximum number of devices per plugin.
pub const DEVICES: usize = 4096;
/// Timeout of a device plugin call for a container. The kubelet's value.
pub const DEVICE_CALL: Duration = Duration::from_secs(30);
/// Longest wait for `volumesInUse` to reach a server; the volume is then mounted anyway.
pub const VOLUME_IN_USE_WAIT: Duration = Duration::from_secs(5);
/// Longest wait for a certificate to be signed.
pub const JOIN_CERTIFICATE: Duration = Duration::from_secs(120);
/// Largest response to a node that requests its certificate. A signed CertificateSigningRequest has a few KiB.
pub(crate) const CSR_RESPONSE_BYTES: usize = 1 << 20;
/// Images reported in the Node object (upstream's bound).
pub const IMAGES_REPORTED: usize = 50;
/// Entries and bytes of an image that we build.
pub const IMAGE_ENTRIES: usize = 100_000;

/// Timeout of reading a Secret or ConfigMap that is not cached. Callers retry; a stuck read must not block their
/// others.
pub(crate) const REFERENCE_READ: Duration = Duration::from_secs(15);

/// A container's environment, command and arguments together, after `$(VAR)` expansion. Linux gives a process at most
/// this much, whatever its stack limit.
pub(crate) const EXPANDED_BYTES: usize = 6 << 20;

/// Longest wait for a credential provider plugin. The kubelet's value.
pub(crate) const CREDENTIAL_PLUGIN_TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes that such a plugin may print on each stream. A response with a cloud's token has a few thousand.
pub(crate) const CREDENTIAL_PLUGIN_OUTPUT: u64 = 1 << 20;
/// Characters of its last line on standard error that are logged when it fails.
pub(crate) const CREDENTIAL_PLUGIN_REASON: usize = 512;
/// Cached responses of one plugin: more than a node has repositories. Further ones are used once.
pub(crate) const CREDENTIAL_CACHE_ENTRIES: usize = 1024;

/// The ports of a Service that `pintle why` connects to, and its timeout for each.
pub(crate) const INSPECTED_PORTS: usize = 16;
pub(crate) const INSPECT_CONNECT: Duration = Duration::from_secs(2);
/// The listening sockets of a pod that `pintle why` gets, per protocol and IP family.
pub(crate) const INSPECTED_SOCKETS: usize = 2000;

/// How often fencing's tasks check their shared state; small against its deadlines.
pub(crate) const FENCING_TICK: Duration = Duration::from_millis(250);
/// The least time between two writes to the watchdog, which may sit on a slow bus.
pub(crate) const WATCHDOG_FEED_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of fencing's requests. Slow disks stay below it, and a second attempt fits into the lease.
pub(crate) const FENCING_REQUEST: Duration = Duration::from_secs(5);
/// Pause before fencing tries an unusable watchdog, disk or PVC again.
pub(crate) const FENCING_RETRY: Duration = Duration::from_secs(10);
/// How often a node without a lease checks that its protected pods are still stopped.
pub(crate) const FENCING_RECHECK: Duration = Duration::from_secs(1);
/// How long an exiting agent tries to disarm. By then the lease has ended, and its pods have stopped.
pub(crate) const FENCING_EXIT_WAIT: Duration = Duration::from_secs(13);
/// How long starts still need a server after disarming, so that the checkpoint drops the released pods first.
pub(crate) const FENCING_OFF_DELAY: Duration = Duration::from_secs(10);
/// The grace period of protected pods in a node shutdown, if none is configured.
pub(crate) const FENCING_SHUTDOWN_GRACE: Duration = Duration::from_secs(30);
