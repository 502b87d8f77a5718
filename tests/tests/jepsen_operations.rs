//! `pintle-jepsen` with operators' faults on real members, and on a whole cluster with real containers.

use std::path::Path;
use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{Ran, can_run_containers, home, pintle, ran};

/// Injects each fault once, and checks that the run passes and leaves only its output.
fn passes(dir: &Path, faults: &str, more: &[&str]) -> Ran {
    let mut command = Command::new("timeout");
    command.args(["--kill-after=5", "900"]).arg(pintle().with_file_name("pintle-jepsen")).env("TMPDIR", dir);
    command.arg("--pintle").arg(pintle()).arg("--out").arg(dir.join("out"));
    let output = ran(command.args(["--seed", "1", "--time", "1s", "--rate", "90", "--faults", faults]).args(more));
    assert_eq!(output.code, 0, "{output:?}");
    let left: Vec<_> = std::fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.file_name()).collect();
    assert_eq!(left, ["out"]);
    output
}

#[test]
fn a_store_survives_its_operators() {
    let home = home();
    let output = passes(home.path(), "lose-majority,remove-leader,restore,wipe-founder,back-up-leader", &[]);
    for advice in ["belong to another history", "its old cluster still runs"] {
        assert!(output.stdout.contains(advice), "{advice}: {output:?}");
    }
}

#[test]
fn store_survives_bit_rot_interrupted_changes_and_a_slow_apply() {
    passes(home().path(), "bit-rot,crash-in-change,slow-apply", &[]);
}

#[test]
fn store_fails_over_under_lasting_conditions() {
    let mut conditions = "sync=100ms,rtt=130ms,jitter=5ms,loss=0.5%".to_owned();
    match can_run_containers() {
        Ok(()) => conditions.push_str(",lookup=1s,cpu=50%"),
        Err(reason) => skip(format!("in part, no slow lookups or CPU limits: {reason}")),
    }

    let output = passes(home().path(), "kill-leader,pause-leader,cut-leader", &["--conditions", &conditions]);
    assert!(output.stdout.contains("survives the loss of any one member"), "{output:?}");
}

#[test]
fn a_whole_cluster_keeps_its_invariants() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let home = home();
    let faults = "cut-leader,replace-follower,restore,kill-node,cut-node,rotate-ca";
    let output = passes(home.path(), faults, &["--nodes", "2"]);

    // The run has far too few writes to reach such a revision without a restore.
    let (_, rest) = output.stdout.split_once("revisions continue from ").expect("the evidence of a restore");
    let first: i64 = rest.split(';').next().and_then(|number| number.parse().ok()).expect("a revision");
    assert!(first > 1_000_000, "{output:?}");
    let rotated = "the CA is replaced, and 3 of 3 servers reject the old certificate";
    assert!(output.stdout.contains(rotated), "{output:?}");

    let checked = output.stdout.lines().find_map(|line| line.strip_prefix("workloads: checked "));
    let report = std::fs::read_to_string(home.path().join("out/report.html")).expect("a report");
    assert!(checked.is_some_and(|checked| report.contains(checked)), "{output:?}");
    let (top, _) = report.split_once("<table>").expect("a table");
    assert_eq!(top.matches("class=\"verdict passed\"").count(), 2, "the verdicts of store and API come first: {top}");
}
