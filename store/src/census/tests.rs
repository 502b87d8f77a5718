//! The census compared with a model that remembers every revision.

use proptest::prelude::*;

use super::*;
use crate::mvcc::key::Span;
use crate::tests::history::{History, change};

fn key(number: u8) -> Bytes {
    Bytes::from(format!("k{number:03}"))
}

struct World {
    census: Census,
    history: History,
    revision: i64,
}

impl World {
    fn new() -> Self {
        let census = Census::with(Sizes { bucket: 3, buckets: 12, recent: 20 });
        census.reset(1);
        Self { census, history: History::default(), revision: 1 }
    }

    /// Writes one revision that puts and deletes.
    fn change(&mut self, keys: &[(u8, bool)]) {
        self.revision += 1;
        let (changes, now) =
            change(&self.history, self.revision, keys.iter().map(|(number, put)| (key(*number), *put)));
        self.census.record(&changes);
        self.history.0.insert(self.revision, now);
    }

    fn count(&self, interval: &Interval, at: i64) -> Option<i64> {
        self.count_in(&self.history, interval, at)
    }

    /// Counts in a state that differs from the one reported to the census, which shows which keys are read.
    fn count_in(&self, history: &History, interval: &Interval, at: i64) -> Option<i64> {
        self.census.count(history, &|| false, interval, at).expect("no error")
    }

    fn buckets(&self) -> Vec<(Bytes, Option<i64>)> {
        self.census.inner.lock().buckets.clone().into_iter().collect()
    }

    fn truth(&self, interval: &Interval, at: i64) -> i64 {
        let span = Span::of(interval).expect("a range");
        i64::try_from(self.history.at(at).keys().filter(|key| span.has(key)).count()).expect("few")
    }
}

#[derive(Clone, Debug)]
enum Step {
    Change(Vec<(u8, bool)>),
    /// First key, end (or `None`), revisions back.
    Count(u8, Option<u8>, i64),
    Reset,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => prop::collection::vec((0u8..60, prop::bool::weighted(0.6)), 1..6).prop_map(Step::Change),
        4 => (0u8..60, prop::option::of(0u8..70), 0i64..12).prop_map(|(from, to, back)| Step::Count(from, to, back)),
        1 => Just(Step::Reset),
    ]
}

#[test]
fn reported_changes_do_not_pin_log_entries_in_memory() {
    let entry = Bytes::from(vec![b'k'; 1000]);
    let history = History::default();
    let (changes, _) = change(&history, 2, [(entry.slice(10..12), true)]);
    let census = Census::with(Sizes { bucket: 3, buckets: 12, recent: 20 });
    census.reset(1);
    census.record(&changes);
    drop(changes);
    assert_eq!(census.inner.lock().recent.len(), 1);
    assert!(entry.is_unique());
}

proptest! {
    #[test]
    fn count_matches_scan_or_is_unknown(steps in prop::collection::vec(step(), 1..80)) {
        let mut world = World::new();
        for step in steps {
            match step {
                Step::Change(keys) => world.change(&keys),
                Step::Reset => world.census.reset(world.revision),
                Step::Count(from, to, back) => {
                    let at = (world.revision - back).max(1);
                    let interval = match to {
                        Some(to) if to <= from => continue,
                        Some(to) => Interval::Range(key(from), key(to)),
                        None => Interval::From(key(from)),
                    };
                    let count = world.count(&interval, at);
                    prop_assert!(count.is_none_or(|count| count == world.truth(&interval, at)), "{count:?}");
                    prop_assert!(count.is_some() || back > 0, "the newest revision is always known");
                    prop_assert!(world.buckets().len() <= 12);
                }
            }
        }
    }
}

#[test]
fn counted_range_is_not_scanned_again() {
    let mut world = World::new();
    (0..30).for_each(|number| world.change(&[(number, true)]));
    let all = Interval::From(Bytes::new());
    assert_eq!(world.count(&all, world.revision), Some(30));
    world.change(&[(40, true), (41, true), (3, false)]);
    let nothing = History::default();
    let counted = world.count_in(&nothing, &all, world.revision);
    assert_eq!(counted, Some(31), "nothing had to be read");
    // The interval has a part of the first bucket, and all of the others.
    let most = Interval::From(key(1));
    let counted = world.count_in(&nothing, &most, world.revision);
    assert_eq!(
        counted,
        Some(31 - 3),
        "only what the interval has of the bucket it begins in is read, and there it found nothing"
    );
}

#[test]
fn interrupted_read_keeps_partial_count() {
    let mut world = World::new();
    (0..30).for_each(|number| world.change(&[(number, true)]));
    let all = Interval::From(Bytes::new());
    let interrupted = world.census.count(&world.history, &|| true, &all, world.revision).expect("no error");
    assert_eq!(interrupted, None);
    assert_eq!(world.buckets().last(), Some(&(key(27), None)), "the last piece may lack keys");
    assert_eq!(world.count_in(&History::default(), &all, world.revision), Some(27), "only the last is read");
}

#[test]
fn uncounted_range_is_scanned_only_as_far_as_requested() {
    let mut world = World::new();
    (0..30).for_each(|number| world.change(&[(number, true)]));
    assert_eq!(world.count(&Interval::Range(key(10), key(14)), world.revision), Some(4));
    // Pieces have three keys; the last one was read to its end.
    let buckets = [(Bytes::new(), None), (key(10), Some(3)), (key(13), Some(3)), (key(16), None)];
    assert_eq!(world.buckets(), buckets);
    assert_eq!(world.count(&Interval::From(Bytes::new()), world.revision), Some(30));
}

#[test]
fn intervals_with_decreasing_starts_do_not_fill_table() {
    let mut world = World::new();
    (0..30).for_each(|number| world.change(&[(number, true)]));
    for number in (0..30).rev() {
        assert_eq!(world.count(&Interval::Range(key(number), key(number + 1)), world.revision), Some(1));
    }
    assert!(world.buckets().len() <= 1 + 30 / 3, "{:?}", world.buckets());
}

#[test]
fn concurrent_counts_are_all_correct() {
    let mut world = World::new();
    world.change(&(0..=255).map(|number| (number, true)).collect::<Vec<_>>());
    world.change(&(0..=255).step_by(3).map(|number| (number, false)).collect::<Vec<_>>());
    for _ in 0..50 {
        world.census.reset(1);
        std::thread::scope(|scope| {
            for from in [0, 0, 7, 100] {
                let (world, interval) = (&world, Interval::From(key(from)));
                scope.spawn(move || {
                    assert_eq!(world.count(&interval, world.revision), Some(world.truth(&interval, world.revision)));
                });
            }
        });
    }
}

#[test]
fn buckets_are_merged_when_too_many() {
    let mut world = World::new();
    world.change(&(0..=255).map(|number| (number, true)).collect::<Vec<_>>());
    let all = Interval::From(Bytes::new());
    assert_eq!(world.count(&all, world.revision), Some(256));
    assert!(world.buckets().len() <= 12);
    let unread = world.buckets().iter().filter(|(_, count)| count.is_none()).count();
    assert_eq!((unread, world.count_in(&History::default(), &all, world.revision)), (0, Some(256)));
}
