//! Retention by age and size, gaps, export and import, wrong clocks and a full disk.

use super::*;

#[test]
fn old_blocks_go_and_the_others_are_merged() {
    let store = Store::new(OPTIONS);
    let end = START + 17 * DAY;
    store.run(START..end, 30 * MINUTE, 1);
    let oldest = store.tsdb.usage().oldest.expect("samples");
    assert!((end - 15 * DAY - HOUR..=end - 14 * DAY).contains(&oldest), "{} hours", (end - oldest) / HOUR);
    assert_eq!(store.samples() as Millis, (end - oldest) / (30 * MINUTE));
    assert!(store.files("block").len() < 30);
}

#[test]
fn files_stay_within_their_bytes_and_what_was_dropped_is_no_gap() {
    let mut store = Store::new(Options { bytes: 100_000, ..OPTIONS });
    let end = START + 12 * HOUR;
    for at in (START..end).step_by(MINUTE as usize) {
        store.run(at..at + 1, MINUTE, 30);
        assert!(store.bytes() <= 100_000 && store.bytes() - store.tsdb.usage().bytes < 64);
    }
    let oldest = store.tsdb.usage().oldest.expect("samples");
    assert!(store.bytes() > 80_000 && oldest > START);
    assert_eq!(store.samples() as Millis, 30 * (end - oldest) / MINUTE);
    store.restart();
    assert_eq!(store.gaps(end), []);
    store.options.bytes *= 2;
    store.restart();
    assert_eq!(store.gaps(end), [(end - 14 * DAY, oldest)]);
}

#[test]
fn gaps_are_filled_from_another_store() {
    let (mut store, other, now) = (Store::new(OPTIONS), Store::new(OPTIONS), START + 3 * DAY);
    other.run(START..now, HOUR, 2);
    store.run(START..START + 5 * MINUTE, 2 * MINUTE, 0);
    store.run(now - MINUTE..now, ROUND, 0);
    store.restart();
    assert_eq!(store.gaps(now), [(now - 14 * DAY, START), (START + 4 * MINUTE + 1, now - MINUTE)]);
    let exports: Vec<_> = store.tsdb.gaps(now).into_iter().map(|gap| store.import_from(&other, gap)).collect();
    store.restart();
    assert_eq!((exports, store.gaps(now)), (vec![1, 3], vec![]));
    assert_eq!(store.all(), other.select(&[], START + 1..=now));
}

#[test]
fn an_export_ends_early_if_it_would_be_large() {
    let parts = [(START..START + DAY, 10 * limits::EXPORT_WEIGHT)];
    let end = plan::export_end(&parts, &(0..START + 9 * DAY), DAY);
    assert!((START + DAY / 20..START + DAY / 10).contains(&end));

    // More samples of one series than a block takes, which the weight does not show.
    let (store, other, count) = (Store::new(OPTIONS), Store::new(OPTIONS), limits::BLOCK_SAMPLES as Millis + 9);
    for at in START..START + count {
        other.scrape("t", at, &[("a", 1.0)]);
        if at % 20_000 == 0 {
            other.tsdb.maintain(at).expect("maintained");
        }
    }
    assert_eq!(store.import_from(&other, START..START + count), 2);
    store.tsdb.maintain(START + 2 * DAY).expect("maintained");
    assert_eq!(store.samples() as Millis, count);
}

#[test]
fn an_import_with_samples_of_another_time_is_refused() {
    let (store, other) = (Store::new(OPTIONS), Store::new(OPTIONS));
    other.run(START..START + MINUTE, ROUND, 1);
    let export = other.tsdb.export(START..START + HOUR).expect("exported");
    let kind = |time| store.tsdb.import(time, &export.block).expect_err("refused").kind();
    assert_eq!(kind(START + 1..START + HOUR), io::ErrorKind::InvalidData);
    assert_eq!(kind(START..START + ROUND), io::ErrorKind::InvalidData);
    assert_eq!(kind(START..START), io::ErrorKind::InvalidInput);
    assert_eq!(store.bytes(), 0);
}

#[test]
fn a_clock_that_is_wrong_for_an_hour_loses_nothing() {
    for jump in [9000 * DAY, -9000 * DAY] {
        let mut store = Store::new(OPTIONS);
        store.run(START..START + HOUR, 10 * MINUTE, 1);
        store.run(START + jump..START + jump + HOUR, 10 * MINUTE, 1);
        store.restart();
        store.run(START + 2 * HOUR..START + 3 * HOUR, 10 * MINUTE, 1);
        assert_eq!(store.select(&[], START..=START + DAY).values().map(Vec::len).sum::<usize>(), 12);
    }
}

#[test]
fn a_clock_that_stays_ahead_is_believed() {
    let (store, later) = (Store::new(OPTIONS), START + 100 * DAY);
    store.run(START..START + HOUR, 10 * MINUTE, 1);
    store.run(later..later + 7 * HOUR, 10 * MINUTE, 1);
    assert_eq!(store.tsdb.usage().oldest, Some(later));
}

#[test]
fn blocks_of_a_wrong_future_give_way_to_the_present() {
    let store = Store::new(Options { bytes: 50_000, ..OPTIONS });
    store.run(START + 900 * DAY..START + 900 * DAY + 4 * HOUR, MINUTE, 30);
    store.run(START..START + HOUR, MINUTE, 30);
    assert_eq!(store.select(&[], START..=START + DAY).values().map(Vec::len).sum::<usize>(), 60 * 30);
    assert_eq!(store.gaps(START + HOUR), [(START + HOUR - 14 * DAY, START)]);
}

#[test]
fn a_full_disk_bounds_the_head_and_heals() {
    let mut store = Store::new(OPTIONS);
    let (path, away) = (store.directory.path().to_owned(), store.directory.path().with_extension("away"));
    store.run(START..START + 1, SECOND, 1000);
    store.tsdb.intake.lock().log.set_writable(&path, false);
    fs::rename(&path, &away).expect("moved");
    let (mut at, mut added) = (START, 1000);
    loop {
        at += SECOND;
        let counts = store.fill(at, 1000);
        added += counts.added;
        if at % (100 * SECOND) == 0 {
            assert!(store.tsdb.maintain(at).is_err());
        }
        assert!(store.tsdb.data.read().head.bytes() <= limits::HEAD_OVERFILL * limits::HEAD_BYTES_LEAST + 64);
        if counts.refused > 0 {
            break;
        }
    }
    fs::rename(&away, &path).expect("moved back");
    store.tsdb.intake.lock().log.set_writable(&path, true);
    store.tsdb.maintain(at).expect("healed");
    store.run(at + SECOND..at + 2 * SECOND, SECOND, 1000);
    store.restart();
    assert_eq!(store.samples(), added + 1000);
}
