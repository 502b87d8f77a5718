//! The `pintle-jepsen` command line.
//!
//! Without a subcommand it starts its own members, injects faults under load, and reports whether anything was lost,
//! stale or duplicated. Exit codes: 0 passed, 1 a guarantee was violated, 2 usage error, 3 inconclusive run, 4 the
//! harness itself failed.
#![allow(clippy::print_stderr, clippy::print_stdout)]
// Floats are used only for display.
#![allow(clippy::cast_precision_loss)]

use std::io::BufWriter;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::{Parser, Subcommand};
use pintle_base::{priority, telemetry};
use pintle_client::remote::tls;
use pintle_jepsen::cluster::Cluster;
use pintle_jepsen::evaluation::{Expectations, Outcome, duration, evaluate, seconds};
use pintle_jepsen::faults::{FAULTS, Schedule};
use pintle_jepsen::guard::{self, Guard};
use pintle_jepsen::nodes::{Elsewhere, Program};
use pintle_jepsen::run::{Plan, System, run as run_plan};
use pintle_jepsen::sim::seeds;
use pintle_jepsen::wire::Security;
use pintle_jepsen::{disks, export, failover, hosts, local, results, shrink, sim, story};
use tokio_util::sync::CancellationToken;

/// Simulated members use the same allocator as real ones.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Injects data centre faults into a replicated store, and checks every response.
///
/// Without a command: starts three members on this machine, injects faults for three minutes, prints a verdict in one
/// sentence, and writes an HTML report.
#[derive(Parser)]
#[command(name = "pintle-jepsen", version)]
struct Cli {
    /// The pintle binary; by default target/release/pintle, then one beside this binary, then one in PATH
    #[arg(long, global = true)]
    pintle: Option<PathBuf>,
    /// Name of the local cluster that `failover` uses
    #[arg(long, global = true, default_value = "default")]
    name: String,
    #[command(flatten)]
    run: RunArgs,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Args)]
struct RunArgs {
    /// How long to inject faults: 90s, 2m, 1h
    #[arg(long, default_value = "3m", value_parser = duration)]
    time: Duration,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    /// Requests per second, over all clients
    #[arg(long, default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    rate: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    value_bytes: u32,
    /// Comma-separated fault names; by default all that are possible (`pintle-jepsen faults` lists them). Two at once:
    /// `storm+kill-leader`; any two: `pairs`
    #[arg(long, value_delimiter = ',')]
    faults: Vec<String>,
    /// Seed of an earlier run, to repeat its requests and faults
    #[arg(long)]
    seed: Option<u64>,
    /// As etcd's flag, in milliseconds
    #[arg(long, default_value_t = 100)]
    heartbeat_interval: u64,
    /// As etcd's flag, in milliseconds
    #[arg(long, default_value_t = 1000)]
    election_timeout: u64,
    /// Test the store and the Kubernetes API of the local cluster with this name, instead of starting members
    #[arg(long, value_name = "NAME", conflicts_with_all = ["members", "beside", "endpoints"])]
    cluster: Option<String>,
    /// Test running members at these comma-separated host:port addresses, instead of starting members
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["members", "beside"])]
    endpoints: Vec<String>,
    /// Shell command that kills one of them, or sends it $SIGNAL; $MEMBER is its number from 0 on, $ENDPOINT its
    /// address
    #[arg(long, requires = "endpoints", requires = "start")]
    kill: Option<String>,
    /// Shell command that starts it again
    #[arg(long, requires = "endpoints", requires = "kill")]
    start: Option<String>,
    /// CA certificate that signed the certificates of --endpoints
    #[arg(long, requires = "endpoints")]
    cacert: Option<PathBuf>,
    /// Client certificate for --endpoints
    #[arg(long, requires = "key", requires = "cacert")]
    cert: Option<PathBuf>,
    /// Key of the certificate
    #[arg(long, requires = "cert")]
    key: Option<PathBuf>,
    /// Also run the same test on this etcd binary, and put both into one report
    #[arg(long, value_name = "ETCD")]
    beside: Option<PathBuf>,
    /// Limits that the run must meet: gap=1s,lost=0
    #[arg(long, default_value = "")]
    expect: Expectations,
    /// Directory for history, logs and report; by default a new one in the current directory
    #[arg(long)]
    out: Option<PathBuf>,
    /// Your own client command, run repeatedly; it finds the members in ETCDCTL_ENDPOINTS
    #[arg(last = true, value_name = "COMMAND")]
    own: Vec<String>,
}

#[derive(Subcommand)]
enum Command {
    /// List the faults
    Faults,
    /// Check a history again
    Check {
        history: PathBuf,
        #[arg(long, default_value = "")]
        expect: Expectations,
    },
    /// Regenerate the report of a history, in its directory
    Report { history: PathBuf },
    /// Shrink a history to the requests that its first violation needs, and print them
    Shrink {
        history: PathBuf,
        /// Path of the shrunk history; by default beside the original
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// Print a history in the notation of Jepsen's own tools (EDN)
    Export { history: PathBuf },
    /// Run whole members in one thread on simulated time, network and disks, from a seed
    Sim(SimArgs),
    /// Remove the processes and directories that killed runs left behind
    Clean,
    /// Kill the leader of a local cluster with SIGKILL under load and measure what clients notice
    Failover(failover::Args),
    #[command(hide = true)]
    Guard { dir: PathBuf },
}

#[derive(clap::Args)]
struct SimArgs {
    /// Seed of the faults and requests; with --seeds, the first one
    #[arg(long)]
    seed: Option<u64>,
    /// How many seeds are run, one on each core at a time
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// How long to inject faults with each seed, in simulated time
    #[arg(long, default_value = "2m", value_parser = duration)]
    time: Duration,
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    /// Comma-separated fault names, with + between faults that happen together; by default any
    #[arg(long, value_delimiter = ',', value_name = "cut-power-all+slow-disks")]
    faults: Vec<sim::Faults>,
    /// Requests per simulated second, over all clients
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    rate: u32,
    /// Directory for the histories and reports of seeds that do not pass; by default a new one in the current directory
    #[arg(long)]
    out: Option<PathBuf>,
    /// Log level of the members, on standard error: info, debug
    #[arg(long, value_name = "LEVEL")]
    log: Option<String>,
}

/// Exit code for a usage error, the same as clap's.
const MISUSED: u8 = 2;
/// The same niceness as Raft's threads.
const NICENESS: i32 = -10;
/// Exit code if the harness failed, or its input is invalid.
const FAILED: u8 = 4;

fn main() -> ExitCode {
    let cli = Cli::parse();
    let is_failover = matches!(cli.command, Some(Command::Failover(_)));
    match dispatch(cli) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("pintle-jepsen: {error:#}");
            ExitCode::from(if is_failover { 1 } else { FAILED })
        }
    }
}

fn dispatch(cli: Cli) -> Result<u8> {
    match cli.command {
        None => {
            // The members' traffic passes through this process. On a busy machine it must not be slower than the
            // members, whose Raft threads also have a raised priority. Processes that the user starts must not inherit
            // that priority.
            let starts_others = cli.run.cluster.is_some() || !cli.run.endpoints.is_empty() || !cli.run.own.is_empty();
            let niceness = if starts_others { 0 } else { NICENESS };
            block_on_with(niceness, run(cli.run, cli.pintle))
        }
        Some(Command::Faults) => {
            FAULTS.iter().for_each(|fault| println!("{:<18}{}", fault.name, fault.what));
            Ok(0)
        }
        Some(Command::Check { history, expect }) => check(&history, &expect),
        Some(Command::Report { history }) => report(&history),
        Some(Command::Shrink { history, out }) => shorten(&history, out),
        Some(Command::Export { history }) => {
            export::edn(&history, BufWriter::new(std::io::stdout().lock()))?;
            Ok(0)
        }
        Some(Command::Sim(args)) => simulate(&args),
        Some(Command::Clean) => {
            let taken = seeds::places().iter().map(|place| guard::clean(place)).collect::<Result<Vec<_>>>()?.concat();
            taken.iter().for_each(|line| println!("{line}"));
            println!("{} runs had left something", taken.len());
            Ok(0)
        }
        Some(Command::Guard { dir }) => {
            guard::watch(&dir);
            Ok(0)
        }
        Some(Command::Failover(args)) => {
            let pintle = find_pintle(cli.pintle)?;
            let cluster = Cluster { pintle, name: cli.name, home: None };
            block_on(async { failover::run(&cluster, &args).await.map(|()| 0) })
        }
    }
}

fn block_on(work: impl Future<Output = Result<u8>>) -> Result<u8> {
    block_on_with(0, work)
}

fn block_on_with(niceness: i32, work: impl Future<Output = Result<u8>>) -> Result<u8> {
    if rustls::crypto::ring::default_provider().install_default().is_err() {
        eprintln!("the TLS provider was already chosen");
    }
    let begin = move || {
        if niceness != 0 {
            priority::set_niceness(niceness);
        }
    };
    begin();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).on_thread_start(begin).enable_all().build()?.block_on(work)
}

/// The pintle binary that was named, or the first default that exists.
fn find_pintle(named: Option<PathBuf>) -> Result<PathBuf> {
    if let Some(path) = named {
        return Ok(path);
    }
    let beside = std::env::current_exe().ok().map(|program| program.with_file_name("pintle"));
    let in_path = std::env::var_os("PATH").map(|path| std::env::split_paths(&path).collect::<Vec<_>>());
    let in_path = in_path.unwrap_or_default().into_iter().map(|dir| dir.join("pintle"));
    let mut candidates = std::iter::once(PathBuf::from("target/release/pintle")).chain(beside).chain(in_path);
    candidates.find(|path| path.is_file()).context("no pintle binary found; name one with --pintle PATH")
}

async fn run(args: RunArgs, pintle: Option<PathBuf>) -> Result<u8> {
    let guard = Guard::begin(&std::env::temp_dir())?;
    let code = guarded(&args, pintle, &guard).await;
    guard.end();
    code
}

fn simulate(args: &SimArgs) -> Result<u8> {
    if let Some(level) = &args.log {
        telemetry::init(level, telemetry::Format::Text, &[])?;
    }
    let seed = args.seed.unwrap_or_else(|| pintle_base::rng::below(1_000_000));
    let out = out_dir(args.out.as_ref());
    let mut command = format!("--time {}s --members {} --rate {}", args.time.as_secs_f64(), args.members, args.rate);
    if !args.faults.is_empty() {
        let names: Vec<String> = args.faults.iter().map(ToString::to_string).collect();
        command.push_str(&format!(" --faults {}", names.join(",")));
    }
    let (members, faults) = (usize::from(args.members), args.faults.clone());
    let plan =
        sim::Plan { seed, time: args.time, members, rate: args.rate, value_bytes: 64, api: true, faults, command };
    let guard = Guard::begin(&seeds::place())?;
    let total = seeds::run_all(&plan, args.seeds, guard.dir(), &out);
    guard.end();
    let _ = std::fs::remove_dir(&out); // it stays if something is in it
    let seeds::Total { seeds, acknowledged_writes, faults, violated, unknown } = total?;
    let hours = args.time.as_secs_f64() / 3600.0 * seeds as f64;
    println!(
        "{seeds} seeds, {hours:.2} simulated hours, {acknowledged_writes} acknowledged writes, {faults} faults: {violated} violated, {unknown} unknown"
    );
    Ok(match (violated, unknown) {
        (0, 0) => Outcome::Passed.exit_code(),
        (0, _) => Outcome::Unknown.exit_code(),
        _ => Outcome::Violated.exit_code(),
    })
}

/// The requested output directory, or a new one in the current directory.
fn out_dir(named: Option<&PathBuf>) -> PathBuf {
    named.cloned().unwrap_or_else(|| results::new_dir(Path::new("."), &jiff::Timestamp::now().to_string()))
}

/// The systems under test: external members, or pintle and optionally an etcd for comparison.
async fn systems(args: &RunArgs, pintle: Option<PathBuf>, guard: &Guard) -> Result<Vec<System>> {
    if let Some(name) = &args.cluster {
        let cluster = Cluster { pintle: find_pintle(pintle)?, name: name.clone(), home: None };
        return Ok(vec![System::Elsewhere(local::members(&cluster).await?)]);
    }
    if !args.endpoints.is_empty() {
        // Accept URLs, as in ETCDCTL_ENDPOINTS.
        let plain = |endpoint: &String| endpoint.rsplit("://").next().unwrap_or(endpoint).to_owned();
        let (endpoints, security) = (args.endpoints.iter().map(plain).collect(), security(args)?);
        let (kill, start) = (args.kill.clone(), args.start.clone());
        let signals = kill.as_ref().is_some_and(|command| command.contains("SIGNAL"));
        let elsewhere = Elsewhere { endpoints, security, kill, start, signals, api: None };
        return Ok(vec![System::Elsewhere(elsewhere)]);
    }
    let able = |what: &str, tried: Result<()>| {
        tried.map_err(|error| println!("members have no {what} of their own: {error:#}")).is_ok()
    };
    let (hosts, disks) = (able("hosts", hosts::check()), able("disks", disks::check(guard.dir())));
    let programs = std::iter::once(Program::pintle(find_pintle(pintle)?)).chain(args.beside.clone().map(Program::etcd));
    Ok(programs.map(|program| System::Here { program, hosts, disks }).collect())
}

fn security(args: &RunArgs) -> Result<Security> {
    let Some(authority) = &args.cacert else { return Ok(Security::default()) };
    let read = |path: &PathBuf| std::fs::read(path).with_context(|| format!("read {}", path.display()));
    let authority = read(authority)?;
    let own = match (&args.cert, &args.key) {
        (Some(certificate), Some(key)) => Some((read(certificate)?, read(key)?)),
        _ => None,
    };
    let own = own.as_ref().map(|(certificate, key)| (certificate.as_slice(), key.as_slice()));
    Ok(Security(Some(tls::client_config(&authority, own)?)))
}

async fn guarded(args: &RunArgs, pintle: Option<PathBuf>, guard: &Guard) -> Result<u8> {
    let systems = systems(args, pintle, guard).await?;
    let members = match systems.first() {
        Some(System::Elsewhere(elsewhere)) => elsewhere.endpoints.len(),
        _ => usize::from(args.members),
    };
    for system in &systems {
        if let Err(error) = Schedule::new(0, system.able(members), &args.faults) {
            eprintln!("pintle-jepsen: {error}");
            return Ok(MISUSED);
        }
    }
    let seed = args.seed.unwrap_or_else(|| pintle_base::rng::below(1_000_000));
    let out = out_dir(args.out.as_ref());
    std::fs::create_dir_all(&out).with_context(|| format!("create {}", out.display()))?;
    let stop = CancellationToken::new();
    tokio::spawn(end_on_signals(stop.clone()));

    let mut runs = Vec::new();
    for system in systems {
        let (name, history) = (system.name(), out.join(format!("{}.jsonl", system.name())));
        println!("{name}, {members} members, seed {seed}: {} of faults", seconds(args.time));
        let ran = run_plan(&plan(args, system, members, seed), &history, guard, stop.clone()).await;
        let broken = || format!("the run with {name} broke off; its history is {}", history.display());
        runs.extend(ran.with_context(broken)?);
    }
    let runs: Vec<_> = runs.iter().map(|(ran, history)| (ran, history.as_path())).collect();
    let judgements = results::write(&out, &runs, &args.expect)?;
    for ((ran, _), judgement) in runs.iter().zip(&judgements) {
        println!("{}: {}", ran.opening.system, judgement.sentence);
        let own = &ran.summary.commands;
        if own.runs > 0 {
            let outage = seconds(Duration::from_micros(own.longest_outage));
            println!("your command: {} runs, {} failed, longest outage {outage}", own.runs, own.failed);
        }
    }
    println!("report: {}", out.join("report.html").display());
    // etcd runs only for comparison: pintle's verdict decides.
    let decisive = if args.beside.is_some() { &judgements[..1] } else { &judgements[..] };
    let outcomes = || decisive.iter().map(|judgement| judgement.outcome);
    let worst = outcomes().find(|outcome| *outcome == Outcome::Violated).or_else(|| outcomes().max());
    Ok(worst.map_or(FAILED, Outcome::exit_code))
}

fn plan(args: &RunArgs, system: System, members: usize, seed: u64) -> Plan {
    let mut command = format!(
        "pintle-jepsen --seed {seed} --time {}s --rate {} --value-bytes {}",
        args.time.as_secs_f64(),
        args.rate,
        args.value_bytes
    );
    let timing = (args.heartbeat_interval, args.election_timeout);
    command.push_str(&match &system {
        System::Elsewhere(elsewhere) => match &args.cluster {
            Some(name) => format!(" --cluster {name}"),
            None => format!(" --endpoints {}", elsewhere.endpoints.join(",")),
        },
        System::Here { .. } => {
            format!(" --members {members} --heartbeat-interval {} --election-timeout {}", timing.0, timing.1)
        }
    });
    if !args.faults.is_empty() {
        command.push_str(&format!(" --faults {}", args.faults.join(",")));
    }
    Plan {
        system,
        members,
        heartbeat: args.heartbeat_interval,
        election: args.election_timeout,
        time: args.time,
        rate: args.rate,
        value_bytes: args.value_bytes as usize,
        seed,
        faults: args.faults.clone(),
        command,
        own: args.own.clone(),
    }
}

/// The first Ctrl-C ends the run cleanly. The second exits at once, and the guard process cleans up.
async fn end_on_signals(stop: CancellationToken) {
    if tokio::signal::ctrl_c().await.is_ok() {
        eprintln!("the run ends; Ctrl-C again to leave at once");
        stop.cancel();
        let _ = tokio::signal::ctrl_c().await;
        std::process::exit(130);
    }
}

fn check(history: &Path, expected: &Expectations) -> Result<u8> {
    let ran = results::read(history)?;
    let evaluated = evaluate(&ran, expected);
    println!("{}", evaluated.sentence);
    evaluated.reasons.iter().skip(1).for_each(|reason| println!("{reason}"));
    Ok(evaluated.outcome.exit_code())
}

fn shorten(history: &Path, out: Option<PathBuf>) -> Result<u8> {
    let out = out.unwrap_or_else(|| history.with_extension("short.jsonl"));
    println!("leaving out requests; this takes a minute at most");
    let Some(shrunk) = shrink::shrink(history, &out)? else {
        println!("the history shows no violation");
        return Ok(0);
    };
    println!(
        "{}\n{} requests are left of {}, in {}:",
        shrunk.violation.text,
        shrunk.requests,
        shrunk.before,
        out.display()
    );
    story::lines(&out)?.iter().for_each(|line| println!("{line}"));
    Ok(Outcome::Violated.exit_code())
}

fn report(history: &Path) -> Result<u8> {
    let dir = history.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let evaluated = results::write(dir, &[(&results::read(history)?, history)], &Expectations::default())?;
    let Some(evaluated) = evaluated.first() else { bail!("the history has no verdict") };
    println!("{}\nreport: {}", evaluated.sentence, dir.join("report.html").display());
    Ok(if evaluated.outcome == Outcome::Violated { 1 } else { 0 })
}
