//! What an explanation is made of. Plain data; its JSON is what `pintle why -o json` prints and the page reads.

use serde::Serialize;

use crate::kind::Subject;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Fine,
    /// Nothing is wrong so far, and it goes on by itself.
    Waiting,
    /// It stays so until somebody acts.
    Broken,
}

/// The cause as programs tell it from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    None,
    InProgress,
    // No pod is made.
    Paused,
    Quota,
    Refused,
    // A pod gets no node.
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
    // It does not start.
    Image,
    MissingReference,
    Configuration,
    Volume,
    Sandbox,
    Command,
    // It does not keep running.
    Crash,
    Exits,
    OutOfMemory,
    LivenessProbe,
    ReadinessProbe,
    Evicted,
    Deadline,
    Node,
    // It is not reached, or does not reach others.
    Dns,
    NetworkPolicy,
    Selector,
    Port,
    NoAddress,
    // Claims.
    StorageClass,
    Unbound,
    // It does not go.
    Finalizer,
    /// The facts that can be read name none.
    Unknown,
}

/// The log that tells more.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LogPlace {
    pub pod: String,
    pub container: String,
    /// Whether it is that of the run before the present one.
    pub previous: bool,
}

/// Where an inquiry ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub verdict: Verdict,
    pub cause: Cause,
    /// The cause in a sentence.
    pub sentence: String,
    /// What to do; empty if nothing is.
    pub next: String,
    pub log: Option<LogPlace>,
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
    /// What could not be read, in the API's words.
    pub unread: Vec<String>,
}
