//! The number of file descriptors that this process has open, and its limit.

use std::fs;

use nix::sys::resource::{Resource, getrlimit};

/// Number of open file descriptors, or 0 if the system does not report it.
#[must_use]
pub fn open() -> u64 {
    // Reading the directory opens it.
    fs::read_dir("/proc/self/fd").map_or(0, |files| files.count().saturating_sub(1) as u64)
}

/// The soft `RLIMIT_NOFILE`, or 0 if the system does not report it.
#[must_use]
pub fn limit() -> u64 {
    getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    #[test]
    fn open_files_are_counted() {
        let files: Vec<File> = (0..50).map(|_| File::open("/dev/null").expect("open")).collect();
        assert!((50..=super::limit()).contains(&super::open()));
        drop(files);
    }
}
