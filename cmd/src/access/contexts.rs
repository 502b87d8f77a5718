//! Finds the contexts of a kubeconfig that lead to other servers of the same cluster.

use std::collections::BTreeSet;

use kube::config::{Cluster, Context, Kubeconfig};

/// Returns one context for each other server with the user and the CA of the current context. A kubeconfig often has
/// contexts of unrelated clusters too, which must not be contacted.
pub(super) fn of_other_servers(kubeconfig: &Kubeconfig) -> Vec<String> {
    let current = kubeconfig.current_context.as_deref().and_then(|name| resolve(kubeconfig, name));
    let Some((own_context, own_cluster)) = current else { return Vec::new() };

    let mut servers = BTreeSet::from([&own_cluster.server]);
    let mut found = Vec::new();
    for entry in &kubeconfig.contexts {
        let Some((context, cluster)) = resolve(kubeconfig, &entry.name) else { continue };
        let has_same_ca = authority(cluster).is_some() && authority(cluster) == authority(own_cluster);
        if has_same_ca && context.user == own_context.user && servers.insert(&cluster.server) {
            found.push(entry.name.clone());
        }
    }
    found
}

fn resolve<'a>(kubeconfig: &'a Kubeconfig, name: &str) -> Option<(&'a Context, &'a Cluster)> {
    let context = kubeconfig.contexts.iter().find(|entry| entry.name == name)?.context.as_ref()?;
    let cluster = kubeconfig.clusters.iter().find(|entry| entry.name == context.cluster)?.cluster.as_ref()?;
    Some((context, cluster))
}

/// The data or path of the CA that verifies the server; `None` if none does.
fn authority(cluster: &Cluster) -> Option<&str> {
    if cluster.insecure_skip_tls_verify == Some(true) {
        return None;
    }
    cluster.certificate_authority_data.as_deref().or(cluster.certificate_authority.as_deref())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_other_servers_with_the_same_ca_and_user_are_tried() {
        let rows = [
            ("current", "https://a", "ours", "admin"),
            ("same-server", "https://a", "ours", "admin"),
            ("other-user", "https://b", "ours", "ann"),
            ("other-server", "https://b", "ours", "admin"),
            ("other-cluster", "https://c", "theirs", "admin"),
        ];
        let clusters = rows.map(
            |(name, server, ca, _)| json!({"name": name, "cluster": {"server": server, "certificate-authority": ca}}),
        );
        let contexts = rows.map(|(name, _, _, user)| json!({"name": name, "context": {"cluster": name, "user": user}}));
        let document = json!({"clusters": clusters, "contexts": contexts, "users": [], "current-context": "current"});
        let kubeconfig: Kubeconfig = serde_json::from_value(document).expect("a kubeconfig");
        assert_eq!(of_other_servers(&kubeconfig), ["other-server"]);
    }
}
