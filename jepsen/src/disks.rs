//! Disks of their own for members: file systems in files, whose power can be cut, which can be filled, and which can hang and fail.
//!
//! A killed process loses nothing that it wrote, because the kernel still writes for it. A cut loses what was not synced, as in a machine room.
//! Needs root, loop devices, `mkfs.ext4` and perl (for one ioctl).
//!
//! Always holds: a cut that lost nothing is an error, because then it was none. A disk is unmounted when it is dropped.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pintle_base::clock;

/// FS_IOC_SHUTDOWN, with its flag and the disks as arguments: from now on nothing reaches the disk, and everything fails.
const SHUTDOWN: &str = r#"use Fcntl; my $flag = shift; for my $at (@ARGV) { sysopen(my $dir, $at, O_RDONLY) or die "$at: $!\n";
my $now = pack("L", $flag); defined(ioctl($dir, 0x8004587d, $now)) or die "shut down $at: $!\n"; }"#;
/// Its flags: everything is written first, or nothing.
const FLUSHED: &str = "0";
const AT_ONCE: &str = "2";

const BYTES: u64 = 512 << 20;
/// Written before a cut and not synced.
const UNSYNCED: usize = 8192;
const FILLER: &str = "filler";
/// A write that takes so long waits.
const HANGS: Duration = Duration::from_millis(200);

pub struct Disk {
    image: PathBuf,
    pub at: PathBuf,
}

impl Disk {
    /// A new file system in the file `image`, mounted at `at`.
    ///
    /// # Errors
    /// If that is not possible here.
    pub fn make(image: PathBuf, at: PathBuf) -> Result<Self> {
        fs::create_dir_all(&at).with_context(|| format!("create {}", at.display()))?;
        File::create(&image)
            .and_then(|file| file.set_len(BYTES))
            .with_context(|| format!("create {}", image.display()))?;
        must(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(&image))?;
        let disk = Self { image, at };
        disk.mount().map(|()| disk)
    }

    fn mount(&self) -> Result<()> {
        // A long time between two writes of the journal, and no flush of files that are written anew: what is not asked for is not written.
        must(Command::new("mount").args(["-o", "loop,commit=300,noauto_da_alloc"]).arg(&self.image).arg(&self.at))
    }

    fn unsynced(&self) -> PathBuf {
        self.at.join("unsynced")
    }

    /// Cuts the power of disks at the same time. Whoever uses them has errors only from now on.
    ///
    /// # Errors
    /// If it cannot be cut.
    pub fn cut(disks: &[&Self]) -> Result<()> {
        for disk in disks {
            fs::write(disk.unsynced(), [b'x'; UNSYNCED]).context("write without syncing")?;
        }
        must(Command::new("perl").args(["-e", SHUTDOWN, AT_ONCE]).args(disks.iter().map(|disk| &disk.at)))
    }

    /// From now on every access fails, until [`Self::power_up`]. Nothing that was written is lost. Returns the error of a write.
    ///
    /// # Errors
    /// If a write does not fail.
    pub fn fail(&self) -> Result<std::io::Error> {
        must(Command::new("perl").args(["-e", SHUTDOWN, FLUSHED]).arg(&self.at))?;
        self.failure().context("a write to it does not fail")
    }

    /// The error of a write to a disk that has failed. Waits while the disk hangs.
    pub fn failure(&self) -> Option<std::io::Error> {
        let error = fs::write(self.at.join("probe"), "x").err();
        error.filter(|error| error.raw_os_error() == Some(nix::errno::Errno::EIO as i32))
    }

    /// Gives the power back to a disk that nobody uses.
    ///
    /// # Errors
    /// If it cannot be mounted, or the cut lost nothing.
    pub fn power_up(&self) -> Result<()> {
        must(Command::new("umount").arg(&self.at))?;
        // Each mount namespace that was made meanwhile, as for a worker or a container, has a copy of the mount. That keeps the file system which
        // was shut down, with its cache, and `mount` would take it again. Removing the directory ends the copies.
        fs::remove_dir(&self.at)
            .and_then(|()| fs::create_dir(&self.at))
            .with_context(|| format!("make {} anew", self.at.display()))?;
        self.mount()?;
        let left = fs::metadata(self.unsynced()).map_or(0, |file| file.len());
        if left > 0 {
            bail!("{left} bytes that were not synced are still there, so the power was not cut");
        }
        Ok(())
    }

    /// Takes all free space, and says how much that was.
    ///
    /// # Errors
    /// If some is left.
    pub fn fill(&self) -> Result<u64> {
        let free = || -> Result<u64> {
            let found = nix::sys::statvfs::statvfs(&self.at).context("look at the disk")?;
            Ok(found.blocks_available() * found.fragment_size())
        };
        let taken = free()?;
        // The last blocks go to what describes the file: it is made smaller until it fits.
        let mut size = taken;
        while size > 0
            && must(Command::new("fallocate").args(["-l", &size.to_string()]).arg(self.at.join(FILLER))).is_err()
        {
            size = size.saturating_sub(64 << 10);
        }
        let rest = free()?;
        if rest > 1 << 20 {
            bail!("{rest} bytes are still free");
        }
        Ok(taken)
    }

    /// From now on whatever is to be written there waits.
    ///
    /// # Errors
    /// If a write does not wait.
    pub async fn hang(&self) -> Result<()> {
        must(Command::new("fsfreeze").arg("-f").arg(&self.at))?;
        let trial = self.at.join("trial");
        // The thread goes on once the disk does.
        let written =
            tokio::task::spawn_blocking(move || fs::write(&trial, "x").and_then(|()| fs::remove_file(&trial)));
        match clock::timeout(HANGS, written).await {
            Ok(_) => bail!("a write to it does not wait"),
            Err(_) => Ok(()),
        }
    }

    /// Gives the space back that [`Self::fill`] took, and lets a disk that hangs go on.
    pub fn free(&self) {
        thaw(&self.at);
        // There is none if it was not filled.
        let _ = fs::remove_file(self.at.join(FILLER));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        thaw(&self.at);
        // It may be one that could not be mounted.
        let _ = must(Command::new("umount").arg("-l").arg(&self.at));
    }
}

/// Lets a disk go on that [`Disk::hang`] stopped; nobody can end a process that waits for it.
pub fn thaw(at: &Path) {
    // Mostly it does not hang.
    let _ = must(Command::new("fsfreeze").arg("-u").arg(at));
}

/// Whether members can have such disks here; if not, why.
///
/// # Errors
/// As it says.
pub fn check(dir: &Path) -> Result<()> {
    if !nix::unistd::geteuid().is_root() {
        bail!("only root can mount disks whose power is cut");
    }
    let disk = Disk::make(dir.join("trial.img"), dir.join("trial"))?;
    let tried = Disk::cut(&[&disk]).and_then(|()| disk.power_up());
    drop(disk);
    let _ = (fs::remove_file(dir.join("trial.img")), fs::remove_dir(dir.join("trial")));
    tried
}

fn must(command: &mut Command) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| format!("run {program}"))?;
    if !output.status.success() {
        bail!("{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}
