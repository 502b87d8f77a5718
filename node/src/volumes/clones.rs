//! Clones local volumes in the background, while the provisioner polls for the result.
//!
//! Invariant: a clone gets its name when it is complete and a server asks for it. A copy that nobody asks for is
//! deleted, and so is one that an earlier agent left ([`local::retire_partial`]).

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Instant;

use parking_lot::Mutex;

use super::{copy, local};
use crate::{limits, tree};

/// A request for the result of a clone: its path, or the error.
type Poll = mpsc::Sender<io::Result<PathBuf>>;

struct Running {
    polled: Instant,
    /// Set when the copy has ended.
    finish: Option<mpsc::Sender<Poll>>,
}

/// The clones that are being made, by the volume's name.
#[derive(Clone, Default)]
pub(crate) struct Clones(Arc<Mutex<BTreeMap<String, Running>>>);

impl Clones {
    /// Returns the path of the volume `name` once it is a complete copy of `source`. The first call starts the copy.
    pub(crate) fn poll(&self, data_dir: &Path, name: &str, source: &str) -> io::Result<Option<PathBuf>> {
        let (path, source) = (local::volume_dir(data_dir, name)?, local::volume_dir(data_dir, source)?);
        let mut running = self.0.lock();
        if let Some(clone) = running.get_mut(name) {
            clone.polled = Instant::now();
            let Some(finish) = clone.finish.clone() else { return Ok(None) };
            drop(running);
            let (poll, result) = mpsc::channel();
            // If the thread has given up meanwhile, the next call starts again.
            return finish.send(poll).ok().and_then(|()| result.recv().ok()).transpose();
        }
        if path.try_exists()? {
            return Ok(Some(path));
        }
        if running.len() < limits::CLONES {
            let (clones, volume, partial) = (self.clone(), name.to_owned(), local::partial_dir(data_dir, name));
            let thread = std::thread::Builder::new().name("volume-clone".to_owned());
            thread.spawn(move || clones.run(&volume, &source, &partial, path))?;
            running.insert(name.to_owned(), Running { polled: Instant::now(), finish: None });
        }
        Ok(None)
    }

    fn run(&self, name: &str, source: &Path, partial: &Path, path: PathBuf) {
        let is_wanted =
            || self.0.lock().get(name).is_some_and(|clone| clone.polled.elapsed() < limits::CLONE_ABANDONED);
        let copied = tree::remove(partial).and_then(|()| copy::tree(source, partial, &is_wanted));
        let copied = copied.and_then(|()| source.metadata().map(drop)); // a source that was deleted meanwhile lacks files
        let discard = || {
            if let Err(error) = tree::remove(partial) {
                tracing::warn!(%error, volume = name, "an incomplete clone stays until the agent restarts");
            }
        };
        if copied.is_err() {
            discard(); // at once, because the disk may be full
        }
        let (finish, polls) = mpsc::channel::<Poll>();
        if let Some(clone) = self.0.lock().get_mut(name) {
            clone.finish = Some(finish);
        }
        let poll = polls.recv_timeout(limits::CLONE_ABANDONED);
        let result = poll.is_ok().then(|| copied.and_then(|()| publish(partial, path)));
        discard();
        self.0.lock().remove(name);
        if let (Ok(poll), Some(result)) = (poll, result)
            && poll.send(result).is_err()
        {
            tracing::debug!(volume = name, "nobody waits for the result of a clone");
        }
    }
}

fn publish(partial: &Path, path: PathBuf) -> io::Result<PathBuf> {
    fs::rename(partial, &path)?;
    // The directory must be durable, because the response leads to binding a PVC.
    File::open(path.parent().unwrap_or(&path))?.sync_all()?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn finish(clones: &Clones, data_dir: &Path, source: &str) -> io::Result<PathBuf> {
        let deadline = Instant::now() + Duration::from_secs(120);
        loop {
            if let Some(result) = clones.poll(data_dir, "pvc-2", source).transpose() {
                return result;
            }
            assert!(Instant::now() < deadline, "the clone does not finish");
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn a_clone_has_the_data_of_its_source_or_does_not_exist() {
        let (data, clones) = (tempfile::tempdir().expect("directory"), Clones::default());
        fs::write(local::make(data.path(), "pvc-1").expect("made").join("row"), "1").expect("written");
        assert_eq!(finish(&clones, data.path(), "pvc-9").expect_err("no source").kind(), io::ErrorKind::NotFound);
        assert_eq!(finish(&clones, data.path(), "../pods").expect_err("no name").kind(), io::ErrorKind::InvalidInput);
        assert!(!local::volume_dir(data.path(), "pvc-2").expect("a name").exists());

        // As after a crash halfway.
        fs::create_dir_all(local::partial_dir(data.path(), "pvc-2").join("stale")).expect("made");
        let path = finish(&clones, data.path(), "pvc-1").expect("cloned");
        assert_eq!(fs::read_to_string(path.join("row")).expect("copied"), "1");
        assert!(!path.join("stale").exists());
        assert_eq!(clones.poll(data.path(), "pvc-2", "pvc-1").expect("known"), Some(path));
    }
}
