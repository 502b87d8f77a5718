//! Accounts for the samples, work and memory of a query, and aborts it at the limits. Memory is accounted before it is
//! allocated.

use std::cell::Cell;

use super::{Error, Result, limits};
use crate::series::Labels;

/// The budget of samples and work, which is never refunded.
pub(super) struct Budget<'a> {
    read: Cell<u64>,
    work: Cell<u64>,
    is_given_up: &'a dyn Fn() -> bool,
}

/// The memory budget, to which reservations return.
pub(super) struct MemoryBudget {
    left: Cell<usize>,
    has_refused: Cell<bool>,
}

/// A reservation from a [`MemoryBudget`], released on drop.
pub(super) struct Reservation<'a> {
    memory: &'a MemoryBudget,
    bytes: usize,
}

impl<'a> Budget<'a> {
    pub fn new(is_given_up: &'a dyn Fn() -> bool) -> Self {
        Self { read: Cell::new(0), work: Cell::new(0), is_given_up }
    }

    pub fn read(&self, samples: usize) -> Result<()> {
        self.read.set(self.read.get() + samples as u64);
        if self.read.get() > limits::SAMPLES_READ {
            return Err(Error::Limit("read too many samples"));
        }
        self.spend(samples)
    }

    pub fn spend(&self, work: usize) -> Result<()> {
        let before = self.work.replace(self.work.get() + work as u64);
        if self.work.get() > limits::WORK {
            return Err(Error::Limit("compute too many points"));
        }
        if before / limits::WORK_BETWEEN_CHECKS == self.work.get() / limits::WORK_BETWEEN_CHECKS {
            Ok(())
        } else {
            self.check_cancelled()
        }
    }

    pub fn check_cancelled(&self) -> Result<()> {
        if (self.is_given_up)() { Err(Error::GivenUp) } else { Ok(()) }
    }
}

impl MemoryBudget {
    pub fn new(bytes: usize) -> Self {
        Self { left: Cell::new(bytes), has_refused: Cell::new(false) }
    }

    pub fn hold(&self) -> Reservation<'_> {
        Reservation { memory: self, bytes: 0 }
    }

    pub fn has_refused(&self) -> bool {
        self.has_refused.get()
    }
}

impl Reservation<'_> {
    pub fn take(&mut self, bytes: usize) -> Result<()> {
        let Some(left) = self.memory.left.get().checked_sub(bytes) else {
            self.memory.has_refused.set(true);
            return Err(Error::Memory);
        };
        self.memory.left.set(left);
        self.bytes += bytes;
        Ok(())
    }

    /// Releases part of the reservation.
    pub fn give(&mut self, bytes: usize) {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        self.memory.left.set(self.memory.left.get() + bytes);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.give(self.bytes);
    }
}

/// The memory of `labels` as a map key. It also serves as the work of handling them.
pub(super) fn bytes_of(labels: &Labels) -> usize {
    64 + labels.iter().map(|(name, value)| 32 + name.len() + value.len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_work_and_memory_stop_exactly_at_their_limits() {
        let steps = |limit: u64| [usize::try_from(limit).expect("64 bits") - 1, 1, 1];

        let budget = Budget::new(&|| false);
        assert_eq!(steps(limits::SAMPLES_READ).map(|samples| budget.read(samples).is_ok()), [true, true, false]);

        let budget = Budget::new(&|| false);
        assert_eq!(steps(limits::WORK).map(|work| budget.spend(work).is_ok()), [true, true, false]);

        let memory = MemoryBudget::new(limits::BYTES_HELD);
        let mut held = memory.hold();
        assert_eq!([limits::BYTES_HELD - 1, 1, 1].map(|bytes| held.take(bytes).is_ok()), [true, true, false]);
    }
}
