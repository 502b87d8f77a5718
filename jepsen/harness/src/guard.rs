//! Cleanup of a run. Everything that a run leaves on the machine is recorded before it is created, and removed by the
//! run, its guard, or `clean`.
//!
//! The guard is a small process that waits for this one to exit. If the run has not cleaned up by then, the guard kills
//! its processes and removes its files. `clean` does the same for runs whose guard was killed too.
//!
//! Always holds: a process is killed only if its id and start time both match the record.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, geteuid};
use parking_lot::Mutex;
use pintle_base::clock;
use serde::{Deserialize, Serialize};

use crate::conditions::cpu::remove_cgroup;
use crate::disks;
use crate::shell::check_status;

/// Directories of runs begin with this.
const DIRECTORY: &str = "pintle-jepsen-";
const NOTES: &str = "left";
/// Prefixes of a mount point and of a cgroup in the notes file. Lines without a prefix are processes.
const MOUNT: &str = "mount ";
const CGROUP: &str = "cgroup ";
/// Prefixes of a [`Cure`], and of the number of a member that no longer needs one.
const CURE: &str = "cure ";
const CURED: &str = "cured ";
/// A killed process is gone within this.
const GONE: Duration = Duration::from_secs(10);
/// Longer than systemd's default of 90 s for stopping or starting a service.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// Records what a run creates. Cheap to clone.
#[derive(Clone)]
pub struct Guard {
    inner: Arc<Mutex<Inner>>,
    dir: PathBuf,
}

/// A user's command that restores an external member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Cure {
    pub member: usize,
    pub endpoint: String,
    /// Its name, as in `kill -s`.
    pub signal: String,
    pub command: String,
}

impl Cure {
    /// Builds the shell command, with its environment variables.
    pub fn shell(&self) -> Command {
        let mut shell = Command::new("sh");
        // Ctrl-C reaches the whole process group, and must not leave the command's work half done.
        let script = format!("trap '' INT; {}", self.command);
        shell.args(["-c", &script]).env("MEMBER", self.member.to_string()).env("ENDPOINT", &self.endpoint);
        shell.env("SIGNAL", &self.signal).stdin(Stdio::null());
        shell
    }

    /// Internal. Runs the command, and waits for it. It stays in this process group, so that it can ask for a password.
    #[doc(hidden)]
    pub async fn run(&self) -> Result<()> {
        // A file, because a server that the command starts in the background would keep a pipe open.
        let errors = tempfile::tempfile().context("create a temporary file")?;
        let mut shell = tokio::process::Command::from(self.shell());
        shell.stdout(Stdio::null()).stderr(errors.try_clone()?).kill_on_drop(true);
        let name = format!("`{}` for {}", self.command, self.endpoint);
        let Ok(status) = clock::timeout(COMMAND_TIMEOUT, shell.status()).await else {
            bail!("{name} did not end within {} s", COMMAND_TIMEOUT.as_secs());
        };
        check_status(&name, status.context("run sh")?, errors)
    }
}

struct Inner {
    notes: File,
    process: Option<Child>,
}

impl Guard {
    /// Creates a directory for a run below `parent`, and starts its guard process: this binary with the subcommand
    /// `guard`.
    ///
    /// # Errors
    /// If either fails.
    pub fn begin(parent: &Path) -> Result<Self> {
        let number = pintle_base::rng::below(u64::from(u32::MAX));
        let dir = parent.join(format!("{DIRECTORY}{}-{number:08x}", std::process::id()));
        // The directory must be new, because other users can write to the temporary directory too.
        fs::DirBuilder::new().mode(0o700).create(&dir).with_context(|| format!("create {}", dir.display()))?;
        let notes = File::create(dir.join(NOTES)).with_context(|| format!("write in {}", dir.display()))?;
        let guard = Self { inner: Arc::new(Mutex::new(Inner { notes, process: None })), dir };
        guard.process(std::process::id())?;
        let program = std::env::current_exe().context("find this program")?;
        let mut command = Command::new(program);
        command.arg("guard").arg(&guard.dir).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        // A separate process group, so that the guard survives when this one is killed.
        command.process_group(0);
        guard.inner.lock().process = Some(command.spawn().context("start the guard")?);
        Ok(guard)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Records a process of this run.
    ///
    /// # Errors
    /// If the notes file cannot be written.
    pub fn process(&self, id: u32) -> Result<()> {
        let began = start_of(id).unwrap_or_default();
        self.note(&format!("{id} {began}"))
    }

    /// Records a mount point before it is mounted.
    ///
    /// # Errors
    /// If the notes file cannot be written.
    pub fn mount(&self, at: &Path) -> Result<()> {
        self.note(&format!("{MOUNT}{}", at.display()))
    }

    /// Records a cgroup before it is created.
    pub(crate) fn cgroup(&self, dir: &Path) -> Result<()> {
        self.note(&format!("{CGROUP}{}", dir.display()))
    }

    /// Records how to restore an external member, before a fault is injected into it.
    ///
    /// # Errors
    /// If the notes file cannot be written.
    pub fn harm(&self, cure: &Cure) -> Result<()> {
        self.note(&format!("{CURE}{}", serde_json::to_string(cure)?))
    }

    /// Records that an external member works again.
    ///
    /// # Errors
    /// If the notes file cannot be written.
    pub fn healed(&self, member: usize) -> Result<()> {
        self.note(&format!("{CURED}{member}"))
    }

    fn note(&self, line: &str) -> Result<()> {
        let mut inner = self.inner.lock();
        writeln!(inner.notes, "{line}").and_then(|()| inner.notes.flush()).context("record what to clean up")
    }

    /// Ends a run that has stopped its processes: removes the directory and lets the guard exit.
    pub fn end(&self) {
        let mut inner = self.inner.lock();
        if let Err(error) = fs::remove_dir_all(&self.dir) {
            eprintln!("{} stays: {error}", self.dir.display());
        }
        if let Some(mut guard) = inner.process.take() {
            drop(guard.stdin.take());
            let _ = guard.wait(); // it has nothing to do
        }
    }
}

/// The guard process: waits until its standard input closes, then removes what the run left behind.
pub fn watch(dir: &Path) {
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    clean_up(dir);
}

/// The processes that a run recorded, starting with the run itself.
fn noted(dir: &Path) -> Vec<(u32, String)> {
    let notes = fs::read_to_string(dir.join(NOTES)).unwrap_or_default();
    let line = |line: &str| line.split_once(' ').and_then(|(id, began)| Some((id.parse().ok()?, began.to_owned())));
    notes.lines().filter_map(line).collect()
}

fn lives((id, began): &(u32, String)) -> bool {
    start_of(*id).is_some_and(|start| start == *began)
}

/// Whether a directory belongs to a run of this user. Notes written by other users are never acted on.
fn is_run(dir: &Path) -> bool {
    let own = |path: &Path| fs::symlink_metadata(path).is_ok_and(|found| found.uid() == geteuid().as_raw());
    let named = dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(DIRECTORY));
    named && own(dir) && own(&dir.join(NOTES)) && dir.join(NOTES).is_file()
}

/// The cures that external members still need.
fn cures(notes: &str) -> Vec<Cure> {
    let mut cures: Vec<Cure> = Vec::new();
    for line in notes.lines() {
        if let Some(cure) = line.strip_prefix(CURE) {
            cures.extend(serde_json::from_str::<Cure>(cure));
        } else if let Some(member) = line.strip_prefix(CURED) {
            cures.retain(|cure| cure.member.to_string() != member);
        }
    }
    cures
}

/// Cleans up after a finished run: kills its processes, restores external members, and removes its directory. Returns
/// the number of processes.
fn clean_up(dir: &Path) -> usize {
    if !is_run(dir) {
        return 0;
    }
    let notes = fs::read_to_string(dir.join(NOTES)).unwrap_or_default();
    // The latest first: earlier ones may need the members that later ones restore.
    for cure in cures(&notes).iter().rev() {
        // A failure shows at the member itself.
        let _ = cure.shell().stdout(Stdio::null()).stderr(Stdio::null()).status();
    }
    let mounts: Vec<&str> = notes.lines().filter_map(|line| line.strip_prefix(MOUNT)).collect();
    // A process that waits for a frozen disk cannot be killed.
    mounts.iter().for_each(|at| disks::thaw(Path::new(at)));
    let noted = noted(dir);
    let left: Vec<_> = noted.iter().skip(1).filter(|process| lives(process)).collect();
    for (id, _) in &left {
        // It may end by itself meanwhile.
        let _ = i32::try_from(*id).map(|id| kill(Pid::from_raw(id), Signal::SIGKILL));
    }
    let began = Instant::now();
    while left.iter().any(|process| lives(process)) && began.elapsed() < GONE {
        std::thread::sleep(Duration::from_millis(10));
    }
    for at in mounts {
        // It may be unmounted already.
        let _ = Command::new("umount").arg("-l").arg(at).stderr(Stdio::null()).status();
    }
    for cgroup in notes.lines().filter_map(|line| line.strip_prefix(CGROUP)) {
        remove_cgroup(Path::new(cgroup));
    }
    let _ = fs::remove_dir_all(dir);
    left.len()
}

/// Cleans up after all finished runs below `parent`, and returns one line for each.
///
/// # Errors
/// If the directory cannot be read.
pub fn clean(parent: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(parent).with_context(|| format!("read {}", parent.display()))?;
    let dirs = entries.flatten().map(|entry| entry.path());
    let ended = dirs.filter(|dir| is_run(dir)).filter(|dir| !noted(dir).first().is_some_and(lives));
    Ok(ended.map(|dir| format!("{}: {} processes ended, removed", dir.display(), clean_up(&dir))).collect())
}

/// The start time of a process in kernel ticks. Together with the id it identifies the process uniquely.
pub(crate) fn start_of(id: u32) -> Option<String> {
    let text = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
    let after_name = text.rsplit(')').next()?;
    let mut fields = after_name.split_whitespace();
    // A zombie has ended.
    let state = fields.next()?;
    if state == "Z" { None } else { fields.nth(18).map(str::to_owned) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sleeper() -> Child {
        Command::new("sleep").arg("60").spawn().expect("sleep")
    }

    #[test]
    fn what_an_ended_run_left_is_taken_away_and_nothing_else() {
        let parent = tempfile::tempdir().expect("directory");
        let mut processes = [sleeper(), sleeper(), sleeper()];
        let [left, stranger, living] = processes.each_ref().map(Child::id);
        let run = |name: &str, notes: String| {
            let dir = parent.path().join(name);
            fs::create_dir(&dir).and_then(|()| fs::write(dir.join(NOTES), notes)).expect("a run");
            dir
        };
        let start = |id| start_of(id).expect("it runs");
        // The run has ended; of its two processes one is there, the id of the other is another process's now.
        let ended = run("pintle-jepsen-1", format!("1 0\n{left} {}\n{stranger} 1\n", start(left)));
        let busy = run(
            "pintle-jepsen-2",
            format!("{0} {1}\n{living} {2}\n", std::process::id(), start(std::process::id()), start(living)),
        );
        let foreign = run("other", String::new());
        // The guard is given a directory that is none of a run.
        assert_eq!(clean_up(&foreign), 0);
        let removed = clean(parent.path()).expect("clean");
        assert_eq!(removed, [format!("{}: 1 processes ended, removed", ended.display())]);
        assert!(!ended.exists() && busy.exists() && foreign.exists());
        assert_eq!([left, stranger, living].map(|id| start_of(id).is_some()), [false, true, true]);
        // A run that was killed while a member of its user was down, and another was well again.
        let file = parent.path().join("started");
        let cure = |member| {
            let command = format!("echo $MEMBER $ENDPOINT $SIGNAL >> '{}'", file.display());
            let cure = Cure { member, endpoint: "h:1".into(), signal: "CONT".into(), command };
            serde_json::to_string(&cure).expect("JSON")
        };
        run("pintle-jepsen-3", format!("1 0\ncure {}\ncure {}\ncured 0\n", cure(0), cure(1)));
        clean(parent.path()).expect("clean");
        assert_eq!(fs::read_to_string(&file).expect("a started member"), "1 h:1 CONT\n");
        for process in &mut processes {
            let _ = process.kill();
            process.wait().expect("ended");
        }
    }
}
