//! `AuthenticationConfiguration`: its schema, its equivalent from the older `--oidc-*` flags, and validation by
//! upstream's rules.

use std::collections::{BTreeMap, HashSet};

use pintle_api::names;
use pintle_api::status::{FieldError, Path};
use serde::Deserialize;

use super::mapper::{self, Mapper};

pub(super) const KIND: &str = "AuthenticationConfiguration";
pub(super) const VERSIONS: [&str; 3] =
    ["apiserver.config.k8s.io/v1", "apiserver.config.k8s.io/v1beta1", "apiserver.config.k8s.io/v1alpha1"];
/// Issuers of one server. Upstream's figure.
const ISSUERS: usize = 64;

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Configuration {
    pub jwt: Vec<Authenticator>,
    pub anonymous: Option<Anonymous>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Anonymous {
    pub enabled: bool,
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Condition {
    pub path: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct Authenticator {
    pub issuer: Issuer,
    pub claim_validation_rules: Vec<ClaimRule>,
    pub claim_mappings: Mappings,
    pub user_validation_rules: Vec<UserRule>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct Issuer {
    pub url: String,
    #[serde(rename = "discoveryURL")]
    pub discovery_url: String,
    /// PEM.
    pub certificate_authority: String,
    pub audiences: Vec<String>,
    pub audience_match_policy: String,
    egress_selector_type: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct ClaimRule {
    pub claim: String,
    pub required_value: String,
    pub expression: String,
    pub message: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Mappings {
    pub username: Source,
    pub groups: Source,
    pub uid: Source,
    pub extra: Vec<Extra>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Source {
    pub claim: String,
    pub prefix: Option<String>,
    pub expression: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct Extra {
    pub key: String,
    pub value_expression: String,
}

#[derive(Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct UserRule {
    pub expression: String,
    pub message: String,
}

/// The older flags, by their names.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Flags {
    pub oidc_issuer_url: Option<String>,
    pub oidc_client_id: Option<String>,
    pub oidc_ca_file: Option<std::path::PathBuf>,
    pub oidc_username_claim: Option<String>,
    pub oidc_username_prefix: Option<String>,
    pub oidc_groups_claim: Option<String>,
    pub oidc_groups_prefix: Option<String>,
    pub oidc_signing_algs: Option<Vec<String>>,
    /// `claim=value`.
    pub oidc_required_claim: Option<Vec<String>>,
}

impl Flags {
    /// True if any of them is set.
    pub fn are_set(&self) -> bool {
        let texts = [
            &self.oidc_issuer_url,
            &self.oidc_client_id,
            &self.oidc_username_claim,
            &self.oidc_username_prefix,
            &self.oidc_groups_claim,
            &self.oidc_groups_prefix,
        ];
        texts.iter().any(|flag| flag.is_some())
            || self.oidc_ca_file.is_some()
            || self.oidc_signing_algs.is_some()
            || self.oidc_required_claim.is_some()
    }

    /// Builds the equivalent JWT authenticator. `bundle` is the content of the CA file.
    ///
    /// # Errors
    /// Upstream's message if a required flag is missing.
    pub fn authenticator(&self, bundle: String) -> Result<Authenticator, String> {
        let text = |flag: &Option<String>| flag.clone().unwrap_or_default();
        let (url, client) = (text(&self.oidc_issuer_url), text(&self.oidc_client_id));
        if url.is_empty() || client.is_empty() {
            return Err(
                "oidc-issuer-url and oidc-client-id must be specified together when any oidc-* flags are set".into()
            );
        }
        let claim = self.oidc_username_claim.clone().unwrap_or_else(|| "sub".into());
        let prefix = match text(&self.oidc_username_prefix).as_str() {
            "" if claim != "email" => format!("{url}#"),
            "-" => String::new(),
            prefix => prefix.to_owned(),
        };
        let source = |claim: String, prefix: String| Source { claim, prefix: Some(prefix), expression: String::new() };
        let groups = self.oidc_groups_claim.clone().filter(|claim| !claim.is_empty());
        let groups = groups.map(|claim| source(claim, text(&self.oidc_groups_prefix))).unwrap_or_default();
        let mut rules = Vec::new();
        for pair in self.oidc_required_claim.iter().flatten() {
            let (claim, value) =
                pair.split_once('=').ok_or_else(|| format!("malformed pair, expect string=string: {pair}"))?;
            rules.push(ClaimRule { claim: claim.into(), required_value: value.into(), ..ClaimRule::default() });
        }
        Ok(Authenticator {
            issuer: Issuer { url, audiences: vec![client], certificate_authority: bundle, ..Issuer::default() },
            claim_validation_rules: rules,
            claim_mappings: Mappings { username: source(claim, prefix), groups, ..Mappings::default() },
            user_validation_rules: Vec::new(),
        })
    }
}

/// Validates a configuration. Returns the claim mapper of each authenticator, and all errors. `own` is this cluster's
/// issuer.
pub(super) fn check(config: &Configuration, own: &str) -> (Vec<Mapper>, Vec<FieldError>) {
    let (root, mut errors, mut mappers) = (Path::new("jwt"), Vec::new(), Vec::new());
    if config.jwt.len() > ISSUERS {
        errors.push(FieldError::too_many(&root, config.jwt.len(), ISSUERS));
    }
    let (mut urls, mut discoveries) = (HashSet::new(), HashSet::new());
    for (index, one) in config.jwt.iter().enumerate() {
        let path = root.index(index);
        check_issuer(&one.issuer, own, &path.child("issuer"), &mut errors);
        mappers.push(mapper::compile(one, &path, &mut errors));
        for (seen, url, name) in
            [(&mut urls, &one.issuer.url, "url"), (&mut discoveries, &one.issuer.discovery_url, "discoveryURL")]
        {
            if !url.is_empty() && !seen.insert(url.as_str()) {
                errors.push(FieldError::duplicate(&path.child("issuer").child(name), url.as_str()));
            }
        }
    }
    if let Some(anonymous) = &config.anonymous
        && !anonymous.enabled
        && !anonymous.conditions.is_empty()
    {
        let path = Path::new("anonymous").child("conditions");
        errors.push(FieldError::invalid_there(&path, "enabled should be set to true when conditions are defined"));
    }
    (mappers, errors)
}

fn check_issuer(issuer: &Issuer, own: &str, path: &Path, errors: &mut Vec<FieldError>) {
    let (url, discovery) = (path.child("url"), path.child("discoveryURL"));
    if issuer.url.is_empty() {
        errors.push(FieldError::required(&url, ""));
    } else {
        if issuer.url == own {
            let why = format!("URL must not overlap with disallowed issuers: [{own}]");
            errors.push(FieldError::invalid(&url, issuer.url.as_str(), why));
        }
        check_url(&issuer.url, &url, errors);
    }
    if !issuer.discovery_url.is_empty() {
        if issuer.url.trim_end_matches('/') == issuer.discovery_url.trim_end_matches('/') {
            let why = "discoveryURL must be different from URL";
            errors.push(FieldError::invalid(&discovery, issuer.discovery_url.as_str(), why));
        }
        check_url(&issuer.discovery_url, &discovery, errors);
    }
    let audiences = path.child("audiences");
    if issuer.audiences.is_empty() {
        errors.push(FieldError::required(&audiences, format!("at least one {audiences} is required")));
    }
    let mut seen = HashSet::new();
    for (index, audience) in issuer.audiences.iter().enumerate() {
        if audience.is_empty() {
            errors.push(FieldError::required(&audiences.index(index), ""));
        }
        if !seen.insert(audience) {
            errors.push(FieldError::duplicate(&audiences.index(index), audience.as_str()));
        }
    }
    let policy = issuer.audience_match_policy.as_str();
    let why = match (issuer.audiences.len(), policy) {
        (0, _) | (_, "MatchAny") | (1, "") => None,
        (1, _) => Some("audienceMatchPolicy must be empty or MatchAny for single audience"),
        _ => Some("audienceMatchPolicy must be MatchAny for multiple audiences"),
    };
    errors.extend(why.map(|why| FieldError::invalid(&path.child("audienceMatchPolicy"), policy, why)));
    let authority = issuer.certificate_authority.as_str();
    if !authority.is_empty() && !authority.contains("-----BEGIN CERTIFICATE-----") {
        let why = "data does not contain any valid RSA or ECDSA certificates";
        errors.push(FieldError::invalid(&path.child("certificateAuthority"), "<omitted>", why));
    }
    if !issuer.egress_selector_type.is_empty() {
        let why = "there are no egress selectors here";
        errors.push(FieldError::invalid(&path.child("egressSelectorType"), issuer.egress_selector_type.as_str(), why));
    }
}

fn check_url(url: &str, path: &Path, errors: &mut Vec<FieldError>) {
    let mut refuse = |why: String| errors.push(FieldError::invalid(path, url, why));
    if url.contains('#') {
        refuse("URL must not contain a fragment".into());
    }
    match url.split('#').next().unwrap_or(url).parse::<http::Uri>() {
        Err(error) => refuse(error.to_string()),
        Ok(parsed) => {
            if parsed.scheme_str() != Some("https") {
                refuse("URL scheme must be https".into());
            }
            if parsed.authority().is_some_and(|authority| authority.as_str().contains('@')) {
                refuse("URL must not contain a username or password".into());
            }
            if parsed.query().is_some_and(|query| !query.is_empty()) {
                refuse("URL must not contain a query".into());
            }
        }
    }
}

/// Validates a key of `extra`.
pub(super) fn check_extra_key(key: &str, path: &Path, errors: &mut Vec<FieldError>) {
    let (domain, rest) = key.split_once('/').unwrap_or((key, ""));
    if key.is_empty() {
        return errors.push(FieldError::required(path, ""));
    }
    let mut refuse = |why: &str| errors.push(FieldError::invalid(path, key, why));
    if rest.is_empty() || !names::dns_subdomain(&domain.to_lowercase()).is_empty() {
        refuse("must be a domain-prefixed path (such as \"acme.io/foo\")");
    }
    if key.to_lowercase() != key {
        refuse("must be lowercase");
    }
    let reserved =
        |suffix: &str| domain == suffix || domain.strip_suffix(suffix).is_some_and(|rest| rest.ends_with('.'));
    if reserved("k8s.io") || reserved("kubernetes.io") {
        refuse("k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use");
    }
}

/// Returns true if the username expression uses `claims.email` and no expression checks `claims.email_verified`.
pub(super) fn uses_email_unproven(one: &Authenticator) -> bool {
    let names = |text: &str, field: &str| {
        let mut words = text
            .split(|c: char| !(c.is_alphanumeric() || matches!(c, '_' | '.' | '?')))
            .map(|word| word.replace('?', ""));
        words.any(|word| word.strip_prefix("claims.").is_some_and(|rest| rest.split('.').next() == Some(field)))
    };
    let mappings = &one.claim_mappings;
    let proven = |text: &str| names(text, "email_verified");
    names(&mappings.username.expression, "email")
        && !proven(&mappings.username.expression)
        && !mappings.extra.iter().any(|extra| proven(&extra.value_expression))
        && !one.claim_validation_rules.iter().any(|rule| proven(&rule.expression))
}

/// Claims that must have a value, by name.
pub(super) fn required(one: &Authenticator) -> BTreeMap<String, String> {
    let rules = one.claim_validation_rules.iter().filter(|rule| !rule.claim.is_empty());
    rules.map(|rule| (rule.claim.clone(), rule.required_value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_file;

    const EXAMPLE: &str = "apiVersion: apiserver.config.k8s.io/v1
kind: AuthenticationConfiguration
anonymous: {enabled: true, conditions: [{path: /livez}]}
jwt:
- issuer: {url: 'https://issuer.example.com', audiences: [me]}
  claimValidationRules: [{claim: team, requiredValue: red}]
  claimMappings:
    username: {claim: sub, prefix: 'oidc:'}
    groups: {claim: groups, prefix: 'oidc:'}
    uid: {claim: id}
    extra: [{key: example.com/team, valueExpression: claims.team}]
  userValidationRules: [{expression: 'size(user.username) > 0', message: nameless}]";

    fn read(text: &str) -> Result<(), String> {
        let config: Configuration = config_file::parse(text, KIND, &VERSIONS)?;
        check(&config, "https://own.example.com").1.first().map_or(Ok(()), |error| Err(error.to_string()))
    }

    #[test]
    fn unknown_key_is_rejected_at_every_level() {
        config_file::tests::check_unknown_keys(EXAMPLE, read);
    }

    #[test]
    fn key_without_effect_is_rejected() {
        for (after, key) in [("claim: id", "prefix"), ("audiences: [me]", "egressSelectorType")] {
            let why = read(&EXAMPLE.replace(after, &format!("{after}, {key}: cluster"))).expect_err(key);
            assert!(why.contains(key), "{why}");
        }
    }
}
