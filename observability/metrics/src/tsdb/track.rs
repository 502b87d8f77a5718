//! Tracks: the appendable in-memory encoding of one series' samples in the head.
//!
//! Repeats of one value at a constant interval are only counted. Everything else is a token in a chain of cells, which
//! all series allocate from one pool. The chain begins with the first time and value.

use std::io;

use super::bytes::{Put, Reader, damaged, unzigzag, zigzag};
use super::chunk::scaled;
use crate::series::{Millis, Sample};

/// The low two bits of a token: a change of the value in one of these units (a power of ten and a factor), or `OTHER`.
const UNITS: [(f64, i64); 3] = [(1.0, 1024), (1.0, 1), (1e3, 1)];
const OTHER: u64 = 3;
/// The low four bits of the other tokens. `RAW` is followed by the changed bits of the value.
const RAW: u64 = OTHER;
const RUN: u64 = 1 << 2 | OTHER;
const STEP: u64 = 2 << 2 | OTHER;

/// A cell is these bytes and the number of the next cell.
const CELL_DATA: u32 = 28;
const CELL: u32 = CELL_DATA + 4;
const SLAB: u32 = 32 << 10;
const NONE: u32 = u32::MAX;

/// Encodes `value` as its difference from `last`.
pub fn put_value(last: f64, value: f64, out: &mut impl Put) {
    for (&(power, factor), unit) in UNITS.iter().zip(0..) {
        if let Some((from, to)) = scaled(last, power).zip(scaled(value, power))
            && (to - from) & (factor - 1) == 0
        {
            return out.number(zigzag((to - from) >> factor.trailing_zeros()) << 2 | unit);
        }
    }
    out.number(RAW);
    out.number(last.to_bits() ^ value.to_bits());
}

/// Reads the value that follows `last`, given the first number of its token.
pub fn read_value(last: f64, token: u64, reader: &mut Reader<'_>) -> io::Result<f64> {
    let Some(&(power, factor)) = UNITS.get((token & 3) as usize) else {
        return Ok(f64::from_bits(last.to_bits() ^ reader.number()?));
    };
    let from = scaled(last, power).ok_or_else(|| damaged("a value has no base"))?;
    Ok(from.wrapping_add(unzigzag(token >> 2).wrapping_mul(factor)) as f64 / power)
}

/// The pool of cells. It grows by slabs, so that nothing is ever moved, and is freed as a whole.
#[derive(Default)]
pub struct Cells {
    slabs: Vec<Box<[u8]>>,
    used: u32,
}

impl Cells {
    pub fn bytes(&self) -> usize {
        self.used as usize
    }

    fn take(&mut self) -> u32 {
        if self.used.is_multiple_of(SLAB) {
            self.slabs.push(vec![0; SLAB as usize].into());
        }
        self.used += CELL;
        self.used - CELL
    }

    fn at(&self, offset: u32) -> &[u8] {
        &self.slabs[(offset / SLAB) as usize][(offset % SLAB) as usize..]
    }

    fn at_mut(&mut self, offset: u32) -> &mut [u8] {
        &mut self.slabs[(offset / SLAB) as usize][(offset % SLAB) as usize..]
    }
}

/// The end of a chain.
struct Tail<'a> {
    cells: &'a mut Cells,
    offset: u32,
}

impl Put for Tail<'_> {
    fn byte(&mut self, byte: u8) {
        if self.offset % CELL == CELL_DATA {
            let next = self.cells.take();
            self.cells.at_mut(self.offset)[..4].copy_from_slice(&next.to_le_bytes());
            self.offset = next;
        }
        self.cells.at_mut(self.offset)[0] = byte;
        self.offset += 1;
    }
}

#[derive(Clone, Copy)]
pub struct Track {
    /// The time of the last sample, even if that has moved to a block.
    pub at: Millis,
    /// The last value; 0 while there is none.
    pub value: f64,
    pub count: u16,
    /// Trailing samples that repeat the one before them and are not encoded in a token yet.
    run: u16,
    step: u32,
    first: u32,
    tail: u32,
}

impl Track {
    /// An empty track for samples later than `at`.
    pub fn after(at: Millis) -> Self {
        Self { at, value: 0.0, count: 0, run: 0, step: 0, first: NONE, tail: NONE }
    }

    pub fn can_take(&self, at: Millis) -> bool {
        at > self.at && self.count < u16::MAX && (self.count == 0 || at - self.at <= Millis::from(u32::MAX))
    }

    /// Adds a sample that the track [can take](Self::can_take).
    pub fn push(&mut self, Sample { at, value }: Sample, cells: &mut Cells) {
        if self.count > 0 {
            let step = (at - self.at) as u32;
            if value.to_bits() == self.value.to_bits() && (step == self.step || self.count == 1) {
                self.run += 1;
            } else {
                self.put_change(step, value, cells);
            }
            self.step = step;
        }
        (self.at, self.value, self.count) = (at, value, self.count + 1);
    }

    fn put_change(&mut self, step: u32, value: f64, cells: &mut Cells) {
        let offset = if self.first == NONE { cells.take() } else { self.tail };
        let mut tail = Tail { cells, offset };
        self.put_rest(&mut tail);
        if step != self.step {
            put_step(self.step, step, &mut tail);
        }
        put_value(self.value, value, &mut tail);
        (self.first, self.tail, self.run) = (self.first.min(offset), tail.offset, 0);
    }

    /// Encodes the state that is not in a token yet.
    fn put_rest(&self, out: &mut impl Put) {
        if self.first == NONE {
            out.signed(self.at - Millis::from(self.run) * Millis::from(self.step));
            put_value(0.0, self.value, out);
            put_step(0, self.step, out);
        }
        if self.run > 0 {
            out.number(u64::from(self.run) << 4 | RUN);
        }
    }

    /// Appends all tokens of a track that is not empty, for [`decode`].
    pub fn copy(&self, cells: &Cells, out: &mut Vec<u8>) {
        let mut cell = self.first;
        while cell != NONE {
            let bytes = cells.at(cell);
            if cell / CELL == self.tail / CELL {
                out.extend_from_slice(&bytes[..(self.tail - cell) as usize]);
                break;
            }
            let (data, next) = bytes.split_at(CELL_DATA as usize);
            out.extend_from_slice(data);
            cell = u32::from_le_bytes([next[0], next[1], next[2], next[3]]);
        }
        self.put_rest(out);
    }
}

fn put_step(last: u32, step: u32, out: &mut impl Put) {
    out.number(zigzag(i64::from(step) - i64::from(last)) << 4 | STEP);
}

/// Decodes the samples from the output of [`Track::copy`].
pub fn decode(tokens: &[u8], mut each: impl FnMut(Sample)) -> io::Result<()> {
    let mut reader = Reader(tokens);
    let (mut at, mut step, mut value) = (reader.signed()?, 0, 0.0);
    while !reader.is_empty() {
        let token = reader.number()?;
        let samples = match token & 15 {
            RUN => token >> 4,
            STEP => {
                step += unzigzag(token >> 4);
                0
            }
            _ => {
                value = read_value(value, token, &mut reader)?;
                1
            }
        };
        for _ in 0..samples {
            at += step;
            each(Sample { at, value });
        }
    }
    Ok(())
}
