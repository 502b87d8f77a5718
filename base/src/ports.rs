//! Allocates loopback ports for a process that is started later or restarted, and must find its port free each time.
//!
//! Always holds: the ports lie below the kernel's ephemeral range (`net.ipv4.ip_local_port_range`, from 32768), so no
//! outgoing connection takes one while its process is down. They also lie below the NodePort range of Kubernetes (from
//! 30000).

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

const FIRST: u32 = 15_000;
const COUNT: u32 = 15_000;

/// Returns a port that nothing listens on, or `None` if all are taken.
///
/// The processes of one user allocate ports round-robin, so the port of a stopped process is reused only after all the
/// others.
pub fn free() -> Option<u16> {
    let counter = format!("/tmp/pintle-ports-{}", nix::unistd::geteuid());
    let next = || FIRST + shared_turn(Path::new(&counter)).unwrap_or_else(|_| own_turn()) % COUNT;
    let mut found = std::iter::repeat_with(next).take(COUNT as usize).filter_map(|port| u16::try_from(port).ok());
    found.find(|port| is_free(*port))
}

/// The next number of the counter in the file at `path`.
fn shared_turn(path: &Path) -> io::Result<u32> {
    // Any user may have put a file or a link there.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = File::options().read(true).write(true).create(true).mode(0o600).custom_flags(flags).open(path)?;
    let found = file.metadata()?;
    if !found.is_file() || found.nlink() != 1 || found.uid() != nix::unistd::geteuid().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    file.lock()?;
    let mut bytes = [0; 4];
    file.read_at(&mut bytes, 0)?;
    let turn = u32::from_le_bytes(bytes);
    file.write_all_at(&turn.wrapping_add(1).to_le_bytes(), 0)?;
    Ok(turn)
}

/// Fallback without the counter file: concurrent processes at least start at different offsets.
fn own_turn() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    std::process::id().wrapping_mul(97).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed))
}

/// Returns `count` free ports.
pub fn several(count: usize) -> Option<Vec<u16>> {
    std::iter::repeat_with(free).take(count).collect()
}

/// Whether one can listen on the port of the loopback interface.
pub fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_is_given_once_and_none_that_is_taken() {
        let first = free().expect("a port");
        let held = TcpListener::bind((Ipv4Addr::LOCALHOST, first + 1));
        let others = several(3).expect("ports");
        assert_eq!(others.len(), 3);
        assert!(!others.contains(&first) && (held.is_err() || !others.contains(&(first + 1))), "{first} {others:?}");
        assert!(others.iter().all(|port| (15_000..30_000).contains(port)));
    }

    #[test]
    fn all_who_share_the_file_get_different_turns() {
        let directory = tempfile::tempdir().expect("directory");
        let path = directory.path().join("counter");
        let take = || (0..100).map(|_| shared_turn(&path).expect("a turn")).collect::<Vec<_>>();
        let mut turns =
            std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(take)).map(|one| one.join().expect("turns")))
                .concat();
        turns.sort_unstable();
        assert_eq!(turns, (0..400).collect::<Vec<_>>());
    }

    #[test]
    fn a_link_in_place_of_the_file_is_not_followed() {
        let directory = tempfile::tempdir().expect("directory");
        let (path, other) = (directory.path().join("counter"), directory.path().join("other"));
        std::fs::write(&other, "mine").expect("write");
        std::os::unix::fs::symlink(&other, &path).expect("link");
        assert!(shared_turn(&path).is_err());
        assert_eq!(std::fs::read_to_string(&other).expect("read"), "mine");
    }
}
