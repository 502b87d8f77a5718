//! The key index compared with scans of a real database.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use pintle_proto::store_v1::StateRecord;
use proptest::prelude::*;
use rocksdb::WriteBatch;

use super::*;
use crate::engine::{Engine, EngineOptions, Generation, KV, META, REV, STATE_KEY};
use crate::mvcc::key::{self, Interval};
use crate::mvcc::record::{Live, Version, encode_change, encode_checked};
use crate::mvcc::scrub;
use crate::mvcc::view::{Source, View};

const SMALL: Sizes = Sizes {
    bytes: 6000,
    keys: 4,
    keys_least: 2,
    value_bytes_least: 100,
    load_bytes: 30,
    dead_rows_least: 2,
    dead_rows_per_key: 1,
    deletions: 2,
    deletion_revisions: 2,
};

fn key_of(number: u8) -> Bytes {
    Bytes::from(format!("k{number:03}"))
}

/// A session, and the view that was taken after it.
type Read<'a> = (Session, View<'a>);

struct World<'a> {
    engine: &'a Engine,
    generation: &'a Generation,
    index: Arc<KeyIndex>,
    state: StateRecord,
    reads: Vec<Read<'a>>,
}

impl<'a> World<'a> {
    fn new(engine: &'a Engine, generation: &'a Generation, sizes: Sizes) -> Self {
        let state = generation.state().unwrap();
        let index = KeyIndex::with(sizes);
        index.open(state.revision);
        Self { engine, generation, index, state, reads: Vec::new() }
    }

    fn begin(&mut self) {
        self.reads.push((self.index.begin(), self.generation.view().unwrap()));
    }

    /// Writes one revision that puts (`true`) and deletes keys. With `begins_meanwhile`, a read begins before the write.
    fn change(&mut self, keys: &[(u8, bool)], begins_meanwhile: bool) {
        let changes = self.plan(keys);
        self.index.record(&changes);
        if begins_meanwhile {
            self.begin();
        }
        self.write(&changes);
    }

    fn plan(&self, keys: &[(u8, bool)]) -> Vec<Change> {
        let view = self.generation.view().unwrap();
        let modified = self.state.revision + 1;
        let mut seen = BTreeSet::new();
        let mut changes = Vec::new();
        for &(number, is_put) in keys {
            let key = key_of(number);
            let previous = view.newest(&key).unwrap().and_then(|version| version.to_kv(key.clone()));
            if !seen.insert(number) || (!is_put && previous.is_none()) {
                continue;
            }

            let (created, version) = previous.as_ref().map_or((modified, 1), |kv| (kv.create_revision, kv.version + 1));
            let live = Live { created, version, lease: modified % 3, value: format!("of {modified}").into() };
            let version = Version { modified, sub: changes.len() as i64, live: is_put.then_some(live) };
            changes.push(Change { key, version, previous, omitted_bytes: 0 });
        }
        changes
    }

    fn write(&mut self, changes: &[Change]) {
        let family = |name| self.generation.family(name).unwrap();
        let mut batch = WriteBatch::default();
        for Change { key, version, .. } in changes {
            batch.put_cf(family(KV), key::version(key, version.modified), version.encode());
            batch.put_cf(family(REV), key::revision(version.modified, version.sub), encode_change(key, version));
            self.state.revision = version.modified;
        }
        batch.put_cf(family(META), STATE_KEY, encode_checked(&self.state));
        self.generation.write(batch).unwrap();
    }

    fn compact(&mut self, back: i64) {
        self.state.compact_revision = self.state.compact_revision.max(self.state.revision - back);
        self.write(&[]);
        scrub::run_now(self.engine, true).unwrap();
    }

    fn check_accounting(&self) {
        let inner = self.index.inner.lock();
        assert!(inner.bytes <= inner.sizes.bytes, "{} bytes", inner.bytes);
        assert_eq!(inner.bytes, inner.segments.values().map(|slot| slot.segment.bytes()).sum::<usize>());

        let spans: Vec<&Span> = inner.segments.values().map(|slot| &slot.segment.span).collect();
        for pair in spans.windows(2) {
            assert!(pair[0].to.as_ref().is_some_and(|to| *to <= pair[1].from), "{pair:?}");
        }
    }
}

#[derive(Clone, Debug)]
struct List {
    read: usize,
    from: u8,
    to: Option<u8>,
    /// Revisions before that of the view. A negative number asks for one that does not exist yet.
    back: i64,
    limit: usize,
    detail: Detail,
    /// The rows that the scan may read without visiting them.
    paced_rows: usize,
}

#[derive(Clone, Debug)]
enum Step {
    Change(Vec<(u8, bool)>, bool),
    Begin,
    End(usize),
    List(List),
    Compact(i64),
    Age,
    /// A new state, whose changes the index is not told.
    Replace(Vec<(u8, bool)>),
}

fn step() -> impl Strategy<Value = Step> {
    let keys = || prop::collection::vec((0u8..40, prop::bool::weighted(0.45)), 1..12);
    let detail = prop::sample::select(vec![Detail::Values, Detail::Keys, Detail::KeysOnce]);
    let back = prop_oneof![3 => Just(0), 2 => -1i64..8];
    let paced_rows = prop_oneof![9 => Just(usize::MAX), 1 => 0usize..4];
    let list = (0usize..4, 0u8..30, prop::option::of(0u8..45), back, 1usize..40, detail, paced_rows).prop_map(
        |(read, from, to, back, limit, detail, paced_rows)| List { read, from, to, back, limit, detail, paced_rows },
    );
    prop_oneof![
        30 => (keys(), prop::bool::weighted(0.2)).prop_map(|(keys, meanwhile)| Step::Change(keys, meanwhile)),
        12 => Just(Step::Begin),
        20 => (0usize..4).prop_map(Step::End),
        60 => list.prop_map(Step::List),
        2 => (0i64..6).prop_map(Step::Compact),
        1 => Just(Step::Age),
        1 => keys().prop_map(Step::Replace),
    ]
}

fn check_list((session, view): &Read<'_>, list: &List) {
    let interval = Interval::new(&key_of(list.from), &list.to.map_or(Bytes::from_static(b"\0"), key_of));
    let at = (view.revision() - list.back).max(view.compacted()).max(1);
    let collect = |rows: &mut Vec<_>, mut row: Row<'_>| {
        if list.detail != Detail::Values {
            row.value = &[];
        }
        rows.push(row.to_kv());
        if rows.len() < list.limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };

    let mut expected = Vec::new();
    view.scan(&interval, at, &mut |row| collect(&mut expected, row)).unwrap();

    let paced = std::cell::Cell::new(0);
    let pace = |_| {
        paced.set(paced.get() + 1);
        if paced.get() > list.paced_rows { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    let mut found = Vec::new();
    match session.scan(view, &interval, at, list.detail, &pace, &mut |row| collect(&mut found, row)) {
        Ok(()) => assert_eq!(found, expected, "{list:?} at {at}"),
        Err(error) => assert!(paced.get() > list.paced_rows, "{error}"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, max_shrink_iters: 200, ..ProptestConfig::default() })]
    #[test]
    fn indexed_scan_matches_its_view(steps in prop::collection::vec(step(), 200..600)) {
        let dir = tempfile::tempdir().unwrap();
        let engine = Engine::open(dir.path(), EngineOptions { simulated: true, ..EngineOptions::default() }).unwrap();
        let generation = engine.current();
        let mut world = World::new(&engine, &generation, SMALL);

        for step in steps {
            match step {
                Step::Change(keys, meanwhile) => world.change(&keys, meanwhile),
                Step::Begin => world.begin(),
                Step::End(read) if read < world.reads.len() => drop(world.reads.remove(read)),
                Step::End(_) => (),
                Step::List(list) => {
                    if list.read >= world.reads.len() {
                        world.begin();
                    }
                    // Mostly the latest reads, whose views are new enough to load segments.
                    let latest = world.reads.iter().rev().cycle().nth(list.read % 3).unwrap();
                    check_list(latest, &list);
                    check_list(&world.reads[0], &list);
                }
                Step::Compact(back) => world.compact(back),
                Step::Age => world.index.age(),
                Step::Replace(keys) => {
                    world.index.close();
                    world.begin();
                    let changes = world.plan(&keys);
                    world.write(&changes);
                    world.index.open(world.state.revision);
                }
            }
            world.check_accounting();
        }
    }
}

#[test]
fn queue_leaves_no_trail_of_segments_and_an_unread_one_leaves_the_index() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(dir.path(), EngineOptions::default()).unwrap();
    let generation = engine.current();
    let mut world = World::new(&engine, &generation, SMALL);
    let head = List { read: 0, from: 0, to: None, back: 0, limit: 1, detail: Detail::Values, paced_rows: usize::MAX };

    world.change(&(0..=250).map(|number| (number, true)).collect::<Vec<_>>(), false);
    for number in 0..250 {
        world.change(&[(number, false)], false);
        world.begin();
        check_list(&world.reads.pop().unwrap(), &head);
    }
    let segments = world.index.inner.lock().segments.len();
    assert!((1..=3).contains(&segments), "{segments}");

    world.index.age();
    world.index.age();
    assert_eq!(world.index.inner.lock().bytes, 0);
}

#[test]
fn load_counts_the_bytes_of_keys_that_are_newer_than_the_survey() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(dir.path(), EngineOptions::default()).unwrap();
    let generation = engine.current();
    let mut world = World::new(&engine, &generation, Sizes { keys: 100, ..SMALL });
    let old = List { read: 0, from: 0, to: None, back: 1, limit: 100, detail: Detail::Keys, paced_rows: usize::MAX };
    world.change(&[(0, true), (100, true)], false);
    world.change(&(1..100).map(|number| (number, true)).collect::<Vec<_>>(), false);

    for _ in 0..2 {
        world.begin();
        check_list(&world.reads.pop().unwrap(), &old);
    }

    // Keys and values have four bytes each, and a load ends after 60.
    let inner = world.index.inner.lock();
    let loaded = inner.segments.values().map(|slot| slot.segment.within(&slot.segment.span).len());
    assert_eq!(loaded.max(), Some(8));
}
