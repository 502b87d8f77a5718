//! A member's CPU share: a cgroup of version 1 or 2 with a quota, as a container with a CPU limit has.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::guard::Guard;

const V1_ROOT: &str = "/sys/fs/cgroup/cpu";
const V2_ROOT: &str = "/sys/fs/cgroup";
/// The default of the kernel and of Kubernetes.
const PERIOD_MICROS: u32 = 100_000;
/// Time for the child processes of a killed member to exit.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A cgroup, which is removed on drop.
pub(crate) struct CpuLimit {
    dir: PathBuf,
}

impl CpuLimit {
    pub fn new(per_thousand: u32, guard: &Guard) -> Result<Self> {
        let is_v2 = Path::new(V2_ROOT).join("cgroup.controllers").exists();
        let root = Path::new(if is_v2 { V2_ROOT } else { V1_ROOT });
        let dir = root.join(format!("pintle-jepsen-{:016x}", pintle_base::rng::u64()));
        guard.cgroup(&dir)?;
        fs::create_dir(&dir).with_context(|| format!("create the cgroup {}", dir.display()))?;
        let limit = Self { dir };

        let quota = PERIOD_MICROS / 1000 * per_thousand;
        if is_v2 {
            write(root, "cgroup.subtree_control", "+cpu")?;
            write(&limit.dir, "cpu.max", &format!("{quota} {PERIOD_MICROS}"))?;
        } else {
            write(&limit.dir, "cpu.cfs_period_us", &PERIOD_MICROS.to_string())?;
            write(&limit.dir, "cpu.cfs_quota_us", &quota.to_string())?;
        }
        Ok(limit)
    }

    /// Limits a process with all its threads, and the children that it starts from now on.
    pub fn add(&self, process: u32) -> Result<()> {
        write(&self.dir, "cgroup.procs", &process.to_string())
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        remove_cgroup(&self.dir);
    }
}

/// Removes a cgroup whose processes have exited, or are about to.
pub(crate) fn remove_cgroup(dir: &Path) {
    let began = Instant::now();
    while let Err(error) = fs::remove_dir(dir) {
        if error.kind() == ErrorKind::NotFound {
            return;
        }
        if began.elapsed() > REMOVAL_TIMEOUT {
            eprintln!("pintle-jepsen: the cgroup {} stays: {error}", dir.display());
            return;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

fn write(dir: &Path, name: &str, value: &str) -> Result<()> {
    let path = dir.join(name);
    fs::write(&path, value).with_context(|| format!("write {value} to {}", path.display()))
}
