//! The range cache compared with a model that remembers every revision.

use std::cell::Cell;

use proptest::prelude::*;

use super::*;
use crate::mvcc::record::Version;
use crate::mvcc::view::Source;
use crate::tests::history::{self, History};

fn key(number: u8) -> Bytes {
    Bytes::from(format!("k{number:03}"))
}

const SMALL: Sizes = Sizes {
    bytes: 6000,
    rows: 4,
    rows_least: 2,
    part_bytes: 400,
    changes: 3,
    changes_most: 6,
    recent: 12,
    recent_bytes: 2000,
};

struct World {
    cache: Arc<RangeCache>,
    history: History,
    /// Newest revision in the database.
    written: i64,
    /// Reads under way: the cache's session and the revision of the view.
    reads: Vec<(Session, i64)>,
}

impl World {
    fn new(sizes: Sizes) -> Self {
        Self { cache: RangeCache::with(sizes), history: History::default(), written: 1, reads: Vec::new() }
    }

    /// Writes one revision that puts and deletes. With `begin_meanwhile` a read begins before it is written.
    fn change(&mut self, keys: &[(u8, bool)], begin_meanwhile: bool) {
        let revision = self.written + 1;
        let (changes, now) =
            history::change(&self.history, revision, keys.iter().map(|(number, put)| (key(*number), *put)));
        self.cache.record(&changes);
        if begin_meanwhile {
            self.begin();
        }
        self.history.0.insert(revision, now);
        self.written = revision;
    }

    fn begin(&mut self) {
        self.reads.push((self.cache.begin(), self.written));
    }

    /// The result of a read, at most `limit` rows, and how often it had to read the database.
    fn list(
        &self,
        read: &(Session, i64),
        interval: &Interval,
        at: i64,
        limit: usize,
    ) -> (Vec<(Bytes, i64, Bytes)>, usize) {
        let scans = Cell::new(0);
        let scan_view = |interval: &Interval, at: i64, visit: &mut Visit<'_>| {
            scans.set(scans.get() + 1);
            self.history.scan(interval, at.min(read.1), visit)
        };
        let mut rows = Vec::new();
        let scanned = read.0.scan(&scan_view, read.1, interval, at, &mut |row| {
            rows.push((Bytes::copy_from_slice(row.key), row.modified, Bytes::copy_from_slice(row.value)));
            if rows.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        scanned.expect("no error");
        (rows, scans.get())
    }

    fn truth(&self, interval: &Interval, at: i64, limit: usize) -> Vec<(Bytes, i64, Bytes)> {
        let now = self.history.at(at);
        let rows = now.iter().filter(|(key, _)| interval.contains(key));
        let value = |version: &Version| version.live.as_ref().expect("it lives").value.clone();
        rows.map(|(key, version)| (key.clone(), version.modified, value(version))).take(limit).collect()
    }
}

#[derive(Clone, Debug)]
enum Step {
    Change(Vec<(u8, bool)>, bool),
    Begin,
    /// The read, first key, end (or `None`), revisions back (`None` asks for a revision that does not exist yet),
    /// limit, and whether the read ends afterwards.
    List(usize, u8, Option<u8>, Option<i64>, usize, bool),
    Replace,
}

fn step() -> impl Strategy<Value = Step> {
    let list = (0usize..4, 0u8..60, prop::option::of(0u8..70), prop::option::of(0i64..4), 1usize..80, any::<bool>());
    prop_oneof![
        6 => (prop::collection::vec((0u8..60, prop::bool::weighted(0.7)), 1..8), prop::bool::weighted(0.2))
            .prop_map(|(keys, meanwhile)| Step::Change(keys, meanwhile)),
        3 => Just(Step::Begin),
        8 => list.prop_map(|(read, from, to, back, limit, over)| Step::List(read, from, to, back.map(|back| back / 3), limit, over)),
        1 => Just(Step::Replace),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]
    #[test]
    fn cached_read_matches_its_view(steps in prop::collection::vec(step(), 1..120)) {
        let mut world = World::new(SMALL);
        for step in steps {
            match step {
                Step::Change(keys, meanwhile) => world.change(&keys, meanwhile),
                Step::Begin => world.begin(),
                Step::Replace => {
                    world.cache.close();
                    world.begin();
                    world.cache.open();
                }
                Step::List(read, from, to, back, limit, over) => {
                    if world.reads.is_empty() {
                        world.begin();
                    }
                    let index = read % world.reads.len();
                    let revision = world.reads[index].1;
                    let at = back.map_or(i64::MAX, |back| (revision - back).max(1));
                    let interval = Interval::new(&key(from), &to.map_or(Bytes::from_static(b"\0"), key));
                    let (found, _) = world.list(&world.reads[index], &interval, at, limit);
                    prop_assert_eq!(found, world.truth(&interval, at.min(revision), limit));
                    if over {
                        world.reads.remove(index);
                    }
                }
            }
            let inner = world.cache.inner.lock();
            prop_assert!(inner.bytes <= SMALL.bytes, "{} bytes", inner.bytes);
            prop_assert_eq!(inner.bytes, inner.parts.values().map(|held| held.part.bytes()).sum::<usize>());
            prop_assert_eq!(inner.recent_bytes, inner.recent.iter().map(Changed::bytes).sum::<usize>());
            let mut ends = inner.parts.values().map(|held| &held.part.span).peekable();
            while let Some(span) = ends.next() {
                prop_assert!(ends.peek().is_none_or(|next| span.to.as_ref().is_some_and(|to| *to <= next.from)));
            }
        }
    }
}

#[test]
fn listed_range_is_served_from_cache_even_after_writes() {
    let mut world = World::new(Sizes { bytes: 1 << 20, ..SMALL });
    world.change(&(0..40).map(|number| (number, true)).collect::<Vec<_>>(), false);
    let all = Interval::From(Bytes::new());
    for round in 0..6 {
        world.begin();
        let read = world.reads.pop().expect("it has begun");
        let (rows, scans) = world.list(&read, &all, read.1, usize::MAX);
        assert_eq!(rows, world.truth(&all, read.1, usize::MAX));
        assert_eq!(scans, usize::from(round == 0), "round {round}");
        world.change(&[(7, true), (8, false), (50 + round, true)], false);
    }
}

#[test]
fn range_that_is_written_but_not_read_is_evicted() {
    let mut world = World::new(Sizes { bytes: 1 << 20, ..SMALL });
    world.change(&(0..40).map(|number| (number, true)).collect::<Vec<_>>(), false);
    world.begin();
    let read = world.reads.pop().expect("it has begun");
    world.list(&read, &Interval::From(Bytes::new()), read.1, usize::MAX);
    drop(read);
    assert_eq!(world.cache.inner.lock().parts.len(), 10);
    for _ in 0..20 {
        world.change(&(0..40).map(|number| (number, true)).collect::<Vec<_>>(), false);
    }
    let inner = world.cache.inner.lock();
    assert_eq!((inner.parts.len(), inner.bytes, inner.recent.len()), (0, 0, 40));
}
