//! Lists and deletes conntrack entries, for the service proxy and for host ports.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures::future::join_all;
use pintle_api::family::Family;
use pintle_base::backoff::Backoff;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_dataplane::endpoints::Back;

use super::limits::{CONNTRACK_PROCESSES, CONNTRACK_RETRY};
use super::local_addresses;
use crate::limits;
use crate::program::{self, ProgramError};

/// Options of `conntrack` and their values.
type Filter = Vec<(&'static str, String)>;

/// A filter for stale UDP conntrack entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stale {
    /// The Service's address; `None` for a node port.
    pub address: Option<IpAddr>,
    pub port: u16,
    /// The removed endpoint. `None` if the Service had none before, so that flows may have been tracked without DNAT.
    pub endpoint: Option<IpAddr>,
}

/// A tracked connection, without its client.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Flow {
    pub to: IpAddr,
    pub port: u16,
    /// The source of the replies.
    pub reply_source: Back,
}

impl Flow {
    /// Parses `udp 17 29 src=… dst=… sport=… dport=… [UNREPLIED] src=… dst=… sport=… dport=… …`: first the original
    /// direction, then the reply.
    pub fn parse(line: &str) -> Option<Self> {
        let values = |name: &'static str| {
            line.split_whitespace().filter_map(move |word| word.strip_prefix(name)?.strip_prefix('='))
        };
        let reply_source =
            Back { address: values("src").nth(1)?.parse().ok()?, port: values("sport").nth(1)?.parse().ok()? };
        Some(Self {
            to: values("dst").next()?.parse().ok()?,
            port: values("dport").next()?.parse().ok()?,
            reply_source,
        })
    }
}

/// Runs `conntrack`, and schedules a retry if that fails. A retry must compare a new listing with the current rules,
/// because an endpoint may have come back.
pub struct Conntrack {
    program: String,
    retry_at: Option<Instant>,
    backoff: Backoff,
}

impl Default for Conntrack {
    fn default() -> Self {
        let backoff = Backoff::new(limits::PROXY_VERIFY, CONNTRACK_RETRY);
        Self { program: "conntrack".to_owned(), retry_at: None, backoff }
    }
}

impl Conntrack {
    /// Whether a failure may have left stale entries.
    pub fn has_failed(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Returns true, and clears the failure, if the caller must retry now.
    pub fn start_retry(&mut self) -> bool {
        if !self.has_failed() {
            self.backoff.reset();
        }
        self.retry_at.take_if(|at| *at <= clock::now()).is_some()
    }

    /// The tracked UDP connections, a [`Flow`] in each line; empty after a failure.
    pub async fn list(&mut self, family: Family) -> String {
        let began = clock::now();
        let args = ["-L", "-p", "udp", "-f", family.choose("ipv4", "ipv6")];
        let listed = program::read_all(&self.program, &args, None, limits::PROGRAM, limits::PROXY_CONNECTIONS).await;
        match listed {
            Ok(listing) => return listing,
            Err(error) if error.is_missing() => {
                tracing::warn!("conntrack is not installed; UDP clients may keep a stale entry");
            }
            Err(error) => self.schedule_retry(&error, began),
        }
        String::new()
    }

    /// The node's addresses, which tell its own flows from those to other machines; empty after a failure.
    pub fn node_addresses(&mut self) -> Vec<IpAddr> {
        match local_addresses() {
            Ok(all) => all.into_iter().map(|(_, address)| address).collect(),
            Err(error) => {
                self.schedule_retry(&error, clock::now());
                Vec::new()
            }
        }
    }

    /// Deletes the entries that match any of `stale`.
    pub async fn forget(&mut self, family: Family, stale: &[Stale]) {
        let began = clock::now();
        let mut failure = None;
        for stale in stale {
            let args = forgetting(stale);
            let args: Vec<&str> =
                args.iter().map(String::as_str).chain(["-f", family.choose("ipv4", "ipv6")]).collect();
            match program::run(&self.program, &args, None, limits::PROGRAM).await {
                Ok(_) => (),
                Err(error) if has_matched_nothing(&error) => (),
                Err(error) if error.is_missing() => return,
                Err(error) => failure = Some(error),
            }
            if matches!(failure, Some(ProgramError::Deadline { .. })) {
                break;
            }
        }
        if let Some(error) = failure {
            self.schedule_retry(&error, began);
        }
    }

    /// The flows that have an unanswered TCP SYN.
    pub async fn list_handshakes(&self, family: Family) -> Result<BTreeSet<Flow>, ProgramError> {
        let args = handshake_args("-L", family);
        let listing = program::read_all(&self.program, &args, None, limits::PROGRAM, limits::PROXY_CONNECTIONS).await?;
        Ok(listing.lines().filter_map(Flow::parse).collect())
    }

    /// Deletes the entries of unanswered TCP SYNs of exactly these `flows`.
    pub async fn forget_handshakes(&self, family: Family, flows: &BTreeSet<Flow>) -> Result<(), ProgramError> {
        let mut filters = Vec::new();
        for flow in flows {
            filters.push(vec![
                ("--orig-dst", flow.to.to_string()),
                ("--orig-port-dst", flow.port.to_string()),
                ("--reply-src", flow.reply_source.address.to_string()),
                ("--reply-port-src", flow.reply_source.port.to_string()),
            ]);
        }
        self.delete_in_batches(family, &filters).await
    }

    /// Deletes the entries of unanswered TCP SYNs to `endpoints`, for all frontends at once.
    pub async fn forget_handshakes_with(
        &self,
        family: Family,
        endpoints: &BTreeSet<IpAddr>,
    ) -> Result<(), ProgramError> {
        // Each deletion scans the whole table, and most endpoints have no such entry.
        let mut affected = BTreeSet::new();
        for flow in self.list_handshakes(family).await? {
            if flow.reply_source.address != flow.to && endpoints.contains(&flow.reply_source.address) {
                affected.insert(flow.reply_source.address);
            }
        }
        let filters: Vec<Filter> =
            affected.iter().map(|endpoint| vec![("--reply-src", endpoint.to_string())]).collect();
        self.delete_in_batches(family, &filters).await
    }

    async fn delete_in_batches(&self, family: Family, filters: &[Filter]) -> Result<(), ProgramError> {
        let mut outcome = Ok(());
        for batch in filters.chunks(CONNTRACK_PROCESSES) {
            let deletions: Vec<_> = batch.iter().map(|filter| self.delete_handshakes(family, filter)).collect();
            for result in join_all(deletions).await {
                match result {
                    Ok(()) => (),
                    // Each further batch would hang as long.
                    Err(ProgramError::Deadline { .. }) => return result,
                    Err(_) => outcome = result,
                }
            }
        }
        outcome
    }

    async fn delete_handshakes(&self, family: Family, filter: &Filter) -> Result<(), ProgramError> {
        let mut args = handshake_args("-D", family);
        for (option, value) in filter {
            args.extend([*option, value.as_str()]);
        }
        match program::run(&self.program, &args, None, limits::PROGRAM).await {
            Err(error) if !has_matched_nothing(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn schedule_retry(&mut self, error: &dyn std::error::Error, began: Instant) {
        tracing::warn!(error = %Chain(error), "stale conntrack entries of UDP clients not deleted, will retry");
        if !self.has_failed() {
            // Changes of the rules wait for a retry, so one that hangs must be rare.
            let pause = self.backoff.next_delay().max(began.elapsed() * limits::PROXY_VERIFY_SHARE);
            self.retry_at = Some(clock::now() + pause);
        }
    }

    /// Runs `program` from now on, and ends the backoff.
    #[cfg(test)]
    pub fn substitute(&mut self, program: &str) {
        self.program = program.to_owned();
        self.retry_at = self.retry_at.map(|_| clock::now());
    }
}

fn handshake_args(command: &str, family: Family) -> Vec<&str> {
    vec![command, "-p", "tcp", "--state", "SYN_SENT", "-f", family.choose("ipv4", "ipv6")]
}

/// The exit status of a deletion is also 1 if nothing matched.
fn has_matched_nothing(error: &ProgramError) -> bool {
    matches!(error, ProgramError::Failed { output, .. } if output.contains(" 0 flow entries have been deleted"))
}

/// Returns the `conntrack` arguments that delete the entries. The endpoint is matched as the reply source.
fn forgetting(stale: &Stale) -> Vec<String> {
    let mut args = ["-D", "-p", "udp", "--orig-port-dst"].map(str::to_owned).to_vec();
    args.push(stale.port.to_string());
    for (option, address) in [("--orig-dst", stale.address), ("--reply-src", stale.endpoint)] {
        args.extend(address.into_iter().flat_map(|address| [option.to_owned(), address.to_string()]));
    }
    args
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nft::testing::sh;

    #[tokio::test]
    async fn failed_deletion_does_not_skip_later_batches() {
        let directory = tempfile::tempdir().expect("directory");
        let program = directory.path().join("conntrack").display().to_string();
        sh(&format!(r"printf '#!/bin/sh\necho >> $0.calls\nexit 1\n' > {program}; chmod +x {program}")).await;
        let mut conntrack = Conntrack::default();
        conntrack.substitute(&program);

        let filters = vec![Filter::new(); CONNTRACK_PROCESSES + 1];
        assert!(conntrack.delete_in_batches(Family::V4, &filters).await.is_err());
        let calls = sh(&format!("wc -l < {program}.calls")).await;
        assert_eq!(calls.trim(), filters.len().to_string());
    }
}
