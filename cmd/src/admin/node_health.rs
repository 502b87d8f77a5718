//! What the Nodes report, as findings of `pintle status`.

use std::time::Duration;

use pintle_base::clock;
use pintle_cluster::health::Findings;
use pintle_common::output::plain;
use serde_json::Value;

use crate::access::Access;

/// Nodes whose reports are shown; the output is one screen.
const SHOWN: usize = 5;
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the problems of the Ready `nodes`. The report of any other node is out of date.
pub(crate) fn broken_paths(nodes: &[Value]) -> Vec<String> {
    let problem = |node: &Value| {
        let conditions = node["status"]["conditions"].as_array()?;
        let find = |kind: &str| conditions.iter().find(|one| one["type"] == kind && one["status"] == "True");
        find("Ready")?;
        let message = find("NetworkPathBroken")?["message"].as_str()?;
        Some(plain(&format!("node {message}: pintle why node/{}", node["metadata"]["name"].as_str()?)))
    };
    nodes.iter().filter_map(problem).take(SHOWN).collect()
}

fn not_ready(nodes: &[Value]) -> Vec<String> {
    let warning = |node: &Value| {
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        if conditions.any(|one| one["type"] == "Ready" && one["status"] == "True") {
            return None;
        }
        let name = node["metadata"]["name"].as_str()?;
        Some(plain(&format!("node {name} is not Ready: pintle why node/{name}")))
    };
    nodes.iter().filter_map(warning).take(SHOWN).collect()
}

/// Reads the Nodes from a server's cache, which needs no leader. The status of the servers explains a failure.
pub(crate) async fn fetch(access: &Access) -> Findings {
    let list = access.json("/api/v1/nodes?resourceVersion=0".to_owned());
    let Ok(Ok(list)) = clock::timeout(LIST_TIMEOUT, list).await else { return Findings::default() };
    let nodes = list["items"].as_array().map(Vec::as_slice).unwrap_or_default();

    let problems = [broken_paths(nodes), super::fencing::problems(nodes)].concat();
    // Only a warning, because scripts take the exit code for the health of the servers.
    Findings { problems, warnings: not_ready(nodes) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn nodes_that_are_not_ready_are_named() {
        let node = |name: &str, ready: &str| {
            let conditions = json!([{"type": "Ready", "status": ready}]);
            json!({"metadata": {"name": name}, "status": {"conditions": conditions}})
        };
        let nodes = [node("a", "True"), node("b", "Unknown"), json!({"metadata": {"name": "c"}})];
        assert_eq!(
            not_ready(&nodes),
            ["node b is not Ready: pintle why node/b", "node c is not Ready: pintle why node/c"]
        );
    }
}
