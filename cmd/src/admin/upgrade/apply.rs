//! `pintle upgrade apply`: uploads a package, and drives its rollout. The servers hold all state, so the command may be
//! killed and repeated at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{IsTerminal, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use http::Method;
use pintle_base::clock;
use pintle_cluster::blocking::blocking;
use pintle_cluster::upgrade::rollout::limits::CHUNK_BYTES;
use pintle_cluster::upgrade::rollout::wire::{self, Begun, Build, LeftOut, Options, Poll, Request, Stage};
use pintle_common::durations;
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_common::progress::{Output, Progress, Step, megabytes};

use super::servers::Servers;
use crate::access::AccessArgs;
use crate::install::upgrade::package;

const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// Uploads after which no server has the whole package, as behind a balancer that sends each request elsewhere.
const UPLOADS: usize = 10;

#[derive(clap::Args)]
pub(crate) struct ApplyArgs {
    /// A .deb, which suits all machines, or a .tar.gz; the previous version's package undoes an upgrade
    package: PathBuf,
    /// Leave out the machines that cannot take the package, instead of refusing
    #[arg(long)]
    partial: bool,
    /// Go on despite problems that do not endanger the quorum, as when undoing a faulty build
    #[arg(long)]
    force: bool,
    /// Restart servers although there are fewer than three, so that the API is down meanwhile
    #[arg(long)]
    allow_downtime: bool,
    /// Nodes that install at the same time
    #[arg(long, default_value_t = 1, value_name = "N")]
    parallel: usize,
    /// Time in which a machine must become ready; otherwise it goes back
    #[arg(long, default_value = "10m", value_parser = durations::parse, value_name = "TIME")]
    timeout: Duration,
    #[command(flatten)]
    access: AccessArgs,
}

pub(super) async fn run(args: ApplyArgs) -> Result<()> {
    let progress = Progress::new(Output::Text);
    let build = verify(&args.package, &progress).await?;
    let options = Options {
        partial: args.partial,
        force: args.force,
        allow_downtime: args.allow_downtime,
        parallel: args.parallel,
        timeout_seconds: args.timeout.as_secs(),
    };
    let request = Request { build, options };

    let mut servers = Servers::open(&args.access).await?;
    let begun = begin(&mut servers, &request, &args.package, &progress).await;
    progress.clear();
    let id = begun?;

    // The only server may take the timeout to fail, and again to come back.
    servers.timeout = args.timeout.saturating_mul(2);
    let last = drive(&mut servers, &id, &progress).await;
    progress.clear();
    conclude(last?, &request)
}

async fn verify(path: &Path, progress: &Progress) -> Result<Build> {
    let step = progress.begin("package");
    let file = path.to_owned();
    let package = progress.during(&step, blocking(move || package::read(&file, None))).await;
    progress.clear();

    let unusable = |error: anyhow::Error| format!("{} cannot be applied: {error:#}", path.display());
    let build = package.map_err(|error| exit::with(Exit::Usage, plain(&unusable(error))))?.build;
    progress.done(step, &plain(&format!("{} for {}", build.version, build.architecture)));
    Ok(build)
}

/// Returns the rollout's id.
async fn begin(servers: &mut Servers, request: &Request, package: &Path, progress: &Progress) -> Result<String> {
    let step = progress.begin("upload");
    let body = serde_json::to_vec(request)?;
    for _ in 0..UPLOADS {
        let on_retry = |reason: &str| progress.waiting(&step, reason);
        let begun = servers.send(Method::POST, wire::ROLLOUTS, body.clone(), on_retry).await;
        match begun.map_err(explain_old_server)? {
            Begun::Upload(offset) => upload(servers, &request.build, package, offset, progress, &step).await?,
            Begun::Rollout(id) => {
                progress.done(step, &megabytes(request.build.bytes));
                return Ok(id);
            }
        }
    }
    bail!("no server has received the whole package; use --context for one server")
}

fn explain_old_server(error: anyhow::Error) -> anyhow::Error {
    if !error.to_string().contains("does not know this request") {
        return error;
    }
    let text = "the server runs a release without this command; install the package by hand once, on one server at a \
        time and then on the nodes";
    exit::with(Exit::Conflict, text.to_owned())
}

/// Sends the package from `offset` on. Ends early if another server responds, which has more or less of it.
async fn upload(
    servers: &mut Servers,
    build: &Build,
    package: &Path,
    mut offset: u64,
    progress: &Progress,
    step: &Step,
) -> Result<()> {
    while offset < build.bytes {
        progress.waiting(step, &format!("{} of {}", megabytes(offset), megabytes(build.bytes)));
        let file = package.to_owned();
        let chunk = blocking(move || read_chunk(&file, offset)).await;
        let chunk = chunk.with_context(|| format!("read {}", package.display()))?;

        let path = format!("{}/{}-{offset}", wire::PACKAGES, build.digest);
        let received: u64 = servers.send(Method::PUT, &path, chunk, |reason| progress.waiting(step, reason)).await?;
        if received <= offset {
            break;
        }
        offset = received;
    }
    Ok(())
}

fn read_chunk(path: &Path, offset: u64) -> Result<Vec<u8>> {
    let mut file = File::open(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut chunk = Vec::new();
    file.take(CHUNK_BYTES).read_to_end(&mut chunk)?;
    ensure!(!chunk.is_empty(), "it has changed meanwhile");
    Ok(chunk)
}

/// Asks for steps until the rollout ends.
async fn drive(servers: &mut Servers, id: &str, progress: &Progress) -> Result<wire::Progress> {
    let path = format!("{}/{id}", wire::ROLLOUTS);
    let mut display = Display { progress, step: progress.begin("check"), done: None, waiting_for: String::new() };
    let mut mark = String::new();
    let mut marked_at = clock::now();
    loop {
        let poll = Poll { mark: mark.clone(), stalled_seconds: marked_at.elapsed().as_secs() };
        // Connections break whenever a server restarts. If none responds in time, the error has the reason.
        let on_retry = |_: &str| display.wait("a server to respond");
        let state: wire::Progress = servers.send(Method::POST, &path, serde_json::to_vec(&poll)?, on_retry).await?;
        display.show(&state);
        if !matches!(state.stage, Stage::Preparing | Stage::Installing) {
            return Ok(state);
        }

        if state.mark != mark {
            mark = state.mark;
            marked_at = clock::now();
        }
        clock::sleep(STEP_INTERVAL).await;
    }
}

/// One line for the check of all machines, and one for each that has installed the build.
struct Display<'a> {
    progress: &'a Progress,
    step: Step,
    /// `None` during the check.
    done: Option<BTreeSet<String>>,
    waiting_for: String,
}

impl Display<'_> {
    fn show(&mut self, state: &wire::Progress) {
        let wire::Progress { machines, checked, .. } = state;
        if matches!(state.stage, Stage::Preparing | Stage::Refused(_)) {
            return self.wait_unless_empty(&state.waiting_for, &format!("{checked}/{machines} checked"));
        }

        if self.done.is_none() {
            let (current, left_out) = (state.done.len(), state.left_out.len());
            self.finish_step(&format!("{machines} servers and nodes: {current} up to date, {left_out} left out"));
            self.done = Some(state.done.iter().cloned().collect());
        }
        // A server and the agent on its machine finish together, but the server has restarted first.
        let mut finished: Vec<&String> = state.done.iter().collect();
        finished.sort_by_key(|machine| machine.starts_with("node "));
        for machine in finished {
            let done = self.done.get_or_insert_default();
            if done.insert(machine.clone()) {
                let detail = format!("{machine} ({}/{machines})", done.len());
                self.finish_step(&plain(&detail));
            }
        }
        self.wait_unless_empty(&state.waiting_for, &format!("{}/{machines} done", state.done.len()));
    }

    fn finish_step(&mut self, detail: &str) {
        let step = std::mem::replace(&mut self.step, self.progress.begin("install"));
        self.progress.done(step, detail);
    }

    fn wait_unless_empty(&mut self, subject: &str, count: &str) {
        if !subject.is_empty() {
            self.wait(&format!("{subject}; {count}"));
        }
    }

    fn wait(&mut self, subject: &str) {
        let text = plain(&format!("waiting for {subject}"));
        if std::io::stderr().is_terminal() {
            self.progress.waiting(&self.step, &text);
        } else if text != self.waiting_for {
            self.progress.note(&format!("    {text}"));
        }
        self.waiting_for = text;
    }
}

fn conclude(last: wire::Progress, request: &Request) -> Result<()> {
    print_left_out(&last.left_out);
    let version = plain(&request.build.version);
    let count = format!("{} of {} servers and nodes run {version}", last.done.len(), last.machines);
    let is_asked_for = request.options.partial || last.left_out.iter().all(|machine| machine.has_opted_out);

    match last.stage {
        Stage::Refused(reason) => Err(exit::with(Exit::Conflict, format!("nothing has changed: {}", plain(&reason)))),
        Stage::Stopped(reason) => {
            println!("{count}. Repeat this command to continue, or apply the previous package to undo the upgrade.");
            Err(exit::with(Exit::Unhealthy, format!("the upgrade has stopped: {}", plain(&reason))))
        }
        _ if is_asked_for => {
            println!("{count}.");
            Ok(())
        }
        _ => Err(exit::with(Exit::Conflict, format!("only {count}"))),
    }
}

fn print_left_out(left_out: &[LeftOut]) {
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for LeftOut { machine, reason, .. } in left_out {
        by_reason.entry(reason).or_default().push(machine);
    }
    for (reason, machines) in by_reason {
        println!("{}", plain(&format!("Left out: {}: {reason}.", machines.join(", "))));
    }
}
