//! An authorization webhook, configured as in `docs/security/authorization.md`.

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

use super::example;
use crate::operations::servers::{Servers, contains};

const REASON: &str = "the test's policy says no";

const ADMISSION_POLICY: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: same-name}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [serviceaccounts]}]
  validations:
  - expression: authorizer.group('').resource('secrets').namespace(request.namespace).name(object.metadata.name).check('get').allowed()
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: same-name}
spec: {policyName: same-name, validationActions: [Deny]}
"#;

/// Takes some permissions from `ann`, who is a `cluster-admin`, and gives some to `bob`, who has no role.
fn decide(spec: &Value) -> Value {
    let attribute = |name: &str| spec["resourceAttributes"][name].as_str().unwrap_or_default();
    let is_denied = attribute("name") == "guarded"
        || (attribute("name") == "applied" && attribute("verb") == "create")
        || attribute("group") == "pintle.io"
        || attribute("resource") == "nodes"
        || spec["nonResourceAttributes"]["path"] == "/pintle/v1/alerts";
    let is_allowed =
        attribute("resource") == "rolebindings" || (attribute("verb") == "bind" && attribute("name") == "view");
    json!({"allowed": spec["user"] == "bob" && is_allowed, "denied": spec["user"] == "ann" && is_denied, "reason": REASON})
}

async fn respond(stream: TcpStream) -> anyhow::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut body = Vec::new();
    let mut line = String::new();
    while stream.read_line(&mut line).await? > "\r\n".len() {
        if let Some(length) = line.to_lowercase().strip_prefix("content-length:") {
            body.resize(length.trim().parse()?, 0);
        }
        line.clear();
    }
    stream.read_exact(&mut body).await?;

    let mut review: Value = serde_json::from_slice(&body)?;
    review["status"] = decide(&review["spec"]);
    let response = format!("HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nconnection: close\r\n\r\n{review}");
    Ok(stream.write_all(response.as_bytes()).await?)
}

/// Writes the webhook's kubeconfig, and serves until the result is dropped.
fn start_webhook(servers: &Servers) -> Runtime {
    let runtime = Runtime::new().expect("a runtime");
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
    let url = format!("http://{}/", listener.local_addr().expect("its address"));
    let kubeconfig = json!({
        "current-context": "policy",
        "contexts": [{"name": "policy", "context": {"cluster": "policy"}}],
        "clusters": [{"name": "policy", "cluster": {"server": url}}],
    });
    servers.write("policy.kubeconfig", &kubeconfig.to_string());

    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(stream));
        }
    });
    runtime
}

#[test]
fn webhook_decides_every_kind_of_check_and_fails_closed() {
    let servers = Servers::new();
    let webhook = start_webhook(&servers);
    servers.write("authorization.yaml", &example(&servers, "authorization.md", "/etc/pintle/authorization.yaml"));
    servers.init("a", "security: {authorization-config: HOME/authorization.yaml}");
    servers.start("a");

    // The requests go to a joined server, which has only its own copies of the files.
    servers.run(&servers.join_line('b', 'a')).ok();
    servers.shell("rm authorization.yaml policy.kubeconfig").ok();
    servers.start("b");
    servers.write("ann", &servers.at('b', "user add ann --role cluster-admin").ok());
    let ann = |line: &str| servers.kubectl_as("ann", &format!("-s https://{} {line}", servers.api('b')));
    servers.until("RBAC allows what the webhook leaves open", || ann("get secrets").code == 0);

    servers.write("applied.yaml", "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: applied}");
    for line in [
        "get secret guarded",
        "--as guarded get --raw /version",
        "apply --server-side --validate=false -f applied.yaml",
        "get --raw /pintle/v1/alerts",
        "get --raw /pintle/v1/nodes",
        "get --raw /pintle/v1/cluster/backup-secret",
    ] {
        contains(&ann(line).fails(), "Forbidden");
    }
    contains(&ann("auth can-i get secret/guarded").stdout, &format!("no - {REASON}"));
    contains(&ann("auth can-i --list").stderr, "webhook authorizer does not support");

    ann("--as bob create rolebinding view --clusterrole view --user cy").ok();
    contains(
        &ann("--as bob create rolebinding all --clusterrole cluster-admin --user cy").fails(),
        "not currently held",
    );

    servers.apply('b', ADMISSION_POLICY);
    servers.until("CEL sees the denial", || {
        ann("create serviceaccount guarded --dry-run=server").stderr.contains("same-name")
    });
    ann("create serviceaccount other").ok();

    drop(webhook);
    contains(&ann("get --raw /api/v1/limitranges").fails(), "the authorization webhook \"policy\" failed");
    servers.create('b', "by-system-masters");
}
