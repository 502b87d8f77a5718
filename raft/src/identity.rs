//! The identity file, which records the cluster, group and member that own the data directory, and whether the member
//! has been admitted. A directory of another cluster or member is refused before anything in it is read.
//!
//! A member starts as *joining*. It must not vote until it has founded the cluster with the others or caught up with a
//! leader, because a member whose disk was wiped has lost its votes and the entries that it acknowledged (I14).

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use pintle_base::durable;
use serde::{Deserialize, Serialize};

use crate::codec;
use crate::integrity::is_unreadable;

pub(crate) const FILE: &str = "identity";
/// The format byte of a directory that releases up to `db24b0b` must not open. They check nothing else before they
/// serve.
const UPGRADED: u8 = 2;

/// Content of the identity file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub cluster_id: u64,
    pub group_id: u64,
    pub node_id: u64,
    /// Not yet admitted: must not vote.
    pub joining: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error("data directory {dir} belongs to cluster {found:x}, this is cluster {want:x}", dir = .dir.display())]
    OtherCluster { dir: PathBuf, found: u64, want: u64 },
    #[error("data directory {dir} belongs to member {found} of group {group}, this is member {want}", dir = .dir.display())]
    OtherMember { dir: PathBuf, found: u64, group: u64, want: u64 },
    #[error("data directory {dir} has a raft log but no identity file", dir = .dir.display())]
    Missing { dir: PathBuf },
    #[error(
        "data directory {dir} belongs to an admitted member, but its raft log or its low-water mark is gone: \
         restore the whole directory as it was when the member stopped, or remove the whole directory, so that the member \
         joins again and receives everything from the others",
        dir = .dir.display()
    )]
    LogMissing { dir: PathBuf },
    #[error("identity file in {dir} is damaged", dir = .dir.display())]
    Damaged {
        dir: PathBuf,
        #[source]
        source: codec::RecordError,
    },
    #[error("identity file in {dir} is unreadable", dir = .dir.display())]
    Unreadable {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("access the identity file in {dir}", dir = .dir.display())]
    Io {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
}

/// Reads the identity in `dir`, if there is one.
pub(crate) fn read(dir: &Path) -> Result<Option<Identity>, IdentityError> {
    let mut record = match fs::read(dir.join(FILE)) {
        Ok(record) => record,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) if is_unreadable(&source) => return Err(IdentityError::Unreadable { dir: dir.to_owned(), source }),
        Err(source) => return Err(IdentityError::Io { dir: dir.to_owned(), source }),
    };
    if let Some(format @ &mut UPGRADED) = record.first_mut() {
        *format = codec::FORMAT;
    }
    let decoded = codec::decode(FILE.as_bytes(), &record);
    decoded.map(Some).map_err(|source| IdentityError::Damaged { dir: dir.to_owned(), source })
}

/// Reads the identity in `dir`, or writes `fresh` if the directory is empty of Raft's data.
pub(crate) fn claim(dir: &Path, fresh: Identity) -> Result<Identity, IdentityError> {
    let io = |source| IdentityError::Io { dir: dir.to_owned(), source };
    let (log, mark) = (dir.join(crate::log::DIR).exists(), dir.join(crate::mark::FILE).exists());
    let Some(found) = read(dir)? else {
        if log || mark {
            return Err(IdentityError::Missing { dir: dir.to_owned() });
        }
        write(dir, fresh).map_err(io)?;
        return Ok(fresh);
    };
    if found.cluster_id != fresh.cluster_id {
        return Err(IdentityError::OtherCluster {
            dir: dir.to_owned(),
            found: found.cluster_id,
            want: fresh.cluster_id,
        });
    }
    if (found.node_id, found.group_id) != (fresh.node_id, fresh.group_id) {
        return Err(IdentityError::OtherMember {
            dir: dir.to_owned(),
            found: found.node_id,
            group: found.group_id,
            want: fresh.node_id,
        });
    }
    // The log and the mark are both durable before a member is admitted. A joining member has cast no vote that it must
    // remember, so it can start over.
    let whole = log && mark;
    if !found.joining && !whole {
        return Err(IdentityError::LogMissing { dir: dir.to_owned() });
    }
    Ok(found)
}

/// Replaces the identity, durably.
pub(crate) fn write(dir: &Path, identity: Identity) -> io::Result<()> {
    let record = codec::encode(FILE.as_bytes(), &identity).map_err(io::Error::other)?;
    durable::replace(&dir.join(FILE), &record)
}

/// Marks the identity of an admitted member as upgraded. The file is not written again after admission.
pub(crate) fn mark_upgraded(dir: &Path) -> io::Result<()> {
    let mut record = fs::read(dir.join(FILE))?;
    match record.first_mut() {
        Some(format @ &mut codec::FORMAT) => *format = UPGRADED,
        _ => return Ok(()),
    }
    durable::replace(&dir.join(FILE), &record)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Identity = Identity { cluster_id: 10, group_id: 1, node_id: 1, joining: true };

    #[test]
    fn directory_is_claimed_once_and_recognised_on_restart() {
        let dir = tempfile::tempdir().expect("temporary directory");
        assert_eq!(claim(dir.path(), ONE).expect("claim"), ONE);
        assert_eq!(claim(dir.path(), ONE).expect("a crash before the log was made"), ONE);
        fs::create_dir(dir.path().join(crate::log::DIR)).expect("create");
        fs::write(dir.path().join(crate::mark::FILE), b"").expect("create");
        let admitted = Identity { joining: false, ..ONE };
        write(dir.path(), admitted).expect("write");
        assert_eq!(claim(dir.path(), ONE).expect("claim"), admitted);
    }

    #[test]
    fn upgraded_directory_is_readable_but_rejected_by_format_1() {
        let dir = tempfile::tempdir().expect("temporary directory");
        write(dir.path(), ONE).expect("write");
        for _ in 0..2 {
            mark_upgraded(dir.path()).expect("marked");
            assert_eq!(read(dir.path()).expect("read"), Some(ONE));
        }
        let record = fs::read(dir.path().join(FILE)).expect("read");
        assert_eq!(codec::decode::<Identity>(FILE.as_bytes(), &record), Err(codec::RecordError::Format(2)));
    }

    #[test]
    fn admitted_member_without_log_or_mark_does_not_bootstrap_again() {
        for left in [None, Some(crate::log::DIR), Some(crate::mark::FILE)] {
            let dir = tempfile::tempdir().expect("temporary directory");
            write(dir.path(), Identity { joining: false, ..ONE }).expect("write");
            if let Some(name) = left {
                fs::create_dir(dir.path().join(name)).expect("create");
            }
            let error = claim(dir.path(), ONE).expect_err("what it promised is gone");
            assert!(error.to_string().contains("remove the whole directory"), "{error}");
        }
    }

    #[test]
    fn foreign_directories_are_rejected() {
        let dir = tempfile::tempdir().expect("temporary directory");
        claim(dir.path(), ONE).expect("claim");
        let error = claim(dir.path(), Identity { cluster_id: 11, ..ONE }).expect_err("other cluster");
        assert!(error.to_string().contains("belongs to cluster a, this is cluster b"), "{error}");
        let error = claim(dir.path(), Identity { node_id: 2, ..ONE }).expect_err("other member");
        assert!(error.to_string().contains("belongs to member 1 of group 1, this is member 2"), "{error}");
    }

    #[test]
    fn log_without_identity_is_rejected() {
        let dir = tempfile::tempdir().expect("temporary directory");
        fs::create_dir(dir.path().join(crate::log::DIR)).expect("create");
        assert!(matches!(claim(dir.path(), ONE), Err(IdentityError::Missing { .. })));
    }

    #[test]
    fn corrupt_identity_is_rejected() {
        let dir = tempfile::tempdir().expect("temporary directory");
        claim(dir.path(), ONE).expect("claim");
        let path = dir.path().join(FILE);
        let mut record = fs::read(&path).expect("read");
        record[7] ^= 1;
        fs::write(&path, record).expect("write");
        assert!(matches!(claim(dir.path(), ONE), Err(IdentityError::Damaged { .. })));
    }
}
