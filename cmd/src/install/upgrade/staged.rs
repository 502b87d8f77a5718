//! The new build and a copy of the installed one, either of which can then be installed. All functions block.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use pintle_cluster::upgrade::rollout::machine::Job;
use pintle_cluster::upgrade::rollout::plan::BY_HAND;
use pintle_common::pki;
use serde::{Deserialize, Serialize};

use super::{dpkg, files, package, state};

const RECORD: &str = "staged.json";
const NEW_FILES: &str = "new";
const PREVIOUS_FILES: &str = "previous";
const NEW_PACKAGE: &str = "new.deb";
const PREVIOUS_PACKAGE: &str = "previous.deb";

/// Only the build that has written it reads it.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Staged {
    directory: PathBuf,
    /// `/`, except in tests.
    root: PathBuf,
    pub(super) rollout: String,
    /// The version that has saved itself.
    pub(super) previous: String,
    uses_dpkg: bool,
    files: Vec<PathBuf>,
    /// The files that the machine did not have.
    added: Vec<PathBuf>,
}

impl Staged {
    /// Verifies and unpacks the package of `job`, in place of anything that was staged.
    pub(super) fn unpack(job: &Job, directory: PathBuf, root: PathBuf, uses_dpkg: bool) -> Result<Self> {
        files::remove_tree(&directory)?;
        pki::private_directory(&directory)?;
        let package = package::read(&job.package, Some(&directory.join(NEW_FILES))).context("read the package")?;
        ensure!(
            package.build == job.order.build,
            "its copy of the package is damaged; remove {}",
            job.package.display()
        );

        if uses_dpkg {
            ensure!(package.is_debian, "it was installed from a .deb; apply the .deb, which suits all machines");
            files::copy(&job.package, &directory.join(NEW_PACKAGE))?;
        } else if let Some(path) = package.special {
            bail!("only dpkg can install the package's {}; {BY_HAND}", path.display());
        }

        let rollout = job.order.rollout.clone();
        let previous = job.running.clone();
        Ok(Self { directory, root, rollout, previous, uses_dpkg, files: package.files, added: Vec::new() })
    }

    pub(super) fn load() -> Result<Self> {
        state::read(&format!("{}/{RECORD}", state::STAGED))?.context("the staged package is gone; repeat the command")
    }

    /// Makes all of it durable.
    pub(super) fn store(&self) -> Result<()> {
        files::sync(&[state::DIRECTORY])?;
        state::write(&format!("{}/{RECORD}", state::STAGED), self)
    }

    pub(super) fn new_binary(&self) -> PathBuf {
        self.directory.join(NEW_FILES).join(package::BINARY)
    }

    /// Copies what the package would replace.
    pub(super) fn save_previous(&mut self) -> Result<()> {
        let saved = self.directory.join(PREVIOUS_FILES);
        if self.uses_dpkg {
            return dpkg::repack(&saved, &self.directory.join(PREVIOUS_PACKAGE));
        }

        for file in &self.files {
            let installed = self.root.join(file);
            match installed.symlink_metadata() {
                Ok(found) if found.is_file() => files::copy(&installed, &saved.join(file))?,
                Ok(_) => bail!("{} is not a regular file; {BY_HAND}", installed.display()),
                Err(error) if error.kind() == ErrorKind::NotFound => self.added.push(file.clone()),
                Err(error) => return Err(error).with_context(|| format!("look for {}", installed.display())),
            }
        }
        Ok(())
    }

    /// See [`dpkg::install`] for `is_wanted`.
    pub(super) fn install_new(&self, is_wanted: &dyn Fn() -> bool) -> Result<()> {
        if self.uses_dpkg {
            return dpkg::install(&self.directory.join(NEW_PACKAGE), is_wanted);
        }
        self.files.iter().try_for_each(|file| self.copy_from(NEW_FILES, file))
    }

    /// Undoes any part of [`Self::install_new`]. Can be repeated.
    pub(super) fn install_previous(&self) -> Result<()> {
        if self.uses_dpkg {
            return dpkg::install(&self.directory.join(PREVIOUS_PACKAGE), &|| true);
        }

        for file in &self.files {
            if self.added.contains(file) {
                files::remove(&self.root.join(file))?;
            } else {
                self.copy_from(PREVIOUS_FILES, file)?;
            }
        }
        Ok(())
    }

    /// Frees the space of the new build, which going back may need.
    pub(super) fn discard_new(&self) -> Result<()> {
        files::remove_tree(&self.directory.join(NEW_FILES))?;
        files::remove(&self.directory.join(NEW_PACKAGE))
    }

    fn copy_from(&self, source: &str, file: &Path) -> Result<()> {
        files::copy(&self.directory.join(source).join(file), &self.root.join(file))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use pintle_cluster::upgrade::rollout::wire::Order;

    use super::*;

    /// A machine with the old binary in `root`, and a job for an archive that also adds files.
    fn job(home: &Path) -> Job {
        let script = r#"mkdir -p root/usr/bin new/usr/bin new/usr/share/pintle
            printf old > root/usr/bin/pintle; printf new > new/usr/bin/pintle
            echo '{"version": "0.3.0"}' > new/usr/share/pintle/build.json; tar -C new -czf package usr"#;
        assert!(Command::new("sh").args(["-ec", script]).current_dir(home).status().expect("sh").success());

        let package = home.join("package");
        let build = package::read(&package, None).expect("valid").build;
        Job { order: Order { build, ..Order::default() }, package, running: "0.2.0".to_owned() }
    }

    #[test]
    fn going_back_restores_replaced_files_and_removes_added_ones() {
        let home = tempfile::tempdir().expect("tempdir");
        let root = home.path().join("root");
        let binary = || fs::read_to_string(root.join(package::BINARY)).expect("read");
        let mut staged =
            Staged::unpack(&job(home.path()), home.path().join("staged"), root.clone(), false).expect("unpacked");
        staged.save_previous().expect("saved");
        staged.install_previous().expect("going back works before the first change, too");

        staged.install_new(&|| true).expect("installed");
        assert_eq!(binary(), "new");
        staged.discard_new().expect("discarded");
        staged.install_previous().expect("reverted");
        assert_eq!(binary(), "old");
        assert!(!root.join("usr/share/pintle/build.json").exists());
    }

    #[test]
    fn archive_is_refused_under_dpkg_and_so_is_another_package_than_the_ordered_one() {
        let home = tempfile::tempdir().expect("tempdir");
        let error = |job: &Job, uses_dpkg| {
            let unpacked = Staged::unpack(job, home.path().join("staged"), home.path().join("root"), uses_dpkg);
            unpacked.expect_err("refused").to_string()
        };
        let mut job = job(home.path());
        assert!(error(&job, true).contains("apply the .deb"));

        job.order.build.digest = "0".repeat(64);
        assert!(error(&job, false).contains("damaged"));
    }
}
