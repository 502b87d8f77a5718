//! A minimal HTTP/2 client for plaintext gRPC, built for low overhead. One task owns a connection and all its requests,
//! so a response and the next request need no task switch and share their system calls. The client shares two cores
//! with the servers, so its CPU time is lost to both systems.
//!
//! It respects the peer's flow control, and acknowledges settings and pings. Response headers are not decoded: a
//! message followed by the end of the stream is a success, and an end without a message is an error.

use std::collections::HashMap;

use anyhow::{Context, Result, bail};
use bytes::{Buf, Bytes, BytesMut};
use pintle_base::clock;
use tokio::io::Interest;
use tokio::net::TcpStream;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The largest possible window (RFC 9113, 6.9.1), so that a server never waits for the client.
const WINDOW: u32 = (1 << 31) - 1;
/// The initial window size, before any SETTINGS frame.
const FIRST_WINDOW: u32 = 65_535;
/// The connection's window is replenished after this many bytes.
const REFILL: u32 = 1 << 24;
/// The default maximum frame size.
const FRAME: usize = 16_384;
/// The size of the read buffer.
const READ: usize = 256 << 10;
/// The most that this client uses of the peer's HPACK table, whose default size is 4096 bytes.
const HEADER_TABLE: u32 = 1024;

mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const RESET: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PING: u8 = 6;
    pub const GO_AWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
}

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

const INITIAL_WINDOW_SIZE: u16 = 4;
const HEADER_TABLE_SIZE: u16 = 1;
const ENABLE_PUSH: u16 = 2;

/// An event on a stream.
pub enum Event {
    Data {
        stream: u32,
        bytes: Bytes,
    },
    /// The stream has ended. Its trailers, which hold the status, are ignored.
    Ended {
        stream: u32,
    },
}

/// One connection.
pub struct Wire {
    socket: TcpStream,
    authority: String,
    input: BytesMut,
    output: Vec<u8>,
    /// The entries of the peer's HPACK dynamic table, oldest first.
    table: Vec<String>,
    next_stream: u32,
    /// The send windows: of the connection, of a new stream, and of each open stream.
    window: i64,
    first_window: i64,
    windows: HashMap<u32, i64>,
    /// Messages that wait for a window update, in sending order.
    held: Vec<Held>,
    /// Bytes received since the connection's window was last filled up.
    received: u32,
}

struct Held {
    stream: u32,
    rest: Bytes,
    last: bool,
}

impl Wire {
    /// Connects to `address`, as `host:port`.
    pub async fn connect(address: &str) -> Result<Self> {
        let socket = TcpStream::connect(address).await.with_context(|| format!("connect to {address}"))?;
        socket.set_nodelay(true).context("set TCP_NODELAY")?;
        let mut wire = Self {
            socket,
            authority: address.to_owned(),
            input: BytesMut::with_capacity(READ),
            output: PREFACE.to_vec(),
            table: Vec::new(),
            next_stream: 1,
            window: FIRST_WINDOW.into(),
            first_window: FIRST_WINDOW.into(),
            windows: HashMap::new(),
            held: Vec::new(),
            received: 0,
        };
        let mut settings = Vec::new();
        for (name, value) in [(ENABLE_PUSH, 0), (INITIAL_WINDOW_SIZE, WINDOW)] {
            settings.extend_from_slice(&name.to_be_bytes());
            settings.extend_from_slice(&u32::to_be_bytes(value));
        }
        frame(&mut wire.output, kind::SETTINGS, 0, 0, &settings);
        frame(&mut wire.output, kind::WINDOW_UPDATE, 0, 0, &(WINDOW - FIRST_WINDOW).to_be_bytes());
        Ok(wire)
    }

    /// Opens a stream for a call of `path`.
    pub fn open(&mut self, path: &'static str) -> u32 {
        let stream = self.next_stream;
        self.next_stream += 2;
        self.windows.insert(stream, self.first_window);
        let mut block = vec![0x83, 0x86]; // :method POST, :scheme http
        let authority = std::mem::take(&mut self.authority);
        field(&mut self.table, &mut block, Name::Known(4), path);
        field(&mut self.table, &mut block, Name::Known(1), &authority);
        field(&mut self.table, &mut block, Name::Known(31), "application/grpc");
        field(&mut self.table, &mut block, Name::New("te"), "trailers");
        self.authority = authority;
        frame(&mut self.output, kind::HEADERS, END_HEADERS, stream, &block);
        stream
    }

    /// Sends a message; after the `last` one nothing more is sent on the stream.
    pub fn send(&mut self, stream: u32, message: &[u8], last: bool) {
        let mut prefix = [0; 5];
        prefix[1..].copy_from_slice(&u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes());
        let bytes = prefix.len() + message.len();
        let available = self.windows.get(&stream).copied().unwrap_or(0).min(self.window);
        if bytes <= FRAME && i64::try_from(bytes).is_ok_and(|bytes| bytes <= available) && self.held.is_empty() {
            head(&mut self.output, bytes, kind::DATA, if last { END_STREAM } else { 0 }, stream);
            self.output.extend_from_slice(&prefix);
            self.output.extend_from_slice(message);
            self.spend(stream, bytes);
            return;
        }
        let rest = Bytes::from([&prefix, message].concat());
        self.held.push(Held { stream, rest, last });
        self.release();
    }

    fn spend(&mut self, stream: u32, bytes: usize) {
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        self.window -= bytes;
        if let Some(window) = self.windows.get_mut(&stream) {
            *window -= bytes;
        }
    }

    /// Sends as much of the held data as the windows allow.
    fn release(&mut self) {
        let mut held = std::mem::take(&mut self.held);
        held.retain_mut(|Held { stream, rest, last }| {
            // An ended stream has no window, and its remaining data is dropped.
            while let Some(window) = self.windows.get(stream).copied() {
                let available = usize::try_from(window.min(self.window)).unwrap_or(0).min(FRAME).min(rest.len());
                if available == 0 {
                    return true;
                }
                let piece = rest.split_to(available);
                let end = *last && rest.is_empty();
                frame(&mut self.output, kind::DATA, if end { END_STREAM } else { 0 }, *stream, &piece);
                self.spend(*stream, available);
                if rest.is_empty() {
                    return false;
                }
            }
            false
        });
        self.held = held;
    }

    /// Flushes the output, and waits until input arrives or `due` is reached.
    ///
    /// # Errors
    /// The connection is lost.
    pub async fn turn(&mut self, due: Option<clock::Instant>) -> Result<()> {
        tokio::task::consume_budget().await;
        loop {
            self.flush()?;
            self.input.reserve(READ / 2);
            match self.socket.try_read_buf(&mut self.input) {
                Ok(0) => bail!("{} closed the connection", self.authority),
                Ok(_) => return Ok(()),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error).with_context(|| format!("read from {}", self.authority)),
            }
            let interest =
                if self.output.is_empty() { Interest::READABLE } else { Interest::READABLE | Interest::WRITABLE };
            match due {
                None => drop(self.socket.ready(interest).await?),
                Some(due) => tokio::select! {
                    biased;
                    ready = self.socket.ready(interest) => drop(ready?),
                    () = clock::sleep_until(due) => return Ok(()),
                },
            }
        }
    }

    fn flush(&mut self) -> Result<()> {
        while !self.output.is_empty() {
            match self.socket.try_write(&self.output) {
                Ok(count) if count == self.output.len() => self.output.clear(),
                Ok(count) => drop(self.output.drain(..count)),
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error).with_context(|| format!("write to {}", self.authority)),
            }
        }
        Ok(())
    }

    /// Returns the next event in the input buffer.
    ///
    /// # Errors
    /// The peer reset a stream, closed the connection, or used a feature that this client lacks.
    pub fn event(&mut self) -> Result<Option<Event>> {
        while self.input.len() >= 9 {
            let length =
                usize::from(self.input[0]) << 16 | usize::from(self.input[1]) << 8 | usize::from(self.input[2]);
            if self.input.len() < 9 + length {
                break;
            }
            let mut head = self.input.split_to(9);
            head.advance(3);
            let (kind, flags, stream) = (head.get_u8(), head.get_u8(), head.get_u32() & WINDOW);
            drop(head);
            let payload = self.input.split_to(length).freeze();
            if let Some(event) = self.arrived(kind, flags, stream, payload)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    fn arrived(&mut self, kind: u8, flags: u8, stream: u32, mut payload: Bytes) -> Result<Option<Event>> {
        match kind {
            kind::DATA if flags & PADDED == 0 && flags & END_STREAM == 0 => {
                self.received += u32::try_from(payload.len()).unwrap_or(u32::MAX);
                if self.received >= REFILL {
                    let refill = std::mem::take(&mut self.received);
                    frame(&mut self.output, kind::WINDOW_UPDATE, 0, 0, &refill.to_be_bytes());
                }
                return Ok(Some(Event::Data { stream, bytes: payload }));
            }
            kind::DATA => bail!("{} sends padding, or ends a stream without a status", self.authority),
            kind::HEADERS if flags & END_STREAM != 0 => {
                self.windows.remove(&stream);
                return Ok(Some(Event::Ended { stream }));
            }
            // A server that responded before it read the end of the request resets the stream; that is harmless.
            kind::RESET if payload.len() == 4 && !self.windows.contains_key(&stream) => {}
            kind::RESET if payload.len() == 4 => bail!("{} reset a request: {}", self.authority, payload.get_u32()),
            kind::SETTINGS if flags & ACK == 0 => self.settings(payload)?,
            kind::PING if flags & ACK == 0 => frame(&mut self.output, kind::PING, ACK, 0, &payload),
            kind::GO_AWAY => bail!("{} ends the connection: {}", self.authority, String::from_utf8_lossy(&payload)),
            kind::WINDOW_UPDATE if payload.len() == 4 => {
                let more = i64::from(payload.get_u32() & WINDOW);
                match stream {
                    0 => self.window += more,
                    stream => {
                        if let Some(window) = self.windows.get_mut(&stream) {
                            *window += more;
                        }
                    }
                }
                self.release();
            }
            _ => {} // response headers, acknowledgements and unknown frames
        }
        Ok(None)
    }

    fn settings(&mut self, mut payload: Bytes) -> Result<()> {
        while payload.len() >= 6 {
            let (name, value) = (payload.get_u16(), payload.get_u32());
            match name {
                INITIAL_WINDOW_SIZE => {
                    let change = i64::from(value) - self.first_window;
                    self.first_window += change;
                    self.windows.values_mut().for_each(|window| *window += change);
                }
                HEADER_TABLE_SIZE if value < HEADER_TABLE => {
                    bail!("{} keeps no table of headers", self.authority);
                }
                _ => {}
            }
        }
        frame(&mut self.output, kind::SETTINGS, ACK, 0, &[]);
        self.release();
        Ok(())
    }
}

fn head(output: &mut Vec<u8>, length: usize, kind: u8, flags: u8, stream: u32) {
    let length = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
    output.extend_from_slice(&length[1..]);
    output.extend_from_slice(&[kind, flags]);
    output.extend_from_slice(&stream.to_be_bytes());
}

fn frame(output: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    head(output, payload.len(), kind, flags, stream);
    output.extend_from_slice(payload);
}

enum Name {
    /// An index into the HPACK static table (RFC 7541, appendix A).
    Known(u8),
    New(&'static str),
}

/// Adds a header to `block`: as a literal with indexing the first time, and as a table index afterwards.
fn field(table: &mut Vec<String>, block: &mut Vec<u8>, name: Name, value: &str) {
    let short = |text: &str| u8::try_from(text.len()).unwrap_or(u8::MAX) & 0x7f; // all lengths are below 128
    if let Some(at) = table.iter().position(|known| known == value) {
        let number = 62 + (table.len() - 1 - at); // the newest entry comes first after the static table
        block.push(0x80 | u8::try_from(number).unwrap_or(0));
        return;
    }
    match name {
        Name::Known(number) => block.push(0x40 | number),
        Name::New(name) => {
            block.extend_from_slice(&[0x40, short(name)]);
            block.extend_from_slice(name.as_bytes());
        }
    }
    block.push(short(value));
    block.extend_from_slice(value.as_bytes());
    table.push(value.to_owned());
}

/// Reassembles the gRPC messages of one stream.
#[derive(Default)]
pub struct Messages {
    /// The start of an incomplete message.
    begun: Vec<u8>,
}

impl Messages {
    /// Hands each message that is complete now to `each`.
    pub fn take(&mut self, bytes: &[u8], mut each: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
        if self.begun.is_empty() {
            let rest = whole(bytes, &mut each)?;
            self.begun.extend_from_slice(rest);
            return Ok(());
        }
        self.begun.extend_from_slice(bytes);
        let left = whole(&self.begun, &mut each)?.len();
        self.begun.drain(..self.begun.len() - left);
        Ok(())
    }
}

/// Passes each complete message at the start of `bytes` to `each`, and returns the rest.
fn whole<'a>(mut bytes: &'a [u8], each: &mut impl FnMut(&[u8]) -> Result<()>) -> Result<&'a [u8]> {
    while let [compressed, a, b, c, d, rest @ ..] = bytes {
        if *compressed != 0 {
            bail!("a message is compressed, and nobody asked for that");
        }
        let length = u32::from_be_bytes([*a, *b, *c, *d]) as usize;
        let Some((message, after)) = rest.split_at_checked(length) else { break };
        each(message)?;
        bytes = after;
    }
    Ok(bytes)
}

/// A protobuf field: its number and its value.
pub enum Field<'a> {
    Number(u32, u64),
    Bytes(u32, &'a [u8]),
}

/// Iterates over the fields of a protobuf message without decoding it, so that counting allocates nothing.
pub struct Fields<'a>(pub &'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = Result<Field<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() { None } else { Some(self.field().context("a broken message")) }
    }
}

impl<'a> Fields<'a> {
    fn field(&mut self) -> Option<Field<'a>> {
        let tag = self.varint()?;
        let number = u32::try_from(tag >> 3).ok()?;
        match tag & 7 {
            0 => Some(Field::Number(number, self.varint()?)),
            2 => {
                let length = usize::try_from(self.varint()?).ok()?;
                let (bytes, rest) = self.0.split_at_checked(length)?;
                self.0 = rest;
                Some(Field::Bytes(number, bytes))
            }
            _ => None, // etcd's messages have no fields of fixed size
        }
    }

    fn varint(&mut self) -> Option<u64> {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.0.split_first()?;
            self.0 = rest;
            value |= u64::from(byte & 0x7f) << shift;
            if *byte < 0x80 {
                return Some(value);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    #[test]
    fn a_header_is_sent_in_full_once() {
        let (mut table, mut block) = (Vec::new(), Vec::new());
        field(&mut table, &mut block, Name::Known(4), "/a");
        field(&mut table, &mut block, Name::New("te"), "trailers");
        assert_eq!(block, b"\x44\x02/a\x40\x02te\x08trailers");
        block.clear();
        field(&mut table, &mut block, Name::Known(4), "/a");
        field(&mut table, &mut block, Name::New("te"), "trailers");
        assert_eq!(block, [0x80 | 63, 0x80 | 62]);
    }

    #[test]
    fn messages_are_put_together_however_they_are_cut() {
        let sent = [&[0, 0, 0, 0, 2][..], b"ab", &[0, 0, 0, 0, 0], &[0, 0, 0, 0, 3], b"cde"].concat();
        for cut in 0..=sent.len() {
            let (mut messages, mut seen) = (Messages::default(), Vec::new());
            for part in [&sent[..cut], &sent[cut..]] {
                let each = |message: &[u8]| {
                    seen.push(message.to_vec());
                    Ok(())
                };
                messages.take(part, each).expect("messages");
            }
            assert_eq!(seen, [b"ab".to_vec(), Vec::new(), b"cde".to_vec()], "cut at {cut}");
        }
        assert!(Messages::default().take(&[1, 0, 0, 0, 0], |_| Ok(())).is_err());
    }

    #[tokio::test]
    async fn a_reset_after_the_end_of_a_stream_is_none() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("listen");
        let address = server.local_addr().expect("an address").to_string();
        let mut wire = Wire::connect(&address).await.expect("connect");
        let (ended, open) = (wire.open("/a"), wire.open("/a"));
        let reset = |wire: &mut Wire, stream| {
            let mut sent = Vec::new();
            frame(&mut sent, kind::RESET, 0, stream, &[0; 4]);
            wire.input.extend_from_slice(&sent);
            wire.event().map(|event| event.is_none())
        };
        let mut sent = Vec::new();
        frame(&mut sent, kind::HEADERS, END_HEADERS | END_STREAM, ended, &[0x88]);
        wire.input.extend_from_slice(&sent);
        assert!(matches!(wire.event(), Ok(Some(Event::Ended { stream })) if stream == ended));
        assert!(reset(&mut wire, ended).expect("no failure"));
        let error = reset(&mut wire, open).expect_err("a failure");
        assert!(error.to_string().contains("reset a request: 0"), "{error}");
    }

    #[test]
    fn fields_are_walked_over_and_a_broken_message_is_reported() {
        use pintle_proto::etcdserverpb::RangeResponse;
        use pintle_proto::mvccpb::KeyValue;
        let kv = KeyValue { key: "k".into(), value: vec![7; 300].into(), ..KeyValue::default() };
        let encoded =
            RangeResponse { kvs: vec![kv; 3], more: true, count: 300, ..RangeResponse::default() }.encode_to_vec();
        let (mut kvs, mut numbers) = (0, Vec::new());
        for field in Fields(&encoded) {
            match field.expect("a field") {
                Field::Bytes(2, _) => kvs += 1,
                Field::Number(number, value) => numbers.push((number, value)),
                Field::Bytes(..) => {}
            }
        }
        assert_eq!((kvs, numbers), (3, vec![(3, 1), (4, 300)]));
        assert!(Fields(&encoded[..encoded.len() - 1]).any(|field| field.is_err()));
    }
}
