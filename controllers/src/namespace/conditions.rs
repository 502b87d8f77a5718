//! The conditions of a terminating namespace, with upstream's messages. Pure.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::NamespaceCondition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::runtime::Kinds;

/// The result of one pass over a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// The discovery failure, if any.
    pub undiscovered: Option<String>,
    pub malformed: Option<String>,
    /// The errors of failed deletions.
    pub failures: Vec<String>,
    /// How many objects are left, by resource and group.
    pub remaining: BTreeMap<(String, String), usize>,
    /// How many of them each finalizer holds.
    pub finalizers: BTreeMap<String, usize>,
}

impl Findings {
    pub fn new(kinds: &Kinds) -> Self {
        let failed: Vec<String> = kinds.failed.iter().map(|(version, why)| format!("{version}: {why}")).collect();
        let undiscovered = (!failed.is_empty()).then(|| {
            format!(
                "Discovery failed for some groups, {} failing: unable to retrieve the complete list of server APIs: {}",
                failed.len(),
                failed.join(", ")
            )
        });
        let malformed = kinds.malformed.first().map(|version| format!("unexpected GroupVersion string: {version}"));
        Self { undiscovered, malformed, ..Self::default() }
    }

    /// True if nothing remains and every kind could be checked.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The errors that block finalization, as opposed to objects that are merely still terminating.
    pub fn trouble(&self) -> Option<String> {
        let parts = self.undiscovered.iter().chain(&self.malformed).chain(&self.failures);
        let parts: Vec<&str> = parts.map(String::as_str).collect();
        (!parts.is_empty()).then(|| parts.join(", "))
    }

    /// The conditions that differ from `old`.
    pub fn news(&self, old: &[NamespaceCondition], now: &Time) -> Vec<NamespaceCondition> {
        let mut news = self.all().map(|(kind, bad, good)| {
            let (status, (reason, message)) = match bad {
                Some((reason, message)) => ("True", (reason, message)),
                None => ("False", (good.0, good.1.to_owned())),
            };
            NamespaceCondition {
                type_: kind.to_owned(),
                status: status.to_owned(),
                reason: Some(reason.to_owned()),
                message: Some(message),
                last_transition_time: Some(now.clone()),
            }
        });
        for new in &mut news {
            let same = old.iter().find(|old| old.type_ == new.type_ && old.status == new.status);
            if let Some(old) = same {
                new.last_transition_time.clone_from(&old.last_transition_time);
            }
        }
        news.into_iter().filter(|new| !old.contains(new)).collect()
    }

    /// For each condition: its type, its reason and message if it is true, and those for when it is false.
    fn all(&self) -> [(&'static str, Option<(&'static str, String)>, (&'static str, &'static str)); 5] {
        let list = |parts: Vec<String>| parts.join(", ");
        let failures = || {
            let mut failures = self.failures.clone();
            failures.sort();
            format!("Failed to delete all resource types, {} remaining: {}", failures.len(), list(failures))
        };
        let remaining = || {
            let part = |((resource, group), count): (&(String, String), &usize)| {
                format!("{resource}.{group} has {count} resource instances")
            };
            format!("Some resources are remaining: {}", list(self.remaining.iter().map(part).collect()))
        };
        let finalizers = || {
            let part = |(name, count): (&String, &usize)| format!("{name} in {count} resource instances");
            let parts = list(self.finalizers.iter().map(part).collect());
            format!("Some content in the namespace has finalizers remaining: {parts}")
        };
        [
            (
                "NamespaceDeletionDiscoveryFailure",
                self.undiscovered.clone().map(|why| ("DiscoveryFailed", why)),
                ("ResourcesDiscovered", "All resources successfully discovered"),
            ),
            (
                "NamespaceDeletionGroupVersionParsingFailure",
                self.malformed.clone().map(|why| ("GroupVersionParsingFailed", why)),
                ("ParsedGroupVersions", "All legacy kube types successfully parsed"),
            ),
            (
                "NamespaceDeletionContentFailure",
                (!self.failures.is_empty()).then(|| ("ContentDeletionFailed", failures())),
                ("ContentDeleted", "All content successfully deleted, may be waiting on finalization"),
            ),
            (
                "NamespaceContentRemaining",
                (!self.remaining.is_empty()).then(|| ("SomeResourcesRemain", remaining())),
                ("ContentRemoved", "All content successfully removed"),
            ),
            (
                "NamespaceFinalizersRemaining",
                (!self.finalizers.is_empty()).then(|| ("SomeFinalizersRemain", finalizers())),
                ("ContentHasNoFinalizers", "All content-preserving finalizers finished"),
            ),
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(findings: &Findings, want: [&str; 5]) -> Vec<NamespaceCondition> {
        let news = findings.news(&[], &pintle_client::object::time_now());
        let shown = |condition: &NamespaceCondition| {
            format!("{} {}", condition.status, condition.message.as_deref().unwrap_or_default())
        };
        assert_eq!(news.iter().map(shown).collect::<Vec<_>>(), want);
        assert!(findings.news(&news, &pintle_client::object::time_now()).is_empty(), "told once");
        news
    }

    #[test]
    fn conditions_report_remaining_content_and_finalizers() {
        let remaining = [("pods", "", 2), ("widgets", "example.com", 1)];
        let findings = Findings {
            remaining: remaining.map(|(resource, group, count)| ((resource.into(), group.into()), count)).into(),
            finalizers: [("example.com/hold".to_owned(), 1)].into(),
            failures: vec!["delete b".into(), "delete a".into()],
            ..Findings::new(&Kinds { failed: [("dead/v1".into(), "down".into())].into(), ..Kinds::default() })
        };
        check(
            &findings,
            [
                "True Discovery failed for some groups, 1 failing: unable to retrieve the complete list of server APIs: dead/v1: down",
                "False All legacy kube types successfully parsed",
                "True Failed to delete all resource types, 2 remaining: delete a, delete b",
                "True Some resources are remaining: pods. has 2 resource instances, widgets.example.com has 1 resource instances",
                "True Some content in the namespace has finalizers remaining: example.com/hold in 1 resource instances",
            ],
        );
        assert!(!findings.is_empty() && findings.trouble().is_some());
    }

    #[test]
    fn resolved_condition_is_reported() {
        let before = Findings { finalizers: [("a/b".to_owned(), 1)].into(), ..Findings::default() };
        let now = pintle_client::object::time_now();
        let after = Findings::default().news(&before.news(&[], &now), &now);
        assert_eq!(after.iter().map(|c| c.reason.as_deref()).collect::<Vec<_>>(), [Some("ContentHasNoFinalizers")]);
    }
}
