//! Puts the target's leases on hold, and starts the background process that ends the hold.
//!
//! A frozen source still acknowledges renewals. The hold is replicated state of the target, so a lock stays with its
//! holder whichever process is killed. The process is in the background because callers wait for the command's exit
//! before they repoint the clients and stop the source.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use pintle_etcdctl::settings::{Settings, TlsFiles};
use pintle_proto::etcdserverpb::{LeaseTimeToLiveRequest, MemberListRequest};
use pintle_proto::store_v1::import_step::Step;
use pintle_proto::store_v1::{ImportLease, ImportLeases};
use pintle_store::MIGRATION_HOLD_LEASE;
use serde::{Deserialize, Serialize};

use super::session::{Error, Session};

/// A century: the hold must not end by itself.
const MARKER_TTL_SECONDS: i64 = 100 * 365 * 24 * 3600;

/// The input of the background process. It goes through a pipe, because it has passwords.
#[derive(Serialize, Deserialize)]
pub(super) struct MonitorConfig {
    pub source: Connection,
    pub target: Connection,
    pub target_id: u64,
    /// Every URL at which clients may reach the source.
    pub source_urls: BTreeSet<String>,
}

/// The part of [`Settings`] that is needed to reach a store.
#[derive(Serialize, Deserialize)]
pub(super) struct Connection {
    endpoints: Vec<String>,
    authorities: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
    insecure_transport: bool,
    skip_verify: bool,
    user: Option<(String, String)>,
    dial_timeout: Duration,
    command_timeout: Duration,
}

/// Holds every lease that the target has now.
pub(super) async fn begin(session: &Session) -> Result<(), Error> {
    let marker = ImportLease { id: MIGRATION_HOLD_LEASE, ttl_seconds: MARKER_TTL_SECONDS };
    session.apply(Step::Leases(ImportLeases { granted: vec![marker], ended: Vec::new() })).await.map(drop)
}

/// Its response has a granted TTL as long as the hold lasts.
pub(super) fn marker_request() -> LeaseTimeToLiveRequest {
    LeaseTimeToLiveRequest { id: MIGRATION_HOLD_LEASE, keys: false }
}

/// Tells the user how to end the hold without the background process.
pub(super) fn manual_release() -> String {
    format!("once the source is stopped, run `pintle store lease revoke {MIGRATION_HOLD_LEASE:x}` at the target")
}

impl MonitorConfig {
    pub async fn read(session: &Session) -> Result<Self, Error> {
        let members = session.ask_source("list the members", MemberListRequest { linearizable: true }).await?.members;
        let advertised = members.into_iter().flat_map(|member| member.client_ur_ls);
        Ok(Self {
            source: Connection::of(&session.source.settings),
            target: Connection::of(&session.target.settings),
            target_id: session.target_id,
            source_urls: advertised.chain(session.source.settings.endpoints.iter().cloned()).collect(),
        })
    }

    /// Starts the background process, and returns the lines for the user. The switchover is complete also if it fails.
    pub fn start(&self) -> String {
        let monitor = match self.spawn() {
            Ok((pid, log)) => format!("Process {pid} ends this hold, and logs to {}. If it cannot", log.display()),
            Err(error) => format!("WARNING: the process that ends this hold did not start ({error})"),
        };
        format!(
            "\nLeases do not expire at the target while the source may renew them.\n{monitor}: {}.",
            manual_release()
        )
    }

    /// Returns the PID and the log file.
    fn spawn(&self) -> io::Result<(u32, PathBuf)> {
        let (log, path) = tempfile::Builder::new().prefix("pintle-migrate-").suffix(".log").tempfile()?.keep()?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg0("pintle").args(["store", "migrate", "--monitor-source", "--from-etcd"]);
        command.arg(self.source.endpoints.join(","));
        // They are in the configuration already, and could cause a prompt for a password.
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ETCDCTL_")) {
            command.env_remove(name);
        }

        // It must neither get the terminal's signals nor keep the caller's pipes open.
        let mut child = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(log).spawn()?;
        let input = child.stdin.take().ok_or_else(|| io::Error::other("it has no standard input"))?;
        serde_json::to_writer(input, self)?;
        Ok((child.id(), path))
    }
}

impl Connection {
    fn of(settings: &Settings) -> Self {
        let Settings { endpoints, tls, user, dial_timeout, command_timeout, .. } = settings.clone();
        let TlsFiles { authorities, certificate, key, insecure_transport, skip_verify } = tls;
        Self {
            endpoints,
            authorities,
            certificate,
            key,
            insecure_transport,
            skip_verify,
            user,
            dial_timeout,
            command_timeout,
        }
    }

    pub fn into_settings(self, defaults: &Settings) -> Settings {
        let Self {
            endpoints,
            authorities,
            certificate,
            key,
            insecure_transport,
            skip_verify,
            user,
            dial_timeout,
            command_timeout,
        } = self;
        let tls = TlsFiles { authorities, certificate, key, insecure_transport, skip_verify };
        Settings { endpoints, tls, user, dial_timeout, command_timeout, ..defaults.clone() }
    }
}
