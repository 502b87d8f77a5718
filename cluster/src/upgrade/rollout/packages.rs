//! The packages in a data directory, which arrive in chunks. All functions block.
//!
//! Invariant: a file that is named by a digest alone is complete, and had that digest when it got its name.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::{Flock, FlockArg};
use pintle_base::{clock, durable};
use pintle_common::pki;
use pintle_common::progress::megabytes;
use sha2::{Digest, Sha256};

use super::limits;
use super::wire::Build;

const DIRECTORY: &str = "packages";
const PARTIAL: &str = "partial";

#[derive(Clone, Debug)]
pub struct Packages {
    directory: PathBuf,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Held {
    Complete(PathBuf),
    /// The bytes so far.
    Partial(u64),
}

impl Packages {
    pub fn new(data_dir: &Path) -> Self {
        Self { directory: data_dir.join(DIRECTORY) }
    }

    /// Finds the package of `build`, and verifies it if it is complete.
    ///
    /// # Errors
    /// It was damaged on its way, and is now removed. Or the disk has no room for the rest.
    pub fn find(&self, build: &Build) -> Result<Held> {
        let path = self.path(&build.digest)?;
        let _lock = self.lock()?;
        if length(&path)? > 0 {
            if digest(&path)? == build.digest {
                return Ok(Held::Complete(path));
            }
            tracing::warn!(path = %path.display(), "a stored package is damaged, and is fetched again");
            fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
        }

        let partial = path.with_extension(PARTIAL);
        let received = length(&partial)?;
        if received < build.bytes {
            require_space(&self.directory, build.bytes - received)?;
            return Ok(Held::Partial(received));
        }

        if digest(&partial)? != build.digest {
            fs::remove_file(&partial).with_context(|| format!("remove {}", partial.display()))?;
            bail!("the package was damaged on its way; repeat the command");
        }
        let complete = || {
            File::open(&partial)?.sync_all()?;
            fs::rename(&partial, &path)?;
            durable::sync_dir(&self.directory)
        };
        complete().with_context(|| format!("write {}", path.display()))?;
        Ok(Held::Complete(path))
    }

    /// Adds `chunk` if the package so far ends at `offset`. Returns the number of bytes that it has now.
    pub fn append(&self, digest: &str, offset: u64, chunk: &[u8]) -> Result<u64> {
        let path = self.path(digest)?;
        let _lock = self.lock()?;
        let complete = length(&path)?;
        if complete > 0 {
            return Ok(complete);
        }

        let partial = path.with_extension(PARTIAL);
        let received = length(&partial)?;
        if received != offset {
            return Ok(received);
        }
        let total = received + chunk.len() as u64;
        ensure!(total <= limits::PACKAGE_BYTES, "a package has at most {} bytes", limits::PACKAGE_BYTES);
        require_space(&self.directory, chunk.len() as u64)?;

        let file = File::options().create(true).append(true).open(&partial);
        file.and_then(|mut file| file.write_all(chunk)).with_context(|| format!("write {}", partial.display()))?;
        Ok(total)
    }

    /// The chunk at `offset`; `None` unless the package is complete here.
    pub fn read(&self, digest: &str, offset: u64) -> Result<Option<Vec<u8>>> {
        let path = self.path(digest)?;
        let read = || {
            let mut file = File::open(&path)?;
            file.seek(SeekFrom::Start(offset))?;
            let mut chunk = Vec::new();
            file.take(limits::CHUNK_BYTES).read_to_end(&mut chunk)?;
            io::Result::Ok(chunk)
        };
        match read() {
            Ok(chunk) => Ok(Some(chunk)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
        }
    }

    /// Removes the files that are older than `age`.
    pub fn prune(&self, age: Duration) -> Result<()> {
        let prune = || {
            for entry in fs::read_dir(&self.directory)? {
                let entry = entry?;
                // An operator may keep other files in a directory of this name.
                let name = entry.path().file_stem().map(|stem| stem.to_string_lossy().into_owned());
                if name.is_none_or(|name| self.path(&name).is_err()) {
                    continue;
                }
                let elapsed = clock::wall().duration_since(entry.metadata()?.modified()?);
                // A file from before the clock was set back must not stay until the clock has caught up.
                if elapsed.unwrap_or_else(|ahead| ahead.duration()) >= age {
                    fs::remove_file(entry.path())?;
                }
            }
            io::Result::Ok(())
        };
        match prune() {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            pruned => pruned.with_context(|| format!("remove old packages from {}", self.directory.display())),
        }
    }

    fn path(&self, digest: &str) -> Result<PathBuf> {
        ensure!(is_digest(digest), "{digest:?} is not a SHA-256 digest");
        Ok(self.directory.join(digest))
    }

    /// Two commands may upload the same package while the server fetches it, too.
    fn lock(&self) -> Result<Flock<File>> {
        pki::private_directory(&self.directory)?;
        let locking = || format!("lock {}", self.directory.display());
        let directory = File::open(&self.directory).with_context(locking)?;
        Flock::lock(directory, FlockArg::LockExclusive).map_err(|(_, error)| error).with_context(locking)
    }
}

pub fn is_digest(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// The SHA-256 of a file, in hex.
pub fn digest(path: &Path) -> Result<String> {
    let mut hasher = Hasher(Sha256::new());
    let hashed = File::open(path).and_then(|mut file| io::copy(&mut file, &mut hasher));
    hashed.with_context(|| format!("read {}", path.display()))?;
    Ok(hex::encode(hasher.0.finalize()))
}

struct Hasher(Sha256);

impl Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Fails unless the file system of `directory` has room for `bytes`, and a reserve.
pub fn require_space(directory: &Path, bytes: u64) -> Result<()> {
    let shown = directory.display();
    let found = nix::sys::statvfs::statvfs(directory).with_context(|| format!("get the free space of {shown}"))?;
    let free = found.blocks_available().saturating_mul(found.fragment_size());
    let needed = bytes.saturating_add(limits::DISK_RESERVE_BYTES);
    ensure!(free >= needed, "{shown} has {} free, and needs {}; make room", megabytes(free), megabytes(needed));
    Ok(())
}

/// 0 for a missing file.
fn length(path: &Path) -> Result<u64> {
    match fs::metadata(path) {
        Ok(metadata) => Ok(metadata.len()),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error).with_context(|| format!("look for {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build(content: &[u8]) -> Build {
        Build { digest: hex::encode(Sha256::digest(content)), bytes: content.len() as u64, ..Build::default() }
    }

    #[test]
    fn repeated_and_early_chunks_are_ignored() {
        let directory = tempfile::tempdir().expect("tempdir");
        let packages = Packages::new(directory.path());
        let build = build(b"abcd");
        for (offset, chunk, total) in [(2, b"cd", 0), (0, b"ab", 2), (0, b"ab", 2), (2, b"cd", 4)] {
            assert_eq!(packages.read(&build.digest, 0).expect("read"), None, "it is not verified yet");
            assert_eq!(packages.append(&build.digest, offset, chunk).expect("appended"), total);
        }

        assert!(matches!(packages.find(&build), Ok(Held::Complete(_))));
        assert_eq!(packages.read(&build.digest, 1).expect("read"), Some(b"bcd".to_vec()));

        for (age, is_kept) in [(Duration::from_secs(3600), true), (Duration::ZERO, false)] {
            packages.prune(age).expect("pruned");
            assert_eq!(packages.read(&build.digest, 0).expect("read").is_some(), is_kept);
        }
    }

    #[test]
    fn damaged_package_is_removed() {
        let directory = tempfile::tempdir().expect("tempdir");
        let packages = Packages::new(directory.path());
        let build = build(b"abcd");
        packages.append(&build.digest, 0, b"abcX").expect("appended");

        assert!(packages.find(&build).expect_err("damaged").to_string().contains("damaged"));
        assert_eq!(packages.find(&build).expect("found"), Held::Partial(0));
    }

    #[test]
    fn bad_name_and_lack_of_space_are_refused() {
        let directory = tempfile::tempdir().expect("tempdir");
        let packages = Packages::new(directory.path());
        assert!(packages.append("../server.json", 0, b"a").is_err());

        let huge = Build { bytes: u64::MAX, ..build(b"") };
        assert!(packages.find(&huge).expect_err("too large").to_string().contains("make room"));
    }
}
