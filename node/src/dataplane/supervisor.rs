//! Keeps one dataplane process serving: adopts the one that runs, and replaces it when it is outdated or gone.
//!
//! Flow of a replacement: copy the sockets → start a successor with them → wait until it is ready → it serves → the
//! predecessor drains. An agent that dies at any step leaves a serving process, and the next agent ends the surplus ones.
//!
//! Invariant: the agent has a copy of each listening socket, so clients wait in its queue while a process is replaced.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_client::Recorder;
use pintle_dataplane::sockets::{OpenSockets, Phase};
use pintle_wire::tls::CaBundle;
use sha2::{Digest, Sha256};
use tokio::sync::watch;

use super::generation::{self, EXECUTABLE, Generation};
use super::limits;
use super::link::Link;
use super::services::Sources;
use super::state::{Config, Report};
use super::watches::{for_each, until};
use super::wire::{Start, request};
use crate::blocking;
use crate::readiness::Readiness;

const COMPONENT: &str = "dataplane";

/// The process that serves, or served last. A static, like the agent's other sources of metrics.
pub(super) static SERVING: Mutex<Option<Generation>> = Mutex::new(None);

/// Whether the agent waits for a process of its own executable and configuration to serve.
pub(super) static IS_AWAITED: AtomicBool = AtomicBool::new(false);

/// How to run dataplane processes, and where to report their failures.
pub(crate) struct Supervision {
    /// The arguments of this executable that precede the path of the process's socket.
    pub(crate) arguments: Vec<String>,
    pub(crate) run_dir: PathBuf,
    pub(crate) readiness: Readiness,
    pub(crate) recorder: Recorder,
    pub(crate) node: ObjectReference,
}

pub(super) struct Supervisor {
    pub(super) supervision: Supervision,
    pub(super) config: Config,
    pub(super) sources: Sources,
    pub(super) report: watch::Sender<Option<Report>>,
    pub(super) sockets: Mutex<OpenSockets>,
    pub(super) group: Group,
}

impl Supervisor {
    /// Runs until dropped, which leaves the processes running.
    pub(super) async fn run(self) {
        IS_AWAITED.store(true, Ordering::Relaxed);
        let mut serving = self.adopt().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot look for a running dataplane process");
            None
        });
        let mut backoff = Backoff::new(limits::RESTART_FIRST, limits::RESTART_MAX);
        loop {
            let link = match serving.take() {
                Some(link) => link,
                None => self.start_alone().await,
            };
            let since = clock::now();
            *SERVING.lock() = Some(link.generation.clone());

            let publish = for_each(link.report.subscribe(), |report| drop(self.report.send_replace(report)));
            let outcome = tokio::select! {
                successor = self.replace_if_outdated(&link) => Ok(successor),
                reason = link.retired() => Err(reason),
                _ = futures::future::join(publish, self.keep_sockets(&link)) => unreachable!("`link` has the senders"),
            };
            match outcome {
                Ok(successor) => {
                    self.drain_others(&successor.generation).await;
                    serving = Some(successor);
                }
                Err(reason) => {
                    IS_AWAITED.store(true, Ordering::Relaxed);
                    self.report.send_replace(None);
                    self.warn("DataplaneRestarted", format!("restarting the process for Ingress and DNS: {reason}"));
                    if since.elapsed() > limits::STABLE {
                        backoff.reset();
                    }
                    clock::sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Opens a session with each process, and returns that of the newest one that serves.
    async fn adopt(&self) -> io::Result<Option<Arc<Link>>> {
        generation::prepare_directory(&self.supervision.run_dir).await?;
        let mut links = Vec::new();
        for generation in Generation::list(&self.supervision.run_dir).await? {
            if generation.is_in_other_network().await {
                kill(&generation).await;
            } else {
                links.push(Link::open(generation, self.sources.clone(), &self.group));
            }
        }

        for link in links {
            if link.wait_for(|_| true).await.is_ok_and(|status| status.phase == Phase::Serving) {
                tracing::info!(generation = link.generation.number, "dataplane process adopted");
                self.drain_others(&link.generation).await;
                return Ok(Some(link));
            }
        }
        Ok(None)
    }

    /// Starts a process while none serves. Retries until that succeeds.
    async fn start_alone(&self) -> Arc<Link> {
        let mut backoff = Backoff::new(limits::RESTART_FIRST, limits::RESTART_MAX);
        let mut failures = 0;
        loop {
            let error = match self.start(None).await {
                Ok(link) => {
                    self.supervision.readiness.clear(COMPONENT);
                    self.drain_others(&link.generation).await;
                    return link;
                }
                Err(error) => error,
            };
            tracing::error!(%error, "cannot start the dataplane process, will retry");

            failures += 1;
            if failures >= limits::FAILED_STARTS {
                // A client that is refused can try another node.
                self.sockets.lock().clear();
                let problem =
                    format!("cannot start the process for Ingress and DNS: {error}; see `journalctl -u pintle-agent`");
                self.supervision.readiness.fail(COMPONENT, problem);
            }
            clock::sleep(backoff.next_delay()).await;
        }
    }

    /// Returns a successor that serves. Never resolves for a process with this agent's executable and configuration.
    async fn replace_if_outdated(&self, link: &Link) -> Arc<Link> {
        let own = self.fingerprint().await.ok();
        IS_AWAITED.store(false, Ordering::Relaxed);
        until(link.status.subscribe(), |status| status.as_ref().map(|status| &status.fingerprint) != own.as_ref())
            .await;
        IS_AWAITED.store(true, Ordering::Relaxed);

        // The running process knows more than a checkpoint.
        tracing::info!("the dataplane process is outdated, and is replaced once a server has confirmed the caches");
        self.sources.caches.confirmed().await;
        until(self.sources.inputs.subscribe(), |inputs| inputs.topology.is_confirmed).await;
        let complete = until(self.sources.inputs.subscribe(), |inputs| inputs.is_complete(&self.config));
        if clock::timeout(limits::FIRST_INPUTS, complete).await.is_err() {
            tracing::info!("replacing the dataplane process without Service rules");
        }

        loop {
            match self.start(Some(&link.generation)).await {
                Ok(successor) => return successor,
                Err(error) => self.warn(
                    "DataplaneOutdated",
                    format!(
                        "Ingress and DNS keep their old version and settings, because a new process failed: {error}"
                    ),
                ),
            }
            clock::sleep(limits::STABLE).await;
        }
    }

    /// Returns a new process that serves. If this is cancelled, the next [`Self::drain_others`] ends the process.
    async fn start(&self, predecessor: Option<&Generation>) -> io::Result<Arc<Link>> {
        let mut sockets = match predecessor {
            Some(predecessor) => predecessor.sockets().await?,
            None => self.sockets.lock().clone(),
        };
        sockets.retain(|id, _| self.config.listens_at(id.address()));
        let fingerprint = self.fingerprint().await?;
        let start = Start { fingerprint, config: self.config.clone(), inputs: self.sources.inputs.borrow().clone() };
        let generation = Generation::next(&self.supervision.run_dir).await?;

        let launch = async {
            generation.spawn(&self.supervision.arguments, start, sockets).await?;
            let link = Link::open(generation.clone(), self.sources.clone(), &self.group);
            if predecessor.is_some() {
                link.wait_for(|status| status.is_ready).await?;
            }
            generation.request(request::SERVE, &[]).await?;
            link.wait_for(|status| status.phase == Phase::Serving).await?;
            io::Result::Ok(link)
        };
        let launched = clock::timeout(limits::START, launch).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if launched.is_ok() {
            tracing::info!(generation = generation.number, "dataplane process started");
        } else {
            kill(&generation).await;
        }
        launched
    }

    async fn drain_others(&self, serving: &Generation) {
        let mut others = match Generation::list(&self.supervision.run_dir).await {
            Ok(all) => all,
            Err(error) => return tracing::error!(%error, "replaced dataplane processes stay until the agent restarts"),
        };
        others.retain(|other| other.number != serving.number);
        for (index, other) in others.iter().enumerate() {
            if index >= limits::DRAINING_PROCESSES {
                tracing::warn!(generation = other.number, "too many dataplane processes drain, killing the oldest");
                kill(other).await;
            } else if other.request(request::DRAIN, &[]).await.is_err() {
                kill(other).await;
            }
        }
    }

    /// Keeps the agent's copies equal to the sockets of the process.
    async fn keep_sockets(&self, link: &Link) {
        let mut changes = link.status.subscribe();
        changes.mark_changed();
        while changes.changed().await.is_ok() {
            let status = changes.borrow_and_update().clone().unwrap_or_default();
            if status.phase != Phase::Serving || self.sockets.lock().keys().eq(&status.sockets) {
                continue;
            }
            match link.generation.sockets().await {
                Ok(sockets) => *self.sockets.lock() = sockets,
                Err(error) => tracing::warn!(%error, "cannot copy the sockets of the dataplane process, will retry"),
            }
        }
    }

    async fn fingerprint(&self) -> io::Result<String> {
        let trusted = blocking::run(CaBundle::system).await.unwrap_or_default();
        fingerprint(&self.supervision.arguments, &self.config, &trusted).await
    }

    fn warn(&self, reason: &'static str, problem: String) {
        tracing::warn!(problem, "dataplane process failed");
        let Supervision { recorder, node, .. } = &self.supervision;
        recorder.warning(node.clone(), reason, format!("{problem}; see `journalctl -u pintle-agent`"));
    }
}

/// A hash of what a process reads only once.
///
/// A file cannot change, and its inode cannot be reused, while a process executes it. The modification time lets an
/// operator ask for a successor with `touch`.
async fn fingerprint(arguments: &[String], config: &Config, trusted: &CaBundle) -> io::Result<String> {
    let file = tokio::fs::metadata(EXECUTABLE).await?;
    let executable = (pintle_base::build::version(), file.dev(), file.ino(), file.mtime());
    let keys: Vec<Vec<u8>> = trusted.roots().roots.iter().map(|root| root.subject_public_key_info.to_vec()).collect();
    Ok(hex::encode(Sha256::digest(serde_json::to_vec(&(executable, keys, arguments, config))?)))
}

async fn kill(generation: &Generation) {
    if let Err(error) = generation.kill().await {
        tracing::error!(%error, "cannot end a dataplane process");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn another_ca_changes_the_fingerprint() {
        let [old, new] = ["old", "new"].map(|name| {
            let made = rcgen::generate_simple_self_signed(vec![name.to_owned()]).expect("a certificate");
            CaBundle::from_pem(made.cert.pem().as_bytes())
        });
        let config = Config::default();
        let with = async |trusted: &CaBundle| fingerprint(&[], &config, trusted).await.expect("a fingerprint");

        let before = with(&old).await;
        assert_eq!(with(&old).await, before);
        assert_ne!(with(&new).await, before);
    }
}
