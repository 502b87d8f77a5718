//! The availability benchmark: elections, failed writes and the longest outage of pintle beside etcd, with default
//! settings, under lasting conditions.
//!
//! Each system gets a new cluster of three for each set of conditions, behind the same TCP links. Its faults follow each
//! other, with a recovery in between. Responses are not checked; an ordinary run with `--conditions` does that.

mod table;

use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use futures::future::join_all;
use nix::sys::signal::Signal;
use pintle_base::clock::{self, Instant};
use pintle_base::task::Group;

use self::table::{Cell, Measurement, has_failed_over, longest_outage};
use crate::conditions::Conditions;
use crate::evaluation::{Outcome, duration, seconds};
use crate::guard::Guard;
use crate::history::{self, Request};
use crate::nodes::{Layout, Nodes, Program};
use crate::objects::Server;
use crate::operator::admin::{leader, retry};
use crate::port::Port;
use crate::progress;
use crate::session::WHOLE;
use crate::whole::{Shape, WholeCluster};

const MEMBERS: usize = 3;
const DEFAULT_CONDITIONS: [&str; 10] = [
    "none",
    "sync=30ms",
    "sync=100ms",
    "sync=250ms",
    "sync=700ms",
    "rtt=60ms",
    "rtt=130ms",
    "rtt=250ms",
    "cpu=5%",
    "lookup=1s",
];
/// etcdctl's default.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Writes begin this long before the fault, so that some are in flight when it happens.
const LEAD_IN: Duration = Duration::from_secs(3);
/// Writes continue this long after the old leader is resumed or started, which may disturb the others.
const AFTERMATH: Duration = Duration::from_secs(3);
/// A cell is measured again if the leader changes just before its fault, which would then hit a follower.
const CELL_ATTEMPTS: usize = 3;
/// All writes of a cell are kept in memory.
const LONGEST_CELL: Duration = Duration::from_secs(600);

#[derive(clap::Args)]
pub struct Args {
    /// The etcd binary to compare with
    #[arg(long, value_name = "ETCD")]
    beside: Option<PathBuf>,
    /// The conditions of some rows, such as sync=100ms,rtt=60ms; repeat the flag for more rows
    #[arg(long, default_values = DEFAULT_CONDITIONS)]
    conditions: Vec<Conditions>,
    /// Comma-separated faults, each of which is a row under all conditions
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["none", "kill-leader", "pause-leader"])]
    faults: Vec<LeaderFault>,
    /// Comma-separated columns: pintle's store alone, and whole servers with writes through the Kubernetes API
    #[arg(long, value_enum, value_delimiter = ',', default_values = ["store", "servers"])]
    systems: Vec<Subject>,
    /// How long the fault of each cell lasts
    #[arg(long, default_value = "20s", value_parser = duration)]
    time: Duration,
    /// Measurements of each cell, of which the table shows the medians
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=99))]
    repeats: u8,
    /// Writes per second
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=200))]
    rate: u32,
    /// Directory for the table and the members' logs; by default a new one in the current directory
    #[arg(long)]
    pub out: Option<PathBuf>,
}

impl Args {
    /// Fails if the benchmark cannot run with these flags.
    pub fn check(&self) -> Result<()> {
        ensure!(self.time <= LONGEST_CELL, "--time is at most {} s", LONGEST_CELL.as_secs());
        self.conditions.iter().try_for_each(Conditions::check_permissions)
    }

    /// The time between two writes.
    fn period(&self) -> Duration {
        Duration::from_secs(1) / self.rate
    }
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LeaderFault {
    None,
    KillLeader,
    PauseLeader,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Subject {
    Store,
    Servers,
}

struct Column {
    program: Program,
    subject: Subject,
}

/// Measures all cells, prints the table row by row, and saves it in `out`. The outcome is "violated" if a cell of
/// pintle is worse than etcd's, and otherwise "unknown" if any cell is unavailable or had no failover.
///
/// # Errors
/// If the harness itself fails, or a condition has no effect.
pub async fn run(args: &Args, pintle: &Path, out: &Path, guard: &Guard) -> Result<Outcome> {
    let etcd = args.beside.clone().map(|path| Column { program: Program::etcd(path), subject: Subject::Store });
    let own = args.systems.iter().map(|&subject| Column { program: Program::pintle(pintle.to_owned()), subject });
    let columns: Vec<Column> = etcd.into_iter().chain(own).collect();

    let mut page = heading(args, &columns)?;
    print!("{page}");
    fs::create_dir_all(out).with_context(|| format!("create {}", out.display()))?;

    let mut outcome = Outcome::Passed;
    for conditions in &args.conditions {
        let mut results = Vec::new();
        for column in &columns {
            results.push(measure_cluster(args, column, *conditions, out, guard).await?);
        }

        for (row, fault) in args.faults.iter().enumerate() {
            let mut line = format!("| {conditions} | {} |", name_of(fault));
            for cell in results.iter().map(|cells| cells[row]) {
                if args.beside.is_some() && cell.is_worse_than(results[0][row], args.period()) {
                    outcome = Outcome::Violated;
                    line.push_str(&format!(" **{cell}** |"));
                } else {
                    line.push_str(&format!(" {cell} |"));
                }
                if !matches!(cell, Cell::Measured(_)) && outcome == Outcome::Passed {
                    outcome = Outcome::Unknown;
                }
            }
            line.push('\n');
            print!("{line}");
            page.push_str(&line);
        }
        crate::results::save(out, "availability.md", &page)?;
    }
    Ok(outcome)
}

fn heading(args: &Args, columns: &[Column]) -> Result<String> {
    let mut text = format!(
        "Elections / failed writes / longest outage, with {} writes per second and faults of {}.\n",
        args.rate,
        seconds(args.time)
    );
    if args.repeats > 1 {
        text.push_str(&format!("Each figure is the median of {} measurements.\n", args.repeats));
    }
    if args.beside.is_some() {
        let tolerance = args.period().as_millis();
        text.push_str(&format!("Bold cells are worse than etcd's. Outages within {tolerance} ms count as equal.\n"));
    }

    text.push_str("\n| conditions | fault |");
    for Column { program, subject } in columns {
        text.push_str(&format!(" {}, {} |", program.version()?, name_of(subject)));
    }
    Ok(format!("{text}\n|---|---|{}\n", "---|".repeat(columns.len())))
}

fn name_of(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Creates a cluster, measures one cell for each fault, and removes the cluster.
async fn measure_cluster(
    args: &Args,
    Column { program, subject }: &Column,
    conditions: Conditions,
    out: &Path,
    guard: &Guard,
) -> Result<Vec<Cell>> {
    let label = format!("{}-{}-{conditions}", program.name, name_of(subject));
    let dir = std::path::absolute(guard.dir().join(program.name))?;
    let layout = Layout { members: MEMBERS, timing: (0, 0), dir: &dir, hosts: None, disks: false, clocks: false };
    let group = Group::new("availability");

    let (cluster, mut nodes) = match subject {
        Subject::Store => (None, Nodes::place(program, &layout, guard, &group).await?),
        Subject::Servers => {
            let shape = Shape { pintle: &program.path, first: &program.path, nodes: 0, layout: &layout, conditions };
            let (cluster, nodes, _) = WholeCluster::up(&shape, guard, &group).await?;
            (Some(cluster), nodes)
        }
    };
    nodes.use_default_settings()?;
    nodes.impose(conditions, &group)?;

    let stores = nodes.clients()?;
    let apis: Option<Vec<Server>> = cluster.as_ref().map(|cluster| cluster.apis_in("default"));
    let mut cells = Vec::new();
    let repeats = usize::from(args.repeats);
    for fault in args.faults.iter().flat_map(|fault| std::iter::repeat_n(fault, repeats)) {
        start_missing(&mut nodes).await?;
        let measured = match &apis {
            Some(apis) => measure_cell(args, &mut nodes, apis, *fault).await,
            None => measure_cell(args, &mut nodes, &stores, *fault).await,
        };
        match measured {
            Ok(cell) => {
                nodes.confirm_conditions().with_context(|| label.clone())?;
                cells.push(cell);
            }
            Err(error) => {
                eprintln!("{label}, fault {}: {error:#}", name_of(fault));
                cells.push(Cell::Unavailable);
                // A member that has exited by itself must not cost the following cells too.
                for member in 0..MEMBERS {
                    nodes.retire(member, WHOLE).await?;
                }
            }
        }
    }

    for (member, log) in (0..MEMBERS).filter_map(|member| nodes.log(member)).enumerate() {
        fs::copy(log, out.join(format!("{label}-m{member}.log"))).context("keep a log")?;
    }
    drop((nodes, cluster));
    group.stop(WHOLE).await.context("links do not end")?;
    fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
    Ok(cells.chunks(repeats).map(Cell::median).collect())
}

/// Starts or resumes the members that do not run.
async fn start_missing(nodes: &mut Nodes) -> Result<()> {
    for member in 0..MEMBERS {
        nodes.resume(member).await?;
        if nodes.is_down(member) {
            nodes.start(member).await?;
        }
    }
    Ok(())
}

async fn measure_cell<P: Port>(args: &Args, nodes: &mut Nodes, ports: &[P], fault: LeaderFault) -> Result<Cell> {
    for _ in 0..CELL_ATTEMPTS {
        if let Some(cell) = try_cell(args, nodes, ports, fault).await? {
            return Ok(cell);
        }
        eprintln!("the leader changed before {}, so this measurement is discarded", name_of(&fault));
    }
    bail!("no leader stayed for {} s, in {CELL_ATTEMPTS} attempts", LEAD_IN.as_secs())
}

/// Returns `None` if the leader changed before the fault.
async fn try_cell<P: Port>(args: &Args, nodes: &mut Nodes, ports: &[P], fault: LeaderFault) -> Result<Option<Cell>> {
    let clients = nodes.clients()?;
    wait_until_writable(nodes, ports).await?;
    let first_term = progress::leader_term(&clients).await?;
    let (victim, _) = retry("find the leader", || leader(&clients)).await?;

    // A write to a dead or paused member fails in any system, and would hide the differences.
    let mut targets = ports.to_vec();
    if fault != LeaderFault::None {
        targets.remove(victim);
    }

    let began = clock::now();
    let length = LEAD_IN + args.time + AFTERMATH;
    let offsets = (0..u32::MAX).map(|number| args.period() * number).take_while(|offset| *offset < length);
    let writes: Vec<_> =
        offsets.zip(targets.iter().cycle()).map(|(offset, port)| write_at(port, began, offset)).collect();
    let (responses, injected) = tokio::join!(join_all(writes), inject(nodes, fault, victim, began, args.time));
    let Some(fault_span) = injected? else { return Ok(None) };

    wait_until_writable(nodes, ports).await?;
    let acknowledged: Vec<Range<Duration>> = responses.iter().flatten().cloned().collect();
    let measurement = Measurement {
        elections: progress::leader_term(&clients).await?.saturating_sub(first_term),
        failed_writes: responses.len() - acknowledged.len(),
        longest_outage: longest_outage(acknowledged.iter().map(|write| write.end).collect(), LEAD_IN, length),
    };
    let is_complete = fault == LeaderFault::None || has_failed_over(&acknowledged, &fault_span);
    Ok(Some(if is_complete { Cell::Measured(measurement) } else { Cell::NoFailover(measurement) }))
}

/// Returns when the fault lasted, counted from `began`, or `None` if `victim` no longer led.
async fn inject(
    nodes: &mut Nodes,
    fault: LeaderFault,
    victim: usize,
    began: Instant,
    lasts: Duration,
) -> Result<Option<Range<Duration>>> {
    let end = LEAD_IN + lasts;
    if fault == LeaderFault::None {
        return Ok(Some(LEAD_IN..end));
    }

    clock::sleep(LEAD_IN).await;
    let client = nodes.clients()?.swap_remove(victim);
    if !retry("confirm the leader", || client.status(WRITE_TIMEOUT)).await?.status.leads {
        return Ok(None);
    }
    if fault == LeaderFault::KillLeader {
        nodes.end(victim, Signal::SIGKILL, WHOLE).await?;
    } else {
        nodes.pause(victim, WHOLE).await?;
    }

    let start = began.elapsed();
    // A throttled process takes a while to exit, which must not shorten the aftermath.
    clock::sleep_until(began + end).await;
    start_missing(nodes).await?;
    Ok(Some(start..end))
}

async fn wait_until_writable<P: Port>(nodes: &mut Nodes, ports: &[P]) -> Result<()> {
    for (member, port) in ports.iter().enumerate() {
        nodes.serves(member, WHOLE).await?;
        retry(&format!("write through m{member}"), || async { progress::send(port, &new_put()).await }).await?;
    }
    Ok(())
}

/// Sends one write at `offset`, without a retry. Returns when it was sent and acknowledged, counted from `began`.
async fn write_at(port: &impl Port, began: Instant, offset: Duration) -> Option<Range<Duration>> {
    clock::sleep_until(began + offset).await;
    // Boxed, so that the writes that still wait for their time stay small.
    let outcome = Box::pin(port.ask(&new_put(), WRITE_TIMEOUT)).await;
    matches!(outcome, history::Outcome::Done { .. }).then(|| offset..began.elapsed())
}

/// Each put has its own key, because concurrent updates of one Kubernetes object conflict.
fn new_put() -> Request {
    let key = format!("/pintle-jepsen/k{:016x}", pintle_base::rng::u64());
    Request::Put { key, value: "value".to_owned(), lease: 0 }
}
