//! The API of earlier releases, kept so that code written against them compiles. Its `Kind` and `Verdict` are
//! exhaustive, so they cannot name the kinds and the verdict that were added since.

use std::fmt;

use serde::{Serialize, Serializer};

use crate::{Cause, Depth, LogRef, ObjectRef, Observation, Refusal, Source, internal, kind};

#[deprecated(note = "renamed to `LogRef`")]
pub type LogPlace = crate::LogRef;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Pod,
    Deployment,
    StatefulSet,
    DaemonSet,
    ReplicaSet,
    Job,
    Service,
    Claim,
    Namespace,
    Node,
}

impl Kind {
    /// In the order of the first rows of [`kind::KINDS`].
    const ALL: [Self; 10] = [
        Self::Pod,
        Self::Deployment,
        Self::StatefulSet,
        Self::DaemonSet,
        Self::ReplicaSet,
        Self::Job,
        Self::Service,
        Self::Claim,
        Self::Namespace,
        Self::Node,
    ];

    pub fn named(word: &str) -> Option<Self> {
        Self::ALL.get(kind::Kind::named(word)? as usize).copied()
    }

    pub fn name(self) -> &'static str {
        self.current().name()
    }

    pub fn word(self) -> String {
        self.current().word()
    }

    fn current(self) -> kind::Kind {
        kind::KINDS[self as usize].0
    }
}

impl Serialize for Kind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.current().serialize(serializer)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Subject {
    pub kind: Kind,
    pub namespace: String,
    pub name: String,
}

impl Subject {
    /// # Errors
    /// As [`ObjectRef::new`].
    pub fn new(kind: &str, namespace: &str, name: &str) -> Result<Self, String> {
        Self::of(ObjectRef::new(kind, namespace, name)?).ok_or_else(|| format!("{kind:?} cannot be explained"))
    }

    pub fn path(&self) -> String {
        self.current().path()
    }

    fn of(ObjectRef { kind, namespace, name }: ObjectRef) -> Option<Self> {
        Some(Self { kind: *Kind::ALL.get(kind as usize)?, namespace, name })
    }

    fn current(&self) -> ObjectRef {
        ObjectRef { kind: self.kind.current(), namespace: self.namespace.clone(), name: self.name.clone() }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.current().fmt(f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Step {
    pub about: Subject,
    pub text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Explanation {
    pub subject: Subject,
    pub steps: Vec<Step>,
    #[serde(flatten)]
    pub finding: Finding,
    pub unread: Vec<String>,
}

/// # Errors
/// As [`diagnose`].
pub async fn explain(source: &dyn Source, subject: &Subject) -> Result<Explanation, Refusal> {
    let diagnosis = diagnose(source, &subject.current(), Depth::Passive).await?;
    let steps = diagnosis.steps.into_iter();
    let steps = steps.filter_map(|step| Some(Step { about: Subject::of(step.about)?, text: step.text })).collect();
    let unread = [diagnosis.unread, diagnosis.unchecked].concat();
    Ok(Explanation { subject: subject.clone(), steps, finding: diagnosis.finding, unread })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    /// No fault was found; see [`Diagnosis::is_unverified`].
    Fine,
    /// Nothing is wrong so far, and it will progress by itself.
    Waiting,
    /// It will not recover until somebody acts.
    Broken,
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
    fn of(internal::Finding { verdict, cause, sentence, next, log }: internal::Finding) -> Self {
        let verdict = match verdict {
            internal::Verdict::Fine | internal::Verdict::Unverified => Verdict::Fine,
            internal::Verdict::Waiting => Verdict::Waiting,
            internal::Verdict::Broken => Verdict::Broken,
        };
        Self { verdict, cause, sentence, next, log }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Diagnosis {
    pub subject: ObjectRef,
    /// From the subject to the object that has the cause.
    pub steps: Vec<Observation>,
    pub finding: Finding,
    /// The API server's errors for everything that could not be read.
    pub unread: Vec<String>,
    /// What else was not checked.
    pub unchecked: Vec<String>,
}

impl Diagnosis {
    /// Whether no fault was found, although there may be one.
    pub fn is_unverified(&self) -> bool {
        let has_gaps = !self.unread.is_empty() || !self.unchecked.is_empty() || self.finding.cause == Cause::Unknown;
        self.finding.verdict == Verdict::Fine && has_gaps
    }

    fn of(internal::Diagnosis { subject, steps, finding, unread, unchecked }: internal::Diagnosis) -> Self {
        Self { subject, steps, finding: Finding::of(finding), unread, unchecked }
    }

    fn current(&self) -> internal::Diagnosis {
        let Self { subject, steps, finding, unread, unchecked } = self.clone();
        let Finding { verdict, cause, sentence, next, log } = finding;
        let verdict = match verdict {
            Verdict::Fine if self.is_unverified() => internal::Verdict::Unverified,
            Verdict::Fine => internal::Verdict::Fine,
            Verdict::Waiting => internal::Verdict::Waiting,
            Verdict::Broken => internal::Verdict::Broken,
        };

        let finding = internal::Finding { verdict, cause, sentence, next, log };
        internal::Diagnosis { subject, steps, finding, unread, unchecked }
    }
}

impl Serialize for Diagnosis {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.current().serialize(serializer)
    }
}

/// Diagnoses `subject`.
///
/// # Errors
/// [`Refusal`] if the subject itself cannot be read.
pub async fn diagnose(source: &dyn Source, subject: &ObjectRef, depth: Depth) -> Result<Diagnosis, Refusal> {
    internal::diagnose(source, subject, depth).await.map(Diagnosis::of)
}

#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct Survey {
    /// The number of objects that were looked at.
    pub objects: usize,
    /// Those that are broken, and then those that wait.
    pub problems: Vec<Diagnosis>,
    /// What was not looked at, and why.
    pub unchecked: Vec<String>,
}

/// Surveys `namespace`, or all if that is empty. It sends nothing to applications.
pub async fn survey(source: &dyn Source, namespace: &str) -> Survey {
    let internal::Survey { objects, problems, unchecked } = internal::survey(source, namespace).await;
    Survey { objects, problems: problems.into_iter().map(Diagnosis::of).collect(), unchecked }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unverified_is_fine_in_the_released_api_and_keeps_its_json() {
        let check = |finding, unread: &[&str], verdict, word: &str| {
            let subject = ObjectRef::new("pod", "a", "x").expect("a subject");
            let unread = unread.iter().map(ToString::to_string).collect();
            let current = internal::Diagnosis { subject, steps: Vec::new(), finding, unread, unchecked: Vec::new() };

            let released = Diagnosis::of(current.clone());
            assert_eq!(released.finding.verdict, verdict);
            assert_eq!(released.is_unverified(), word == "unverified");
            assert_eq!(json!(released), json!(current));
            assert_eq!(json!(released)["verdict"], word);
        };
        let fine = || internal::Finding::fine("It runs.");

        check(fine(), &[], Verdict::Fine, "fine");
        check(
            internal::Finding { verdict: internal::Verdict::Unverified, ..fine() },
            &["403"],
            Verdict::Fine,
            "unverified",
        );
        check(internal::Finding::doubt("It may not run.", ""), &[], Verdict::Fine, "unverified");
        check(internal::Finding::waiting("It starts."), &["403"], Verdict::Waiting, "waiting");
        check(internal::Finding::broken(Cause::Unknown, "It fails.", ""), &[], Verdict::Broken, "broken");
    }
}
