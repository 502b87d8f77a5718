//! Pod Security admission: the labels of a namespace limit the privileges of its pods.
//!
//! [`Policy::of`] reads the labels, and [`violations`] checks a pod against a level, by the tables in [`checks`]. The
//! messages are exactly upstream's, because people search for them. Pure functions on trees.

mod checks;
mod container;
mod pod;
mod volumes;

use std::fmt;

use serde_json::Value;

use crate::meta::Meta;
use crate::status::{FieldError, Path};

/// A level of the Pod Security Standards, from least to most restrictive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Privileged,
    Baseline,
    Restricted,
}

/// The minor version whose rules count. `Latest` is above all.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Version {
    Minor(u32),
    Latest,
}

/// A level as one version of Kubernetes defined it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standard {
    pub level: Level,
    pub version: Version,
}

/// The policy of a namespace: the standards to enforce, to audit and to warn about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub enforce: Standard,
    pub audit: Standard,
    pub warn: Standard,
}

const PREFIX: &str = "pod-security.kubernetes.io/";

impl Level {
    fn parse(text: &str) -> Option<Self> {
        [Self::Privileged, Self::Baseline, Self::Restricted].into_iter().find(|level| level.as_str() == text)
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }
}

impl Version {
    fn parse(text: &str) -> Option<Self> {
        if text == "latest" {
            return Some(Self::Latest);
        }
        let minor = text.strip_prefix("v1.").filter(|minor| minor.bytes().all(|byte| byte.is_ascii_digit()))?;
        let padded = minor.len() > 1 && minor.starts_with('0');
        minor.parse().ok().filter(|_| !padded).map(Self::Minor)
    }
}

/// `restricted:latest`
impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            Version::Latest => write!(f, "{}:latest", self.level.as_str()),
            Version::Minor(minor) => write!(f, "{}:v1.{minor}", self.level.as_str()),
        }
    }
}

impl Policy {
    /// Reads the policy from the labels of a namespace, and returns their errors too. Without a label everything is
    /// allowed. An invalid level means `restricted` for enforce, and `privileged` for audit and warn.
    pub fn of(namespace: &Value) -> (Self, Vec<FieldError>) {
        let open = Standard { level: Level::Privileged, version: Version::Latest };
        Self::with_defaults(namespace, &Self { enforce: open, audit: open, warn: open })
    }

    /// Internal. As [`Policy::of`], with `defaults` for the levels and versions that have no label.
    #[doc(hidden)]
    pub fn with_defaults(namespace: &Value, defaults: &Self) -> (Self, Vec<FieldError>) {
        let mut errors = Vec::new();
        let mut read = |mode: &str| {
            let level = label(namespace, mode).map(|text| {
                let level = Level::parse(text);
                if level.is_none() {
                    errors.push(wrong(mode, text, "must be one of privileged, baseline, restricted"));
                }
                level
            });
            let name = format!("{mode}-version");
            let version = label(namespace, &name).map(|text| {
                Version::parse(text).unwrap_or_else(|| {
                    errors.push(wrong(&name, text, "must be \"latest\" or \"v1.x\""));
                    Version::Latest
                })
            });
            (level, version)
        };
        let (enforce, audit, warn) = (read("enforce"), read("audit"), read("warn"));
        let standard =
            |(level, version): (Option<Option<Level>>, Option<Version>), default: Standard, wrong: Level| Standard {
                level: level.map_or(default.level, |level| level.unwrap_or(wrong)),
                version: version.unwrap_or(default.version),
            };
        let mut policy = Self {
            enforce: standard(enforce, defaults.enforce, Level::Restricted),
            audit: standard(audit, defaults.audit, Level::Privileged),
            warn: standard(warn, defaults.warn, Level::Privileged),
        };
        // Warn about the templates of pods that enforcement would reject.
        if let (Some(Some(level)), None) = (enforce.0, warn.0)
            && level > policy.warn.level
        {
            policy.warn.level = level;
            policy.warn.version = warn.1.unwrap_or(policy.enforce.version);
        }
        (policy, errors)
    }

    pub fn allows_everything(&self) -> bool {
        [self.enforce, self.audit, self.warn].iter().all(|standard| standard.level == Level::Privileged)
    }
}

fn label<'a>(namespace: &'a Value, mode: &str) -> Option<&'a str> {
    Meta::of(namespace).label(&format!("{PREFIX}{mode}"))
}

fn wrong(mode: &str, text: &str, why: &str) -> FieldError {
    FieldError::invalid(&Path::new("metadata").child("labels").key(&format!("{PREFIX}{mode}")), text, why)
}

/// A failed check: its reason, and the details for this pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub reason: &'static str,
    pub detail: String,
}

/// All violations of `standard` by `pod`, which may also be a pod template.
pub fn violations(standard: Standard, pod: &Value) -> Vec<Violation> {
    checks::of(standard).filter_map(|check| check(pod)).collect()
}

/// `host ports (container "c" uses hostPort 80), privileged (...)`
pub fn in_detail(violations: &[Violation]) -> String {
    let one = |violation: &Violation| match violation.detail.as_str() {
        "" => violation.reason.to_owned(),
        detail => format!("{} ({detail})", violation.reason),
    };
    violations.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// `host ports, privileged`
pub fn in_short(violations: &[Violation]) -> String {
    violations.iter().map(|violation| violation.reason).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
