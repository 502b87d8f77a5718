//! The main function of a dataplane process, and its side of the [`wire`] protocol.
//!
//! Invariant: the absence of the agent ends nothing. The process exits after a successor has taken over, on SIGTERM, when
//! its node has been removed, or when an agent runs that does not know it.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;
use std::sync::Arc;

use futures::FutureExt;
use nix::unistd::{Uid, dup2_stderr, setsid};
use pintle_base::clock;
use pintle_base::task::{Group, Outage};
use pintle_dataplane::isolation;
use pintle_dataplane::metrics::Exposition;
use pintle_dataplane::reachability::Unreachable;
use pintle_dataplane::sockets::{Phase, Sockets};
use tokio::net::{UnixListener, UnixStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, Notify, watch};

use super::limits;
use super::mirror::Caches;
use super::services::{Services, Sources};
use super::state::Panics;
use super::watches::{until, update};
use super::wire::{self, Reader, SecretData, SecretRequest, Start, Status, ToAgent, ToProcess, request};
use crate::blocking;

/// A socket in the data directory at which the agents of all releases listen.
const AGENT_SOCKET: &str = "device-plugins/kubelet.sock";

pub(super) async fn main(socket: &Path) -> io::Result<()> {
    // Signals for the agent's terminal or process group must not reach this process.
    setsid()?;
    // The name would be `exe`. The Service proxy recognises pintle's sockets by it.
    tokio::fs::write("/proc/self/comm", "pintle").await?;

    let mut terminate = signal(SignalKind::terminate())?;
    run(socket, terminate.recv().map(drop), &Group::new("dataplane")).await
}

/// Listens at `socket`, and serves until there is a reason to exit.
async fn run(socket: &Path, terminated: impl Future<Output = ()>, group: &Group) -> io::Result<()> {
    let listener = UnixListener::bind(socket)?;
    let process = clock::timeout(limits::START, Process::start(&listener, group)).await??;
    group.spawn_until_stopped("requests", Arc::clone(&process).accept(listener, group.clone()));
    group.spawn_until_stopped("status", Arc::clone(&process).keep_status_current());
    group.spawn_until_stopped("agent-contact", Arc::clone(&process).follow_contact());

    let services = &process.services;
    let replaced = async {
        services.sockets.reached(Phase::Draining).await;
        services.drain(limits::DRAIN).await;
    };
    let reason = tokio::select! {
        () = replaced => "a successor serves",
        () = terminated => {
            services.leave().await;
            "SIGTERM"
        }
        () = process.foreign_agent() => {
            services.drain(limits::DRAIN_AT_EXIT).await;
            "an agent runs that does not use this process"
        }
        () = process.removed(socket) => "the node's directory is gone",
        Err(_) = clock::timeout(limits::START, services.sockets.reached(Phase::Serving)) => "it was not put to use",
        () = group.stopping() => return Err(io::Error::other(group.panicked().unwrap_or_default())),
    };
    tracing::info!(pid = std::process::id(), reason, "dataplane process exits");
    Ok(())
}

struct Process {
    services: Arc<Services>,
    status: watch::Sender<Status>,
    secrets: Arc<RemoteSecrets>,
    /// Signals each message from an agent.
    heard: watch::Sender<()>,
    /// Pings drive the periodic work for the agent, so that it needs no timer.
    pinged: Notify,
    sessions: watch::Sender<usize>,
    /// As the agent last sent it. The copy in the inputs expires.
    unreachable: parking_lot::Mutex<Unreachable>,
}

impl Process {
    async fn start(listener: &UnixListener, group: &Group) -> io::Result<Arc<Self>> {
        let (stream, _) = listener.accept().await?;
        let (request::START, inherited) = read_request(&stream).await? else {
            return Err(io::Error::other("the agent that started this process is gone"));
        };
        let Start { fingerprint, config, inputs } = wire::split(stream).0.receive().await?;

        let secrets = Arc::<RemoteSecrets>::default();
        let remote = Arc::clone(&secrets);
        let sources = Sources {
            caches: Caches::detached(),
            inputs: watch::Sender::new(inputs),
            secrets: Arc::new(move |request: SecretRequest| Arc::clone(&remote).read(request).boxed()),
        };
        Ok(Arc::new(Self {
            services: Services::start(config, sources, Sockets::transferable(wire::identify(inherited)?), group),
            status: watch::Sender::new(Status { fingerprint, ..Status::default() }),
            secrets,
            heard: watch::Sender::default(),
            pinged: Notify::new(),
            sessions: watch::Sender::new(0),
            unreachable: Default::default(),
        }))
    }

    async fn accept(self: Arc<Self>, listener: UnixListener, group: Group) {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => {
                    let process = Arc::clone(&self);
                    group.spawn_until_stopped("request", async move {
                        if let Err(error) = process.respond(stream).await {
                            tracing::debug!(%error, "connection from the agent ended");
                        }
                    });
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection from the agent, will retry");
                    clock::sleep(limits::TICK).await;
                }
            }
        }
    }

    async fn respond(&self, stream: UnixStream) -> io::Result<()> {
        let sockets = &self.services.sockets;
        let (byte, descriptors) = read_request(&stream).await?;
        match byte {
            request::SESSION => self.serve_session(stream, descriptors).await?,
            request::SOCKETS => {
                let copies = sockets.copies();
                // An empty response would make the agent close its own copies.
                if sockets.phase() != Phase::Draining {
                    wire::send_byte(&stream, byte, &wire::descriptors(&copies)).await?;
                }
            }
            request::METRICS => wire::split(stream).1.send(Exposition::default().to_string()).await?,
            request::SERVE => self.services.serve().await,
            request::DRAIN => sockets.advance(Phase::Draining),
            _ => tracing::warn!(byte, "unknown request from the agent, ignored"),
        }
        Ok(())
    }

    async fn serve_session(&self, stream: UnixStream, log: Vec<OwnedFd>) -> io::Result<()> {
        log.into_iter().try_for_each(dup2_stderr)?;
        self.sessions.send_modify(|count| *count += 1);
        let idle_log = blocking::run(log_without_agent).await.unwrap_or_else(|error| {
            tracing::warn!(%error, "standard error stays open after the agent's exit");
            None
        });
        self.services.refresh_report();

        let (reader, writer) = wire::split(stream);
        let ended = tokio::select! {
            // The report comes first, because the agent uses it as soon as the status says that this process serves.
            biased;
            ended = writer.follow(&self.services.report, |report| ToAgent::Report(Box::new(report))) => ended,
            ended = writer.follow(&self.status, ToAgent::Status) => ended,
            ended = writer.follow(&self.secrets.wanted, ToAgent::WantedSecret) => ended,
            ended = self.receive(reader) => ended,
        };

        self.sessions.send_modify(|count| *count -= 1);
        if let Some(log) = idle_log
            && self.is_alone()
        {
            dup2_stderr(log)?;
        }
        ended
    }

    async fn receive(&self, mut reader: Reader) -> io::Result<()> {
        let sources = &self.services.sources;
        loop {
            match reader.receive().await? {
                ToProcess::Ping => {
                    self.status.send_modify(|_| ());
                    self.pinged.notify_one();
                }
                ToProcess::Inputs(newer) => {
                    self.unreachable.lock().clone_from(&newer.unreachable);
                    update(&sources.inputs, |inputs| inputs.merge(*newer));
                }
                ToProcess::Objects(few) if few.objects.len() <= limits::INLINE_OBJECTS => sources.caches.apply(&few),
                // This thread may be the only one that polls the clients' sockets.
                ToProcess::Objects(many) => tokio::task::block_in_place(|| sources.caches.apply(&many)),
                ToProcess::Secret(request, data) => drop(self.secrets.response.send_replace(Some((request, data)))),
            }
            self.heard.send_replace(());
        }
    }

    async fn keep_status_current(self: Arc<Self>) {
        let sockets = &self.services.sockets;
        let mut is_ready = false;
        loop {
            let phase = sockets.phase();
            update(&self.status, |status| {
                status.phase = phase;
                status.is_ready = is_ready;
                status.sockets = sockets.copies().into_keys().collect();
            });
            update(&self.services.report, |report| report.panics = panics());

            tokio::select! {
                () = self.services.ready(), if !is_ready => is_ready = true,
                () = sockets.reached(Phase::Serving), if phase < Phase::Serving => (),
                () = sockets.reached(Phase::Draining), if phase < Phase::Draining => (),
                () = self.pinged.notified() => self.services.refresh_report(),
            }
        }
    }

    async fn follow_contact(self: Arc<Self>) {
        let Services { conditions, sources, is_stale, .. } = &*self.services;
        let mut heard = self.heard.subscribe();
        loop {
            while clock::timeout(limits::AGENT_SILENCE, heard.changed()).await.is_ok() {}
            conditions.send_modify(|conditions| conditions.has_agent = false);

            if clock::timeout(limits::UNREACHABLE_AGE, heard.changed()).await.is_err() {
                tracing::warn!("the agent is absent; Ingress and DNS continue with its last state");
                // Nobody would notice that an endpoint is reachable again.
                update(&sources.inputs, |inputs| inputs.unreachable = Unreachable::default());
                is_stale.send_replace(true);
                let _ = heard.changed().await; // `self` has the sender
                is_stale.send_replace(false);
                // An agent that was only paused sends no unchanged inputs.
                update(&sources.inputs, |inputs| inputs.unreachable = self.unreachable.lock().clone());
            }
            conditions.send_modify(|conditions| conditions.has_agent = true);
        }
    }

    /// Resolves when an agent runs without a session, as after a downgrade. It needs the ports.
    async fn foreign_agent(&self) {
        let socket = self.services.config.data_dir.join(AGENT_SOCKET);
        let mut ticks = 0;
        while ticks < limits::FOREIGN_AGENT_TICKS {
            self.until_alone().await;
            clock::sleep(limits::TICK).await;
            // The agent that starts a process may be slow to open its session.
            let is_alone = self.is_alone() && self.services.sockets.phase() == Phase::Serving;
            ticks = if is_alone && UnixStream::connect(&socket).await.is_ok() { ticks + 1 } else { 0 };
        }
    }

    /// Resolves once a path is known to be missing. No agent could find this process then.
    async fn removed(&self, socket: &Path) {
        loop {
            let _ = clock::timeout(limits::FILE_CHECK, self.until_alone()).await;
            clock::sleep(limits::TICK).await;
            for path in [socket, self.services.config.data_dir.as_path()] {
                if matches!(tokio::fs::try_exists(path).await, Ok(false)) {
                    return;
                }
            }
        }
    }

    fn is_alone(&self) -> bool {
        *self.sessions.borrow() == 0
    }

    async fn until_alone(&self) {
        until(self.sessions.subscribe(), |count| *count == 0).await;
    }
}

/// Reads Secrets through the agent. A read waits for as long as there is none, so the loaded Secrets stay in use.
#[derive(Default)]
struct RemoteSecrets {
    turn: Mutex<()>,
    wanted: watch::Sender<Option<SecretRequest>>,
    response: watch::Sender<Option<(SecretRequest, SecretData)>>,
}

impl RemoteSecrets {
    async fn read(self: Arc<Self>, request: SecretRequest) -> SecretData {
        let _turn = self.turn.lock().await;
        self.response.send_replace(None);
        loop {
            self.wanted.send_replace(Some(request.clone()));
            until(self.response.subscribe(), Option::is_some).await;
            if let Some((answered, data)) = self.response.send_replace(None)
                && answered == request
            {
                self.wanted.send_replace(None);
                return data;
            }
        }
    }
}

async fn read_request(stream: &UnixStream) -> io::Result<(u8, Vec<OwnedFd>)> {
    if stream.peer_cred()?.uid() != Uid::effective().as_raw() {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    wire::receive_byte(stream).await
}

/// Returns a replacement for standard error if that is a pipe. Its reader waits for the end of the agent's output, and
/// may read no more.
fn log_without_agent() -> io::Result<Option<File>> {
    let is_pipe = File::from(io::stderr().as_fd().try_clone_to_owned()?).metadata()?.file_type().is_fifo();
    is_pipe.then(|| File::options().write(true).open("/dev/null")).transpose()
}

fn panics() -> Panics {
    Panics {
        objects: isolation::culprits().into_iter().map(|(component, object)| (component.to_owned(), object)).collect(),
        outages: Outage::all().into_iter().map(|(_, cause)| cause).collect(),
    }
}
