//! The memory that this process may use: the machine's, or less if a cgroup limits it.

/// Returns the limit in bytes; `None` if the system does not tell.
pub fn limit() -> Option<usize> {
    pintle_base::memory::limit()
}
