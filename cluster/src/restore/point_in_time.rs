//! Rolls a backup's snapshot forward with the changes that were recorded after it.

use std::path::Path;

use anyhow::{Context, Result};
use jiff::Timestamp;
use pintle_backup::{Secret, Target};
use pintle_common::exit::{self, Exit};
use pintle_common::progress::Progress;

use super::{history, replica};
use crate::backup::file::Manifest;
use crate::backup::listing;
use crate::blocking::blocking;
use crate::data_dir::Scratch;

/// A backup that has been unpacked.
#[derive(Clone, Copy)]
pub struct Backup<'a> {
    pub target: &'a Target,
    pub secret: &'a Secret,
    pub manifest: &'a Manifest,
}

impl Backup<'_> {
    /// For a backup that is restored as it is: says what that leaves out.
    pub async fn warn_of_later_changes(self, snapshot: &Path, progress: &Progress) {
        // A cluster gets its id with its first writes, so others need no scan.
        if self.manifest.cluster == 0 {
            let file = snapshot.to_owned();
            let revision = blocking(move || Ok(pintle_store::snapshot::scan(&file, &mut |_, _| ())?)).await;
            if revision.is_ok_and(|revision| revision <= 1) {
                progress.note("warning: this backup has no keys; choose a later one from `pintle backup list`");
            }
        }

        let omitted = match listing::segments(self.target, self.manifest.cluster).await {
            Ok(segments) => match segments.iter().map(|(name, _)| name.time).max() {
                Some(newest) if newest > self.manifest.taken => format!("the changes recorded up to {newest:.0}"),
                _ => return,
            },
            // The right to read one file is enough for this restore.
            Err(error) => format!("any recorded changes ({error:#})"),
        };
        progress.note(&format!("warning: this leaves out {omitted}; to include them, repeat it with `--to latest`"));
    }

    /// Replaces `snapshot` with the state at `time`.
    pub async fn roll_forward(
        self,
        snapshot: &Path,
        time: Timestamp,
        scratch: &Scratch,
        progress: &Progress,
    ) -> Result<()> {
        let Self { target, secret, manifest } = self;
        if time < manifest.taken {
            let text = format!("this backup is from {:.0}, after the time of --to; name its directory", manifest.taken);
            return Err(exit::with(Exit::Usage, text));
        }
        let step = progress.begin("changes");
        let replay = async {
            let file = snapshot.to_owned();
            let scan =
                move || pintle_store::snapshot::scan(&file, &mut |_, _| ()).context("read the snapshot in the backup");
            let revision = blocking(scan).await?;
            let delta = history::changes(target, secret, (manifest.cluster, revision), time, &|_| true).await?;
            let (reached, keys) = (delta.last_change.unwrap_or(manifest.taken), delta.values.len());
            if delta.has_gap && time != Timestamp::MAX {
                let text =
                    format!("{target} lacks changes after {reached}; restore to that time, or from another target");
                return Err(exit::with(Exit::NotFound, text));
            } else if delta.has_gap {
                progress.note(&format!("warning: {target} lacks changes after {reached:.0}; later ones are lost"));
            }
            if keys > 0 {
                replica::patch(snapshot, delta.values, &scratch.join("replica"), snapshot).await?;
            }
            Ok(format!("{keys} keys changed, the last at {reached:.0}"))
        };
        let summary = progress.during(&step, replay).await?;
        progress.done(step, &summary);
        Ok(())
    }
}
