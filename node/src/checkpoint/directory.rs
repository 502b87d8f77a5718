//! A directory of small files that are replaced atomically and verified on read.
//!
//! A file is one header line (`pintle-checkpoint 1 <kind> <sha256 of the rest>`) followed by JSON.
//!
//! Invariants: a reader sees the old or the new content; a file that is truncated, corrupt, or of another version or
//! kind is dropped with a warning; only the owner can read or replace the files.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use pintle_base::durable;
use pintle_base::error::Chain;
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};

use crate::limits;

const MAGIC: &str = "pintle-checkpoint";
/// Incremented on each incompatible change of the file format.
const VERSION: u32 = 1;

/// Why a checkpoint file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BadFile {
    #[error("read it")]
    Read(#[source] io::Error),
    #[error("it is larger than {0} bytes")]
    TooLarge(usize),
    #[error("it does not begin as a checkpoint of this kind")]
    Header,
    #[error("it has format {0}, this agent reads {VERSION}")]
    Version(u32),
    #[error("it is corrupt: checksum mismatch")]
    Digest,
    #[error("its content cannot be decoded")]
    Content(#[source] serde_json::Error),
}

/// A checkpoint directory. Cheap to clone; clones share it.
#[derive(Clone, Debug)]
pub struct CheckpointDir {
    dir: PathBuf,
    /// Digests of the files' contents, so that unchanged content is not written again.
    written: Arc<Mutex<BTreeMap<&'static str, String>>>,
}

impl CheckpointDir {
    /// Opens the directory, and creates it if it is missing.
    ///
    /// # Errors
    /// If it is not a directory, belongs to another user, or cannot be created.
    pub fn open(dir: &Path) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let found = fs::symlink_metadata(dir)?;
        if !found.is_dir() || found.uid() != nix::unistd::Uid::effective().as_raw() {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "not a directory of this user"));
        }
        if found.mode() & 0o077 != 0 {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;
        }
        Ok(Self { dir: dir.to_path_buf(), written: Arc::default() })
    }

    fn path(&self, kind: &str) -> PathBuf {
        self.dir.join(format!("{kind}.ckpt"))
    }

    /// Reads the file of this kind. An invalid file is removed with a warning.
    pub fn read<T: DeserializeOwned>(&self, kind: &'static str) -> Option<T> {
        let path = self.path(kind);
        let bytes = match read_bounded(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            other => other.map_err(BadFile::Read),
        };
        match bytes.and_then(|bytes| parse(&bytes, kind)) {
            Ok(value) => Some(value),
            Err(error) => {
                tracing::warn!(file = %path.display(), error = %Chain(&error), "checkpoint dropped");
                if let Err(error) = self.remove(kind) {
                    tracing::warn!(file = %path.display(), %error, "bad checkpoint not removed");
                }
                None
            }
        }
    }

    /// Writes `value` to the file of this kind. Returns the bytes written; 0 if the content is unchanged.
    ///
    /// # Errors
    /// Any I/O error, or if the file would be too large. The old content stays then.
    pub fn write<T: Serialize>(&self, kind: &'static str, value: &T) -> io::Result<u64> {
        let body = serde_json::to_vec(value)?;
        if body.len() > limits::CHECKPOINT_FILE {
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("{} bytes are too many", body.len())));
        }
        let digest = hex::encode(Sha256::digest(&body));
        if self.written.lock().get(kind) == Some(&digest) {
            return Ok(0);
        }
        let header = format!("{MAGIC} {VERSION} {kind} {digest}\n");
        durable::replace_private(&self.path(kind), &[header.as_bytes(), &body].concat())?;
        self.written.lock().insert(kind, digest);
        Ok(body.len() as u64)
    }

    /// Removes the file of this kind, if there is one.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn remove(&self, kind: &'static str) -> io::Result<()> {
        self.written.lock().remove(kind);
        match fs::remove_file(self.path(kind)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let file = OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    let mut bytes = Vec::new();
    // Read past the limit, with slack for the header, so that an oversized file is detected.
    file.take(limits::CHECKPOINT_FILE as u64 + 4096).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Verifies and decodes a file's bytes.
///
/// # Errors
/// [`BadFile`] for anything that [`CheckpointDir::write`] did not write for this kind.
pub fn parse<T: DeserializeOwned>(bytes: &[u8], kind: &str) -> Result<T, BadFile> {
    let end = bytes.iter().take(256).position(|byte| *byte == b'\n').ok_or(BadFile::Header)?;
    let (header, body) = (&bytes[..end], &bytes[end + 1..]);
    let header = std::str::from_utf8(header).map_err(|_| BadFile::Header)?;
    let [MAGIC, version, found, digest] = header.split(' ').collect::<Vec<_>>()[..] else {
        return Err(BadFile::Header);
    };
    let version: u32 = version.parse().map_err(|_| BadFile::Header)?;
    if version != VERSION {
        return Err(BadFile::Version(version));
    }
    if found != kind {
        return Err(BadFile::Header);
    }
    if body.len() > limits::CHECKPOINT_FILE {
        return Err(BadFile::TooLarge(limits::CHECKPOINT_FILE));
    }
    if hex::encode(Sha256::digest(body)) != digest {
        return Err(BadFile::Digest);
    }
    // Decode from text: byte decoders would duplicate the code generated for API responses.
    let text = std::str::from_utf8(body).map_err(serde::de::Error::custom);
    text.and_then(serde_json::from_str).map_err(BadFile::Content)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: &str = "words";

    fn directory() -> (tempfile::TempDir, CheckpointDir) {
        let dir = tempfile::tempdir().expect("directory");
        let directory = CheckpointDir::open(&dir.path().join("deep/checkpoint")).expect("opened");
        (dir, directory)
    }

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn what_is_written_is_read_and_closed_to_others() {
        let (_dir, directory) = directory();
        assert_eq!(directory.read::<Vec<String>>(KIND), None);
        assert!(directory.write(KIND, &words("a b")).expect("written") > 0);
        assert_eq!(directory.write(KIND, &words("a b")).expect("nothing to do"), 0);
        directory.write(KIND, &words("c")).expect("written");
        assert_eq!(CheckpointDir::open(&directory.dir).expect("again").read(KIND), Some(words("c")));
        let mode = |path: &Path| fs::metadata(path).expect("there").permissions().mode() & 0o777;
        assert_eq!((mode(&directory.dir), mode(&directory.path(KIND))), (0o700, 0o600));
        assert_eq!(fs::read_dir(&directory.dir).expect("list").count(), 1, "no partial file remains");
        directory.remove(KIND).expect("removed");
        assert_eq!(directory.read::<Vec<String>>(KIND), None);
        assert!(directory.write(KIND, &words("c")).expect("written") > 0, "it is gone, so it is written");
    }

    #[test]
    fn a_file_cut_or_changed_anywhere_is_dropped() {
        let (_dir, directory) = directory();
        directory.write(KIND, &words("some text")).expect("written");
        let whole = fs::read(directory.path(KIND)).expect("read");
        assert!(parse::<Vec<String>>(&whole, KIND).is_ok());
        for length in 0..whole.len() {
            assert!(parse::<Vec<String>>(&whole[..length], KIND).is_err(), "cut at {length}");
        }
        for index in 0..whole.len() {
            let mut changed = whole.clone();
            changed[index] ^= 0x11;
            assert!(parse::<Vec<String>>(&changed, KIND).is_err(), "changed at {index}");
        }
        fs::write(directory.path(KIND), &whole[..whole.len() - 1]).expect("cut");
        assert_eq!(directory.read::<Vec<String>>(KIND), None);
        assert!(!directory.path(KIND).exists(), "a bad file is removed");
    }

    #[test]
    fn other_kinds_versions_and_contents_are_refused() {
        let (_dir, directory) = directory();
        directory.write(KIND, &words("x")).expect("written");
        let text = fs::read_to_string(directory.path(KIND)).expect("read");
        assert!(matches!(parse::<Vec<String>>(text.as_bytes(), "other"), Err(BadFile::Header)));
        let newer = text.replacen(" 1 ", " 2 ", 1);
        assert!(matches!(parse::<Vec<String>>(newer.as_bytes(), KIND), Err(BadFile::Version(2))));
        assert!(matches!(parse::<u64>(text.as_bytes(), KIND), Err(BadFile::Content(_))));
        for text in ["", "\n", "pintle-checkpoint\n", "a b c d\n", "pintle-checkpoint x words 00\n"] {
            assert!(matches!(parse::<Vec<String>>(text.as_bytes(), KIND), Err(BadFile::Header)), "{text:?}");
        }
    }

    #[test]
    fn links_and_open_directories_are_not_trusted() {
        let (dir, directory) = directory();
        let elsewhere = dir.path().join("elsewhere");
        fs::write(&elsewhere, "kept").expect("write");
        std::os::unix::fs::symlink(&elsewhere, directory.path(KIND)).expect("link");
        assert_eq!(directory.read::<Vec<String>>(KIND), None);
        std::os::unix::fs::symlink(&elsewhere, directory.path(KIND).with_added_extension("new")).expect("link");
        assert!(directory.write(KIND, &words("a")).is_err());
        assert_eq!(fs::read_to_string(&elsewhere).expect("read"), "kept");
        let open = dir.path().join("open");
        fs::create_dir(&open).expect("mkdir");
        fs::set_permissions(&open, fs::Permissions::from_mode(0o777)).expect("mode");
        CheckpointDir::open(&open).expect("ours");
        assert_eq!(fs::metadata(&open).expect("there").permissions().mode() & 0o777, 0o700);
        std::os::unix::fs::symlink(&open, dir.path().join("link")).expect("link");
        assert!(CheckpointDir::open(&dir.path().join("link")).is_err());
        assert!(CheckpointDir::open(&elsewhere).is_err(), "a file is no directory");
    }
}
