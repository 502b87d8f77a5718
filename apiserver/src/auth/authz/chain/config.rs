//! Reads the authorizers from an `AuthorizationConfiguration`, or from kube-apiserver's older flags.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pintle_api::codec::parse_duration;
use pintle_api::names;
use serde::Deserialize;

use super::conditions::Conditions;
use super::review::Version;
use super::webhook::{FailurePolicy, Settings, Webhook};
use super::{Link, limits};
use crate::config_file::{FileError, Text};
use crate::webhook::Target;

const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];
const AUTHORIZED_TTL: Duration = Duration::from_secs(300);
const UNAUTHORIZED_TTL: Duration = Duration::from_secs(30);

/// Internal. The authorization flags of kube-apiserver.
#[doc(hidden)]
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct AuthorizationOptions {
    authorization_config: Option<PathBuf>,
    authorization_mode: Option<Vec<String>>,
    authorization_webhook_config_file: Option<PathBuf>,
    authorization_webhook_version: Option<String>,
    authorization_webhook_cache_authorized_ttl: Option<String>,
    authorization_webhook_cache_unauthorized_ttl: Option<String>,
}

impl AuthorizationOptions {
    /// The configuration file, which excludes the other flags.
    pub(super) fn file(&self) -> Result<Option<&Path>, String> {
        if self.authorization_config.is_some() && (self.authorization_mode.is_some() || self.has_webhook_flags()) {
            return Err(
                "authorization-config excludes authorization-mode and authorization-webhook-*; remove those".into()
            );
        }
        Ok(self.authorization_config.as_deref())
    }

    fn has_webhook_flags(&self) -> bool {
        self.authorization_webhook_config_file.is_some()
            || self.authorization_webhook_version.is_some()
            || self.authorization_webhook_cache_authorized_ttl.is_some()
            || self.authorization_webhook_cache_unauthorized_ttl.is_some()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    authorizers: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    r#type: String,
    name: String,
    webhook: Option<WebhookEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct WebhookEntry {
    timeout: String,
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: Option<String>,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: Option<String>,
    cache_authorized_requests: Option<bool>,
    cache_unauthorized_requests: Option<bool>,
    subject_access_review_version: String,
    #[serde(default)]
    match_condition_subject_access_review_version: String,
    failure_policy: FailurePolicy,
    connection_info: ConnectionInfo,
    #[serde(default)]
    match_conditions: Vec<MatchCondition>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ConnectionInfo {
    r#type: String,
    kube_config_file: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MatchCondition {
    expression: String,
}

pub(super) fn from_flags(options: &AuthorizationOptions) -> Result<Vec<Link>, String> {
    let default = ["Node", "RBAC"].map(str::to_owned);
    let modes = options.authorization_mode.as_deref().unwrap_or(&default);
    match modes.iter().filter(|mode| *mode == "Webhook").count() {
        0 if options.has_webhook_flags() => {
            return Err("authorization-webhook-* has no effect; add Webhook to authorization-mode".into());
        }
        0 | 1 => (),
        _ => return Err("authorization-mode lists Webhook twice; use authorization-config for several".into()),
    }

    let link = |mode: &String| match mode.as_str() {
        "Webhook" => webhook_of_flags(options),
        other => built_in(other).map_err(|why| format!("authorization-mode: {why}")),
    };
    let links = modes.iter().map(link).collect::<Result<Vec<_>, _>>()?;
    require_built_in(&links).map_err(|why| format!("authorization-mode: {why}"))?;
    Ok(links)
}

fn webhook_of_flags(options: &AuthorizationOptions) -> Result<Link, String> {
    let Some(kubeconfig) = &options.authorization_webhook_config_file else {
        return Err("authorization-mode lists Webhook; set authorization-webhook-config-file".into());
    };
    let version = options.authorization_webhook_version.as_deref().unwrap_or("v1beta1");
    let ttl = |of: &str, text: &Option<String>, default| match text {
        Some(text) => duration(&format!("authorization-webhook-cache-{of}-ttl"), text),
        None => Ok(default),
    };

    let settings = Settings {
        name: "default".to_owned(),
        target: Target::of_kubeconfig(kubeconfig).map_err(|error| error.with_causes())?,
        version: Version::parse(version).ok_or("authorization-webhook-version: must be v1 or v1beta1")?,
        timeout: limits::TIMEOUT,
        authorized_ttl: ttl("authorized", &options.authorization_webhook_cache_authorized_ttl, AUTHORIZED_TTL)?,
        unauthorized_ttl: ttl("unauthorized", &options.authorization_webhook_cache_unauthorized_ttl, UNAUTHORIZED_TTL)?,
        failure_policy: FailurePolicy::NoOpinion,
        conditions: Conditions::default(),
    };
    Ok(Link::Webhook(Box::new(Webhook::new(settings))))
}

pub(super) fn from_file(text: &Text) -> Result<Vec<Link>, FileError> {
    let document: Document = text.document("AuthorizationConfiguration", &VERSIONS)?;

    let mut seen = BTreeSet::new();
    let mut links = Vec::new();
    for (index, entry) in document.authorizers.iter().enumerate() {
        if !names::dns_subdomain(&entry.name).is_empty() || !seen.insert(&entry.name) {
            return Err(text.refuse(format!("authorizers[{index}].name: must be a unique, lower-case DNS name")));
        }
        links.push(link(entry).map_err(|why| text.refuse(format!("authorizers[{index}].{why}")))?);
    }

    require_built_in(&links).map_err(|why| text.refuse(format!("authorizers: {why}")))?;
    Ok(links)
}

fn link(entry: &Entry) -> Result<Link, String> {
    match (entry.r#type.as_str(), &entry.webhook) {
        ("Webhook", Some(webhook)) => webhook_of_entry(&entry.name, webhook).map_err(|why| format!("webhook.{why}")),
        ("Webhook", None) => Err("webhook: required when type=Webhook".into()),
        (_, Some(_)) => Err("webhook: may only be specified when type=Webhook".into()),
        (other, None) => built_in(other).map_err(|why| format!("type: {why}")),
    }
}

fn webhook_of_entry(name: &str, entry: &WebhookEntry) -> Result<Link, String> {
    let timeout = duration("timeout", &entry.timeout)?;
    if timeout.is_zero() || timeout > limits::TIMEOUT {
        return Err(format!("timeout: must be > 0s and <= {:?}", limits::TIMEOUT));
    }

    match entry.match_condition_subject_access_review_version.as_str() {
        "v1" => (),
        "" if entry.match_conditions.is_empty() => (),
        _ => return Err("matchConditionSubjectAccessReviewVersion: must be v1".into()),
    }
    let expressions: Vec<&str> = entry.match_conditions.iter().map(|condition| &*condition.expression).collect();

    let settings = Settings {
        name: name.to_owned(),
        target: target(&entry.connection_info)?,
        version: Version::parse(&entry.subject_access_review_version)
            .ok_or("subjectAccessReviewVersion: must be v1 or v1beta1")?,
        timeout,
        authorized_ttl: ttl(
            "authorizedTTL",
            entry.authorized_ttl.as_deref(),
            entry.cache_authorized_requests,
            AUTHORIZED_TTL,
        )?,
        unauthorized_ttl: ttl(
            "unauthorizedTTL",
            entry.unauthorized_ttl.as_deref(),
            entry.cache_unauthorized_requests,
            UNAUTHORIZED_TTL,
        )?,
        failure_policy: entry.failure_policy,
        conditions: Conditions::compile(&expressions)?,
    };
    Ok(Link::Webhook(Box::new(Webhook::new(settings))))
}

fn target(connection: &ConnectionInfo) -> Result<Target, String> {
    if connection.r#type != "KubeConfigFile" {
        return Err("connectionInfo.type: must be KubeConfigFile".into());
    }
    let path = connection.kube_config_file.as_deref().filter(|path| path.is_absolute());
    let path = path.ok_or("connectionInfo.kubeConfigFile: must be an absolute path")?;
    Target::of_kubeconfig(path).map_err(|error| format!("connectionInfo.kubeConfigFile: {}", error.with_causes()))
}

/// How long decisions are cached. As upstream, zero in the file stands for the default.
fn ttl(key: &str, text: Option<&str>, is_cached: Option<bool>, default: Duration) -> Result<Duration, String> {
    let given = text.map(|text| duration(key, text)).transpose()?;
    if is_cached == Some(false) {
        return Ok(Duration::ZERO);
    }
    if given == Some(Duration::ZERO) {
        tracing::warn!(
            key,
            ?default,
            "a TTL of 0 means the default; cacheAuthorizedRequests and cacheUnauthorizedRequests turn caching off"
        );
        return Ok(default);
    }
    Ok(given.unwrap_or(default))
}

fn duration(key: &str, text: &str) -> Result<Duration, String> {
    let nanos = parse_duration(text).ok().and_then(|nanos| u64::try_from(nanos).ok());
    nanos.map(Duration::from_nanos).ok_or_else(|| format!("{key}: must be a duration such as 30s"))
}

fn built_in(mode: &str) -> Result<Link, String> {
    match mode {
        "Node" => Ok(Link::Node),
        "RBAC" => Ok(Link::Rbac),
        other => Err(format!("{other:?} is not supported; use Node, RBAC or Webhook")),
    }
}

fn require_built_in(links: &[Link]) -> Result<(), &'static str> {
    let nodes = links.iter().filter(|link| matches!(link, Link::Node)).count();
    let rbacs = links.iter().filter(|link| matches!(link, Link::Rbac)).count();
    if nodes != 1 || rbacs != 1 {
        return Err("list Node and RBAC once each; nodes and join tokens depend on them");
    }
    Ok(())
}
