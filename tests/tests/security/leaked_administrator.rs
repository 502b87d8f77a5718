//! Follows `docs/security/leaked-administrator.md`, after an intruder has taken every credential there is.

use std::time::Instant;

use pintle_tests::{pintle, tool};

use super::connections::{Connection, Credential};
use crate::operations::manual::commands;
use crate::operations::servers::{Servers, contains};

#[test]
fn manual_leads_from_a_leaked_credential_to_a_trusted_cluster() {
    let servers = Servers::found("abc", "");
    servers.add_node('w', 'a');
    servers.kubectl('a', "create secret generic kept --from-literal k=marker").ok();

    servers.write("ann", &servers.at('a', "user add ann --role cluster-admin").ok());
    servers.until("ann is an administrator", || servers.kubectl_as("ann", "create serviceaccount robot").code == 0);
    servers
        .kubectl_as(
            "ann",
            "create clusterrolebinding planted --clusterrole cluster-admin --serviceaccount default:robot",
        )
        .ok();
    servers.write("old-secret", &servers.run("backup secret --kubeconfig ann").ok());
    servers.run("backup save old.backup --kubeconfig ann").ok();
    servers.add_node('x', 'a');
    servers.join('d', 'a');

    let administrator = Credential::issue(&servers, "unknown", "system:masters");
    let server = Credential::issue(&servers, "system:pintle:server:b", "system:pintle:servers");
    let others = [
        Credential::of_account(&servers, "robot --duration 8000h"),
        Credential::of_join_token(&servers.at('a', "token create --server").ok()),
        Credential::of_node(&servers, 'x'),
        Credential::of_node(&servers, 'w'),
    ];
    let open = [
        Connection::api_watch(&servers, 'b', &administrator, "/api/v1/secrets"),
        Connection::api_watch(&servers, 'c', &others[0], "/api/v1/secrets"),
        Connection::store_watch(&servers, 'b', &administrator),
        Connection::peer(&servers, 'c', &server).expect("admitted"),
    ];
    servers.until("the audit log has the binding", || servers.at('a', "logs --audit").stdout.contains("planted"));

    let script = commands("security/leaked-administrator", &["pintle ", "kubectl "]).join("\n");
    let script =
        script.replace("pintle renew", "pintle renew --directory a").replace("rotate all", "rotate all --grace 0");
    let functions = format!(
        "pintle() {{ {} \"$@\"; }}; kubectl() {{ {} \"$@\"; }}",
        pintle().display(),
        tool("sid", "kubectl").display()
    );
    let printed =
        servers.shell(&format!("export KUBECONFIG=$PWD/a/admin.kubeconfig; {functions}; set -x\n{script}")).ok();
    contains(&printed, "default/robot");

    for connection in open {
        connection.assert_closed(Instant::now());
    }
    for credential in others.iter().chain([&administrator]) {
        assert_eq!(credential.status(&servers, "GET /version"), 401);
    }
    assert!(!administrator.reads_store(&servers) && !server.reads_store(&servers));
    assert!(Connection::peer(&servers, 'a', &server).is_none());

    servers.at('b', "backup save new.backup").ok();
    servers.run("backup verify new.backup --secret-file old-secret").fails();
    servers.run("backup verify new.backup --secret-file pintle-secret").ok();
    servers.run("backup verify old.backup --secret-file old-secret").ok();

    assert_eq!(servers.voters('b'), "abc");
    contains(&servers.kubectl('c', "get secret kept -o yaml").ok(), "bWFya2Vy");
    assert_eq!(Credential::of_node(&servers, 'w').status(&servers, "GET /api/v1/nodes/w"), 200);
}
