//! The server side of SPDY/3.1 as client-go speaks it: client-opened byte streams, multiplexed over one connection.
//!
//! [`Connection::open`] starts a reader and a writer task, and [`Connection::accept`] returns the streams. Like
//! spdystream, which Kubernetes clients are built on, it has no flow control. A stream that nobody reads blocks the
//! connection once its short queue is full, and writes wait for the client's socket.
//!
//! Invariants: memory is bounded whatever the client sends, because long frames pass in chunks. A stream gets its
//! SYN_REPLY before any data. Invalid bytes end only their own connection.

mod dictionary;
mod headers;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_wire::spdy::{self as frame, Head};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

pub(super) use headers::Headers;

/// Streams of one connection at a time. A forwarded connection takes two.
const STREAMS: usize = 512;
/// Largest chunk of data that is passed on.
const PIECE: usize = 32 * 1024;
/// Pieces that wait for the reader of a stream.
const PIECES: usize = 4;
/// Data frames that wait for the client, of all streams.
const OUTGOING: usize = 16;
/// Queued control frames: two per stream, plus ping replies.
const CONTROL_FRAMES: usize = 2 * STREAMS + 64;
/// Largest control frame. Those of clients have some tens of bytes.
const CONTROL_BYTES: usize = 16 * 1024;
/// New streams that wait to be accepted.
const ARRIVALS: usize = 8;
/// Time for the client to end the connection after we have.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A protocol error that ends the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(super) struct Broken(&'static str);

impl From<Broken> for io::Error {
    fn from(broken: Broken) -> Self {
        Self::new(io::ErrorKind::InvalidData, broken)
    }
}

/// The stream can no longer be written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gone;

/// A stream that the client has opened.
pub(super) struct Stream {
    pub id: u32,
    pub headers: Headers,
    pub input: Input,
    pub output: Output,
}

/// The receiving half of a stream.
pub(super) struct Input(mpsc::Receiver<Piece>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Piece {
    Data(Bytes),
    /// The client sends no more, but may still read.
    End,
}

impl Input {
    /// Returns `None` if the client has reset the stream or disconnected.
    pub async fn next(&mut self) -> Option<Piece> {
        self.0.recv().await
    }
}

/// Our half of a stream. Dropped before [`Output::finish`], it resets the stream.
pub(super) struct Output {
    id: u32,
    shared: Arc<Shared>,
    finished: bool,
}

impl Output {
    pub async fn write(&self, mut data: Bytes) -> Result<(), Gone> {
        while !data.is_empty() {
            let piece = data.split_to(data.len().min(PIECE));
            if !self.shared.streams.lock().contains_key(&self.id) {
                return Err(Gone);
            }
            self.shared.data.send(Outgoing::Data(self.id, piece)).await.map_err(|_| Gone)?;
        }
        Ok(())
    }

    /// Sends FIN.
    pub async fn finish(mut self) {
        self.finished = true;
        let _ = self.shared.data.send(Outgoing::End(self.id)).await;
        self.shared.ended(self.id, |stream| stream.writing = false);
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        if !self.finished && self.shared.streams.lock().remove(&self.id).is_some() {
            self.shared.queue_control(Control::Reset(self.id, frame::CANCEL));
        }
    }
}

/// A frame that queues in order behind the data of all streams.
enum Outgoing {
    Data(u32, Bytes),
    End(u32),
    GoAway,
}

/// A control frame, which overtakes queued data.
enum Control {
    Reply(u32),
    Reset(u32, u32),
    Pong(u32),
}

struct Open {
    /// `None` once the client has sent all.
    input: Option<mpsc::Sender<Piece>>,
    writing: bool,
}

struct Shared {
    streams: Mutex<HashMap<u32, Open>>,
    data: mpsc::Sender<Outgoing>,
    controls: mpsc::Sender<Control>,
}

impl Shared {
    /// Queues a control frame. It is dropped if the client reads nothing and the queue is full.
    fn queue_control(&self, frame: Control) {
        let _ = self.controls.try_send(frame);
    }

    /// Tells the reader of a stream that the client has sent all.
    async fn end_input(&self, id: u32, input: Option<mpsc::Sender<Piece>>) {
        if let Some(input) = input {
            let _ = input.send(Piece::End).await;
        }
        self.ended(id, |stream| stream.input = None);
    }

    /// Notes that one half of a stream has ended, and forgets it when both have.
    fn ended(&self, id: u32, half: impl FnOnce(&mut Open)) {
        let mut streams = self.streams.lock();
        if let Some(stream) = streams.get_mut(&id) {
            half(stream);
            if stream.input.is_none() && !stream.writing {
                streams.remove(&id);
            }
        }
    }
}

/// A connection whose client opens streams. Ends when dropped.
pub(super) struct Connection {
    arrivals: mpsc::Receiver<Stream>,
    shared: Arc<Shared>,
    reading: AbortOnDropHandle<()>,
    writing: AbortOnDropHandle<()>,
}

impl Connection {
    /// Starts the reader and writer tasks. Streams whose headers `validate` rejects are reset.
    pub fn open(
        reader: impl AsyncRead + Unpin + Send + 'static,
        writer: impl AsyncWrite + Unpin + Send + 'static,
        validate: fn(&Headers) -> Result<(), String>,
    ) -> Self {
        let (data, outgoing) = mpsc::channel(OUTGOING);
        let (controls, waiting) = mpsc::channel(CONTROL_FRAMES);
        let (arrived, arrivals) = mpsc::channel(ARRIVALS);
        let shared = Arc::new(Shared { streams: Mutex::default(), data, controls });
        let receiver = Receiver {
            reader: BufReader::with_capacity(PIECE, reader),
            shared: Arc::clone(&shared),
            arrived,
            headers: headers::Reader::new(),
            newest: 0,
            validate,
        };
        let reading = AbortOnDropHandle::new(tokio::spawn(receiver.run()));
        let writing = AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(error) = send(writer, outgoing, waiting).await {
                tracing::debug!(%error, "SPDY connection cannot be written to");
            }
        }));
        Self { arrivals, shared, reading, writing }
    }

    /// The next stream. `None`: the client has ended the connection.
    pub async fn accept(&mut self) -> Option<Stream> {
        self.arrivals.recv().await
    }

    /// Ends the connection once the client has everything that was written.
    pub async fn close(self) {
        let Self { arrivals, shared, reading, writing } = self;
        drop(arrivals);
        if shared.data.send(Outgoing::GoAway).await.is_ok() {
            let _ = writing.await;
            let _ = clock::timeout(CLOSE_TIMEOUT, reading).await;
        }
    }
}

async fn send(
    mut writer: impl AsyncWrite + Unpin,
    mut outgoing: mpsc::Receiver<Outgoing>,
    mut controls: mpsc::Receiver<Control>,
) -> io::Result<()> {
    let mut out = BytesMut::new();
    let (mut replied, mut newest) = (false, 0);
    loop {
        let mut last = false;
        tokio::select! {
            biased;
            Some(control) = controls.recv() => match control {
                Control::Reply(stream) => {
                    frame::put_reply(&mut out, stream, !replied);
                    (replied, newest) = (true, newest.max(stream));
                }
                Control::Reset(stream, reason) => frame::put_reset(&mut out, stream, reason),
                Control::Pong(id) => frame::put_ping(&mut out, id),
            },
            Some(next) = outgoing.recv() => match next {
                Outgoing::Data(stream, data) => frame::put_data(&mut out, stream, 0, &data),
                Outgoing::End(stream) => frame::put_data(&mut out, stream, frame::FLAG_FIN, &[]),
                Outgoing::GoAway => {
                    frame::put_go_away(&mut out, newest);
                    last = true;
                }
            },
            else => last = true,
        }
        writer.write_all(&out).await?;
        out.clear();
        if last {
            return writer.shutdown().await;
        }
        if outgoing.is_empty() && controls.is_empty() {
            writer.flush().await?;
        }
    }
}

struct Receiver<R> {
    reader: BufReader<R>,
    shared: Arc<Shared>,
    arrived: mpsc::Sender<Stream>,
    headers: headers::Reader,
    /// The highest id the client has used.
    newest: u32,
    validate: fn(&Headers) -> Result<(), String>,
}

impl<R: AsyncRead + Unpin> Receiver<R> {
    async fn run(mut self) {
        match self.receive().await {
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => {
                tracing::debug!(%error, "SPDY connection cannot be read on");
            }
            _ => (),
        }
        // Readers of all streams see that the client is gone.
        self.shared.streams.lock().clear();
    }

    async fn receive(&mut self) -> io::Result<()> {
        loop {
            let first = self.reader.read_u32().await?;
            match Head::read(first, self.reader.read_u32().await?) {
                Head::Data { stream, flags, length } => self.data(stream, flags, length).await?,
                Head::Control { version, .. } if version != frame::VERSION => {
                    return Err(Broken("frame of another version").into());
                }
                Head::Control { length, .. } if length > CONTROL_BYTES => {
                    return Err(Broken("control frame is too long").into());
                }
                Head::Control { kind, flags, length, .. } => {
                    let mut body = vec![0; length];
                    self.reader.read_exact(&mut body).await?;
                    self.control(kind, flags, &body).await?;
                }
            }
        }
    }

    /// Hands the data to the stream's reader as it comes; without one it is dropped.
    async fn data(&mut self, stream: u32, flags: u8, length: usize) -> io::Result<()> {
        let input = self.shared.streams.lock().get(&stream).and_then(|open| open.input.clone());
        let mut left = length;
        while left > 0 {
            let mut piece = BytesMut::with_capacity(left.min(PIECE));
            let read = (&mut self.reader).take(left.min(PIECE) as u64).read_buf(&mut piece).await?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            left -= read;
            if let Some(input) = &input {
                let _ = input.send(Piece::Data(piece.freeze())).await;
            }
        }
        if flags & frame::FLAG_FIN != 0 {
            self.shared.end_input(stream, input).await;
        }
        Ok(())
    }

    async fn control(&mut self, kind: u16, flags: u8, body: &[u8]) -> Result<(), Broken> {
        let (word, rest) = body.split_first_chunk().ok_or(Broken("control frame is too short"))?;
        let word = u32::from_be_bytes(*word);
        match kind {
            frame::SYN_STREAM => {
                // Skip the associated stream ID, the priority and the slot.
                let block = rest.get(6..).ok_or(Broken("control frame is too short"))?;
                let headers = self.headers.read(block)?;
                self.arrive(word, flags, headers).await;
            }
            // These headers are not needed, but must be decompressed to keep the zlib stream in sync.
            frame::SYN_REPLY | frame::HEADERS => {
                self.headers.read(rest)?;
            }
            frame::RST_STREAM => {
                self.shared.streams.lock().remove(&word);
            }
            // Pings of clients are odd; an even one would be a reply to ours.
            frame::PING if word % 2 == 1 => self.shared.queue_control(Control::Pong(word)),
            // Settings and windows mean nothing here, as in spdystream. After a GOAWAY the client ends by itself.
            _ => (),
        }
        Ok(())
    }

    async fn arrive(&mut self, id: u32, flags: u8, headers: Headers) {
        if id <= self.newest || id > i32::MAX as u32 {
            return self.shared.queue_control(Control::Reset(id, frame::PROTOCOL_ERROR));
        }
        self.newest = id;
        if let Err(why) = (self.validate)(&headers) {
            tracing::debug!(stream = id, why, "SPDY stream refused");
            return self.shared.queue_control(Control::Reset(id, frame::CANCEL));
        }
        let (input, pieces) = mpsc::channel(PIECES);
        let writing = flags & frame::FLAG_UNIDIRECTIONAL == 0;
        {
            let mut streams = self.shared.streams.lock();
            if streams.len() >= STREAMS {
                return self.shared.queue_control(Control::Reset(id, frame::REFUSED_STREAM));
            }
            streams.insert(id, Open { input: Some(input.clone()), writing });
        }
        self.shared.queue_control(Control::Reply(id));
        let output = Output { id, shared: Arc::clone(&self.shared), finished: !writing };
        // If no more streams are accepted, this one is dropped, which resets it.
        let _ = self.arrived.send(Stream { id, headers, input: Input(pieces), output }).await;
        if flags & frame::FLAG_FIN != 0 {
            self.shared.end_input(id, Some(input)).await;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
