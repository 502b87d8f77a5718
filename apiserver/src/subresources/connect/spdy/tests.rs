//! A minimal SPDY/3.1 client, and tests of the connection.

use tokio::io::{DuplexStream, ReadHalf, WriteHalf};

use super::*;

/// One end of a connection, as client-go has it.
pub(crate) struct Client<T> {
    io: T,
    has_opened: bool,
}

/// A frame from the server.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Said {
    Reply(u32),
    Data(u32, Vec<u8>),
    End(u32),
    Reset(u32),
    Pong(u32),
    GoAway,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Client<T> {
    pub fn new(io: T) -> Self {
        Self { io, has_opened: false }
    }

    pub async fn open(&mut self, stream: u32, headers: &[(&str, &str)]) {
        let mut plain = (headers.len() as u32).to_be_bytes().to_vec();
        for text in headers.iter().flat_map(|(name, value)| [name, value]) {
            plain.extend((text.len() as u32).to_be_bytes());
            plain.extend(text.as_bytes());
        }
        let length = plain.len() as u16;
        let mut block = if self.has_opened { Vec::new() } else { vec![0x78, 0x01] };
        self.has_opened = true;
        block.push(0); // a stored block
        block.extend(length.to_le_bytes());
        block.extend((!length).to_le_bytes());
        block.extend(plain);
        let mut frame = vec![0x80, 3, 0, 1];
        frame.extend((10 + block.len() as u32).to_be_bytes());
        frame.extend(stream.to_be_bytes());
        frame.extend([0; 6]);
        frame.extend(block);
        self.raw(&frame).await;
    }

    pub async fn data(&mut self, stream: u32, data: &[u8], is_last: bool) {
        let mut out = BytesMut::new();
        frame::put_data(&mut out, stream, u8::from(is_last), data);
        self.raw(&out).await;
    }

    pub async fn raw(&mut self, bytes: &[u8]) {
        self.io.write_all(bytes).await.expect("server reads");
    }

    /// `None`: the server has ended the connection.
    pub async fn next(&mut self) -> Option<Said> {
        let first = self.io.read_u32().await.ok()?;
        let head = Head::read(first, self.io.read_u32().await.expect("a whole head"));
        let (Head::Control { length, .. } | Head::Data { length, .. }) = head;
        let mut body = vec![0; length];
        self.io.read_exact(&mut body).await.expect("a whole frame");
        let id = || u32::from_be_bytes(*body.first_chunk().expect("an id"));
        Some(match head {
            Head::Data { stream, flags: 0, .. } => Said::Data(stream, body),
            Head::Data { stream, .. } => Said::End(stream),
            Head::Control { kind: frame::SYN_REPLY, .. } => Said::Reply(id()),
            Head::Control { kind: frame::RST_STREAM, .. } => Said::Reset(id()),
            Head::Control { kind: frame::PING, .. } => Said::Pong(id()),
            Head::Control { kind: frame::GO_AWAY, .. } => Said::GoAway,
            other => panic!("unexpected {other:?}"),
        })
    }

    /// Reads all data of `stream` until its end.
    pub async fn read(&mut self, stream: u32) -> Vec<u8> {
        let mut all = Vec::new();
        loop {
            match self.next().await.expect("an end of the stream") {
                Said::Data(id, data) if id == stream => all.extend(data),
                Said::End(id) if id == stream => return all,
                Said::Reset(id) if id == stream => panic!("stream {id} was reset"),
                _ => (),
            }
        }
    }
}

fn pair() -> (Client<DuplexStream>, Connection) {
    let (ours, theirs) = tokio::io::duplex(1 << 20);
    let (reader, writer): (ReadHalf<DuplexStream>, WriteHalf<DuplexStream>) = tokio::io::split(theirs);
    let validate = |headers: &Headers| if headers.contains_key("bad") { Err("bad".to_owned()) } else { Ok(()) };
    (Client::new(ours), Connection::open(reader, writer, validate))
}

#[tokio::test]
async fn streams_are_acknowledged_carry_data_and_half_close() {
    let (mut client, mut server) = pair();
    client.open(1, &[("Kind", "x")]).await;
    client.data(1, b"ping", true).await;
    let mut stream = server.accept().await.expect("stream");
    assert_eq!((stream.id, stream.headers["kind"].as_str()), (1, "x"));
    assert_eq!(stream.input.next().await, Some(Piece::Data(Bytes::from_static(b"ping"))));
    assert_eq!(stream.input.next().await, Some(Piece::End));
    assert_eq!(stream.input.next().await, None);
    stream.output.write(Bytes::from_static(b"pong")).await.expect("client listens");
    stream.output.finish().await;
    let closing = tokio::spawn(server.close());
    let mut said = Vec::new();
    for _ in 0..4 {
        said.push(client.next().await.expect("frame"));
    }
    assert_eq!(said, [Said::Reply(1), Said::Data(1, b"pong".to_vec()), Said::End(1), Said::GoAway]);
    assert_eq!(client.next().await, None);
    drop(client);
    closing.await.expect("closed");
}

#[tokio::test]
async fn aborted_stream_does_not_affect_others() {
    let (mut client, mut server) = pair();
    for id in [1, 3, 5] {
        client.open(id, &[]).await;
    }
    let (mut first, second, third) = (
        server.accept().await.expect("stream"),
        server.accept().await.expect("stream"),
        server.accept().await.expect("stream"),
    );
    client.raw(&[0x80, 3, 0, 3, 0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0, 5]).await; // the client resets the first
    assert_eq!(first.input.next().await, None);
    assert_eq!(first.output.write(Bytes::from_static(b"x")).await, Err(Gone));
    drop(second); // we reset the second
    client.data(3, &[7; 200_000], false).await; // nobody reads it, nobody waits for it
    third.output.write(Bytes::from_static(b"here")).await.expect("client listens");
    third.output.finish().await;
    assert_eq!(client.read(5).await, b"here");
}

#[tokio::test]
async fn large_frames_are_delivered_in_chunks() {
    let (mut client, mut server) = pair();
    client.open(1, &[]).await;
    let mut stream = server.accept().await.expect("stream");
    let reading = tokio::spawn(async move {
        let mut total = 0;
        while let Some(Piece::Data(data)) = stream.input.next().await {
            assert!(data.len() <= PIECE);
            total += data.len();
        }
        total
    });
    client.data(1, &vec![1; 3 << 20], true).await;
    assert_eq!(reading.await.expect("read"), 3 << 20);
}

#[tokio::test]
async fn rejected_streams_are_reset_and_pings_are_echoed() {
    let (mut client, mut server) = pair();
    client.open(3, &[("bad", "")]).await;
    client.open(1, &[]).await; // ids only grow
    client.raw(&[0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 9]).await;
    client.raw(&[0x80, 3, 0, 9, 0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0, 5]).await; // a window update means nothing
    client.open(5, &[]).await;
    assert_eq!(server.accept().await.expect("stream").id, 5);
    for want in [Said::Reset(3), Said::Reset(1), Said::Pong(9), Said::Reply(5), Said::Reset(5)] {
        assert_eq!(client.next().await, Some(want));
    }
}

#[tokio::test]
async fn stream_count_is_bounded() {
    let (mut client, mut server) = pair();
    let accepting = tokio::spawn(async move {
        let mut kept = Vec::new();
        while kept.len() < STREAMS {
            kept.push(server.accept().await.expect("stream"));
        }
        (server, kept)
    });
    for n in 0..=STREAMS as u32 {
        client.open(2 * n + 1, &[]).await;
    }
    let _kept = accepting.await.expect("accepted");
    for n in 0..STREAMS as u32 {
        assert_eq!(client.next().await, Some(Said::Reply(2 * n + 1)));
    }
    assert_eq!(client.next().await, Some(Said::Reset(2 * STREAMS as u32 + 1)));
}

#[tokio::test]
async fn malformed_input_closes_connection() {
    let syn = |length: u8, body: &[u8]| [&[0x80, 3, 0, 1, 0, 0, 0, length][..], body].concat();
    for bytes in [
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        vec![0xff; 64],
        syn(2, &[0, 0]),
        syn(10, &[0; 10]),
        syn(16, &[1; 16]),
        [0x80, 3, 0, 8, 0, 0xff, 0xff, 0xff].to_vec(),
        [0x80, 4, 0, 6, 0, 0, 0, 4, 0, 0, 0, 1].to_vec(),
    ] {
        let (mut client, mut server) = pair();
        client.raw(&bytes).await;
        client.io.shutdown().await.expect("shut");
        assert!(server.accept().await.is_none(), "{bytes:?}");
    }
}
