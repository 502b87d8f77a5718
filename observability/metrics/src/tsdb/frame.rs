//! Frames: compressed and checksummed runs of bytes. Every file is a header of eight bytes and then frames.
//!
//! A frame is the CRC-32C of its rest, the compressed length, the uncompressed length (32 bits each, little-endian),
//! and zstd data.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use super::bytes::{damaged, ensure};
use super::limits;

/// Seven bytes that name the kind of file, and its version.
pub type Header = [u8; 8];
pub const FIRST: u64 = size_of::<Header>() as u64;

const HEAD: usize = 12;
/// The zstd level. Samples hardly repeat, so higher levels gain nothing.
const LEVEL: i32 = 1;

/// A file or a byte slice that frames are read from.
pub trait Medium {
    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;
}

impl Medium for File {
    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        // The kernel would return `EINVAL`, which is not treated as corruption.
        ensure(offset < 1 << 62, "an offset is too large")?;
        self.read_exact_at(buffer, offset)
    }
}

impl Medium for &[u8] {
    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let bytes = usize::try_from(offset).ok().and_then(|offset| self.get(offset..)?.get(..buffer.len()));
        buffer.copy_from_slice(bytes.ok_or_else(|| damaged("bytes are missing"))?);
        Ok(())
    }
}

/// Opens a file for reading and writing, and creates it with mode 0600 if it is missing.
pub fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}

pub fn expect(medium: &dyn Medium, header: &Header) -> io::Result<()> {
    let mut found = Header::default();
    medium.fill(&mut found, 0)?;
    ensure(found == *header, "the kind or version of the file is unknown")
}

pub fn pack(content: &[u8]) -> io::Result<Vec<u8>> {
    if content.len() > limits::FRAME_BYTES {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, "a frame is too large"));
    }
    let packed = zstd::bulk::compress(content, LEVEL)?;
    let lengths = [packed.len(), content.len()].map(|length| (length as u32).to_le_bytes());
    let sum = crc32c::crc32c_append(crc32c::crc32c(lengths.as_flattened()), &packed);
    Ok([&sum.to_le_bytes(), lengths.as_flattened(), &packed].concat())
}

/// The content of the frame at `offset`, and the offset after the frame.
pub fn read(medium: &dyn Medium, offset: u64) -> io::Result<(Vec<u8>, u64)> {
    let mut head = [[0; 4]; 3];
    medium.fill(head.as_flattened_mut(), offset)?;
    let [sum, stored, length] = head.map(|field| u32::from_le_bytes(field) as usize);
    ensure(length <= limits::FRAME_BYTES && stored <= length + length / 64 + 128, "a frame is too large")?;
    let mut packed = vec![0; stored];
    medium.fill(&mut packed, offset + HEAD as u64)?;
    let found = crc32c::crc32c_append(crc32c::crc32c(head[1..].as_flattened()), &packed);
    ensure(found as usize == sum, "a checksum is wrong")?;
    let content = zstd::bulk::decompress(&packed, length).map_err(|_| damaged("a frame cannot be unpacked"))?;
    ensure(content.len() == length, "a frame has the wrong length")?;
    Ok((content, offset + (HEAD + stored) as u64))
}
