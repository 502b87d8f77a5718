//! What the log survives, and what it refuses. Damage is done to real files between two openings.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::{EntryPayload, RaftLogReader};
use tempfile::TempDir;

use super::segment::{self, Draft, Head, Kind};
use super::{DIR, ENTRY, LogStore, OpenError, Shared, VOTE, Worker, Writer, inspect, open_stepwise};
use crate::codec;
use crate::core::{Batch, Entry, RaftLogId, TypeConfig, Vote, raft_log_id};
use crate::fatal::FatalCell;
use crate::limits;
use crate::machine::LogId;
use crate::mark;

const DEADLINE: std::time::Duration = std::time::Duration::from_secs(30);

fn id(term: u64, index: u64) -> RaftLogId {
    raft_log_id(LogId { term, index })
}

fn entry(term: u64, index: u64) -> Entry {
    let payload = EntryPayload::Normal(Batch(Bytes::from(format!("entry {index} of term {term}"))));
    Entry { log_id: id(term, index), payload }
}

struct Opened {
    store: LogStore,
    shared: Arc<Shared>,
    writer: Writer,
}

fn reopen(dir: &TempDir) -> Result<Opened, OpenError> {
    let (shared, worker) = open_stepwise(dir.path(), limits::SEGMENT_BYTES, FatalCell::new())?;
    let writer = Writer::start(worker).expect("start the writer");
    Ok(Opened { store: LogStore(Arc::clone(&shared)), shared, writer })
}

/// A log whose writer works only when told to.
struct Stepwise {
    store: LogStore,
    shared: Arc<Shared>,
    worker: Worker,
}

impl Stepwise {
    fn open(dir: &TempDir) -> Self {
        let (shared, worker) = open_stepwise(dir.path(), limits::SEGMENT_BYTES, FatalCell::new()).expect("open");
        Self { store: LogStore(Arc::clone(&shared)), shared, worker }
    }

    fn step(&mut self) {
        self.worker.perform(self.shared.queue.take_now());
    }

    fn vote(&mut self, term: u64) {
        let (done, _) = tokio::sync::oneshot::channel();
        self.worker.perform(vec![super::Operation::Vote(Vote::new_committed(term, 1), done)]);
    }

    async fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.store.append(entries, IOFlushed::noop()).await.expect("append");
        self.step();
    }

    fn flushed(&self) -> u64 {
        *self.shared.flushed().borrow()
    }
}

#[track_caller]
fn refused(dir: &TempDir) -> String {
    match reopen(dir) {
        Ok(_) => panic!("the log was opened"),
        Err(error) => error.to_string(),
    }
}

impl Opened {
    async fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let (done, flushed) = TypeConfig::oneshot();
        let entries: Vec<Entry> = entries.into_iter().collect();
        self.store.append(entries, IOFlushed::signal(done)).await.expect("append");
        flushed.await.expect("answer").expect("flush");
    }

    async fn read(&mut self, from: u64, to: u64) -> Vec<RaftLogId> {
        let mut reader = self.store.get_log_reader().await;
        let entries = reader.try_get_log_entries(from..to).await.expect("read");
        entries.iter().map(|entry| entry.log_id).collect()
    }

    /// Ends the writer and closes the files.
    fn close(self) {
        drop(self.store);
        self.writer.stop(DEADLINE);
    }
}

#[tokio::test(start_paused = true)]
async fn vote_is_delayed_only_after_a_start_or_a_report_of_the_previous_one() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = reopen(&dir).expect("open");
    let mut is_delayed = async |term| {
        let began = pintle_base::clock::now();
        log.store.save_vote(&Vote::new(term, 1)).await.expect("vote");
        began.elapsed() >= limits::VOTE_DELAY
    };

    assert!(is_delayed(1).await);
    assert!(!is_delayed(2).await);
    assert_eq!(log.shared.report_vote(), Some(Vote::new(2, 1)));
    assert!(is_delayed(3).await);
    log.close();
}

/// A closed log with a vote of term 2 and the entries 0..10.
async fn filled() -> TempDir {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut opened = reopen(&dir).expect("open");
    opened.store.save_vote(&Vote::new_committed(2, 1)).await.expect("vote");
    opened.append((0..5).map(|index| entry(1, index))).await;
    opened.append((5..10).map(|index| entry(2, index))).await;
    opened.close();
    dir
}

/// The files of the closed log, oldest first.
fn files(dir: &TempDir) -> Vec<PathBuf> {
    let listed = fs::read_dir(dir.path().join(DIR)).expect("list");
    let mut files: Vec<PathBuf> = listed.map(|entry| entry.expect("entry").path()).collect();
    files.sort();
    files
}

type Records = Vec<(Kind, Vec<u8>)>;

/// Writes the only file of the closed log anew, with other writes: sound as a file, whatever it says.
fn tamper(dir: &TempDir, change: impl FnOnce(&mut Vec<Records>)) {
    let [path] = &files(dir)[..] else { panic!("one file") };
    let bytes = fs::read(path).expect("read");
    let head = Head::decode(&bytes, 1).expect("a head");
    let mut writes: Vec<Records> = Vec::new();
    let read = segment::scan(&bytes, &head, |write| {
        let records = write.records().map(|record| record.map(|(kind, record)| (kind, record.to_vec())));
        writes.push(records.collect::<Result<_, _>>()?);
        Ok::<_, String>(())
    });
    assert_eq!(read.expect("sound").unfinished, 0);
    change(&mut writes);
    let mut bytes = head.encode().expect("encode");
    for (sequence, records) in (head.first..).zip(writes) {
        let mut draft = Draft::new(Vec::new());
        for (kind, record) in records {
            draft.encoded(kind, &record);
        }
        let at = segment::next_offset(bytes.len() as u64);
        bytes.resize(at as usize, 0);
        bytes.extend(draft.seal(at, sequence, head.salt));
    }
    bytes.resize(head.size as usize, 0);
    fs::write(path, bytes).expect("write");
}

#[tokio::test]
async fn flushed_entries_survive_restart() {
    let dir = filled().await;
    let mut opened = reopen(&dir).expect("open");
    assert_eq!(
        opened.read(0, 100).await,
        (0..5).map(|i| id(1, i)).chain((5..10).map(|i| id(2, i))).collect::<Vec<_>>()
    );
    let mut reader = opened.store.get_log_reader().await;
    assert_eq!(reader.read_vote().await.expect("vote"), Some(Vote::new_committed(2, 1)));
    assert_eq!(*opened.shared.flushed().borrow(), 10);
}

#[tokio::test]
async fn truncated_tail_stays_replaced_after_restart() {
    let dir = filled().await;
    let mut opened = reopen(&dir).expect("open");
    opened.store.truncate_after(Some(id(2, 6))).await.expect("truncate");
    opened.store.save_vote(&Vote::new_committed(3, 2)).await.expect("vote");
    opened.append([entry(3, 7)]).await;
    opened.close();
    let mut opened = reopen(&dir).expect("open");
    assert_eq!(opened.read(6, 100).await, [id(2, 6), id(3, 7)]);
}

#[tokio::test]
async fn entries_replacing_truncated_ones_are_not_reported_flushed_early() {
    let dir = filled().await;
    let mut log = Stepwise::open(&dir);
    assert_eq!(log.flushed(), 10);
    log.store.truncate_after(Some(id(2, 6))).await.expect("truncate");
    assert_eq!(log.flushed(), 7, "at once, not when the writer has truncated");
    log.store.append([entry(3, 7), entry(3, 8)], IOFlushed::noop()).await.expect("append");
    assert_eq!(log.flushed(), 7);
    log.step();
    assert_eq!(log.flushed(), 9);
}

#[tokio::test]
async fn writer_does_not_undo_pending_truncation() {
    let dir = filled().await;
    let mut log = Stepwise::open(&dir);
    log.store.append([entry(2, 10)], IOFlushed::noop()).await.expect("append");
    let before = log.shared.queue.take_now();
    log.store.truncate_after(Some(id(2, 6))).await.expect("truncate");
    log.worker.perform(before);
    assert_eq!(log.flushed(), 7);
    log.step();
    assert_eq!(log.flushed(), 7);
}

#[tokio::test]
async fn log_ids_are_found_in_log_and_at_purge_boundary() {
    let dir = filled().await;
    let mut log = Stepwise::open(&dir);
    log.store.purge(id(1, 3)).await.expect("purge");
    let at = |index| log.shared.log_id_at(index).expect("read").map(|id| (id.term, id.index));
    assert_eq!([at(2), at(3), at(4), at(9), at(10)], [None, Some((1, 3)), Some((1, 4)), Some((2, 9)), None]);
}

#[tokio::test]
async fn purge_removes_prefix_and_keeps_the_rest() {
    let dir = filled().await;
    let mut opened = reopen(&dir).expect("open");
    opened.store.purge(id(1, 3)).await.expect("purge");
    opened.append([entry(2, 10)]).await;
    opened.close();
    let mut opened = reopen(&dir).expect("open");
    assert_eq!(opened.read(0, 6).await, [id(1, 4), id(2, 5)]);
    assert_eq!(opened.shared.purged(), Some(LogId { term: 1, index: 3 }));
}

fn large(index: u64) -> Entry {
    let payload = EntryPayload::Normal(Batch(Bytes::from(vec![7; 1 << 20])));
    Entry { log_id: id(1, index), payload }
}

#[tokio::test]
async fn fully_purged_segment_is_deleted_and_the_rest_stays_readable() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut opened = reopen(&dir).expect("open");
    opened.store.save_vote(&Vote::new_committed(1, 1)).await.expect("vote");
    for from in (0..120).step_by(8) {
        opened.append((from..from + 8).map(large)).await;
    }
    let numbers = |dir: &TempDir| -> Vec<String> {
        files(dir).iter().map(|path| path.file_stem().expect("a name").to_string_lossy().into_owned()).collect()
    };
    let all = numbers(&dir);
    assert!(all.len() >= 4 && all[0].ends_with("001"), "{all:?}");
    opened.store.purge(id(1, 60)).await.expect("purge");
    opened.append([large(120)]).await;
    until(|| !numbers(&dir).contains(&all[0])).await;
    assert!(numbers(&dir).contains(&all[all.len() - 1]));
    assert_eq!(opened.read(0, 1000).await, (61..=120).map(|index| id(1, index)).collect::<Vec<_>>());
    opened.close();
    let mut opened = reopen(&dir).expect("open");
    assert_eq!(opened.read(0, 1000).await, (61..=120).map(|index| id(1, index)).collect::<Vec<_>>());
    // All of it; what comes next begins after it.
    opened.store.purge(id(1, 120)).await.expect("purge");
    opened.append([entry(1, 121)]).await;
    until(|| numbers(&dir).len() == 1).await;
    opened.close();
    let mut opened = reopen(&dir).expect("open");
    assert_eq!(opened.read(0, 1000).await, [id(1, 121)]);
}

async fn until(done: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + DEADLINE;
    while !done() {
        assert!(std::time::Instant::now() < deadline, "not within {DEADLINE:?}");
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn commit_index_of_idle_log_survives_a_crash() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = Stepwise::open(&dir);
    log.vote(1);
    log.append([entry(1, 0)]).await;
    log.store.save_committed(Some(id(1, 0))).await.expect("commit");
    for _ in 0..2 {
        tokio::time::advance(limits::MARK_AGE_IDLE).await;
        log.step();
    }
    drop(log); // as a crash

    let mut log = Stepwise::open(&dir);
    assert_eq!(log.store.read_committed().await.expect("read"), Some(id(1, 0)));
}

/// While little is written, too.
#[tokio::test(start_paused = true)]
async fn low_water_mark_lags_log_by_at_most_mark_age() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = Stepwise::open(&dir);
    log.vote(1); // raises it
    let part = limits::MARK_AGE / 4;
    let mut index = 0;
    for (writes, age) in [(1, limits::MARK_AGE_IDLE), (u64::from(limits::MARK_WRITES), limits::MARK_AGE)] {
        assert_eq!(log.worker.idle_timeout(), limits::MARK_AGE_IDLE);
        tokio::time::advance(part).await;
        for _ in 0..writes {
            log.append([entry(1, index)]).await;
            index += 1;
        }
        assert_eq!(log.worker.idle_timeout(), age - part);
        tokio::time::advance(age - part).await;
        assert!(log.worker.idle_timeout().is_zero());
        log.step();
    }
    drop(log); // as a crash
    assert_eq!(mark::MarkFile::open(dir.path()).expect("open").mark().last, Some(id(1, index - 1)));
}

/// What cannot be removed is tried again, and never leaves a gap behind it.
#[tokio::test]
async fn undeletable_segment_blocks_deletion_of_later_ones() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = Stepwise::open(&dir);
    log.vote(1);
    for from in (0..160).step_by(8) {
        log.append((from..from + 8).map(large)).await;
    }
    let all = files(&dir);
    assert!(all.len() >= 5, "{all:?}");
    // A directory of its name cannot be removed as a file.
    let aside = all[0].with_extension("aside");
    fs::rename(&all[0], &aside).expect("rename");
    fs::create_dir(&all[0]).expect("create");
    log.store.purge(id(1, 70)).await.expect("purge");
    for entry in 160..163 {
        log.append([large(entry)]).await;
    }
    assert!(all.iter().all(|file| file.exists()), "nothing after it was removed");
    fs::remove_dir(&all[0]).expect("remove");
    log.step();
    assert!(all[1].exists(), "only the next purge tries again");
    log.store.purge(id(1, 71)).await.expect("purge");
    log.step();
    assert!(all[1].exists(), "one at a time, and one that is not there has gone");
    log.worker.finish();
    assert!(!all[1].exists() && !all[2].exists() && all[3].exists(), "at the end all that nobody needs");
    drop(log);
    fs::remove_file(&aside).expect("remove");
    assert_eq!(reopen(&dir).expect("open").read(0, 1000).await.len(), 163 - 72);
}

/// A crash between a purge and the end of the removals it makes possible.
#[tokio::test]
async fn purged_segments_left_by_crash_are_deleted_by_next_purge() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = Stepwise::open(&dir);
    log.vote(1);
    for from in (0..160).step_by(8) {
        log.append((from..from + 8).map(large)).await;
    }
    let all = files(&dir);
    log.store.purge(id(1, 120)).await.expect("purge");
    log.step();
    assert!(!all[0].exists() && all[1].exists() && all[2].exists(), "one so far");
    drop(log);
    let mut opened = reopen(&dir).expect("open");
    assert_eq!(opened.read(0, 1000).await, (121..160).map(|index| id(1, index)).collect::<Vec<_>>());
    opened.close();
    let mut log = Stepwise::open(&dir);
    log.store.purge(id(1, 121)).await.expect("purge");
    log.step();
    log.worker.finish();
    drop(log);
    assert!(!all[1].exists() && !all[2].exists());
    assert_eq!(reopen(&dir).expect("open").read(0, 1000).await.len(), 160 - 122);
}

/// The mark names a file before anything in it is acknowledged.
#[tokio::test]
async fn loss_of_newest_segment_is_detected_immediately() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut log = Stepwise::open(&dir);
    log.vote(1);
    for from in [0, 20] {
        log.append((from..from + 20).map(large)).await;
    }
    drop(log); // as a crash, without what an orderly end writes
    let [first, second] = &files(&dir)[..] else { panic!("two files") };
    // What the file before it lacks at its end is noticed, too.
    let bytes = fs::read(first).expect("read");
    let head = Head::decode(&bytes, 1).expect("a head");
    let (last, _) = segment::scan(&bytes, &head, |_| Ok::<_, String>(())).expect("sound").last.expect("a write");
    let mut cut = bytes.clone();
    cut[last as usize..].fill(0);
    fs::write(first, cut).expect("write");
    let why = refused(&dir);
    assert!(why.contains("it begins with write 3, after the file before 2 is next"), "{why}");
    fs::write(first, bytes).expect("write");
    fs::remove_file(second).expect("remove");
    let why = refused(&dir);
    assert!(why.contains("0000000000000002.log is missing"), "{why}");
}

#[tokio::test]
async fn never_written_log_is_not_reported_as_lost() {
    let dir = tempfile::tempdir().expect("temporary directory");
    reopen(&dir).expect("open").close();
    let inspected = inspect(dir.path(), mark::Mark::default()).expect("sound");
    assert_eq!((inspected.entries(), inspected.last(), inspected.bytes()), (0, None, 0));
    let marked = mark::Mark { vote: Some(Vote::new_committed(1, 1)), ..mark::Mark::default() };
    assert!(inspect(dir.path(), marked).is_err());
}

#[tokio::test]
async fn missing_segment_is_named_in_error() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut opened = reopen(&dir).expect("open");
    opened.store.save_vote(&Vote::new_committed(1, 1)).await.expect("vote");
    for from in (0..80).step_by(8) {
        opened.append((from..from + 8).map(large)).await;
    }
    drop(opened);
    let all = files(&dir);
    assert!(all.len() >= 3, "{all:?}");
    for (lost, why) in
        [(&all[0], "is missing, the next one is"), (&all[1], "is missing"), (&all[all.len() - 1], "is missing")]
    {
        let kept = lost.with_extension("kept");
        fs::rename(lost, &kept).expect("rename");
        let refused = refused(&dir);
        assert!(refused.contains(why), "{refused}");
        fs::rename(&kept, lost).expect("rename back");
    }
    assert_eq!(reopen(&dir).expect("open").read(0, 1000).await.len(), 80);
}

/// Entries that were truncated are never read, whether they were in the same write as what replaced them or in an
/// earlier one.
#[tokio::test]
async fn read_after_truncation_returns_replacement_entries() {
    let dir = filled().await;
    let mut log = Stepwise::open(&dir);
    log.store.append([entry(2, 10), entry(2, 11)], IOFlushed::noop()).await.expect("append");
    log.store.truncate_after(Some(id(2, 10))).await.expect("truncate");
    log.store.append([entry(3, 11), entry(3, 12)], IOFlushed::noop()).await.expect("append");
    log.store.truncate_after(Some(id(2, 7))).await.expect("truncate");
    log.vote(4);
    log.append([entry(4, 8)]).await;
    drop(log);
    let mut opened = reopen(&dir).expect("open");
    let want: Vec<_> = (0..5).map(|i| id(1, i)).chain((5..8).map(|i| id(2, i))).chain([id(4, 8)]).collect();
    assert_eq!(opened.read(0, 100).await, want);
    let on_disk = opened.shared.segments.read(0, 9, usize::MAX).expect("read");
    assert_eq!(on_disk.iter().map(|entry| entry.log_id).collect::<Vec<_>>(), want);
    assert_eq!(opened.shared.segments.read(6, 8, 0).expect("one").len(), 1);
}

#[tokio::test]
async fn purged_membership_is_not_reported_as_newest() {
    let dir = filled().await;
    let mut opened = reopen(&dir).expect("open");
    opened.append([Entry { log_id: id(2, 10), payload: EntryPayload::Membership(Default::default()) }]).await;
    assert!(opened.shared.newest_membership().expect("read").is_some());
    opened.store.purge(id(2, 10)).await.expect("purge");
    opened.append([entry(2, 11)]).await;
    assert!(opened.shared.newest_membership().expect("read").is_none());
}

#[tokio::test]
async fn snapshot_beyond_log_end_leaves_empty_log() {
    let dir = filled().await;
    let mut opened = reopen(&dir).expect("open");
    opened.store.save_vote(&Vote::new_committed(4, 1)).await.expect("vote");
    opened.store.purge(id(4, 50)).await.expect("purge");
    opened.append([entry(4, 51)]).await;
    opened.close();
    let mut opened = reopen(&dir).expect("open");
    assert_eq!(opened.read(0, 100).await, [id(4, 51)]);
}

#[tokio::test]
async fn append_with_gap_is_rejected() {
    let dir = filled().await;
    let mut opened = reopen(&dir).expect("open");
    let error = opened.store.append([entry(2, 12)], IOFlushed::noop()).await.expect_err("gap");
    assert_eq!(error.to_string(), "append of entry 2.12 where 10 is next");
}

#[tokio::test]
async fn record_checksum_mismatch_is_detected() {
    let dir = filled().await;
    tamper(&dir, |writes| *writes[1][4].1.last_mut().expect("not empty") ^= 1);
    assert_eq!(refused(&dir), "raft log record 4 is damaged");
}

#[tokio::test]
async fn missing_entry_is_detected() {
    let dir = filled().await;
    tamper(&dir, |writes| drop(writes[1].pop()));
    assert_eq!(refused(&dir), "raft log has a gap: entry 4 is missing, the next one is 5");
}

#[tokio::test]
async fn loss_of_synced_entries_is_detected() {
    let dir = filled().await;
    tamper(&dir, |writes| writes[2].truncate(2));
    assert_eq!(refused(&dir), "raft log lost entries: 2.9 was synced, the log now ends with 2.6");
}

#[tokio::test]
async fn replaced_entry_is_detected() {
    let dir = filled().await;
    let other = |term| codec::encode_entry(ENTRY, &Entry { log_id: id(term, 9), ..entry(term, 9) }).expect("encode");
    tamper(&dir, |writes| writes[2][4].1 = other(1));
    assert_eq!(refused(&dir), "raft log goes back in time: entry 1.9 follows term 2");
    tamper(&dir, |writes| {
        writes[0][0].1 = codec::encode(VOTE, &Vote::new_committed(3, 1)).expect("encode");
        writes[2][4].1 = other(3);
    });
    assert_eq!(refused(&dir), "raft log holds 3.9 where 2.9 was synced");
}

#[tokio::test]
async fn lost_vote_is_detected() {
    let dir = filled().await;
    tamper(&dir, |writes| drop(writes.remove(0)));
    assert_eq!(refused(&dir), "raft log has entries but no vote");
}

#[tokio::test]
async fn vote_rollback_is_detected() {
    let dir = filled().await;
    let mut opened = reopen(&dir).expect("open");
    opened.store.save_vote(&Vote::new(5, 3)).await.expect("vote");
    opened.close();
    tamper(&dir, |writes| drop(writes.remove(3)));
    assert_eq!(refused(&dir), "raft log lost its vote: term 5 was recorded, term 2 was found");
}

#[tokio::test]
async fn wiped_log_with_low_water_mark_is_detected() {
    let dir = filled().await;
    fs::remove_dir_all(dir.path().join(DIR)).expect("wipe");
    let log = dir.path().join(DIR);
    assert_eq!(refused(&dir), format!("raft log in {} is empty, although it held votes or entries", log.display()));
    assert!(!log.exists(), "nothing was made in its place");
}

#[tokio::test]
async fn log_without_low_water_mark_is_detected() {
    let dir = filled().await;
    fs::remove_file(dir.path().join(mark::FILE)).expect("remove");
    for _ in 0..2 {
        assert_eq!(refused(&dir), "low-water mark is missing although the raft log is not empty");
        assert!(!dir.path().join(mark::FILE).exists(), "or the next start would find one that promises nothing");
    }
}

/// Where the writes of the newest file end.
fn end(dir: &TempDir) -> (PathBuf, u64) {
    let path = files(dir).pop().expect("a file");
    let bytes = fs::read(&path).expect("read");
    let number = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()).expect("a number");
    let head = Head::decode(&bytes, number).expect("a head");
    (path, segment::scan(&bytes, &head, |_| Ok::<_, String>(())).expect("sound").at)
}

#[tokio::test]
async fn torn_write_is_erased_and_later_appends_survive() {
    let dir = filled().await;
    let (path, before) = end(&dir);
    let mut opened = reopen(&dir).expect("open");
    opened.append((10..14).map(|index| Entry { log_id: id(2, index), ..large(index) })).await;
    opened.close();
    // As a crash would leave it that came before the write was synced: of its first sectors some are there.
    let (_, after) = end(&dir);
    let file = fs::OpenOptions::new().write(true).open(&path).expect("open");
    file.write_all_at(&vec![0; (after - before) as usize - 2000], before + 2000).expect("tear");
    fs::remove_file(dir.path().join(mark::FILE)).expect("remove");
    let mark = mark::Mark { vote: Some(Vote::new_committed(2, 1)), last: Some(id(2, 9)), segment: 1 };
    mark::MarkFile::open(dir.path()).expect("make").set(mark).expect("as it was");
    let inspected = inspect(dir.path(), mark).expect("sound");
    assert_eq!(inspected.unfinished().map(|rest| (rest.at, rest.bytes)), Some((before, 2000)));
    assert_eq!((inspected.entries(), inspected.last()), (10, Some(LogId { term: 2, index: 9 })));
    // A shorter write takes its place.
    let mut opened = reopen(&dir).expect("open");
    assert_eq!(opened.read(10, 100).await, []);
    opened.store.save_vote(&Vote::new_committed(3, 1)).await.expect("vote");
    opened.append([entry(3, 10)]).await;
    opened.close();
    let mut opened = reopen(&dir).expect("open");
    assert_eq!(opened.read(10, 100).await, [id(3, 10)]);
}

#[tokio::test]
async fn loss_of_synced_write_is_detected() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut opened = reopen(&dir).expect("open");
    opened.store.save_vote(&Vote::new_committed(1, 1)).await.expect("vote");
    opened.append((0..50).map(|index| entry(1, index))).await;
    opened.close();
    let (_, before) = end(&dir);
    let mut opened = reopen(&dir).expect("open");
    opened.append((50..100).map(|index| entry(1, index))).await;
    opened.close();
    let (path, after) = end(&dir);
    let file = fs::OpenOptions::new().write(true).open(&path).expect("open");
    file.write_all_at(&vec![0; (after - before) as usize], before).expect("wipe");
    assert_eq!(refused(&dir), "raft log lost entries: 1.99 was synced, the log now ends with 1.49");
}

#[tokio::test]
async fn log_of_earlier_version_is_left_untouched() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let log = dir.path().join(DIR);
    fs::create_dir(&log).expect("create");
    for name in ["CURRENT", "MANIFEST-000005", "000004.log"] {
        fs::write(log.join(name), b"RocksDB").expect("write");
    }
    let refused = refused(&dir);
    assert!(refused.contains("is a RocksDB of an earlier version") && refused.contains("restore it"), "{refused}");
    assert_eq!(fs::read_dir(dir.path()).expect("list").count(), 1, "nothing was made");
}

#[tokio::test]
async fn old_entries_are_read_from_disk_and_joined_with_cached_tail() {
    let dir = tempfile::tempdir().expect("temporary directory");
    let mut opened = reopen(&dir).expect("open");
    opened.store.save_vote(&Vote::new_committed(1, 1)).await.expect("vote");
    for from in (0..80).step_by(8) {
        opened.append((from..from + 8).map(large)).await;
    }
    assert_eq!(opened.read(0, 1000).await.len(), 80);
    assert_eq!(opened.read(3, 5).await, [id(1, 3), id(1, 4)], "a part of one write");
    let mut reader = opened.store.get_log_reader().await;
    let limited = reader.limited_get_log_entries(0, 80).await.expect("read");
    assert_eq!(limited.first().map(|entry| entry.log_id), Some(id(1, 0)));
    assert!(limited.len() < 4, "{} entries", limited.len());
    let stream = reader.entries_stream(0..80).await;
    let streamed = futures::StreamExt::count(stream).await;
    assert_eq!(streamed, 80);
}
