//! As much of HTTP as the drill's pods need: one GET on each connection.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Bounds the time that a dead peer holds a thread.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);
/// Bounds the head of a request, because others may reach the node port.
const HEAD_BYTES_MAX: u64 = 16 * 1024;
/// Bounds the threads, for the same reason.
const THREADS_MAX: usize = 1000;
/// Time between attempts to accept while the process is out of files.
const ACCEPT_RETRY: Duration = Duration::from_millis(10);

struct Server<H> {
    listener: TcpListener,
    handler: H,
    /// Threads that serve a connection.
    busy: AtomicUsize,
}

/// Listens on all addresses of both families, or of IPv4 if the kernel has no IPv6.
pub fn listen(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)).or_else(|_| TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)))
}

/// Serves forever. `handler` returns the body for a path, or `None` for status 404.
pub fn serve(listener: TcpListener, handler: impl Fn(&str) -> Option<String> + Send + Sync + 'static) {
    accept(&Arc::new(Server { listener, handler, busy: AtomicUsize::new(0) }));
}

/// The loop of one thread. The last idle thread starts another, so a silent peer delays nobody.
fn accept<H: Fn(&str) -> Option<String> + Send + Sync + 'static>(server: &Arc<Server<H>>) {
    loop {
        let Ok((stream, _)) = server.listener.accept() else {
            thread::sleep(ACCEPT_RETRY);
            continue;
        };

        let busy = server.busy.fetch_add(1, Ordering::SeqCst) + 1;
        let threads = Arc::strong_count(server);
        if busy >= threads && threads < THREADS_MAX {
            let server = Arc::clone(server);
            if let Err(error) = thread::Builder::new().spawn(move || accept(&server)) {
                eprintln!("start a thread: {error}");
            }
        }

        let _ = respond(&stream, &server.handler); // the client counts the failure
        server.busy.fetch_sub(1, Ordering::SeqCst);
    }
}

fn respond(mut stream: &TcpStream, handler: &impl Fn(&str) -> Option<String>) -> io::Result<()> {
    stream.set_read_timeout(Some(PEER_TIMEOUT))?;
    stream.set_write_timeout(Some(PEER_TIMEOUT))?;

    let mut lines = BufReader::new(stream.take(HEAD_BYTES_MAX)).lines();
    let Some(request) = lines.next().transpose()? else { return Ok(()) };
    let mut client_closes = false;
    for line in lines.by_ref() {
        let line = line?;
        if line.is_empty() {
            break;
        }
        client_closes |= line.eq_ignore_ascii_case("connection: close");
    }

    let (status, body) = match request.split(' ').nth(1).and_then(handler) {
        Some(body) => ("200 OK", body),
        None => ("404 Not Found", String::new()),
    };
    let headers = format!("Content-Type: text/plain\r\nContent-Length: {}\r\nConnection: close", body.len());
    stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes())?;

    // The side that closes first stays in TIME_WAIT, and may reject a SYN to which masquerading gives the same port.
    // That would fail a request now and then without any fault.
    if client_closes {
        lines.next().transpose()?;
    }
    Ok(())
}

/// Sends a request on a new connection, and expects status 200.
pub fn get(address: SocketAddr, path: &str, timeout: Duration) -> io::Result<()> {
    let began = Instant::now();
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    // A timeout of zero is invalid.
    stream.set_read_timeout(Some(timeout.saturating_sub(began.elapsed()).max(Duration::from_millis(1))))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;

    let mut response = Vec::with_capacity(256);
    stream.read_to_end(&mut response)?;
    if response.starts_with(b"HTTP/1.1 200 ") { Ok(()) } else { Err(io::Error::other("no response with status 200")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_responds_beside_silent_connections() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let address = listener.local_addr().expect("an address");
        thread::spawn(move || serve(listener, |path| (path == "/").then(String::new)));

        let _silent: Vec<_> = (0..20).map(|_| TcpStream::connect(address).expect("a connection")).collect();
        get(address, "/", Duration::from_secs(60)).expect("a response");
        assert!(get(address, "/other", Duration::from_secs(60)).is_err());
    }

    #[test]
    fn server_waits_for_a_client_that_announced_its_close() {
        for (header, waits) in [("connection: close\r\n", true), ("", false)] {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
            let mut client = TcpStream::connect(listener.local_addr().expect("an address")).expect("a connection");
            client.write_all(format!("GET / HTTP/1.1\r\n{header}\r\n").as_bytes()).expect("sent");

            let (stream, _) = listener.accept().expect("accepted");
            // From here on, a wait shows as an error.
            let handler = |_: &str| stream.set_nonblocking(true).ok().map(|()| String::new());
            let error = respond(&stream, &handler).err().map(|error| error.kind());
            assert_eq!(error, waits.then_some(io::ErrorKind::WouldBlock));
        }
    }
}
