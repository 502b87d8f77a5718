//! A `PodSecurityConfiguration`: the policy of namespaces without labels, and the exemptions.

use std::collections::{BTreeMap, BTreeSet};

use pintle_api::names;
use pintle_api::pod_security::Policy;
use pintle_api::status::FieldError;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::config_file;
use crate::storage::lister::text;

const VERSIONS: [&str; 3] = [
    "pod-security.admission.config.k8s.io/v1",
    "pod-security.admission.config.k8s.io/v1beta1",
    "pod-security.admission.config.k8s.io/v1alpha1",
];
/// The keys of `defaults`, which are those of a namespace's labels, and their own defaults.
const DEFAULTS: [(&str, &str); 6] = [
    ("enforce", "privileged"),
    ("enforce-version", "latest"),
    ("audit", "privileged"),
    ("audit-version", "latest"),
    ("warn", "privileged"),
    ("warn-version", "latest"),
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Document {
    defaults: BTreeMap<String, String>,
    exemptions: Exemptions,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Exemptions {
    pub usernames: BTreeSet<String>,
    pub namespaces: BTreeSet<String>,
    runtime_classes: BTreeSet<String>,
}

impl Exemptions {
    pub fn has_runtime_class_of(&self, pod: &Value) -> bool {
        self.runtime_classes.contains(text(pod, "/spec/runtimeClassName"))
    }

    fn check(&self) -> Result<(), String> {
        let invalid = [
            ("usernames", self.usernames.iter().find(|name| name.is_empty())),
            ("namespaces", self.namespaces.iter().find(|name| !names::dns_label(name).is_empty())),
            ("runtimeClasses", self.runtime_classes.iter().find(|name| !names::dns_subdomain(name).is_empty())),
        ];
        for (list, name) in invalid {
            if let Some(name) = name {
                return Err(format!("exemptions.{list}: {name:?} is not a valid name; list each one in full"));
            }
        }
        Ok(())
    }
}

#[derive(Debug)]
pub(super) struct PodSecurityConfig {
    pub defaults: Policy,
    pub exemptions: Exemptions,
}

impl Default for PodSecurityConfig {
    fn default() -> Self {
        Self { defaults: Policy::of(&Value::Null).0, exemptions: Exemptions::default() }
    }
}

impl PodSecurityConfig {
    pub fn parse(text: &str) -> Result<Self, String> {
        let Document { mut defaults, exemptions } = config_file::parse(text, "PodSecurityConfiguration", &VERSIONS)?;
        exemptions.check()?;

        let policy = |labels: &Map<String, Value>| Policy::of(&json!({"metadata": {"labels": labels}}));
        let mut labels = Map::new();
        for (key, default) in DEFAULTS {
            let value = defaults.remove(key).filter(|value| !value.is_empty());
            labels.insert(format!("pod-security.kubernetes.io/{key}"), value.as_deref().unwrap_or(default).into());

            // The earlier labels are valid, so an error is this one's.
            if let Some(error) = policy(&labels).1.first() {
                return Err(format!("defaults.{key}: {}", error.body()));
            }
        }
        if let Some(unknown) = defaults.keys().next() {
            let known = DEFAULTS.map(|(key, _)| key).join(", ");
            return Err(format!("defaults: unknown field `{unknown}`, expected one of {known}"));
        }

        Ok(Self { defaults: policy(&labels).0, exemptions })
    }

    /// The policy of a namespace, and the errors of its labels.
    pub fn policy_of(&self, namespace: &Value) -> (Policy, Vec<FieldError>) {
        Policy::with_defaults(namespace, &self.defaults)
    }
}
