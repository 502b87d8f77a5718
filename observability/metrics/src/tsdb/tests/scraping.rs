//! The samples that a scrape stores or rejects, the series that it ends, and concurrent queries.

use std::os::unix::fs::PermissionsExt;

use super::*;
use crate::series::Test;

#[test]
fn a_series_ends_once_when_its_target_lacks_it() {
    let store = Store::new(OPTIONS);
    store.scrape("t", START, &[("a", 1.0), ("b", 2.0)]);
    store.scrape("t", START + 1, &[("a", 1.0)]);
    store.cut();
    assert_eq!(store.tsdb.data.read().head.len(), 1, "the ended series is freed");
    store.scrape("t", START + 2, &[]);
    store.scrape("t", START + 3, &[]);
    assert_eq!(store.show(), "a 1@0 1@1 stale@2; b 2@0 stale@1");
    assert_eq!((store.tsdb.usage().series, store.tsdb.intake.lock().targets.len()), (0, 0));
}

#[test]
fn a_series_that_moves_to_another_target_does_not_end() {
    let store = Store::new(OPTIONS);
    store.scrape("t", START, &[("a", 1.0)]);
    store.scrape("u", START + 1, &[("a", 2.0)]);
    store.scrape("t", START + 2, &[]);
    assert_eq!(store.show(), "a 1@0 2@1");
}

#[test]
fn own_times_count_if_they_are_near_and_new() {
    let store = Store::new(OPTIONS);
    let add = |at, own| {
        let counts = store.tsdb.scrape("t", START + at, |scrape| scrape.add(&[(NAME, "a")], Some(START + own), 1.0));
        counts.map(|counts| (counts.added, counts.refused)).expect("scraped")
    };
    assert_eq!(
        [add(10, 5), add(20, 5), add(30, 4), add(40, HOUR), add(50, 900)],
        [(1, 0), (0, 0), (0, 1), (1, 1), (1, 0)]
    );
    store.scrape("t", START + 60, &[]);
    assert_eq!(store.show(), "a 1@5 1@40 1@900 stale@901");
    assert!(store.tsdb.scrape("t", Millis::MAX, |_| ()).is_err());
}

#[test]
fn labels_are_put_in_order_or_refused() {
    let store = Store::new(OPTIONS);
    let fill = |scrape: &mut Scrape<'_>| {
        scrape.add(&[("z", "1"), ("e", ""), (NAME, "a"), ("z", "2"), ("e", "late")], None, 1.0);
        scrape.add(&[(NAME, "a"), ("z", "1")], None, 2.0);
        scrape.add(&[("z", "no name")], None, 1.0);
        scrape.add(&[(NAME, "a"), ("", "1")], None, 1.0);
        scrape.add(&[(NAME, &"a".repeat(limits::KEY_BYTES))], None, 1.0);
        scrape.add(&[(NAME, "a"); limits::LABELS + 1], None, 1.0);
    };
    assert_eq!(store.tsdb.scrape("t", START, fill).expect("scraped"), ScrapeCounts { added: 1, refused: 4 });
    assert_eq!(store.all(), [([(NAME, "a"), ("z", "1")].into_iter().collect(), vec![(START, 1f64.to_bits())])].into());
}

#[test]
fn series_beyond_the_limit_wait_until_others_end() {
    let store = Store::new(Options { series: 2, ..OPTIONS });
    assert_eq!(store.scrape("t", START, &[("a", 1.0), ("b", 1.0), ("c", 1.0)]), ScrapeCounts { added: 2, refused: 1 });
    store.scrape("t", START + 1, &[("b", 1.0)]);
    assert_eq!(
        store.scrape("t", START + 2, &[("c", 1.0), ("a", 1.0), ("b", 1.0)]),
        ScrapeCounts { added: 2, refused: 1 }
    );
}

#[test]
fn an_allowed_excess_is_bounded_and_survives_a_restart() {
    let mut store = Store::new(Options { series: 1, ..OPTIONS });
    store.scrape("t", START, &[("a", 1.0)]);
    let counts = store.tsdb.scrape("u", START, |scrape| {
        scrape.allow_excess(1);
        scrape.add(&[(NAME, "b")], None, 2.0);
        scrape.add(&[(NAME, "c")], None, 3.0);
    });
    assert_eq!(counts.expect("scraped"), ScrapeCounts { added: 1, refused: 1 });
    store.scrape("t", START + 1, &[("a", 1.0), ("d", 4.0)]);
    store.tsdb.maintain(START + 1).expect("synced");
    store.restart();
    assert_eq!(store.show(), "a 1@0 1@1; b 2@0");
}

#[test]
fn constant_series_take_no_bytes_of_samples() {
    let store = Store::new(OPTIONS);
    (0..1000).for_each(|round| _ = store.scrape("t", START + round * ROUND, &[("a", 0.1)]));
    assert_eq!(store.tsdb.data.read().head.bytes(), 0);
    store.cut();
    assert!(store.bytes() < 250, "{} bytes", store.bytes());
    assert_eq!(store.samples(), 1000);
}

#[test]
fn queries_and_scrapes_hold_no_lock_while_they_call_back() {
    let store = Store::new(OPTIONS);
    store.scrape("t", START, &[("a", 1.0), ("b", 1.0)]);
    store.cut();
    store.tsdb.scrape("u", START, |_| assert_eq!(store.samples(), 2)).expect("scraped");
    let mut seen = 0;
    let mut each = |_: &Labels, samples: &[Sample]| {
        seen += samples.len();
        store.scrape("t", START + seen as Millis, &[("new", 1.0)]);
        store.cut();
        store.tsdb.maintain(START + DAY).expect("merged");
        ControlFlow::Continue(())
    };
    store.tsdb.select(&[], START..=START + DAY, &mut each).expect("selected");
    assert_eq!((seen, store.files("block").len()), (2, 1));
}

#[test]
fn the_index_leads_to_the_few_pages_of_a_label() {
    let mut store = Store::new(OPTIONS);
    store.run(START..START + 1, ROUND, 20_000);
    store.restart();
    store.cut();
    let block = Arc::clone(&store.tsdb.data.read().blocks[0]);
    let file = fs::File::open(&store.files("block")[0]).expect("opened");
    let pages = |matchers: &[Matcher]| index::pages(&file, block.summary.directory, matchers).expect("read").len();
    assert!(pages(&[]) > 5);
    for pod in (0..20_000).step_by(397) {
        let matchers = [Matcher::equals(NAME, "m"), Matcher::equals("pod", &pod.to_string())];
        assert_eq!((pages(&matchers), store.select(&matchers, START..=START).len()), (1, 1));
    }
    let ends = [Matcher { name: "pod".into(), test: Test::pattern("0|9999").expect("pattern"), is_negated: false }];
    assert_eq!((pages(&ends), store.select(&ends, START..=START).len()), (2, 2));
}

#[test]
fn a_block_with_too_many_labels_for_an_index_is_read_whole() {
    let mut writer = block::Writer::new(Vec::new(), u64::MAX).expect("begun");
    let value = |number: usize| format!("{number:05}{}", "x".repeat(4000));
    for number in 0..limits::INDEX_BYTES / 4000 + 9 {
        let mut key = Vec::new();
        assert!(key::put(&[(NAME, &value(number))], &mut key));
        writer.add(&key, &[Sample { at: START, value: 1.0 }]).expect("added");
    }
    let (bytes, summary) = writer.finish(Default::default(), Vec::new()).expect("finished");
    let (bytes, matchers) = (bytes.as_slice(), [Matcher::equals(NAME, &value(7))]);
    assert!(index::pages(&bytes, summary.directory, &matchers).expect("read").len() > 1000);
    let mut cursor = block::BlockCursor::new(&bytes, &summary, &matchers, ALL_TIME).expect("opened");
    assert!(cursor.advance().expect("read") && key::labels(cursor.key()).get(NAME) == value(7));
}

#[test]
fn files_are_closed_to_others() {
    let store = Store::new(OPTIONS);
    store.run(START..START + HOUR, 20 * MINUTE, 1);
    let mode = |path: &Path| fs::metadata(path).expect("mode").permissions().mode() & 0o777;
    assert_eq!(mode(store.directory.path()), 0o700);
    assert_eq!(store.files("").iter().map(|path| mode(path)).collect::<Vec<_>>(), [0o600; 2]);
}

#[test]
fn configured_series_are_capped_exactly_at_their_limit() {
    let most = limits::SERIES;
    for series in most - 1..=most + 1 {
        assert_eq!(Store::new(Options { series, ..OPTIONS }).tsdb.policy.series, series.min(most));
    }
}
