//! Replaces the `:authority` of the requests on an HTTP/2 connection.
//!
//! Many gRPC clients, Kubernetes' own among them, send the path of a Unix socket as the authority. A kubelet ignores
//! it, but the crate `h2` resets the stream, and has no option to accept it.
//!
//! Invariant: the new value is no longer than the old one. The server's HPACK table therefore evicts no entry before
//! the client's does, and both count from the newest entry, so the client's later references stay valid.

use std::io;
use std::ops::Range;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

// From RFC 9113.
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The initial SETTINGS_MAX_FRAME_SIZE, which the server does not raise.
pub(super) const MAX_FRAME_BYTES: usize = 16384;
const HEADERS: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

// From RFC 7541.
const AUTHORITY_INDEX: usize = 1;
const AUTHORITY_NAME: &[u8] = b"\x0a:authority";
const REPLACEMENT: [u8; 2] = [1, b'x'];

/// Copies frames until either side fails or closes, which is an error too.
pub(super) async fn forward(mut client: impl AsyncRead + Unpin, mut server: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut preface = [0; PREFACE_BYTES];
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;

    loop {
        let mut header = [0; FRAME_HEADER_BYTES];
        client.read_exact(&mut header).await?;
        let [high, middle, low, kind, flags, ..] = header;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > MAX_FRAME_BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "oversized HTTP/2 frame"));
        }

        let mut payload = vec![0; length];
        client.read_exact(&mut payload).await?;
        if kind == HEADERS {
            replace_authority(&mut payload, flags);
            header[..3].copy_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
        }
        server.write_all(&header).await?;
        server.write_all(&payload).await?;
    }
}

/// Leaves a malformed frame for the server to reject.
fn replace_authority(payload: &mut Vec<u8>, flags: u8) {
    let start = usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0);
    let mut fields = Fields { bytes: payload.as_slice(), at: start };
    if let Some(value) = fields.find_authority()
        && value.len() >= REPLACEMENT.len()
    {
        drop(payload.splice(value, REPLACEMENT));
    }
}

/// A position in a block of HPACK fields.
struct Fields<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Fields<'_> {
    /// The encoded value of a literal `:authority`.
    fn find_authority(&mut self) -> Option<Range<usize>> {
        loop {
            let (prefix_bits, is_literal) = match *self.bytes.get(self.at)? {
                0x80..=0xff => (7, false), // a reference to the table
                0x40..=0x7f => (6, true),
                0x20..=0x3f => (5, false), // a new table size
                0x00..=0x1f => (4, true),
            };
            let index = self.integer(prefix_bits)?;
            if !is_literal {
                continue;
            }

            let name = if index == 0 { self.string()? } else { Range::default() };
            let value = self.string()?;
            if index == AUTHORITY_INDEX || self.bytes.get(name) == Some(AUTHORITY_NAME) {
                return Some(value);
            }
        }
    }

    /// Skips a string, and returns its range, including its length.
    fn string(&mut self) -> Option<Range<usize>> {
        let start = self.at;
        let length = self.integer(7)?;
        self.at += length;
        (self.at <= self.bytes.len()).then_some(start..self.at)
    }

    fn integer(&mut self, prefix_bits: u32) -> Option<usize> {
        let full: usize = (1 << prefix_bits) - 1;
        let mut value = self.byte()? & full;
        if value < full {
            return Some(value);
        }
        for shift in [0_u32, 7, 14] {
            let byte = self.byte()?;
            value += (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn byte(&mut self) -> Option<usize> {
        let byte = *self.bytes.get(self.at)?;
        self.at += 1;
        Some(usize::from(byte))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(flags: u8, payload: &[u8], want: &[u8]) {
        let mut payload = payload.to_vec();
        replace_authority(&mut payload, flags);
        assert_eq!(payload, want);
    }

    #[test]
    fn socket_path_is_replaced_in_each_encoding() {
        check(0, b"\x83\x45\x02/A\x41\x04/a/s\x86", b"\x83\x45\x02/A\x41\x01x\x86");
        check(0, b"\x40\x0a:authority\x05a%2Fs", b"\x40\x0a:authority\x01x");
        check(0, b"\x3f\xe1\x1f\x01\x82\x60\x7f", b"\x3f\xe1\x1f\x01\x01x");
        check(0, &[b"\x41\x7f\x01".as_slice(), &[b'/'; 128]].concat(), b"\x41\x01x");
        check(PADDED | PRIORITY, b"\x01AAAAA\x41\x02/s\0", b"\x01AAAAA\x41\x01x\0");
    }

    #[test]
    fn indexed_empty_and_malformed_authorities_are_unchanged() {
        for payload in [b"".as_slice(), b"\x83\xbe", b"\x41\0", b"\x41", b"\x41\x09/s", b"\x41\xff\xff\xff\xff\xff"] {
            check(0, payload, payload);
        }
        check(PRIORITY, b"A", b"A");
    }
}
