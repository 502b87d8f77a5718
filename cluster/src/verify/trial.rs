//! A test restore: the steps of a real one, into a temporary directory, up to a store that opens.

use anyhow::{Context, Result, anyhow, ensure};
use jiff::Timestamp;
use pintle_common::exit::{self, Exit};
use pintle_common::progress::Progress;
use pintle_member::lifecycle;
use pintle_proto::etcdserverpb::RangeRequest;
use pintle_raft::Peer;
use pintle_store::StoreOptions;
use pintle_store::snapshot::STATE_DIR;
use serde::{Deserialize, Serialize};

use super::objects::{self, Keys, Reconciled, Report};
use crate::backup::catalogue::{Caveat, Interval, Moment};
use crate::blocking::blocking;
use crate::data_dir::Scratch;
use crate::restore::recover::{Recovered, Recovery, Wanted};
use crate::restore::{replica, snapshot};

/// The cluster and member id of the temporary store.
const ID: u64 = 1;
/// Any bump takes the path of a real restore.
const REVISION_BUMP: i64 = 1;

/// What a successful test restore has shown.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Proof {
    /// The backup that it began with, and the server, time and version of that.
    pub backup: String,
    pub server: String,
    pub taken: Timestamp,
    pub version: String,
    /// The moment that was restored.
    pub time: Timestamp,
    pub keys: u64,
    /// `None` for a standalone store, whose values are opaque.
    pub objects: Option<u64>,
    pub warnings: Vec<String>,
}

/// Restores `wanted` into `scratch`. Copies that other copies have replaced are left in `recovery`.
///
/// # Errors
/// A real restore would fail or lose data, or a KMS plugin is needed to tell.
pub async fn restore(recovery: &mut Recovery<'_>, wanted: &Wanted, scratch: &Scratch) -> Result<Proof> {
    let mut recovered = recovery.recover(wanted).await?;
    let progress = recovery.progress;
    let time = recovered.point.time;

    let mut warnings = std::mem::take(&mut recovered.warnings);
    let mut objects = None;
    if !recovered.keys.bundles.is_empty() {
        let summary = |report: &Report| format!("{} read, {} of them encrypted", report.objects, report.encrypted);
        let report = show(progress, "objects", reconcile(&recovered, scratch), summary).await?;
        if report.unchecked.count > 0 {
            let text = format!("verify on a machine with the KMS plugin; nothing is known about {}", report.unchecked);
            return Err(exit::with(Exit::Usage, text));
        }
        warnings.extend(report.warnings());
        objects = Some(report.objects);
    }

    let summary = |keys: &u64| format!("{keys} keys at revision {}", recovered.point.revision);
    let keys = show(progress, "store", build_and_open(&recovered, scratch), summary).await?;

    // A real restore accepts this with a warning, because it is the best that is left.
    if matches!(wanted, Wanted::Moment(Moment::Latest)) {
        let catalogue = recovery.copies.catalogue(recovery.cluster);
        let is_span = |it: &&Interval| it.history == recovered.point.history && it.from < it.to && !it.is_estimated;
        if catalogue.intervals().iter().filter(is_span).count() > 1 {
            let text =
                "these files lack some earlier moments; `pintle backup list` shows whether other servers have them";
            warnings.push(text.to_owned());
        }

        let plan = catalogue.plan(Moment::Latest, recovery.history);
        ensure!(
            !plan.is_ok_and(|plan| plan.caveat == Some(Caveat::LaterChangesLost)),
            "a restore ends at {time:.0}, because later changes are missing or damaged; take a new backup"
        );
    }

    let Recovered { backup, manifest, .. } = recovered;
    Ok(Proof {
        backup: backup.to_string(),
        server: manifest.server,
        taken: manifest.taken,
        version: manifest.version,
        time,
        keys,
        objects,
        warnings,
    })
}

/// Checks the data of a Kubernetes cluster against its newest keys, and stores its objects as those would.
async fn reconcile(recovered: &Recovered, scratch: &Scratch) -> Result<Report> {
    let (newest, older) = recovered.keys.bundles.split_last().context("the backups have no keys")?;
    let file = &recovered.snapshot;

    let path = file.clone();
    let contents = blocking(move || snapshot::inspect(&path)).await?;
    contents
        .check_ca(&newest.keys, file)
        .map_err(|_| anyhow!("the keys in the backups do not belong to their data"))?;

    let Reconciled { changes, report } = objects::reconcile(file, &Keys::new(newest, older).await?).await?;
    report.ensure_decryptable()?;
    if !changes.is_empty() {
        let directory = Scratch::new(scratch.join("reencrypt"))?;
        replica::patch(file, changes, &directory.join("data"), file).await.context("encrypt with the newest keys")?;
    }
    Ok(report)
}

/// Returns the number of keys that the store serves.
async fn build_and_open(recovered: &Recovered, scratch: &Scratch) -> Result<u64> {
    let file = recovered.snapshot.clone();
    let directory = scratch.join("store");
    let (restored, (store, _machine)) = blocking(move || {
        let me = Peer { id: ID, ..Peer::default() };
        let restored = snapshot::restore(&file, &directory, ID, me, REVISION_BUMP).context("build the store")?;
        let options = StoreOptions { cluster_id: ID, member_id: ID, ..StoreOptions::default() };
        Ok((restored, lifecycle::open(&directory.join(STATE_DIR), options)?))
    })
    .await?;
    ensure!(store.alarms().is_empty(), "the backup was taken during a corruption alarm; take a new one");

    let (key, range_end) = ("\0".into(), "\0".into());
    let all = RangeRequest { key, range_end, count_only: true, serializable: true, ..RangeRequest::default() };
    let served = store.range(all).await.context("read the restored store")?.count;
    ensure!(u64::try_from(served) == Ok(restored.keys), "the store serves {served} of {} keys", restored.keys);
    Ok(restored.keys)
}

async fn show<T>(
    progress: Option<&Progress>,
    name: &'static str,
    work: impl Future<Output = Result<T>>,
    summary: impl FnOnce(&T) -> String,
) -> Result<T> {
    let Some(progress) = progress else { return work.await };
    let step = progress.begin(name);
    let result = progress.during(&step, work).await.inspect_err(|_| progress.clear())?;
    progress.done(step, &summary(&result));
    Ok(result)
}
