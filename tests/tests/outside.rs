//! The short form of `tests/outside/run`: local clusters, and an outside world with a registry and a resolver.

use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{can_run_containers, pintle, ran, root};

/// The script's exit code if this machine lacks a program.
const UNAVAILABLE: i32 = 77;

fn check(scenario: &str) {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let script = root().join("tests/outside/run");
    let run = ran(Command::new("timeout")
        .args(["--kill-after=30", "1800"])
        .arg(script)
        .arg(scenario)
        .env("PINTLE", pintle()));
    if run.code == UNAVAILABLE {
        return skip(run.stderr.trim());
    }

    assert_eq!(run.code, 0, "{}\n{}", run.stdout, run.stderr);
    for reason in run.stdout.lines().filter_map(|line| line.strip_prefix("skipped: ")) {
        skip(format!("in part, {reason}"));
    }
}

#[test]
fn a_site_from_a_registry_is_served_while_the_leader_is_killed() {
    check("site");
}

#[test]
fn the_host_routes_only_for_open_clusters_and_is_restored() {
    check("host");
}

#[test]
fn images_are_imported_from_pipes_compressed_archives_and_directories() {
    check("imports");
}
