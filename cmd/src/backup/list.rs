//! `pintle backup list`: the backups, and the catalogue of restorable moments.

use anyhow::Result;
use pintle_backup::name::BackupName;
use pintle_cluster::backup::catalogue::{HistoryId, Interval};
use pintle_cluster::backup::copies::{Copies, Location};
use pintle_cluster::backup::restorable::Listing;
use pintle_cluster::restore::recover;
use pintle_cluster::view::Branch;
use pintle_common::admin_api::BackupEntry;
use pintle_common::exit::{self, Exit};
use pintle_common::output::Format;
use pintle_common::progress::{Output, Progress, megabytes};

use super::source::SourceArgs;
use crate::admin;
use crate::server::ServerConfig;

/// Needs neither a running cluster nor the secret.
pub(super) async fn of_source(location: &str, reading: &SourceArgs) -> Result<Listing> {
    let target = reading.source(location)?.target;
    let secret = match reading.given_secret()? {
        Some(secret) => Some(secret),
        None => reading.secret(&ServerConfig::default().pki_dir).ok(),
    };

    let mut copies = Copies::default();
    let progress = Progress::new(Output::Text);
    let step = progress.begin("catalogue");
    let errors = progress.during(&step, copies.add(vec![Location::Target(target)])).await;
    progress.clear();

    let errors = errors.iter().map(|error| format!("{error:#}")).collect();
    let listing = recover::listing(copies, errors, secret).await;
    Ok(listing)
}

pub(super) fn print(listing: &Listing, output: Format) -> Result<()> {
    output.print(listing, || {
        admin::print_table(["NAME", "TAKEN", "SIZE", "IN"], listing.files.backups.iter().map(backup_row));

        // The single moments are those of the backups above.
        let spans: Vec<&Interval> = listing.intervals.iter().filter(|it| it.from < it.to).collect();
        if !spans.is_empty() {
            println!();
            let rows = spans.into_iter().map(|interval| interval_row(interval, listing));
            admin::print_table(["RESTORABLE FROM", "TO", "HISTORY", "NOTE"], rows);
        }
    })?;

    if listing.files.errors.is_empty() {
        return Ok(());
    }
    Err(exit::with(Exit::Unhealthy, listing.files.errors.join("; ")))
}

fn backup_row(backup: &BackupEntry) -> [String; 4] {
    let age = BackupName::parse(&backup.name).map(|name| admin::ago(name.time)).unwrap_or_default();
    [backup.name.clone(), age, megabytes(backup.bytes), backup.targets.join(" ")]
}

fn interval_row(interval: &Interval, listing: &Listing) -> [String; 4] {
    let history = listing.histories.iter().find(|history| history.id == interval.history.0);
    let mut notes = Vec::from_iter(history.and_then(|history| history.branch.as_ref()).map(describe));
    if listing.locked.contains(&interval.history) {
        notes.push("needs another backup secret".to_owned());
    }
    if interval.is_estimated {
        notes.push("recorded by an earlier release".to_owned());
    }

    let (from, to) = interval.rounded();
    [from.to_string(), to.to_string(), interval.history.to_string(), notes.join("; ")]
}

fn describe(branch: &Branch) -> String {
    let kind = if branch.is_rehearsal { "rehearsal" } else { "restored" };
    let point = match branch.time {
        Some(time) => format!("{time:.0}"),
        None => format!("revision {}", branch.revision),
    };
    match branch.parent {
        0 => format!("{kind} from {point}"),
        parent => format!("{kind} from {} at {point}", HistoryId(parent)),
    }
}
