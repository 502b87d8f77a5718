//! The corruption check between members. Each member keeps a running hash, its fingerprint, over all changes that it
//! applied. From time to time the leader puts a comparison into the log, and every member compares its fingerprint with
//! the leader's. etcd has had silent corruption that such a check finds (issues 13766 and 14733).
//!
//! A comparison carries the leader's fingerprint of the comparison before, which all members remember. So it costs one
//! log entry, whatever the size of the data. Block checksums guard the data on disk; leases, users and quotas are not
//! compared.
//!
//! Always holds: the fingerprint depends on the log alone, also across releases, and nothing else in applying depends
//! on it (I4). A member that does not know its fingerprint, because an older release stored none, compares nothing and
//! makes all members reset theirs.

use pintle_proto::store_v1::{Comparison, Fingerprint, StateRecord};
use tokio::sync::watch;

use crate::apply::Change;

/// The result of the last comparison on this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ComparisonResult {
    /// This member's fingerprint at the last comparison.
    pub fingerprint: Option<Fingerprint>,
    /// The leader whose fingerprint differed.
    pub differs_from: Option<u64>,
}

pub(crate) struct Corruption(watch::Sender<ComparisonResult>);

impl Corruption {
    pub fn new(state: &StateRecord) -> Self {
        Self(watch::Sender::new(ComparisonResult { fingerprint: of(state), differs_from: None }))
    }

    /// Records a comparison. `before` and `now` are this member's fingerprints around its entry.
    pub fn compared(&self, with: &Comparison, before: Option<Fingerprint>, now: Option<Fingerprint>) {
        let differs = before.is_some_and(|own| differs(&own, with));
        if differs {
            tracing::error!(
                leader = format!("{:x}", with.member),
                "corruption check failed: this member's data differs from the leader's"
            );
        }
        self.0.send_replace(ComparisonResult { fingerprint: now, differs_from: differs.then_some(with.member) });
    }

    /// Starts afresh after the state was replaced.
    pub fn reset(&self, state: &StateRecord) {
        self.0.send_replace(ComparisonResult { fingerprint: of(state), differs_from: None });
    }

    /// The result of the last comparison, and of those to come.
    pub fn last(&self) -> watch::Receiver<ComparisonResult> {
        self.0.subscribe()
    }
}

/// The fingerprint of a state. A new member's is that of an empty history.
pub(crate) fn of(state: &StateRecord) -> Option<Fingerprint> {
    state.fingerprint.or_else(|| (!state.has_applied).then(Fingerprint::default))
}

/// The fingerprint after `changes`, and after the comparison at `index`, if there is one.
pub(crate) fn advance(
    own: Option<Fingerprint>,
    changes: &[Change],
    comparison: Option<&Comparison>,
    (index, revision): (u64, i64),
) -> Option<Fingerprint> {
    let own = own.map(|own| Fingerprint { hash: hash_changes(own.hash, changes), ..own });
    let Some(comparison) = comparison else { return own };
    let own = if comparison.anew { Fingerprint::default() } else { own? };
    Some(Fingerprint { compared_index: index, compared_hash: own.hash, compared_revision: revision, hash: own.hash })
}

/// Whether this member's fingerprint at the comparison before differs from the leader's.
fn differs(own: &Fingerprint, with: &Comparison) -> bool {
    !with.anew && with.index != 0 && own.compared_index == with.index && own.compared_hash != with.hash
}

/// Builds the comparison that a leader with this fingerprint proposes. A leader without one makes all members reset
/// theirs.
pub(crate) fn comparison(own: Option<Fingerprint>, member: u64) -> Comparison {
    let Some(own) = own else { return Comparison { anew: true, member, ..Comparison::default() } };
    Comparison { index: own.compared_index, hash: own.compared_hash, member, anew: false }
}

/// Extends `hash` by `changes`. CRC-32C over little-endian numbers: stored fingerprints depend on this form, so it must
/// never change.
fn hash_changes(hash: u32, changes: &[Change]) -> u32 {
    changes.iter().fold(hash, |hash, Change { key, version, .. }| {
        let (numbers, value) = match &version.live {
            Some(live) => ([version.modified, live.created, live.version, live.lease], &live.value[..]),
            None => ([version.modified, 0, 0, 0], &[][..]),
        };
        let mut head = [0; 40];
        let lengths = (key.len() as u64) << 32 | value.len() as u64;
        let (slots, _) = head.as_chunks_mut::<8>();
        for (slot, number) in slots.iter_mut().zip(numbers.into_iter().chain([lengths.cast_signed()])) {
            *slot = number.to_le_bytes();
        }
        let hash = crc32c::crc32c_append(hash, &head);
        crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use pintle_base::clock;
    use pintle_proto::etcdserverpb::{AlarmType, PutRequest};
    use prost::Message;

    use super::*;
    use crate::command::Operation;
    use crate::tasks::raise_if_differing;
    use crate::tests::local::Local;

    fn put(value: &'static str) -> Operation {
        let put = PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() };
        Operation::Put(put.encode_to_vec().into())
    }

    fn known(member: &Local) -> ComparisonResult {
        *member.store.shared().corruption.last().borrow()
    }

    /// Applies the comparison of member `leader` on all members.
    fn compare(members: &[Local], leader: usize) {
        let with = comparison(known(&members[leader]).fingerprint, leader as u64 + 1);
        members.iter().for_each(|member| drop(member.one(Operation::Compare(with))));
    }

    fn write(members: &[Local], value: &'static str) {
        members.iter().for_each(|member| drop(member.one(put(value))));
    }

    fn differing(members: &[Local]) -> Vec<Option<u64>> {
        members.iter().map(|member| known(member).differs_from).collect()
    }

    #[test]
    fn diverged_member_is_detected_within_two_comparisons() {
        let members = [Local::open(), Local::open(), Local::open()];
        for value in ["1", "2"] {
            write(&members, value);
            compare(&members, 0);
        }
        members[0].one(put("3"));
        members[1].one(put("3"));
        members[2].one(put("4"));
        compare(&members, 0);
        assert_eq!(differing(&members), [None; 3], "nobody knows yet");
        compare(&members, 0);
        assert_eq!(differing(&members), [None, None, Some(1)]);
        // The difference is reported until a leader with the same data compares.
        write(&members, "5");
        compare(&members, 1);
        assert_eq!(differing(&members), [None, None, Some(2)]);
        compare(&members, 2);
        assert_eq!(differing(&members), [Some(3), Some(3), None]);
    }

    #[test]
    fn fingerprint_survives_snapshot_install_and_reopen() {
        let members = [Local::open(), Local::open()];
        write(&members, "1");
        compare(&members, 0);
        let before = known(&members[0]);
        members[0].reinstall();
        assert_eq!(known(&members[0]), before);
        let [first, second] = members;
        let members = [first, second.reopened()];
        members[0].one(put("2"));
        members[1].one(put("3"));
        compare(&members, 0);
        compare(&members, 0);
        assert_eq!(differing(&members), [None, Some(1)]);
    }

    #[test]
    fn unknown_fingerprint_skips_comparison_and_resets_all_members() {
        let unknown = StateRecord { has_applied: true, ..StateRecord::default() };
        assert_eq!((of(&unknown), of(&StateRecord::default())), (None, Some(Fingerprint::default())));
        let own = Fingerprint { hash: 7, compared_index: 3, compared_hash: 5, compared_revision: 2 };
        let leaders = comparison(Some(own), 1);
        assert_eq!(advance(None, &[], Some(&leaders), (9, 4)), None);
        let fresh = comparison(None, 2);
        let aligned = [None, Some(own)].map(|own| advance(own, &[], Some(&fresh), (9, 4)));
        assert_eq!((aligned[0], aligned[0].unwrap().compared_index), (aligned[1], 9));
        assert!(!differs(&own, &fresh) && differs(&own, &Comparison { hash: 6, ..leaders }));
    }

    fn is_raised(local: &Local) -> bool {
        local.store.alarms().iter().any(|alarm| alarm.kind == i32::from(AlarmType::Corrupt))
    }

    #[tokio::test]
    async fn mismatch_with_current_member_raises_corrupt_alarm() {
        let local = Local::open().attached();
        let own = Fingerprint { hash: 7, compared_index: 3, compared_hash: 7, compared_revision: 1 };
        let corruption = &local.store.shared().corruption;
        let other = |member| Comparison { index: 3, hash: 8, member, anew: false };
        // An old comparison is applied again, although its leader was removed since.
        corruption.compared(&other(99), Some(own), Some(own));
        raise_if_differing(&local.store, 1).await.expect("judged");
        assert!(!is_raised(&local));
        // A snapshot replaced the differing state before the alarm was raised.
        corruption.compared(&other(1), Some(own), Some(own));
        local.reinstall();
        raise_if_differing(&local.store, 1).await.expect("judged");
        assert!(!is_raised(&local));
        corruption.compared(&other(1), Some(own), Some(own));
        let raised = async {
            while !is_raised(&local) {
                tokio::task::yield_now().await;
            }
        };
        clock::timeout(Duration::from_secs(60), raised).await.expect("in time");
    }
}
