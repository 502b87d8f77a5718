//! The process in which a server verifies its backups. A temporary store exits its process on a disk error, and no
//! task can be held to a limit of memory.
//!
//! The server writes a [`Task`] as one line to its standard input, and keeps that open for as long as it waits. The child
//! writes an [`Outcome`] to its standard output.

use std::collections::BTreeSet;
use std::io::{self, BufRead, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::{fs, thread};

use anyhow::{Context, Result, anyhow, bail, ensure};
use jiff::Timestamp;
use pintle_backup::Secret;
use pintle_backup::name::Origin;
use pintle_base::{clock, priority, process, rng};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};

use super::limits;
use super::trial::{self, Proof};
use crate::backup::catalogue::{HistoryId, Moment};
use crate::backup::copies::{Copies, Damage, DamageKind, Location};
use crate::backup::name::FileName;
use crate::backup::{Settings, listing, plan};
use crate::blocking::blocking;
use crate::data_dir::Scratch;
use crate::restore::recover::{Recovery, Wanted};

/// The running binary, even if an upgrade has replaced its file.
const OWN_EXECUTABLE: &str = "/proc/self/exe";
const ARGUMENTS: [&str; 4] = ["--log-level=error", "backup", "verify", "--for-server"];
const ELSEWHERE: &str = "or set the verify-interval to 0 and run `pintle backup verify SOURCE` on another machine";

/// Holds the backup secret, so it has no `Debug`.
#[derive(Serialize, Deserialize)]
pub struct Task {
    /// The `backup` section of the configuration.
    pub config: Value,
    pub data_dir: PathBuf,
    /// An empty directory, which the server removes.
    pub(super) scratch: PathBuf,
    pub(super) secret: String,
    /// The secrets of the files from before a rotation.
    pub(super) fallback_secrets: Vec<String>,
    pub(super) cluster: u32,
    pub(super) history: Option<u64>,
    pub(super) server: String,
    pub(super) memory_bytes: u64,
    /// The disk space that must stay free.
    pub(super) reserve_bytes: u64,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Outcome {
    pub(super) restored: Result<Proof, String>,
    pub(super) unreadable: Vec<Unreadable>,
}

/// A [`Damage`] on its way to the server.
#[derive(Serialize, Deserialize)]
pub(super) struct Unreadable {
    name: String,
    location: String,
    is_corrupt: bool,
    reason: String,
}

impl Unreadable {
    fn new(damage: &Damage) -> Self {
        Self {
            name: damage.name.to_string(),
            location: damage.location.clone(),
            is_corrupt: damage.kind.is_proven(),
            reason: damage.reason.clone(),
        }
    }

    pub(super) fn into_damage(self) -> Option<Damage> {
        let kind = if self.is_corrupt { DamageKind::Corrupt } else { DamageKind::Unavailable };
        Some(Damage { name: FileName::parse(&self.name)?, location: self.location, kind, reason: self.reason })
    }
}

/// Runs `task` in a child process, which ends with this future. `None` if it was asked to stop, as systemd asks all of a
/// server's processes.
pub(super) async fn run(task: &Task) -> Result<Option<Outcome>> {
    let mut child = spawn().await.context("start a process")?;
    let mut input = child.stdin.take().context("the process has no input")?;
    let line = format!("{}\n", serde_json::to_string(task)?);
    // If this fails, the exit status says why.
    let sent = input.write_all(line.as_bytes()).await;

    let output = clock::timeout(limits::TIMEOUT, child.wait_with_output()).await.map_err(|_| {
        anyhow!("it took over {} minutes; check the bucket, and this server's load", limits::TIMEOUT.as_secs() / 60)
    })??;
    drop(input);

    // The watchdog may have written a second one.
    let first_line = output.stdout.split(|byte| *byte == b'\n').next().unwrap_or_default();
    if let Ok(outcome) = serde_json::from_slice(first_line) {
        return Ok(Some(outcome));
    }
    match output.status.signal() {
        Some(libc::SIGTERM | libc::SIGINT) => Ok(None),
        Some(libc::SIGKILL) => bail!("its process was killed; check whether the machine is short of memory"),
        _ => {
            let errors = String::from_utf8_lossy(&output.stderr);
            let cause = errors.lines().last().map(str::to_owned).or(sent.err().map(|error| error.to_string()));
            bail!("its process has ended with {}: {}", output.status, cause.unwrap_or_default())
        }
    }
}

/// A process inherits the niceness of the thread that starts it, so that is a thread of its own.
async fn spawn() -> Result<Child> {
    let runtime = tokio::runtime::Handle::current();
    let (sender, spawned) = tokio::sync::oneshot::channel();
    thread::Builder::new().name("backup-verify".to_owned()).spawn(move || {
        priority::set_niceness(limits::NICENESS);
        let _context = runtime.enter();
        let mut command = Command::new(OWN_EXECUTABLE);
        command.arg0("pintle").args(ARGUMENTS).env("TOKIO_WORKER_THREADS", "1").kill_on_drop(true);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        // Without a receiver, the child is dropped and so killed.
        drop(sender.send(command.spawn()));
    })?;
    Ok(spawned.await??)
}

/// The main function of the child. `settings` reads the configuration in the task.
pub async fn serve(settings: impl FnOnce(&Task) -> Result<Settings>) -> Result<()> {
    // The inherited value protects the server from the OOM killer, which must choose this process instead.
    if let Err(error) = fs::write("/proc/self/oom_score_adj", "1000") {
        tracing::warn!(%error, "cannot raise oom_score_adj");
    }
    let mut line = String::new();
    io::stdin().lock().read_line(&mut line)?;
    // Not the parser's message, which may quote the secret.
    let task: Task = serde_json::from_str(&line).map_err(|_| anyhow!("only a server passes --for-server"))?;

    thread::Builder::new().name("lifeline".to_owned()).spawn(|| {
        process::exit(i32::from(io::copy(&mut io::stdin(), &mut io::sink()).is_err()));
    })?;
    start_watchdog(&task)?;

    let mut damage = Vec::new();
    let restored = async { verify(&task, &settings(&task)?, &mut damage).await }.await;
    // A history that a restore has abandoned may have rotated its secret. Its files are intact.
    damage.retain(|damage| damage.kind != DamageKind::OtherSecret || damage.name.origin().history == task.history);
    let unreadable = damage.iter().filter(|damage| damage.kind != DamageKind::Missing);
    let unreadable = unreadable.take(limits::REPORTED_FILES).map(Unreadable::new).collect();
    Ok(write_outcome(&Outcome { restored: restored.map_err(|error| format!("{error:#}")), unreadable })?)
}

/// Restores the latest state from the files of all servers, and reads this server's own files in each target.
async fn verify(task: &Task, settings: &Settings, damage: &mut Vec<Damage>) -> Result<Proof> {
    let mut secret: Secret = task.secret.parse()?;
    for fallback in &task.fallback_secrets {
        secret.add_fallback(&fallback.parse()?);
    }
    let scratch = Scratch::new(task.scratch.join("restore"))?;

    let source = settings.remote().unwrap_or_else(|| settings.local());
    let mut recovery = Recovery::new(Copies::of(source).await?, task.cluster, secret.clone(), &scratch);
    recovery.history = task.history.map(HistoryId);
    let restored = trial::restore(&mut recovery, &Wanted::Moment(Moment::Latest), &scratch).await;
    damage.extend_from_slice(recovery.copies.damage());
    drop(recovery);
    blocking(move || {
        drop(scratch);
        Ok(())
    })
    .await?;

    // Also after a failed restore, which the server may cure by repairing them.
    let checked = async {
        let scratch = Scratch::new(task.scratch.join("files"))?;
        let mut own = Recovery::new(own_files(task, settings).await?, task.cluster, secret, &scratch);
        own.find_damage().await?;
        let is_known = |new: &Damage, known: &Damage| new.name == known.name && new.location == known.location;
        damage.retain(|known| !own.copies.damage().iter().any(|new| is_known(new, known)));
        damage.extend_from_slice(own.copies.damage());
        anyhow::Ok(())
    };
    let checked = checked.await;
    restored.and_then(|proof| checked.map(|()| proof))
}

/// This server's unexpired segments and key records, and a random choice of its backups if they exceed the budget.
async fn own_files(task: &Task, settings: &Settings) -> Result<Copies> {
    let mut origin = Origin::new(task.cluster, &task.server);
    origin.history = task.history;

    let mut copies = Copies::default();
    for target in settings.targets() {
        let mut files = listing::files(&target).await?;
        // A bucket that forbids deletions keeps them.
        let expired = plan::expired_changes(&files, &origin, Timestamp::now(), settings.retention());
        let expired: BTreeSet<FileName> = expired.into_iter().collect();
        files.retain(|(name, _)| plan::is_own(name.origin(), &origin) && !expired.contains(name));
        rng::shuffle(&mut files);

        let mut chosen_bytes = 0;
        files.retain(|(name, bytes)| {
            if !name.is_backup() {
                return true;
            }
            let is_chosen = chosen_bytes < limits::CHECKED_BACKUP_BYTES;
            chosen_bytes = bytes.saturating_add(chosen_bytes);
            is_chosen
        });
        copies.insert(Location::Target(target), files);
    }
    Ok(copies)
}

/// Exits the process before it takes the server's memory or disk space.
fn start_watchdog(task: &Task) -> Result<()> {
    let scratch = task.scratch.clone();
    let (memory_bytes, reserve_bytes) = (task.memory_bytes, task.reserve_bytes);
    let check = move || {
        ensure!(
            anonymous_bytes()? <= memory_bytes,
            "it needs more than {} MiB of memory; add memory, {ELSEWHERE}",
            memory_bytes >> 20
        );
        ensure_space(&scratch, reserve_bytes)
    };

    thread::Builder::new().name("watchdog".to_owned()).spawn(move || {
        loop {
            if let Err(error) = check() {
                let outcome = Outcome { restored: Err(format!("{error:#}")), unreadable: Vec::new() };
                process::exit(i32::from(write_outcome(&outcome).is_err()));
            }
            // The Raft threads of a temporary store raise their own priority, and would compete with the server's.
            priority::lower_all_threads(limits::NICENESS);
            thread::sleep(limits::WATCHDOG_INTERVAL);
        }
    })?;
    Ok(())
}

/// The free bytes of the disk of `directory` below which a node on this machine evicts pods by default, with a margin.
/// 0 if the disk is fuller already.
pub(super) fn eviction_reserve(directory: &Path) -> Result<u64> {
    let disk = nix::sys::statvfs::statvfs(directory).with_context(|| format!("measure {}", directory.display()))?;
    let threshold = disk.blocks() / 100 * limits::EVICTION_PERCENT;
    if disk.blocks_available() < threshold {
        return Ok(0);
    }
    Ok(threshold.saturating_mul(disk.fragment_size()) + limits::RESERVE_BYTES)
}

/// Fails unless the disk of `directory` has `bytes` free.
pub(super) fn ensure_space(directory: &Path, bytes: u64) -> Result<()> {
    let disk = nix::sys::statvfs::statvfs(directory).with_context(|| format!("measure {}", directory.display()))?;
    // Some network file systems report no size.
    ensure!(
        disk.blocks() == 0 || disk.blocks_available().saturating_mul(disk.fragment_size()) >= bytes,
        "the disk of {} is too full for a test restore; free or add space, {ELSEWHERE}",
        directory.display()
    );
    Ok(())
}

/// The resident memory without mapped files. The executable's pages are shared with the server.
fn anonymous_bytes() -> Result<u64> {
    let status = fs::read_to_string("/proc/self/status").context("read /proc/self/status")?;
    let kib = status.lines().find_map(|line| line.strip_prefix("RssAnon:")?.split_whitespace().next()?.parse().ok());
    kib.map(|kib: u64| kib * 1024).context("/proc/self/status has no RssAnon")
}

fn write_outcome(outcome: &Outcome) -> io::Result<()> {
    let mut output = io::stdout().lock();
    writeln!(output, "{}", serde_json::to_string(outcome)?)?;
    output.flush()
}
