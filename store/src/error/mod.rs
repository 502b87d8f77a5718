//! Errors of the store, with the status codes and texts that etcd clients expect.
//!
//! Clients recognise errors by their text, so the texts are part of the protocol. A lost response is
//! [`StoreError::Unknown`], whose text never invites clients to retry a write (I6).

mod auth;

use std::io;

use pintle_proto::store_v1::{AuthFailure, Failure, failure::Reason};
use tonic::Code;

pub use self::auth::AuthError;

/// Why the store rejected or failed a request.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    #[error("etcdserver: key not found")]
    KeyNotFound,
    #[error("etcdserver: value is provided")]
    ValueProvided,
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    #[error("etcdserver: too many operations in txn request")]
    TooManyOperations,
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    #[error("etcdserver: request is too large")]
    TooLarge,
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted { compact_revision: i64 },
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    #[error("etcdserver: too many requests")]
    Overloaded,
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// The write would exceed the quota of a prefix.
    #[error("etcdserver: quota exceeded: {what}")]
    QuotaExceeded { what: String },
    #[error("etcdserver: quota not found")]
    QuotaNotFound,
    #[error("etcdserver: too many quotas")]
    TooManyQuotas,
    #[error("etcdserver: quota is not understood: a prefix or user, and at least one limit, are needed")]
    QuotaMalformed,
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    #[error("etcdserver: member not found")]
    MemberNotFound,
    #[error("etcdserver: given member URLs are invalid")]
    BadMemberUrls,
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    #[error("etcdserver: can only promote a learner member")]
    NotLearner,
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    #[error("etcdserver: wrong downgrade target version format")]
    DowngradeFormat,
    #[error("etcdserver: invalid downgrade target version")]
    DowngradeTarget,
    #[error("etcdserver: no inflight downgrade job")]
    NoDowngrade,
    #[error("etcdserver: not leader")]
    NotLeader,
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    /// The request is not possible now, such as a membership change, or a write during an import.
    #[error("etcdserver: {reason}")]
    Refused { reason: String },
    /// After the membership change too few voters would be alive for a quorum.
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    #[error("etcdserver: no leader")]
    NoLeader,
    #[error("etcdserver: server stopped")]
    Stopped,
    /// The response was lost: the request may or may not have been applied.
    #[error("etcdserver: request timed out")]
    Unknown,
    /// No leader confirmed the read in time. Nothing changed.
    #[error("etcdserver: request timed out")]
    ReadTimeout,
    /// The command was meant for another term than the one it was logged in. Nothing was written (I9).
    #[error("pintle: write is fenced, the current term is {term}")]
    Fenced { term: u64 },
    /// Authentication or permission failed.
    #[error(transparent)]
    Auth(#[from] AuthError),
    #[error("pintle: malformed command")]
    Malformed,
    #[error("pintle: read state")]
    Storage {
        #[source]
        source: io::Error,
    },
}

impl StoreError {
    /// The gRPC status code etcd sends with this text.
    pub fn code(&self) -> Code {
        match self {
            Self::EmptyKey
            | Self::KeyNotFound
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::TooManyOperations
            | Self::DuplicateKey
            | Self::InvalidSortOption
            | Self::TooLarge
            | Self::BadMemberUrls
            | Self::DowngradeFormat
            | Self::DowngradeTarget
            | Self::QuotaMalformed
            | Self::Malformed => Code::InvalidArgument,
            Self::Compacted { .. } | Self::FutureRevision | Self::LeaseTtlTooLarge => Code::OutOfRange,
            Self::LeaseNotFound | Self::MemberNotFound | Self::QuotaNotFound => Code::NotFound,
            Self::LeaseExists
            | Self::Fenced { .. }
            | Self::PeerUrlExists
            | Self::NoDowngrade
            | Self::TooManyLearners
            | Self::TooManyQuotas
            | Self::NotLearner
            | Self::LearnerNotReady
            | Self::NotLeader
            | Self::BadLeaderTransferee
            | Self::Refused { .. } => Code::FailedPrecondition,
            Self::Overloaded | Self::NoSpace | Self::QuotaExceeded { .. } => Code::ResourceExhausted,
            Self::Corrupt => Code::DataLoss,
            Self::Unhealthy | Self::NoLeader | Self::Stopped | Self::Unknown | Self::ReadTimeout => Code::Unavailable,
            Self::Auth(error) => error.code(),
            Self::Storage { .. } => Code::Internal,
        }
    }

    /// Whether nothing can have been written, so that the request may be sent again.
    pub fn is_safe_to_retry(&self) -> bool {
        matches!(self, Self::NoLeader | Self::Overloaded | Self::ReadTimeout)
    }

    pub(crate) fn storage(source: io::Error) -> Self {
        Self::Storage { source }
    }
}

impl From<&Failure> for StoreError {
    fn from(failure: &Failure) -> Self {
        match failure.reason() {
            Reason::Malformed if failure.text.is_empty() => Self::Malformed,
            Reason::Malformed => Self::Refused { reason: failure.text.clone() },
            Reason::Fenced => Self::Fenced { term: u64::try_from(failure.detail).unwrap_or(0) },
            Reason::Compacted => Self::Compacted { compact_revision: failure.detail },
            Reason::FutureRevision => Self::FutureRevision,
            Reason::KeyNotFound => Self::KeyNotFound,
            Reason::LeaseNotFound => Self::LeaseNotFound,
            Reason::LeaseExists => Self::LeaseExists,
            Reason::LeaseTtlTooLarge => Self::LeaseTtlTooLarge,
            Reason::NoSpace => Self::NoSpace,
            Reason::Corrupt => Self::Corrupt,
            Reason::Auth => {
                let failure = i32::try_from(failure.detail).ok().and_then(|number| AuthFailure::try_from(number).ok());
                Self::Auth(AuthError(failure.unwrap_or_default()))
            }
            Reason::Quota => Self::QuotaExceeded { what: failure.text.clone() },
            Reason::QuotaUnknown => Self::QuotaNotFound,
            Reason::TooManyQuotas => Self::TooManyQuotas,
            Reason::Unknown => Self::Unknown,
        }
    }
}

impl From<StoreError> for tonic::Status {
    fn from(error: StoreError) -> Self {
        // Clients look at the text; etcd's own conversion loses this code.
        Self::new(error.code(), error.to_string())
    }
}

/// Why the store could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("access state directory {dir}")]
    Directory {
        dir: String,
        #[source]
        source: io::Error,
    },
    #[error("state directory {dir} contradicts itself: {reason}")]
    Contradiction { dir: String, reason: String },
    #[error("open the audit log {file}")]
    Audit {
        file: String,
        #[source]
        source: io::Error,
    },
    #[error("open state in {dir}")]
    Engine {
        dir: String,
        #[source]
        source: io::Error,
    },
}

impl OpenError {
    /// Whether the data directory is damaged or incomplete, so that trying again cannot help.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Contradiction { .. } => true,
            Self::Audit { .. } => false,
            Self::Directory { source, .. } => source.kind() == io::ErrorKind::InvalidData,
            Self::Engine { source, .. } => {
                let engine = source.get_ref().and_then(|error| error.downcast_ref::<rocksdb::Error>());
                engine.map_or(source.kind() == io::ErrorKind::InvalidData, found_damage)
            }
        }
    }
}

/// Whether RocksDB found its files damaged or missing.
fn found_damage(error: &rocksdb::Error) -> bool {
    match error.kind() {
        rocksdb::ErrorKind::Corruption | rocksdb::ErrorKind::InvalidArgument => true,
        rocksdb::ErrorKind::IOError => error.as_ref().contains("No such file or directory") || is_failed_read(error),
        _ => false,
    }
}

/// Like [`pintle_raft::repair::is_unreadable`], for RocksDB, which reports the operation and its error only as text.
pub(crate) fn is_failed_read(error: &rocksdb::Error) -> bool {
    let text: &str = error.as_ref();
    let is_read = text.contains("While pread") || text.contains("While reading");
    let causes = ["Input/output error", "Bad message", "Structure needs cleaning"];
    is_read && causes.into_iter().any(|cause| text.contains(cause))
}

/// Why a watch was rejected or ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted { compact_revision: i64 },
    #[error("mvcc: watcher range is empty")]
    EmptyRange,
    #[error("etcdserver: too many requests")]
    TooMany,
    #[error("etcdserver: server stopped")]
    Stopped,
    #[error("pintle: read history: {0}")]
    Storage(String),
}
