//! The follower on real files. Most tests make the passes themselves, on a clock of their own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, SystemTime};

use pintle_base::rng;
use tempfile::TempDir;

use super::limits::{SILENCE, TURN_BYTES};
use super::*;
use crate::batch::{LINE_BYTES, Stream};
use crate::spool::{DEFAULT_BYTES, Page};

const LOG: &str = "ns_p_u/c/0.log";
/// The wall clock stands still, long before any file is written.
const WALL: Duration = Duration::from_secs(1000);

struct Node {
    root: TempDir,
    spool: Arc<Spool>,
    collector: Option<Collector>,
    now: Instant,
    cursor: String,
    records: u32,
}

impl Node {
    fn new() -> Self {
        Self::with_spool(DEFAULT_BYTES)
    }

    fn with_spool(bytes: u64) -> Self {
        let root = TempDir::new().expect("directory");
        let spool = Arc::new(Spool::open(&root.path().join("spool"), bytes).expect("spool"));
        Self { root, spool, collector: None, now: clock::now(), cursor: String::new(), records: 0 }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.path().join("logs").join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().expect("parent")).expect("directory");
        let mut file = File::options().create(true).append(true).open(self.path(name)).expect("file");
        file.write_all(text.as_bytes()).expect("written");
    }

    /// Writes records such as `out F text`, each with a time of its own.
    fn log(&mut self, name: &str, records: &[&str]) {
        let mut text = String::new();
        for record in records {
            self.records += 1;
            text += &format!("2026-01-01T00:00:00.{:09}Z std{record}\n", self.records);
        }
        self.write(name, &text);
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.path(from), self.path(to)).expect("renamed");
    }

    /// Sets the time of the last rotation of [`LOG`].
    fn rotated(&self, ago: Duration) {
        File::open(self.path("ns_p_u/c"))
            .expect("directory")
            .set_modified(SystemTime::UNIX_EPOCH + WALL - ago)
            .expect("set");
    }

    /// Restarts the follower as after `kill -9`.
    fn restart(&mut self) {
        self.collector = None;
        self.spool = Arc::new(Spool::open(&self.root.path().join("spool"), self.spool.capacity()).expect("spool"));
    }

    fn pass(&mut self, purpose: Purpose<'_>) -> Outcome {
        let (logs, spool) = (self.path(""), Arc::clone(&self.spool));
        let new = || Collector::new(&logs, spool, Box::new(|_, _, _| Labels::new()), Arc::default());
        self.now += PERIOD;
        self.collector
            .get_or_insert_with(new)
            .pass(purpose, Now { instant: self.now, unix_millis: WALL.as_millis() as u64 })
    }

    fn pull(&mut self) -> Vec<Stream> {
        let mut streams = Vec::new();
        loop {
            let page = Page::decode(&self.spool.read(&self.cursor).expect("read")).expect("page");
            streams.extend(page.batches().flat_map(|batch| batch.expect("batch").streams));
            self.cursor = page.cursor;
            if !page.has_more {
                return streams;
            }
        }
    }

    /// The new lines of stdout, then those of stderr with `!` before them.
    fn lines(&mut self) -> Vec<String> {
        let mut lines = BTreeMap::<bool, Vec<String>>::new();
        for stream in self.pull() {
            let is_stderr = stream.labels["stream"] == "stderr";
            let shown = |(_, line)| format!("{}{}", if is_stderr { "!" } else { "" }, String::from_utf8_lossy(line));
            lines.entry(is_stderr).or_default().extend(stream.lines.iter().map(shown));
        }
        lines.into_values().flatten().collect()
    }

    /// Makes a pass, which has to add these lines.
    #[track_caller]
    fn check(&mut self, want: &[&str]) {
        assert_eq!(self.pass(Purpose::Regular), Outcome::Done);
        assert_eq!(self.lines(), want);
    }

    fn idle(&mut self) {
        (0..SILENCE.as_secs() + 1).for_each(|_| while self.pass(Purpose::Regular) == Outcome::More {});
    }
}

#[test]
fn parts_are_joined_for_each_stream_across_a_rotation_and_a_restart() {
    let mut node = Node::new();
    node.log(LOG, &["out P a", "err F x", "err P y", "out P b"]);
    node.check(&["!x"]);
    node.rename(LOG, "ns_p_u/c/0.log.5");
    node.log(LOG, &["err F z"]);
    node.rotated(PERIOD);
    node.check(&["!yz"]);
    node.restart();
    node.log(LOG, &["out F c", "out F "]);
    node.check(&["abc", ""]);
}

#[test]
fn a_new_file_waits_for_the_last_lines_of_the_rotated_one() {
    let mut node = Node::new();
    node.log(LOG, &["out F 1"]);
    node.rename(LOG, "ns_p_u/c/0.log.5");
    node.log(LOG, &["out F 3"]);
    node.rotated(Duration::ZERO);
    node.check(&["1"]);
    node.log("ns_p_u/c/0.log.5", &["out F 2"]);
    node.rotated(PERIOD);
    node.check(&["2", "3"]);
}

#[test]
fn unfinished_lines_are_kept_after_silence_or_when_the_next_attempt_begins() {
    let mut node = Node::new();
    node.log(LOG, &["out P prompt"]);
    for _ in 0..SILENCE.as_secs() {
        node.log(LOG, &["err F busy"]);
        node.check(&["!busy"]);
    }
    node.check(&["prompt"]);
    node.write(LOG, "no end");
    node.check(&[]);
    node.idle();
    assert_eq!(node.lines(), ["no end"]);
    node.log(LOG, &["out P last"]);
    node.log("ns_p_u/c/1.log", &["out F first"]);
    node.check(&["last", "first"]);
}

#[test]
fn other_lines_are_kept_as_they_are_with_the_time_of_their_neighbour() {
    let mut node = Node::new();
    node.log(LOG, &["out P a"]);
    node.write(LOG, "plain\n\n2026-01-01T00:00:00Z stdin F b\n");
    node.pass(Purpose::Regular);
    let lines = node.pull().remove(0).lines;
    assert_eq!(lines.text(), b"a\nplain\n\n2026-01-01T00:00:00Z stdin F b\n");
    assert_eq!(lines.times(), [1_767_225_600_000_000_001; 4]);
}

#[test]
fn an_inode_with_new_content_is_read_again_and_one_that_lost_its_end_is_not() {
    let (mut node, long) = (Node::new(), format!("out F {}", "x".repeat(200)));
    let truncate =
        |node: &Node, size| File::options().write(true).open(node.path(LOG)).and_then(|file| file.set_len(size));
    for (line, is_restarted) in [("one", false), ("two", false), ("six", true), ("longer", true), ("s", false)] {
        node.log(LOG, &[&format!("out F {line}")]);
        if is_restarted {
            node.restart();
        }
        node.check(&[line]);
        truncate(&node, 0).expect("emptied");
    }
    node.log(LOG, &[&long, &long]);
    node.check(&[&long[6..]; 2]);
    truncate(&node, 241).expect("cut after the first record");
    node.restart();
    node.check(&[]);
    node.log(LOG, &["out F after"]);
    node.check(&["after"]);
}

#[test]
fn a_log_without_line_ends_is_kept_in_pieces() {
    let (mut node, part) = (Node::new(), format!("err P {}", "y".repeat(16 << 10)));
    node.write(LOG, &"x".repeat(9 * LINE_BYTES + 1));
    node.log("ns_p_u/d/0.log", &[&part[..]; 9 * 16]);
    node.idle();
    let lengths: Vec<usize> = node.lines().iter().map(|line| line.trim_start_matches('!').len()).collect();
    assert_eq!(lengths, [&[LINE_BYTES; 9][..], &[1], &[LINE_BYTES; 9]].concat());
}

#[test]
fn an_unfinished_line_does_not_hold_up_a_flood_on_the_other_stream() {
    let (mut node, line) = (Node::new(), format!("err F {}", "y".repeat(1000)));
    node.log(LOG, &["out P a"]);
    node.log(LOG, &vec![&line[..]; 2 * TURN_BYTES / 1000]);
    while node.pass(Purpose::Regular) == Outcome::More {}
    assert_eq!(node.lines().len(), 1 + 2 * TURN_BYTES / 1000);
}

#[test]
fn floods_take_turns_and_the_modest_go_first() {
    let mut node = Node::with_spool(1 << 20);
    rng::seed(1);
    let flood: String = (0..3 * TURN_BYTES / 17).map(|_| format!("{:016x}\n", rng::u64())).collect();
    node.write("ns_p_u/a/0.log", &flood);
    node.write("ns_p_u/b/0.log", &flood);
    for flooder in ["a", "b", "a"] {
        node.log(LOG, &["out F modest"]);
        assert_eq!(node.pass(Purpose::Regular), Outcome::More);
        let served: Vec<String> = node.pull().iter().map(|stream| stream.labels["container"].clone()).collect();
        assert_eq!(served, ["c", flooder]);
    }
}

#[test]
fn links_and_strangers_are_not_followed() {
    let mut node = Node::new();
    for name in ["other/c/0.log", "ns_p_u/c/0.log.gz", "ns_p_u/c/1.log/0.log", "ns_p_u/0.log"] {
        node.log(name, &["out F secret"]);
    }
    for (target, link) in [("other/c/0.log", LOG), ("other/c", "ns_p_u/d"), ("other", "ns_q_u")] {
        std::os::unix::fs::symlink(node.path(target), node.path(link)).expect("linked");
    }
    let _socket = std::os::unix::net::UnixListener::bind(node.path("ns_p_u/c/2.log")).expect("socket");
    node.check(&[]);
}

#[test]
fn nothing_is_written_while_idle_and_every_change_is_seen_afterwards() {
    let mut node = Node::new();
    node.log(LOG, &["out F first"]);
    node.check(&["first"]);
    for name in [LOG, "ns_p_u/c/1.log", "ns_p_u/d/0.log", "ns_q_v/c/0.log"] {
        // The test's clock is ahead, so old times stand in for the step of the file system's clock.
        for directory in ["", "ns_p_u", "ns_p_u/c"] {
            File::open(node.path(directory)).expect("directory").set_modified(SystemTime::UNIX_EPOCH).expect("set");
        }
        let bytes = node.spool.bytes();
        node.idle();
        assert_eq!(node.spool.bytes(), bytes);
        node.log(name, &["out F next"]);
        node.check(&["next"]);
    }
}

#[test]
fn lines_wait_for_a_spool_that_fails() {
    let mut node = Node::new();
    let spool = node.root.path().join("spool");
    fs::remove_dir(&spool).and_then(|()| fs::write(&spool, "in the way")).expect("replaced");
    for record in ["out F 1", "out F 2"] {
        node.log(LOG, &[record]);
        assert_eq!(node.pass(Purpose::Regular), Outcome::Failed);
    }
    fs::remove_file(&spool).expect("removed");
    node.idle();
    assert_eq!(node.lines(), ["1", "2"]);
}

#[test]
fn only_what_leaves_has_its_unfinished_lines_kept() {
    let mut node = Node::new();
    for name in [LOG, "ns_p_u/c/1.log", "ns_p_u/d/0.log", "ns_q_v/c/0.log"] {
        node.log(name, &[&format!("out P {name}")]);
    }
    for (leaving, want) in [(LOG, &[LOG][..]), ("ns_p_u", &["ns_p_u/d/0.log", "ns_p_u/c/1.log"]), ("ns_r_w", &[])] {
        assert_eq!(node.pass(Purpose::Leaving(&[node.path(leaving)])), Outcome::Done);
        assert_eq!(node.lines(), want);
    }
    fs::remove_dir_all(node.path("")).expect("removed");
    assert_eq!(node.pass(Purpose::Last), Outcome::Done);
}

#[test]
fn every_line_is_kept_once_and_in_order_whatever_happens_between_passes() {
    for seed in 0..8 {
        let mut node = Node::new();
        rng::seed(seed);
        let (mut want, mut open, mut file) = ([vec![], vec![]], [String::new(), "!".to_owned()], LOG.to_owned());
        node.write(LOG, "");
        for step in 0..400 {
            match rng::below(20) {
                0 if file == LOG => {
                    file = format!("{LOG}.{step}");
                    node.rename(LOG, &file);
                }
                0 => node.rename(&std::mem::replace(&mut file, LOG.to_owned()), LOG),
                1 | 2 => {
                    file = LOG.to_owned();
                    node.write(LOG, "");
                    node.rotated(PERIOD * rng::below(2) as u32);
                }
                3 => node.restart(),
                4 | 5 => {
                    node.now -= PERIOD; // no silence is long enough to end a line
                    node.pass(Purpose::Regular);
                }
                _ => {
                    let (stream, tag) = (rng::below(2) as usize, ["F", "P"][rng::below(2) as usize]);
                    node.log(&file, &[&format!("{} {tag} {step},", ["out", "err"][stream])]);
                    open[stream] += &format!("{step},");
                    if tag == "F" {
                        want[stream].push(std::mem::replace(&mut open[stream], "!".repeat(stream)));
                    }
                }
            }
        }
        node.pass(Purpose::Last);
        assert_eq!(node.lines(), want.concat(), "seed {seed}");
    }
}

#[test]
fn a_follower_catches_up_for_many_callers_and_flushes_at_its_end() {
    let (mut node, calls) = (Node::new(), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&calls);
    let describe = move |namespace: &str, pod: &str, uid: &str| {
        counter.fetch_add(1, Ordering::Relaxed);
        Labels::from([("app".to_owned(), [namespace, pod, uid].join(" ")), ("pod".to_owned(), "forged".to_owned())])
    };
    let follower = Follower::start(node.path(""), Arc::clone(&node.spool), Box::new(describe)).expect("started");
    thread::scope(|scope| {
        for pod in 0..20 {
            node.write(&format!("ns_p{pod}_u/c/0.log"), "2026-01-01T00:00:00Z stderr P bye\n");
            let (follower, pod) = (&follower, node.path(&format!("ns_p{pod}_u")));
            scope.spawn(move || {
                assert!(follower.catch_up(&pod));
                fs::remove_dir_all(pod).expect("removed");
            });
        }
    });
    assert_eq!((node.lines(), follower.counts()), (vec!["!bye".to_owned(); 20], Counts { lines: 20, bytes: 80 }));
    node.log(LOG, &["out F last", "out P goes on"]);
    drop(follower);
    let stream = node.pull().remove(0);
    let labels: Vec<String> = stream.labels.iter().map(|(name, value)| format!("{name}={value}")).collect();
    assert_eq!(labels, ["app=ns p u", "container=c", "namespace=ns", "pod=p", "stream=stdout"]);
    assert_eq!((stream.lines.text(), calls.load(Ordering::Relaxed)), (&b"last\n"[..], 21));
}
