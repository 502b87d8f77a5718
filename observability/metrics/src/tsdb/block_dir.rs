//! The block directory: blocks, named by increasing numbers, and the `floor` file.
//!
//! Always holds: a block gets its final name only once it is complete and synced. A query that holds a block can read
//! it to the end, even if it is removed meanwhile. A block that turns out corrupt yields nothing more, and is flagged
//! for removal by the next maintenance.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use pintle_base::durable;

use super::block::{BlockCursor, Summary, Writer};
use super::bytes::{Put, Reader, is_damage};
use super::frame::{self, Header};
use super::join::Cursor;
use super::plan::TimeRanges;
use crate::series::{Matcher, Millis, Sample};

const BLOCK: &str = "block";
/// The extension of a file that is being written, here and in [`durable`].
const NEW: &str = "new";
const FLOOR: &str = "floor";
const FLOOR_HEADER: Header = *b"PINTMFL\x01";
/// Maximum disk usage of the `floor` file, including the temporary copy that replaces it.
pub const FLOOR_BYTES: u64 = 128;

pub struct BlockDir {
    directory: PathBuf,
    next: AtomicU64,
}

impl BlockDir {
    /// Removes partly written, corrupt and superseded blocks, and returns the others.
    pub fn open(directory: &Path) -> io::Result<(Self, Vec<Arc<Block>>)> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        fs::set_permissions(directory, Permissions::from_mode(0o700))?;
        let (mut blocks, mut next) = (Vec::new(), 0);
        for entry in fs::read_dir(directory)? {
            let path = entry?.path();
            let number = path.file_stem().and_then(|stem| stem.to_str()?.parse::<u64>().ok()).filter(|&n| n < 1 << 62);
            match (path.extension().and_then(|extension| extension.to_str()), number) {
                _ if !path.is_file() => (),
                (Some(NEW), _) => fs::remove_file(&path)?,
                (Some(BLOCK), Some(number)) => {
                    next = next.max(number + 1);
                    blocks.extend(Block::open(path, number)?.map(Arc::new));
                }
                _ => (),
            }
        }
        let replaced: Vec<u64> = blocks.iter().flat_map(|block| block.summary.replaces.clone()).collect();
        for block in blocks.extract_if(.., |block| replaced.contains(&block.number)) {
            block.remove()?;
        }
        Ok((Self { directory: directory.to_owned(), next: next.into() }, blocks))
    }

    /// Writes a block with the series that `fill` adds. An error leaves no file.
    pub fn write(
        &self,
        most_weight: u64,
        covered: TimeRanges,
        replaces: Vec<u64>,
        fill: impl FnOnce(&mut Writer<File>) -> io::Result<()>,
    ) -> io::Result<Arc<Block>> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let path = self.directory.join(format!("{number:010}.{BLOCK}"));
        let new = path.with_extension(NEW);
        let written = (|| {
            let mut writer = Writer::new(frame::create(&new)?, most_weight)?;
            fill(&mut writer)?;
            let (file, summary) = writer.finish(covered, replaces)?;
            file.sync_all()?;
            fs::rename(&new, &path)?;
            durable::sync_dir(&self.directory)?;
            Ok(Arc::new(Block { number, summary, path: path.clone(), file, is_damaged: false.into() }))
        })();
        // At most one of the two exists, and the next start cleans up one that could not be removed.
        written.inspect_err(|_| drop((fs::remove_file(&new), fs::remove_file(&path))))
    }

    /// The time before which blocks were dropped for lack of space; `None` if the size limit has been raised since.
    pub fn floor(&self, space: u64) -> Option<Millis> {
        let file = File::open(self.directory.join(FLOOR)).ok()?;
        frame::expect(&file, &FLOOR_HEADER).ok()?;
        let (content, _) = frame::read(&file, frame::FIRST).ok()?;
        let mut reader = Reader(&content);
        let floor = reader.time(0).ok()?;
        (space <= reader.number().ok()?).then_some(floor)
    }

    pub fn set_floor(&self, floor: Millis, space: u64) -> io::Result<()> {
        let mut content = Vec::new();
        content.signed(floor);
        content.number(space);
        durable::replace_private(&self.directory.join(FLOOR), &[&FLOOR_HEADER[..], &frame::pack(&content)?].concat())
    }
}

pub struct Block {
    pub number: u64,
    pub summary: Summary,
    path: PathBuf,
    file: File,
    is_damaged: AtomicBool,
}

impl Block {
    fn open(path: PathBuf, number: u64) -> io::Result<Option<Self>> {
        let file = File::open(&path)?;
        match Summary::read(&file, file.metadata()?.len()) {
            Ok(summary) => Ok(Some(Self { number, summary, path, file, is_damaged: false.into() })),
            Err(error) if is_damage(&error) => {
                warn_of_damage(&path, &error);
                fs::remove_file(&path).map(|()| None)
            }
            Err(error) => Err(error),
        }
    }

    pub fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Relaxed)
    }

    pub fn remove(&self) -> io::Result<()> {
        fs::remove_file(&self.path)
            .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    pub fn cursor<'a>(
        &'a self,
        matchers: &'a [Matcher],
        time: Range<Millis>,
    ) -> io::Result<Option<Box<dyn Cursor + 'a>>> {
        let cursor = self.tolerate_damage(BlockCursor::new(&self.file, &self.summary, matchers, time))?;
        Ok(cursor.map(|cursor| Box::new(TolerantCursor { block: self, cursor }) as _))
    }

    /// Flags the block on corruption and returns `None`, so that the query does not fail.
    fn tolerate_damage<T>(&self, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if is_damage(&error) => {
                if !self.is_damaged.swap(true, Ordering::Relaxed) {
                    warn_of_damage(&self.path, &error);
                }
                Ok(None)
            }
            other => other.map(Some),
        }
    }
}

fn warn_of_damage(path: &Path, error: &io::Error) {
    tracing::warn!(path = %path.display(), %error, "metrics block is corrupt, removing it");
}

/// A cursor that ends, instead of failing, at corruption.
struct TolerantCursor<'a> {
    block: &'a Block,
    cursor: BlockCursor<'a>,
}

impl Cursor for TolerantCursor<'_> {
    fn advance(&mut self) -> io::Result<bool> {
        Ok(!self.block.is_damaged() && self.block.tolerate_damage(self.cursor.advance())? == Some(true))
    }

    fn key(&self) -> &[u8] {
        self.cursor.key()
    }

    fn samples(&mut self, out: &mut Vec<Sample>) -> io::Result<()> {
        let before = out.len();
        if self.block.tolerate_damage(self.cursor.samples(out))?.is_none() {
            out.truncate(before);
        }
        Ok(())
    }
}
