//! A rollout's keys in the store, which only servers and `system:masters` can write:
//!
//! | key below `/pintle/upgrade/` | value |
//! |---|---|
//! | `rollout` | the running or last [`Rollout`] |
//! | `reports/MACHINE` | the machine's last [`Report`] |

use std::collections::BTreeMap;

use pintle_api::status::Status;
use pintle_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use pintle_store::WatchOptions;
use serde::de::DeserializeOwned;

use super::limits;
use super::wire::{Report, Rollout, State};
use crate::errors::no_quorum;
use crate::parts::Parts;
use crate::shared::put_if_unchanged;

const ROLLOUT: &str = "/pintle/upgrade/rollout";
const REPORTS: &str = "/pintle/upgrade/reports/";
const REPORTS_END: &str = "/pintle/upgrade/reports0";

pub(super) struct Stored {
    pub(super) rollout: Option<Rollout>,
    /// The key's mod revision; 0 if it is missing.
    revision: i64,
}

impl Stored {
    /// A linearizable read.
    pub(super) async fn current(parts: &Parts) -> Result<Self, Status> {
        parts.store.read_barrier().await.map_err(no_quorum)?;
        Self::cached(parts).await
    }

    /// Reads this member's replica, which may be behind.
    pub(super) async fn cached(parts: &Parts) -> Result<Self, Status> {
        let request = RangeRequest { key: ROLLOUT.into(), serializable: true, ..RangeRequest::default() };
        let found = parts.store.range(request).await.map_err(no_quorum)?;
        let Some(pair) = found.kvs.first() else { return Ok(Self { rollout: None, revision: 0 }) };

        let rollout = decode::<Rollout>(&pair.value).filter(|rollout| rollout.history == parts.raft.history_id());
        Ok(Self { rollout, revision: pair.mod_revision })
    }

    /// Returns false if the rollout has changed since it was read.
    pub(super) async fn replace(&self, parts: &Parts, rollout: &Rollout) -> Result<bool, Status> {
        let value = serde_json::to_vec(rollout).map_err(Status::internal)?;
        let put = PutRequest { key: ROLLOUT.into(), value: value.into(), ..PutRequest::default() };
        put_if_unchanged(&parts.store, put, self.revision).await.map_err(no_quorum)
    }
}

/// The rollout's mod revision in this member's replica, as soon as that is not `known`.
pub(super) async fn next_revision(parts: &Parts, known: Option<i64>) -> Result<i64, Status> {
    let options = WatchOptions { key: ROLLOUT.into(), ..WatchOptions::default() };
    let mut watcher = parts.store.watch(options).map_err(Status::internal)?;
    loop {
        let revision = Stored::cached(parts).await?.revision;
        if Some(revision) != known {
            return Ok(revision);
        }
        watcher.next().await.map_err(Status::internal)?;
    }
}

/// The reports in this member's replica, by machine.
pub(super) async fn reports(parts: &Parts) -> Result<BTreeMap<String, Report>, Status> {
    let request = RangeRequest {
        key: REPORTS.into(),
        range_end: REPORTS_END.into(),
        serializable: true,
        ..RangeRequest::default()
    };
    let mut reports = BTreeMap::new();
    for pair in parts.store.range(request).await.map_err(no_quorum)?.kvs {
        if let Some(report) = decode(&pair.value) {
            reports.insert(String::from_utf8_lossy(&pair.key[REPORTS.len()..]).into_owned(), report);
        }
    }
    Ok(reports)
}

/// Stores `report` if it differs from the machine's last one.
pub(super) async fn put_report(parts: &Parts, machine: &str, mut report: Report) -> Result<(), Status> {
    if let State::Busy(text) | State::Failed(text) | State::Unable(text) = &mut report.state {
        *text = text.chars().take(limits::REPORT_CHARS).collect();
    }
    let key = format!("{REPORTS}{machine}");
    let value = serde_json::to_vec(&report).map_err(Status::internal)?;

    let request = RangeRequest { key: key.clone().into(), serializable: true, ..RangeRequest::default() };
    let found = parts.store.range(request).await.map_err(no_quorum)?;
    let last = found.kvs.first();
    if last.is_some_and(|pair| pair.value[..] == value[..]) {
        return Ok(());
    }

    // The comparison keeps a write that is stuck on a partitioned server from replacing later reports.
    let revision = last.map_or(0, |pair| pair.mod_revision);
    let put = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    if put_if_unchanged(&parts.store, put, revision).await.map_err(no_quorum)? {
        return Ok(());
    }
    Err(Status::service_unavailable("the machine's report has changed meanwhile; try again"))
}

/// Deletes the reports of machines that have left the cluster.
pub(super) async fn delete_report(parts: &Parts, machine: &str) -> Result<(), Status> {
    let request = DeleteRangeRequest { key: format!("{REPORTS}{machine}").into(), ..DeleteRangeRequest::default() };
    parts.store.delete_range(request).await.map(drop).map_err(no_quorum)
}

fn decode<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    let decoded = serde_json::from_slice(value);
    decoded.inspect_err(|error| tracing::warn!(%error, "a record of an upgrade cannot be read, and is ignored")).ok()
}
