//! Change segments: the writes that followed a backup, for point-in-time restores. Pure.
//!
//! A segment is an [`archive`](crate::archive) whose payload is a sequence of changes:
//!
//! ```text
//! revision (8) | milliseconds since 1970 (8) | key length (4) | value length (4, all ones for a deletion) | key | value
//! ```
//!
//! Each server writes its own segments. They describe the same revisions, so those of one fill the gaps of another.

use std::io;

use bytes::{Buf, BufMut, Bytes};

use crate::name::SegmentName;
use crate::seal::damaged;

const DELETED: u32 = u32::MAX;
const HEADER: usize = 24;

/// A write to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    pub revision: i64,
    /// When the server applied it; never before it was committed.
    pub millis: i64,
    pub key: Bytes,
    /// `None` for a deletion.
    pub value: Option<Bytes>,
}

impl Change {
    pub fn new(revision: i64, millis: i64, key: Bytes, value: Option<Bytes>) -> Self {
        Self { revision, millis, key, value }
    }

    /// Appends this change to a segment's payload. Keys and values of the store are far below 4 GiB.
    pub fn encode(&self, payload: &mut Vec<u8>) {
        payload.put_i64(self.revision);
        payload.put_i64(self.millis);
        payload.put_u32(self.key.len() as u32);
        payload.put_u32(self.value.as_ref().map_or(DELETED, |value| value.len() as u32));
        payload.put_slice(&self.key);
        payload.put_slice(self.value.as_deref().unwrap_or_default());
    }
}

/// The changes in a segment's payload.
pub fn decode(mut payload: Bytes) -> io::Result<Vec<Change>> {
    let mut changes = Vec::new();
    while !payload.is_empty() {
        let mut header = take(&mut payload, HEADER)?;
        let (revision, millis, key, value) = (header.get_i64(), header.get_i64(), header.get_u32(), header.get_u32());
        let key = take(&mut payload, key as usize)?;
        let value = (value != DELETED).then(|| take(&mut payload, value as usize)).transpose()?;
        changes.push(Change { revision, millis, key, value });
    }
    Ok(changes)
}

fn take(payload: &mut Bytes, length: usize) -> io::Result<Bytes> {
    if payload.len() < length { Err(damaged()) } else { Ok(payload.split_to(length)) }
}

/// Segments that cover the revisions after `from` without a gap, up to `to` or as far as they reach, in order. They may
/// overlap.
pub fn chain(segments: &[SegmentName], from: i64, to: i64) -> Vec<&SegmentName> {
    let mut sorted: Vec<&SegmentName> = segments.iter().collect();
    sorted.sort_by_key(|segment| segment.first);
    let mut candidates = sorted.into_iter().peekable();
    let (mut chain, mut reached) = (Vec::new(), from);
    while reached < to {
        let continuing = std::iter::from_fn(|| candidates.next_if(|segment| segment.first <= reached + 1));
        match continuing.max_by_key(|segment| segment.last).filter(|best| best.last > reached) {
            Some(best) => {
                reached = best.last;
                chain.push(best);
            }
            None => break,
        }
    }
    chain
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;
    use crate::name::Origin;

    #[test]
    fn changes_round_trip_and_a_cut_payload_is_refused() {
        let changes = [
            Change::new(1, 10, "a".into(), Some("x".into())),
            Change::new(2, 20, "b".into(), Some(Bytes::new())),
            Change::new(2, 20, "a".into(), None),
        ];
        let mut payload = Vec::new();
        changes.iter().for_each(|change| change.encode(&mut payload));
        let payload = Bytes::from(payload);
        assert_eq!(decode(payload.clone()).expect("decodes"), changes);
        assert!(decode(payload.slice(..payload.len() - 1)).is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_chain_reaches_exactly_the_first_gap(
            ranges in prop::collection::vec((1..40_i64, 0..8_i64), 0..20), from in 0..10_i64,
        ) {
            let name = |(first, length): &(i64, i64)| {
                SegmentName::new(jiff::Timestamp::UNIX_EPOCH, *first, first + length, Origin::new(1, "a"))
            };
            let segments: Vec<SegmentName> = ranges.iter().map(name).collect();
            let is_covered = |revision: &i64| segments.iter().any(|one| (one.first..=one.last).contains(revision));
            let mut reached = from;
            for segment in chain(&segments, from, i64::MAX) {
                prop_assert!(segment.first <= reached + 1 && segment.last > reached);
                reached = segment.last;
            }
            prop_assert_eq!(reached, (from + 1..).take_while(is_covered).last().unwrap_or(from));
        }
    }
}
