//! Sends requests to the kernel and collects the responses.
//!
//! Messages are encoded and decoded by their own types, not as `RouteNetlinkMessage`, which would link the code of all
//! message types into the binary.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use libc::NETLINK_ROUTE;
use netlink_packet_core::{
    DoneBuffer, Emitable, ErrorBuffer, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_EXCL, NLM_F_REPLACE,
    NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader, NlasIterator,
};
use nix::sched::{CloneFlags, setns};
use pintle_base::clock;

use crate::error::{Error, Failure};
use crate::limits;

/// The flags of a request that fails if the object exists.
pub(crate) const ADD: u16 = NLM_F_CREATE | NLM_F_EXCL;
/// The flags of a request that creates the object or overwrites it.
pub(crate) const REPLACE: u16 = NLM_F_CREATE | NLM_F_REPLACE;
/// The attribute of an extended acknowledgement that holds its text.
const NLMSGERR_ATTR_MSG: u16 = 1;
const NLMSG_ERROR: u16 = libc::NLMSG_ERROR as u16;
const NLMSG_DONE: u16 = libc::NLMSG_DONE as u16;
const NLMSG_ALIGNTO: u32 = 4;

/// Runs `requests` on a new socket in the calling thread's network namespace. `operation` is the text of the error.
///
/// The kernel handles a request inside `send`, where it may wait for a lock, so `requests` runs on a blocking thread.
pub(crate) async fn run<T: Send + 'static>(
    operation: String,
    requests: impl FnOnce(&Socket) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Error> {
    run_on(NETLINK_ROUTE, operation, requests).await
}

/// As [`run`], for any netlink protocol.
pub(crate) async fn run_on<T: Send + 'static>(
    protocol: i32,
    operation: String,
    requests: impl FnOnce(&Socket) -> Result<T, Failure> + Send + 'static,
) -> Result<T, Error> {
    let result = async {
        // A socket stays in the namespace in which it was opened; the blocking thread may be in another.
        let socket = Socket::open(protocol)?;
        let task = tokio::task::spawn_blocking(move || requests(&socket));
        clock::timeout(limits::TIMEOUT, task).await.map_err(io::Error::from)?.map_err(io::Error::from)?
    };
    result.await.map_err(|failure| failure.during(operation))
}

/// A socket with one request in flight at a time, so responses need no sequence numbers.
pub(crate) struct Socket(netlink_sys::Socket);

/// The messages that the kernel sent for one request.
#[derive(Default)]
struct Response {
    payloads: Vec<Vec<u8>>,
    /// The table changed during a dump, so entries may be missing or repeated.
    is_interrupted: bool,
}

impl Socket {
    fn open(protocol: i32) -> io::Result<Self> {
        let socket = netlink_sys::Socket::new(protocol)?;
        // The kernel queues the next response before `send` or `recv` returns, so there is never a reason to wait.
        socket.set_nonblocking(true)?;
        // Older kernels lack these options. They then explain no errors, and leave the filtering of dumps to us.
        let _ = socket.set_cap_ack(true);
        let _ = socket.set_ext_ack(true);
        let _ = socket.set_netlink_strict_chk(true);
        Ok(Self(socket))
    }

    /// Opens a socket in another network namespace. Uses a new thread, so that no thread of a pool is left in there.
    pub(crate) fn open_in(namespace: File) -> io::Result<Self> {
        let thread = std::thread::Builder::new().spawn(move || -> io::Result<Self> {
            setns(namespace, CloneFlags::CLONE_NEWNET)?;
            Self::open(NETLINK_ROUTE)
        })?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Identifies the socket's network namespace. Unlike an inode number, it is never reused.
    #[allow(unsafe_code)]
    pub(crate) fn namespace_cookie(&self) -> io::Result<u64> {
        let socket = self.0.as_raw_fd();
        let mut cookie = 0_u64;
        let mut size = size_of::<u64>() as libc::socklen_t;
        // SAFETY: both pointers are valid during the call, and `size` is that of `cookie`.
        let result = unsafe {
            libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_NETNS_COOKIE, (&raw mut cookie).cast(), &raw mut size)
        };
        if result == 0 { Ok(cookie) } else { Err(io::Error::last_os_error()) }
    }

    /// Requests a change.
    pub(crate) fn change(&self, kind: u16, flags: u16, message: &dyn Emitable) -> Result<(), Failure> {
        self.request(kind, NLM_F_ACK | flags, &encode(message)?).map(drop)
    }

    /// Deletes an object by the payload with which [`Socket::dump`] listed it. The errno `gone` counts as success.
    pub(crate) fn delete_listed(&self, kind: u16, payload: &[u8], gone: i32) -> Result<(), Failure> {
        match self.request(kind, NLM_F_ACK, payload) {
            Err(failure) if !failure.is(gone) => Err(failure),
            _ => Ok(()),
        }
    }

    /// Returns the payload that describes one object.
    pub(crate) fn get(&self, kind: u16, message: &dyn Emitable) -> Result<Vec<u8>, Failure> {
        self.get_encoded(kind, &encode(message)?)
    }

    pub(crate) fn get_encoded(&self, kind: u16, message: &[u8]) -> Result<Vec<u8>, Failure> {
        let payload = self.request(kind, NLM_F_ACK, message)?.payloads.pop();
        Ok(payload.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?)
    }

    /// Returns a payload for each object of a table. The kernel may ignore the filters in `message`.
    pub(crate) fn dump(&self, kind: u16, message: &dyn Emitable) -> Result<Vec<Vec<u8>>, Failure> {
        let mut response = Response::default();
        for _ in 0..limits::DUMP_ATTEMPTS {
            response = self.request(kind, NLM_F_DUMP, &encode(message)?)?;
            if !response.is_interrupted {
                break;
            }
        }
        Ok(response.payloads)
    }

    fn request(&self, kind: u16, flags: u16, payload: &[u8]) -> Result<Response, Failure> {
        let length = (NetlinkHeader::LEN + payload.len()) as u32;
        let header = NetlinkHeader::from_wire(length, kind, NLM_F_REQUEST | flags, 0, 0);
        self.0.send(&[&encode(&header)?, payload].concat(), 0)?;

        let mut response = Response::default();
        loop {
            let (datagram, sender) = self.0.recv_from_full()?;
            // Only the kernel has port 0.
            let mut rest = if sender.port_number() == 0 { datagram.as_slice() } else { &[] };
            while !rest.is_empty() {
                let message = NetlinkBuffer::new(rest)?;
                response.is_interrupted |= message.flags() & NLM_F_DUMP_INTR != 0;
                if matches!(message.message_type(), NLMSG_ERROR | NLMSG_DONE) {
                    return outcome(&message).map(|()| response);
                }
                response.payloads.push(message.payload().to_vec());
                let length = message.length().next_multiple_of(NLMSG_ALIGNTO);
                rest = rest.get(length as usize..).unwrap_or_default();
            }
        }
    }
}

fn encode(message: &dyn Emitable) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    message.emit(&mut bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error.to_string()))?;
    Ok(bytes)
}

/// Reads the last message of a response: the end of a dump, or an acknowledgement, which is an error with code 0.
fn outcome(message: &NetlinkBuffer<&[u8]>) -> Result<(), Failure> {
    let (code, explanation) = if message.message_type() == NLMSG_DONE {
        let done = DoneBuffer::new(message.payload())?;
        (done.code().unwrap_or(0), explanation(done.extended_ack()))
    } else {
        let error = ErrorBuffer::new(message.payload(), message.flags())?;
        (error.code(), error.extended_ack().ok().and_then(explanation))
    };
    if code >= 0 {
        return Ok(());
    }
    Err(Failure { source: io::Error::from_raw_os_error(code.saturating_neg()), explanation })
}

/// Returns the text of an extended acknowledgement. One that cannot be decoded must not hide the errno.
fn explanation(acknowledgement: &[u8]) -> Option<String> {
    let mut attributes = NlasIterator::new(acknowledgement).ok()?;
    let message = attributes.find(|found| found.kind_bare() == NLMSGERR_ATTR_MSG)?;
    Some(text(message.value()))
}

/// Returns the attributes that follow the `header_length` bytes of a payload's header.
pub(crate) fn attributes(payload: &[u8], header_length: usize) -> Result<NlasIterator<'_>, Failure> {
    Ok(NlasIterator::new(payload.get(header_length..).unwrap_or_default())?)
}

/// Decodes a string attribute, which ends in a zero byte and need not be UTF-8.
pub(crate) fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).trim_end_matches('\0').to_owned()
}
