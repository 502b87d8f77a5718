//! Point lookups of many keys in one view.

use std::io;

use super::key;
use super::record::{Version, corrupt};
use super::view::{RawIterator, View};

/// Finds versions of single keys, all with one iterator. Creating an iterator costs more than a seek, because it sets
/// up a cursor for each memtable and recent table.
pub(crate) struct Lookup<'a> {
    view: &'a View<'a>,
    /// Created by the first lookup.
    iterator: Option<RawIterator<'a>>,
}

impl<'a> Lookup<'a> {
    pub fn new(view: &'a View<'a>) -> Self {
        Self { view, iterator: None }
    }

    /// The newest version of `key` at revision `at`, which may be a tombstone.
    pub fn version_at(&mut self, key: &[u8], at: i64) -> io::Result<Option<Version>> {
        self.seek(key, at)?.map(|(modified, value)| Version::decode(modified, value)).transpose()
    }

    /// Whether the key changed at revision `main`, and not again up to `at`.
    pub fn is_newest(&mut self, key: &[u8], main: i64, at: i64) -> io::Result<bool> {
        Ok(self.seek(key, at)?.is_some_and(|(modified, _)| modified == main))
    }

    /// The revision and the stored value of the newest version at `at`.
    fn seek(&mut self, key: &[u8], at: i64) -> io::Result<Option<(i64, &[u8])>> {
        let iterator = match &mut self.iterator {
            Some(iterator) => iterator,
            none => none.insert(self.view.versions_of_key(&[], None)?),
        };
        let target = key::version(key, at);
        iterator.seek(&target);
        match iterator.item() {
            Some((raw, value)) if key::prefix_of(raw) == key::prefix_of(&target) => {
                let modified = key::parse_version(raw, &mut Vec::new()).ok_or_else(|| corrupt("version key"))?;
                Ok(Some((modified, value)))
            }
            Some(_) => Ok(None),
            None => iterator.status().map(|()| None).map_err(io::Error::other),
        }
    }
}

#[cfg(test)]
mod tests {
    use pintle_proto::etcdserverpb::PutRequest;
    use prost::Message;

    use super::*;
    use crate::command::Operation;
    use crate::tests::local::Local;

    #[test]
    fn lookup_is_independent_of_previous_lookup() {
        let local = Local::open();
        let keys: [&[u8]; 6] = [b"a", b"a\0", b"aa", b"b", b"c", b"never written"];
        let mut written = Vec::new();
        // Two tables and the memtable, each without some of the keys.
        for (table, positions) in [[0, 1, 3], [2, 3, 4], [0, 4, 4]].into_iter().enumerate() {
            for key in positions.map(|position| keys[position]) {
                let put = PutRequest { key: key.into(), ..PutRequest::default() };
                written.push((key, local.one(Operation::Put(put.encode_to_vec().into())).0));
            }
            if table < 2 {
                local.engine().current().flush().unwrap();
            }
        }
        let generation = local.engine().current();
        let view = generation.view().unwrap();
        let mut lookup = Lookup::new(&view);
        let cases: Vec<_> = keys.iter().flat_map(|key| (1..=11).map(move |at| (*key, at))).collect();
        for (before, (key, at)) in cases.iter().flat_map(|before| cases.iter().map(move |case| (before, *case))) {
            lookup.version_at(before.0, before.1).unwrap();
            let expected = written.iter().rfind(|put| put.0 == key && put.1 <= at).map(|put| put.1);
            let found = lookup.version_at(key, at).unwrap().map(|version| version.modified);
            assert_eq!(found, expected, "{key:?} at {at}, after {before:?}");
        }
    }
}
