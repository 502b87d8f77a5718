//! Tries this build on the settings of the machine's running services, without starting them. Blocks.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::units::{self, Properties};
use crate::install::systemd;

/// The hidden flag with which `pintle server` and `pintle agent` only check their settings.
const FLAG: &str = "--check-config";

pub(super) fn run() -> Result<()> {
    if !systemd::is_booted() {
        return Ok(());
    }
    for unit in [units::SERVER, units::AGENT] {
        // A unit without a process is not restarted, or is broken already.
        if let Ok(pid @ 1..) = Properties::of(unit)?.get("MainPID").parse::<u32>() {
            check_like(&Path::new("/proc").join(pid.to_string())).with_context(|| format!("check {unit}"))?;
        }
    }
    Ok(())
}

/// A drop-in may add flags and variables, such as the keys of a bucket, so they are taken from the running `process`.
fn check_like(process: &Path) -> Result<()> {
    let read = |name: &str| fs::read(process.join(name)).with_context(|| format!("read {}/{name}", process.display()));
    let arguments = read("cmdline")?;
    let environment = read("environ")?;

    let mut command = Command::new("/proc/self/exe");
    command.args(words(&arguments).skip(1).map(OsStr::from_bytes)).arg(FLAG);
    command.current_dir(process.join("cwd")).env_clear();
    for variable in words(&environment) {
        if let Some(at) = variable.iter().position(|byte| *byte == b'=') {
            command.env(OsStr::from_bytes(&variable[..at]), OsStr::from_bytes(&variable[at + 1..]));
        }
    }
    // The check must not speak for the service.
    command.env_remove("NOTIFY_SOCKET");

    let output = command.stdin(Stdio::null()).output().context("run this binary")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// The strings in a file of `/proc`, each of which ends with a zero byte.
fn words(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    content.strip_suffix(b"\0").unwrap_or(content).split(|byte| *byte == 0)
}
