//! A server's scheduled verifications: it follows [`super::plan`], runs the [`child`], and publishes the result.
//!
//! Invariant: a failure is reported until a later verification succeeds, also across restarts.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use jiff::Timestamp;
use pintle_apiserver::memory;
use pintle_base::task::Group;
use pintle_base::{clock, durable};
use pintle_raft as raft;
use pintle_store::Store;
use serde_json::Value;
use tokio::sync::watch;

use super::child::{self, Outcome, Task, Unreadable};
use super::limits;
use super::plan::{self, Record};
use super::trial::Proof;
use crate::backup::copies::Damage;
use crate::backup::{Backups, Job};
use crate::blocking::blocking;
use crate::data_dir::Scratch;

/// The path in the administration API: `POST` is a job that returns a [`Proof`].
pub const ROUTE: &str = "/backup-verifications";

/// In the data directory, because the backup directory may be shared, and the temporary files are not encrypted.
const SCRATCH_DIR: &str = ".pintle-verification";
const RECORD_FILE: &str = "backup-verification.json";

pub struct Options {
    /// Zero: only on request.
    pub interval: Duration,
    pub data_dir: PathBuf,
    /// The `backup` section of the configuration, for the child process.
    pub config: Value,
}

pub struct Verifier {
    options: Options,
    backups: Arc<Backups>,
    store: Store,
    raft: raft::Handle,
    record: watch::Sender<Record>,
    /// Held during a verification.
    running: tokio::sync::Mutex<()>,
}

impl Verifier {
    pub fn start(
        options: Options,
        backups: &Arc<Backups>,
        store: &Store,
        raft: &raft::Handle,
        group: &Group,
    ) -> Arc<Self> {
        let record = read_record(&options.data_dir).unwrap_or_else(|| Record::new(Timestamp::now()));
        let verifier = Arc::new(Self {
            options,
            backups: Arc::clone(backups),
            store: store.clone(),
            raft: raft.clone(),
            record: watch::Sender::new(record),
            running: tokio::sync::Mutex::default(),
        });
        group.spawn_until_stopped("backup-verify", Arc::clone(&verifier).run_schedule());
        verifier
    }

    pub fn record(&self) -> watch::Receiver<Record> {
        self.record.subscribe()
    }

    /// Verifies at once, even in another server's turn.
    pub async fn verify_now(&self) -> Result<Proof> {
        let _running = self.running.lock().await;
        self.verify().await
    }

    async fn run_schedule(self: Arc<Self>) {
        self.clean_up().await;
        let interval = self.options.interval;
        if interval.is_zero() {
            return;
        }

        // Stores when the schedule began, so that restarts do not postpone the alert.
        self.update(|_| ()).await;
        let started = clock::now();
        loop {
            let mut members: Vec<u64> = self.raft.members().iter().map(|member| member.peer.id).collect();
            members.sort_unstable();
            let position = members.binary_search(&self.raft.status().id);

            let now = Timestamp::now();
            let is_ready = started.elapsed() >= limits::START_DELAY.min(interval) && self.backups.origin().cluster != 0;
            let is_turn = position.is_ok_and(|position| plan::is_turn(position, members.len(), now, interval));
            let is_due = self.record.borrow().is_due(now, interval);
            if is_ready
                && is_turn
                && is_due
                && let Ok(_running) = self.running.try_lock()
                && let Err(error) = self.verify().await
            {
                tracing::debug!(error = format!("{error:#}"), "the scheduled verification has not succeeded");
            }

            self.publish();
            clock::sleep(plan::check_interval(members.len(), interval)).await;
        }
    }

    /// The caller holds [`Self::running`].
    async fn verify(&self) -> Result<Proof> {
        if self.backups.origin().cluster == 0 {
            bail!("this server is still waiting for a quorum; see `pintle status`");
        }
        let began = clock::now();
        self.update(|record| record.begin(Timestamp::now())).await;

        // The restore of the latest state would not miss older files.
        let vanished = match self.backups.replace_vanished().await {
            Ok(warning) => warning,
            Err(error) => Some(format!("files may have vanished from the bucket unnoticed: {error:#}")),
        };
        let result = match self.run_with_current_secret().await {
            Ok(Some(outcome)) => self.judge(outcome, vanished).await,
            Ok(None) => bail!("the verification was interrupted; run it again"),
            Err(error) => Err(error),
        };
        if let Ok(proof) = &result {
            tracing::info!(proof.backup, moment = %proof.time, proof.keys, took = ?began.elapsed(), "verified the backups");
            for warning in &proof.warnings {
                tracing::warn!(warning, "the backups can be restored, with a warning");
            }
        }

        let error = result.as_ref().err().map(|error| format!("{error:#}").chars().take(limits::ERROR_CHARS).collect());
        self.update(|record| record.finish(error)).await;
        result
    }

    /// Starts over after a rotation of the secret, since the child takes the files under the new one for damaged.
    async fn run_with_current_secret(&self) -> Result<Option<Outcome>> {
        let secret = || {
            let backups = Arc::clone(&self.backups);
            blocking(move || backups.secret())
        };
        loop {
            let before = secret().await?;
            let outcome = self.run_child().await?;
            if outcome.is_none() || secret().await? == before {
                return Ok(outcome);
            }
        }
    }

    async fn run_child(&self) -> Result<Option<Outcome>> {
        let origin = self.backups.origin();
        let directory = self.options.data_dir.join(SCRATCH_DIR);
        let store_bytes = self.store.status().db_size;

        let (backups, path) = (Arc::clone(&self.backups), directory.clone());
        let (scratch, secret, reserve_bytes) = blocking(move || {
            let scratch = Scratch::new(path.clone())?;
            let reserve_bytes = (limits::RESERVE_BYTES + store_bytes).max(child::eviction_reserve(&path)?);
            child::ensure_space(&path, reserve_bytes + limits::SPACE_FACTOR * store_bytes)?;
            Ok((scratch, backups.secret()?, reserve_bytes))
        })
        .await?;

        let outcome = child::run(&Task {
            config: self.options.config.clone(),
            data_dir: self.options.data_dir.clone(),
            scratch: directory,
            secret: secret.expose(),
            fallback_secrets: secret.candidates().skip(1).map(|fallback| fallback.expose()).collect(),
            cluster: origin.cluster,
            history: origin.history,
            server: origin.server,
            memory_bytes: (memory::limit().unwrap_or(0) as u64 / 4).max(limits::LEAST_MEMORY_BYTES),
            reserve_bytes,
        })
        .await;
        tokio::task::spawn_blocking(move || drop(scratch)).await?;
        outcome
    }

    /// Repairs what it can. A file that stays unreadable fails the verification, even if another copy has served.
    async fn judge(&self, outcome: Outcome, vanished: Option<String>) -> Result<Proof> {
        let mut repaired = Vec::from_iter(vanished);
        let mut remaining: Vec<Damage> = Vec::new();
        for damage in outcome.unreadable.into_iter().filter_map(Unreadable::into_damage) {
            match self.backups.repair(&damage).await {
                Ok(true) => {
                    repaired.push(format!("{} in {} was damaged, and is being replaced", damage.name, damage.location))
                }
                Ok(false) => remaining.push(damage),
                Err(error) => remaining.push(Damage { reason: format!("{}, and {error:#}", damage.reason), ..damage }),
            }
        }
        for damage in remaining.iter().filter(|damage| damage.kind.is_proven()) {
            tracing::error!(name = %damage.name, damage.location, damage.reason, "a backup file is damaged");
        }

        let mut proof = outcome.restored.map_err(|error| anyhow!(error))?;
        if let Some(damage) = remaining.iter().find(|damage| damage.kind.is_proven()) {
            bail!("{damage}; the log names each damaged file: take a new backup, and delete them");
        }
        if let Some(damage) = remaining.first() {
            bail!("{damage}");
        }
        proof.warnings.extend(repaired);
        let errors = self.backups.state().borrow().errors.clone();
        if [Job::Upload, Job::ChangeUpload].iter().any(|job| errors.contains_key(job.name())) {
            proof
                .warnings
                .push("uploads fail, so the bucket may lack the latest changes; see `pintle status`".to_owned());
        }
        Ok(proof)
    }

    /// Removes what a killed server has left.
    async fn clean_up(&self) {
        let _running = self.running.lock().await;
        match tokio::fs::remove_dir_all(self.options.data_dir.join(SCRATCH_DIR)).await {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(%error, "the files of an interrupted verification are left behind");
            }
            _ => (),
        }
    }

    async fn update(&self, change: impl FnOnce(&mut Record)) {
        self.record.send_modify(change);
        self.publish();

        let record = self.record.borrow().clone();
        let path = self.options.data_dir.join(RECORD_FILE);
        let written = blocking(move || {
            durable::replace_private(&path, &serde_json::to_vec(&record)?)
                .with_context(|| format!("write {}", path.display()))
        });
        if let Err(error) = written.await {
            tracing::warn!(error = format!("{error:#}"), "a restart will forget the last verification");
        }
    }

    fn publish(&self) {
        // Without a schedule, nothing would end the alert.
        if self.options.interval.is_zero() {
            return;
        }
        let problem = self.record.borrow().problem(Timestamp::now(), self.options.interval);
        self.backups.report(Job::Verify, problem.map(|text| anyhow!(text)).as_ref());
    }
}

/// Without a readable record, the next turn verifies.
fn read_record(data_dir: &Path) -> Option<Record> {
    serde_json::from_slice(&std::fs::read(data_dir.join(RECORD_FILE)).ok()?).ok()
}
