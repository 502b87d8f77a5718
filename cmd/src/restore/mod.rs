//! `pintle restore`: a whole cluster on one stopped server ([`cluster`]), or one namespace in a running cluster.

mod cluster;
mod destination;
pub(crate) mod export;
pub(crate) mod import;

use std::path::PathBuf;

use anyhow::Result;
use jiff::Timestamp;
use pintle_common::admin_api::{self, Action, NamespaceRestore, RestoreReport, RestoredObject};
use pintle_common::exit::{self, Exit};
use pintle_common::progress::{Output, Progress};

use crate::access::AccessArgs;
use crate::admin::{self, Admin};
use crate::backup::source::SourceArgs;
use crate::join::NewServerArgs;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    pintle restore s3://backups/prod --secret-file secret     on a new machine, up to the last recorded change\n  \
    pintle restore --to 2026-12-27T10:15:00Z                  from this server's own backups\n  \
    pintle restore /var/lib/pintle                            go on from this server after the others are lost\n  \
    pintle restore --namespace shop --to 10m --dry-run        what was in shop ten minutes ago, and is gone")]
pub(crate) struct RestoreArgs {
    /// A backup or snapshot file, a directory or s3://BUCKET/PREFIX with backups, or a server's data directory
    /// [default: this server's backup directory]
    #[arg(required_unless_present = "to")]
    source: Option<String>,
    /// The point in time to restore: an RFC 3339 time, a duration before now such as 10m, or `latest`
    #[arg(long, value_name = "TIME", value_parser = moment)]
    to: Option<Timestamp>,
    /// The server's configuration file [default: server.yaml in --directory]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    machine: NewServerArgs,
    /// Recreate this namespace's deleted objects in the running cluster
    #[arg(short, long, requires = "to", value_name = "NAME", help_heading = "One namespace")]
    #[arg(conflicts_with_all = ["source", "config", "name", "address", "directory", "data_dir", "secret_file"])]
    namespace: Option<String>,
    /// Only show what is missing or different
    #[arg(long, requires = "namespace", help_heading = "One namespace")]
    dry_run: bool,
    #[command(flatten, next_help_heading = "One namespace")]
    access: AccessArgs,
    #[command(flatten)]
    reading: SourceArgs,
}

/// `latest` is the end of time.
fn moment(text: &str) -> Result<Timestamp, &'static str> {
    let now = Timestamp::now();
    let ago = || now.checked_sub(crate::units::duration(text.strip_suffix(" ago").unwrap_or(text))?).ok();
    match text.parse().ok().or_else(ago) {
        _ if text == "latest" => Ok(Timestamp::MAX),
        Some(time) if time > now => Err("this is in the future by this machine's clock"),
        Some(time) => Ok(time),
        None => Err("write a time with its zone, such as 2026-12-27T10:15:00Z; a time ago, such as 10m; or latest"),
    }
}

pub(crate) async fn run(args: RestoreArgs) -> Result<()> {
    match (&args.namespace, args.to) {
        (Some(namespace), Some(time)) => {
            let request = NamespaceRestore {
                namespace: namespace.clone(),
                time: time.min(Timestamp::now()),
                dry_run: args.dry_run,
            };
            restore_namespace(&Admin::open(&args.access).await?, &request).await
        }
        _ if args.access.is_given() => {
            let text =
                "a whole cluster is restored on a stopped server, not by a kubeconfig; did you mean --namespace?";
            Err(exit::with(Exit::Usage, text.to_owned()))
        }
        _ => cluster::run(&args).await,
    }
}

async fn restore_namespace(admin: &Admin, request: &NamespaceRestore) -> Result<()> {
    let progress = Progress::new(Output::Text);
    let step = progress.begin("namespace");
    let RestoreReport { objects } = progress.during(&step, admin.job(admin_api::RESTORES, request)).await?;
    let count = |action| objects.iter().filter(|object| object.action == action).count();
    let (created, unchanged, failed) = (count(Action::Created), count(Action::Unchanged), count(Action::Failed));
    progress
        .done(step, &format!("{} at {:.0}: {created} missing, {unchanged} unchanged", request.namespace, request.time));
    let row = |RestoredObject { object, action, detail }| {
        let action = match action {
            Action::Unchanged => return None,
            Action::Created if request.dry_run => "would be created",
            Action::Created => "created",
            Action::Differs => "differs, kept",
            Action::Skipped => "skipped",
            Action::Failed => "FAILED",
        };
        Some([object, action.to_owned(), detail])
    };
    admin::print_table(["OBJECT", "RESULT", "DETAIL"], objects.into_iter().filter_map(row));
    match failed {
        0 => Ok(()),
        _ => Err(exit::with(
            Exit::Failure,
            format!("{failed} objects were not restored; fix that, and run this command again"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_never_ambiguous_or_in_the_future() {
        assert_eq!(moment("2026-01-01T12:00:00+01:00"), Ok("2026-01-01T11:00:00Z".parse().expect("time")));
        for text in ["10m", "10m ago"] {
            assert_eq!(moment(text).expect(text).duration_until(Timestamp::now()).as_mins(), 10);
        }
        for text in ["2026-01-01T12:00:00", "2026-01-01", "9000-01-01T00:00:00Z", "10", "-5m", ""] {
            assert!(moment(text).is_err(), "{text}");
        }
    }
}
