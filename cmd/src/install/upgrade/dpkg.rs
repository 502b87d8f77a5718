//! Installs through dpkg, so that its database describes the files at all times. All functions block.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use pintle_base::clock;
use pintle_common::host;

use super::{files, limits};

const PACKAGE: &str = "pintle";
/// Tells the package's scripts that the caller restarts the services.
const NO_RESTART: &str = "PINTLE_NO_RESTART";
/// The fields of dpkg's database that are not from the package.
const STATE_FIELDS: [&str; 3] = ["Status:", "Config-Version:", "Conffiles:"];

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// The machine has no dpkg, or that has no pintle.
    Absent,
    Installed,
    /// By `apt-mark hold`.
    Held,
    /// An installation or a removal was interrupted in this state.
    Incomplete(String),
}

pub(super) fn status() -> Result<Status> {
    let Some(query) = host::find("dpkg-query") else { return Ok(Status::Absent) };
    let output = Command::new(query).args(["--show", "--showformat=${Status}", PACKAGE]).output();
    let output = output.context("run dpkg-query")?;
    match output.status.code() {
        Some(0) => Ok(parse_status(&String::from_utf8_lossy(&output.stdout))),
        Some(1) => Ok(Status::Absent),
        _ => bail!("dpkg-query: {}", String::from_utf8_lossy(&output.stderr).trim()),
    }
}

fn parse_status(text: &str) -> Status {
    match text.split_whitespace().collect::<Vec<_>>()[..] {
        [_, _, "not-installed" | "config-files"] => Status::Absent,
        ["hold", ..] => Status::Held,
        [_, "ok", "installed" | "triggers-awaited" | "triggers-pending"] => Status::Installed,
        _ => Status::Incomplete(text.to_owned()),
    }
}

/// Makes `package` from the installed files, in the new directory `work`. Neither apt nor dpkg keeps a local package
/// that it has installed.
pub(super) fn repack(work: &Path, package: &Path) -> Result<()> {
    let listed = host::run("dpkg-query", &["--listfiles", PACKAGE])?;
    for line in listed.lines() {
        let Some(relative) = line.strip_prefix('/') else { bail!("dpkg has a diversion for pintle: {line}") };
        copy_entry(Path::new(line), &work.join(relative)).with_context(|| format!("save {line}"))?;
    }

    let control = work.join("DEBIAN");
    fs::create_dir_all(&control).with_context(|| format!("create {}", control.display()))?;
    fs::set_permissions(&control, fs::Permissions::from_mode(0o755))?;
    for path in host::run("dpkg-query", &["--control-path", PACKAGE])?.lines().map(Path::new) {
        let name = path.extension().with_context(|| format!("{} is no file of a package", path.display()))?;
        fs::copy(path, control.join(name)).with_context(|| format!("save {}", path.display()))?;
    }
    let fields = control_file(&host::run("dpkg-query", &["--status", PACKAGE])?);
    fs::write(control.join("control"), fields).context("save the package's description")?;

    let built = ["--root-owner-group", "-Znone", "--build", &work.to_string_lossy(), &package.to_string_lossy()];
    host::run("dpkg-deb", &built)?;
    files::remove_tree(work)
}

fn copy_entry(from: &Path, to: &Path) -> std::io::Result<()> {
    // A link to a directory, such as one that moves /usr/share/doc to another disk, stands for that directory.
    if from.is_dir() {
        fs::create_dir_all(to.components().as_path())?;
        return fs::set_permissions(to, fs::metadata(from)?.permissions());
    }
    match fs::symlink_metadata(from) {
        Ok(found) if found.is_symlink() => symlink(fs::read_link(from)?, to),
        Ok(_) => fs::copy(from, to).map(drop),
        // dpkg may be configured to leave out documentation.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// The package's own fields in its entry of dpkg's database.
fn control_file(entry: &str) -> String {
    let mut control = String::new();
    let mut is_kept = true;
    for line in entry.lines() {
        if !line.starts_with(' ') {
            is_kept = !STATE_FIELDS.iter().any(|field| line.starts_with(field));
        }
        if is_kept {
            control.push_str(line);
            control.push('\n');
        }
    }
    control
}

/// Installs `package` over any version in any state, and restarts nothing. Asks `is_wanted` again after another
/// process has had the lock.
pub(super) fn install(package: &Path, is_wanted: &dyn Fn() -> bool) -> Result<()> {
    let deadline = clock::now() + limits::DPKG_LOCK_TIMEOUT;
    loop {
        let mut command = Command::new("timeout");
        command.args(["--kill-after=10", limits::DPKG_SECONDS, "dpkg", "--force-confold", "--install"]).arg(package);
        command.env(NO_RESTART, "1").env("LC_ALL", "C").env("DEBIAN_FRONTEND", "noninteractive");
        let output = command.stdin(Stdio::null()).stdout(Stdio::inherit()).output().context("run dpkg")?;
        if output.status.success() {
            return Ok(());
        }

        let error = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
        if !error.contains("locked by") || clock::now() > deadline {
            bail!("dpkg has failed ({}): {error}", output.status);
        }
        tracing::info!("waiting for another process that uses dpkg");
        std::thread::sleep(limits::RETRY);
        ensure!(is_wanted(), "another process has used dpkg");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_installation_counts() {
        assert_eq!(parse_status("install ok installed"), Status::Installed);
        assert_eq!(parse_status("hold ok installed"), Status::Held);
        assert_eq!(parse_status("deinstall ok config-files"), Status::Absent);
        assert!(matches!(parse_status("install ok half-configured"), Status::Incomplete(_)));
        assert!(matches!(parse_status(""), Status::Incomplete(_)));
    }

    #[test]
    fn control_file_lacks_the_fields_of_the_database() {
        let entry = "Package: pintle\nStatus: install ok installed\nConffiles:\n /etc/a 00\nDescription: a\n b\n";
        assert_eq!(control_file(entry), "Package: pintle\nDescription: a\n b\n");
    }
}
