//! The spool on a real disk: restarts, damage, and readers that are behind.

use std::sync::Arc;

use tempfile::TempDir;

use super::*;
use crate::batch::{BATCH_BYTES, Lines, Stream, put_bytes};

/// A batch that is known by the time of its line, and has about `bytes` when it is compressed.
fn batch(name: i64, bytes: usize) -> Batch {
    let (mut text, mut lines) = (vec![0; bytes], Lines::default());
    rng::seed(name as u64);
    rng::fill(&mut text);
    lines.push(name, &text);
    Batch { streams: vec![Stream { labels: Arc::default(), lines }] }
}

fn open(directory: &TempDir) -> Spool {
    Spool::open(&directory.path().join("spool"), 1 << 20).expect("opened")
}

fn append(spool: &Spool, names: std::ops::Range<i64>, bytes: usize) {
    names.for_each(|name| spool.append(&batch(name, bytes), name.to_string().as_bytes()).expect("appended"));
}

/// The names of all batches after `cursor`, and how many were missed.
fn pull(spool: &Spool, cursor: &mut String) -> (Vec<i64>, u64) {
    let (mut names, mut missed) = (Vec::new(), 0);
    loop {
        let page = Page::decode(&spool.read(cursor).expect("read")).expect("a page");
        names.extend(page.batches().map(|batch| batch.expect("a batch").streams[0].lines.times()[0]));
        (*cursor, missed) = (page.cursor, missed + page.missed);
        if !page.has_more {
            return (names, missed);
        }
    }
}

#[test]
fn readers_go_on_at_their_own_cursors_after_a_restart() {
    let (directory, mut early, mut late) = (TempDir::new().expect("directory"), String::new(), String::new());
    let spool = open(&directory);
    assert_eq!((pull(&spool, &mut early), spool.note()), ((vec![], 0), vec![]));
    append(&spool, 8..11, 30_000);
    assert_eq!(pull(&spool, &mut early), (vec![8, 9, 10], 0));
    let spool = open(&directory);
    assert_eq!(spool.note(), b"10");
    append(&spool, 3..4, 10);
    assert_eq!((pull(&spool, &mut early), pull(&spool, &mut late)), ((vec![3], 0), (vec![8, 9, 10, 3], 0)));
    assert_eq!((pull(&spool, &mut early), open(&directory).note()), ((vec![], 0), b"3".to_vec()));
    assert_eq!(fs::metadata(&spool.directory).expect("directory").permissions().mode() & 0o777, 0o700);
}

#[test]
fn the_oldest_go_and_are_counted_as_missed() {
    let (directory, mut cursor) = (TempDir::new().expect("directory"), String::new());
    let spool = open(&directory);
    append(&spool, 0..2, 20_000);
    pull(&spool, &mut cursor);
    append(&spool, 2..80, 20_000);
    let files = fs::read_dir(&spool.directory).expect("list").flatten();
    assert!((900_000..=1 << 20).contains(&files.map(|file| file.metadata().expect("file").len()).sum::<u64>()));
    let (names, missed) = pull(&spool, &mut cursor);
    assert_eq!(names, Vec::from_iter(2 + missed as i64..80));
    append(&spool, 80..81, 2 << 20);
    assert_eq!(pull(&open(&directory), &mut String::new()), (vec![80], 80), "the newest stays, however large");
}

#[test]
fn a_page_ends_at_its_size_and_has_at_least_one_batch() {
    let directory = TempDir::new().expect("directory");
    let spool = Spool::open(directory.path(), DEFAULT_BYTES).expect("opened");
    append(&spool, 0..3, 400_000);
    append(&spool, 3..4, BATCH_BYTES - 100_000);
    assert_eq!(
        spool.append(&batch(0, BATCH_BYTES), b"").map_err(|error| error.kind()),
        Err(io::ErrorKind::InvalidInput)
    );
    let mut page = Page::default();
    for want in [(2, true), (1, true), (1, false), (0, false)] {
        page = Page::decode(&spool.read(&page.cursor).expect("read")).expect("a page");
        assert_eq!((page.batches().flatten().count(), page.has_more), want);
    }
}

#[test]
fn a_cursor_that_is_not_of_this_spool_reads_from_the_oldest() {
    let (directory, mut old) = (TempDir::new().expect("directory"), String::new());
    let spool = open(&directory);
    append(&spool, 0..1, 10);
    pull(&spool, &mut old);
    fs::remove_dir_all(&spool.directory).expect("wiped");
    let spool = open(&directory);
    append(&spool, 1..3, 10);
    let (id, most) = (spool.id, u64::MAX);
    for mut cursor in [old, "é-".into(), format!("{id:x}-0-0"), format!("{id:x}-{most:x}-{most:x}-{most:x}")] {
        assert_eq!(pull(&spool, &mut cursor), (vec![1, 2], 0));
    }
}

#[test]
fn an_append_that_is_torn_or_damaged_anywhere_goes_whole() {
    let (directory, mut ahead) = (TempDir::new().expect("directory"), String::new());
    let spool = open(&directory);
    append(&spool, 0..1, 1);
    let first = spool.bytes() as usize;
    spool.append_encoded(&[batch(1, 1).encode(), batch(2, 1).encode()], b"second").expect("appended");
    pull(&spool, &mut ahead);
    let whole = fs::read(spool.path(0)).expect("file");
    for at in (first + 1..whole.len()).step_by(3) {
        let mut broken = whole.clone();
        if at % 2 == 0 {
            broken.truncate(at)
        } else {
            broken[at] ^= 0x10
        }
        fs::remove_file(spool.path(1)).ok();
        fs::write(spool.path(0), broken).expect("written");
        drop(open(&directory));
        let spool = open(&directory);
        assert_eq!(spool.note(), b"0");
        append(&spool, 3..4, 500);
        assert_eq!((pull(&spool, &mut String::new()).0, pull(&spool, &mut ahead.clone()).0), (vec![0, 3], vec![3]));
    }
}

#[test]
fn damage_in_an_old_file_costs_only_the_rest_of_that_file() {
    let directory = TempDir::new().expect("directory");
    let spool = open(&directory);
    append(&spool, 0..6, 20_000);
    File::options().write(true).open(spool.path(0)).expect("file").write_all_at(b"damage", 30_000).expect("written");
    assert_eq!(pull(&open(&directory), &mut String::new()), (vec![0, 3, 4, 5], 2));
}

#[test]
fn a_failed_append_leaves_nothing_and_the_next_one_succeeds() {
    let directory = TempDir::new().expect("directory");
    let spool = open(&directory);
    append(&spool, 0..1, 40_000);
    fs::create_dir(spool.path(1)).expect("in the way of the next file");
    assert!(spool.append(&batch(1, 40_000), b"1").is_err());
    assert_eq!(spool.note(), b"0");
    fs::remove_dir(spool.path(1)).expect("removed");
    let mut left = Vec::new();
    Record { number: 1, batch: &batch(1, 1).encode(), note: b"" }.put(&mut left);
    File::options().write(true).open(spool.path(0)).expect("file").write_all_at(&left, spool.bytes()).expect("written");
    append(&spool, 2..3, 40_000);
    assert_eq!(pull(&open(&directory), &mut String::new()), (vec![0, 2], 0));
}

#[test]
fn a_long_note_that_changes_little_takes_little_room() {
    let directory = TempDir::new().expect("directory");
    let (spool, mut note) = (open(&directory), vec![0; 10_000]);
    rng::seed(1);
    rng::fill(&mut note);
    for round in 0..20 {
        note[round * 100] ^= 1;
        spool.append(&batch(0, 1), &note).expect("appended");
    }
    assert!(spool.bytes() < 12_000);
    assert_eq!(open(&directory).note(), note);
}

#[test]
fn hostile_pages_are_refused() {
    let page = |batch: &[u8], count: usize| {
        let mut encoded = Page::default().encode();
        (0..count).for_each(|_| put_bytes(&mut encoded, batch));
        encoded
    };
    let bomb = [vec![1], zstd::bulk::compress(&vec![0; BATCH_BYTES], 1).expect("compressed")].concat();
    let small = batch(0, 1).encode();
    assert!(Page::decode(&page(&bomb, 1)).expect("a page").batches().all(|batch| batch.is_err()));
    let mut strange = Page::default();
    strange.cursor = "a&b=c".to_owned();
    let (cut, huge) = (page(&small, 1)[..20].to_vec(), vec![1; PAGE_BYTES + 1]);
    for encoded in [vec![], cut, huge, strange.encode(), page(&bomb, 9), page(&small, 4097), page(b"junk", 1)] {
        assert!(Page::decode(&encoded).is_err());
    }
}
