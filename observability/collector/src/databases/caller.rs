//! The databases' end of one connection of the [`protocol`].

use std::io::{self, BufReader};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv};
use parking_lot::Mutex;
use pintle_api::status::Status;

use crate::names::JSON;
use crate::protocol::{self, Call, Callback, Message};
use crate::{Response, Visitor};

pub(super) struct Caller {
    connection: Mutex<Connection>,
    /// The connection's descriptor, for use without the lock.
    socket: RawFd,
}

struct Connection {
    stream: BufReader<UnixStream>,
    has_payload: bool,
}

impl Caller {
    pub fn accept(stream: UnixStream) -> io::Result<(Call, Arc<Self>)> {
        let (socket, mut stream) = (stream.as_raw_fd(), BufReader::new(stream));
        let call = protocol::decode(&protocol::read_frame(&mut stream)?)?;
        Ok((call, Arc::new(Self { connection: Mutex::new(Connection { stream, has_payload: true }), socket })))
    }

    /// Returns the next frame of the payload.
    pub fn payload(&self) -> io::Result<Option<Vec<u8>>> {
        let mut connection = self.connection.lock();
        if !connection.has_payload {
            return Ok(None);
        }
        let frame = protocol::read_frame(&mut connection.stream)?;
        connection.has_payload = !frame.is_empty();
        Ok(connection.has_payload.then_some(frame))
    }

    /// Returns the first frame of the payload, and skips any others.
    pub fn only_payload(&self) -> io::Result<Option<Vec<u8>>> {
        let first = self.payload()?;
        while self.payload()?.is_some() {}
        Ok(first)
    }

    /// Returns `None` if the answer is no, or the server has gone.
    pub fn ask(&self, callback: Callback) -> Option<String> {
        self.only_payload().ok()?;
        let stream = &mut self.connection.lock().stream;
        protocol::write_frame(stream.get_mut(), &protocol::encode(&Message::Callback(callback)).ok()?).ok()?;
        String::from_utf8(protocol::read_frame(stream).ok()?).ok().filter(|answer| !answer.is_empty())
    }

    /// Whether the server has closed the connection. The payload must have been read.
    pub fn has_left(&self) -> bool {
        let peeked = recv(self.socket, &mut [0], MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT);
        !matches!(peeked, Ok(1) | Err(Errno::EAGAIN | Errno::EINTR))
    }

    pub fn reply(&self, outcome: Result<Response, Status>) -> io::Result<()> {
        // The server reads nothing until it has sent everything.
        self.only_payload()?;
        let mut connection = self.connection.lock();
        let mut send = |frame: &[u8]| protocol::write_frame(connection.stream.get_mut(), frame);
        match outcome {
            Ok(Response { code, media_type, body }) => {
                send(&protocol::encode(&Message::Done { code, is_json: media_type == JSON })?)?;
                send(&body)
            }
            Err(status) => send(&protocol::encode(&Message::Failed(status))?),
        }
    }
}

impl Visitor for Caller {
    fn may_get(&self, path: &str) -> bool {
        self.ask(Callback::MayGet(path.to_owned())).is_some()
    }
}
