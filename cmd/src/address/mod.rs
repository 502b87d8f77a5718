//! Lets an installed machine follow a change of its IPv4 address: the address is replaced in the files of
//! `/etc/pintle`, and server and agent restart, since both publish their configured address at each start.
//!
//! Invariants: one process changes the files, which is the server if the machine has one. Nothing changes while the
//! machine has its configured address. A process restarts at most once for each change.

mod files;
mod host;
mod plan;

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_cluster::blocking::blocking;
use pintle_common::pki;
use pintle_raft as raft;

use self::plan::{Change, Decision, HostAddress, Record};
use crate::init::SERVICE_DIRECTORY;
use crate::install::{AGENT_CONFIG, SERVER_CONFIG, address_change};
use crate::restart;
use crate::server::ServerConfig;

/// A file of its own, because an earlier release would refuse new keys in its configuration after a rollback.
pub(crate) const RECORD: &str = "address.yaml";

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// How many further polls must confirm that the address is gone.
const CONFIRMATIONS: u32 = 4;
/// How long a starting agent waits for a change that is due. The server, which makes it, may be down.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long `pintle status` mentions a change.
const NOTICE_SECONDS: i64 = 7 * 86_400;
const AFTER_SERVER_CHANGE: &str = "`pintle kubeconfig --merge` updates your kubeconfig. On any other node, put the new \
    address into `servers` in /etc/pintle/agent.yaml, and restart pintle-agent";

fn directory() -> &'static Path {
    Path::new(SERVICE_DIRECTORY)
}

/// Records that the operator has chosen the address of the configuration in `config_dir`.
pub(crate) fn mark_fixed(config_dir: &Path) -> Result<()> {
    if config_dir != directory() || files::read_record(config_dir).is_ok_and(|record| record.follow == Some(false)) {
        return Ok(());
    }
    pki::private_directory(config_dir)?;
    files::write_record(config_dir, &Record::FIXED)
}

/// For `pintle status`: a recent change, or why none is made.
pub(crate) fn notice(is_server: bool, is_lost: bool) -> Option<String> {
    let record = match files::read_record(directory()) {
        Ok(record) => record,
        Err(error) => return Some(format!("a new address would not be followed: {error:#}")),
    };
    if is_lost {
        let unit = if is_server { "pintle-server" } else { "pintle-agent" };
        return Some(match record.follow {
            Some(false) => format!("the address is fixed by `follow: false` in {SERVICE_DIRECTORY}/{RECORD}"),
            _ => format!("{unit} follows a new IPv4 address within a minute, or says why not: journalctl -u {unit}"),
        });
    }

    let is_recent = |change: &Change| clock::unix_seconds().saturating_sub(change.unix_time) < NOTICE_SECONDS;
    let Change { old, new, .. } = record.last_change.filter(is_recent)?;
    let changed = format!("this machine's address has changed from {old} to {new}");
    Some(if is_server { format!("{changed}. {AFTER_SERVER_CHANGE}") } else { changed })
}

/// The process that watches the address.
pub(crate) enum Role {
    Server(Arc<ServerConfig>, Box<raft::Handle>),
    Agent,
}

impl Role {
    /// Why this process cannot take the address `new` by itself.
    fn obstacle(&self, old: Ipv4Addr, new: &HostAddress) -> Option<&'static str> {
        let Self::Server(config, raft) = self else { return None };
        let listeners = [config.listen_api, config.listen_client, config.listen_peer];
        if raft.status().peers.len() != 1 {
            Some("the cluster has several servers")
        } else if listeners.iter().any(|listener| listener.ip() == old) {
            Some("a listen address names it")
        } else if matches!(config.api_address, Some(IpAddr::V4(address)) if !new.network.contains(&address)) {
            Some("api-address is outside the new network")
        } else {
            None
        }
    }
}

/// A process that runs with the configuration of an installed machine.
#[derive(Clone, Copy)]
pub(crate) struct Installed {
    /// The last change that this process's configuration includes.
    included: Option<Change>,
}

impl Installed {
    /// Call it before reading `config_file`, so that no change is missed.
    pub(crate) fn detect(config_file: &Path) -> Option<Self> {
        if ![SERVER_CONFIG, AGENT_CONFIG].iter().any(|name| directory().join(name) == config_file) {
            return None;
        }
        // The watcher reports an error.
        Some(Self { included: files::read_record(directory()).ok().and_then(|record| record.last_change) })
    }

    /// Watches the `configured` address, and stops `group` for a restart once it has been replaced.
    pub(crate) fn watch(self, configured: IpAddr, role: Role, group: &Group) -> Result<()> {
        let IpAddr::V4(configured) = configured else { return Ok(()) };
        if configured.is_loopback() {
            return Ok(());
        }
        let watcher = Watcher { configured, role, included: self.included, last: Decision::Keep, repeats: 0 };
        restart::after(watcher.run(), group)
    }
}

/// Delays an agent whose address is about to be replaced. After a reboot, its containers would otherwise start with the
/// old address in their environment.
pub(crate) async fn wait_for_due_change(configured: IpAddr, group: &Group) {
    let IpAddr::V4(configured) = configured else { return };
    let decide = move || Ok(plan::decide(configured, &files::read_record(directory())?, &host::addresses()?));
    if let Ok(Decision::Replace(new)) = blocking(decide).await {
        tracing::info!(old = %configured, new = %new.network.addr(), "pods wait for the change of the address");
        if clock::timeout(START_TIMEOUT, group.stopping()).await.is_err() {
            tracing::warn!(
                old = %configured,
                new = %new.network.addr(),
                "the address was not replaced in time, so pods start with the old one; see `pintle status`"
            );
        }
    }
}

struct Watcher {
    configured: Ipv4Addr,
    role: Role,
    included: Option<Change>,
    last: Decision,
    /// How many polls in a row have repeated the `last` decision.
    repeats: u32,
}

impl Watcher {
    /// Returns once the files have a new address.
    async fn run(mut self) {
        let mut reported = None;
        loop {
            match self.poll().await {
                Ok(Some(Change { old, new, .. })) => {
                    let next = self.is_server().then_some(AFTER_SERVER_CHANGE);
                    tracing::warn!(%old, %new, next, "the machine's address has changed; restarting with the new one");
                    return;
                }
                Ok(None) => reported = None,
                Err(error) => {
                    let error = format!("{error:#}");
                    if reported.as_ref() != Some(&error) {
                        tracing::warn!(%error, "cannot follow changes of the machine's address, will retry");
                    }
                    reported = Some(error);
                }
            }
            clock::sleep(POLL_INTERVAL).await;
        }
    }

    fn is_server(&self) -> bool {
        matches!(self.role, Role::Server(..))
    }

    /// Returns a change that the files have and this process lacks.
    async fn poll(&mut self) -> Result<Option<Change>> {
        let read = || Ok((files::read_record(directory())?, files::exists(&directory().join(SERVER_CONFIG))?));
        let (record, has_server) = blocking(read).await?;
        match record.last_change {
            Some(change) if change.complete && Some(change) != self.included => Ok(Some(change)),
            _ if has_server && !self.is_server() => Ok(None),
            Some(change) if !change.complete => apply(record, change).await.map(Some),
            _ => self.check_host(record).await,
        }
    }

    async fn check_host(&mut self, record: Record) -> Result<Option<Change>> {
        let old = self.configured;
        let host = blocking(host::addresses).await?;
        let decision = plan::decide(old, &record, &host);
        self.repeats = if decision == self.last { self.repeats.saturating_add(1) } else { 0 };
        self.last = decision.clone();

        match decision {
            // A DHCP client may add the new address just before it deletes the old one. That is no second address.
            Decision::Save(updated) if record.assignment.is_none() || self.repeats > 0 => {
                let follow = updated.follow;
                blocking(move || files::write_record(directory(), &updated)).await?;
                tracing::info!(address = %old, follow, file = RECORD, "recorded the machine's address");
            }
            Decision::Replace(new) if self.repeats >= CONFIRMATIONS => {
                let address = new.network.addr();
                let Some(reason) = self.role.obstacle(old, &new) else {
                    let change = Change { old, new: address, unix_time: clock::unix_seconds(), complete: false };
                    return apply(record.observing(&new, &host), change).await.map(Some);
                };
                self.report_loss(reason, &address.to_string());
            }
            Decision::Lost(reason) => self.report_loss(reason, "the new address"),
            Decision::Keep | Decision::Save(_) | Decision::Replace(_) => (),
        }
        Ok(None)
    }

    /// Logs once for each loss that lasts.
    fn report_loss(&self, reason: &str, new: &str) {
        if self.repeats == CONFIRMATIONS {
            let address = self.configured.to_string();
            let fix = address_change::steps(self.is_server(), &address, new);
            tracing::warn!(address, reason, fix, "the machine lacks its configured address, which is not replaced");
        }
    }
}

async fn apply(record: Record, change: Change) -> Result<Change> {
    blocking(move || files::apply(directory(), record, change)).await?;
    Ok(change)
}
