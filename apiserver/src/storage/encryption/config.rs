//! `EncryptionConfiguration`: its schema, and validation by upstream's rules.

use std::collections::HashSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pintle_api::status::{FieldError, Path};
use serde::Deserialize;
use serde_json::json;

use crate::config_file;

pub(super) const KIND: &str = "EncryptionConfiguration";
pub(super) const VERSIONS: [&str; 1] = ["apiserver.config.k8s.io/v1"];

/// Default timeout of a KMS plugin call. Upstream's value.
const PLUGIN_TIMEOUT: Duration = Duration::from_secs(3);

const AES_KEYS: &[usize] = &[16, 24, 32];
const SECRETBOX_KEYS: &[usize] = &[32];

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Configuration {
    pub resources: Vec<Resources>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Resources {
    pub resources: Vec<String>,
    pub providers: Vec<Provider>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Provider {
    pub aesgcm: Option<Keys>,
    pub aescbc: Option<Keys>,
    pub secretbox: Option<Keys>,
    pub identity: Option<Identity>,
    pub kms: Option<Kms>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Identity {}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Keys {
    pub keys: Vec<Key>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Key {
    pub name: String,
    /// In base64. Never shown.
    secret: String,
}

impl Key {
    pub fn secret(&self) -> Vec<u8> {
        STANDARD.decode(&self.secret).unwrap_or_default()
    }
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct Kms {
    api_version: String,
    pub name: String,
    cachesize: Option<i32>,
    pub endpoint: String,
    #[serde(deserialize_with = "config_file::duration")]
    timeout: Option<Duration>,
}

impl Kms {
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(PLUGIN_TIMEOUT)
    }
}

/// Group and resource of `secrets`, `*.apps`, `*.`, `*.*`.
pub(super) fn group_resource(text: &str) -> (&str, &str) {
    let (resource, group) = text.split_once('.').unwrap_or((text, ""));
    (group, resource)
}

/// Returns all validation errors of a configuration.
pub(super) fn check(config: &Configuration) -> Vec<FieldError> {
    let root = Path::new("resources");
    let mut errors = Vec::new();
    if config.resources.is_empty() {
        errors.push(at_least_one(&root, &root));
    }
    let (mut plugins, mut earlier) = (HashSet::new(), HashSet::new());
    for (index, entry) in config.resources.iter().enumerate() {
        let (names, providers) = (root.index(index).child("resources"), root.index(index).child("providers"));
        if entry.resources.is_empty() {
            errors.push(at_least_one(&names, &names));
        }
        errors.extend(overlap(&entry.resources, &names));
        for (index, name) in entry.resources.iter().enumerate() {
            errors.extend(wrong_name(name).map(|why| FieldError::invalid(&names.index(index), name.as_str(), why)));
            errors
                .extend(masked(&earlier, name).map(|why| FieldError::invalid(&names.index(index), name.as_str(), why)));
        }
        earlier.extend(entry.resources.iter().map(|name| group_resource(name)));
        if entry.providers.is_empty() {
            errors.push(at_least_one(&providers, &providers));
        }
        for (index, provider) in entry.providers.iter().enumerate() {
            check_provider(provider, &providers.index(index), &mut plugins, &mut errors);
        }
    }
    errors
}

fn at_least_one(path: &Path, what: &Path) -> FieldError {
    FieldError::required(path, format!("at least one {what} is required"))
}

fn overlap(names: &[String], path: &Path) -> Vec<FieldError> {
    let all: Vec<(&str, &str)> = names.iter().map(|name| group_resource(name)).collect();
    let pairs = || all.iter().enumerate().flat_map(|(at, one)| all[at + 1..].iter().map(move |other| (one, other)));
    let covers = |(one, other): (&(&str, &str), &(&str, &str))| {
        let any = |each: &(&str, &str)| *each == ("*", "*");
        one != other && (any(one) || any(other) || one.0 == other.0 && (one.1 == "*" || other.1 == "*"))
    };
    let mut errors = Vec::new();
    if pairs().any(|(one, other)| one == other) {
        errors.push(FieldError::invalid(path, json!(names), "the same resource cannot be specified multiple times"));
    }
    if pairs().any(covers) {
        let why = "using overlapping resources such as 'secrets' and '*.' in the same resource list is not allowed as they will be masked";
        errors.push(FieldError::invalid(path, json!(names), why));
    }
    errors
}

fn wrong_name(name: &str) -> Option<&'static str> {
    let (group, resource) = group_resource(name);
    match name {
        _ if name.to_lowercase() != name => Some("resource name should not contain capital letters"),
        "*" => Some("use '*.' to encrypt all the resources from core API group or *.* to encrypt all resources"),
        "apiserveripinfo" | "serviceipallocations" | "servicenodeportallocations" => {
            Some("resources which do not have REST API/s cannot be encrypted")
        }
        _ if group == "events.k8s.io" => Some(
            "'*.events.k8s.io' objects are stored using the 'events' API group in etcd. Use 'events' instead in the config file",
        ),
        _ if group == "extensions" => Some("'extensions' group has been removed and cannot be used for encryption"),
        _ if group == "*" && resource != "*" => Some("encrypting the same resource across groups is not supported"),
        _ => None,
    }
}

/// Returns the error for a resource that an earlier wildcard entry masks.
fn masked(earlier: &HashSet<(&str, &str)>, name: &str) -> Option<String> {
    let (group, _) = group_resource(name);
    let rule = match () {
        () if earlier.contains(&(group, "*")) => format!("*.{group}"),
        () if earlier.contains(&("*", "*")) => "*.*".to_owned(),
        () => return None,
    };
    Some(format!("resource {name:?} is masked by earlier rule {rule:?}"))
}

fn check_provider<'a>(
    provider: &'a Provider,
    path: &Path,
    plugins: &mut HashSet<&'a str>,
    errors: &mut Vec<FieldError>,
) {
    let Provider { aesgcm, aescbc, secretbox, identity, kms } = provider;
    let ciphers =
        [("aesgcm", aesgcm, AES_KEYS), ("aescbc", aescbc, AES_KEYS), ("secretbox", secretbox, SECRETBOX_KEYS)];
    let named = ciphers.iter().filter(|(_, keys, _)| keys.is_some()).count();
    match named + usize::from(identity.is_some()) + usize::from(kms.is_some()) {
        0 => errors.push(FieldError::invalid_there(
            path,
            "provider does not contain any of the expected providers: KMS, AESGCM, AESCBC, Secretbox, Identity",
        )),
        1 => (),
        _ => errors.push(FieldError::invalid_there(
            path,
            "more than one provider specified in a single element, should split into different list elements",
        )),
    }
    for (name, keys, lengths) in ciphers {
        if let Some(keys) = keys {
            check_keys(keys, &path.child(name).child("keys"), lengths, errors);
        }
    }
    if let Some(kms) = kms {
        check_plugin(kms, &path.child("kms"), plugins, errors);
        plugins.insert(&kms.name);
    }
}

fn check_keys(keys: &Keys, path: &Path, lengths: &[usize], errors: &mut Vec<FieldError>) {
    if keys.keys.is_empty() {
        errors.push(FieldError::required(path, "at least one keys is required"));
    }
    for (index, key) in keys.keys.iter().enumerate() {
        let (name, secret) = (path.index(index).child("name"), path.index(index).child("secret"));
        if key.name.is_empty() {
            errors.push(FieldError::required(&name, "name is a mandatory field for a key"));
        }
        match STANDARD.decode(&key.secret) {
            _ if key.secret.is_empty() => {
                errors.push(FieldError::required(&secret, "secret is a mandatory field for a key"));
            }
            Err(_) => errors.push(FieldError::invalid(&secret, "REDACTED", "secrets must be base64 encoded")),
            Ok(bytes) if !lengths.contains(&bytes.len()) => {
                let known = lengths.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
                let why =
                    format!("secret is not of the expected length, got {}, expected one of [{known}]", bytes.len());
                errors.push(FieldError::invalid(&secret, "REDACTED", why));
            }
            Ok(_) => (),
        }
    }
}

fn check_plugin(kms: &Kms, path: &Path, plugins: &HashSet<&str>, errors: &mut Vec<FieldError>) {
    if kms.name.is_empty() {
        errors.push(FieldError::required(&path.child("name"), "name is a mandatory field for a provider"));
    }
    let mut invalid = |field: &str, value: &str, why: String| {
        errors.push(FieldError::invalid(&path.child(field), value, why));
    };
    match kms.name.as_str() {
        name if name.contains(':') => {
            invalid("name", name, format!("invalid KMS provider name {name}, must not contain ':'"));
        }
        name if plugins.contains(name) => {
            invalid("name", name, format!("duplicate KMS provider name {name}, names must be unique"));
        }
        _ => (),
    }
    if kms.timeout().is_zero() {
        invalid("timeout", "0s", "timeout should be a positive value".into());
    }
    match kms.endpoint.split_once("://") {
        _ if kms.endpoint.is_empty() => invalid("endpoint", "", "endpoint is a mandatory field for a kms".into()),
        Some(("unix", path)) if path.len() > 1 => (),
        found => {
            let scheme = found.map_or("", |(scheme, _)| scheme);
            let why = format!("unsupported scheme {scheme:?} for KMS provider, only unix is supported");
            invalid("endpoint", &kms.endpoint, why);
        }
    }
    match kms.api_version.as_str() {
        "v2" if kms.cachesize.is_some() => invalid("cachesize", "", "cachesize is not supported in v2".into()),
        "v2" => (),
        // Upstream treats a missing version as v1, and rejects v1 unless a feature gate is set.
        "" | "v1" => invalid("apiVersion", "v1", "KMSv1 is deprecated. Use KMSv2 instead: apiVersion: v2".into()),
        other => invalid(
            "apiVersion",
            other,
            format!("unsupported apiVersion {other} for KMS provider, only v2 is supported"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(resources: &str, want: &str) {
        let text = format!("apiVersion: {}\nkind: {KIND}\nresources:\n{resources}", VERSIONS[0]);
        let config: Configuration = config_file::parse(&text, KIND, &VERSIONS).expect("a configuration");
        let errors: Vec<String> = super::check(&config).iter().map(ToString::to_string).collect();
        assert_eq!(errors.join("\n"), want);
    }

    #[test]
    fn invalid_config_is_rejected_with_upstream_messages() {
        let secret = STANDARD.encode([7; 32]);
        let entry = |resources: &str, provider: &str| {
            format!("- resources: {resources}\n  providers:\n  - {provider}\n  - identity: {{}}\n")
        };
        let named = |resources: &str| entry(resources, "identity: {}");
        let cipher = |name: &str, secret: &str| {
            entry("[secrets]", &format!("{name}: {{keys: [{{name: k, secret: {secret}}}]}}"))
        };
        let kms = |rest: &str| entry("[secrets]", &format!("kms: {{{rest}}}"));
        check(&cipher("aescbc", &secret), "");
        check(&kms("apiVersion: v2, name: a, endpoint: 'unix:///run/kms.sock', timeout: 1m"), "");
        check("", "resources: Required value: at least one resources is required");
        check(
            &cipher("secretbox", "c2hvcnQ="),
            "resources[0].providers[0].secretbox.keys[0].secret: Invalid value: \"REDACTED\": secret is not of the expected length, got 5, expected one of [32]",
        );
        check(
            &cipher("aesgcm", "hush!"),
            "resources[0].providers[0].aesgcm.keys[0].secret: Invalid value: \"REDACTED\": secrets must be base64 encoded",
        );
        check(
            &kms("apiVersion: v2, name: a, endpoint: 'http://kms'"),
            "resources[0].providers[0].kms.endpoint: Invalid value: \"http://kms\": unsupported scheme \"http\" for KMS provider, only unix is supported",
        );
        check(
            &named("[Secrets]"),
            "resources[0].resources[0]: Invalid value: \"Secrets\": resource name should not contain capital letters",
        );
        check(
            &named("[secrets, '*.']"),
            "resources[0].resources: Invalid value: [\"secrets\",\"*.\"]: using overlapping resources such as 'secrets' and '*.' in the same resource list is not allowed as they will be masked",
        );
        check(
            &(named("['*.*']") + &named("[secrets]")),
            "resources[1].resources[0]: Invalid value: \"secrets\": resource \"secrets\" is masked by earlier rule \"*.*\"",
        );
        check(&(named("[secrets]") + &named("['*.']") + &named("['*.*']")), "");
    }

    #[test]
    fn unknown_key_is_rejected_at_every_level() {
        let example = "apiVersion: apiserver.config.k8s.io/v1
kind: EncryptionConfiguration
resources:
- resources: [secrets]
  providers:
  - kms: {apiVersion: v2, name: a, endpoint: 'unix:///run/kms.sock', timeout: 3s}
  - aesgcm: {keys: [{name: k, secret: c2VjcmV0}]}
  - aescbc: {keys: [{name: k, secret: c2VjcmV0}]}
  - secretbox: {keys: [{name: k, secret: c2VjcmV0}]}
  - identity: {}";
        let read = |text: &str| config_file::parse::<Configuration>(text, KIND, &VERSIONS).map(drop);
        config_file::tests::check_unknown_keys(example, read);
    }
}
