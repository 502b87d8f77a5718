//! Sends requests to the kernel and collects the responses.
//!
//! Messages are encoded and decoded by their own types, not as `RouteNetlinkMessage`, which would link the code of all
//! message types into the binary.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use netlink_packet_core::{
    DoneBuffer, Emitable, ErrorBuffer, NLM_F_ACK, NLM_F_CAPPED, NLM_F_CREATE, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_EXCL,
    NLM_F_REPLACE, NLM_F_REQUEST, NLMSG_ALIGNTO, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer, NetlinkHeader, NlasIterator,
};
use netlink_sys::protocols::NETLINK_ROUTE;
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
    protocol: isize,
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
    fn open(protocol: isize) -> io::Result<Self> {
        let socket = netlink_sys::Socket::new(protocol)?;
        // The kernel queues the next response before `send` or `recv` returns, so there is never a reason to wait.
        socket.set_non_blocking(true)?;
        // Older kernels lack these options. They then explain no errors, and leave the filtering of dumps to us.
        let _ = socket.set_cap_ack(true);
        let _ = socket.set_ext_ack(true);
        let _ = socket.set_netlink_get_strict_chk(true);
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
        self.request(kind, NLM_F_ACK | flags, &encode(message)).map(drop)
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
        self.get_encoded(kind, &encode(message))
    }

    pub(crate) fn get_encoded(&self, kind: u16, message: &[u8]) -> Result<Vec<u8>, Failure> {
        let payload = self.request(kind, NLM_F_ACK, message)?.payloads.pop();
        Ok(payload.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?)
    }

    /// Returns a payload for each object of a table. The kernel may ignore the filters in `message`.
    pub(crate) fn dump(&self, kind: u16, message: &dyn Emitable) -> Result<Vec<Vec<u8>>, Failure> {
        let mut response = Response::default();
        for _ in 0..limits::DUMP_ATTEMPTS {
            response = self.request(kind, NLM_F_DUMP, &encode(message))?;
            if !response.is_interrupted {
                break;
            }
        }
        Ok(response.payloads)
    }

    fn request(&self, kind: u16, flags: u16, payload: &[u8]) -> Result<Response, Failure> {
        let mut header = NetlinkHeader::default();
        header.length = (header.buffer_len() + payload.len()) as u32;
        header.message_type = kind;
        header.flags = NLM_F_REQUEST | flags;
        self.0.send(&[&encode(&header), payload].concat(), 0)?;

        let mut response = Response::default();
        loop {
            let (datagram, sender) = self.0.recv_from_full()?;
            // Only the kernel has port 0.
            let mut rest = if sender.port_number() == 0 { datagram.as_slice() } else { &[] };
            while !rest.is_empty() {
                let message = NetlinkBuffer::new_checked(rest)?;
                response.is_interrupted |= message.flags() & NLM_F_DUMP_INTR != 0;
                if matches!(message.message_type(), NLMSG_ERROR | NLMSG_DONE) {
                    return outcome(&message).map(|()| response);
                }
                response.payloads.push(message.payload().to_vec());
                let length = message.length().next_multiple_of(NLMSG_ALIGNTO.into());
                rest = rest.get(length as usize..).unwrap_or_default();
            }
        }
    }
}

fn encode(message: &dyn Emitable) -> Vec<u8> {
    let mut bytes = vec![0; message.buffer_len()];
    message.emit(&mut bytes);
    bytes
}

/// Reads the last message of a response: the end of a dump, or an acknowledgement, which is an error with code 0.
fn outcome(message: &NetlinkBuffer<&[u8]>) -> Result<(), Failure> {
    let (code, attributes) = if message.message_type() == NLMSG_DONE {
        let done = DoneBuffer::new_checked(message.payload())?;
        (done.code(), Some(done.extended_ack()))
    } else {
        let error = ErrorBuffer::new_checked(message.payload())?;
        // The attributes follow a copy of the request, which is capped to its header.
        let attributes = error.payload().get(NetlinkHeader::default().buffer_len()..);
        (error.code().map_or(0, i32::from), attributes.filter(|_| message.flags() & NLM_F_CAPPED != 0))
    };
    if code >= 0 {
        return Ok(());
    }
    let mut attributes = NlasIterator::new(attributes.unwrap_or_default()).map_while(Result::ok);
    let explanation = attributes.find(|found| found.kind() == NLMSGERR_ATTR_MSG).map(|found| text(found.value()));
    Err(Failure { source: io::Error::from_raw_os_error(code.saturating_neg()), explanation })
}

/// Decodes a string attribute, which ends in a zero byte and need not be UTF-8.
pub(crate) fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value).trim_end_matches('\0').to_owned()
}
