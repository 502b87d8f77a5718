//! Runs the [`crate::databases`] in a child process of the server, and restarts it when it exits.
//!
//! The child reads its [`Settings`] from standard input, and exits as soon as that closes, so it never outlives its
//! server. It listens on an abstract Unix socket, whose name it writes to standard output. Any local process can connect
//! to such a socket, or take its name once it is free, so both ends check the process ID of their peer.

mod child;
mod watchdog;

use std::collections::VecDeque;
use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::sync::Arc;

use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::task::Group;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStdin, Command};
use tokio::sync::watch;

use crate::{Options, limits, protocol};
pub use child::run_child;

/// Unlike the binary's path, this names the running version even after a package upgrade has replaced the file.
const OWN_EXECUTABLE: &str = "/proc/self/exe";
/// jemalloc's options for the child. Freed memory counts against its limit until it is returned to the system.
const ALLOCATOR_OPTIONS: &str = "narenas:2,dirty_decay_ms:200";

#[derive(Serialize, Deserialize)]
pub(crate) struct Settings {
    pub directory: OsString,
    pub options: Options,
    pub memory_bytes: u64,
}

pub(crate) struct Supervisor {
    settings: Settings,
    arguments: Vec<OsString>,
    listening: watch::Sender<Option<Listening>>,
    /// The times of the last two exits.
    exits: Mutex<VecDeque<clock::Instant>>,
}

#[derive(Clone)]
struct Listening {
    pid: u32,
    socket: String,
}

impl Supervisor {
    pub fn new(settings: Settings, arguments: Vec<OsString>) -> Self {
        Self { settings, arguments, listening: watch::Sender::new(None), exits: Mutex::default() }
    }

    /// Keeps a child running until `group` stops.
    pub async fn run(self: Arc<Self>, group: Group) {
        let mut backoff = Backoff::new(limits::RESTART_LEAST, limits::RESTART_MOST);
        loop {
            let began = clock::now();
            let outcome = self.run_once(&group).await;
            self.listening.send_replace(None);
            let Err(error) = outcome else { return };
            tracing::error!(%error, "the process for metrics and logs has ended, will restart it");
            self.record_exit();
            if began.elapsed() > limits::RESTART_MOST {
                backoff.reset();
            }
            tokio::select! {
                () = clock::sleep(backoff.next_delay()) => (),
                () = group.stopping() => return,
            }
        }
    }

    /// Returns `Ok` once `group` has stopped, and the child with it.
    async fn run_once(&self, group: &Group) -> io::Result<()> {
        let mut command = Command::new(OWN_EXECUTABLE);
        command.arg0("pintle").args(&self.arguments).env("MALLOC_CONF", ALLOCATOR_OPTIONS);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
        // `Child::wait` would close it.
        let mut input = child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?;
        tokio::select! {
            error = self.attend(&mut child, &mut input) => error,
            // The databases survive being killed at any point.
            () = group.stopping() => child.kill().await,
        }
    }

    /// Hands over the settings, publishes the child's socket, and fails with the child's exit status.
    async fn attend(&self, child: &mut Child, input: &mut ChildStdin) -> io::Result<()> {
        let mut settings = Vec::new();
        protocol::write_frame(&mut settings, &protocol::encode(&self.settings)?)?;
        input.write_all(&settings).await?;
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        if let (Some(socket), Some(pid)) = (BufReader::new(output).lines().next_line().await?, child.id()) {
            tracing::info!(pid, memory_limit = self.settings.memory_bytes, "the process for metrics and logs runs");
            self.listening.send_replace(Some(Listening { pid, socket }));
        }
        Err(io::Error::other(child.wait().await?.to_string()))
    }

    pub async fn connect(&self) -> io::Result<UnixStream> {
        let mut changes = self.listening.subscribe();
        let started = async { changes.wait_for(Option::is_some).await.ok().and_then(|listening| listening.clone()) };
        let not_running = || io::Error::other("their process is not running");
        let started = clock::timeout(limits::START_WAIT, started).await.ok().flatten();
        let Listening { pid, socket } = started.ok_or_else(not_running)?;
        let stream = UnixStream::connect(format!("\0{socket}")).await?;
        match stream.peer_cred()?.pid().map(i64::from) == Some(i64::from(pid)) {
            true => Ok(stream),
            false => Err(not_running()),
        }
    }

    fn record_exit(&self) {
        let mut exits = self.exits.lock();
        exits.push_front(clock::now());
        exits.truncate(2);
    }

    /// Whether the child has exited more than once recently.
    pub fn is_crashing(&self) -> bool {
        self.exits.lock().get(1).is_some_and(|earlier| earlier.elapsed() < limits::CRASH_WINDOW)
    }
}
