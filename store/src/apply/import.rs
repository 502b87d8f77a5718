//! Applies the steps of an import (docs/internals/adr/0048), which write changes at the source's revisions.
//!
//! Always holds: a rejected step changes nothing, and while an import is active no other command changes keys, leases,
//! users or quotas.

use std::collections::BTreeSet;

use bytes::Bytes;
use pintle_proto::store_v1::failure::Reason;
use pintle_proto::store_v1::import_record::Phase;
use pintle_proto::store_v1::import_step::Step;
use pintle_proto::store_v1::{ImportChange, ImportLeases, ImportLoad, ImportRecord, ImportStep};

use super::overlay::Overlay;
use super::{Applied, Refusal};
use crate::auth::AuthState;
use crate::command::Operation;
use crate::mvcc::record::{Live, Version};
use crate::mvcc::view::Source;
use crate::{import, limits};

/// Rejects the operations that would make the data differ from the source's.
pub(super) fn refuses(record: &ImportRecord, operation: &Operation) -> Option<Refusal> {
    let diverges = match operation {
        Operation::Put(_)
        | Operation::DeleteRange(_)
        | Operation::Txn(_)
        | Operation::Compact(_)
        | Operation::LeaseGrant(_)
        | Operation::LeaseRevoke(_)
        | Operation::LeaseRenew(_)
        | Operation::LeaseExpire(_)
        | Operation::Auth(_)
        | Operation::Quota(_)
        | Operation::QuotaCount(_) => true,
        Operation::SetAlarm(_)
        | Operation::Publish(_)
        | Operation::ExpectVoter(_)
        | Operation::Login(_)
        | Operation::Compare(_)
        | Operation::Import(_) => false,
    };
    (diverges && import::is_active(record)).then(|| refusal(import::READ_ONLY))
}

fn refusal(text: impl Into<String>) -> Refusal {
    Refusal { text: text.into(), ..Reason::Malformed.into() }
}

fn refuse(text: impl Into<String>) -> Applied<()> {
    Ok(Err(refusal(text)))
}

pub(super) fn apply(overlay: &mut Overlay<'_>, ImportStep { session, step }: ImportStep) -> Applied<()> {
    let record = overlay.import;
    let Some(step) = step else { return Ok(Err(Reason::Malformed.into())) };
    if !overlay.alarms().is_empty() {
        return refuse("the target has an alarm; see `pintle store alarm list`");
    }
    // Later commands of the entry would still see the discarded data.
    if overlay.is_cleared() {
        return refuse("another load has just begun");
    }
    match (step, record.phase()) {
        (_, Phase::Finished) => refuse("the target has been switched over already"),
        (Step::Claim(source), _) => Ok(claim(overlay, source, session)),
        (_, Phase::None) => refuse("no migration has begun"),
        _ if session != record.session => refuse("another `pintle store migrate` has taken over"),
        (Step::Load(load), _) => Ok(begin_load(overlay, load)),
        (Step::Changes(step), _) => changes(overlay, step.changes),
        (Step::Leases(step), _) => leases(overlay, step),
        (Step::Auth(step), _) => {
            let mut state = AuthState::clone(overlay.auth());
            let Some(rows) = state.import(&step) else { return refuse("a user or role is malformed") };
            overlay.change_auth(state, rows);
            Ok(Ok(()))
        }
        (Step::Loaded(count), Phase::Loading) if count == record.loaded => {
            overlay.import.set_phase(Phase::Following);
            Ok(Ok(()))
        }
        (Step::Compact(revision), Phase::Following) if revision <= overlay.revision() => {
            if revision > overlay.compacted() {
                overlay.compact(revision);
            }
            Ok(Ok(()))
        }
        (Step::Finish(revision), Phase::Following) if revision == overlay.revision() => {
            overlay.import = ImportRecord { phase: Phase::Finished.into(), revision, sub: 0, ..record };
            Ok(Ok(()))
        }
        (Step::Loaded(_) | Step::Compact(_) | Step::Finish(_), _) => refuse("the step does not fit the target's data"),
    }
}

fn claim(overlay: &mut Overlay<'_>, source: u64, session: u64) -> Result<(), Refusal> {
    let record = overlay.import;
    let phase = match record.phase() {
        Phase::None if !overlay.is_unused() => {
            return Err(refusal("the target is not empty; start its members on new data directories"));
        }
        Phase::Following if source != record.source => {
            return Err(refusal(format!("the target follows another cluster, {:x}", record.source)));
        }
        Phase::Following => Phase::Following,
        _ => Phase::Loading,
    };
    overlay.import = ImportRecord { phase: phase.into(), source, session, ..record };
    Ok(())
}

fn begin_load(overlay: &mut Overlay<'_>, ImportLoad { revision, compact_revision }: ImportLoad) -> Result<(), Refusal> {
    if !(1..=limits::RESTORE_REVISION).contains(&revision) || !(0..=revision).contains(&compact_revision) {
        return Err(refusal("the snapshot's revisions are out of range"));
    }
    overlay.clear(revision, compact_revision);
    overlay.import = ImportRecord { phase: Phase::Loading.into(), loaded: 0, revision: 0, sub: 0, ..overlay.import };
    Ok(())
}

fn changes(overlay: &mut Overlay<'_>, mut changes: Vec<ImportChange>) -> Applied<()> {
    if overlay.import.phase() == Phase::Following {
        // A step whose response was lost may have been applied after its client read the revision.
        changes.retain(|change| change.revision > overlay.revision());
    }
    if let Err(refusal) = check_changes(overlay, &changes)? {
        return Ok(Err(refusal));
    }
    for ImportChange { revision, sub, key, version, create_revision, lease, value } in changes {
        let live = (version > 0).then_some(Live { created: create_revision, version, lease, value });
        overlay.insert(key, Version { modified: revision, sub, live })?;
        (overlay.import.revision, overlay.import.sub) = (revision, sub);
        overlay.import.loaded += u64::from(overlay.import.phase() == Phase::Loading);
    }
    Ok(Ok(()))
}

fn check_changes(overlay: &Overlay<'_>, changes: &[ImportChange]) -> Applied<()> {
    let is_loading = overlay.import.phase() == Phase::Loading;
    // A followed step begins a new revision.
    let mut last =
        if is_loading { (overlay.import.revision, overlay.import.sub) } else { (overlay.revision(), i64::MAX) };
    let mut changed: BTreeSet<(i64, &Bytes)> = BTreeSet::new();
    for ImportChange { revision, sub, key, version, create_revision, .. } in changes {
        let is_next = match is_loading {
            // Compaction leaves gaps in a snapshot.
            true => (*revision, *sub) > last && *sub >= 0 && (1..=overlay.revision()).contains(revision),
            false => (*revision, *sub) == (last.0 + 1, 0) || (*revision, Some(*sub)) == (last.0, last.1.checked_add(1)),
        };
        if !is_next {
            return refuse(format!("revision {revision} does not follow revision {}", last.0));
        }
        if key.is_empty() || *version < 0 || (*version > 0 && !(1..=*revision).contains(create_revision)) {
            return refuse(format!("revision {revision} has a malformed change"));
        }
        if !changed.insert((*revision, key)) || overlay.newest(key)?.is_some_and(|old| old.modified >= *revision) {
            return refuse(format!(
                "revision {revision} changes a key twice; compact the source past it, and run this again"
            ));
        }
        last = (*revision, *sub);
    }
    Ok(Ok(()))
}

fn leases(overlay: &mut Overlay<'_>, ImportLeases { granted, ended }: ImportLeases) -> Applied<()> {
    if granted.iter().any(|lease| lease.id == 0 || !(1..=limits::LEASE_TTL_MAX).contains(&lease.ttl_seconds)) {
        return refuse("a lease is malformed");
    }
    for lease in granted {
        overlay.set_lease(lease.id, lease.ttl_seconds);
    }
    for id in ended {
        if overlay.lease(id)?.is_some() && overlay.lease_keys(id)?.is_empty() {
            overlay.remove_lease(id);
        }
    }
    Ok(Ok(()))
}
