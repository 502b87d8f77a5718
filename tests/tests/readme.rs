//! Every command that README shows is run, in its order, in one shell, as a reader would.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use pintle_base::testing::{asserts_speed, skip};
use pintle_tests::{STEADY_ELECTIONS, can_run_containers, home, pintle, ran, root};

/// Targets that README names and that are not run here: this test is part of the first, the others take minutes.
const NOT_HERE: [&str; 3] = ["make test", "make failover", "make bench"];

/// The lines of all `sh` blocks.
fn commands(text: &str) -> Vec<&str> {
    let mut inside = false;
    let mut lines = Vec::new();
    for line in text.lines() {
        match line {
            "```sh" => inside = true,
            "```" => inside = false,
            line if inside && !line.is_empty() => lines.push(line),
            _ => (),
        }
    }
    lines
}

#[test]
fn readme_is_true() {
    let text = std::fs::read_to_string(root().join("README.md")).expect("read README");
    let commands = commands(&text);
    assert!(commands.iter().any(|line| line.starts_with("make up")), "the first command is there");
    for target in NOT_HERE {
        let known = ran(Command::new("make").args(["-n", target.trim_start_matches("make ")]).current_dir(root()));
        assert_eq!(known.code, 0, "{target}: {}", known.stderr);
    }
    if let Err(reason) = can_run_containers() {
        return skip(reason);
    }
    let home = home();
    let _down = Down { home: home.path().to_owned() };
    let clone = built_clone(home.path());
    let run = commands.iter().filter(|line| !NOT_HERE.iter().any(|target| line.starts_with(target)));
    // A test neither compiles nor installs packages.
    let run = run.map(|line| line.replacen("make up", "make -o build-dev -o setup-run up", 1));
    let script: Vec<String> =
        run.map(|line| format!("echo \"+ {}\"\n{line}", line.replace(['"', '$', '`'], "'"))).collect();
    let script = format!("set -euo pipefail\n{}\ncommand -v pintle\n", script.join("\n"));
    let elections = if asserts_speed() { Vec::new() } else { STEADY_ELECTIONS.to_vec() };
    let output = ran(Command::new("timeout")
        .args(["--kill-after=5", "600", "bash", "-c", &script])
        .current_dir(&clone)
        .envs(elections)
        .env("CARGO_TARGET_DIR", clone.join("target"))
        .env("PINTLE_CLUSTER_ISOLATED", "true")
        .env("PINTLE_HOME", home.path())
        .env("KUBECONFIG", home.path().join("kubeconfig")));
    assert_eq!(output.code, 0, "{}\n{}", output.stdout, output.stderr);
    assert!(output.stdout.contains("leader"), "the status is shown: {}", output.stdout);
    assert!(!home.path().join("default/egress").exists(), "the cluster is isolated");
    let bin = clone.join("target/bin").display().to_string();
    assert!(output.stdout.contains(&format!("export PATH=\"{bin}:$PATH\"")), "make up prints it: {}", output.stdout);
    assert!(output.stdout.ends_with(&format!("{bin}/pintle\n")), "README's line sets the path: {}", output.stdout);
}

/// A directory that looks like a clone after the build of `make up`, with the binary under test as the result of that build.
fn built_clone(home: &Path) -> PathBuf {
    let clone = home.canonicalize().expect("resolve the home").join("clone");
    std::fs::create_dir_all(clone.join("target/debug")).expect("create the clone");
    for name in ["Cargo.lock", "Makefile", "examples", "scripts"] {
        symlink(root().join(name), clone.join(name)).expect("link a source");
    }
    symlink(pintle(), clone.join("target/debug/pintle")).expect("link the binary");
    clone
}

/// Takes the cluster down, however the test ends.
struct Down {
    home: PathBuf,
}

impl Drop for Down {
    fn drop(&mut self) {
        let down = ran(Command::new(pintle())
            .args(["cluster", "down"])
            .env("PINTLE_HOME", &self.home)
            .env("KUBECONFIG", self.home.join("kubeconfig")));
        assert!(down.code == 0 || std::thread::panicking(), "cluster down: {}", down.stderr);
    }
}
