//! A mock extender on its own port, which records requests and responds with bytes that the test provides.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

#[derive(Clone)]
pub enum Reply {
    /// Writes this and waits for the next request.
    Keep(String),
    /// Writes this and closes the connection.
    Close(String),
}

pub fn ok(body: impl ToString) -> Reply {
    let body = body.to_string();
    Reply::Keep(format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()))
}

pub fn status(code: u16) -> Reply {
    Reply::Keep(format!("HTTP/1.1 {code} No\r\nLocation: /elsewhere\r\nContent-Length: 0\r\n\r\n"))
}

#[derive(Clone)]
pub struct Asked {
    pub path: String,
    pub head: String,
    pub body: Value,
}

struct Shared {
    /// Used in turn; the last one stays.
    replies: Vec<Reply>,
    asked: Mutex<Vec<Asked>>,
    connections: AtomicUsize,
}

pub struct Server {
    pub url: String,
    shared: Arc<Shared>,
    _task: JoinSet<()>,
}

impl Server {
    pub async fn start(replies: impl Into<Vec<Reply>>) -> Self {
        Self::with(replies.into(), None).await
    }

    pub async fn with(replies: Vec<Reply>, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http{}://{}", if tls.is_some() { "s" } else { "" }, listener.local_addr().unwrap());
        let shared = Arc::new(Shared { replies, asked: Mutex::default(), connections: AtomicUsize::new(0) });
        let mut task = JoinSet::new();
        task.spawn(accept(listener, tls, Arc::clone(&shared)));
        Self { url, shared, _task: task }
    }

    pub fn asked(&self) -> Vec<Asked> {
        self.shared.asked.lock().clone()
    }

    pub fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::Relaxed)
    }
}

async fn accept(listener: TcpListener, tls: Option<TlsAcceptor>, shared: Arc<Shared>) {
    let mut tasks = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        shared.connections.fetch_add(1, Ordering::Relaxed);
        let (tls, shared) = (tls.clone(), Arc::clone(&shared));
        tasks.spawn(async move {
            match tls {
                Some(tls) => serve(tls.accept(stream).await.ok()?, &shared).await,
                None => serve(stream, &shared).await,
            }
        });
    }
}

async fn serve(stream: impl AsyncRead + AsyncWrite + Unpin, shared: &Shared) -> Option<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            stream.read_line(&mut head).await.ok().filter(|read| *read > 0)?;
        }
        let mut body = vec![0; head.lines().find_map(|line| line.strip_prefix("Content-Length: "))?.parse().ok()?];
        stream.read_exact(&mut body).await.ok()?;
        let path = head.strip_prefix("POST ")?.split(' ').next()?.to_owned();
        let reply = shared.replies.get(shared.asked.lock().len()).or(shared.replies.last())?;
        shared.asked.lock().push(Asked { path, head, body: serde_json::from_slice(&body).ok()? });
        let (Reply::Keep(bytes) | Reply::Close(bytes)) = reply;
        stream.write_all(bytes.as_bytes()).await.ok()?;
        stream.flush().await.ok()?;
        if matches!(reply, Reply::Close(_)) {
            return None;
        }
    }
}
