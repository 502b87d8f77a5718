//! `bench store`: compares this store with etcd, alternately on the same machine and with the same client.
//!
//! Every result is reported for both systems, and request results are medians over the runs. Each run starts a fresh
//! cluster with fresh data, and the order of the systems alternates between runs.

mod chart;
mod failover;
mod lifecycle;
mod load;
mod plan;
mod report;
mod requests;
mod systems;
mod watch;
mod wire;

use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use pintle_base::clock;
use pintle_proto::etcdserverpb::lease_client::LeaseClient;
use pintle_proto::etcdserverpb::{LeaseLeasesRequest, LeaseRevokeRequest};

use self::plan::{Row, Sizes};
use self::report::Report;
use self::requests::Data;
use self::systems::{Cluster, System};
use self::watch::Watchers;
use super::directory::Directory;
use super::stats::Stats;
use super::{or_interrupted, usage};

pub use self::plan::Args;

/// The name prefix of a run's directory in the system's temporary directory.
const PREFIX: &str = "pintle-bench-store-";
/// The pause between measurements, so that one does not affect the next.
const COOL_DOWN: Duration = Duration::from_millis(200);

/// One measurement of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Case {
    pub members: usize,
    pub row: Row,
    /// The number of clients or watchers.
    pub clients: usize,
}

pub async fn run(args: Args) -> Result<()> {
    or_interrupted(compare(args)).await
}

async fn compare(args: Args) -> Result<()> {
    let sizes = Sizes::of(&args)?;
    let systems = [System::pintle()?, System::etcd(&args.against)];
    let version = systems[1].version()?;
    if sizes.has(Row::Database) {
        for system in &systems {
            system.check_tools().await?;
        }
    }
    let root = Directory::new(std::env::temp_dir().join(format!("{PREFIX}{}", std::process::id())))?;
    if statfs(&root.0).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC) {
        eprintln!("warning: {} is a tmpfs, so nothing is written to disk; set TMPDIR", root.0.display());
    }
    println!("pintle {} against {version}", pintle_base::build::version());
    let mut report = Report::new(&version, sizes.clone());
    if sizes.rows.iter().any(|row| row.is_of_requests()) {
        requests(&systems, &sizes, &root, &mut report).await?;
        write(&args, &report)?;
    }
    lifecycles(&systems, &sizes, &root, &mut report, &|report| write(&args, report)).await?;
    print!("{}", report.text());
    Ok(())
}

/// Writes the requested output files with the results so far, so that an interrupted run leaves them.
fn write(args: &Args, report: &Report) -> Result<()> {
    if let Some(path) = &args.svg {
        std::fs::write(path, report.svg()).with_context(|| format!("draw to {}", path.display()))?;
    }
    if let Some(path) = &args.markdown {
        // The Markdown file links to the chart if both are in the same directory.
        let picture = args.svg.as_ref().filter(|svg| svg.parent() == path.parent()).and_then(|svg| svg.file_name());
        let picture = picture.map(|name| name.to_string_lossy());
        std::fs::write(path, report.markdown(picture.as_deref()))
            .with_context(|| format!("write to {}", path.display()))?;
    }
    super::write_json(args.json.as_deref(), &report.json())
}

/// Runs all request measurements the requested number of times, alternating between the systems.
async fn requests(systems: &[System; 2], sizes: &Sizes, root: &Directory, report: &mut Report) -> Result<()> {
    for run in 0..sizes.runs {
        for &members in &sizes.members {
            for turn in 0..2 {
                let which = (run + turn) % 2;
                let system = &systems[which];
                eprintln!("run {} of {}: requests to {members} members of {}", run + 1, sizes.runs, system.name);
                let dir = root.0.join(system.name);
                let mut cluster = system.new_cluster(members, &dir)?;
                cluster.start().await?;
                one_cluster(&mut cluster, members, sizes, |case, stats| report.add(case, which, stats)).await?;
            }
        }
    }
    Ok(())
}

/// All measurements of requests with one cluster.
async fn one_cluster(
    cluster: &mut Cluster,
    members: usize,
    sizes: &Sizes,
    mut add: impl FnMut(Case, Stats),
) -> Result<()> {
    let data = Data { keys: sizes.load_keys, value_bytes: sizes.value_bytes };
    load::fill(&cluster.addresses().await?, data, 1, &format!("fill {}", cluster.system.name)).await?;
    let cases = sizes.cases(members);
    for (at, &case) in cases.iter().enumerate() {
        let Case { row, clients, .. } = case;
        let stats = measure(cluster, case, data, sizes.time).await;
        let stats = stats.with_context(|| format!("{} of {}", row.name(), cluster.system.name))?;
        let (name, what) = (row.name(), row.clients());
        let Stats { per_second, p99_ms, .. } = stats;
        let left = cases.len() - at - 1;
        eprintln!("    {name:<12} {clients:>6} {what:<8} {per_second:>9.0}/s  p99 {p99_ms:>8.2} ms   {left} more");
        add(case, stats);
    }
    Ok(())
}

async fn measure(cluster: &mut Cluster, case: Case, data: Data, time: Duration) -> Result<Stats> {
    let addresses = cluster.addresses().await?;
    let me = i32::try_from(std::process::id())?;
    let mut watchers = match case.row.watched_keys() {
        Some(keys) => Some(Watchers::create(&addresses, case.clients, keys).await?),
        None => None,
    };
    let (before, synced, own) = (cluster.usage(), cluster.syncs().await?, usage::seconds(me));
    let measurement = match (&mut watchers, case.row.workload()) {
        (Some(watchers), _) => watchers.events(time).await?,
        (None, Some(workload)) => load::run(&workload, &addresses, case.clients, time, data).await?,
        (None, None) => anyhow::bail!("{} is no load", case.row.name()),
    };
    let (after, synced_after, own_after) = (cluster.usage(), cluster.syncs().await?, usage::seconds(me));
    drop(watchers);
    if case.row == Row::KeepAlive {
        revoke_all(cluster).await.context("end the leases of a benchmark")?;
    }
    clock::sleep(COOL_DOWN).await;
    let mut stats = Stats::of(&measurement.samples, measurement.elapsed);
    let count = measurement.samples.len().max(1) as f64;
    stats.cpu_us = (after.cpu_seconds - before.cpu_seconds).max(0.0) * 1e6 / count;
    stats.client_cpu_us = (own_after - own).max(0.0) * 1e6 / count;
    stats.memory_mb = after.memory_bytes as f64 / 1e6;
    stats.disk_mb = after.disk_bytes as f64 / 1e6;
    stats.syncs_per_second = (synced_after - synced) / measurement.elapsed.as_secs_f64();
    Ok(stats)
}

/// Revokes all leases, which would otherwise expire in the middle of another measurement.
async fn revoke_all(cluster: &Cluster) -> Result<()> {
    let mut client = LeaseClient::new(cluster.channel().await?);
    let leases = client.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
    for lease in leases {
        client.lease_revoke(LeaseRevokeRequest { id: lease.id }).await?;
    }
    Ok(())
}

/// Runs each lifecycle scenario once per system, and calls `save` when both have completed it.
async fn lifecycles(
    systems: &[System; 2],
    sizes: &Sizes,
    root: &Directory,
    report: &mut Report,
    save: &dyn Fn(&Report) -> Result<()>,
) -> Result<()> {
    let many: Vec<Row> =
        [Row::Memory, Row::Restart, Row::Compaction].into_iter().filter(|row| sizes.has(*row)).collect();
    if !many.is_empty() {
        let mut both = Vec::new();
        for system in systems {
            eprintln!("{} keys in {}", sizes.keys, system.name);
            let points = lifecycle::many_keys(system, sizes, &many, &root.0.join(system.name)).await;
            both.push(points.with_context(|| format!("many keys in {}", system.name))?);
        }
        report.pair(both);
        save(report)?;
    }
    for &gb in sizes.gb.iter().filter(|_| sizes.has(Row::Database)) {
        let mut both = Vec::new();
        for system in systems {
            eprintln!("{gb} GB in {}", system.name);
            let directory = Directory::new(root.0.join(system.name))?;
            let points = lifecycle::large(system, gb, sizes, &directory.0).await;
            both.push(points.with_context(|| format!("{gb} GB in {}", system.name))?);
        }
        report.pair(both);
        save(report)?;
    }
    if sizes.has(Row::Failover) {
        let mut both = Vec::new();
        for system in systems {
            eprintln!("{} kills of the leader of {}, with each timing", sizes.kills, system.name);
            let points = failover::failovers(system, sizes, &root.0.join(system.name)).await;
            both.push(points.with_context(|| format!("kill leaders of {}", system.name))?);
        }
        report.pair(both);
        save(report)?;
    }
    if sizes.has(Row::Overwrite) {
        let mut both = Vec::new();
        for system in systems {
            eprintln!("{} keys of {}, overwritten {} times", sizes.overwrite_keys, system.name, sizes.overwrite_times);
            let points = lifecycle::overwritten(system, sizes, &root.0.join(system.name)).await;
            both.push(points.with_context(|| format!("overwrite keys of {}", system.name))?);
        }
        report.pair(both);
        save(report)?;
    }
    Ok(())
}
