//! The memory allocator, and when it returns freed memory to the system.
#![allow(unsafe_code)]

use std::ffi::{CStr, CString, c_uint};
use std::{io, ptr};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// jemalloc options, read at process start. Without a background thread, jemalloc returns freed memory to the system
/// only when the same threads allocate again, which may never happen after a burst of load.
///
/// Freed buffers are often too scattered to be reused. With the default decay of ten seconds, a process that fills and
/// frees a memory budget every few seconds would take more than twice that budget.
#[unsafe(export_name = "malloc_conf")]
pub static SETTINGS: &[u8; 43] = b"background_thread:true,dirty_decay_ms:1000\0";

/// The size from which jemalloc serves an allocation from a separate arena: its default `oversize_threshold`.
const OVERSIZE_BYTES: usize = 8 << 20;

/// Returns very large buffers to the system as soon as they are freed.
///
/// With a background thread, jemalloc keeps them for a while, like all others. They are rarely reused, so encoding a
/// few large lists would leave several times their size in memory, where no budget counts it.
pub fn release_large_buffers_at_once() -> io::Result<()> {
    let mut milliseconds: isize = 0;
    // SAFETY: the setting is an `ssize_t`.
    unsafe { control::<isize, isize>(&decay_of_large_buffers()?, Some(&mut milliseconds)) }.map(drop)
}

/// The name of the setting for how long the arena of very large buffers keeps freed memory.
fn decay_of_large_buffers() -> io::Result<CString> {
    // The first such allocation creates the arena. Its pages are never touched.
    let buffer = Vec::<u8>::with_capacity(OVERSIZE_BYTES);
    let mut address = buffer.as_ptr();
    // SAFETY: the call takes a pointer to a live allocation, and returns an `unsigned`.
    let arena: c_uint = unsafe { control(c"arenas.lookup", Some(&mut address)) }?;
    Ok(CString::new(format!("arena.{arena}.dirty_decay_ms"))?)
}

/// Calls `mallctl`, which returns a setting's value and replaces it with `new`.
///
/// # Safety
/// `Old` and `New` must be the types that jemalloc documents for `name`.
unsafe fn control<Old: Default, New>(name: &CStr, new: Option<&mut New>) -> io::Result<Old> {
    let mut old = Old::default();
    let mut old_size = size_of::<Old>();
    let (new, new_size) = match new {
        Some(new) => (ptr::from_mut(new).cast(), size_of::<New>()),
        None => (ptr::null_mut(), 0),
    };

    // SAFETY: both pointers are valid for their sizes during the call.
    let code =
        unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), (&raw mut old).cast(), &raw mut old_size, new, new_size) };
    if code == 0 { Ok(old) } else { Err(io::Error::from_raw_os_error(code)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_thread_returns_freed_memory() {
        let threads = std::fs::read_dir("/proc/self/task").expect("threads").flatten();
        let mut names = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("comm")).ok());
        assert!(names.any(|name| name.starts_with("jemalloc_bg")));
    }

    #[test]
    fn only_the_arena_of_large_buffers_keeps_no_freed_memory() {
        // SAFETY: the setting is an `ssize_t`.
        let decay = |name: &CStr| unsafe { control::<isize, isize>(name, None) }.expect("a setting");

        release_large_buffers_at_once().expect("set");
        assert_eq!(decay(&decay_of_large_buffers().expect("an arena")), 0);
        assert!(decay(c"arena.0.dirty_decay_ms") > 0);
    }
}
