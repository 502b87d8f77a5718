//! Makes sure that the cluster which a restore replaces is gone. [`plan`] has the decisions.
//!
//! Old servers with a majority would go on by themselves. Nodes and clients would follow either cluster, since both have
//! the same keys, and both would write to the same backup targets. Invariant: nothing here writes anything.

pub mod plan;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use jiff::Timestamp;
use pintle_backup::Target;
use pintle_backup::name::{BackupName, CHANGES_DIR, SegmentName};
use pintle_base::clock;
use pintle_common::config::MemberConfig;
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_common::progress::Progress;
use pintle_common::server_probe::{self, Found, KnownCas};

use self::plan::{Contact, NewestFiles, Outcome, Survey};
use super::snapshot::Contents;
use crate::bundle::Bundle;
use crate::limits;

/// All that the sources of a restore know about the old cluster.
#[derive(Clone, Default)]
pub struct OldCluster {
    pub cas: KnownCas,
    /// The server whose data directory the restore has locked.
    pub own_name: Option<String>,
    contacts: BTreeSet<Contact>,
    /// Those addresses of the contacts that no machine holds while the servers are stopped.
    virtual_addresses: BTreeSet<String>,
    /// The backup targets in which a new file would prove that a server runs.
    watched: Vec<Watched>,
}

#[derive(Clone)]
struct Watched {
    target: Target,
    /// The cluster's id in file names.
    cluster: u32,
    files: NewestFiles,
}

impl OldCluster {
    pub fn add_members(&mut self, members: &[MemberConfig]) {
        for member in members {
            // A firewall may let only one of the ports through.
            for address in [&member.peer, &member.api].into_iter().filter(|address| !address.is_empty()) {
                self.contacts.insert(Contact { server: Some(member.name.clone()), address: address.clone() });
            }
        }
    }

    /// Adds an address that belongs to no particular server.
    fn add_address(&mut self, address: SocketAddr) {
        self.contacts.insert(Contact { server: None, address: address.to_string() });
    }

    pub fn add_virtual_ip(&mut self, ip: IpAddr, port: u16) {
        let address = SocketAddr::new(ip, port);
        self.add_address(address);
        self.virtual_addresses.insert(address.to_string());
    }

    pub fn add_bundle(&mut self, bundle: &Bundle) -> Result<()> {
        self.add_members(&bundle.members);
        if let Some(ip) = bundle.settings["api-address"].as_str().and_then(|text| text.parse().ok()) {
            self.add_virtual_ip(ip, bundle.ports[0]);
        }
        self.cas.add_keys(&bundle.keys)
    }

    /// Adds what the restored data knows.
    pub fn add_contents(&mut self, contents: &Contents) {
        for record in contents.servers.values() {
            self.add_members(record.member.as_slice());
            let api = record.member.as_ref().and_then(|member| member.api.parse::<SocketAddr>().ok());
            if let (Some(ip), Some(api)) = (record.api_address, api) {
                self.add_virtual_ip(ip, api.port());
            }
        }
        // The data of a rehearsal may still list the servers of the cluster that it was copied from.
        if !contents.is_rehearsal() {
            for address in &contents.api_endpoints {
                self.add_address(*address);
            }
        }
        if let Some(certificate) = &contents.ca_certificate {
            self.cas.add_certificates(certificate);
        }
    }

    /// Notes the newest files of `cluster` in `target`. An unreadable target must not prevent a restore.
    pub async fn watch(&mut self, target: Target, cluster: u32, progress: &Progress) {
        match newest_files(&target, cluster).await {
            Ok(files) => self.watched.push(Watched { target, cluster, files }),
            Err(error) => warn_unwatched(&error, progress),
        }
    }

    /// Refuses a cluster that plainly runs, before the restore has spent any time. [`Self::confirm_gone`] must follow.
    pub async fn refuse_running(&self, assumes_stopped: bool) -> Result<()> {
        refuse(self.survey(limits::TAKEOVER_FIRST_CONNECT_TIMEOUT).await.refusal(assumes_stopped))
    }

    /// Returns once nothing suggests that a server runs. `assumes_stopped` resolves doubts, but overrules no proof.
    pub async fn confirm_gone(&self, assumes_stopped: bool, progress: &Progress) -> Result<()> {
        if self.contacts.is_empty() && self.watched.is_empty() {
            return Ok(());
        }

        let step = progress.begin("old servers");
        let survey = progress.during(&step, self.survey(limits::TAKEOVER_CONNECT_TIMEOUT)).await;
        refuse(survey.refusal(assumes_stopped))?;

        let silence = if assumes_stopped { Duration::ZERO } else { self.remaining_silence(&survey) };
        if silence > limits::TAKEOVER_BRIEF_SILENCE {
            progress.clear();
            progress.note(&format!(
                "A server that cannot be reached has written backup files just now. Waiting {} s for more of them; \
                 --assume-stopped skips this.",
                silence.as_secs()
            ));
        }
        progress.during(&step, self.expect_silence(silence, progress)).await?;

        let summary = match self.addresses().len() {
            0 => "none writes backup files".to_owned(),
            count => format!("none responds at {count} addresses"),
        };
        progress.done(step, &summary);
        let unreachable = &survey.unreachable - &self.virtual_addresses;
        if !unreachable.is_empty() {
            progress.note(&plain(&format!(
                "warning: {} cannot be reached. If a server is still installed there, keep it stopped until it joins \
                 the restored cluster",
                plan::list(&unreachable)
            )));
        }
        Ok(())
    }

    fn addresses(&self) -> BTreeSet<&str> {
        self.contacts.iter().map(|contact| contact.address.as_str()).collect()
    }

    async fn survey(&self, connect_timeout: Duration) -> Survey {
        let mut probes = Vec::new();
        for contact in &self.contacts {
            probes.push(self.probe(contact.clone(), connect_timeout));
        }

        let mut survey = Survey::of(join_all(probes).await);
        survey.stopped.extend(self.own_name.clone());
        survey
    }

    async fn probe(&self, contact: Contact, connect_timeout: Duration) -> (Contact, Outcome) {
        let outcome =
            match server_probe::probe(&contact.address, connect_timeout, limits::TAKEOVER_HANDSHAKE_TIMEOUT).await {
                Found::Server(server) if self.cas.recognize(&server) => Outcome::Running(server.name),
                // With all keys lost, nothing shows that it belongs to another cluster.
                Found::Server(server) if self.cas.is_empty() => Outcome::Running(server.name),
                Found::Server(_) | Found::OtherProgram | Found::Refused => Outcome::Absent,
                Found::Silent => Outcome::Stuck,
                Found::Unreachable => Outcome::Unreachable,
            };
        (contact, outcome)
    }

    fn remaining_silence(&self, survey: &Survey) -> Duration {
        let remaining = |watched: &Watched| {
            let is_bucket = matches!(watched.target, Target::S3(_));
            survey.remaining_silence(&watched.files, is_bucket, Timestamp::now())
        };
        self.watched.iter().map(remaining).max().unwrap_or_default()
    }

    /// Lists the targets until `silence` has passed, and at least once.
    async fn expect_silence(&self, silence: Duration, progress: &Progress) -> Result<()> {
        let deadline = clock::now() + silence;
        loop {
            let is_last = clock::now() >= deadline;
            for Watched { target, cluster, files } in &self.watched {
                match newest_files(target, *cluster).await {
                    Ok(now) => refuse(plan::active_writer(files, &now).map(|found| still_writes(found, target)))?,
                    Err(error) if is_last => warn_unwatched(&error, progress),
                    Err(_) => (),
                }
            }
            if is_last {
                return Ok(());
            }
            clock::sleep_until(deadline.min(clock::now() + limits::TAKEOVER_LIST_INTERVAL)).await;
        }
    }
}

async fn newest_files(target: &Target, cluster: u32) -> Result<NewestFiles> {
    let listing = async { tokio::try_join!(target.list(""), target.list(CHANGES_DIR)) };
    let listed = clock::timeout(limits::TAKEOVER_LIST_TIMEOUT, listing).await;
    let listed = listed.with_context(|| format!("list {target}: no response in time"))?;
    let (backups, segments) = listed.with_context(|| format!("list {target}"))?;

    let mut newest = NewestFiles::new();
    for entry in backups.into_iter().chain(segments) {
        let backup = BackupName::parse(&entry.name).map(|name| (name.time, name.origin));
        let segment = SegmentName::parse(&entry.name).map(|name| (name.time, name.origin));
        let Some((time, origin)) = backup.or(segment) else { continue };

        let file = (time, entry.name);
        if origin.cluster == cluster && newest.get(&origin.server).is_none_or(|known| file > *known) {
            newest.insert(origin.server, file);
        }
    }
    Ok(newest)
}

fn still_writes((server, file): (&str, &str), target: &Target) -> String {
    format!(
        "server {server} still runs: it has written {file} to {target} during this restore; stop all servers before a \
         restore, or pass --rehearsal to try the backup beside them"
    )
}

fn warn_unwatched(error: &anyhow::Error, progress: &Progress) {
    progress.clear();
    progress.note(&format!("warning: an old server that still writes backups would go unnoticed: {error:#}"));
}

fn refuse(refusal: Option<String>) -> Result<()> {
    refusal.map_or(Ok(()), |text| Err(exit::with(Exit::Conflict, plain(&text))))
}
