//! The `audit.k8s.io` Policy: the audit level of each request. The first matching rule decides.

use pintle_api::status::{FieldError, Path};
use pintle_api::{names, schema};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::types::{RequestInfo, UserInfo};

pub(super) const KIND: &str = "Policy";
pub(super) const VERSIONS: [&str; 1] = ["audit.k8s.io/v1"];

/// The audit levels. Each includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) enum Level {
    #[default]
    None,
    Metadata,
    Request,
    RequestResponse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum Stage {
    RequestReceived,
    ResponseStarted,
    ResponseComplete,
    Panic,
}

const LEVELS: [(&str, Level); 4] = [
    ("None", Level::None),
    ("Metadata", Level::Metadata),
    ("Request", Level::Request),
    ("RequestResponse", Level::RequestResponse),
];
const STAGES: [(&str, Stage); 4] = [
    ("RequestReceived", Stage::RequestReceived),
    ("ResponseStarted", Stage::ResponseStarted),
    ("ResponseComplete", Stage::ResponseComplete),
    ("Panic", Stage::Panic),
];

fn named<T: Copy>(table: &[(&str, T)], word: &str) -> Option<T> {
    table.iter().find(|(name, _)| *name == word).map(|(_, value)| *value)
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
pub(super) struct Policy {
    /// Only its keys are checked: a wrongly indented setting would otherwise be lost here.
    metadata: Map<String, Value>,
    rules: Vec<Rule>,
    omit_stages: Vec<String>,
    omit_managed_fields: bool,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct Rule {
    level: String,
    users: Vec<String>,
    user_groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<GroupResources>,
    namespaces: Vec<String>,
    #[serde(rename = "nonResourceURLs")]
    non_resource_urls: Vec<String>,
    omit_stages: Vec<String>,
    omit_managed_fields: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "camelCase")]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    resource_names: Vec<String>,
}

/// The result of evaluating the policy for one request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    pub level: Level,
    pub omitted: Vec<Stage>,
    pub omit_managers: bool,
}

impl Policy {
    /// Returns all validation errors.
    pub fn check(&self) -> Vec<FieldError> {
        let mut errors = stages(&self.omit_stages, &Path::new("omitStages"));
        let object_meta = schema::message("meta.v1.ObjectMeta");
        for key in self.metadata.keys().filter(|key| object_meta.is_none_or(|meta| meta.field(key).is_none())) {
            errors.push(FieldError::invalid(&Path::new("metadata"), key.as_str(), "unknown field"));
        }
        if self.rules.is_empty() {
            errors.push(FieldError::required(&Path::new("rules"), "loaded illegal policy with 0 rules"));
        }
        for (index, rule) in self.rules.iter().enumerate() {
            rule.check(&Path::new("rules").index(index), &mut errors);
        }
        errors
    }

    pub fn evaluate(&self, user: &UserInfo, info: &RequestInfo) -> Verdict {
        let rule = self.rules.iter().find(|rule| rule.matches(user, info));
        let omitted = self.omit_stages.iter().chain(rule.iter().flat_map(|rule| &rule.omit_stages));
        Verdict {
            level: rule.and_then(|rule| named(&LEVELS, &rule.level)).unwrap_or_default(),
            omitted: omitted.filter_map(|word| named(&STAGES, word)).collect(),
            omit_managers: rule.and_then(|rule| rule.omit_managed_fields).unwrap_or(self.omit_managed_fields),
        }
    }
}

fn stages(words: &[String], path: &Path) -> Vec<FieldError> {
    let unknown = words.iter().enumerate().filter(|(_, word)| named(&STAGES, word).is_none());
    let why = format!("allowed stages are {}", STAGES.map(|(name, _)| name).join(","));
    unknown.map(|(index, word)| FieldError::invalid(&path.index(index), word.as_str(), why.clone())).collect()
}

impl Rule {
    fn check(&self, path: &Path, errors: &mut Vec<FieldError>) {
        let level = path.child("level");
        match self.level.as_str() {
            "" => errors.push(FieldError::required(&level, "")),
            word if named(&LEVELS, word).is_none() => {
                errors.push(FieldError::not_supported(&level, word, &LEVELS.map(|(name, _)| name)));
            }
            _ => (),
        }
        let urls = path.child("nonResourceURLs");
        for (index, url) in self.non_resource_urls.iter().enumerate().filter(|(_, url)| *url != "*") {
            let mut refuse = |why| errors.push(FieldError::invalid(&urls.index(index), url.as_str(), why));
            if !url.starts_with('/') {
                refuse("non-resource URL rules must begin with a '/' character");
            }
            if url.find('*').is_some_and(|at| at + 1 < url.len()) {
                refuse("non-resource URL wildcards '*' must be the final character of the rule");
            }
        }
        for one in &self.resources {
            let resources = path.child("resources");
            let wrong = match one.group.as_str() {
                "" | "*" => Vec::new(),
                group => names::dns_subdomain(group),
            };
            if !wrong.is_empty() {
                errors.push(FieldError::invalid(&resources.child("group"), one.group.as_str(), wrong.join(",")));
            }
            if one.resources.is_empty() && !one.resource_names.is_empty() {
                let why = "using resourceNames requires at least one resource";
                errors.push(FieldError::invalid(&resources.child("resourceNames"), json!(one.resource_names), why));
            }
        }
        errors.extend(stages(&self.omit_stages, &path.child("omitStages")));
        let about_objects = !self.resources.is_empty() || !self.namespaces.is_empty();
        if about_objects && !self.non_resource_urls.is_empty() {
            let why = "rules cannot apply to both regular resources and non-resource URLs";
            errors.push(FieldError::invalid(&urls, json!(self.non_resource_urls), why));
        }
    }

    fn matches(&self, user: &UserInfo, info: &RequestInfo) -> bool {
        let among = |list: &[String], word: &str| list.is_empty() || list.iter().any(|one| one == word);
        let grouped = self.user_groups.is_empty() || user.groups.iter().any(|group| self.user_groups.contains(group));
        if !grouped || !among(&self.users, &user.name) || !among(&self.verbs, &info.verb) {
            return false;
        }
        if !self.namespaces.is_empty() || !self.resources.is_empty() {
            return info.is_resource
                && among(&self.namespaces, &info.namespace)
                && (self.resources.is_empty() || self.resources.iter().any(|one| one.matches(info)));
        }
        let covers = |url: &String| {
            url == "*" || *url == info.path || url.strip_suffix('*').is_some_and(|start| info.path.starts_with(start))
        };
        self.non_resource_urls.is_empty() || !info.is_resource && self.non_resource_urls.iter().any(covers)
    }
}

impl GroupResources {
    fn matches(&self, info: &RequestInfo) -> bool {
        let named = self.resource_names.is_empty() || self.resource_names.contains(&info.name);
        let covers = |pattern: &String| match pattern.split_once('/') {
            _ if pattern == "*" => true,
            None => *pattern == info.resource && info.subresource.is_empty(),
            Some(("*", subresource)) => !info.subresource.is_empty() && subresource == info.subresource,
            Some((resource, "*")) => resource == info.resource,
            Some((resource, subresource)) => resource == info.resource && subresource == info.subresource,
        };
        (self.group == "*" || self.group == info.api_group)
            && (self.resources.is_empty() || named && self.resources.iter().any(covers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config_file;

    fn policy(rules: &str) -> Policy {
        let text = format!("apiVersion: {}\nkind: {KIND}\nomitStages: [RequestReceived]\nrules:\n{rules}", VERSIONS[0]);
        config_file::parse(&text, KIND, &VERSIONS).expect("a policy")
    }

    #[test]
    fn first_matching_rule_wins() {
        let policy = policy(
            "- {level: None, users: ['system:kube-proxy'], verbs: [watch]}
- {level: None, userGroups: ['system:nodes'], resources: [{group: '', resources: [nodes, nodes/status]}]}
- {level: Metadata, resources: [{group: '', resources: [secrets, configmaps]}], omitStages: [Panic]}
- {level: Request, resources: [{group: '', resources: [pods/*]}, {group: apps, resources: ['*/scale']}]}
- {level: RequestResponse, namespaces: [prod], resources: [{group: '*', resources: [pods], resourceNames: [web]}]}
- {level: Request, nonResourceURLs: ['/healthz*'], omitManagedFields: true}",
        );
        assert_eq!(policy.check(), []);
        let ask = |user: &str, verb: &str, path: &str| {
            let user = UserInfo { name: user.into(), groups: vec![format!("{user}s")], ..UserInfo::default() };
            let mut info = RequestInfo { verb: verb.into(), path: path.into(), ..RequestInfo::default() };
            if let [group, namespace, resource, subresource, name] = path.split(' ').collect::<Vec<_>>()[..] {
                info.is_resource = true;
                (info.api_group, info.namespace, info.name) = (group.into(), namespace.into(), name.into());
                (info.resource, info.subresource) = (resource.into(), subresource.into());
            }
            policy.evaluate(&user, &info)
        };
        for (user, verb, path, want) in [
            ("system:kube-proxy", "watch", " a services  ", Level::None),
            ("system:node", "get", "  nodes status n", Level::None),
            ("ann", "get", " a secrets  s", Level::Metadata),
            ("ann", "get", " a secrets x s", Level::None),
            ("ann", "create", " a pods exec web", Level::Request),
            ("ann", "update", "apps a deployments scale web", Level::Request),
            ("ann", "get", " prod pods  web", Level::Request),
            ("ann", "get", "x prod pods  web", Level::RequestResponse),
            ("ann", "get", "x prod pods  other", Level::None),
            ("ann", "get", "/healthz/etcd", Level::Request),
            ("ann", "get", "/version", Level::None),
        ] {
            assert_eq!(ask(user, verb, path).level, want, "{user} {verb} {path}");
        }
        let secrets = ask("ann", "get", " a secrets  s");
        assert_eq!(secrets.omitted, [Stage::RequestReceived, Stage::Panic]);
        assert!(!secrets.omit_managers && ask("ann", "get", "/healthz").omit_managers);
    }

    #[test]
    fn invalid_policy_is_rejected_with_upstream_messages() {
        for (rule, want) in [
            ("{}", "rules[0].level: Required value"),
            (
                "{level: All}",
                "rules[0].level: Unsupported value: \"All\": supported values: \"None\", \"Metadata\", \"Request\", \"RequestResponse\"",
            ),
            (
                "{level: None, nonResourceURLs: ['/a*b']}",
                "rules[0].nonResourceURLs[0]: Invalid value: \"/a*b\": non-resource URL wildcards '*' must be the final character of the rule",
            ),
            (
                "{level: None, omitStages: [End]}",
                "rules[0].omitStages[0]: Invalid value: \"End\": allowed stages are RequestReceived,ResponseStarted,ResponseComplete,Panic",
            ),
        ] {
            let errors: Vec<String> = policy(&format!("- {rule}")).check().iter().map(ToString::to_string).collect();
            assert_eq!(errors, [want]);
        }
    }

    #[test]
    fn unknown_key_is_rejected_at_every_level() {
        let example = "apiVersion: audit.k8s.io/v1
kind: Policy
metadata: {name: default}
omitStages: [RequestReceived]
omitManagedFields: true
rules:
- {level: None, users: [ann], userGroups: [dev], verbs: [get], nonResourceURLs: [/healthz], omitStages: [Panic]}
- {level: Metadata, namespaces: [a], resources: [{group: '', resources: [secrets], resourceNames: [s]}]}";
        config_file::tests::check_unknown_keys(example, |text| {
            let policy: Policy = config_file::parse(text, KIND, &VERSIONS)?;
            policy.check().first().map_or(Ok(()), |error| Err(error.to_string()))
        });
    }
}
