//! The files of the audit log: lines are appended to the newest. When it is full, all files move up by one and the
//! oldest is deleted.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::AuditOptions;

/// A destination of lines.
pub(super) trait Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<()>;
}

pub(super) struct Files {
    options: AuditOptions,
    /// `None` after an error; the next line opens the file again.
    file: Option<File>,
    bytes: u64,
}

impl Files {
    pub fn open(options: &AuditOptions) -> io::Result<Self> {
        let mut files = Self { options: options.clone(), file: None, bytes: 0 };
        files.reopen()?;
        Ok(files)
    }

    fn reopen(&mut self) -> io::Result<&mut File> {
        // Only the owner may read who wrote what.
        let file = File::options().create(true).append(true).mode(0o600).open(&self.options.file)?;
        self.bytes = file.metadata()?.len();
        Ok(self.file.insert(file))
    }

    fn rotate(&mut self) -> io::Result<()> {
        self.file = None;
        let path = &self.options.file;
        if self.options.max_files < 2 {
            return fs::remove_file(path);
        }
        for number in (1..self.options.max_files - 1).rev() {
            match fs::rename(numbered(path, number), numbered(path, number + 1)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => (),
                moved => moved?,
            }
        }
        fs::rename(path, numbered(path, 1))
    }

    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        if self.file.is_none() {
            self.reopen()?;
        }
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.options.max_bytes {
            self.rotate()?;
            self.reopen()?;
        }
        let file = match &mut self.file {
            Some(file) => file,
            None => self.reopen()?,
        };
        file.write_all(line)?;
        self.bytes += line.len() as u64;
        Ok(())
    }
}

impl Sink for Files {
    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        let written = self.append(line);
        if written.is_err() {
            self.file = None;
        }
        written
    }
}

fn numbered(path: &Path, number: usize) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_shifts_full_files_and_deletes_oldest() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        let options = AuditOptions { file: file.clone(), max_bytes: 20, max_files: 3 };
        let mut files = Files::open(&options).unwrap();
        for number in 0..10 {
            if number == 5 {
                files = Files::open(&options).unwrap(); // the new writer continues the file
            }
            files.write(format!("line {number:03}\n").as_bytes()).unwrap();
        }
        let read = |path: &Path| fs::read_to_string(path).unwrap();
        assert_eq!(read(&file), "line 008\nline 009\n");
        assert_eq!(read(&numbered(&file, 1)), "line 006\nline 007\n");
        assert_eq!(read(&numbered(&file, 2)), "line 004\nline 005\n");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 3);
        // A single line may be larger than the size limit of a file.
        files.write(&[b'x'; 50]).unwrap();
        assert_eq!(fs::metadata(&file).unwrap().len(), 50);
        use std::os::unix::fs::PermissionsExt;
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn single_file_restarts_when_full_and_deleted_file_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit.log");
        let mut files = Files::open(&AuditOptions { file: file.clone(), max_bytes: 5, max_files: 1 }).unwrap();
        for line in ["abc\n", "def\n"] {
            files.write(line.as_bytes()).unwrap();
        }
        assert_eq!(
            (fs::read_to_string(&file).unwrap(), fs::read_dir(dir.path()).unwrap().count()),
            ("def\n".to_owned(), 1)
        );
        fs::remove_file(&file).unwrap();
        assert!(files.write(b"ghi\n").is_err(), "there was nothing to put aside");
        files.write(b"jkl\n").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "jkl\n");
    }
}
