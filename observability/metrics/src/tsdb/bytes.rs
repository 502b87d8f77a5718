//! Varints, on which all formats of the storage are built.
//!
//! Always holds: reading malformed bytes returns an `InvalidData` error, and never panics.

use std::io;

use super::limits;
use crate::series::Millis;

pub fn damaged(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

pub fn ensure(holds: bool, otherwise: &'static str) -> io::Result<()> {
    if holds { Ok(()) } else { Err(damaged(otherwise)) }
}

/// Whether the error means corrupt content, rather than a file system failure.
pub fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof)
}

/// Zigzag encoding: maps numbers near zero to small unsigned ones.
pub fn zigzag(number: i64) -> u64 {
    ((number << 1) ^ (number >> 63)) as u64
}

pub fn unzigzag(number: u64) -> i64 {
    (number >> 1) as i64 ^ -((number & 1) as i64)
}

/// Reserves capacity for `more` items. A long-lived list grows by an eighth, since doubling would waste megabytes.
pub fn grow<T>(list: &mut Vec<T>, more: usize) {
    if list.capacity() - list.len() < more {
        list.reserve_exact(more.max(list.len() / 8).max(16));
    }
}

pub trait Put {
    fn byte(&mut self, byte: u8);

    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.byte(number as u8 | 0x80);
            number >>= 7;
        }
        self.byte(number as u8);
    }

    fn signed(&mut self, number: i64) {
        self.number(zigzag(number));
    }
}

impl Put for Vec<u8> {
    fn byte(&mut self, byte: u8) {
        self.push(byte);
    }
}

/// Writes a length-prefixed slice.
pub fn put_slice(out: &mut Vec<u8>, slice: &[u8]) {
    out.number(slice.len() as u64);
    out.extend_from_slice(slice);
}

/// A reader over the remaining bytes.
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub fn number(&mut self) -> io::Result<u64> {
        let mut number = 0;
        for (index, &byte) in self.0.iter().take(10).enumerate() {
            number |= u64::from(byte & 0x7f) << (7 * index);
            if byte < 0x80 {
                self.0 = &self.0[index + 1..];
                return Ok(number);
            }
        }
        Err(damaged("a number has no end"))
    }

    pub fn signed(&mut self) -> io::Result<i64> {
        self.number().map(unzigzag)
    }

    pub fn at_most(&mut self, most: usize) -> io::Result<usize> {
        let number = self.number()?;
        ensure(number <= most as u64, "a number is too large")?;
        Ok(number as usize)
    }

    /// Reads a time that was written as its distance from `base`.
    pub fn time(&mut self, base: Millis) -> io::Result<Millis> {
        let time = base.saturating_add(self.signed()?);
        ensure((-limits::TIME..=limits::TIME).contains(&time), "a time is out of range")?;
        Ok(time)
    }

    pub fn take(&mut self, length: usize) -> io::Result<&'a [u8]> {
        self.0.split_off(..length).ok_or_else(|| damaged("bytes are missing"))
    }

    pub fn slice(&mut self) -> io::Result<&'a [u8]> {
        let length = self.at_most(usize::MAX)?;
        self.take(length)
    }
}
