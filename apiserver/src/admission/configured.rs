//! The settings `enable-admission-plugins` and `admission-control-config-file`.
//!
//! Invariant: each entry of the file takes effect, or is refused.

use std::collections::BTreeSet;
use std::path::Path;

use pintle_api::pod_security::Level;
use serde::Deserialize;
use serde_json::Value;

use super::event_rate::EventLimits;
use super::pod_security_config::PodSecurityConfig;
use super::{DisabledPlugins, STEPS};
use crate::config_file::{FileError, Text};

const OFF_BY_DEFAULT: [&str; 2] = ["AlwaysPullImages", "EventRateLimit"];
/// Upstream's plugins that are part of the step `CertificateApproval`.
const MERGED: [&str; 2] = ["CertificateSigning", "CertificateSubjectRestriction"];
const VERSIONS: [&str; 2] = ["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default)]
    plugins: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    name: String,
    #[serde(default)]
    path: String,
    configuration: Option<Value>,
}

/// Internal. The admission plugins that are turned on explicitly, and the configuration of plugins.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct ConfiguredPlugins {
    enabled: Vec<String>,
    pub(super) pod_security: PodSecurityConfig,
    pub(super) event_limits: EventLimits,
}

impl ConfiguredPlugins {
    /// # Errors
    /// A message for the operator.
    pub fn load(enabled: &[String], disabled: &DisabledPlugins, file: Option<&Path>) -> Result<Self, String> {
        for name in enabled {
            if !MERGED.contains(&name.as_str()) && STEPS.iter().all(|row| row.name != name) {
                let optional = OFF_BY_DEFAULT.join(" and ");
                return Err(format!(
                    "enable-admission-plugins: {name:?} is not supported; besides the default plugins, there are {optional}"
                ));
            }
            if disabled.contains(name) {
                return Err(format!("{name} is in enable-admission-plugins and disable-admission-plugins; remove one"));
            }
        }

        let mut plugins = Self { enabled: enabled.to_vec(), ..Self::default() };
        let in_file = file.map(|file| plugins.read(file, disabled)).transpose();
        let in_file = in_file.map_err(|error| format!("admission-control-config-file: {}", error.with_causes()))?;
        if !plugins.leaves_off("EventRateLimit") && !in_file.unwrap_or_default().contains("EventRateLimit") {
            return Err("EventRateLimit has no limits; configure them in admission-control-config-file".into());
        }
        Ok(plugins)
    }

    /// Whether Pod Security limits the pods of a namespace without labels.
    pub fn enforces_pod_security(&self) -> bool {
        self.pod_security.defaults.enforce.level != Level::Privileged
    }

    /// True for a plugin that is off by default, and is not turned on.
    pub(super) fn leaves_off(&self, name: &str) -> bool {
        OFF_BY_DEFAULT.contains(&name) && self.enabled.iter().all(|enabled| enabled != name)
    }

    /// Applies the file, and returns the names of its plugins.
    fn read(&mut self, file: &Path, disabled: &DisabledPlugins) -> Result<BTreeSet<String>, FileError> {
        let text = Text::read(file)?;
        let document: Document = text.document("AdmissionConfiguration", &VERSIONS)?;

        let mut names = BTreeSet::new();
        for (index, entry) in document.plugins.into_iter().enumerate() {
            let refuse = |why: &str| text.refuse(format!("plugins[{index}] ({:?}): {why}", entry.name));
            if !names.insert(entry.name.clone()) {
                return Err(refuse("it is listed twice; merge the entries"));
            }
            if disabled.contains(&entry.name) {
                return Err(refuse("it is turned off; remove it from disable-admission-plugins, or from this file"));
            }
            self.configure(&entry, file).map_err(|why| refuse(&why))?;
        }
        Ok(names)
    }

    fn configure(&mut self, entry: &Entry, file: &Path) -> Result<(), String> {
        match entry.name.as_str() {
            "PodSecurity" => self.pod_security = PodSecurityConfig::parse(&entry.content(file)?)?,
            "EventRateLimit" if self.leaves_off(&entry.name) => {
                return Err("it is turned off; add it to enable-admission-plugins".into());
            }
            "EventRateLimit" => self.event_limits = EventLimits::parse(&entry.content(file)?)?,
            _ => return Err("only PodSecurity and EventRateLimit can be configured; remove this entry".into()),
        }
        Ok(())
    }
}

impl Entry {
    /// The plugin's own document. A relative `path` starts at the directory of `file`.
    fn content(&self, file: &Path) -> Result<String, String> {
        match (&self.configuration, self.path.as_str()) {
            (Some(inline), "") => Ok(inline.to_string()),
            (None, "") | (Some(_), _) => Err("set either configuration or path".into()),
            (None, path) => {
                Text::read(&file.with_file_name(path)).map(Text::into_string).map_err(|error| error.with_causes())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_file::tests::check_unknown_keys;

    const EXAMPLE: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
- name: PodSecurity
  configuration:
    apiVersion: pod-security.admission.config.k8s.io/v1
    kind: PodSecurityConfiguration
    defaults: {enforce: baseline, enforce-version: v1.30}
    exemptions: {namespaces: [kube-system], runtimeClasses: [kata]}
- name: EventRateLimit
  configuration:
    apiVersion: eventratelimit.admission.k8s.io/v1alpha1
    kind: Configuration
    limits: [{type: User, qps: 1, burst: 2}]
";

    fn load(enabled: &str, disabled: &str, text: &str) -> Result<(), String> {
        let names = |list: &str| list.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        ConfiguredPlugins::load(&names(enabled), &DisabledPlugins::parse(&names(disabled))?, Some(file.path()))
            .map(drop)
    }

    #[test]
    fn unsupported_content_is_refused() {
        check_unknown_keys(EXAMPLE, |text| load("EventRateLimit NodeRestriction", "", text));
        for (old, new, wanted) in [
            ("baseline", "Baseline", "must be one of"),
            ("v1.30", "'1.30'", "v1.x"),
            ("kube-system", "kube-*", "exemptions.namespaces"),
            ("kata", "''", "exemptions.runtimeClasses"),
            ("qps: 1", "qps: 0", "must be positive"),
            ("name: EventRateLimit", "name: PodSecurity", "listed twice"),
            ("name: PodSecurity", "name: ResourceQuota", "remove this entry"),
            ("name: PodSecurity", "name: PodSecurity\n  path: other.yaml", "either"),
        ] {
            let why = load("EventRateLimit", "", &EXAMPLE.replace(old, new)).expect_err(new);
            assert!(why.contains(wanted), "{why}");
        }
    }

    #[test]
    fn settings_without_effect_are_refused() {
        let without_limits = EXAMPLE.split("- name: EventRateLimit").next().unwrap();
        for (enabled, disabled, text, wanted) in [
            ("", "", EXAMPLE, "add it to enable-admission-plugins"),
            ("", "PodSecurity", without_limits, "remove it from disable-admission-plugins"),
            ("EventRateLimit", "", without_limits, "has no limits"),
            ("Priority", "Priority", without_limits, "remove one"),
            ("ImagePolicyWebhook", "", without_limits, "is not supported"),
        ] {
            let why = load(enabled, disabled, text).expect_err(wanted);
            assert!(why.contains(wanted), "{why}");
        }
    }
}
