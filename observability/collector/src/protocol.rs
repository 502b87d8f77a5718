//! The protocol between a server and its [`crate::databases`], over a Unix socket. Both ends are the same binary, so it
//! has no version.
//!
//! Each call has its own connection, and closing it cancels a query. A frame is a length and that many bytes.
//! Calls, messages and results are JSON.
//!
//! 1. The server sends a [`Call`], any number of payload frames, and an empty frame.
//! 2. The databases send [`Message`]s. The server answers each [`Callback`] with one frame.
//! 3. [`Message::Done`] is followed by a frame with the body.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::{self, Read, Write};
use std::ops::Range;

use bytes::Bytes;
use pintle_api::status::Status;
use pintle_metrics::series::Millis;
use serde::{Deserialize, Serialize};

use crate::names::Labels;
use crate::namespaces::NamespaceId;
use crate::{Options, Target, limits};

pub(crate) type Parameters = Vec<(String, String)>;
/// The names of the pods on a node, by namespace.
pub(crate) type NodePods = BTreeMap<String, BTreeSet<String>>;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Call {
    /// Stores scrapes, with one payload frame per response. Returns the number of refused samples of each target.
    Scrapes {
        at: Millis,
        targets: Vec<TargetScrape>,
    },
    /// Ends the series of targets that no longer exist.
    EndTargets {
        at: Millis,
        targets: Vec<Target>,
    },
    /// Stores the object metrics, one [batch](crate::sample_batch) per payload frame. Returns the number of refused samples.
    ScrapeObjects {
        at: Millis,
    },
    /// Stores an application's scrape, with the response as the payload if there was one. Returns a `Result` whose
    /// error is for the application's owner.
    ScrapePod(PodScrape),
    /// Ends the series of an application's endpoint.
    EndPod {
        labels: Labels,
        at: Millis,
    },
    /// Evaluates the [`RuleFile`]s in the payload. Returns a [`GroupReport`] per group and per invalid file.
    EvaluateRules(Scope),
    /// Returns requests for Prometheus's remote write, as frames. All series get `labels`.
    RemoteWrite {
        time: Range<Millis>,
        labels: Labels,
    },
    /// Returns the page of lines in the payload as requests for Loki, as frames.
    LokiPush {
        node: String,
        labels: Labels,
    },
    /// Returns the periods without metrics.
    Gaps,
    /// Returns metrics for another server: the end of the exported period, and a block.
    Export(Range<Millis>),
    /// Stores the block in the payload.
    Import(Range<Millis>),
    /// Returns the cursor that was stored with the last lines of `source`.
    Cursor {
        kind: Kind,
        source: String,
    },
    /// Stores the page of lines in the payload. Returns false, and stores nothing, if a [`Callback::Attribute`] got no
    /// answer.
    AppendPage(Kind, Target),
    AppendEvents {
        cursor: String,
        lines: Vec<EventLine>,
    },
    /// Syncs a database, and deletes what has expired.
    Maintain(Kind),
    /// Returns the name and the bytes on disk of each open database.
    Usage,
    PromQl {
        path: String,
        parameters: Parameters,
    },
    LogQl {
        path: String,
        parameters: Parameters,
    },
}

/// A kind of retained data. Each has its own database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Kind {
    Metrics,
    Logs,
    Audit,
    /// The audit events that exceed their user's budget.
    AuditOverflow,
    Events,
    Changes,
}

impl Kind {
    pub const ALL: [Self; 6] =
        [Self::Logs, Self::Audit, Self::AuditOverflow, Self::Events, Self::Changes, Self::Metrics];

    /// The name of its directory.
    pub fn name(self) -> &'static str {
        match self {
            Self::Metrics => "metrics",
            Self::Logs => "logs",
            Self::Audit => "audit",
            Self::AuditOverflow => "audit-overflow",
            Self::Events => "events",
            Self::Changes => "changes",
        }
    }

    /// Its size limit on disk; 0 if it is not retained.
    pub fn bytes(self, options: &Options) -> u64 {
        match self {
            Self::Metrics => options.metrics_bytes,
            Self::Logs => options.logs_bytes,
            Self::Audit => options.audit_bytes,
            Self::AuditOverflow if options.audit_bytes == 0 => 0,
            Self::AuditOverflow => options.audit_bytes.max(limits::LEAST_BYTES) / limits::AUDIT_OVERFLOW_SHARE,
            Self::Events | Self::Changes => options.events_bytes,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TargetScrape {
    pub target: Target,
    pub seconds: f64,
    /// Without a response, the target is recorded as down.
    pub has_response: bool,
    /// The pods about which a node may report.
    pub pods: NodePods,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PodScrape {
    /// The labels of the endpoint.
    pub labels: Labels,
    pub at: Millis,
    pub seconds: f64,
    /// The series that its namespace may have.
    pub budget: usize,
}

/// The rules that are evaluated together, and share their limits.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Scope {
    /// Their namespace.
    pub name: String,
    /// Whether they may read and write the series of the whole cluster.
    pub sees_all: bool,
    pub at: Millis,
    pub budget: usize,
    /// The time from which the samples of a namespace are its own, for the namespaces that the rules read.
    pub starts: HashMap<String, Millis>,
}

impl Scope {
    pub fn start_of(&self, namespace: &str) -> Millis {
        self.starts.get(namespace).copied().unwrap_or(Millis::MIN)
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RuleFile {
    /// `NAMESPACE/CONFIGMAP/KEY`.
    pub name: String,
    pub text: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct GroupReport {
    pub file: String,
    pub name: String,
    /// 0 for every scrape interval.
    pub interval: Millis,
    /// Why the file is invalid.
    pub error: Option<String>,
    pub rules: Vec<RuleReport>,
}

impl GroupReport {
    /// The errors and warnings, each with the name of its file.
    pub fn problems(&self) -> impl Iterator<Item = (&str, String)> {
        let of_rules = self
            .rules
            .iter()
            .filter_map(|rule| Some(format!("rule {}: {}", rule.name, rule.error.as_ref().or(rule.warning.as_ref())?)));
        self.error.iter().cloned().chain(of_rules).map(|problem| (self.file.as_str(), problem))
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RuleReport {
    pub name: String,
    pub query: String,
    pub is_alert: bool,
    /// Its `for`.
    pub hold: Millis,
    pub labels: Labels,
    pub annotations: Labels,
    /// The time of its last evaluation, and how long that took.
    pub at: Millis,
    pub seconds: f64,
    pub error: Option<String>,
    pub warning: Option<String>,
    pub alerts: Vec<ActiveAlert>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ActiveAlert {
    pub labels: Labels,
    pub annotations: Labels,
    /// As text, because JSON has no NaN.
    pub value: String,
    pub since: Millis,
    pub is_firing: bool,
}

impl ActiveAlert {
    pub fn state(&self) -> &'static str {
        if self.is_firing { "firing" } else { "pending" }
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EventLine {
    pub namespace: String,
    pub namespace_uid: String,
    /// Nanoseconds since 1970.
    pub at: i64,
    pub text: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    Callback(Callback),
    Done { code: u16, is_json: bool },
    Failed(Status),
}

/// What only the server knows. The answer is a text, and empty means no.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Callback {
    /// May the query's user `GET` this path of the Kubernetes API?
    MayGet(String),
    /// Which CronJob owns this Job?
    CronJobOf { namespace: String, job: String },
    /// Which namespace has this name now? The answer is a [`NamespaceId`].
    Namespace(String),
    /// Has the node that sent the lines run this pod? The answer is an [`Attribution`].
    Attribute(PodClaim),
}

/// The pod that a node names as the source of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct PodClaim {
    pub namespace: String,
    pub name: String,
    /// Agents of earlier releases send none.
    pub uid: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Attribution {
    /// The node has run the pod, in this namespace if that is known.
    Verified(Option<NamespaceId>),
    Unverified,
}

pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(value)?)
}

pub(crate) fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> io::Result<T> {
    Ok(serde_json::from_slice(bytes)?)
}

pub(crate) fn header(frame: &[u8]) -> [u8; 8] {
    (frame.len() as u64).to_be_bytes()
}

pub(crate) fn length(header: [u8; 8]) -> io::Result<usize> {
    let length = usize::try_from(u64::from_be_bytes(header)).ok().filter(|length| *length <= limits::FRAME_BYTES);
    length.ok_or_else(|| io::Error::other(format!("a message has more than {} MiB", limits::FRAME_BYTES >> 20)))
}

pub(crate) fn write_frame(out: &mut impl Write, frame: &[u8]) -> io::Result<()> {
    out.write_all(&header(frame))?;
    out.write_all(frame)
}

/// Splits a body that consists of frames.
pub(crate) fn frames(mut body: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || {
        let length = length(*body.first_chunk()?).ok().filter(|length| 8 + length <= body.len())?;
        Some(body.split_to(8 + length).split_off(8))
    })
}

pub(crate) fn read_frame(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut header = [0; 8];
    input.read_exact(&mut header)?;
    let mut frame = vec![0; length(header)?];
    input.read_exact(&mut frame)?;
    Ok(frame)
}
