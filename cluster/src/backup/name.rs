//! The names of the files in backup targets. Pure.

use std::fmt;

use jiff::Timestamp;
use pintle_backup::name::{BackupName, CHANGES_DIR, KEYS_DIR, KeysName, Origin, SegmentName};

/// The directories of a target.
pub(crate) const DIRECTORIES: [&str; 3] = ["", CHANGES_DIR, KEYS_DIR];

/// The order is that of uploads: keys precede the changes that need them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FileName {
    Keys(KeysName),
    Segment(SegmentName),
    Backup(BackupName),
}

impl FileName {
    /// `None` for a file that no server wrote. A name that parses stays within its target.
    pub fn parse(text: &str) -> Option<Self> {
        if text.starts_with(CHANGES_DIR) {
            SegmentName::parse(text).map(Self::Segment)
        } else if text.starts_with(KEYS_DIR) {
            KeysName::parse(text).map(Self::Keys)
        } else {
            BackupName::parse(text).map(Self::Backup)
        }
    }

    pub fn origin(&self) -> &Origin {
        match self {
            Self::Keys(name) => &name.origin,
            Self::Segment(name) => &name.origin,
            Self::Backup(name) => &name.origin,
        }
    }

    pub fn time(&self) -> Timestamp {
        match self {
            Self::Keys(name) => name.time,
            Self::Segment(name) => name.time,
            Self::Backup(name) => name.time,
        }
    }

    pub fn is_backup(&self) -> bool {
        matches!(self, Self::Backup(_))
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keys(name) => name.fmt(f),
            Self::Segment(name) => name.fmt(f),
            Self::Backup(name) => name.fmt(f),
        }
    }
}
