//! Slow syncs. A seccomp filter makes the kernel hold each `fsync` and `fdatasync` of a member until a thread of this
//! process lets it continue (`seccomp_unotify(2)`, Linux 5.8).
//!
//! Unlike a preloaded library, this also affects Go programs. Unlike a tracer, it leaves signals alone. Concurrent syncs
//! wait concurrently. A signal to a waiting thread starts its delay again.
//!
//! `nix` has no wrappers for seccomp, so the functions that make the system calls contain unsafe code.

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::libc;

/// Opcodes of classic BPF: `BPF_LD | BPF_W | BPF_ABS`, `BPF_JMP | BPF_JEQ | BPF_K` and `BPF_RET | BPF_K`.
const LOAD_WORD: u16 = 0x20;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;

/// The sync delay of one member, across its restarts.
#[derive(Clone)]
pub(crate) struct SyncDelay {
    delay: Duration,
    delayed: Arc<AtomicU64>,
}

impl SyncDelay {
    pub fn new(delay: Duration) -> Self {
        Self { delay, delayed: Arc::default() }
    }

    /// The number of syncs that were delayed.
    pub fn count(&self) -> u64 {
        self.delayed.load(Ordering::Relaxed)
    }

    /// Delays the syncs that arrive at `listener`, until the last process with its filter has exited.
    pub fn serve(&self, listener: OwnedFd) -> Result<()> {
        let this = self.clone();
        let work = move || {
            if let Err(error) = this.delay_all(&listener) {
                eprintln!("pintle-jepsen: a member's syncs cannot be delayed, and fail from now on: {error}");
            }
        };
        std::thread::Builder::new().name("syncs".into()).spawn(work).map(drop).context("start a thread")
    }

    fn delay_all(&self, listener: &OwnedFd) -> nix::Result<()> {
        // At most one entry for each thread of the member, unless signals interrupt them.
        let mut waiting = VecDeque::new();
        loop {
            match self.handle_next(listener, &mut waiting) {
                Ok(false) => return Ok(()),
                // ENOENT: the caller was killed, or was interrupted and calls again.
                Ok(true) | Err(Errno::EINTR | Errno::ENOENT) => (),
                Err(error) => return Err(error),
            }
        }
    }

    /// Resumes a sync that is due, or waits for a new one. Returns whether any process is left.
    fn handle_next(&self, listener: &OwnedFd, waiting: &mut VecDeque<(Instant, u64)>) -> nix::Result<bool> {
        let now = Instant::now();
        let first = waiting.front().copied();
        if let Some((due, id)) = first
            && due <= now
        {
            waiting.pop_front();
            self.delayed.fetch_add(1, Ordering::Relaxed);
            return resume(listener, id).map(|()| true);
        }

        let events = poll(listener, first.map(|(due, _)| due - now))?;
        if events & libc::POLLIN != 0 {
            waiting.push_back((Instant::now() + self.delay, receive(listener)?));
        }
        Ok(events & libc::POLLHUP == 0)
    }
}

/// Intercepts the syncs of the calling thread, and of all processes that it starts. Returns the listener for
/// [`SyncDelay::serve`]. This cannot be undone, so the thread should exit afterwards.
#[allow(unsafe_code)]
pub(crate) fn intercept() -> nix::Result<OwnedFd> {
    let instruction = |code, k, jt| libc::sock_filter { code, jt, jf: 0, k };
    let mut filter = [
        // The number of the system call is the first word of `seccomp_data`.
        instruction(LOAD_WORD, 0, 0),
        instruction(JUMP_IF_EQUAL, libc::SYS_fsync as u32, 2),
        instruction(JUMP_IF_EQUAL, libc::SYS_fdatasync as u32, 1),
        instruction(RETURN, libc::SECCOMP_RET_ALLOW, 0),
        instruction(RETURN, libc::SECCOMP_RET_USER_NOTIF, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };

    // Without this, only root may install a filter.
    nix::sys::prctl::set_no_new_privs()?;
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER;
    // SAFETY: the program and its instructions outlive the call, which copies them.
    let result = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) };
    let listener = Errno::result(result)? as RawFd;
    // SAFETY: the descriptor is new, and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(listener) })
}

/// Returns the listener's events, which are none after the timeout.
#[allow(unsafe_code)]
fn poll(listener: &OwnedFd, timeout: Option<Duration>) -> nix::Result<i16> {
    let millis = timeout.map_or(-1, |timeout| i32::try_from(timeout.as_micros().div_ceil(1000)).unwrap_or(i32::MAX));
    let mut entry = libc::pollfd { fd: listener.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    // SAFETY: the pointer is valid for one entry.
    Errno::result(unsafe { libc::poll(&raw mut entry, 1, millis) })?;
    Ok(entry.revents)
}

/// Returns the id of a waiting sync.
#[allow(unsafe_code)]
fn receive(listener: &OwnedFd) -> nix::Result<u64> {
    // SAFETY: the structure consists of integers. The kernel requires that they are zero.
    let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
    // SAFETY: this request writes one such structure.
    Errno::result(unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_RECV, &raw mut call) })?;
    Ok(call.id)
}

/// Lets the kernel execute a waiting sync.
#[allow(unsafe_code)]
fn resume(listener: &OwnedFd, id: u64) -> nix::Result<()> {
    let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
    let mut response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
    loop {
        // SAFETY: this request reads one such structure.
        let result = unsafe { libc::ioctl(listener.as_raw_fd(), libc::SECCOMP_IOCTL_NOTIF_SEND, &raw mut response) };
        match Errno::result(result) {
            Err(Errno::EINTR) => (),
            result => return result.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn sync_of_a_child_process_is_delayed_and_succeeds() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let syncs = SyncDelay::new(Duration::from_millis(100));
        let began = Instant::now();

        let mut listener = Err(Errno::ENOSYS);
        let child = crate::hosts::start(Command::new("sync").arg(file.path()), || {
            listener = intercept();
            Ok(())
        });
        let served = listener.map(|listener| syncs.serve(listener).expect("a thread"));
        assert!(child.expect("a process").wait().expect("its status").success());

        match served {
            Ok(()) => assert!(syncs.count() > 0 && began.elapsed() >= syncs.delay),
            Err(error) => pintle_base::testing::skip(format!("no seccomp notifications: {error}")),
        }
    }
}
