//! Backpressure for a follower that receives entries faster than it applies them. openraft reads committed entries
//! ahead by their number, so large ones would fill the memory. Pure.

use std::collections::VecDeque;

use crate::limits;

/// The append requests whose entries may not be applied yet.
#[derive(Default)]
pub(crate) struct Backlog {
    /// The last index and the size of each.
    requests: VecDeque<(u64, usize)>,
    bytes: usize,
}

impl Backlog {
    /// Adds a request whose last entry is `last`. Returns the index that must be applied first, if there is one.
    pub fn add(&mut self, last: u64, bytes: usize, applied: u64) -> Option<u64> {
        let mut awaited = None;
        let mut remaining = self.bytes;
        for (index, size) in &self.requests {
            if remaining <= limits::APPLY_BACKLOG_BYTES {
                break;
            }
            remaining -= size;
            awaited = Some(*index);
        }

        // Requests that this one repeats or replaces.
        while let Some((_, size)) = self.requests.pop_back_if(|(index, _)| *index >= last) {
            self.bytes -= size;
        }
        while let Some((_, size)) = self.requests.pop_front_if(|(index, _)| *index <= applied) {
            self.bytes -= size;
        }
        self.requests.push_back((last, bytes));
        self.bytes += bytes;
        awaited.filter(|index| *index > applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_waits_only_while_too_many_bytes_are_unapplied() {
        let mut backlog = Backlog::default();
        let mut add = |last, applied| backlog.add(last, limits::APPLY_BACKLOG_BYTES / 2, applied);
        assert_eq!([add(1, 0), add(2, 0), add(2, 0), add(3, 0)], [None; 4]);
        assert_eq!([add(4, 0), add(5, 1)], [Some(1), Some(2)]);
        assert_eq!(add(6, 5), None);
    }
}
