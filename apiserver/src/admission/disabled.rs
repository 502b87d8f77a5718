//! The setting `disable-admission-plugins`.

/// The plugins that kube-apiserver can run without, and on which no guarantee of pintle rests. The other steps are
/// part of upstream's storage or authorization, or confine nodes and tenants.
pub(super) const OPTIONAL: &[&str] = &[
    "DefaultIngressClass",
    "DefaultStorageClass",
    "DefaultTolerationSeconds",
    "LimitRanger",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "NamespaceLifecycle",
    "PersistentVolumeClaimResize",
    "PodResizeValidator",
    "PodSecurity",
    "PodTopologyLabels",
    "Priority",
    "ResourceQuota",
    "RuntimeClass",
    "ServiceAccount",
    "StorageObjectInUseProtection",
    "TaintNodesByCondition",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
];

/// Internal. The admission plugins that are turned off.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct DisabledPlugins(Vec<String>);

impl DisabledPlugins {
    /// # Errors
    /// A message for the operator, if one of `names` is unknown or mandatory.
    pub fn parse(names: &[String]) -> Result<Self, String> {
        match names.iter().find(|name| !OPTIONAL.contains(&name.as_str())) {
            Some(name) => Err(format!("{name:?} is no plugin that can be disabled; those are {}", OPTIONAL.join(", "))),
            None => Ok(Self(names.to_vec())),
        }
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|disabled| disabled == name)
    }
}
