//! The main function of the child process.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::thread;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::getppid;
use pintle_base::{priority, rng};

use super::Settings;
use super::watchdog::Watchdog;
use crate::databases::Databases;
use crate::{limits, protocol};

/// Serves the databases to the parent process, which must be a server's [`crate::Records::isolated`]. It exits the
/// process when the server does.
///
/// # Errors
/// The process cannot be set up.
pub fn run_child() -> io::Result<()> {
    // A terminal and systemd signal all of a server's processes, but the server stops this one itself.
    SigSet::from_iter([Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP]).thread_block()?;
    nix::sys::prctl::set_name(c"pintle-records")?;
    // Threads inherit it.
    priority::set_niceness(limits::PROCESS_NICENESS);
    // The inherited value protects the server from the OOM killer, which must choose this process instead.
    if let Err(error) = fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::warn!(%error, "cannot raise oom_score_adj; the OOM killer may choose the server before this process");
    }
    let settings: Settings = protocol::decode(&protocol::read_frame(&mut io::stdin())?)?;
    thread::Builder::new().name("lifeline".to_owned()).spawn(|| {
        pintle_base::process::exit(i32::from(io::copy(&mut io::stdin(), &mut io::sink()).is_err()));
    })?;

    let directory = Path::new(&settings.directory);
    let _lock = lock(directory).map_err(|error| io::Error::other(format!("lock {}: {error}", directory.display())))?;
    let databases = Arc::new(Databases::new(directory, &settings.options));
    let watchdog = Watchdog::start(Arc::clone(&databases), settings.memory_bytes)?;

    let name = format!("pintle-records-{}", rng::uuid());
    let listener = UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
    writeln!(io::stdout(), "{name}")?;
    loop {
        let served = listener.accept().and_then(|(stream, _)| match is_from_parent(&stream) {
            true => Arc::clone(&databases).serve_in_thread(stream, watchdog.call()),
            false => Ok(()),
        });
        if let Err(error) = served {
            tracing::warn!(%error, "cannot serve a call of the server");
            thread::sleep(limits::RESTART_LEAST);
        }
    }
}

/// Waits until no other process has the directory. The child of a server that was just killed may still be exiting.
fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    let file = File::open(directory)?;
    file.lock()?;
    Ok(file)
}

fn is_from_parent(stream: &UnixStream) -> bool {
    getsockopt(stream, sockopt::PeerCredentials).is_ok_and(|peer| peer.pid() == getppid().as_raw())
}
