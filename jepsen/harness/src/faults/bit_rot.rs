//! Bit rot: one bit flips in a random file of a running member. The member may exit, and is then restarted as systemd
//! would do it. It has to serve again without an operator.
//!
//! Always holds: only one member is damaged at a time. A bit that is still flipped at the end is restored.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use pintle_base::clock;
use rand::Rng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use super::{END, Made, Stage};
use crate::progress;
use crate::session::WHOLE;
use crate::wire::Client;

/// Prefix of the directories into which a member moves its damaged files.
const SET_ASIDE: &str = "damaged-";
const PANIC_EXIT_CODE: i32 = 101;
const RETRY: Duration = Duration::from_millis(500);
/// If this many bytes on each side of the bit are unchanged, the member has not overwritten it.
const CONTEXT_BYTES: usize = 32;

impl Stage<'_> {
    pub(super) async fn rot_bit(&mut self) -> Result<Made> {
        let member = self.random.random_range(0..self.nodes.count());
        let dir = self.nodes.data_dir(member)?.to_owned();
        let flip = Flip::in_any_file(&dir, self.random)?;
        let place = format!("byte {} of {}", flip.start + flip.index, flip.path.strip_prefix(&dir)?.display());

        let mut evidence = format!("a bit flipped in {place}");
        match self.outlast(member, &flip).await {
            Ok(exits) => {
                evidence.push_str(&format!("; exits: {exits}"));
                remove_set_aside(&dir).context("remove the damaged files")?;
            }
            Err(error) => self.findings.push(format!("m{member} does not recover after {evidence}: {error:#}")),
        }
        Ok(Made { members: vec![member], evidence })
    }

    /// Exposes the member to the damage, and then removes what is left of that. Returns how often the member exited.
    async fn outlast(&mut self, member: usize, flip: &Flip) -> Result<usize> {
        let mut exits = 0;
        // The second round has cold caches, and includes the files that are read only at a start.
        for _ in 0..2 {
            exits += self.supervise(member).await?;
            exits += usize::from(self.collect_exit(member)?);
            exits += usize::from(self.nodes.retire(member, END).await?.is_some());
        }

        flip.undo().context("restore the bit")?;
        Ok(exits + self.supervise(member).await?)
    }

    /// Keeps a member running until it serves, and has read all its keys. Returns how often it exited.
    async fn supervise(&mut self, member: usize) -> Result<usize> {
        // A repair may take several starts.
        let deadline = clock::now() + (WHOLE + self.nodes.conditions().start_allowance()) * 2;
        let mut exits = 0;
        loop {
            exits += usize::from(self.collect_exit(member)?);
            if self.nodes.is_down(member) {
                self.nodes.start(member).await?;
            }

            let Err(error) = read_everything(&self.clients[member]).await else { return Ok(exits) };
            if clock::now() > deadline {
                bail!("{error:#}; exits: {exits}; its log ends with: {}", self.nodes.last_words(member));
            }
            clock::sleep(RETRY).await;
        }
    }

    /// Returns whether the member has exited, and lets it be started again. Fails if it has crashed.
    fn collect_exit(&mut self, member: usize) -> Result<bool> {
        let Some(status) = self.nodes.has_ended(member)? else { return Ok(false) };
        self.nodes.forget(member);
        if is_crash(status) {
            bail!("it crashed ({status}): {}", self.nodes.last_words(member));
        }
        Ok(true)
    }
}

async fn read_everything(client: &Client) -> Result<()> {
    client.hash(0, WHOLE).await?;
    progress::probe(client).await.map(drop)
}

/// Whether a process panicked or was ended by a signal, instead of exiting with advice.
fn is_crash(status: ExitStatus) -> bool {
    matches!(status.code(), None | Some(PANIC_EXIT_CODE))
}

/// Internal. A flipped bit.
#[doc(hidden)]
pub struct Flip {
    pub path: PathBuf,
    /// Stays the same file if the member renames or replaces it.
    file: File,
    /// The damaged byte with its neighbours, and their offset in the file.
    context: Vec<u8>,
    start: usize,
    /// The position of the byte in `context`.
    index: usize,
    mask: u8,
}

impl Flip {
    /// All files are equally likely, so that small ones get their turn.
    pub fn in_any_file(dir: &Path, random: &mut SmallRng) -> Result<Self> {
        let mut files = Vec::new();
        list_files(dir, &mut files).with_context(|| format!("list {}", dir.display()))?;
        // Nothing reads RocksDB's text logs, and each start adds one, so they would attract many of the flips.
        files.retain(|path| !path.file_name().unwrap_or_default().to_string_lossy().starts_with("LOG"));
        files.sort();
        files.shuffle(random);

        for path in files {
            let flipped = unless_removed(Self::in_file(&path, random));
            if let Some(flip) = flipped.with_context(|| format!("flip a bit in {}", path.display()))? {
                return Ok(flip);
            }
        }
        bail!("{} has no file with data", dir.display())
    }

    /// Returns `None` if the file has no data.
    fn in_file(path: &Path, random: &mut SmallRng) -> io::Result<Option<Self>> {
        let mut file = File::options().read(true).write(true).open(path)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        // Most of a preallocated file is unused.
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else { return Ok(None) };

        let offset = random.random_range(0..=last);
        let mask = 1_u8 << random.random_range(0..u8::BITS);
        bytes[offset] ^= mask;
        file.write_all_at(&[bytes[offset]], offset as u64)?;

        let start = offset.saturating_sub(CONTEXT_BYTES);
        let context = bytes[start..=last.min(offset + CONTEXT_BYTES)].to_vec();
        Ok(Some(Self { path: path.to_owned(), file, context, start, index: offset - start, mask }))
    }

    /// Restores the bit, unless it was overwritten or truncated. The member must not run.
    pub fn undo(&self) -> io::Result<()> {
        let mut found = vec![0; self.context.len()];
        match self.file.read_exact_at(&mut found, self.start as u64) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(()),
            read => read?,
        }

        if found == self.context {
            self.file.write_all_at(&[found[self.index] ^ self.mask], (self.start + self.index) as u64)?;
        }
        // Otherwise a power cut could bring the damage back.
        self.file.sync_data()
    }
}

fn list_files(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            unless_removed(list_files(&entry.path(), files))?;
        } else if kind.is_file() {
            files.push(entry.path());
        }
    }
    Ok(())
}

/// A running member removes files and directories at any time.
fn unless_removed<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

/// The files of repeated repairs would fill the member's small disk, and attract later flips.
fn remove_set_aside(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() && entry.file_name().to_string_lossy().starts_with(SET_ASIDE) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn one_used_bit_flips_and_is_restored_unless_overwritten() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("log/segment");
        let original = [[0xff_u8; 100], [0; 100]].concat();
        fs::create_dir(dir.path().join("log"))?;
        fs::write(dir.path().join("LOCK"), "")?;
        fs::write(&path, &original)?;

        let flip = Flip::in_any_file(dir.path(), &mut SmallRng::seed_from_u64(1))?;
        assert_eq!(fs::read(&path)?.iter().map(|byte| byte.count_ones()).sum::<u32>(), 799);
        flip.undo()?;
        assert_eq!(fs::read(&path)?, original);

        for rewritten in [vec![7_u8; 200], Vec::new()] {
            fs::write(&path, &rewritten)?;
            flip.undo()?;
            assert_eq!(fs::read(&path)?, rewritten);
        }
        Ok(())
    }

    #[test]
    fn panic_or_segfault_is_a_crash_and_an_error_exit_is_not() {
        let statuses = [PANIC_EXIT_CODE << 8, nix::libc::SIGSEGV, 1 << 8].map(ExitStatus::from_raw);
        assert_eq!(statuses.map(is_crash), [true, true, false]);
    }
}
