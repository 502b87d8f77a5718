//! The archive as its callers see it, against a plain list of lines.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;

use parking_lot::Mutex;
use pintle_base::rng::{self, below};
use tempfile::TempDir;

use super::*;
use crate::batch::{LINE_BYTES, Labels, Lines, Stream};
use crate::search::{Direction, FOUND_BYTES, Needle, SearchError, Selection, Source};

const HOUR: Nanos = 3_600_000_000_000;
const DAY: Nanos = 24 * HOUR;
const ROOMY: u64 = 1 << 30;
const ALL: Selection<'static> =
    Selection { streams: &|_| true, time: Nanos::MIN..Nanos::MAX, needles: &[], is_given_up: &|| false };

/// Pod, time and text.
type Line = (u64, Nanos, Vec<u8>);

fn open(directory: &TempDir, bytes: u64) -> Archive {
    Archive::open(directory.path(), Options { bytes, age: Duration::from_nanos(14 * DAY as u64) }).expect("opened")
}

fn fresh(bytes: u64) -> (TempDir, Archive) {
    let directory = tempfile::tempdir().expect("a directory");
    let archive = open(&directory, bytes);
    (directory, archive)
}

fn pod(labels: &Labels) -> u64 {
    labels["pod"].parse().expect("a number")
}

fn append(archive: &Archive, source: &str, cursor: &str, lines: &[Line]) -> io::Result<()> {
    let mut batches = lines.chunk_by(|one, other| one.0 == other.0).map(|run| {
        let mut lines = Lines::default();
        run.iter().for_each(|(_, at, text)| lines.push(*at, text));
        let labels = Arc::new(Labels::from([("pod".to_owned(), run[0].0.to_string())]));
        Batch { streams: vec![Stream { labels, lines }] }
    });
    archive.append(source, cursor, &mut batches)
}

fn first(archive: &Archive, selection: &Selection<'_>, direction: Direction, limit: usize) -> Vec<Line> {
    let entries = archive.first(selection, direction, limit, &|_, line| !line.ends_with(b"!")).expect("found");
    entries.into_iter().map(|entry| (pod(&entry.labels), entry.at, entry.line)).collect()
}

fn everything(archive: &Archive) -> Vec<Line> {
    first(archive, &ALL, Direction::Forward, usize::MAX)
}

fn scan(archive: &Archive, selection: &Selection<'_>, needs_text: bool) -> Vec<Line> {
    let found = Mutex::new(Vec::new());
    let scanned = archive.scan(selection, needs_text, &|labels, lines| {
        found.lock().extend(lines.map(|(at, line)| (pod(labels), at, line.to_vec())));
        ControlFlow::Continue(())
    });
    scanned.expect("scanned");
    sorted(found.into_inner())
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort();
    items
}

fn files(directory: &TempDir) -> Vec<PathBuf> {
    sorted(fs::read_dir(directory).expect("listed").map(|entry| entry.expect("an entry").path()).collect())
}

fn bytes_on_disk(directory: &TempDir) -> u64 {
    files(directory).iter().map(|path| fs::metadata(path).expect("a file").len().next_multiple_of(4096)).sum()
}

/// Lines that hardly compress, one for each time.
fn noise(times: Range<Nanos>, bytes: usize) -> Vec<Line> {
    times.map(|at| (0, at, (0..bytes).map(|_| 64 + below(192) as u8).collect())).collect()
}

fn some_lines(count: u64, around: Nanos) -> Vec<Line> {
    let word = |_| match below(12) {
        0..3 => format!("{:016x}", rng::u64()),
        3 => format!("\"status\":{}", below(600)),
        other => ["Error", "error ", "timeout", " ", "Größe", "!", "a", "10.0.0.7"][other as usize - 4].to_owned(),
    };
    let mut pod = 0;
    let line = |_| {
        pod = if below(8) == 0 { below(6) } else { pod };
        let at =
            if below(30) == 0 { [Nanos::MIN, Nanos::MAX - 1, 0][below(3) as usize] } else { around + below(20) as i64 };
        (pod, at, (0..below(8)).map(word).collect::<String>().into_bytes())
    };
    (0..count).map(line).collect()
}

fn some_needle(line: &[u8]) -> Needle {
    let begin = below(line.len() as u64 + 1) as usize;
    let text = &line[begin..line.len().min(begin + below(20) as usize)];
    Needle { text: if below(3) == 0 { text.to_ascii_uppercase() } else { text.to_vec() }, ignores_case: below(2) == 0 }
}

fn contains(line: &[u8], Needle { text, ignores_case }: &Needle) -> bool {
    let is_needle = |part: &[u8]| if *ignores_case { part.eq_ignore_ascii_case(text) } else { part == text };
    text.is_empty() || line.windows(text.len()).any(is_needle)
}

/// Compares each kind of search, with a random selection, to the model.
#[track_caller]
fn check_searches(archive: &Archive, model: &[Line]) {
    let sample = model.get(below(model.len() as u64) as usize).map_or(&b"absent"[..], |line| &line.2);
    let needles: Vec<_> = (0..below(3)).map(|_| some_needle(sample)).collect();
    let (pods, begin) = (rng::u64() | rng::u64(), below(200) as Nanos);
    let time = if below(2) == 0 { ALL.time } else { begin..begin + below(100) as Nanos };
    let selection = Selection { streams: &|labels| pods >> pod(labels) & 1 == 1, time, needles: &needles, ..ALL };
    let selected = || model.iter().filter(|(pod, at, _)| pods >> pod & 1 == 1 && selection.time.contains(at));
    let mut wanted: Vec<Line> =
        selected().filter(|line| needles.iter().all(|needle| contains(&line.2, needle))).cloned().collect();

    assert_eq!(scan(archive, &selection, true), sorted(wanted.clone()), "{needles:?}");
    let bare = scan(archive, &Selection { needles: &[], time: selection.time.clone(), ..selection }, false);
    assert_eq!(bare, sorted(selected().map(|(pod, at, _)| (*pod, *at, Vec::new())).collect()));
    let streams: Vec<u64> = archive.streams(&selection).expect("streams").iter().map(|labels| pod(labels)).collect();
    assert!(streams.is_sorted_by(|one, other| one < other) && streams.iter().all(|pod| pods >> pod & 1 == 1));
    assert!(wanted.iter().all(|line| streams.contains(&line.0)));

    wanted.retain(|line| !line.2.ends_with(b"!"));
    wanted.sort_by_key(|line| line.1);
    for direction in [Direction::Forward, Direction::Backward] {
        let limit = [0, 1, 7, 100, 5000][below(5) as usize];
        let found = first(archive, &selection, direction, limit);
        // Among streams, lines of one time have no order.
        assert!(found.iter().map(|line| line.1).eq(wanted.iter().take(limit).map(|line| line.1)), "{direction:?}");
        for pod in 0..6 {
            let mut wanted = wanted.iter().filter(|line| line.0 == pod);
            assert!(found.iter().filter(|line| line.0 == pod).all(|line| Some(line) == wanted.next()), "{direction:?}");
        }
        wanted.reverse();
    }
    let usage = archive.usage();
    assert_eq!((usage.lines, usage.oldest), (model.len() as u64, model.iter().map(|line| line.1).min()));
}

#[test]
fn searches_agree_with_a_list_through_seals_restarts_and_crashes() {
    for seed in 0..6 {
        rng::seed(seed);
        let (directory, mut archive) = fresh(LEAST_BYTES);
        let log = directory.path().join(log::NAME);
        // For each surviving append: its source, and the number of lines after it.
        let (mut model, mut appends, mut now) = (Vec::new(), Vec::<(String, usize)>::new(), 0);
        let mut sealed = 0;
        for step in 0..50 {
            match below(10) {
                0 => {
                    now += HOUR;
                    archive.maintain(now).expect("maintained");
                }
                1 => archive = open(&directory, LEAST_BYTES),
                2 => {
                    let (state, _) = archive.store.snapshot(&ALL.time);
                    let file = File::options().write(true).open(&log).expect("the log");
                    file.set_len(state.bytes - below(state.record_bytes() + 1)).expect("cut");
                    archive = open(&directory, LEAST_BYTES);
                    // The cursors alone show which appends survived.
                    appends.truncate(
                        ["a", "b"]
                            .map(|source| archive.cursor(source).parse().unwrap_or(0))
                            .into_iter()
                            .fold(0, usize::max),
                    );
                    assert!(appends.len() >= sealed, "seed {seed}");
                    model.truncate(appends.last().map_or(0, |last| last.1));
                }
                _ => {
                    let count = if below(20) == 0 { 3000 } else { below(60) };
                    let (source, lines) =
                        (["a", "b"][below(2) as usize], some_lines(count, step * 4 - below(3) as i64 * 20));
                    append(&archive, source, &(appends.len() + 1).to_string(), &lines).expect("appended");
                    model.extend(lines);
                    appends.push((source.to_owned(), model.len()));
                }
            }
            if archive.store.snapshot(&ALL.time).0.record_bytes() == 0 {
                sealed = appends.len();
            }
            for source in ["a", "b"] {
                let last = appends.iter().rposition(|append| append.0 == source);
                assert_eq!(archive.cursor(source), last.map_or(String::new(), |index| (index + 1).to_string()));
            }
            check_searches(&archive, &model);
        }
    }
}

#[test]
fn searches_agree_with_a_list_across_spans_and_chunks() {
    rng::seed(7);
    let ((_directory, archive), mut model) = (fresh(ROOMY), Vec::new());
    for step in 0..40 {
        let mut lines = some_lines(1000, step * 3);
        lines.extend((step % 10 == 0).then(|| (1, step, vec![b'x'; LINE_BYTES])));
        append(&archive, "a", "", &lines).expect("appended");
        model.extend(lines);
    }
    for now in [0, HOUR] {
        archive.maintain(now).expect("maintained");
        (0..8).for_each(|_| check_searches(&archive, &model));
    }
}

#[test]
fn a_log_cut_at_any_length_keeps_whole_appends_with_their_cursor() {
    let (directory, archive) = fresh(ROOMY);
    let (log, lines) = (directory.path().join(log::NAME), noise(0..6, 3));
    for count in [2, 4, 6] {
        append(&archive, "a", &count.to_string(), &lines[count - 2..count]).expect("appended");
    }
    let (whole, mut seen) = (fs::read(&log).expect("read"), BTreeSet::new());
    for length in 0..=whole.len() {
        // A power cut may leave zeros where the rest was to be.
        fs::write(&log, [&whole[..length], &vec![0; length % 2 * 64]].concat()).expect("written");
        let archive = open(&directory, ROOMY);
        let count = archive.cursor("a").parse().unwrap_or(0);
        append(&archive, "a", "6", &lines[count..]).expect("appended");
        assert_eq!(everything(&archive), lines, "{length}");
        seen.insert(count);
    }
    assert_eq!(seen, [0, 2, 4, 6].into());
}

#[test]
fn a_seal_that_did_not_replace_the_log_did_not_happen() {
    let (directory, archive) = fresh(LEAST_BYTES);
    let (log, lines) = (directory.path().join(log::NAME), noise(0..200, 1000));
    append(&archive, "a", "1", &lines[..1]).expect("appended");
    let before = fs::read(&log).expect("read");
    append(&archive, "a", "200", &lines[1..]).expect("appended");
    assert_eq!(files(&directory).len(), 2);
    fs::rename(&log, directory.path().join(log::NEW_NAME)).expect("renamed");
    fs::write(&log, before).expect("written");
    let archive = open(&directory, LEAST_BYTES);
    assert_eq!(
        (archive.cursor("a"), everything(&archive), files(&directory)),
        ("1".into(), lines[..1].into(), vec![log])
    );
}

#[test]
fn a_seal_that_cannot_write_keeps_nothing_and_heals() {
    for obstacle in [log::NEW_NAME, "000000000000.segment"] {
        let (directory, archive) = fresh(LEAST_BYTES);
        let (obstacle, lines) = (directory.path().join(obstacle), noise(0..200, 1000));
        append(&archive, "a", "1", &lines[..1]).expect("appended");
        fs::create_dir(&obstacle).expect("in the way");
        append(&archive, "a", "200", &lines[1..]).expect_err("no seal");
        assert_eq!(
            (archive.cursor("a"), everything(&archive), files(&directory).len()),
            ("1".into(), lines[..1].into(), 2)
        );
        fs::remove_dir(&obstacle).expect("out of the way");
        append(&archive, "a", "200", &lines[1..]).expect_err("not tried again yet");
        archive.maintain(0).expect("maintained");
        append(&archive, "a", "200", &lines[1..]).expect("appended");
        assert_eq!((archive.cursor("a"), everything(&open(&directory, LEAST_BYTES))), ("200".into(), lines));
    }
}

#[test]
fn damage_to_a_segment_costs_no_more_than_its_lines() {
    let (directory, archive) = fresh(ROOMY);
    let lines: Vec<Line> = (0..3).map(|at| (0, at, format!("a needle in {at}").into())).collect();
    for line in &lines {
        archive.maintain(line.1 * HOUR).expect("maintained");
        append(&archive, "a", "", std::slice::from_ref(line)).expect("appended");
    }
    let (path, needles) = (&files(&directory)[0], [Needle { text: "needle".into(), ignores_case: false }]);
    let (whole, mut lost) = (fs::read(path).expect("read"), 0);
    for index in (0..200).chain((200..whole.len()).step_by(37)) {
        let mut flipped = whole.clone();
        flipped[index] ^= 1 << (index % 8);
        for content in [&flipped[..], &whole[..index]] {
            fs::write(path, content).expect("written");
            let reopened = (index % 8 == 0).then(|| open(&directory, ROOMY));
            let archive = reopened.as_ref().unwrap_or(&archive);
            let found = first(archive, &Selection { needles: &needles, ..ALL }, Direction::Forward, 9);
            assert!(found == lines || found == lines[1..] && index < whole.len() - limits::PAGE_BYTES, "{index}");
            lost += lines.len() - found.len();
        }
    }
    assert!(lost > 100);
    fs::remove_file(path).expect("removed");
    assert_eq!(everything(&archive), lines[1..]);
    fs::write(directory.path().join(log::NAME), "no log").expect("written");
    assert_eq!(everything(&open(&directory, ROOMY)), lines[1..2]);
}

#[test]
fn damage_to_a_chunk_or_a_span_spares_the_others() {
    let (directory, archive) = fresh(ROOMY);
    let lines = noise(0..200, 10_000);
    lines.chunks(10).for_each(|lines| append(&archive, "a", "", lines).expect("appended"));
    let mut kept = lines.len();
    for now in [0, HOUR] {
        archive.maintain(now).expect("maintained");
        let path = &files(&directory)[0];
        let mut content = fs::read(path).expect("read");
        content[700_000] ^= 1;
        fs::write(path, content).expect("written");
        let found = everything(&archive);
        assert!((kept - 55..kept).contains(&found.len()) && found.iter().all(|line| *line == lines[line.1 as usize]));
        kept = found.len();
    }
}

#[test]
fn the_bound_on_disk_holds_without_maintenance_and_keeps_the_newest() {
    let ((directory, archive), mut end) = (fresh(2 * LEAST_BYTES), 0);
    // The last append alone is beyond the bound.
    for count in [30; 120].into_iter().chain([3000]) {
        append(&archive, "a", "", &noise(end..end + count, 1000)).expect("appended");
        end += count;
        assert!(bytes_on_disk(&directory) == archive.usage().bytes && archive.usage().bytes <= 2 * LEAST_BYTES);
        assert!(archive.usage().lines >= end.min(1400) as u64);
    }
    let kept = everything(&archive);
    assert!(kept.iter().map(|line| line.1).eq(end - kept.len() as Nanos..end));
    let archive = open(&directory, ROOMY);
    append(&archive, "a", "", &noise(end..end + 1500, 1000)).expect("appended");
    let archive = open(&directory, LEAST_BYTES);
    assert!(
        bytes_on_disk(&directory) <= LEAST_BYTES && everything(&archive).last().map(|line| line.1) == Some(end + 1499)
    );
}

#[test]
fn lines_and_cursors_age_by_arrival_and_use() {
    let (directory, mut archive) = fresh(ROOMY);
    let (start, mut counts) = (1000 * DAY, BTreeMap::new());
    append(&archive, "gone", "1", &[(0, 0, "early clock".into()), (0, Nanos::MAX - 1, "late clock".into())])
        .expect("kept");
    append(&archive, "silent", "2", &[]).expect("appended");
    for day in 0..18 {
        archive.maintain(start + day * DAY).expect("maintained");
        append(&archive, "silent", "2", &[]).expect("appended");
        if day == 2 {
            append(&archive, "silent", "2", &[(0, 5, "later".into())]).expect("appended");
        } else if day % 5 == 4 {
            archive = open(&directory, ROOMY);
        }
        counts.entry(everything(&archive).len()).or_insert(day);
    }
    assert_eq!(counts, [(2, 0), (3, 2), (1, 15), (0, 17)].into());
    assert_eq!((archive.cursor("gone"), archive.cursor("silent")), (String::new(), "2".into()));
    assert_eq!(archive.usage(), Usage { bytes: 4096, lines: 0, oldest: None });
}

#[test]
fn a_quiet_cluster_makes_one_file_an_hour() {
    let (directory, archive) = fresh(ROOMY);
    for minute in 0..=180 {
        archive.maintain(minute * HOUR / 60).expect("maintained");
        append(&archive, "a", "", &[(minute as u64, minute, "tick".into())]).expect("appended");
    }
    assert_eq!((files(&directory).len(), archive.streams(&ALL).expect("streams").len()), (3 + 1, 181));
}

#[test]
fn searches_see_whole_appends_while_threads_append_and_seal() {
    let (_directory, archive) = fresh(4 * LEAST_BYTES);
    std::thread::scope(|scope| {
        let write = |pod: u64| {
            for at in 0..60 {
                append(&archive, &pod.to_string(), "", &vec![(pod, at, vec![b'x'; 2000]); 10]).expect("appended");
            }
        };
        let writers = [0, 1, 2].map(|pod| scope.spawn(move || write(pod)));
        while !writers.iter().all(|writer| writer.is_finished()) {
            archive.maintain(0).expect("maintained");
            for lines in scan(&archive, &ALL, false).chunk_by(|one, other| one.0 == other.0) {
                assert!(
                    lines.len() % 10 == 0 && lines.iter().enumerate().all(|(index, line)| line.1 == index as i64 / 10)
                );
            }
        }
    });
    assert_eq!(everything(&archive).len(), 1800);
}

#[test]
fn a_search_ends_as_soon_as_it_can_or_is_reported_to() {
    let (_directory, archive) = fresh(ROOMY);
    for hour in 0..8 {
        archive.maintain(hour * HOUR).expect("maintained");
        append(&archive, "a", "", &vec![(0, hour / 4, b"line".into()); 5]).expect("appended");
    }
    let calls = AtomicUsize::new(0);
    let counting = Selection { is_given_up: &|| calls.fetch_add(1, Ordering::Relaxed) >= 2, ..ALL };
    for direction in [Direction::Forward, Direction::Backward] {
        assert_eq!(first(&archive, &counting, direction, 5).len(), 5, "one file and one chunk");
        calls.store(0, Ordering::Relaxed);
    }
    assert!(archive.scan(&counting, true, &|_, _| ControlFlow::Break(())).is_ok());
    assert!(matches!(archive.streams(&counting), Err(SearchError::GivenUp)));
    let needles = [Needle { text: "line\nline".into(), ignores_case: false }];
    assert_eq!(scan(&archive, &Selection { needles: &needles, ..ALL }, true), []);
}

#[test]
fn an_answer_is_too_large_only_by_its_own_lines() {
    let (_directory, archive) = fresh(ROOMY);
    let most = FOUND_BYTES / LINE_BYTES;
    // The first line makes the search begin with the large ones.
    append(&archive, "a", "", &[vec![(0, 0, vec![])], vec![(0, 2, vec![b'0'; LINE_BYTES]); most + 1]].concat())
        .expect("kept");
    append(&archive, "a", "", &vec![(0, 1, vec![]); 200]).expect("appended");
    assert_eq!(first(&archive, &ALL, Direction::Forward, 201 + most).len(), 201 + most);
    let found = archive.first(&ALL, Direction::Forward, 202 + most, &|_, _| true);
    assert!(matches!(found, Err(SearchError::TooLarge)));
}

#[test]
fn what_is_beyond_a_limit_is_refused_whole() {
    let (directory, archive) = fresh(LEAST_BYTES);
    let mut lines = Lines::default();
    lines.push(0, &vec![b'x'; 1 << 20]);
    let mut endless = std::iter::repeat(Batch { streams: vec![Stream { labels: Arc::default(), lines }] });
    assert_eq!(archive.append("a", "1", &mut endless).expect_err("endless").kind(), io::ErrorKind::InvalidInput);
    assert_eq!(
        append(&archive, "a", &"1".repeat(1 << 16), &[]).expect_err("long").kind(),
        io::ErrorKind::QuotaExceeded
    );
    assert_eq!((archive.cursor("a"), archive.usage().lines), (String::new(), 0));
    assert!(Archive::open(directory.path(), Options { bytes: 1000, age: Duration::MAX }).is_err());
    let mode = |path: &Path| std::os::unix::fs::MetadataExt::mode(&fs::metadata(path).expect("there")) & 0o777;
    assert_eq!((mode(directory.path()), mode(&files(&directory)[0])), (0o700, 0o600));
}
