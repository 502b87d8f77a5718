//! The history file. It lies beside the log and not in it, so that the log keeps its format.

use std::path::Path;
use std::{fs, io};

use pintle_base::durable;
use serde::{Deserialize, Serialize};

use super::Tag;
use crate::codec;
use crate::integrity::is_unreadable;
use crate::options::StartError;

const FILE: &str = "history";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stored {
    Active(Tag),
    /// Founded by mistake in place of a member of a cluster that still runs.
    Disowned(Tag),
}

pub(crate) fn read(dir: &Path) -> Result<Option<Stored>, StartError> {
    let path = dir.join(FILE);
    let record = match fs::read(&path) {
        Ok(record) => record,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) if is_unreadable(&error) => {
            return Err(StartError::Damaged(format!("history file {} is unreadable: {error}", path.display())));
        }
        Err(source) => return Err(StartError::Io { what: path.display().to_string(), source }),
    };
    let damaged = |error| StartError::Damaged(format!("history file {} is damaged: {error}", path.display()));
    codec::decode(FILE.as_bytes(), &record).map(Some).map_err(damaged)
}

pub(crate) fn write(dir: &Path, stored: Stored) -> io::Result<()> {
    let record = codec::encode(FILE.as_bytes(), &stored).map_err(io::Error::other)?;
    durable::replace(&dir.join(FILE), &record)
}

/// The tag that a member starts with. An empty member gets a random one.
pub(crate) fn open(dir: &Path, has_log: bool) -> Result<Tag, StartError> {
    match read(dir)? {
        Some(Stored::Active(tag)) => Ok(tag),
        Some(Stored::Disowned(_)) => Err(StartError::Identity(disowned(dir))),
        None if has_log => Ok(Tag::LEGACY),
        None => {
            let tag = Tag::random(0);
            let failed = |source| StartError::Io { what: "the history file".to_owned(), source };
            write(dir, Stored::Active(tag)).map(|()| tag).map_err(failed)
        }
    }
}

/// Why a [`Stored::Disowned`] directory is not served.
pub(crate) fn disowned(dir: &Path) -> String {
    format!(
        "this member started empty and founded a new cluster in {}, but its old cluster still runs; move its data \
         directory away, and start it with the full member list (a store: --initial-cluster, and \
         --initial-cluster-state=existing)",
        dir.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_member_keeps_random_id_and_legacy_directory_is_untouched() {
        let [new, other, old] = [(); 3].map(|()| tempfile::tempdir().expect("temporary directory"));
        let tag = open(new.path(), false).expect("written");
        assert_eq!(open(new.path(), true).expect("read"), tag);
        assert_ne!(open(other.path(), false).expect("written").id, tag.id);
        assert_eq!(open(old.path(), true).expect("no file"), Tag::LEGACY);
        assert!(!old.path().join(FILE).exists());
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let dir = tempfile::tempdir().expect("temporary directory");
        open(dir.path(), false).expect("written");
        let whole = fs::read(dir.path().join(FILE)).expect("read");
        for bit in 0..whole.len() * 8 {
            let mut broken = whole.clone();
            broken[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.path().join(FILE), broken).expect("write");
            assert!(open(dir.path(), true).is_err_and(|error| error.is_damage()), "bit {bit}");
        }
    }
}
