//! The short form of `make tenants`.

use std::process::Command;

use pintle_base::testing::skip;
use pintle_tests::{can_run_containers, pintle, ran, root};

#[test]
fn tenants_cannot_hurt_the_control_plane() {
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let _alone = super::ALONE.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let mut command = Command::new("timeout");
    command.args(["--kill-after=60", "900"]).arg(root().join("tests/tenants/run")).arg("--short");
    let output = ran(command.env("PINTLE", pintle())).ok();
    assert!(output.contains("unread watches") && output.contains("p99 of the modest tenant"), "{output}");
}
