//! The checks before a drill: the user's permissions, and the health of every server. They change nothing
//! in the cluster.

use anyhow::{Context, ensure};
use futures::future::join_all;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::json;

use super::PrepareError;
use super::api::{Api, Failure};
use super::impact::{INGRESS, LOAD_BALANCER, NODE_PORT};
use super::nodes::Node;
use super::options::Options;
use super::pod::micros;

/// Open files for the probes and the commands.
const SPARE_FILES: u64 = 512;
/// Group, resource and verbs. The application's objects are not listed, because a drill can do without them.
const PERMISSIONS: [(&str, &str, &[&str]); 4] = [
    ("", "namespaces", &["create", "get", "delete"]),
    ("", "podtemplates", &["create", "patch", "list"]),
    ("", "pods", &["create", "get", "delete"]),
    ("apps", "replicasets", &["create", "patch", "get"]),
];

/// Returns the name of the system under test.
pub(super) async fn check(front: &Api, servers: &[Api], namespace: &str) -> Result<String, PrepareError> {
    let version = front.get("/version").await.map_err(|failure| refusal(front, &failure))?;
    check_permissions(front, namespace).await?;
    let identity = cluster_identity(front).await?;
    for (server, health) in servers.iter().zip(join_all(servers.iter().map(Api::check_health)).await) {
        health.map_err(|failure| refusal(server, &failure))?;
        if cluster_identity(server).await? != identity {
            let (server, front) = (&server.address, &front.address);
            return Err(PrepareError::Usage(format!(
                "{server} belongs to another cluster than {front}; check --servers"
            )));
        }
    }
    Ok(format!("Kubernetes {} at {}", version["gitVersion"].as_str().unwrap_or("of unknown version"), front.address))
}

/// Raises the limit on open files. Requests that hang would otherwise use them up, and no fault could be healed.
pub(super) fn reserve_files(options: &Options) -> anyhow::Result<()> {
    let paths = [NODE_PORT, LOAD_BALANCER, INGRESS].into_iter().filter(|path| options.measures(path)).count();
    let in_flight = micros(options.request_timeout) * options.request_rate / 1_000_000;
    let needed = SPARE_FILES + in_flight * (paths + options.url.len()) as u64;

    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).context("get the limit on open files")?;
    ensure!(
        needed <= hard,
        "the load needs {needed} open files, and the limit is {hard}; lower --request-rate or --request-timeout"
    );
    // Twice as many, because timeouts end late on a busy machine.
    setrlimit(Resource::RLIMIT_NOFILE, (2 * needed).clamp(soft, hard), hard).context("allow more open files")
}

/// A drill of servers alone can do without the permission to list nodes.
pub(super) async fn list_nodes(api: &Api, is_needed: bool) -> Result<Vec<Node>, PrepareError> {
    match Node::list(api).await {
        Err(failure @ Failure::Rejected { code: 403, .. }) if !is_needed => {
            println!("the drill runs no pods, because it cannot list the nodes: {failure}");
            Ok(Vec::new())
        }
        listed => listed.map_err(|failure| refusal(api, &failure)),
    }
}

async fn check_permissions(api: &Api, namespace: &str) -> Result<(), PrepareError> {
    let mut missing = Vec::new();
    for (group, resource, verbs) in PERMISSIONS {
        let namespace = if resource == "namespaces" { "" } else { namespace };
        let mut denied = Vec::new();
        for verb in verbs {
            let attributes = json!({"group": group, "resource": resource, "verb": verb, "namespace": namespace});
            let review = json!({
                "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview",
                "spec": {"resourceAttributes": attributes}});
            let review = api.create("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
            if review.map_err(|failure| refusal(api, &failure))?["status"]["allowed"] != true {
                denied.push(*verb);
            }
        }
        missing.extend((!denied.is_empty()).then(|| format!("{} {resource}", denied.join("/"))));
    }
    if missing.is_empty() {
        return Ok(());
    }
    let missing = missing.join(", ");
    Err(PrepareError::Usage(format!(
        "the kubeconfig's user may not {missing}; use one that may, such as an administrator's"
    )))
}

/// The UID of kube-system, which is the usual identifier of a cluster.
async fn cluster_identity(api: &Api) -> Result<String, PrepareError> {
    let namespace = api.get("/api/v1/namespaces/kube-system").await.map_err(|failure| refusal(api, &failure))?;
    Ok(namespace["metadata"]["uid"].to_string())
}

fn refusal(Api { address, .. }: &Api, failure: &Failure) -> PrepareError {
    match failure {
        Failure::Rejected { code: 401 | 403, .. } => {
            PrepareError::Usage(format!("{address} rejects the kubeconfig's user: {failure}"))
        }
        _ => PrepareError::Unhealthy(format!("{address}: {failure}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_beyond_the_limit_on_open_files_is_refused() {
        reserve_files(&Options::default()).expect("the default load fits");
        assert!(reserve_files(&Options { request_rate: 1 << 32, ..Options::default() }).is_err());
    }
}
