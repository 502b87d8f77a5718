//! SPDY/3.1 frames, for exec, attach and port forwarding. The API server is the server of kubectl, and the agent a
//! client of the container runtime.
//!
//! A control frame begins with a set bit, its version and its type; a data frame with its stream id. Eight bits of
//! flags and 24 bits of length follow.

use bytes::{BufMut, BytesMut};

pub const VERSION: u16 = 3;

pub const SYN_STREAM: u16 = 1;
pub const SYN_REPLY: u16 = 2;
pub const RST_STREAM: u16 = 3;
pub const PING: u16 = 6;
pub const GO_AWAY: u16 = 7;
pub const HEADERS: u16 = 8;

pub const FLAG_FIN: u8 = 1;
/// Set on a new stream whose sender expects no data back.
pub const FLAG_UNIDIRECTIONAL: u8 = 2;

/// Reasons of a reset.
pub const PROTOCOL_ERROR: u32 = 1;
pub const REFUSED_STREAM: u32 = 3;
pub const CANCEL: u32 = 5;

const CONTROL: u32 = 1 << 31;
const LENGTH: u32 = (1 << 24) - 1;

/// The first eight bytes of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Head {
    Control { version: u16, kind: u16, flags: u8, length: usize },
    Data { stream: u32, flags: u8, length: usize },
}

impl Head {
    pub fn read(first: u32, second: u32) -> Self {
        let (flags, length) = ((second >> 24) as u8, (second & LENGTH) as usize);
        if first & CONTROL == 0 {
            return Self::Data { stream: first, flags, length };
        }
        Self::Control { version: (first >> 16) as u16 & 0x7fff, kind: first as u16, flags, length }
    }
}

fn control(out: &mut BytesMut, kind: u16, length: usize) {
    out.put_u16(0x8000 | VERSION);
    out.put_u16(kind);
    out.put_u32(length as u32 & LENGTH);
}

/// Opens a stream. `first` is true for the first header block of a connection.
pub fn put_stream(out: &mut BytesMut, stream: u32, first: bool, headers: &[(&str, &str)]) {
    let block = header_block(first, headers);
    control(out, SYN_STREAM, 10 + block.len());
    out.put_u32(stream);
    out.put_u32(0); // no associated stream
    out.put_u16(0); // priority and slot
    out.put_slice(&block);
}

/// Accepts a stream. `first` is true for the first header block of a connection.
pub fn put_reply(out: &mut BytesMut, stream: u32, first: bool) {
    let block = header_block(first, &[]);
    control(out, SYN_REPLY, 4 + block.len());
    out.put_u32(stream);
    out.put_slice(&block);
}

/// Encodes less than 64 KiB of headers. All blocks of one direction share a zlib stream, which `first` opens. They are
/// written as a stored block and an empty one (a sync flush), which needs no compressor.
pub fn header_block(first: bool, headers: &[(&str, &str)]) -> BytesMut {
    let mut plain = BytesMut::new();
    plain.put_u32(headers.len() as u32);
    for text in headers.iter().flat_map(|(name, value)| [name, value]) {
        plain.put_u32(text.len() as u32);
        plain.put_slice(text.as_bytes());
    }
    let mut block = BytesMut::new();
    if first {
        block.put_slice(&[0x78, 0x01]); // zlib, no dictionary
    }
    for part in [&plain[..], &[]] {
        block.put_u8(0); // stored, not final
        block.put_u16_le(part.len() as u16);
        block.put_u16_le(!(part.len() as u16));
        block.put_slice(part);
    }
    block
}

pub fn put_reset(out: &mut BytesMut, stream: u32, reason: u32) {
    control(out, RST_STREAM, 8);
    out.put_u32(stream);
    out.put_u32(reason);
}

pub fn put_ping(out: &mut BytesMut, id: u32) {
    control(out, PING, 4);
    out.put_u32(id);
}

/// Writes a GOAWAY. `last` is the last accepted stream.
pub fn put_go_away(out: &mut BytesMut, last: u32) {
    control(out, GO_AWAY, 8);
    out.put_u32(last);
    out.put_u32(0); // status OK
}

/// `data` must be shorter than 16 MiB.
pub fn put_data(out: &mut BytesMut, stream: u32, flags: u8, data: &[u8]) {
    out.put_u32(stream);
    out.put_u32((u32::from(flags) << 24) | (data.len() as u32 & LENGTH));
    out.put_slice(data);
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;

    #[test]
    fn a_header_block_is_a_flushed_zlib_stream() {
        let block = header_block(true, &[("streamtype", "error")]);
        assert_eq!(&block[..7], [0x78, 0x01, 0, 27, 0, 0xe4, 0xff]);
        assert_eq!(&block[block.len() - 5..], [0, 0, 0, 0xff, 0xff]);
        assert_eq!(header_block(false, &[])[..5], [0, 4, 0, 0xfb, 0xff]);
    }

    #[test]
    fn heads_are_read_as_written() {
        let head = |put: &dyn Fn(&mut BytesMut)| {
            let mut out = BytesMut::new();
            put(&mut out);
            Head::read(out.get_u32(), out.get_u32())
        };
        let data = head(&|out| put_data(out, 5, FLAG_FIN, b"abc"));
        assert_eq!(data, Head::Data { stream: 5, flags: FLAG_FIN, length: 3 });
        let reset = head(&|out| put_reset(out, 5, CANCEL));
        assert_eq!(reset, Head::Control { version: VERSION, kind: RST_STREAM, flags: 0, length: 8 });
    }
}
