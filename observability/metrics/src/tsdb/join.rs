//! A k-way merge of the sorted series of blocks and head. Queries, block merges and exports all read through it.
//!
//! Always holds: one series is in memory at a time, and it has one sample for each time, whatever the order of the
//! sources.

use std::cmp::{Ordering, Reverse};
use std::io;
use std::ops::ControlFlow;

use crate::series::Sample;

/// A cursor over series in ascending key order. A new cursor is positioned before the first.
pub trait Cursor {
    /// Goes to the next series; false if there is none.
    fn advance(&mut self) -> io::Result<bool>;
    fn key(&self) -> &[u8];
    /// Appends the series' samples within the requested time, which may be none.
    fn samples(&mut self, out: &mut Vec<Sample>) -> io::Result<()>;
}

/// Visits each series once. `with_samples` skips series that have no samples. It is fastest with cursors in time order.
pub fn join(
    cursors: Vec<Box<dyn Cursor + '_>>,
    with_samples: bool,
    mut each: impl FnMut(&[u8], &[Sample]) -> io::Result<ControlFlow<()>>,
) -> io::Result<()> {
    let mut open = Vec::new();
    for mut cursor in cursors {
        if cursor.advance()? {
            open.push(cursor);
        }
    }
    let (mut least, mut samples) = (Vec::new(), Vec::new());
    while !open.is_empty() {
        find_least(&open, &mut least);
        samples.clear();
        if with_samples {
            least.iter().try_for_each(|&index| open[index].samples(&mut samples))?;
            if least.len() > 1 {
                deduplicate(&mut samples);
            }
        }
        if !(with_samples && samples.is_empty()) && each(open[least[0]].key(), &samples)?.is_break() {
            break;
        }
        for &index in least.iter().rev() {
            if !open[index].advance()? {
                open.remove(index);
            }
        }
    }
    Ok(())
}

/// Sets `least` to the cursors that are at the smallest key.
fn find_least(cursors: &[Box<dyn Cursor + '_>], least: &mut Vec<usize>) {
    least.clear();
    for (index, cursor) in cursors.iter().enumerate() {
        match least.first().map_or(Ordering::Equal, |&first: &usize| cursor.key().cmp(cursors[first].key())) {
            Ordering::Less => least.clear(),
            Ordering::Equal => (),
            Ordering::Greater => continue,
        }
        least.push(index);
    }
}

/// Deduplicates samples by time. A value wins over a staleness marker, and then the one with the greater bits.
fn deduplicate(samples: &mut Vec<Sample>) {
    if !samples.is_sorted_by(|a, b| a.at < b.at) {
        samples.sort_by_key(|sample| (sample.at, sample.is_stale(), Reverse(sample.value.to_bits())));
        samples.dedup_by_key(|sample| sample.at);
    }
}
