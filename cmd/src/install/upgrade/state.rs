//! The files through which follower, installer and trial communicate. Their names are the same in all builds. All
//! functions block.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use pintle_base::durable;
use pintle_cluster::upgrade::rollout::machine::Readiness;
use pintle_common::pki;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Outside `/usr` and `/etc`, which the server's unit makes read-only.
pub(super) const DIRECTORY: &str = "/var/lib/pintle-upgrade";
pub(super) const JOB: &str = "job.json";
pub(super) const OUTCOME: &str = "outcome.json";
pub(super) const TRIAL: &str = "trial.json";
/// The directory with the new and the previous build.
pub(super) const STAGED: &str = "staged";

pub(super) fn path(name: &str) -> PathBuf {
    Path::new(DIRECTORY).join(name)
}

pub(super) fn exists(name: &str) -> Result<bool> {
    path(name).try_exists().with_context(|| format!("look for {DIRECTORY}/{name}"))
}

pub(super) fn read<T: DeserializeOwned>(name: &str) -> Result<Option<T>> {
    let reading = || format!("read {DIRECTORY}/{name}");
    match fs::read(path(name)) {
        Ok(content) => serde_json::from_slice(&content).map(Some).with_context(reading),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(reading),
    }
}

pub(super) fn write(name: &str, value: &impl Serialize) -> Result<()> {
    pki::private_directory(Path::new(DIRECTORY))?;
    durable::replace(&path(name), &serde_json::to_vec(value)?).with_context(|| format!("write {DIRECTORY}/{name}"))
}

pub(super) fn remove(name: &str) -> Result<()> {
    super::files::remove(&path(name))
}

/// `None` also for a file that a power cut has damaged.
pub(super) fn readiness(unit: &str) -> Option<Readiness> {
    read(&readiness_file(unit)).ok().flatten()
}

/// Without a sync: it is written each second, and means nothing after a reboot.
pub(super) fn write_readiness(unit: &str, readiness: &Readiness) -> Result<()> {
    let file = path(&readiness_file(unit));
    let new = file.with_added_extension("new");
    let written = fs::write(&new, serde_json::to_vec(readiness)?).and_then(|()| fs::rename(&new, &file));
    written.with_context(|| format!("write {}", file.display()))
}

fn readiness_file(unit: &str) -> String {
    format!("{unit}.ready")
}
