use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use pintle_base::clock;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::conditions::Conditions;
use super::*;
use crate::auth::authz::Authorizer;
use crate::auth::authz::rules::Action;
use crate::config_file::tests::check_unknown_keys;
use crate::storage::lister::tests::FakeLister;
use crate::storage::lister::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES};
use crate::types::{MASTERS, UserInfo};

const EXAMPLE: &str = "
apiVersion: apiserver.config.k8s.io/v1
kind: AuthorizationConfiguration
authorizers:
- {type: Node, name: node}
- type: Webhook
  name: policy
  webhook:
    timeout: 30s
    authorizedTTL: 1h
    cacheUnauthorizedRequests: false
    subjectAccessReviewVersion: v1
    matchConditionSubjectAccessReviewVersion: v1
    failurePolicy: Deny
    connectionInfo: {type: KubeConfigFile, kubeConfigFile: HOME/kubeconfig}
    matchConditions:
    - expression: request.resourceAttributes.namespace != 'skipped'
- {type: RBAC, name: rbac}
";

/// A webhook that does what the requested object's name says, and the directory with its files.
struct Fixture {
    home: TempDir,
    calls: Arc<AtomicUsize>,
    group: Group,
}

impl Fixture {
    async fn new() -> Self {
        let calls = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&calls);
        let respond = move |body: String| async move {
            counter.fetch_add(1, Ordering::SeqCst);
            let review: Value = serde_json::from_str(&body).unwrap();
            let status = match review["spec"]["resourceAttributes"]["name"].as_str().unwrap() {
                "allow" => json!({"allowed": true}),
                "deny" => json!({"denied": true}),
                "both" => json!({"allowed": true, "denied": true}),
                "garble" => json!([true, false, ""]),
                "hang" => std::future::pending().await,
                _ => json!({"allowed": false}),
            };
            ([("content-type", "application/json")], json!({"status": status}).to_string())
        };
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let kubeconfig = json!({
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": {"server": format!("http://{}/", listener.local_addr().unwrap())}}],
        });
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(respond)).into_future());

        let home = tempfile::tempdir().unwrap();
        std::fs::write(home.path().join("kubeconfig"), kubeconfig.to_string()).unwrap();
        Self { home, calls, group: Group::new("test") }
    }

    fn write(&self, config: &str) {
        std::fs::write(self.home.path().join("config"), self.at_home(config)).unwrap();
    }

    fn at_home(&self, text: &str) -> String {
        text.replace("HOME", self.home.path().to_str().unwrap())
    }

    fn start(&self, flags: &Value) -> Result<Authorizers, String> {
        Authorizers::start(&serde_json::from_str(&self.at_home(&flags.to_string())).unwrap(), &self.group)
    }

    fn load(&self, config: &str) -> Result<Authorizers, String> {
        self.write(config);
        self.start(&json!({"authorization-config": "HOME/config"}))
    }
}

/// RBAC lets `ann` get pods, and `bob` nothing.
fn authorizer(chain: Authorizers) -> Authorizer {
    let role =
        json!({"metadata": {"name": "r"}, "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["pods"]}]});
    let binding = json!({"metadata": {"name": "b"}, "roleRef": {"kind": "ClusterRole", "name": "r"},
        "subjects": [{"kind": "User", "name": "ann"}]});
    let lister = FakeLister::default().with(CLUSTER_ROLES, role).with(CLUSTER_ROLE_BINDINGS, binding);
    Authorizer::new(Arc::new(lister)).with_chain(chain)
}

fn user(name: &str) -> UserInfo {
    UserInfo { name: name.into(), ..UserInfo::default() }
}

fn get(name: &str) -> Action<'_> {
    Action { verb: "get", resource: "pods", name, ..Action::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn first_decision_counts_for_synchronous_and_asynchronous_callers() {
    let fixture = Fixture::new().await;
    for (policy, who, action, allowed) in [
        ("Deny", "bob", get("allow"), true),
        ("Deny", "bob", get("abstain"), false),
        ("Deny", "ann", get("abstain"), true),
        ("Deny", "ann", get("deny"), false),
        ("Deny", "ann", Action { namespace: "skipped", ..get("deny") }, true),
        ("Deny", "ann", get("garble"), false),
        ("NoOpinion", "ann", get("both"), false),
        ("NoOpinion", "ann", get("garble"), true),
        ("NoOpinion", "bob", get("garble"), false),
    ] {
        let fresh = || authorizer(fixture.load(&EXAMPLE.replace("Deny", policy)).unwrap());
        assert_eq!(fresh().ask(&user(who), &action, "").await.allowed, allowed, "{policy} {who} {action:?}");

        // The webhook runs on the only worker too, so a blocked worker would fail this.
        let blocking = fresh();
        let verdict = tokio::spawn(async move { blocking.decide(&user(who), &action) }).await.unwrap();
        assert_eq!(verdict.allowed, allowed, "{policy} {who} {action:?}");
    }
}

#[tokio::test]
async fn decisions_are_cached_by_user_and_selector_until_their_ttl() {
    let fixture = Fixture::new().await;
    let authorizer = authorizer(fixture.load(EXAMPLE).unwrap());
    let calls_for = async |user: UserInfo, name: &str, labels: &str| {
        authorizer.ask(&user, &Action { verb: "list", ..get(name) }, labels).await;
        fixture.calls.swap(0, Ordering::SeqCst)
    };

    for (name, labels, calls) in
        [("allow", "", 1), ("allow", "", 0), ("allow", "a=b", 1), ("deny", "", 1), ("deny", "", 1)]
    {
        assert_eq!(calls_for(user("ann"), name, labels).await, calls, "{name} {labels}");
    }
    assert_eq!(calls_for(UserInfo { groups: vec!["dev".into()], ..user("ann") }, "allow", "").await, 1);
    assert_eq!(calls_for(UserInfo { groups: vec![MASTERS.into()], ..user("ann") }, "deny", "").await, 0);

    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(3601)).await;
    tokio::time::resume();
    assert_eq!(calls_for(user("ann"), "allow", "").await, 1);
}

#[tokio::test]
async fn timeout_failed_condition_and_lack_of_threads_deny() {
    let fixture = Fixture::new().await;
    let strict = authorizer(fixture.load(&EXAMPLE.replace("30s", "10ms")).unwrap());
    for action in [get("hang"), Action { path: Some("/version"), ..get("") }] {
        let verdict = strict.ask(&user("ann"), &action, "").await;
        assert!(verdict.denied && verdict.error.is_some(), "{verdict:?}");
    }

    let lenient = authorizer(fixture.load(&EXAMPLE.replace("Deny", "NoOpinion")).unwrap());
    assert!(lenient.decide(&user("ann"), &get("abstain")).denied, "this runtime has a single thread");
}

#[tokio::test]
async fn flags_set_the_order() {
    let fixture = Fixture::new().await;
    for (modes, allowed) in [(["Node", "RBAC", "Webhook"], true), (["Node", "Webhook", "RBAC"], false)] {
        let flags = json!({"authorization-mode": modes, "authorization-webhook-config-file": "HOME/kubeconfig"});
        let authorizer = authorizer(fixture.start(&flags).unwrap());
        assert_eq!(authorizer.ask(&user("ann"), &get("deny"), "").await.allowed, allowed);
    }
}

#[tokio::test(start_paused = true)]
async fn file_is_reloaded_only_if_it_is_valid() {
    let fixture = Fixture::new().await;
    let chain = fixture.load(EXAMPLE).unwrap();
    let without_rbac = EXAMPLE.split("- type: Webhook").next().unwrap();
    for (config, links) in [(without_rbac.to_owned(), 3), (format!("{without_rbac}- {{type: RBAC, name: rbac}}"), 2)] {
        fixture.write(&config);
        clock::sleep(Duration::from_secs(61)).await;
        assert_eq!(chain.links().len(), links);
    }
}

#[tokio::test]
async fn unsupported_settings_are_refused() {
    let fixture = Fixture::new().await;
    check_unknown_keys(EXAMPLE, |text| fixture.load(text).map(drop));
    for (old, new, wanted) in [
        ("type: Node", "type: AlwaysAllow", "authorizers[0].type"),
        ("type: Node", "type: RBAC", "once each"),
        ("name: node", "name: rbac", "authorizers[2].name"),
        ("30s", "31s", "webhook.timeout"),
        ("1h", "-1h", "webhook.authorizedTTL"),
        ("Deny", "Allow", "NoOpinion"),
        ("type: KubeConfigFile", "type: InClusterConfig", "connectionInfo.type"),
        ("HOME/", "", "absolute path"),
        (" != 'skipped'", "", "must evaluate to bool"),
        (".namespace", ".namespaces", "matchConditions[0]"),
    ] {
        let why = fixture.load(&EXAMPLE.replace(old, new)).map(drop).expect_err(new);
        assert!(why.contains(wanted), "{why}");
    }
    for (flags, wanted) in [
        (json!({"authorization-mode": ["RBAC"]}), "once each"),
        (json!({"authorization-mode": ["Node", "RBAC", "Webhook"]}), "set authorization-webhook-config-file"),
        (json!({"authorization-webhook-version": "v1"}), "add Webhook"),
        (json!({"authorization-config": "HOME/config", "authorization-mode": ["Node", "RBAC"]}), "excludes"),
    ] {
        let why = fixture.start(&flags).map(drop).expect_err(wanted);
        assert!(why.contains(wanted), "{why}");
    }
    assert_eq!([63, 64, 65].map(|count| Conditions::compile(&vec!["true"; count]).is_ok()), [true, true, false]);
}

#[test]
fn review_has_the_wire_format_of_its_version() {
    let user = UserInfo { groups: vec!["dev".into()], ..user("ann") };
    let action = Action { verb: "list", version: "v1", field_selector: r"spec.nodeName!=a\,b", ..get("") };
    let spec = AccessRequest { user: &user, action: &action, label_selector: "app=web,size>1" }.spec();
    let attributes = json!({
        "verb": "list", "version": "v1", "resource": "pods",
        "fieldSelector": {"requirements": [{"key": "spec.nodeName", "operator": "NotIn", "values": ["a,b"]}]},
        "labelSelector": {"requirements": [{"key": "app", "operator": "In", "values": ["web"]}]},
    });
    for (version, groups) in [(review::Version::V1, "groups"), (review::Version::V1Beta1, "group")] {
        let wanted = json!({"user": "ann", groups: ["dev"], "resourceAttributes": attributes});
        assert_eq!(review::request(spec.clone(), version)["spec"], wanted);
    }
}
