//! The log files of one container, across restarts and rotations, read as one text in turns of bounded size.
//!
//! Always holds: a file is identified by its inode and its first bytes, never by its name; and the positions advance by
//! exactly the lines that a turn returns.

use std::collections::BTreeMap;
use std::fs::FileType;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pintle_base::clock::Instant;

use super::disk::{self, ChangeDetector, Now, Stamp};
use super::join::{Joiner, Origin};
use super::limits::{HANDOVER, HEAD_BYTES, LISTINGS, SILENCE};
use super::position::{Key, Position, Positions};
use crate::batch::Lines;

/// The rotation time of a file that is not rotated, so that it sorts last.
const LIVE: u64 = u64::MAX;

pub(super) struct Container {
    directory: PathBuf,
    /// Checksum of the pod and container directory names: the first half of each file's [`Key`].
    sum: u32,
    watch: ChangeDetector,
    /// In the order in which they were written.
    files: Vec<LogFile>,
    /// A file was renamed or created a moment ago, so the runtime may still write to the one before.
    is_rotating: bool,
    /// The last scan failed, so only the positions in `files` are valid.
    is_stale: bool,
    /// Idle timers for the partial line of each stream, and for the bytes after the last line feed.
    waits: ([Wait; 2], Wait),
}

struct LogFile {
    path: PathBuf,
    attempt: u64,
    rotated: u64,
    /// As of the last listing. No turn reads beyond this size, so that every pass has an end.
    stamp: Stamp,
    watch: ChangeDetector,
    /// The file may have been replaced since its first bytes were compared.
    is_suspect: bool,
    position: Position,
}

/// The parameters of a turn.
#[derive(Clone, Copy, Debug)]
pub(super) struct TurnOptions {
    pub now: Instant,
    /// This attempt and the earlier ones write no more.
    pub ended: Option<u64>,
    /// No later pass will follow, so the turn must not wait for a rotation to settle.
    pub is_urgent: bool,
}

pub(super) struct Turn {
    pub lines: [Lines; 2],
    /// Whether another turn would read more; an error if a file could not be read, which leaves `lines` valid.
    pub has_more: io::Result<bool>,
}

/// The part of one file that a turn has read.
struct Piece {
    index: usize,
    offset: usize,
    bytes: usize,
    head: Vec<u8>,
}

impl Container {
    pub fn new(directory: PathBuf, sum: u32) -> Self {
        Self {
            directory,
            sum,
            watch: ChangeDetector::default(),
            files: Vec::new(),
            is_rotating: false,
            is_stale: false,
            waits: Default::default(),
        }
    }

    /// Refreshes the list of files and their sizes. Files from before a restart take their positions out of `restored`.
    pub fn scan(&mut self, restored: &mut Positions, now: Now) -> io::Result<()> {
        self.is_stale = true;
        let stamp = Stamp::read(&self.directory)?;
        if self.watch.is_quiet(stamp) && self.are_files_quiet() {
            self.is_stale = false;
            return Ok(());
        }
        let mut files = list(&self.directory)?;
        let changed = Stamp::read(&self.directory)?.written / 1_000_000;
        self.is_rotating = Duration::from_millis(changed.abs_diff(now.unix_millis as i64)) < HANDOVER;
        self.watch.scanned(stamp, now.instant);
        let mut before: BTreeMap<u64, LogFile> = self.files.drain(..).map(|file| (file.stamp.inode, file)).collect();
        for file in &mut files {
            if let Some(known) = before.remove(&file.stamp.inode) {
                (file.position, file.watch) = (known.position, known.watch);
                file.is_suspect = known.is_suspect || !known.watch.is_quiet(file.stamp);
            } else {
                file.position = restored.remove(&(self.sum, file.stamp.inode)).unwrap_or_default();
            }
            file.watch.scanned(file.stamp, now.instant);
        }
        for file in before.values().filter(|file| file.backlog() > 0) {
            tracing::warn!(path = %file.path.display(), bytes = file.backlog(), "log removed before it was read");
        }
        (self.files, self.is_stale) = (files, false);
        Ok(())
    }

    /// The bytes that are left to read; `None` if a turn has nothing to do.
    pub fn backlog(&self) -> Option<u64> {
        self.files
            .iter()
            .filter(|file| !self.is_stale && file.is_due())
            .map(LogFile::backlog)
            .reduce(u64::saturating_add)
    }

    /// The last attempt whose files are removed with `leaving`, which is a parent directory or an `<attempt>.log`.
    pub fn ended_by(&self, leaving: &Path) -> Option<u64> {
        if self.directory.starts_with(leaving) {
            return Some(u64::MAX);
        }
        let name = leaving.file_name().filter(|_| leaving.parent() == Some(&self.directory))?;
        parse_name(name.to_str()?).map(|(attempt, _)| attempt)
    }

    pub fn positions(&self) -> impl Iterator<Item = (Key, Position)> {
        self.files.iter().map(|file| ((self.sum, file.stamp.inode), file.position))
    }

    /// Reads the next lines, as many as fit into `buffer`.
    pub fn turn(&mut self, buffer: &mut [u8], options: TurnOptions) -> Turn {
        let (mut joiner, mut pieces) = (Joiner::default(), Vec::new());
        let has_more = self.read_files(buffer, options, &mut joiner, &mut pieces);
        for (stream, wait) in self.waits.0.iter_mut().enumerate() {
            let Some(line) = &joiner.unfinished[stream] else {
                *wait = Wait::default();
                continue;
            };
            let is_given_up = match has_more {
                // The next turn would begin at this line, and get no further than this one.
                Ok(true) => line.offset < buffer.len() / 2,
                Ok(false) => wait.is_over((line.at as u64, line.text.len()), options.now),
                Err(_) => false,
            };
            if is_given_up {
                joiner.finish(stream);
            }
        }
        let limits = joiner.unfinished.map(|line| line.map_or(usize::MAX, |line| line.offset));
        for Piece { index, offset, bytes, head } in pieces {
            let position = &mut self.files[index].position;
            let kept = limits.map(|limit| position.begin() + limit.saturating_sub(offset).min(bytes) as u64);
            position.advance(kept, &head);
        }
        Turn { lines: joiner.lines, has_more }
    }

    /// Feeds the files to `joiner`, and returns whether `buffer` was too small for them.
    fn read_files(
        &mut self,
        buffer: &mut [u8],
        options: TurnOptions,
        joiner: &mut Joiner,
        pieces: &mut Vec<Piece>,
    ) -> io::Result<bool> {
        let mut offset = 0;
        for index in 0..self.files.len() {
            let (before, after) = self.files.split_at_mut(index + 1);
            let (file, next) = (&mut before[index], after.first());
            let has_ended = options.ended >= Some(file.attempt);
            let is_last = next.is_none_or(|next| next.attempt != file.attempt);
            let is_fresh = next.is_some_and(|next| next.rotated == LIVE && next.position.end() == 0);
            let must_wait = self.is_rotating && is_fresh && !is_last && !options.is_urgent;
            let is_closed = has_ended || (next.is_some() && !must_wait);
            let mut must_finish = is_closed && is_last;
            if file.is_due() {
                let capacity = buffer.len() - offset;
                let (head, bytes) = file.read(&mut buffer[offset..])?;
                let (begin, is_cut) = (file.position.begin(), file.backlog() > capacity as u64);
                let origin = |skipped: usize| Origin {
                    offset: offset + skipped,
                    known: file.position.kept.map(|kept| (kept - begin).saturating_sub(skipped as u64) as usize),
                    written: file.stamp.written,
                };
                let mut taken = joiner.feed(bytes, origin(0), false);
                let mark = (file.stamp.inode ^ begin.wrapping_add(taken as u64), bytes.len() - taken);
                if !is_cut && taken < bytes.len() && (is_closed || self.waits.1.is_over(mark, options.now)) {
                    taken += joiner.feed(&bytes[taken..], origin(taken), true);
                    // No later turn may begin before this record: if the file grows, it would end elsewhere.
                    must_finish = true;
                }
                pieces.push(Piece { index, offset, bytes: taken, head });
                offset += bytes.len();
                if is_cut {
                    return Ok(true);
                }
            }
            if must_finish {
                (0..2).for_each(|stream| joiner.finish(stream));
            }
            // A caller that waits for an ended attempt need not wait for a later one.
            if must_wait || (has_ended && next.is_some_and(|next| options.ended < Some(next.attempt))) {
                break;
            }
        }
        Ok(false)
    }

    /// Whether no file has changed. Only the newest file of each attempt is checked on disk: the others do not grow
    /// once they have been idle.
    fn are_files_quiet(&self) -> bool {
        self.files.iter().all(|file| file.watch.is_quiet(file.stamp))
            && self.files.chunk_by(|one, other| one.attempt == other.attempt).all(|attempt| {
                attempt.last().is_some_and(|file| Stamp::read(&file.path).is_ok_and(|stamp| stamp == file.stamp))
            })
    }
}

impl LogFile {
    fn is_due(&self) -> bool {
        self.is_suspect || self.backlog() > 0
    }

    fn backlog(&self) -> u64 {
        self.stamp.size.saturating_sub(self.position.begin())
    }

    /// Validates the position, and returns the file's first bytes and the data after the position.
    fn read<'a>(&mut self, buffer: &'a mut [u8]) -> io::Result<(Vec<u8>, &'a [u8])> {
        let (file, size) = disk::open(&self.path, self.stamp)?;
        let (mut head, mut again) = ([0; HEAD_BYTES], [0; HEAD_BYTES]);
        let head = disk::read(&file, 0, &mut head)?;
        self.position = self.position.checked(head, size.max(head.len() as u64));
        let wanted = self.backlog().min(buffer.len() as u64) as usize;
        let bytes = disk::read(&file, self.position.begin(), &mut buffer[..wanted])?;
        if bytes.len() < wanted || (wanted > 0 && disk::read(&file, 0, &mut again[..head.len()])? != head) {
            // It was truncated since the listing, and counts as gone until the next one.
            return Err(io::ErrorKind::NotFound.into());
        }
        self.is_suspect = false;
        Ok((head.to_vec(), bytes))
    }
}

/// Measures how long a partial line has stayed unchanged.
#[derive(Default)]
struct Wait(Option<((u64, usize), Instant)>);

impl Wait {
    fn is_over(&mut self, mark: (u64, usize), now: Instant) -> bool {
        let since = self.0.filter(|(seen, _)| *seen == mark).map_or(now, |(_, since)| since);
        self.0 = Some((mark, since));
        now >= since + SILENCE
    }
}

/// A consistent listing of the log files in a directory. It retries, because a file missed during a rename would lose
/// its position.
fn list(directory: &Path) -> io::Result<Vec<LogFile>> {
    for _ in 0..LISTINGS {
        let names = disk::names(directory, FileType::is_file)?;
        let files = names.iter().filter_map(|name| Some((directory.join(name), parse_name(name)?)));
        let files = files.map(|(path, (attempt, rotated))| {
            let (stamp, watch, position) = (Stamp::read(&path)?, ChangeDetector::default(), Position::default());
            Ok(LogFile { path, attempt, rotated, stamp, watch, is_suspect: true, position })
        });
        match files.collect::<io::Result<Vec<_>>>() {
            Ok(mut files) if names == disk::names(directory, FileType::is_file)? => {
                files.sort_by_key(|file| (file.attempt, file.rotated));
                return Ok(files);
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => (),
        }
    }
    Err(io::Error::other("its files are renamed faster than they can be listed"))
}

/// The attempt and the time of rotation in `<attempt>.log` or `<attempt>.log.<unix millis>`.
fn parse_name(name: &str) -> Option<(u64, u64)> {
    let (attempt, rest) = name.split_once(".log")?;
    let rotated = if rest.is_empty() { LIVE } else { rest.strip_prefix('.')?.parse().ok()? };
    Some((attempt.parse().ok()?, rotated))
}
