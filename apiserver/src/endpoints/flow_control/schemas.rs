//! APF classification: matches a request to a FlowSchema, which gives its priority level and flow.
//!
//! It is built from the FlowSchema and PriorityLevelConfiguration objects. The mandatory ones apply even if they are
//! missing.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use http::{HeaderMap, HeaderName, HeaderValue};
use pintle_api::flow_control::{self, CATCH_ALL};
use pintle_api::tree;
use serde_json::Value;

use super::levels::Limits;
use crate::auth::tokens::account_of;
use crate::storage::lister::{name_of, uid_of};
use crate::types::{RequestInfo, UserInfo};

pub struct Schemas {
    /// In matching order.
    all: Vec<Schema>,
    pub levels: Vec<(Arc<str>, Limits)>,
}

/// The UIDs of a FlowSchema and its priority level, for the response headers.
#[derive(Clone, Debug, Default)]
pub struct MatchedUids([Option<HeaderValue>; 2]);

static MARKS: [HeaderName; 2] = [
    HeaderName::from_static("x-kubernetes-pf-flowschema-uid"),
    HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid"),
];

impl MatchedUids {
    pub fn write(self, headers: &mut HeaderMap) {
        for (name, mark) in MARKS.iter().zip(self.0) {
            if let Some(mark) = mark {
                headers.insert(name, mark);
            }
        }
    }
}

pub struct Schema {
    pub name: Arc<str>,
    /// `None` for an exempt level, whose requests never wait.
    pub level: Option<Arc<str>>,
    pub marks: MatchedUids,
    precedence: i64,
    by: By,
    rules: Vec<Value>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Nothing,
    User,
    Namespace,
}

impl Schemas {
    /// Builds the configuration. `seats` are divided among the levels by their `nominalConcurrencyShares`.
    pub fn of(schemas: &[Arc<Value>], levels: &[Arc<Value>], seats: usize) -> Self {
        let levels = with_mandatory(levels, flow_control::levels());
        let shares = |level: &Value| {
            let kind = if is_exempt(level) { "exempt" } else { "limited" };
            let number = |key: &str| tree::int(level, &format!("/spec/{kind}/{key}")).unwrap_or(0).max(0) as usize;
            (number("nominalConcurrencyShares"), number("lendablePercent").min(100))
        };
        let sum = levels.iter().map(|level| shares(level).0).sum::<usize>().max(1);
        let limits = |level: &Value| {
            let (shares, lendable) = shares(level);
            let nominal = (seats * shares).div_ceil(sum);
            let queuing = |key: &str| tree::int(level, &format!("/spec/limited/limitResponse/queuing/{key}"));
            // Upstream shuffle-shards each flow onto `handSize` queues. Here that only sets how many of its requests
            // may wait.
            let requests = |queues: i64| {
                let length = queuing("queueLengthLimit").unwrap_or(0).max(0) as usize;
                (queues.max(0) as usize).saturating_mul(length)
            };
            let queue = queuing("queues").zip(queuing("handSize")).map(|(all, hand)| (requests(all), requests(hand)));
            let borrowable = tree::int(level, "/spec/limited/borrowingLimitPercent");
            Limits {
                nominal,
                lendable: nominal * lendable / 100,
                borrowable: borrowable.map_or(usize::MAX, |percent| (nominal * percent.max(0) as usize).div_ceil(100)),
                queue,
            }
        };
        let all = with_mandatory(schemas, flow_control::schemas());
        let mut all: Vec<Schema> = all.iter().filter_map(|schema| Schema::of(schema, &levels)).collect();
        all.sort_by(|a, b| (a.precedence, &a.name).cmp(&(b.precedence, &b.name)));
        Self { all, levels: levels.iter().map(|level| (name_of(level).into(), limits(level))).collect() }
    }

    /// Returns the first matching FlowSchema, and the request's flow.
    pub fn find(&self, user: &UserInfo, info: &RequestInfo) -> Option<(&Schema, u64)> {
        let schema = self.all.iter().find(|schema| schema.takes(user, info));
        // Every user is in a group that `catch-all` matches, unless an authenticating proxy omits it.
        let schema = schema.or_else(|| self.all.iter().find(|schema| &*schema.name == CATCH_ALL))?;
        Some((schema, schema.flow(user, info)))
    }
}

fn is_exempt(level: &Value) -> bool {
    tree::text(level, "/spec/type") == "Exempt"
}

fn with_mandatory(found: &[Arc<Value>], all: Vec<Value>) -> Vec<Arc<Value>> {
    let missing = all.into_iter().filter(|one| {
        flow_control::is_mandatory(name_of(one)) && !found.iter().any(|there| name_of(there) == name_of(one))
    });
    found.iter().cloned().chain(missing.map(Arc::new)).collect()
}

impl Schema {
    /// Returns `None` if the schema's priority level does not exist. It then matches nothing.
    fn of(schema: &Value, levels: &[Arc<Value>]) -> Option<Self> {
        let wanted = tree::text(schema, "/spec/priorityLevelConfiguration/name");
        let level = levels.iter().find(|level| name_of(level) == wanted)?;
        let mark = |object: &Value| HeaderValue::from_str(uid_of(object)).ok().filter(|uid| !uid.is_empty());
        Some(Self {
            name: name_of(schema).into(),
            level: (!is_exempt(level)).then(|| wanted.into()),
            marks: MatchedUids([mark(schema), mark(level)]),
            precedence: tree::int(schema, "/spec/matchingPrecedence").unwrap_or(0),
            by: match tree::text(schema, "/spec/distinguisherMethod/type") {
                "ByUser" => By::User,
                "ByNamespace" => By::Namespace,
                _ => By::Nothing,
            },
            rules: tree::list(schema, "/spec/rules").to_vec(),
        })
    }

    fn takes(&self, user: &UserInfo, info: &RequestInfo) -> bool {
        self.rules.iter().any(|rule| {
            let (key, matches): (_, fn(&Value, &RequestInfo) -> bool) = match info.is_resource {
                true => ("/resourceRules", takes_resource),
                false => ("/nonResourceRules", takes_path),
            };
            tree::list(rule, "/subjects").iter().any(|subject| is_subject(subject, user))
                && tree::list(rule, key).iter().any(|rule| holds(rule, "/verbs", &info.verb) && matches(rule, info))
        })
    }

    fn flow(&self, user: &UserInfo, info: &RequestInfo) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.name.hash(&mut hasher);
        match self.by {
            By::Nothing => (),
            By::User => user.name.hash(&mut hasher),
            By::Namespace => info.namespace.hash(&mut hasher),
        }
        hasher.finish()
    }
}

/// Returns true if the list contains `word` or `*`.
fn holds(rule: &Value, key: &str, word: &str) -> bool {
    tree::list(rule, key).iter().any(|one| one == word || one == "*")
}

fn is_subject(subject: &Value, user: &UserInfo) -> bool {
    match tree::text(subject, "/kind") {
        "User" => matches!(tree::text(subject, "/user/name"), name if name == "*" || name == user.name),
        "Group" => matches!(tree::text(subject, "/group/name"), name if name == "*" || user.in_group(name)),
        "ServiceAccount" => account_of(&user.name).is_some_and(|(namespace, name)| {
            let wanted = tree::text(subject, "/serviceAccount/name");
            tree::text(subject, "/serviceAccount/namespace") == namespace && (wanted == "*" || wanted == name)
        }),
        _ => false,
    }
}

fn takes_resource(rule: &Value, info: &RequestInfo) -> bool {
    let resource = |one: &Value| match one.as_str().unwrap_or_default() {
        "*" => true,
        one if info.subresource.is_empty() => one == info.resource,
        one => one.split_once('/') == Some((&*info.resource, &*info.subresource)),
    };
    tree::list(rule, "/resources").iter().any(resource)
        && holds(rule, "/apiGroups", &info.api_group)
        && match info.namespace.as_str() {
            "" => tree::flag(rule, "/clusterScope"),
            namespace => holds(rule, "/namespaces", namespace),
        }
}

fn takes_path(rule: &Value, info: &RequestInfo) -> bool {
    tree::list(rule, "/nonResourceURLs").iter().filter_map(Value::as_str).any(|url| {
        // `/healthz` also matches the paths below it.
        let below = url.trim_end_matches('*').trim_end_matches('/');
        url == "*" || url == info.path || info.path.strip_prefix(below).is_some_and(|rest| rest.starts_with('/'))
    })
}

#[cfg(test)]
mod tests {
    use http::Method;
    use pintle_api::kinds::Kinds;
    use serde_json::json;

    use super::*;
    use crate::protocol::request::{Query, resolve};
    use crate::types::{AUTHENTICATED, MASTERS};

    fn every() -> Schemas {
        let all = |all: Vec<Value>| all.into_iter().map(Arc::new).collect::<Vec<_>>();
        Schemas::of(&all(flow_control::schemas()), &all(flow_control::levels()), 600)
    }

    #[track_caller]
    fn check(schemas: &Schemas, who: &str, request: &str, want: &str) {
        let (name, groups) = who.split_once(' ').unwrap_or((who, ""));
        let groups = groups.split_whitespace().chain([AUTHENTICATED]).map(str::to_owned).collect();
        let user = UserInfo { name: name.into(), groups, ..UserInfo::default() };
        let (method, path) = request.split_once(' ').expect("method and path");
        let method = Method::from_bytes(method.as_bytes()).expect("method");
        let info = resolve(Kinds::built_in(), &method, path, &Query::parse(None)).expect("resolved");
        let (schema, _) = schemas.find(&user, &info).expect("one takes it");
        assert_eq!(&*schema.name, want, "{who}: {request}");
    }

    #[test]
    fn requests_match_expected_flow_schema() {
        let schemas = every();
        let pods = "GET /api/v1/namespaces/a/pods";
        check(&schemas, &format!("root {MASTERS}"), pods, "exempt");
        check(&schemas, "ann", pods, "global-default");
        check(&schemas, "ann", "GET /healthz/ping", "probes");
        check(&schemas, "ann", "GET /version", "global-default");
        check(&schemas, "system:node:a system:nodes", pods, "system-nodes");
        check(&schemas, "system:node:a system:nodes", "PATCH /api/v1/nodes/a/status", "system-node-high");
        let lease = "PUT /apis/coordination.k8s.io/v1/namespaces/kube-system/leases/x";
        check(&schemas, "system:kube-scheduler", lease, "system-leader-election");
        check(&schemas, "system:kube-scheduler", pods, "kube-scheduler");
        check(&schemas, "system:serviceaccount:kube-system:x system:serviceaccounts", lease, "system-leader-election");
        check(
            &schemas,
            "system:serviceaccount:kube-system:x system:serviceaccounts",
            pods,
            "kube-system-service-accounts",
        );
        check(&schemas, "system:serviceaccount:a:x system:serviceaccounts", pods, "service-accounts");
    }

    #[test]
    fn concurrency_shares_convert_to_seats() {
        let schemas = every();
        let of = |name: &str| &schemas.levels.iter().find(|(level, _)| &**level == name).expect("there").1;
        // 245 shares in all.
        assert_eq!((of("workload-low").nominal, of("workload-low").lendable), (245, 220));
        assert_eq!(of("workload-low").queue, Some((6400, 300)));
        assert_eq!((of("catch-all").nominal, of("catch-all").queue, of("exempt").nominal), (13, None, 0));
    }

    #[test]
    fn mandatory_schemas_always_exist_and_others_require_priority_level() {
        let schema = json!({"metadata": {"name": "mine"}, "spec": {"matchingPrecedence": 5,
            "priorityLevelConfiguration": {"name": "small"}, "distinguisherMethod": {"type": "ByUser"},
            "rules": [{"subjects": [{"kind": "User", "user": {"name": "*"}}],
                "resourceRules": [{"verbs": ["list"], "apiGroups": [""], "resources": ["pods"], "namespaces": ["a"]}]}]}});
        let level = json!({"metadata": {"name": "small", "uid": "u-1"},
            "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 5, "borrowingLimitPercent": 0}}});
        let schemas = Schemas::of(&[Arc::new(schema.clone())], &[], 100);
        check(&schemas, "ann", "GET /api/v1/namespaces/a/pods", "catch-all");
        let schemas = Schemas::of(&[Arc::new(schema)], &[Arc::new(level)], 100);
        check(&schemas, "ann", "GET /api/v1/namespaces/a/pods", "mine");
        check(&schemas, "ann", "GET /api/v1/namespaces/a/pods/p/status", "catch-all");
        check(&schemas, "ann", "GET /api/v1/pods", "catch-all");
        let limits = Limits { nominal: 50, lendable: 0, borrowable: 0, queue: None };
        assert_eq!(schemas.levels[0], ("small".into(), limits));
        assert_eq!(schemas.all[1].marks.0[1].as_ref().map(HeaderValue::as_bytes), Some(&b"u-1"[..]));
    }

    #[test]
    fn subjects_rules_and_distinguisher_select_schema_and_flow() {
        let of = |method: &str| {
            let subjects = json!([{"kind": "User", "user": {"name": "ann"}}, {"kind": "Group", "group": {"name": "dev"}},
                {"kind": "ServiceAccount", "serviceAccount": {"namespace": "a", "name": "bot"}}]);
            let resources =
                json!([{"verbs": ["list"], "apiGroups": ["apps"], "resources": ["*"], "clusterScope": true}]);
            let paths = json!([{"verbs": ["get"], "nonResourceURLs": ["/version"]}]);
            let schema = json!({"metadata": {"name": "mine"}, "spec": {"matchingPrecedence": 5,
                "priorityLevelConfiguration": {"name": CATCH_ALL}, "distinguisherMethod": {"type": method},
                "rules": [{"subjects": subjects, "resourceRules": resources, "nonResourceRules": paths}]}});
            Schemas::of(&[Arc::new(schema)], &[], 100)
        };
        let schemas = of("ByUser");
        for (who, request, want) in [
            ("ann", "GET /version", "mine"),
            ("ben dev", "GET /version", "mine"),
            ("system:serviceaccount:a:bot", "GET /version", "mine"),
            ("ann", "GET /apis/apps/v1/deployments", "mine"),
            ("ben", "GET /version", CATCH_ALL),
            ("system:serviceaccount:a:other", "GET /version", CATCH_ALL),
            ("system:serviceaccount:b:bot", "GET /version", CATCH_ALL),
            ("ann", "POST /version", CATCH_ALL),
            ("ann", "GET /healthz", CATCH_ALL),
            ("ann", "GET /api/v1/pods", CATCH_ALL),
            ("ann", "POST /apis/apps/v1/namespaces/a/deployments", CATCH_ALL),
            ("ann", "GET /apis/apps/v1/namespaces/a/deployments", CATCH_ALL),
        ] {
            check(&schemas, who, request, want);
        }
        for (method, is_shared) in [("ByUser", false), ("ByNamespace", true)] {
            let schemas = of(method);
            let schema = schemas.all.iter().find(|schema| &*schema.name == "mine").expect("there");
            let flow = |name: &str| {
                schema.flow(&UserInfo { name: name.into(), ..UserInfo::default() }, &RequestInfo::default())
            };
            assert_eq!(flow("ann") == flow("ben"), is_shared, "{method}");
        }
    }

    #[test]
    fn exempt_level_lends_its_share() {
        let level = json!({"metadata": {"name": "exempt"},
            "spec": {"type": "Exempt", "exempt": {"nominalConcurrencyShares": 5, "lendablePercent": 50}}});
        let schemas = Schemas::of(&[], &[Arc::new(level)], 100);
        assert_eq!((schemas.levels[0].1.nominal, schemas.levels[0].1.lendable), (50, 25));
    }
}
