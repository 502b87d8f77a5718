//! Reads recorded changes in the order of their revisions, from whichever copies are intact.

use std::collections::VecDeque;

use bytes::Bytes;
use futures::future::join_all;
use jiff::Timestamp;
use pintle_backup::Secret;
use pintle_backup::changes::{self, Change};
use pintle_backup::name::SegmentName;

use crate::backup::copies::{Copies, Damage, DamageKind};
use crate::backup::name::FileName;
use crate::limits;

/// The segments among which the next ones are chosen. After each failure the choice is made again, so it must not take
/// time in proportion to all of them.
const WINDOW: usize = 256;

/// A file that the plan needs has no intact copy. It has left the catalogue, so the next plan does without it.
pub(super) struct FileLost;

/// The last revision that `witnesses` stamp up to `time`, or 0.
pub(super) async fn revision_at(
    copies: &mut Copies,
    secret: &Secret,
    witnesses: &[SegmentName],
    time: Timestamp,
) -> Result<i64, FileLost> {
    let mut revision = 0;
    for changes in read(copies, secret, witnesses).await {
        let changes = changes.ok_or(FileLost)?;
        let earlier = changes.iter().take_while(|change| change.millis <= time.as_millisecond());
        revision = revision.max(earlier.last().map_or(0, |change| change.revision));
    }
    Ok(revision)
}

/// Visits each change after the revision `from` and up to `to` once. `segments` are ordered by their first revision.
pub(super) async fn replay(
    copies: &mut Copies,
    secret: &Secret,
    segments: Vec<SegmentName>,
    from: i64,
    to: i64,
    visit: &mut (dyn FnMut(Change) + Send),
) -> Result<(), FileLost> {
    let mut remaining = VecDeque::from(segments);
    let mut reached = from;
    while reached < to {
        while remaining.front().is_some_and(|name| name.last <= reached) {
            remaining.pop_front();
        }
        let window = &remaining.make_contiguous()[..];
        let chain = changes::chain(&window[..window.len().min(WINDOW)], reached, to);
        let next: Vec<SegmentName> = chain.into_iter().take(limits::PARALLEL_SEGMENTS).cloned().collect();
        if next.is_empty() {
            return Err(FileLost);
        }

        let contents = read(copies, secret, &next).await;
        for (name, changes) in next.iter().zip(contents) {
            let Some(changes) = changes else {
                if let Some(index) = remaining.iter().position(|other| other == name) {
                    remaining.remove(index);
                }
                continue;
            };
            // Otherwise it follows a lost one, and is read again once another has filled that gap.
            if name.first <= reached + 1 {
                let new = changes.into_iter().filter(|change| reached < change.revision && change.revision <= to);
                new.for_each(&mut *visit);
                reached = reached.max(name.last);
            }
        }
    }
    Ok(())
}

/// The changes of each segment; `None` for one that is lost.
async fn read(copies: &mut Copies, secret: &Secret, names: &[SegmentName]) -> Vec<Option<Vec<Change>>> {
    let names: Vec<FileName> = names.iter().cloned().map(FileName::Segment).collect();
    let payloads = read_files(copies, secret, &names).await;

    let mut contents = Vec::new();
    for (name, payload) in names.iter().zip(payloads) {
        let decoded = payload.map(changes::decode);
        if let Some(Err(error)) = &decoded {
            exclude_all(copies, name, error);
        }
        contents.push(decoded.and_then(Result::ok));
    }
    contents
}

/// The payloads of segments or key records, which are read at the same time; `None` for one that is lost.
pub(super) async fn read_files(copies: &mut Copies, secret: &Secret, names: &[FileName]) -> Vec<Option<Bytes>> {
    let shared = &*copies;
    let results = join_all(names.iter().map(|name| shared.read(name, secret))).await;

    let mut payloads = Vec::new();
    for (payload, failures) in results {
        failures.into_iter().for_each(|damage| copies.exclude(damage));
        payloads.push(payload);
    }
    payloads
}

/// For a file that is authentic and yet cannot be decoded, which is the same in all copies.
pub(super) fn exclude_all(copies: &mut Copies, name: &FileName, error: &std::io::Error) {
    let holders = copies.holders(name);
    let all: Vec<Damage> = holders.iter().map(|holder| holder.damage(name, DamageKind::Corrupt, error)).collect();
    all.into_iter().for_each(|damage| copies.exclude(damage));
}
