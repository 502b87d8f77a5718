//! The CRCs of single changes, from one scan of `kv`. etcd's hash takes the changes in revision order, in which each value
//! would cost a lookup and the decompression of a block.
//!
//! The CRC of two inputs in a row is that of the first, multiplied by a factor that depends on the length of the second,
//! XOR that of the second. So the CRCs of changes can be computed in any order.

use std::io;
use std::ops::ControlFlow;
use std::sync::LazyLock;

use super::key;
use super::record::{Row, corrupt};
use super::view::{Source, View};
use crate::limits;

/// The part that one change has in a hash.
#[derive(Clone, Copy)]
pub(super) struct Digest {
    /// Revision and sub-revision.
    pub position: (i64, i64),
    pub key_crc: u32,
    crc: u32,
    pub bytes: u32,
}

impl Digest {
    fn of(row: Row<'_>, buffer: &mut Vec<u8>) -> Self {
        buffer.clear();
        buffer.extend(key::etcd_revision(row.modified, row.sub, !row.live));
        // etcd stores only the key of a deletion.
        let stored = if row.live { row } else { Row { modified: 0, ..row } };
        stored.encode(buffer);

        let (crc, key_crc) = (crc32c::crc32c(buffer), crc32c::crc32c(row.key));
        Self { position: (row.modified, row.sub), key_crc, crc, bytes: buffer.len() as u32 }
    }

    /// The CRC of an input whose CRC is `before`, followed by this change.
    pub fn after(self, before: u32) -> u32 {
        shift(before, self.bytes) ^ self.crc
    }
}

/// The Castagnoli polynomial. As in a CRC, the highest bit is the coefficient of x^0.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// `FACTORS[i][j]` is x^(8 * j * 256^i), which shifts a CRC by `j << 8 * i` bytes.
static FACTORS: LazyLock<[[u32; 256]; 4]> = LazyLock::new(|| {
    let mut factors = [[0; 256]; 4];
    let mut step = 1 << (31 - 8);
    for row in &mut factors {
        let mut factor = 1 << 31;
        for entry in row {
            *entry = factor;
            factor = multiply(factor, step);
        }
        step = factor;
    }
    factors
});

/// Equals `crc32c_combine(crc, 0, bytes)`, which computes its factors again for each call.
fn shift(mut crc: u32, bytes: u32) -> u32 {
    for (row, digit) in FACTORS.iter().zip(bytes.to_le_bytes()) {
        if digit != 0 {
            crc = multiply(crc, row[usize::from(digit)]);
        }
    }
    crc
}

/// Multiplies two polynomials, modulo [`POLYNOMIAL`].
fn multiply(a: u32, mut b: u32) -> u32 {
    let mut product = 0;
    for bit in (0..32).rev() {
        product ^= b * (a >> bit & 1);
        b = (b >> 1) ^ (POLYNOMIAL * (b & 1));
    }
    product
}

/// The digests of the changes up to `last` that a hash includes, in revision order. Of those up to the compact revision,
/// these are the puts that are the newest of their key at `kept_at`. `None` if there are too many rows to hold in memory.
pub(super) fn scan(
    view: &View<'_>,
    kept_at: i64,
    last: i64,
    pace: &dyn Fn(usize) -> ControlFlow<()>,
) -> io::Result<Option<Vec<Digest>>> {
    let compacted = view.compacted();
    if view.key_count().max(view.revision() - compacted) > limits::HASH_SCAN_ROWS {
        return Ok(None);
    }

    let mut digests = Vec::new();
    let mut key = Vec::new();
    let mut previous_key = Vec::new();
    let mut buffer = Vec::new();
    let mut is_superseded = false;
    let mut versions = view.every_version(&[])?;
    while let Some((raw, value)) = versions.item() {
        let modified = key::parse_version(raw, &mut key).ok_or_else(|| corrupt("version key"))?;
        if key != previous_key {
            previous_key.clone_from(&key);
            is_superseded = false;
        }

        let row = Row::parse(&key, modified, value)?;
        let is_kept = modified > compacted || (row.live && !is_superseded);
        if is_kept && modified <= last {
            digests.push(Digest::of(row, &mut buffer));
        }
        is_superseded |= modified <= kept_at;

        if digests.len() as i64 > limits::HASH_SCAN_ROWS {
            return Ok(None);
        }
        if pace(raw.len() + value.len()).is_break() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        versions.next();
    }
    versions.status().map_err(io::Error::other)?;

    digests.sort_unstable_by_key(|digest| digest.position);
    Ok(Some(digests))
}

#[cfg(test)]
mod tests {
    #[test]
    fn shift_agrees_with_the_library() {
        for bytes in [1, 255, 256, 1100, 70_000, 20_000_000] {
            assert_eq!(super::shift(0x1234_5678, bytes), crc32c::crc32c_combine(0x1234_5678, 0, bytes as usize));
        }
    }
}
