//! A model of the state that remembers every revision, for testing caches.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use pintle_proto::mvccpb::KeyValue;
use pintle_proto::store_v1::{Alarm, LeaseRecord};

use crate::apply::Change;
use crate::mvcc::key::Interval;
use crate::mvcc::record::{Live, Row, Version};
use crate::mvcc::view::{Source, Visit};

/// Live keys by revision.
#[derive(Default)]
pub(crate) struct History(pub BTreeMap<i64, BTreeMap<Bytes, Version>>);

impl History {
    pub fn at(&self, revision: i64) -> BTreeMap<Bytes, Version> {
        self.0.range(..=revision).next_back().map(|(_, keys)| keys.clone()).unwrap_or_default()
    }
}

impl Source for History {
    fn revision(&self) -> i64 {
        self.0.keys().next_back().copied().unwrap_or(1)
    }

    fn compacted(&self) -> i64 {
        0
    }

    fn lease_stamp(&self) -> u64 {
        0
    }

    fn key_count(&self) -> i64 {
        i64::try_from(self.at(i64::MAX).values().filter(|version| version.live.is_some()).count()).expect("few")
    }

    fn alarms(&self) -> &[Alarm] {
        &[]
    }

    fn newest(&self, key: &[u8]) -> io::Result<Option<Version>> {
        Ok(self.at(i64::MAX).get(key).cloned())
    }

    fn scan(&self, interval: &Interval, at: i64, visit: &mut Visit<'_>) -> io::Result<()> {
        for (key, version) in self.at(at).iter().filter(|(key, _)| interval.contains(key)) {
            if visit(Row::of(key, version)).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn lease(&self, _: i64) -> io::Result<Option<LeaseRecord>> {
        Ok(None)
    }

    fn lease_keys(&self, _: i64) -> io::Result<Vec<Bytes>> {
        Ok(Vec::new())
    }
}

/// The changes of a revision that puts (`true`) and deletes keys, and the live keys after it. Each value names its
/// revision.
pub(crate) fn change(
    history: &History,
    revision: i64,
    keys: impl IntoIterator<Item = (Bytes, bool)>,
) -> (Vec<Change>, BTreeMap<Bytes, Version>) {
    let mut now = history.at(i64::MAX);
    let mut changes: Vec<Change> = Vec::new();
    for (key, put) in keys {
        if changes.iter().any(|change| change.key == key) || (!put && !now.contains_key(&key)) {
            continue;
        }
        let previous = now.get(&key).map(|_| KeyValue { key: key.clone(), ..KeyValue::default() });
        let value = Bytes::from(format!("of {revision}"));
        let live = put.then_some(Live { created: 1, version: 1, lease: 0, value });
        let sub = i64::try_from(changes.len()).expect("few");
        let version = Version { modified: revision, sub, live };
        match put {
            true => drop(now.insert(key.clone(), version.clone())),
            false => drop(now.remove(&key)),
        }
        changes.push(Change { key, version, previous, omitted_bytes: 0 });
    }
    (changes, now)
}
