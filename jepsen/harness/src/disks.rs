//! Disk fault injection: each member gets a loop-mounted file system that can lose power, fill up, hang or fail.
//!
//! A killed process loses nothing that it wrote, because the kernel still writes it back. A power cut loses what was
//! not synced. Needs root, loop devices, `mkfs.ext4` and perl (for one ioctl).
//!
//! Always holds: a power cut that lost nothing is an error, because it did not happen. A disk is unmounted when it is
//! dropped.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pintle_base::clock;

/// Perl script for FS_IOC_SHUTDOWN, with the flag and the mount points as arguments. Afterwards nothing reaches the
/// disk, and all I/O fails.
const SHUTDOWN: &str = r#"use Fcntl; my $flag = shift; for my $at (@ARGV) { sysopen(my $dir, $at, O_RDONLY) or die "$at: $!\n";
my $now = pack("L", $flag); defined(ioctl($dir, 0x8004587d, $now)) or die "shut down $at: $!\n"; }"#;
/// Flags of the ioctl: flush everything first, or nothing.
const FLUSHED: &str = "0";
const AT_ONCE: &str = "2";

/// The image is sparse. A server takes no backup with less than 256 MiB free.
const BYTES: u64 = 1 << 30;
/// Time for the child processes of a killed member to exit.
const RELEASED: Duration = Duration::from_secs(10);
/// Written before a cut and not synced.
const UNSYNCED: usize = 8192;
const FILLER: &str = "filler";
/// A write that takes this long counts as hung.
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
        // A long journal commit interval, and no implicit flush of rewritten files: only synced data is written.
        must(Command::new("mount").args(["-o", "loop,commit=300,noauto_da_alloc"]).arg(&self.image).arg(&self.at))
    }

    fn unsynced(&self) -> PathBuf {
        self.at.join("unsynced")
    }

    /// Cuts the power of several disks at once. All I/O on them fails from then on.
    ///
    /// # Errors
    /// If the power cannot be cut.
    pub fn cut(disks: &[&Self]) -> Result<()> {
        for disk in disks {
            fs::write(disk.unsynced(), [b'x'; UNSYNCED]).context("write without syncing")?;
        }
        must(Command::new("perl").args(["-e", SHUTDOWN, AT_ONCE]).args(disks.iter().map(|disk| &disk.at)))
    }

    /// From now on every access fails, until [`Self::power_up`]. Nothing that was written is lost. Returns the error of
    /// a write.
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

    /// Remounts a disk after a power cut. It must not be in use.
    ///
    /// # Errors
    /// If it cannot be mounted, or the cut lost nothing.
    pub fn power_up(&self) -> Result<()> {
        let began = std::time::Instant::now();
        while let Err(error) = must(Command::new("umount").arg(&self.at)) {
            if began.elapsed() > RELEASED {
                return Err(error);
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        // Every mount namespace created meanwhile, such as that of a node or a container, has a copy of the mount. That
        // keeps the shut-down file system and its cache alive, and `mount` would reuse it. Removing the directory
        // detaches the copies.
        fs::remove_dir(&self.at)
            .and_then(|()| fs::create_dir(&self.at))
            .with_context(|| format!("recreate {}", self.at.display()))?;
        self.mount()?;
        let left = fs::metadata(self.unsynced()).map_or(0, |file| file.len());
        if left > 0 {
            bail!("{left} bytes that were not synced are still there, so the power was not cut");
        }
        Ok(())
    }

    /// Fills the disk, and returns how many bytes were free.
    ///
    /// # Errors
    /// If space is left.
    pub fn fill(&self) -> Result<u64> {
        let free = || -> Result<u64> {
            let found = nix::sys::statvfs::statvfs(&self.at).context("look at the disk")?;
            Ok(found.blocks_available() * found.fragment_size())
        };
        let taken = free()?;
        // The file's metadata needs the last blocks, so shrink the file until it fits.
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

    /// Freezes the file system, so that all writes block.
    ///
    /// # Errors
    /// If a write does not block.
    pub async fn hang(&self) -> Result<()> {
        must(Command::new("fsfreeze").arg("-f").arg(&self.at))?;
        let trial = self.at.join("trial");
        // The thread continues once the disk is thawed.
        let written =
            tokio::task::spawn_blocking(move || fs::write(&trial, "x").and_then(|()| fs::remove_file(&trial)));
        match clock::timeout(HANGS, written).await {
            Ok(_) => bail!("a write to it does not wait"),
            Err(_) => Ok(()),
        }
    }

    /// Frees the space that [`Self::fill`] took, and thaws a frozen disk.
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

/// Thaws a disk that [`Disk::hang`] froze. A process that waits for it cannot be killed.
pub fn thaw(at: &Path) {
    // Mostly it does not hang.
    let _ = must(Command::new("fsfreeze").arg("-u").arg(at));
}

/// Checks that this machine supports such disks.
///
/// # Errors
/// The reason why it does not.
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
