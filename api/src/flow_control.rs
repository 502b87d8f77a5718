//! The built-in FlowSchemas and priority levels of API Priority and Fairness (APF), which decide whose requests wait
//! under overload.
//!
//! The mandatory objects are fixed, and validation rejects changes to them. The suggested ones are defaults that
//! administrators may change. Names and numbers are those of Kubernetes, which tools and people know.

use serde_json::{Value, json};

/// The annotation on objects that the server resets to these defaults, until someone sets it to `false`.
pub const AUTOUPDATE: &str = "apf.kubernetes.io/autoupdate-spec";
/// The FlowSchema and priority level of requests that never wait.
pub const EXEMPT: &str = "exempt";
/// The FlowSchema and priority level of requests that match no other FlowSchema.
pub const CATCH_ALL: &str = "catch-all";

/// Name, shares, lendable percent, queues, and hand size.
const LEVELS: [(&str, i32, i32, i32, i32); 6] = [
    ("system", 30, 33, 64, 6),
    ("node-high", 40, 25, 64, 6),
    ("leader-election", 10, 0, 16, 4),
    ("workload-high", 40, 50, 128, 6),
    ("workload-low", 100, 90, 128, 6),
    ("global-default", 20, 50, 128, 6),
];

/// Which requests of its subjects a FlowSchema matches.
#[derive(Clone, Copy)]
enum Requests {
    All,
    Probes,
    /// Leases in `coordination.k8s.io`, with these verbs.
    Leases(&'static [&'static str]),
    /// Node heartbeats: Nodes, their status, and Leases.
    NodeHealth,
}

struct Schema {
    name: &'static str,
    level: &'static str,
    precedence: i32,
    /// The distinguisher method.
    by: Option<&'static str>,
    /// As `Kind:name`.
    subjects: &'static [&'static str],
    what: Requests,
}

const BY_USER: Option<&str> = Some("ByUser");
const BY_NAMESPACE: Option<&str> = Some("ByNamespace");
const EVERYBODY: &[&str] = &["Group:system:unauthenticated", "Group:system:authenticated"];
const NODES: &[&str] = &["Group:system:nodes"];
const SYSTEM_ACCOUNTS: &str = "ServiceAccount:*";
const MANAGER: &str = "User:system:kube-controller-manager";
const SCHEDULER: &str = "User:system:kube-scheduler";

const fn schema(
    (name, level, precedence): (&'static str, &'static str, i32),
    by: Option<&'static str>,
    subjects: &'static [&'static str],
    what: Requests,
) -> Schema {
    Schema { name, level, precedence, by, subjects, what }
}

static SCHEMAS: &[Schema] = &[
    schema((EXEMPT, EXEMPT, 1), None, &["Group:system:masters"], Requests::All),
    schema((CATCH_ALL, CATCH_ALL, 10_000), BY_USER, EVERYBODY, Requests::All),
    schema(("probes", EXEMPT, 2), None, EVERYBODY, Requests::Probes),
    schema(
        ("system-leader-election", "leader-election", 100),
        BY_USER,
        &[MANAGER, SCHEDULER, SYSTEM_ACCOUNTS],
        Requests::Leases(&["get", "create", "update"]),
    ),
    schema(("system-node-high", "node-high", 400), BY_USER, NODES, Requests::NodeHealth),
    schema(("system-nodes", "system", 500), BY_USER, NODES, Requests::All),
    schema(("kube-controller-manager", "workload-high", 800), BY_NAMESPACE, &[MANAGER], Requests::All),
    schema(("kube-scheduler", "workload-high", 800), BY_NAMESPACE, &[SCHEDULER], Requests::All),
    schema(("kube-system-service-accounts", "workload-high", 900), BY_NAMESPACE, &[SYSTEM_ACCOUNTS], Requests::All),
    schema(("service-accounts", "workload-low", 9000), BY_USER, &["Group:system:serviceaccounts"], Requests::All),
    schema(("global-default", "global-default", 9900), BY_USER, EVERYBODY, Requests::All),
];

/// Whether the object of this name is mandatory, so that its spec is fixed.
pub fn is_mandatory(name: &str) -> bool {
    matches!(name, EXEMPT | CATCH_ALL)
}

/// The priority levels, mandatory ones first.
pub fn levels() -> Vec<Value> {
    let object = |name: &str, spec: Value| object("PriorityLevelConfiguration", name, spec);
    let exempt = json!({ "type": "Exempt", "exempt": { "nominalConcurrencyShares": 0, "lendablePercent": 0 } });
    let limited = |shares: i32, lendable: i32, response: Value| {
        json!({ "type": "Limited", "limited": {
            "nominalConcurrencyShares": shares, "limitResponse": response, "lendablePercent": lendable,
        } })
    };
    let mut all = vec![object(EXEMPT, exempt), object(CATCH_ALL, limited(5, 0, json!({ "type": "Reject" })))];
    for (name, shares, lendable, queues, hand) in LEVELS {
        let queuing = json!({ "queues": queues, "handSize": hand, "queueLengthLimit": 50 });
        all.push(object(name, limited(shares, lendable, json!({ "type": "Queue", "queuing": queuing }))));
    }
    all
}

/// The flow schemas, mandatory ones first.
pub fn schemas() -> Vec<Value> {
    let object = |schema: &Schema| {
        let mut rule = rules(schema.what);
        rule["subjects"] = schema.subjects.iter().map(|subject| self::subject(subject)).collect();
        let mut spec = json!({
            "priorityLevelConfiguration": { "name": schema.level },
            "matchingPrecedence": schema.precedence,
            "rules": [rule],
        });
        if let Some(by) = schema.by {
            spec["distinguisherMethod"] = json!({ "type": by });
        }
        self::object("FlowSchema", schema.name, spec)
    };
    SCHEMAS.iter().map(object).collect()
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({
        "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": kind,
        "metadata": { "name": name, "annotations": { AUTOUPDATE: "true" } },
        "spec": spec,
    })
}

fn subject(text: &str) -> Value {
    let (kind, name) = text.split_once(':').unwrap_or_default();
    match kind {
        "User" => json!({ "kind": kind, "user": { "name": name } }),
        "Group" => json!({ "kind": kind, "group": { "name": name } }),
        _ => json!({ "kind": kind, "serviceAccount": { "namespace": "kube-system", "name": name } }),
    }
}

fn rules(what: Requests) -> Value {
    let resources = |verbs: &[&str], group: &str, resources: &[&str], cluster: bool| {
        let mut rule = json!({ "verbs": verbs, "apiGroups": [group], "resources": resources, "namespaces": ["*"] });
        if cluster {
            rule["clusterScope"] = true.into();
        }
        rule
    };
    let paths = |verb: &str, paths: &[&str]| json!([{ "verbs": [verb], "nonResourceURLs": paths }]);
    match what {
        Requests::All => {
            json!({ "resourceRules": [resources(&["*"], "*", &["*"], true)], "nonResourceRules": paths("*", &["*"]) })
        }
        Requests::Probes => json!({ "nonResourceRules": paths("get", &["/healthz", "/readyz", "/livez"]) }),
        Requests::Leases(verbs) => {
            json!({ "resourceRules": [resources(verbs, "coordination.k8s.io", &["leases"], false)] })
        }
        Requests::NodeHealth => json!({ "resourceRules": [
            resources(&["*"], "", &["nodes", "nodes/status"], true),
            resources(&["*"], "coordination.k8s.io", &["leases"], false),
        ] }),
    }
}
