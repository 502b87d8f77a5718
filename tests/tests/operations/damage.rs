//! A server's repair of its damaged files, as the operator sees it.

use std::path::Path;

use crate::operations::servers::Servers;

#[test]
fn repair_of_a_witness_shows_in_status_and_alerts_until_its_files_are_removed() {
    let servers = Servers::found("a", "alerts: {after: 1s}");
    servers.join('b', 'a');
    servers.run(&format!("{} --witness", servers.join_line('c', 'a'))).ok();
    servers.spawn('c');
    servers.until("the witness votes", || servers.voters('a') == "abc" && servers.path("c/data/raft/roster").exists());
    servers.create('a', "before");

    servers.stop("c");
    servers.write("c/data/server.json", "damaged");
    // The shell leaves a child that has exited, as the collector of a server has before a repair.
    servers.write("start.sh", &format!("true & exec {} server --config c/server.yaml", servers.program().display()));
    servers.spawn_with('c', Path::new("/bin/sh"), "start.sh");

    let is_shown = || servers.at('a', "status").stdout.contains("c has set damaged files aside");
    let is_firing = || servers.kubectl('a', "get --raw /pintle/v1/alerts").stdout.contains("c (set aside in");
    servers.until("the repair is reported", || is_shown() && is_firing());
    let children = servers.shell(&format!("ps -o stat= --ppid {}", servers.pid('c'))).stdout;
    assert!(!children.contains('Z'), "a zombie remains: {children}");

    servers.shell("rm -r c/data/damaged-*").ok();
    servers.until("the reports end", || !is_shown() && !is_firing());
}
