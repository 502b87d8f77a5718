//! Reduces the agent's resident memory by unmapping code that only startup needed: the command line, joining and
//! library initialization.
//!
//! The kernel maps code 64 KiB at a time and keeps it mapped, so it counts as used memory. Invariant: only clean,
//! file-backed pages are unmapped, so later code faults them in again, mostly from the page cache.

use std::ops::Range;
use std::time::Duration;

use pintle_base::clock;

/// An agent has joined and set up its network by then.
const STARTED: Duration = Duration::from_secs(5);

pub async fn shed_after_start() {
    clock::sleep(STARTED).await;
    tokio::task::spawn_blocking(shed);
}

#[allow(unsafe_code)]
fn shed() {
    for range in unchanged(&std::fs::read_to_string("/proc/self/smaps").unwrap_or_default()) {
        // SAFETY: the range is a read-only file mapping without private pages, so its content stays the same. The
        // process unloads no library, so the mapping still exists.
        if unsafe { libc::madvise(range.start as *mut libc::c_void, range.len(), libc::MADV_DONTNEED) } != 0 {
            tracing::debug!(error = %std::io::Error::last_os_error(), "code stays mapped");
        }
    }
}

/// Returns the read-only file mappings in `smaps` that have no private pages. This excludes mappings that the loader
/// wrote to and then protected.
fn unchanged(smaps: &str) -> Vec<Range<usize>> {
    let (mut found, mut mapping) = (Vec::new(), None);
    for line in smaps.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["Anonymous:" | "Swap:", size, ..] if size != "0" => mapping = None,
            ["VmFlags:", ..] => found.extend(mapping.take()),
            [range, "r--p" | "r-xp", _, _, _, path, ..] if path.starts_with('/') => {
                let bound = |text| usize::from_str_radix(text, 16).ok();
                mapping = range.split_once('-').and_then(|(start, end)| Some(bound(start)?..bound(end)?));
            }
            _ => (),
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_file_can_give_back_is_shed() {
        let mapping = |at: u8, mode: &str, path: &str, own: u8, swapped: u8| {
            format!("{at}000-{at}fff {mode} 0 fe:00 1 {path}\nAnonymous: {own} kB\nSwap: {swapped} kB\nVmFlags: rd\n")
        };
        let smaps = [
            mapping(1, "r-xp", "/bin/p", 0, 0),
            mapping(2, "r--p", "/bin/p", 4, 0),
            mapping(3, "r--p", "/bin/p", 0, 4),
            mapping(4, "rw-p", "/bin/p", 0, 0),
            mapping(5, "r-xp", "[vdso]", 0, 0),
            mapping(6, "r--p", "", 0, 0),
        ];
        assert_eq!(unchanged(&smaps.concat()), [Range { start: 0x1000, end: 0x1fff }]);
        // The process must survive this.
        shed();
    }
}
