//! The types of an explanation. Their JSON is what `pintle why -o json` prints and the dashboard reads.

use serde::Serialize;

use crate::kind::Subject;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Fine,
    /// Nothing is wrong so far, and it will progress by itself.
    Waiting,
    /// It will not recover until somebody acts.
    Broken,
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

/// The conclusion of a diagnosis.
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

    pub(crate) fn waiting(sentence: impl Into<String>) -> Self {
        Self { verdict: Verdict::Waiting, ..Self::broken(Cause::InProgress, sentence, "Wait a moment, and ask again.") }
    }

    pub(crate) fn broken(cause: Cause, sentence: impl Into<String>, next: impl Into<String>) -> Self {
        Self { verdict: Verdict::Broken, cause, sentence: sentence.into(), next: next.into(), log: None }
    }
}

/// One fact on the way to the cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    pub about: Subject,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Explanation {
    pub subject: Subject,
    /// From the subject to the object that has the cause.
    pub steps: Vec<Step>,
    #[serde(flatten)]
    pub finding: Finding,
    /// The API server's errors for everything that could not be read.
    pub unread: Vec<String>,
}
