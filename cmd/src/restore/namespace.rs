//! `pintle restore --namespace`: asks a running server to recreate a namespace's deleted objects, and prints its report.

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use pintle_cluster::restore::namespace::{Outcome, Report, Request};
use pintle_common::admin_api::{self, Action, RestoredObject};
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_common::progress::{Output, Progress};

use crate::access::AccessArgs;
use crate::admin::{self, Admin};

#[derive(clap::Args)]
pub(super) struct NamespaceArgs {
    /// Recreate this namespace's deleted objects and volumes in the running cluster
    #[arg(short, long, requires = "to", value_name = "NAME", help_heading = "One namespace")]
    #[arg(conflicts_with_all = ["source", "config", "name", "address", "directory", "data_dir", "secret_file"])]
    pub(super) namespace: Option<String>,
    /// Only show what is missing or different, and whether the volumes' data is still there
    #[arg(long, requires = "namespace", help_heading = "One namespace")]
    dry_run: bool,
    /// Start workloads even if the data of their volumes is gone
    #[arg(long, requires = "namespace", help_heading = "One namespace")]
    allow_empty_volumes: bool,
    /// Leave out an object, or all objects of a kind; can be repeated
    #[arg(long, requires = "namespace", value_name = "KIND[/NAME]", help_heading = "One namespace")]
    skip: Vec<String>,
    #[command(flatten, next_help_heading = "One namespace")]
    pub(super) access: AccessArgs,
}

pub(super) async fn run(namespace: &str, time: Timestamp, args: &NamespaceArgs) -> Result<()> {
    let admin = Admin::open(&args.access).await?;
    let request = Request {
        namespace: namespace.to_owned(),
        time: time.min(Timestamp::now()),
        dry_run: true,
        apply: !args.dry_run,
        allow_empty_volumes: args.allow_empty_volumes,
        skip: args.skip.clone(),
    };

    let progress = Progress::new(Output::Text);
    let step = progress.begin("namespace");
    let report = progress.during(&step, send(&admin, &request)).await?;

    let count = |action| report.objects.iter().filter(|object| object.action == action).count();
    let failed = count(Action::Failed);
    let mut summary = format!("{} missing, {} unchanged", count(Action::Created), count(Action::Unchanged));
    if report.outcome == Some(Outcome::Refused) && request.apply {
        "refused".clone_into(&mut summary);
    }
    progress.done(step, &format!("{namespace} at {:.0}: {summary}", request.time));

    print_objects(report.objects, args.dry_run);
    for warning in &report.warnings {
        eprintln!("warning: {}", plain(warning));
    }
    match failure(report.outcome, failed, &request) {
        Some(text) => Err(exit::with(Exit::Failure, text)),
        None => Ok(()),
    }
}

async fn send(admin: &Admin, request: &Request) -> Result<Report> {
    let what = || format!("restore namespace {} --to {}", request.namespace, request.time);
    let mut report: Report = admin.job(admin_api::RESTORES, request).await.with_context(what)?;
    if report.outcome.is_some() {
        return Ok(report);
    }

    // A server of an earlier release has made a dry run. It goes on only if it can do what was asked.
    let has_empty_volumes = report.objects.iter().any(|object| object.detail.contains("EMPTY"));
    ensure!(request.skip.is_empty(), "the server runs an older release, which has no --skip; upgrade it first");
    ensure!(
        !has_empty_volumes || request.allow_empty_volumes,
        "the server runs an older release, which would give PVCs empty volumes; upgrade it first, or accept that with \
         --allow-empty-volumes"
    );
    if request.apply {
        let request = Request { dry_run: false, ..request.clone() };
        report = admin.job(admin_api::RESTORES, &request).await.with_context(what)?;
    }
    report.warnings.push("the server runs an older release, which does not pause the controllers".to_owned());
    Ok(report)
}

fn print_objects(objects: Vec<RestoredObject>, is_dry_run: bool) {
    let row = |RestoredObject { object, action, detail }| {
        let action = match action {
            Action::Unchanged => return None,
            Action::Created if is_dry_run => "would be created",
            Action::Created => "created",
            Action::Differs => "differs, kept",
            Action::Skipped => "skipped",
            Action::Failed if is_dry_run => "would FAIL",
            Action::Failed => "FAILED",
        };
        Some([object, action.to_owned(), detail])
    };
    admin::print_table(["OBJECT", "RESULT", "DETAIL"], objects.into_iter().filter_map(row));
}

/// The command's error, with the next step. A relative `--to` would mean another time, so it names the exact one.
fn failure(outcome: Option<Outcome>, failed: usize, request: &Request) -> Option<String> {
    let again =
        format!("fix that or leave them out with --skip, and run this command again with --to {}", request.time);
    let text = match outcome {
        _ if failed == 0 => return None,
        Some(Outcome::Refused) if request.allow_empty_volumes => {
            "nothing was changed, because volumes are out of reach; fix that, and run this command again".to_owned()
        }
        Some(Outcome::Refused) => "nothing was changed, because the data of volumes is gone or out of reach; to start \
                                   the workloads without data that is gone, add --allow-empty-volumes"
            .to_owned(),
        _ if !request.apply => format!("{failed} objects cannot be restored; {again}"),
        Some(Outcome::Paused) => {
            format!(
                "{failed} objects were not restored, so the namespace's controllers stay paused for an hour; {again}"
            )
        }
        _ => format!("{failed} objects were not restored; {again}"),
    };
    Some(text)
}
