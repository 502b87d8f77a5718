//! Frames of SPDY/3.1 as bytes. A control frame begins with a set bit, its version and its kind; a data frame with its
//! stream. Then follow eight bits of flags and the length in 24.

use bytes::{BufMut, BytesMut};

use super::headers;

pub(super) const VERSION: u16 = 3;

pub(super) const SYN_STREAM: u16 = 1;
pub(super) const SYN_REPLY: u16 = 2;
pub(super) const RST_STREAM: u16 = 3;
pub(super) const PING: u16 = 6;
pub(super) const GO_AWAY: u16 = 7;
pub(super) const HEADERS: u16 = 8;

pub(super) const FLAG_FIN: u8 = 1;
/// Set on a new stream whose sender expects no data back.
pub(super) const FLAG_UNIDIRECTIONAL: u8 = 2;

/// Reasons of a reset.
pub(super) const PROTOCOL_ERROR: u32 = 1;
pub(super) const REFUSED_STREAM: u32 = 3;
pub(super) const CANCEL: u32 = 5;

const CONTROL: u32 = 1 << 31;
const LENGTH: u32 = (1 << 24) - 1;

/// The first eight bytes of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Head {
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

/// Accepts a stream. `first` is true for the first reply of a connection.
pub(super) fn put_reply(out: &mut BytesMut, stream: u32, first: bool) {
    let block = headers::empty(first);
    control(out, SYN_REPLY, 4 + block.len());
    out.put_u32(stream);
    out.put_slice(&block);
}

pub(super) fn put_reset(out: &mut BytesMut, stream: u32, reason: u32) {
    control(out, RST_STREAM, 8);
    out.put_u32(stream);
    out.put_u32(reason);
}

pub(super) fn put_ping(out: &mut BytesMut, id: u32) {
    control(out, PING, 4);
    out.put_u32(id);
}

/// Writes a GOAWAY. `last` is the last accepted stream.
pub(super) fn put_go_away(out: &mut BytesMut, last: u32) {
    control(out, GO_AWAY, 8);
    out.put_u32(last);
    out.put_u32(0); // status OK
}

/// `data` must be shorter than 16 MiB.
pub(super) fn put_data(out: &mut BytesMut, stream: u32, flags: u8, data: &[u8]) {
    out.put_u32(stream);
    out.put_u32((u32::from(flags) << 24) | (data.len() as u32 & LENGTH));
    out.put_slice(data);
}

#[cfg(test)]
mod tests {
    use bytes::Buf;

    use super::*;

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
