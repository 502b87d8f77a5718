//! Files that are changed at every byte, truncated at every length, or invalid despite a valid checksum.

use super::*;

/// Has one block of three rounds, and three more rounds in its log.
fn filled() -> Store {
    let store = Store::new(OPTIONS);
    for round in 0..6 {
        let samples = [("a", 1.0), ("b", (round * round) as f64 / 8.0), ("c", 1.0 / (3.0 + round as f64))];
        store.scrape("t", START + round * MINUTE + round % 2, &samples[..3 - usize::from(round % 3 == 2)]);
        store.tsdb.maintain(START).expect("maintained");
        if round == 2 {
            store.cut();
        }
    }
    store
}

fn spoiled(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    (0..bytes.len()).flat_map(|index| {
        let changed = |mask: u8| [&bytes[..index], &[bytes[index] ^ mask], &bytes[index + 1..]].concat();
        [changed(1), changed(0x80), changed(0xff), bytes[..index].to_vec()]
    })
}

/// The file with each of its frames corrupted in turn, and packed again with a valid checksum.
fn forged(file: &[u8], trailer: usize) -> Vec<Vec<u8>> {
    let (mut all, mut offset, end) = (Vec::new(), frame::FIRST as usize, file.len() - trailer);
    while offset < end {
        let (content, next) = frame::read(&file, offset as u64).expect("frame");
        let pack = |content: Vec<u8>| frame::pack(&content).expect("packed");
        all.extend(spoiled(&content).map(|content| [&file[..offset], &pack(content), &file[next as usize..]].concat()));
        offset = next as usize;
    }
    all
}

#[test]
fn a_damaged_log_keeps_its_whole_rounds_and_goes_on() {
    let mut store = filled();
    let (path, whole, mut counts) = (store.files("log").remove(0), store.all(), BTreeMap::new());
    for bytes in spoiled(&fs::read(&path).expect("read")) {
        fs::write(&path, bytes).expect("written");
        store.restart();
        assert!(store.all().iter().all(|(labels, samples)| whole[labels].starts_with(samples)));
        let count = store.samples();
        *counts.entry(count).or_insert(0) += 1;
        store.run(START + 9 * MINUTE..START + 10 * MINUTE, MINUTE, 1);
        store.restart();
        assert_eq!(store.samples(), count + 1);
    }
    assert_eq!(counts.into_keys().collect::<Vec<_>>(), [9, 12, 15]);
}

#[test]
fn a_damaged_block_is_removed_and_leaves_a_gap() {
    let mut store = filled();
    let (path, whole) = (store.files("block").remove(0), store.all());
    for bytes in spoiled(&fs::read(&path).expect("read")) {
        fs::write(&path, bytes).expect("written");
        store.restart();
        let found = store.select(&[Matcher::equals(NAME, "b")], START..=START + DAY);
        assert!(found.len() == 1 && found.iter().all(|(labels, samples)| *samples == whole[labels][3..]));
        store.tsdb.maintain(START).expect("maintained");
        assert!(!path.exists());
        assert_eq!(store.gaps(START + 5 * MINUTE)[0].1, START + 3 * MINUTE + 1);
    }
}

#[test]
fn a_merge_does_not_hide_a_damaged_block() {
    let store = filled();
    store.cut();
    let paths = store.files("block");
    let mut bytes = fs::read(&paths[0]).expect("read");
    bytes[30] ^= 1;
    fs::write(&paths[0], bytes).expect("written");
    store.tsdb.maintain(START + DAY).expect("maintained");
    assert_eq!((store.files("block"), store.samples()), (paths[1..].to_vec(), 9));
}

#[test]
fn what_a_crash_leaves_of_a_cut_or_a_merge_does_no_harm() {
    let mut store = filled();
    let whole = store.all();
    let before: Vec<_> = store.files("").into_iter().map(|path| (fs::read(&path).expect("read"), path)).collect();
    store.tsdb.maintain(START + DAY).expect("cut and merged");
    let merged = store.files("block");
    before.iter().for_each(|(bytes, path)| fs::write(path, bytes).expect("written"));
    fs::write(store.directory.path().join("0000000003.new"), "half").expect("written");
    store.restart();
    assert_eq!((store.all(), store.files("block"), store.files("new")), (whole, merged, vec![]));
}

#[test]
fn a_damaged_export_is_refused_whole() {
    let (store, time) = (Store::new(OPTIONS), START..START + HOUR);
    for bytes in spoiled(&filled().tsdb.export(time.clone()).expect("exported").block) {
        assert_eq!(store.tsdb.import(time.clone(), &bytes).expect_err("refused").kind(), io::ErrorKind::InvalidData);
    }
    assert_eq!((store.bytes(), store.tsdb.gaps(time.end).len()), (0, 1));
}

#[test]
fn a_damaged_floor_is_forgotten() {
    let mut store = Store::new(OPTIONS);
    store.tsdb.block_dir.set_floor(START - HOUR, OPTIONS.bytes).expect("written");
    store.restart();
    assert_eq!(store.gaps(START), [(START - HOUR, START)]);
    let path = store.files("floor").remove(0);
    for bytes in spoiled(&fs::read(&path).expect("read")) {
        fs::write(&path, bytes).expect("written");
        store.restart();
        assert_eq!(store.gaps(START), [(START - 14 * DAY, START)]);
    }
}

#[test]
fn wrong_content_under_a_right_checksum_stops_nothing() {
    let source = filled();
    for (ending, trailer) in [("block", 8), ("log", 0)] {
        let path = source.files(ending).remove(0);
        for bytes in forged(&fs::read(&path).expect("read"), trailer) {
            let mut store = Store::new(OPTIONS);
            fs::write(store.directory.path().join(path.file_name().expect("name")), &bytes).expect("written");
            store.restart();
            // Some changes yield another valid block.
            drop(store.tsdb.import(START..START + HOUR, &bytes));
            store.select(&[Matcher::equals(NAME, "b")], START..=START + DAY);
            store.run(START + 9 * MINUTE..START + 10 * MINUTE, MINUTE, 1);
            store.tsdb.maintain(START + DAY).expect("maintained");
            store.tsdb.gaps(START + DAY);
            assert_eq!(store.select(&[Matcher::equals("pod", "0")], START..=START + DAY).len(), 1);
        }
    }
}
