//! The settings of a store.

use std::time::Duration;

use crate::audit::AuditOptions;
use crate::auth::TokenOptions;
use crate::compaction::AutoCompaction;
use crate::engine::EngineOptions;
use crate::limits;

/// Settings of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    pub cluster_id: u64,
    pub member_id: u64,
    /// Time that a request waits for a leader and its quorum. etcd's is 5 s and two election timeouts.
    pub request_timeout: Duration,
    /// Minimum lease TTL in seconds; shorter ones are raised to it. A client gives up on a lease that is shorter than
    /// an election, though the store keeps it.
    pub lease_ttl_min: i64,
    /// The retention of auto-compaction, which the leader runs. With `None` only clients compact.
    pub auto_compaction: Option<AutoCompaction>,
    /// Operations in one branch of a transaction.
    pub txn_operations: usize,
    /// Largest request, in encoded bytes.
    pub request_bytes: usize,
    /// Time between progress notifications of an idle watcher.
    pub progress_interval: Duration,
    /// Time without a leader after which streams that require one end: three election timeouts.
    pub leader_patience: Duration,
    pub engine: EngineOptions,
    /// Bytes of data beyond which writes are rejected; `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// Name of this member; empty if the others know it already.
    pub name: String,
    /// Client URLs of this member, published to the others; empty if they know its address already.
    pub client_urls: Vec<String>,
    /// Whether members are added by their peer URLs. Otherwise they join with certificates that name them.
    pub members_by_url: bool,
    /// Maximum permanent learners, not counting new voters that are catching up.
    pub max_learners: usize,
    /// Origins whose web pages may use the store, `*` for all. Pages from the member's own address always may.
    pub origins: Vec<String>,
    /// Host names served in plain text; `*` or an empty list for all.
    pub hosts: Vec<String>,
    /// URL scheme of the members' addresses.
    pub scheme: &'static str,
    /// Interval of the corruption check between members; `None` disables it. The leader skips a check if nothing
    /// changed.
    pub corruption_check: Option<Duration>,
    /// Whether the JSON gateway is served.
    pub json_gateway: bool,
    /// Applied entries and requests that take longer are logged.
    pub slow_apply: Duration,
    pub slow_request: Duration,
    /// Kind and lifetime of login tokens.
    pub tokens: TokenOptions,
    /// The audit log for writes of users; none with `None`.
    pub audit: Option<AuditOptions>,
    /// bcrypt's cost of password hashes, 4 to 31: the work doubles with each step.
    pub bcrypt_cost: u32,
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            cluster_id: 1,
            member_id: 1,
            request_timeout: Duration::from_secs(7),
            lease_ttl_min: 2,
            auto_compaction: None,
            txn_operations: limits::TXN_OPERATIONS,
            request_bytes: limits::REQUEST_BYTES,
            progress_interval: limits::PROGRESS_INTERVAL,
            leader_patience: Duration::from_secs(3),
            engine: EngineOptions::default(),
            quota_bytes: None,
            name: String::new(),
            client_urls: Vec::new(),
            members_by_url: false,
            max_learners: 1,
            origins: Vec::new(),
            hosts: Vec::new(),
            scheme: "https",
            corruption_check: Some(limits::CORRUPTION_CHECK),
            json_gateway: true,
            slow_apply: limits::SLOW_APPLY,
            slow_request: limits::SLOW_REQUEST,
            tokens: TokenOptions::default(),
            audit: None,
            bcrypt_cost: 10,
        }
    }
}
