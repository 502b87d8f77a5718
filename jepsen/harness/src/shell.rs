//! Command lines for a POSIX shell, and commands that run to completion.

use std::fs::File;
use std::io::{Read, Seek};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pintle_base::clock;

use crate::hosts;

const TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a command with normal priority, and returns its output. An error has the last line of its standard error.
pub(crate) async fn output(command: &mut Command) -> Result<String> {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let line = words.map(|word| quoted(&word.to_string_lossy())).collect::<Vec<_>>().join(" ");
    // Files, because a process that the command leaves running would keep a pipe open.
    let (stdout, stderr) = (tempfile::tempfile()?, tempfile::tempfile()?);
    // A separate process group, so that Ctrl-C does not leave the command's work half done.
    command.stdin(Stdio::null()).stdout(stdout.try_clone()?).stderr(stderr.try_clone()?).process_group(0);
    let mut child = hosts::start(command, || Ok(())).with_context(|| format!("run {line}"))?;
    let deadline = clock::now() + TIMEOUT;
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None if clock::now() > deadline => {
                child.kill().and_then(|()| child.wait())?;
                bail!("`{line}` did not end within {} s", TIMEOUT.as_secs());
            }
            None => clock::sleep(Duration::from_millis(10)).await,
        }
    };
    check_status(&format!("`{line}`"), status, stderr)?;
    read_output(stdout)
}

/// Turns the failure of the command `name` into an error with the last line of its standard error.
pub(crate) fn check_status(name: &str, status: ExitStatus, stderr: File) -> Result<()> {
    if !status.success() {
        bail!("{name} failed ({status}): {}", read_output(stderr)?.lines().last().unwrap_or_default());
    }
    Ok(())
}

fn read_output(mut file: File) -> Result<String> {
    let mut bytes = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut bytes)).context("read the command's output")?;
    Ok(String::from_utf8_lossy(&bytes).trim().to_owned())
}

/// Returns a command for a store's binary. Inherited `ETCD*` variables would change its settings.
pub(crate) fn store_command(binary: &Path) -> Command {
    let mut command = Command::new(binary);
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCD")) {
        command.env_remove(name);
    }
    command
}

/// Quotes text as one shell word, unless it is one already.
pub fn quoted(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,+@".contains(c);
    match !text.is_empty() && text.chars().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_back_what_was_quoted() {
        for text in ["", "a,b:1", "it's $HOME", "`x` \"y\"\n*", "~", "#", "a=b"] {
            let script = format!("set -- {}; printf '%s:%s' $# \"$1\"", quoted(text));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().expect("sh");
            assert_eq!(String::from_utf8_lossy(&output.stdout), format!("1:{text}"));
        }
    }
}
