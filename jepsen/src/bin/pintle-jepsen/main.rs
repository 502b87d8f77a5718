//! The `pintle-jepsen` command line.
//!
//! Without a subcommand it starts its own members, injects faults under load, and reports whether anything was lost,
//! stale or duplicated. Exit codes: 0 passed, 1 a guarantee was violated, 2 usage error, 3 inconclusive run, 4 the
//! harness itself failed.
#![allow(clippy::print_stderr, clippy::print_stdout)]
// Floats are used only for display.
#![allow(clippy::cast_precision_loss)]

mod args;
mod drill;
mod store;

use std::io::{self, BufWriter};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use pintle_base::{priority, telemetry};
use pintle_harness::availability;
use pintle_harness::conditions::Conditions;
use pintle_jepsen::cluster::Cluster;
use pintle_jepsen::drill::{Access, remove_namespace, write_report};
use pintle_jepsen::evaluation::{Expectations, Outcome, duration, evaluate};
use pintle_jepsen::guard::{self, Guard};
use pintle_jepsen::sim::seeds;
use pintle_jepsen::{export, failover, faults, results, shrink, sim, story};
use tokio_util::sync::CancellationToken;

use crate::args::RunArgs;

/// Simulated members use the same allocator as real ones.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Injects data centre faults into a replicated store, and checks every response.
///
/// Without a command: starts three members on this machine, injects faults for three minutes, prints a verdict in one
/// sentence, and writes an HTML report. With --kubeconfig: tests the failover of an installed Kubernetes cluster.
#[derive(Parser)]
#[command(name = "pintle-jepsen", version)]
struct Cli {
    /// The pintle binary; by default that of the same build in target/, then target/release/pintle, then one beside this
    /// binary, then one in PATH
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
    /// Regenerate the report of a history or of a drill.json, in its directory
    Report {
        history: PathBuf,
        /// Another history or drill.json to compare it with
        #[arg(long, value_name = "FILE")]
        beside: Option<PathBuf>,
    },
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
    /// Simulate how thousands of nodes come through leader kills and outages, where CPU time is no limit
    SimNodes {
        #[command(flatten)]
        args: sim::nodes::Args,
        /// Log level of the servers, on standard error: info, debug
        #[arg(long, value_name = "LEVEL")]
        log: Option<String>,
    },
    /// Simulate fencing under partitions, clock drift, hung agents, paused machines and leader changes
    SimFencing(sim::fencing::Args),
    /// Remove the processes and directories that killed runs left behind
    Clean,
    /// Kill the leader of a local cluster with SIGKILL under load and measure what clients notice
    Failover(failover::Args),
    /// Compare elections, failed writes and outages with etcd's, on slow disks, networks, name servers and CPUs
    Availability(availability::Args),
    #[command(hide = true)]
    Guard { dir: PathBuf },
    #[command(hide = true)]
    RemoveNamespace {
        #[arg(long)]
        kubeconfig: PathBuf,
        #[arg(long)]
        context: Option<String>,
        namespace: String,
    },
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
    /// Conditions of all seeds: none, or any of sync=100ms,rtt=60ms,jitter=10ms,loss=1%,lookup=1s,cpu=5%; by default
    /// the seed decides
    #[arg(long)]
    conditions: Option<Conditions>,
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
        // The workers must keep the rate of the load. The user's commands start from the main thread, at its priority.
        None if cli.run.drill.kubeconfig.is_some() => runtime(NICENESS)?.block_on(run(&cli.run, cli.pintle)),
        None => {
            // The members' traffic passes through this process. On a busy machine it must not be slower than the
            // members, whose Raft threads also have a raised priority. Processes that the user starts must not inherit
            // that priority.
            let RunArgs { cluster, endpoints, own, .. } = &cli.run;
            let starts_others = cluster.is_some() || !endpoints.is_empty() || !own.is_empty();
            let niceness = if starts_others { 0 } else { NICENESS };
            block_on_with(niceness, run(&cli.run, cli.pintle))
        }
        Some(Command::Faults) => {
            faults::all().for_each(|fault| println!("{:<18}{}", fault.name, fault.what));
            Ok(0)
        }
        Some(Command::Check { history, expect }) => check(&history, &expect),
        Some(Command::Report { history, beside }) => report(&history, beside.as_deref()),
        Some(Command::Shrink { history, out }) => shorten(&history, out),
        Some(Command::Export { history }) => match export::edn(&history, BufWriter::new(io::stdout().lock())) {
            // The reader has seen enough, as with `| head`.
            Err(error) if error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::BrokenPipe) => Ok(0),
            result => result.map(|()| 0),
        },
        Some(Command::Availability(args)) => block_on_with(NICENESS, compare_availability(&args, cli.pintle)),
        Some(Command::Sim(args)) => simulate(&args),
        Some(Command::SimNodes { args, log }) => simulate_nodes(&args, log.as_deref()),
        Some(Command::SimFencing(args)) => Ok(simulate_fencing(&args).exit_code()),
        Some(Command::Clean) => {
            let taken = seeds::places().iter().map(|place| guard::clean(place)).collect::<Result<Vec<_>>>()?.concat();
            taken.iter().for_each(|line| println!("{line}"));
            println!("runs cleaned up: {}", taken.len());
            Ok(0)
        }
        Some(Command::Guard { dir }) => {
            guard::watch(&dir);
            Ok(0)
        }
        Some(Command::RemoveNamespace { kubeconfig, context, namespace }) => {
            block_on(async { remove_namespace(&Access::new(kubeconfig, context), &namespace).await.map(|()| 0) })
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
    if niceness != 0 {
        priority::set_niceness(niceness);
    }
    runtime(niceness)?.block_on(work)
}

/// A runtime whose worker threads have this niceness.
fn runtime(niceness: i32) -> io::Result<tokio::runtime::Runtime> {
    if pintle_wire::tls::crypto_provider().install_default().is_err() {
        eprintln!("the TLS provider was already chosen");
    }
    let begin = move || {
        if niceness != 0 {
            priority::set_niceness(niceness);
        }
    };
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(2).on_thread_start(begin).enable_all().build()
}

/// The pintle binary that was named, or the first default that exists.
fn find_pintle(named: Option<PathBuf>) -> Result<PathBuf> {
    if let Some(path) = named {
        return Ok(path);
    }
    let beside = std::env::current_exe().ok().map(|program| program.with_file_name("pintle"));
    let in_path = std::env::var_os("PATH").map(|path| std::env::split_paths(&path).collect::<Vec<_>>());
    let in_path = in_path.unwrap_or_default().into_iter().map(|dir| dir.join("pintle"));

    // `make up` builds only the dev profile, so the release build beside it may be stale.
    let target = std::fs::canonicalize("target").ok();
    let same_build = beside.clone().filter(|path| target.is_some_and(|target| path.starts_with(target)));
    let release = PathBuf::from("target/release/pintle");

    let mut candidates = same_build.into_iter().chain([release]).chain(beside).chain(in_path);
    candidates.find(|path| path.is_file()).context("no pintle binary found; name one with --pintle PATH")
}

async fn run(args: &RunArgs, pintle: Option<PathBuf>) -> Result<u8> {
    if pintle.is_some() && (args.drill.kubeconfig.is_some() || !args.endpoints.is_empty()) {
        eprintln!("warning: --pintle has no effect, because this run starts no pintle");
    }
    let guard = Guard::begin(&std::env::temp_dir())?;
    let code = match &args.drill.kubeconfig {
        Some(kubeconfig) => drill::run(args, kubeconfig, &guard).await,
        None => store::run(args, pintle, &guard).await,
    };
    guard.end();
    code
}

async fn compare_availability(args: &availability::Args, pintle: Option<PathBuf>) -> Result<u8> {
    if let Err(error) = args.check() {
        eprintln!("pintle-jepsen: {error}");
        return Ok(MISUSED);
    }
    let pintle = find_pintle(pintle)?;
    let out = out_dir(args.out.as_ref());

    let guard = Guard::begin(&std::env::temp_dir())?;
    let outcome = availability::run(args, &pintle, &out, &guard).await;
    guard.end();

    let code = outcome?.exit_code();
    eprintln!("table and logs: {}", out.display());
    Ok(code)
}

fn seed(named: Option<u64>) -> u64 {
    named.unwrap_or_else(|| pintle_base::rng::below(1_000_000))
}

fn simulate(args: &SimArgs) -> Result<u8> {
    if let Some(faults) = args.faults.iter().find(|faults| faults.min_members() > usize::from(args.members)) {
        eprintln!("pintle-jepsen: {faults} needs {} members", faults.min_members());
        return Ok(MISUSED);
    }
    if let Some(level) = &args.log {
        telemetry::init(level, telemetry::Format::Text, &[])?;
    }
    let seed = seed(args.seed);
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
    let total = seeds::run_all_under(&plan, args.conditions, args.seeds, guard.dir(), &out);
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

fn simulate_fencing(args: &sim::fencing::Args) -> Outcome {
    match sim::fencing::run(args) {
        Ok(report) => {
            println!("{report}");
            Outcome::Passed
        }
        Err(violation) => {
            println!("{violation:#}");
            Outcome::Violated
        }
    }
}

fn simulate_nodes(args: &sim::nodes::Args, log: Option<&str>) -> Result<u8> {
    if let Some(level) = log {
        telemetry::init(level, telemetry::Format::Text, &[])?;
    }
    let guard = Guard::begin(&seeds::place())?;
    let report = sim::nodes::run(args, guard.dir(), &|line| eprintln!("{line}"));
    guard.end();
    let report = report?;
    println!("{report}");
    Ok(if report.not_ready == 0 { Outcome::Passed } else { Outcome::Violated }.exit_code())
}

/// The requested output directory, or a new one in the current directory.
fn out_dir(named: Option<&PathBuf>) -> PathBuf {
    named.cloned().unwrap_or_else(|| results::new_dir(Path::new("."), &jiff::Timestamp::now().to_string()))
}

/// The first Ctrl-C ends the run cleanly. The second exits at once, and the guard process cleans up.
fn stop_on_signal() -> CancellationToken {
    let stop = CancellationToken::new();
    let token = stop.clone();
    tokio::spawn(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            eprintln!("healing and ending the run; Ctrl-C again leaves that to a background process");
            token.cancel();
            if tokio::signal::ctrl_c().await.is_ok() {
                std::process::exit(130);
            }
        }
    });
    stop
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

fn report(history: &Path, beside: Option<&Path>) -> Result<u8> {
    let dir = history.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let evaluated = if history.extension().is_some_and(|extension| extension == "json") && !is_history(history) {
        write_report(history, beside)?
    } else {
        results::regenerate(dir, history, beside)?
    };
    println!("{}\nreport: {}", evaluated.sentence, dir.join("report.html").display());
    Ok(if evaluated.outcome == Outcome::Violated { 1 } else { 0 })
}

fn is_history(path: &Path) -> bool {
    pintle_jepsen::history::Reader::open(path).is_ok()
}
