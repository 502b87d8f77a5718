//! The types of a diagnosis. Their JSON is what `pintle why -o json` prints and the dashboard reads.

use serde::Serialize;

use crate::kind::ObjectRef;

/// Internal. Ordered from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Fine,
    /// No fault was found, but something is suspicious or could not be checked.
    Unverified,
    /// Nothing is wrong so far, and it will progress by itself.
    Waiting,
    /// It will not recover until somebody acts.
    Broken,
}

impl Verdict {
    /// Whether the object is known not to work at present.
    pub fn is_problem(self) -> bool {
        matches!(self, Self::Waiting | Self::Broken)
    }
}

/// The machine-readable category of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    None,
    InProgress,
    // No pod is created.
    Paused,
    Quota,
    Refused,
    // A pod is not scheduled.
    Gated,
    NoScheduler,
    NoNodes,
    NoRoom,
    Taint,
    Cordoned,
    NodeSelector,
    Affinity,
    HostPort,
    Gang,
    Devices,
    // A pod does not start.
    Image,
    MissingReference,
    Configuration,
    Volume,
    Sandbox,
    Command,
    // A pod does not keep running.
    Crash,
    Exits,
    OutOfMemory,
    LivenessProbe,
    ReadinessProbe,
    Evicted,
    Deadline,
    Node,
    // A pod is unreachable, or cannot reach others.
    Dns,
    NetworkPolicy,
    Selector,
    Port,
    NoAddress,
    // PVCs.
    StorageClass,
    Unbound,
    // An object is stuck in deletion.
    Finalizer,
    /// The readable facts point to no cause.
    Unknown,
}

/// The container log that has more details.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LogRef {
    pub pod: String,
    pub container: String,
    /// Whether it is the log of the previous container instance.
    pub previous: bool,
}

/// Internal. The conclusion of a diagnosis.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub verdict: Verdict,
    pub cause: Cause,
    /// The cause in a sentence.
    pub sentence: String,
    /// The next step; empty if none is needed.
    pub next: String,
    pub log: Option<LogRef>,
}

impl Finding {
    pub(crate) fn fine(sentence: impl Into<String>) -> Self {
        Self { verdict: Verdict::Fine, ..Self::broken(Cause::None, sentence, "") }
    }

    /// Nothing is known to be broken, but something is suspicious.
    pub(crate) fn doubt(sentence: impl Into<String>, next: impl Into<String>) -> Self {
        Self { verdict: Verdict::Unverified, ..Self::broken(Cause::Unknown, sentence, next) }
    }

    /// Returns `other` if it is worse than this one.
    pub(crate) fn or_worse(self, other: Self) -> Self {
        if other.verdict > self.verdict { other } else { self }
    }

    pub(crate) fn waiting(sentence: impl Into<String>) -> Self {
        Self { verdict: Verdict::Waiting, ..Self::broken(Cause::InProgress, sentence, "Wait a moment, and ask again.") }
    }

    pub(crate) fn broken(cause: Cause, sentence: impl Into<String>, next: impl Into<String>) -> Self {
        Self { verdict: Verdict::Broken, cause, sentence: sentence.into(), next: next.into(), log: None }
    }
}

/// One fact on the way to the cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Observation {
    pub about: ObjectRef,
    pub text: String,
}

/// Internal. A finding, and the way to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Diagnosis {
    pub subject: ObjectRef,
    /// From the subject to the object that has the cause.
    pub steps: Vec<Observation>,
    #[serde(flatten)]
    pub finding: Finding,
    /// The API server's errors for everything that could not be read.
    pub unread: Vec<String>,
    /// What else was not checked.
    pub unchecked: Vec<String>,
}
