//! Where backups go, how often they are taken, and how long they stay.

use std::path::PathBuf;
use std::time::Duration;

use pintle_backup::{Bucket, Target};

use super::plan::Retention;

/// The validated `backup` settings, with defaults applied.
#[derive(Clone)]
pub struct Settings {
    /// The version of pintle, for the manifest.
    pub version: &'static str,
    pub directory: PathBuf,
    pub bucket: Option<Bucket>,
    /// Zero: a backup is taken only on request.
    pub interval: Duration,
    /// The number of backups to retain, per kind, server and target.
    pub keep: usize,
    /// How far back a point-in-time restore reaches. Zero: no changes are recorded.
    pub history: Duration,
    pub history_bytes: u64,
}

impl Settings {
    pub fn is_scheduled(&self) -> bool {
        !self.interval.is_zero()
    }

    pub(crate) fn retention(&self) -> Retention {
        Retention { interval: self.interval, keep: self.keep, history: self.history, history_bytes: self.history_bytes }
    }

    pub fn local(&self) -> Target {
        Target::Directory(self.directory.clone())
    }

    pub fn remote(&self) -> Option<Target> {
        self.bucket.clone().map(|bucket| Target::S3(Box::new(bucket)))
    }

    /// Returns all targets, the local directory first.
    pub fn targets(&self) -> Vec<Target> {
        [self.local()].into_iter().chain(self.remote()).collect()
    }
}
