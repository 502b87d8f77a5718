//! Gives the binary its version, and the path of a prebuilt RocksDB.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

/// What the binary is made of, relative to the workspace. An edit of a test suite or the manual is no new build.
const SOURCES: [&str; 18] = [
    "Cargo.lock",
    "Cargo.toml",
    "api",
    "apiserver",
    "backup",
    "base",
    "client",
    "cluster",
    "cmd",
    "controllers",
    "node",
    "observability",
    "proto",
    "raft",
    "scheduler",
    "store",
    "tools/bench/src",
    "tools/package",
];
const COMMIT_LENGTH: usize = 8;

fn main() {
    let manifest_dir = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it"));
    let root = manifest_dir.parent().expect("the workspace");
    for source in SOURCES {
        rerun_if_changed(&root.join(source));
    }
    println!("cargo::rustc-env=PINTLE_VERSION={}+{}", env!("CARGO_PKG_VERSION"), build_metadata(root));

    let is_compiled_in = variable("ROCKSDB_STATIC").is_some() || variable("ROCKSDB_COMPILE").as_deref() == Some("1");
    if !is_compiled_in && let Some(directory) = variable("ROCKSDB_LIB_DIR") {
        println!("cargo::rustc-link-arg=-Wl,-rpath,{directory}");
    }
}

/// `TIME.COMMIT`. The time orders packages, also those of a shallow clone, whose commits cannot be counted. Where no
/// commit describes the sources, it is the time of the build, so that two such builds differ.
fn build_metadata(root: &Path) -> String {
    if let Some(commit) = variable("PINTLE_COMMIT").filter(|commit| !commit.is_empty()) {
        assert!(commit.chars().all(|it| it.is_ascii_alphanumeric()), "PINTLE_COMMIT may have only letters and digits");
        let time = timestamp(variable("SOURCE_DATE_EPOCH").as_deref());
        return format!("{time}.{commit:.COMMIT_LENGTH$}");
    }

    metadata_from_git(root).unwrap_or_else(|| {
        println!("cargo::warning=git cannot read the commit of these sources; name it with PINTLE_COMMIT");
        format!("{}.unknown", timestamp(None))
    })
}

fn metadata_from_git(root: &Path) -> Option<String> {
    // An unpacked source archive may lie within some other repository.
    if !root.join(".git").exists() {
        return None;
    }
    let git =
        |arguments: &[&str]| output(Command::new("git").arg("--no-optional-locks").args(arguments).current_dir(root));

    let branch = git(&["rev-parse", "--symbolic-full-name", "HEAD"])?;
    for file in ["HEAD", "logs/HEAD", "reftable", &branch] {
        rerun_if_changed(&root.join(git(&["rev-parse", "--git-path", file])?));
    }

    let head = git(&["log", "-1", "--no-show-signature", "--format=%ct %H"])?;
    let (seconds, commit) = head.split_once(' ')?;
    let changes = git(&[&["status", "--porcelain", "--untracked-files=no", "--"], &SOURCES[..]].concat())?;
    if changes.is_empty() {
        Some(format!("{}.{commit:.COMMIT_LENGTH$}", timestamp(Some(seconds))))
    } else {
        Some(format!("{}.{commit:.COMMIT_LENGTH$}.dirty", timestamp(None)))
    }
}

/// A Unix time, or the current time, as `YYYYMMDDhhmmss` in UTC.
fn timestamp(seconds: Option<&str>) -> String {
    let mut date = Command::new("date");
    if let Some(seconds) = seconds {
        date.args(["-d", &format!("@{seconds}")]);
    }
    output(date.args(["-u", "+%Y%m%d%H%M%S"])).expect("`date` formats the time of the build")
}

fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn variable(name: &str) -> Option<String> {
    println!("cargo::rerun-if-env-changed={name}");
    env::var(name).ok()
}

fn rerun_if_changed(path: &Path) {
    // Cargo takes a missing file for changed, and would compile the binary every time.
    if path.exists() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}
