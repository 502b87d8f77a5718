//! Discards deleted local volumes when they expire, or earlier if their disk fills.
//!
//! Invariant: they go well before any threshold of eviction is crossed, and at that of image garbage collection. Until
//! they are deleted, those two wait ([`Discarder::is_freeing_space`]).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use pintle_base::clock;
use pintle_client::Key;
use pintle_client::object::reference;

use crate::pods::Context;
use crate::pressure_signals::{self, Observations, Settings, Signal};
use crate::volumes::deleted::{self, DeletedVolume};
use crate::volumes::local;
use crate::{blocking, limits};

pub(super) struct Discarder {
    data_dir: PathBuf,
    settings: Settings,
    /// A volume has left the list, but still has files.
    is_deleting: AtomicBool,
    /// The last attempt has failed, so nobody should wait for the next.
    is_failing: AtomicBool,
}

/// A volume that was discarded.
#[derive(Debug, PartialEq, Eq)]
enum Discarded {
    Expired(String),
    ForSpace(String),
}

impl Discarder {
    pub(super) fn new(data_dir: PathBuf, settings: Settings) -> Arc<Self> {
        Arc::new(Self { data_dir, settings, is_deleting: AtomicBool::new(false), is_failing: AtomicBool::new(false) })
    }

    /// Runs until dropped.
    pub(super) async fn run(self: Arc<Self>, context: &Context) {
        loop {
            let this = Arc::clone(&self);
            let result = blocking::run(move || this.discard_one(clock::unix_seconds())).await;
            let was_failing = self.is_failing.swap(result.is_err(), Ordering::SeqCst);

            match result {
                Ok(Some(Discarded::Expired(volume))) => tracing::info!(volume, "a deleted volume has expired"),
                Ok(Some(Discarded::ForSpace(volume))) => report_early_discard(context, &volume),
                Ok(None) => clock::sleep(limits::DELETED_VOLUMES_INTERVAL).await,
                Err(error) => {
                    if !was_failing {
                        tracing::warn!(%error, "a deleted volume could not be discarded");
                    }
                    clock::sleep(limits::DELETED_VOLUMES_INTERVAL).await;
                }
            }
        }
    }

    /// Whether the disk is short, and deleted volumes are about to give it more room. Blocks.
    pub(super) fn is_freeing_space(&self) -> bool {
        if self.is_failing.load(Ordering::SeqCst) {
            return false;
        }
        // In this order, because a volume leaves the list only after the flag is set.
        let has_volumes = deleted::list(&self.data_dir).is_ok_and(|volumes| !volumes.is_empty());
        (has_volumes || self.is_deleting.load(Ordering::SeqCst)) && self.is_short()
    }

    /// Discards the volume that expires first, if that is due or the disk is short. Blocks.
    fn discard_one(&self, now: i64) -> io::Result<Option<Discarded>> {
        let Some(volume) = deleted::list(&self.data_dir)?.into_iter().next() else { return Ok(None) };
        let has_expired = volume.expires <= now;
        if !has_expired && !self.is_short() {
            return Ok(None);
        }

        self.is_deleting.store(true, Ordering::SeqCst);
        let result = volume.discard(&self.data_dir);
        self.is_deleting.store(false, Ordering::SeqCst);

        let DeletedVolume { name, .. } = volume;
        let discarded = if has_expired { Discarded::Expired(name) } else { Discarded::ForSpace(name) };
        Ok(result?.then_some(discarded))
    }

    fn is_short(&self) -> bool {
        is_short(&pressure_signals::read(&local::base_dir(&self.data_dir), None), &self.settings)
    }
}

fn report_early_discard(context: &Context, volume: &str) {
    tracing::warn!(volume, "the disk is filling: discarded a deleted volume before it expired");
    if let Some(node) = context.nodes.get(&Key::cluster(context.node_name.clone())) {
        let text = format!("The disk is filling, so the deleted volume {volume} was discarded. It cannot be restored.");
        context.recorder.warning(reference(&*node), "DeletedVolumeDiscarded", text);
    }
}

/// Whether the volumes' file system has too little room to keep deleted ones.
///
/// The thresholds for pods and images apply even if those are on another device, because ZFS datasets and Btrfs
/// subvolumes have devices of their own but share their free space.
fn is_short(observations: &Observations, settings: &Settings) -> bool {
    let highest_threshold = |signals: [Signal; 2], whole: u64| {
        let of = |signal| settings.thresholds.least(signal, whole).max(settings.soft.thresholds.least(signal, whole));
        of(signals[0]).max(of(signals[1]))
    };
    let is_below = |left: u64, margin: u64, threshold: u64| left < margin.max(threshold.saturating_add(margin / 2));

    let lacks_bytes = observations.get(&Signal::Disk).is_some_and(|disk| {
        let (least, most) = limits::DELETED_VOLUMES_MARGIN_BYTES;
        let margin = (disk.whole / 10).clamp(least, most).min(disk.whole / 2);
        let for_images = disk.whole / 100 * u64::from(100_u8.saturating_sub(settings.images.0));
        // Without a margin for images: their cache keeps a disk just below that threshold, and their collection waits.
        let for_pods = highest_threshold([Signal::Disk, Signal::ImageDisk], disk.whole);
        is_below(disk.left, margin, for_pods) || disk.left < for_images
    });
    let lacks_inodes = observations.get(&Signal::Inodes).is_some_and(|inodes| {
        is_below(inodes.left, inodes.whole / 10, highest_threshold([Signal::Inodes, Signal::ImageInodes], inodes.whole))
    });
    lacks_bytes || lacks_inodes
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::Path;

    use http::Method;

    use super::*;
    use crate::pressure_signals::{Observation, Soft, Thresholds};

    fn settings(hard: &[(&str, &str)], images_high: u8) -> Settings {
        let hard: BTreeMap<String, String> = hard.iter().map(|&(name, text)| (name.into(), text.into())).collect();
        Settings { thresholds: Thresholds::new(&hard).expect("valid"), images: (images_high, 0), soft: Soft::none() }
    }

    /// The free GiB below which a disk of `whole` GiB is short.
    fn reserve(signal: Signal, whole: u64, settings: &Settings) -> u64 {
        let observed = |left: u64| Observations::from([(signal, Observation { left: left << 30, whole: whole << 30 })]);
        (0..=whole).find(|left| !is_short(&observed(*left), settings)).expect("an empty disk has room")
    }

    #[test]
    fn deleted_volumes_go_before_images_and_pods_and_before_the_disk_is_full() {
        assert_eq!(reserve(Signal::Disk, 100, &settings(&[], 85)), 15);
        assert_eq!(reserve(Signal::Disk, 100, &settings(&[], 100)), 10);
        assert_eq!(reserve(Signal::Disk, 100, &settings(&[("nodefs.available", "30Gi")], 85)), 35);
        assert_eq!(reserve(Signal::Inodes, 100, &settings(&[("imagefs.inodesFree", "20%")], 85)), 25);

        assert_eq!(reserve(Signal::Disk, 4000, &Settings::none()), 20);
        assert_eq!(reserve(Signal::Disk, 4, &Settings::none()), 1);
        assert_eq!(reserve(Signal::Inodes, 100, &Settings::none()), 10);
    }

    fn keep(data_dir: &Path, name: &str, seconds: i64) {
        local::make(data_dir, name).expect("made");
        let (path, query) = (format!("{}/{name}", deleted::PATH), format!("deleted=1&seconds={seconds}"));
        deleted::respond(&Method::PUT, &path, &query, data_dir).expect("kept");
    }

    #[test]
    fn eviction_waits_until_all_deleted_volumes_are_discarded_oldest_first() {
        let data = tempfile::tempdir().expect("directory");
        keep(data.path(), "new", 2000);
        keep(data.path(), "old", 1000);
        let discarder = Discarder::new(data.path().to_owned(), settings(&[("nodefs.available", "100%")], 100));

        assert!(discarder.is_freeing_space());
        assert_eq!(discarder.discard_one(0).expect("discarded"), Some(Discarded::ForSpace("old".into())));
        assert!(discarder.is_freeing_space());
        assert_eq!(discarder.discard_one(i64::MAX).expect("discarded"), Some(Discarded::Expired("new".into())));
        assert!(!discarder.is_freeing_space());
        assert_eq!(discarder.discard_one(0).expect("nothing is left"), None);
    }
}
