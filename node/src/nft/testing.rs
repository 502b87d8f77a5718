//! Test helpers that load tables in a private network namespace. Tests are skipped without root, nft or conntrack.

use std::future::Future;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use pintle_base::clock;
use pintle_base::testing::skip;

use crate::program;

/// The timeout of a whole test.
pub const DEADLINE: Duration = Duration::from_secs(240);

fn missing() -> Option<&'static str> {
    if !nix::unistd::Uid::effective().is_root() {
        return Some("root");
    }
    let found = |name: &str| ["/usr/sbin", "/usr/bin", "/sbin"].iter().any(|dir| Path::new(dir).join(name).exists());
    ["nft", "ip", "conntrack"].into_iter().find(|name| !found(name))
}

/// Runs `story` on a thread in a new network namespace, which its child processes inherit.
pub fn alone<F: Future<Output = ()>>(story: impl FnOnce() -> F + Send + 'static) {
    if let Some(missing) = missing() {
        skip(format!("needs {missing}"));
        return;
    }
    let thread = std::thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).expect("network namespace");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("runtime");
        runtime.block_on(async { clock::timeout(DEADLINE, story()).await.expect("in time") });
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Whether all `programs` are installed; records a skip if not.
pub(crate) fn installed(programs: &[&str]) -> bool {
    let missing = programs.iter().find(|name| !program::is_installed(name));
    missing.inspect(|name| skip(format!("needs {name}"))).is_none()
}

/// Runs a shell script that must succeed, and returns its output.
pub(crate) async fn sh(script: &str) -> String {
    program::run("sh", &["-ec", script], None, DEADLINE).await.expect(script)
}

/// Waits until `check` holds. The deadline is that of [`alone`].
pub(crate) async fn eventually(check: impl AsyncFn() -> bool) {
    while !check().await {
        clock::sleep(Duration::from_millis(50)).await;
    }
}

/// Makes the kernel refuse all changes to `table` until the returned process, which owns the table, is dropped.
pub(crate) async fn occupy(table: &str) -> tokio::process::Child {
    let mut command = tokio::process::Command::new("nft");
    let mut owner =
        command.arg("-i").stdin(Stdio::piped()).stdout(Stdio::null()).kill_on_drop(true).spawn().expect("nft");
    let line = format!("add table {table} {{ flags owner ; }} ; add chain {table} any\n");
    tokio::io::AsyncWriteExt::write_all(owner.stdin.as_mut().expect("stdin"), line.as_bytes()).await.expect("write");
    eventually(async || sh("nft list ruleset").await.contains("flags owner")).await;
    owner
}

/// Loads transactions one after the other in a network namespace of its own, and returns the table.
pub fn loaded<'t>(table: impl Into<super::Table<'t>>, texts: &[String]) -> Option<String> {
    let table = table.into();
    if !nix::unistd::Uid::effective().is_root() {
        skip("loading rules into the kernel needs root");
        return None;
    }
    let script = texts.iter().map(|_| "nft -f \"$1\" && shift").collect::<Vec<_>>().join(" && ");
    let dir = tempfile::tempdir().expect("directory");
    let mut command = std::process::Command::new("unshare");
    command.args(["--net", "sh", "-c", &format!("{script} && nft list table {table}"), "sh"]);
    for (index, text) in texts.iter().enumerate() {
        let path = dir.path().join(index.to_string());
        std::fs::File::create(&path).and_then(|mut file| file.write_all(text.as_bytes())).expect("write");
        command.arg(path);
    }
    let output = command.output().expect("unshare runs");
    assert!(output.status.success(), "{}\n{texts:?}", String::from_utf8_lossy(&output.stderr));
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}
