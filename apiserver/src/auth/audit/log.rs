//! The audit log backend: one line per event. As upstream, a full file is rotated under a timestamped name, and old
//! files are deleted by age and count.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use pintle_base::clock;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::backend::{Entry, next, notify};
use super::options::Options;

/// Events written at once.
const AT_ONCE: usize = 256;
const MEGABYTE: u64 = 1024 * 1024;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// The timestamp format in the names of rotated files, as upstream.
const STAMP: &str = "%Y-%m-%dT%H-%M-%S.%3f";

pub(super) struct Files {
    /// `None`: standard output.
    path: Option<PathBuf>,
    most: u64,
    age: Duration,
    backups: usize,
    compress: bool,
    /// `None` after an error; the next line opens the file again.
    file: Option<File>,
    bytes: u64,
}

impl Files {
    pub fn open(path: &Path, options: &Options) -> io::Result<Self> {
        let limit = |number: u32, unit: u64| if number == 0 { u64::MAX } else { u64::from(number) * unit };
        let mut files = Self {
            path: Some(path.to_owned()).filter(|path| path != Path::new("-")),
            most: limit(options.audit_log_maxsize, MEGABYTE),
            age: Duration::from_secs(limit(options.audit_log_maxage, DAY.as_secs())),
            backups: if options.audit_log_maxbackup == 0 { usize::MAX } else { options.audit_log_maxbackup as usize },
            compress: options.audit_log_compress,
            file: None,
            bytes: 0,
        };
        if let Some(directory) =
            files.path.as_ref().and_then(|path| path.parent()).filter(|at| !at.as_os_str().is_empty())
        {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        files.append(&[])?;
        Ok(files)
    }

    /// Writes a line for each text.
    fn write<'a>(&mut self, texts: impl Iterator<Item = &'a [u8]>) -> io::Result<()> {
        let mut lines = Vec::new();
        for text in texts {
            let length = text.len() as u64 + 1;
            if self.bytes + lines.len() as u64 + length > self.most && self.bytes + lines.len() as u64 > 0 {
                self.append(&std::mem::take(&mut lines))?;
                self.rotate()?;
            }
            lines.extend_from_slice(text);
            lines.push(b'\n');
        }
        self.append(&lines)
    }

    fn append(&mut self, lines: &[u8]) -> io::Result<()> {
        let Some(path) = &self.path else { return io::stdout().lock().write_all(lines) };
        let mut file = match self.file.take() {
            Some(file) => file,
            None => {
                // Audit logs are readable only by their owner.
                let file = File::options().create(true).append(true).mode(0o600).open(path)?;
                self.bytes = file.metadata()?.len();
                file
            }
        };
        file.write_all(lines)?;
        self.bytes += lines.len() as u64;
        self.file = Some(file);
        Ok(())
    }

    fn rotate(&mut self) -> io::Result<()> {
        let Some(path) = &self.path else { return Ok(()) };
        (self.file, self.bytes) = (None, 0);
        let (start, end) = around(path);
        let now = Timestamp::try_from(clock::wall()).unwrap_or_default().to_zoned(TimeZone::UTC);
        let full = path.with_file_name(format!("{start}{}{end}", now.strftime(STAMP)));
        fs::rename(path, &full)?;
        if self.compress {
            compress(&full)?;
        }
        self.clean(path)
    }

    /// Deletes the rotated files that exceed the count or age limit.
    fn clean(&self, path: &Path) -> io::Result<()> {
        let (start, end) = around(path);
        let directory = path.parent().filter(|at| !at.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut full = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let plain = name.strip_suffix(".gz").unwrap_or(&name);
            let stamp = plain.strip_prefix(&start).and_then(|rest| rest.strip_suffix(&end));
            if let Some(time) =
                stamp.and_then(|stamp| jiff::civil::DateTime::strptime("%Y-%m-%dT%H-%M-%S%.f", stamp).ok())
            {
                full.push((time, entry.path()));
            }
        }
        full.sort_unstable_by(|one, other| other.cmp(one));
        let oldest = clock::wall().checked_sub(self.age).and_then(|time| Timestamp::try_from(time).ok());
        let oldest = oldest.map(|time| time.to_zoned(TimeZone::UTC).datetime());
        for (index, (time, path)) in full.into_iter().enumerate() {
            if index >= self.backups || oldest.is_some_and(|oldest| time < oldest) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

/// Returns the parts of a rotated file's name around its timestamp, such as `audit-` and `.log`.
fn around(path: &Path) -> (String, String) {
    let part = |part: Option<&std::ffi::OsStr>| part.map(|part| part.to_string_lossy().into_owned());
    let end = part(path.extension()).map(|end| format!(".{end}")).unwrap_or_default();
    (format!("{}-", part(path.file_stem()).unwrap_or_default()), end)
}

fn compress(path: &Path) -> io::Result<()> {
    let mut packed = path.as_os_str().to_owned();
    packed.push(".gz");
    let file = File::options().create(true).truncate(true).write(true).mode(0o600).open(&packed)?;
    let mut packer = GzEncoder::new(file, Compression::default());
    io::copy(&mut File::open(path)?, &mut packer)?;
    packer.finish()?;
    fs::remove_file(path)
}

/// Writes events until the server stops.
pub(super) async fn run(files: Files, mut entries: mpsc::Receiver<Entry>, stop: CancellationToken) {
    let mut files = Some(files);
    while let Some(first) = next(&mut entries, &stop).await {
        let mut batch = vec![first];
        while batch.len() < AT_ONCE
            && let Ok(entry) = entries.try_recv()
        {
            batch.push(entry);
        }
        let Some(mut held) = files.take() else { return };
        // The disk may be slow, so write on a blocking thread.
        let written = tokio::task::spawn_blocking(move || {
            let written = held.write(batch.iter().map(|entry| &entry.text[..]));
            (held, batch, written)
        });
        let Ok((held, batch, written)) = written.await else { return };
        if let Err(error) = &written {
            tracing::error!(%error, events = batch.len(), "the audit log cannot be written");
        }
        files = Some(held);
        notify(batch, written.is_ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_log_is_rotated_and_old_files_are_deleted() {
        let directory = tempfile::tempdir().expect("directory");
        let path = directory.path().join("logs/audit.log");
        let options = serde_json::json!({"audit-log-maxsize": 1, "audit-log-maxbackup": 2});
        let options = serde_json::from_value(options).expect("settings");
        let mut files = Files::open(&path, &options).expect("opened");
        files.most = 10;
        let old = path.with_file_name("audit-2020-01-01T00-00-00.000.log");
        fs::write(&old, "old").expect("written");
        fs::write(path.with_file_name("audit-notes.log"), "mine").expect("written");
        for line in ["one", "two", "three, which is longer than a file", "four"] {
            files.write([line.as_bytes()].into_iter()).expect("written");
            std::thread::sleep(Duration::from_millis(2));
        }
        assert_eq!(fs::read_to_string(&path).expect("read"), "four\n");
        let names =
            || fs::read_dir(path.parent().expect("directory")).expect("read").map(|entry| entry.expect("entry"));
        assert_eq!(names().count(), 4, "the log, two full ones, and somebody's notes");
        assert!(!old.exists());
        files.compress = true;
        files.write([&b"more text"[..]].into_iter()).expect("written");
        assert!(names().any(|entry| entry.file_name().to_string_lossy().ends_with(".log.gz")));
    }
}
