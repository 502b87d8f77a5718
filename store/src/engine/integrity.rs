//! Verifies the checksums of a database, and tells damage from other errors.

use std::path::Path;
use std::{fs, io};

use pintle_raft::repair::Pace;
use rocksdb::{ErrorKind, ReadOptions};

use super::directories::read_current;
use super::{Engine, EngineOptions, FAMILIES, Generation};
use crate::error::is_failed_read;
use crate::limits;

/// The checkpoint through which the running database is verified.
const VERIFYING: &str = "verifying";

impl Engine {
    /// Remembers `error` if it means that stored data is damaged.
    pub fn note_damage(&self, error: &io::Error) {
        if is_damage(error) {
            self.damage.get_or_init(|| format!("the state in {} is damaged: {error}", self.root.display()));
        }
    }

    /// The first damage that a read or a write has run into.
    pub fn damage(&self) -> Option<String> {
        self.damage.get().cloned()
    }

    /// Verifies the running database like [`verify_checkpoint`]. It reads hard links to the tables, because the
    /// database itself would serve blocks from its cache. Only one call may run at a time.
    pub fn verify(&self, pace: &mut Pace<'_>) -> io::Result<()> {
        read_current(&self.root)?;
        remove_checkpoint(&self.root)?;

        let links = self.root.join(VERIFYING);
        let generation = self.current();
        let original = generation.dir.display().to_string();
        let linked = generation.checkpoint(&links).map_err(classified);
        drop(generation);

        let verified = linked.and_then(|()| verify_checkpoint(&links, pace));
        verified.and(remove_checkpoint(&self.root)).map_err(|error| {
            // The links are gone when the operator reads this.
            io::Error::new(error.kind(), error.to_string().replace(&links.display().to_string(), &original))
        })
    }
}

impl Generation {
    /// Reads every data and index block, which checks its checksum. `pace` gets the bytes of each row.
    pub fn read_all(&self, pace: &mut Pace<'_>) -> io::Result<()> {
        for name in FAMILIES {
            let mut options = ReadOptions::default();
            options.set_total_order_seek(true);
            options.set_verify_checksums(true);
            options.fill_cache(false);
            options.set_readahead_size(limits::VERIFY_READ_AHEAD);
            let mut iterator = self.db().raw_iterator_cf_opt(self.family(name)?, options);
            iterator.seek_to_first();
            while let Some((key, value)) = iterator.item() {
                pace(key.len() + value.len())?;
                iterator.next();
            }
            iterator.status().map_err(io::Error::other)?;
        }
        Ok(())
    }
}

/// Verifies the manifest and the tables of the checkpoint in `dir`. Changes nothing. Blocks.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] means damage. Any other error leaves that open.
pub(crate) fn verify_checkpoint(dir: &Path, pace: &mut Pace<'_>) -> io::Result<()> {
    let verified = Generation::inspect(dir, &EngineOptions::default()).and_then(|generation| {
        generation.state()?;
        generation.read_all(pace)
    });
    verified.map_err(classified)
}

/// Removes the links of a verification, also those that a crash left.
pub(super) fn remove_checkpoint(root: &Path) -> io::Result<()> {
    // RocksDB builds a checkpoint under the second name.
    for dir in [root.join(VERIFYING), root.join(VERIFYING).with_extension("tmp")] {
        if dir.exists() {
            fs::remove_dir_all(dir)?;
        }
    }
    Ok(())
}

fn classified(error: io::Error) -> io::Error {
    if is_damage(&error) { io::Error::new(io::ErrorKind::InvalidData, error) } else { error }
}

/// Whether stored bytes are wrong or lost. A failed write is no damage: new files on that disk would fail, too.
fn is_damage(error: &io::Error) -> bool {
    let Some(cause) = error.get_ref().and_then(|cause| cause.downcast_ref::<rocksdb::Error>()) else {
        return error.kind() == io::ErrorKind::InvalidData;
    };
    let text: &str = cause.as_ref();
    match cause.kind() {
        ErrorKind::Corruption => true,
        ErrorKind::IOError => {
            let is_missing = text.contains(".sst") && text.contains("No such file or directory");
            is_missing || is_failed_read(cause)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::KV;

    #[test]
    fn flipped_bit_in_cached_block_is_found_in_state_and_checkpoint() {
        let dir = tempfile::tempdir().expect("directory");
        let engine = Engine::open(&dir.path().join("state"), EngineOptions::default()).expect("open");
        let generation = engine.current();
        let family = generation.family(KV).expect("family");
        let mut value = vec![0; 64 << 10];
        pintle_base::rng::fill(&mut value);
        generation.db().put_cf(family, b"a key and its revision", &value).expect("put");
        let checkpoint = dir.path().join("checkpoint");
        generation.checkpoint(&checkpoint).expect("checkpoint");
        assert!(generation.db().get_cf(family, b"a key and its revision").expect("get").is_some());
        engine.verify(&mut |_| Ok(())).expect("intact");
        let stopped = engine.verify(&mut |_| Err(io::ErrorKind::Interrupted.into()));
        assert_eq!(stopped.expect_err("stopped").kind(), io::ErrorKind::Interrupted);

        let name = generation.db().live_files().expect("tables").remove(0).name;
        let table = generation.dir.join(name.trim_start_matches('/'));
        let mut content = fs::read(&table).expect("read");
        content[1000] ^= 1;
        fs::write(&table, content).expect("write");

        let error = engine.verify(&mut |_| Ok(())).expect_err("damaged");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert!(error.to_string().contains(&table.display().to_string()), "{error}");
        let error = verify_checkpoint(&checkpoint, &mut |_| Ok(())).expect_err("it shares the table");
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert!(!engine.root.join(VERIFYING).exists());
    }
}
