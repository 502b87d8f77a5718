//! `pintle status` while the cluster does not work.

use crate::operations::servers::{Servers, contains};

#[test]
fn status_without_a_leader_comes_from_another_context_and_names_the_cause() {
    let servers = Servers::found("abc", "");
    let status = |flags: &str| servers.run(&format!("status --kubeconfig a/admin.kubeconfig {flags}"));
    servers.until("all servers vote and report their health", || {
        let all = servers.at('c', "status");
        let is_unchecked = all.stdout.contains("does not report") || all.stdout.contains("older release");
        all.code == 0 && all.stdout.starts_with("3/3 servers up") && !is_unchecked
    });

    servers.kill("ab");
    servers.until("c has lost the leader", || status("").stdout.starts_with("1/3 servers up, no leader."));
    let survivor = status("");
    assert_eq!(survivor.code, 5, "{survivor:?}");
    contains(&survivor.stdout, "this status is from --context pintle-c");
    contains(&survivor.stdout, "start a majority of the servers");
    contains(&survivor.stdout, "b does not report its health: connect to");

    let named = status("--context pintle-b");
    assert!(named.code == 5 && named.stdout.is_empty(), "{named:?}");
    assert!(named.stderr.contains("does not respond") && !named.stderr.contains("see: pintle status"), "{named:?}");
}
