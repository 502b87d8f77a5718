//! The protocol on a dataplane process's Unix socket.
//!
//! A connection begins with one byte, the [`request`], to which file descriptors may be attached. Messages follow, each
//! a 32-bit length and JSON.
//!
//! Invariants: the requests and [`Status`] never change, so that any release can replace any other; no error quotes a
//! message, because that may hold a Secret.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use pintle_dataplane::sockets::{OpenSockets, Phase, SocketId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex, watch};

use super::limits;
use super::mirror::Update;
use super::state::{Config, Inputs, Report};

pub(super) mod request {
    /// The first request to a process, with the sockets that it inherits. [`Start`](super::Start) follows.
    pub(crate) const START: u8 = b'I';
    /// Opens an agent's session, with the agent's standard error.
    pub(crate) const SESSION: u8 = b'A';
    /// The response is the same byte with the listening sockets.
    pub(crate) const SOCKETS: u8 = b'F';
    /// The response is one message in Prometheus's text format.
    pub(crate) const METRICS: u8 = b'M';
    pub(crate) const SERVE: u8 = b'S';
    /// A successor serves.
    pub(crate) const DRAIN: u8 = b'D';
}

#[derive(Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) fingerprint: String,
    pub(super) config: Config,
    pub(super) inputs: Inputs,
}

/// The data of a Secret, or why it cannot be read.
pub(crate) type SecretData = Result<BTreeMap<String, String>, String>;

#[derive(Serialize, Deserialize)]
pub(super) enum ToProcess {
    /// The response is a [`Status`].
    Ping,
    Inputs(Box<Inputs>),
    Objects(Update),
    Secret(SecretRequest, SecretData),
}

#[derive(Serialize, Deserialize)]
pub(super) enum ToAgent {
    Status(Status),
    Report(Box<Report>),
    /// The Secret that the process waits for, if any.
    WantedSecret(Option<SecretRequest>),
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Status {
    /// Identifies the executable and the configuration.
    pub(super) fingerprint: String,
    pub(super) phase: Phase,
    /// Whether the process has all its state and Secrets.
    pub(super) is_ready: bool,
    pub(super) sockets: BTreeSet<SocketId>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct SecretRequest {
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// How old a cached copy may be.
    pub(crate) age: Duration,
}

/// The caller keeps `descriptors` open until this returns.
pub(super) async fn send_byte(stream: &UnixStream, byte: u8, descriptors: &[RawFd]) -> io::Result<()> {
    let send = || {
        let rights = [ControlMessage::ScmRights(descriptors)];
        sendmsg::<()>(stream.as_raw_fd(), &[IoSlice::new(&[byte])], &rights, MsgFlags::MSG_NOSIGNAL, None)?;
        Ok(())
    };
    stream.async_io(Interest::WRITABLE, send).await
}

pub(super) async fn receive_byte(stream: &UnixStream) -> io::Result<(u8, Vec<OwnedFd>)> {
    stream.async_io(Interest::READABLE, || try_receive_byte(stream.as_raw_fd())).await
}

#[allow(unsafe_code)]
fn try_receive_byte(socket: RawFd) -> io::Result<(u8, Vec<OwnedFd>)> {
    let mut byte = [0];
    let mut buffers = [IoSliceMut::new(&mut byte)];
    let mut space = nix::cmsg_space!([RawFd; limits::DESCRIPTORS]);
    let message = recvmsg::<()>(socket, &mut buffers, Some(&mut space), MsgFlags::MSG_CMSG_CLOEXEC)?;
    if message.bytes == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }

    let mut descriptors = Vec::new();
    for control in message.cmsgs()? {
        if let ControlMessageOwned::ScmRights(received) = control {
            // SAFETY: the kernel has opened these descriptors for this call, so nothing else owns them.
            descriptors.extend(received.into_iter().map(|raw| unsafe { OwnedFd::from_raw_fd(raw) }));
        }
    }
    Ok((byte[0], descriptors))
}

pub(super) fn descriptors(sockets: &OpenSockets) -> Vec<RawFd> {
    sockets.values().map(|socket| socket.as_raw_fd()).collect()
}

pub(super) fn identify(sockets: Vec<OwnedFd>) -> io::Result<OpenSockets> {
    sockets.into_iter().map(|socket| Ok((SocketId::of(&socket)?, Arc::new(socket)))).collect()
}

pub(super) fn split(stream: UnixStream) -> (Reader, Writer) {
    let (reader, writer) = stream.into_split();
    (Reader(reader), Writer(Mutex::new(writer)))
}

pub(super) struct Reader(OwnedReadHalf);

impl Reader {
    /// Returns the next message that this release understands. Not cancel safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        loop {
            let length = self.0.read_u32().await? as usize;
            check_length(length)?;
            let mut json = vec![0; length];
            self.0.read_exact(&mut json).await?;
            match serde_json::from_slice(&json) {
                Ok(message) => return Ok(message),
                Err(_) => tracing::warn!(length, "unknown message between agent and dataplane process, ignored"),
            }
        }
    }
}

pub(super) struct Writer(Mutex<OwnedWriteHalf>);

impl Writer {
    /// Not cancel safe.
    pub(super) async fn send(&self, message: impl Serialize) -> io::Result<()> {
        let json = serde_json::to_vec(&message)?;
        drop(message);
        check_length(json.len())?;

        // One write wakes the reader once.
        let length = (json.len() as u32).to_be_bytes();
        let mut frame = bytes::Buf::chain(length.as_slice(), json.as_slice());
        let mut writer = self.0.lock().await;
        writer.write_all_buf(&mut frame).await
    }

    /// Sends the value of `source`, now and after each change. Returns only with an error.
    pub(super) async fn follow<T: Clone, M: Serialize>(
        &self,
        source: &watch::Sender<T>,
        message: impl Fn(T) -> M,
    ) -> io::Result<()> {
        let mut changes = source.subscribe();
        loop {
            let value = changes.borrow_and_update().clone();
            self.send(message(value)).await?;
            changes.changed().await.map_err(io::Error::other)?;
        }
    }
}

fn check_length(length: usize) -> io::Result<()> {
    if length > limits::MESSAGE_BYTES {
        return Err(io::Error::other(format!("a message of {length} bytes is too long")));
    }
    Ok(())
}
