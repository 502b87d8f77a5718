//! PVC volume stats, in the kubelet's formats.
//!
//! Invariants: each PVC is reported once, however many pods use it; a hanging file system is omitted without affecting
//! the others.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::Pod;
use nix::sys::statvfs::statvfs;
use pintle_base::clock;
use pintle_client::Key;
use pintle_rules::claims;
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::text::{escaped, head};
use crate::limits;
use crate::volumes::PodDirs;

/// The byte and inode usage of a volume's file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FsStats {
    capacity: u64,
    available: u64,
    used: u64,
    inodes: u64,
    inodes_free: u64,
}

/// The stats of a PVC volume of one pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PvcStats {
    pub pod_uid: String,
    volume: String,
    claim: Key,
    filled: FsStats,
}

type Row = (&'static str, &'static str, fn(&FsStats) -> u64);

const ROWS: [Row; 6] = [
    ("kubelet_volume_stats_capacity_bytes", "Capacity in bytes of the volume", |filled| filled.capacity),
    ("kubelet_volume_stats_available_bytes", "Number of available bytes in the volume", |filled| filled.available),
    ("kubelet_volume_stats_used_bytes", "Number of used bytes in the volume", |filled| filled.used),
    ("kubelet_volume_stats_inodes", "Maximum number of inodes in the volume", |filled| filled.inodes),
    ("kubelet_volume_stats_inodes_free", "Number of free inodes in the volume", |filled| filled.inodes_free),
    ("kubelet_volume_stats_inodes_used", "Number of used inodes in the volume", |filled| {
        filled.inodes.saturating_sub(filled.inodes_free)
    }),
];

/// Measures file systems, each on its own thread.
#[derive(Default)]
pub struct Gauge {
    /// One lock per path. A hanging call keeps its lock, so a file system blocks at most one thread.
    locks: parking_lot::Mutex<BTreeMap<PathBuf, Weak<Mutex<()>>>>,
}

impl Gauge {
    /// Measures the volumes of all PVCs that `pods` use, and omits those that time out.
    pub async fn measure_all(&self, data_dir: &Path, pods: Vec<Arc<Pod>>) -> Vec<PvcStats> {
        self.measure_with(measure, data_dir, &pods).await
    }

    async fn measure_with(
        &self,
        measure: fn(&Path) -> Option<FsStats>,
        data_dir: &Path,
        pods: &[Arc<Pod>],
    ) -> Vec<PvcStats> {
        self.locks.lock().retain(|_, turn| turn.strong_count() > 0);
        let looks = pods.iter().flat_map(|pod| of_pod(data_dir, pod)).map(|(path, claimed)| async move {
            let measured = async {
                let turn = self.turn(&path).lock_owned().await;
                let work = move || {
                    let _turn = turn;
                    measure(&path)
                };
                tokio::task::spawn_blocking(work).await.ok()?
            };
            Some(PvcStats { filled: clock::timeout(limits::VOLUME_STATS_TIMEOUT, measured).await.ok()??, ..claimed })
        });
        let looks: Vec<_> = looks.collect();
        futures::future::join_all(looks).await.into_iter().flatten().collect()
    }

    fn turn(&self, path: &Path) -> Arc<Mutex<()>> {
        let mut locks = self.locks.lock();
        let known = locks.entry(path.to_owned()).or_default();
        let turn = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&turn);
        turn
    }
}

/// Returns the pod's PVC volumes with their paths, not yet measured.
fn of_pod(data_dir: &Path, pod: &Pod) -> Vec<(PathBuf, PvcStats)> {
    let uid = pod.metadata.uid.clone().unwrap_or_default();
    let Some(dirs) = PodDirs::new(data_dir, &uid) else { return Vec::new() };
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let claimed = volumes.filter_map(|volume| {
        let claim = Key::new(namespace, claims::claim_of(pod, volume)?);
        let claimed = PvcStats { pod_uid: uid.clone(), volume: volume.name.clone(), claim, filled: FsStats::default() };
        Some((dirs.volume(&volume.name), claimed))
    });
    claimed.collect()
}

/// Blocks for as long as the file system does.
fn measure(path: &Path) -> Option<FsStats> {
    // A block device has no files, and what is not mounted yet is not there.
    let found = path.is_dir().then(|| statvfs(path).ok()).flatten()?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.fragment_size());
    Some(FsStats {
        capacity: bytes(found.blocks()),
        available: bytes(found.blocks_available()),
        used: bytes(found.blocks().saturating_sub(found.blocks_free())),
        inodes: found.files(),
        inodes_free: found.files_free(),
    })
}

/// In the text format of Prometheus.
pub fn metrics(found: &[PvcStats]) -> String {
    let by_claim: BTreeMap<&Key, &FsStats> = found.iter().map(|one| (&one.claim, &one.filled)).collect();
    let mut out = String::new();
    for (name, help, value) in ROWS.iter().filter(|_| !by_claim.is_empty()) {
        head(&mut out, name, "gauge", help);
        for (claim, filled) in &by_claim {
            let (namespace, claim) = (escaped(&claim.namespace), escaped(&claim.name));
            let labels = format!("namespace=\"{namespace}\",persistentvolumeclaim=\"{claim}\"");
            let _ = writeln!(out, "{name}{{{labels}}} {}", value(filled));
        }
    }
    out
}

/// An entry of `volume` in a pod of `/stats/summary`.
pub fn summary(one: &PvcStats, time: &str) -> Value {
    let FsStats { capacity, available, used, inodes, inodes_free } = one.filled;
    json!({
        "name": one.volume, "time": time, "pvcRef": { "name": one.claim.name, "namespace": one.claim.namespace },
        "capacityBytes": capacity, "availableBytes": available, "usedBytes": used,
        "inodes": inodes, "inodesFree": inodes_free, "inodesUsed": inodes.saturating_sub(inodes_free),
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn a_claim_is_reported_once_with_its_file_system() {
        let data = tempfile::tempdir().expect("directory");
        let pod = |name: &str| {
            let volumes = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": "c" } },
                { "name": "absent", "persistentVolumeClaim": { "claimName": "d" } }, { "name": "other", "emptyDir": {} }]);
            let pod = json!({ "metadata": { "namespace": "a", "name": name, "uid": name }, "spec": { "containers": [], "volumes": volumes } });
            std::fs::create_dir_all(PodDirs::new(data.path(), name).expect("plain").volume("v")).expect("made");
            Arc::new(serde_json::from_value(pod).expect("pod"))
        };
        let found = Gauge::default().measure_all(data.path(), vec![pod("p"), pod("q")]).await;
        assert_eq!(
            found.iter().map(|one| (one.pod_uid.as_str(), one.volume.as_str())).collect::<Vec<_>>(),
            [("p", "v"), ("q", "v")]
        );
        let text = metrics(&found);
        let line = "kubelet_volume_stats_capacity_bytes{namespace=\"a\",persistentvolumeclaim=\"c\"} ";
        let lines: Vec<&str> = text.lines().filter_map(|found| found.strip_prefix(line)).collect();
        assert!(lines.len() == 1 && lines[0].parse::<u64>().is_ok_and(|bytes| bytes > 0), "{text}");
        assert_eq!(summary(&found[0], "now")["pvcRef"], json!({ "name": "c", "namespace": "a" }));
        assert_eq!(metrics(&[]), "");
    }

    #[tokio::test]
    async fn a_file_system_that_hangs_holds_one_thread_and_hides_no_other() {
        static SERVER: std::sync::RwLock<()> = std::sync::RwLock::new(());
        static CALLS: AtomicUsize = AtomicUsize::new(0);
        fn measure(path: &Path) -> Option<FsStats> {
            if path.ends_with("hangs") {
                CALLS.fetch_add(1, Ordering::Relaxed);
                drop(SERVER.read());
            }
            Some(FsStats::default())
        }
        let volumes =
            ["hangs", "answers"].map(|name| json!({ "name": name, "persistentVolumeClaim": { "claimName": name } }));
        let pod = json!({ "metadata": { "uid": "p" }, "spec": { "containers": [], "volumes": volumes } });
        let (pods, gauge) = ([Arc::new(serde_json::from_value(pod).expect("pod"))], Gauge::default());
        // Not held by this task, which waits meanwhile.
        let (end, ended) = std::sync::mpsc::channel::<()>();
        let (held, is_held) = std::sync::mpsc::channel();
        std::thread::spawn(move || SERVER.write().is_ok_and(|_away| held.send(()).is_ok() && ended.recv().is_ok()));
        is_held.recv().expect("the server is away");
        let looks = (0..3).map(|_| gauge.measure_with(measure, Path::new("/data"), &pods));
        for found in futures::future::join_all(looks).await {
            assert_eq!(found.iter().map(|one| one.volume.as_str()).collect::<Vec<_>>(), ["answers"]);
        }
        assert_eq!(CALLS.load(Ordering::Relaxed), 1);
        drop(end);
        assert_eq!(gauge.measure_with(measure, Path::new("/data"), &pods).await.len(), 2);
    }
}
