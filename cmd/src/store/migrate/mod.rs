//! `pintle store migrate`: copies the contents of an etcd, or of its snapshot, into a store through the client API.
//!
//! Flow: [`source`] (one revision, page by page) → [`target`] (transactions) → comparison → [`report`], which lists
//! what was and was not preserved.
//!
//! The source is only read. A target that has keys is refused without `--overwrite`. With it the command is idempotent,
//! which is how an interrupted migration resumes.
//!
//! [`follow`] is the other mode, which keeps revisions and lets the source's clients go on writing.

mod auth;
mod file;
mod follow;
mod report;
mod slow_step;
mod source;
mod target;

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ::pintle_etcdctl;
use pintle_base::clock;
use pintle_etcdctl::grammar::Globals;
use pintle_etcdctl::print::{self, Format};
use pintle_etcdctl::settings::{Settings, TlsFiles, user};
use pintle_etcdctl::{Done, Failure, go};
use tokio::sync::mpsc;

use report::Report;
use source::Source;
use target::{Mode, Target};

/// The number of pages that are read ahead of the writes.
const PAGES_AHEAD: usize = 2;
/// The interval of progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub const HELP: &str = "\
With --follow, it loads a snapshot of a running etcd into an empty store, and then copies every revision, with leases,
users and roles. The target serves reads meanwhile. --switch-over compares hashes, stops the source's writes, and opens
the target. Leases do not expire there while the source may renew them; a background process ends that hold.
The same command continues an interrupted migration.

    pintle store migrate --follow --from-etcd http://etcd:2379 --to http://store:2379
    pintle store migrate --switch-over --from-etcd http://etcd:2379 --to http://store:2379

Without these flags, it copies all keys, values and leases as they were at one revision, compares what arrived, and
reports what could not be kept: revisions, versions and history of keys, users and roles (with the commands that
recreate them), alarms. The source goes on serving. Stop its writers first: later writes are not copied.

  From a running etcd, to a store on this machine:
    pintle store migrate --from-etcd https://etcd:2379 --from-cacert etcd-ca.crt --from-cert me.crt --from-key me.key \\
        --to https://store:2379 --cacert ca.crt --cert admin.crt --key admin.key
  From what `etcdctl snapshot save` wrote, or from a copy of a stopped member's member/snap/db:
    pintle store migrate --from-etcd backup.db --to 127.0.0.1:2379
    pintle store migrate --from-etcd db --skip-hash-check --to 127.0.0.1:2379
  To resume after an interruption, run the same command with --overwrite; existing keys are written again.

Warning: never copy into a running `pintle server`. Its controllers act on half-copied data, and can delete pods, PVCs
and volumes. To restore a Kubernetes cluster, follow docs/operate/restore.md.

Global flags are those of the target. Reading a snapshot takes memory for each of its keys, not for their values.
Exit codes: 0 all there, 1 not, 2 no connection, 128 wrong arguments.";

/// The flags that only a copy of one revision has.
const COPY_FLAGS: [&str; 4] = ["overwrite", "lease_ttl", "max_txn_ops", "skip_hash_check"];

#[derive(clap::Args)]
pub struct MigrateArgs {
    /// The source: endpoints of an etcd, separated by commas, or a snapshot file
    #[arg(long, value_name = "URL|SNAPSHOT", required = true)]
    pub from_etcd: String,
    /// The target; the same as --endpoints
    #[arg(long, value_name = "URLS")]
    pub to: Option<String>,
    /// Keep revisions, lease ids and users, and copy new revisions until stopped
    #[arg(long, conflicts_with_all = COPY_FLAGS)]
    pub follow: bool,
    /// Like --follow until the target has caught up; then stop the source's writes, and open the target
    #[arg(long, conflicts_with_all = COPY_FLAGS, conflicts_with = "follow")]
    pub switch_over: bool,
    /// Run as the background process of --switch-over, which passes the configuration on standard input
    #[arg(long, hide = true)]
    pub monitor_source: bool,
    /// Write into a store that already has keys; keys that the source lacks are left in place
    #[arg(long)]
    pub overwrite: bool,
    /// TTL of the copied leases: `remaining`, or `granted`, as if all were renewed now
    #[arg(long, value_name = "TIME", default_value = "remaining")]
    pub lease_ttl: String,
    /// Maximum number of keys in one transaction
    #[arg(long, value_name = "N", default_value_t = 128, value_parser = go::flag_int)]
    pub max_txn_ops: i64,
    /// Read a snapshot without verifying its checksum; a copied database has none
    #[arg(long)]
    pub skip_hash_check: bool,
    /// CA certificates that verify the source's certificate (PEM)
    #[arg(long, value_name = "FILE")]
    pub from_cacert: Option<String>,
    /// Client certificate for the source (PEM)
    #[arg(long, value_name = "FILE")]
    pub from_cert: Option<String>,
    /// Private key of --from-cert (PEM)
    #[arg(long, value_name = "FILE")]
    pub from_key: Option<String>,
    /// Do not verify the source's certificate
    #[arg(long)]
    pub from_insecure_skip_tls_verify: bool,
    /// NAME or NAME:PASSWORD at the source; the user must be able to read all keys
    #[arg(long, value_name = "USER")]
    pub from_user: Option<String>,
    /// Password of --from-user
    #[arg(long, value_name = "PASSWORD")]
    pub from_password: Option<String>,
}

pub async fn run(mut globals: Globals, args: MigrateArgs) -> Done {
    if let Some(to) = &args.to {
        if globals.endpoints.is_some() {
            return Err(Failure::bad_args("--to and --endpoints are the same: give one of them"));
        }
        globals.endpoints = Some(to.clone());
    }
    let settings = pintle_etcdctl::settings(globals)?;
    if args.monitor_source {
        return follow::monitor::run(&settings).await;
    }
    if args.follow || args.switch_over {
        if source::is_file(&args.from_etcd) {
            return Err(Failure::bad_args("only a running etcd can be followed; for a file, use `snapshot restore`"));
        } else if !matches!(settings.format, Format::Simple) {
            return Err(Failure::bad_feature("--follow and --switch-over report as simple"));
        }
        return follow::run(source_settings(&args, &settings)?, settings, args.switch_over).await;
    }
    if !matches!(settings.format, Format::Simple | Format::Json) {
        return Err(Failure::bad_feature("migrate reports as simple or json"));
    }
    let mode = Mode {
        remaining: match args.lease_ttl.as_str() {
            "remaining" => true,
            "granted" => false,
            other => return Err(Failure::bad_args(format!("--lease-ttl is remaining or granted, not {other:?}"))),
        },
        overwrite: args.overwrite,
        most: usize::try_from(args.max_txn_ops).unwrap_or_default().max(1),
    };
    let source = slow_step::run("opening the source", Source::open(&args, &settings)).await?;
    let target = Target::open(settings.clone(), mode).await?;
    let report = migrate(source, target, &settings).await?;
    print::out(match settings.format {
        Format::Json => report.json(),
        _ => report.text(),
    })?;
    if report.verified() { Ok(()) } else { Err(Failure::error("the target does not have what the source had")) }
}

/// Returns the connection settings for a source that is a running etcd.
fn source_settings(args: &MigrateArgs, target: &Settings) -> Result<Settings, Failure> {
    let endpoints = args.from_etcd.split(',').map(|url| url.trim().to_owned()).filter(|url| !url.is_empty());
    let tls = TlsFiles {
        authorities: args.from_cacert.clone(),
        certificate: args.from_cert.clone(),
        key: args.from_key.clone(),
        insecure_transport: true,
        skip_verify: args.from_insecure_skip_tls_verify,
    };
    let user = user(args.from_user.as_deref(), args.from_password.as_deref(), "Password at the source: ")?;
    Ok(Settings { endpoints: endpoints.collect(), tls, user, ..target.clone() })
}

async fn migrate(source: Source, target: Target, settings: &Settings) -> Result<Report, Failure> {
    let began = clock::now();
    let outline = slow_step::run("reading the leases and users", source.outline()).await?;
    let before = target.check_writable(outline.cluster).await?;
    let leases = slow_step::run("granting the leases", target.grant(&outline.leases)).await?;
    let done = Arc::new(Progress::default());
    let (pages, arriving) = mpsc::channel(PAGES_AHEAD);
    let running = source.running();
    let reading = tokio::spawn(source.read(pages));
    let writing = target.write(arriving, &leases, &done);
    let written = tokio::select! {
        written = writing => written?,
        never = report_progress(&done, outline.keys) => match never {},
    };
    reading.await.map_err(|error| Failure::error(error.to_string()))?;
    if clock::now() - began > REPORT_INTERVAL {
        eprintln!("{} keys are written; comparing", written.keys);
    }
    let there = slow_step::run("comparing", target.sum()).await?;
    let warning = match running {
        Some(source) => source.later_writes().await,
        None => None,
    };
    let to = settings.endpoints.join(",");
    Ok(Report { to, outline, before, leases, written, there, warning, took: clock::now() - began })
}

/// The keys and bytes written so far.
#[derive(Default)]
pub struct Progress {
    keys: AtomicU64,
    bytes: AtomicU64,
}

/// Prints the progress periodically.
async fn report_progress(done: &Progress, keys: u64) -> Infallible {
    let began = clock::now();
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        let (now, bytes) = (done.keys.load(Ordering::Relaxed), done.bytes.load(Ordering::Relaxed));
        eprintln!("{}", progress(now, keys, bytes, clock::now() - began));
    }
}

fn progress(now: u64, keys: u64, bytes: u64, took: Duration) -> String {
    let seconds = took.as_secs_f64().max(0.001);
    let rate = now as f64 / seconds;
    let share = if keys == 0 { 100.0 } else { 100.0 * now as f64 / keys as f64 };
    let left = match now {
        0 => "unknown".to_owned(),
        _ => {
            let left = (keys.saturating_sub(now) as f64 / rate).ceil() as u64;
            format!("{}:{:02}", left / 60, left % 60)
        }
    };
    let speed = go::size((bytes as f64 / seconds) as u64);
    format!("{now} of {keys} keys ({share:.0} %), {rate:.0} keys/s, {speed}/s, time left {left}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_reported_with_rate_and_time_left() {
        let message = progress(3000, 10_000, 6_000_000, Duration::from_secs(2));
        assert_eq!(message, "3000 of 10000 keys (30 %), 1500 keys/s, 3.0 MB/s, time left 0:05");
        let nothing = progress(0, 10, 0, Duration::from_secs(1));
        assert_eq!(nothing, "0 of 10 keys (0 %), 0 keys/s, 0 B/s, time left unknown");
        assert!(progress(0, 0, 0, Duration::ZERO).starts_with("0 of 0 keys (100 %)"));
    }
}
