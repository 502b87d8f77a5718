//! Internal. Ends the process while other threads may still be running.

use std::io::Write;

/// Exits without running the exit handlers of C and C++ libraries.
///
/// Those destroy RocksDB's global mutexes, so a thread that is still using or closing a database would abort the
/// process. Nothing is lost: whatever was acknowledged is already on disk.
#[allow(unsafe_code)]
pub fn exit(code: i32) -> ! {
    let _ = std::io::stdout().flush(); // there is nowhere to report this

    // SAFETY: a system call that takes no memory and does not return.
    unsafe { libc::_exit(code) }
}
