//! Every bound of this crate, with its reason (I11). The rest of the agent shares some of them.

use std::time::Duration;

/// Concurrent DNS queries over UDP that wait for no upstream resolver. Further ones are dropped, and clients retry.
pub const DNS_IN_FLIGHT: usize = 512;
/// DNS queries that wait for an upstream resolver, each with a socket. Further ones get SERVFAIL.
pub(crate) const DNS_FORWARDED: usize = 512;
/// Under each of these two limits, one client may hold this many times what is free: half when it is alone.
pub(crate) const DNS_QUERY_SHARE: usize = 1;
/// ExternalName Services that one DNS query follows. A longer chain is taken for a loop, and gets SERVFAIL.
pub(crate) const DNS_ALIASES: usize = 8;
/// Longest DNS query, which bounds the memory of those that wait. Real ones have a few hundred bytes at most.
pub(crate) const DNS_QUERY_BYTES: usize = 4096;
/// DNS connections that have needed an upstream resolver; one client may hold half. On further ones, such queries get
/// SERVFAIL.
pub(crate) const DNS_FORWARDED_CONNECTIONS: usize = 128;
/// Concurrent DNS connections over TCP that have needed no upstream resolver.
pub const DNS_CONNECTIONS: usize = 128;
/// One client may use 1/N of the DNS connections, so a pod that floods its node's DNS cannot starve the others.
pub const DNS_SHARE: usize = 8;
/// Idle timeout of a DNS connection.
pub const DNS_IDLE: Duration = Duration::from_secs(10);
/// Timeout of one attempt at an upstream resolver.
pub const DNS_UPSTREAM: Duration = Duration::from_secs(2);
/// Maximum backoff between health checks of an unresponsive upstream resolver.
pub const DNS_UPSTREAM_PAUSE: Duration = Duration::from_secs(10);
/// Queries that wait for upstream resolvers of which none works. Further ones fail at once, so that they do not use up
/// a client's share, which the names of other resolvers need too.
pub(crate) const DNS_WAITING_IN_OUTAGE: usize = 16;
/// Cached upstream responses. Each is at most [`DNS_CACHED_BYTES`] long, so the cache is at most 16 MiB.
pub const DNS_CACHE: usize = 4096;
/// See [`DNS_CACHE`].
pub const DNS_CACHED_BYTES: usize = 4096;
/// Maximum TTL of a cached upstream response, in seconds. CoreDNS's default in Kubernetes.
pub const DNS_CACHED: u32 = 30;
/// Seconds a cluster name may be cached. Upstream's CoreDNS default is 30; endpoints move faster than that here.
pub const DNS_TTL: u32 = 5;
/// Maximum size of a UDP response without EDNS.
pub const DNS_UDP_PLAIN: usize = 512;
/// Maximum size of a UDP response with EDNS; below the usual fragmentation point.
pub const DNS_UDP_EDNS: usize = 1232;
/// Ready endpoints of one service port that the proxy spreads over; a verdict map of this size is still cheap.
pub const ENDPOINTS_PER_PORT: usize = 4096;
/// Changes are collected this long before a rule transaction, so that a rollout is tens of transactions, not thousands.
pub const PROXY_SETTLE: Duration = Duration::from_millis(50);
/// Concurrent client connections to Ingresses and Gateways; further ones are closed at once. The buffers of an idle
/// connection take about 20 KiB.
pub const INGRESS_CONNECTIONS: usize = 10_000;
/// One client address, or IPv6 /64, may hold this many times the free connections: 7,500 when it is alone.
pub(crate) const INGRESS_CLIENT_SHARE: usize = 3;
/// Timeout for an HTTP client's first byte, and for its TLS handshake.
pub const HTTP_HELLO: Duration = Duration::from_secs(10);
/// Timeout for reading request headers, and the keep-alive timeout between requests. Browsers use about the same.
pub const HTTP_HEAD: Duration = Duration::from_secs(60);
/// Maximum size of a request's headers. Some browsers send 16 KiB of cookies.
pub const HTTP_HEADERS: usize = 64 << 10;
/// Interpretations of one request path that are checked against access control and rewrites. A path with more gets 400.
/// One that contains a URL, encoded twice, has about ten.
pub(crate) const PATH_INTERPRETATIONS: usize = 64;
/// Their total size, which bounds the CPU time of a request.
pub(crate) const PATH_INTERPRETATION_BYTES: usize = 128 << 10;
/// Concurrent streams of one HTTP/2 connection, as most servers allow.
pub const INGRESS_STREAMS: u32 = 128;
/// How long a proxy without a predecessor waits for its Secrets before it serves. Sites that need none must not depend on
/// a server.
pub(crate) const INGRESS_FIRST_SECRETS: Duration = Duration::from_secs(2);
/// First pause before unusable Secrets are read again, as after a refusal by a server that lags. It doubles up to
/// [`REFERENCE_AGE`].
pub(crate) const INGRESS_SECRET_RETRY: Duration = Duration::from_secs(2);
/// The data of a namespace's Secrets may have 1/N of its budget, because the agent and the proxy each have copies.
pub(crate) const INGRESS_SECRET_SHARE: usize = 4;
/// How often a draining proxy checks whether clients are left.
pub(crate) const INGRESS_DRAIN_POLL: Duration = Duration::from_millis(200);
/// Timeout for connecting to a pod.
pub const INGRESS_CONNECT: Duration = Duration::from_secs(3);
/// Pods that are tried for one request.
pub const INGRESS_TRIES: usize = 3;
/// How long requests avoid a pod after a failed connection. Short, because then only one request tries it.
pub(crate) const INGRESS_EJECTION: Duration = Duration::from_secs(5);
/// Requests that one pod has lost and that are sent again, per [`INGRESS_RESEND_PERIOD`]. Enough for those in flight
/// at a crash, while pods that fail under load do not get each request three times.
pub(crate) const INGRESS_RESENDS: usize = 256;
/// See [`INGRESS_RESENDS`].
pub(crate) const INGRESS_RESEND_PERIOD: Duration = Duration::from_secs(10);
/// Largest request body that is kept for a retry. It covers API calls; uploads are streamed.
pub(crate) const INGRESS_REPLAY_BYTES: u32 = 64 << 10;
/// Total size of those bodies. Further requests are streamed, and not resent.
pub(crate) const INGRESS_REPLAY_MEMORY: usize = 16 << 20;
/// Longest pause of a client within such a body, as in nginx. No pod has the request yet, so none can time it out.
pub(crate) const INGRESS_REPLAY_PAUSE: Duration = Duration::from_secs(60);
/// Largest request body that is sure to fit into a pod's TCP receive buffer, which starts at 128 KiB.
pub(crate) const INGRESS_SMALL_BODY: u64 = 32 << 10;
/// A connection fails if the pod's machine acknowledges nothing for this long. Streams outlast a shorter outage.
pub(crate) const INGRESS_SILENCE: Duration = Duration::from_secs(20);
/// TCP keepalive probes in the second half of [`INGRESS_SILENCE`], so that a few lost packets end no connection.
pub(crate) const INGRESS_KEEPALIVE_PROBES: u32 = 5;
/// Trusted proxies that one request may have passed, which bounds the CPU time for its `X-Forwarded-For`.
pub(crate) const FORWARDED_HOPS: usize = 16;
/// Longest PROXY protocol header. The TLVs of load balancers take a few hundred bytes.
pub(crate) const PROXY_HEADER_BYTES: usize = 4096;
/// Lines of the access log that wait for the disk, about 2 MiB. Further ones are dropped and counted.
pub(crate) const ACCESS_LOG_QUEUE: usize = 4096;
/// Lines of the access log in one write.
pub(crate) const ACCESS_LOG_BATCH: usize = 256;
/// Bytes that the access log keeps of each field that a client chooses.
pub(crate) const ACCESS_LOG_FIELD_BYTES: usize = 512;
/// Size at which the access log is rotated, as the kubelet's default for containers.
pub(crate) const ACCESS_LOG_FILE_BYTES: u64 = 10 << 20;
/// Rotated files of the access log that are kept, as the kubelet's default for containers.
pub(crate) const ACCESS_LOG_ROTATED_FILES: usize = 4;
/// Idle timeout of a pooled connection to a pod.
pub const INGRESS_IDLE: Duration = Duration::from_secs(30);
/// How often the status of Ingresses is brought up to date, so that a rollout costs few reports.
pub(crate) const INGRESS_STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Pods whose failed connections are tracked for that status. More than the pods of several lost nodes.
pub(crate) const INGRESS_SUSPECTS: usize = 4096;
/// Simultaneous connections that test whether such pods still fail.
pub(crate) const INGRESS_PROBES: usize = 32;
/// The pause between two tests of one pod, and so the time for which a repaired pod is still reported.
pub(crate) const INGRESS_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Idle pooled connections per pod.
pub const INGRESS_IDLE_CONNECTIONS: usize = 64;
/// How long a failed request to `auth-url` is reported if no other follows: enough for a person to ask why.
pub(crate) const INGRESS_AUTH_FAILURE_AGE: Duration = Duration::from_secs(120);
/// Timeout of an external authentication service, and of a password check with its wait for a turn.
pub(crate) const INGRESS_AUTH: Duration = Duration::from_secs(30);
/// Passwords that are hashed at once. Anybody can cause that work, which must not take all of a node's CPUs.
pub(crate) const PASSWORD_CHECKS: usize = 1;
/// Highest bcrypt cost, which takes about a second. `htpasswd -B` uses 5, and most libraries 10 or 12.
pub(crate) const BCRYPT_COST: u32 = 14;
/// Longest `user:password`, in bytes. MD5-crypt hashes the password 2,000 times.
pub(crate) const CREDENTIALS_BYTES: usize = 1024;
/// Age at which a cached ConfigMap or Secret is read again, so that volumes update within 60-90 s, as upstream.
pub const REFERENCE_AGE: Duration = Duration::from_secs(45);
/// How long irreversible decisions (starting a pod, returning NXDOMAIN, writing rules) wait for a server to confirm
/// state restored from a checkpoint. A reachable server responds within this time, even after one failover.
pub const CONFIRM_WAIT: Duration = Duration::from_secs(3);
