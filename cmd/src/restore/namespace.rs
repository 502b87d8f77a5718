//! `pintle restore --namespace`: asks a running server to recreate a namespace's deleted objects, and prints its report.

use anyhow::Result;
use jiff::Timestamp;
use pintle_common::admin_api::{self, Action, NamespaceRestore, RestoreReport, RestoredObject};
use pintle_common::exit::{self, Exit};
use pintle_common::progress::{Output, Progress};

use crate::access::AccessArgs;
use crate::admin::{self, Admin};

#[derive(clap::Args)]
pub(super) struct NamespaceArgs {
    /// Recreate this namespace's deleted objects in the running cluster
    #[arg(short, long, requires = "to", value_name = "NAME", help_heading = "One namespace")]
    #[arg(conflicts_with_all = ["source", "config", "name", "address", "directory", "data_dir", "secret_file"])]
    pub(super) namespace: Option<String>,
    /// Only show what is missing or different
    #[arg(long, requires = "namespace", help_heading = "One namespace")]
    dry_run: bool,
    #[command(flatten, next_help_heading = "One namespace")]
    pub(super) access: AccessArgs,
}

pub(super) async fn run(namespace: &str, time: Timestamp, args: &NamespaceArgs) -> Result<()> {
    let request =
        NamespaceRestore { namespace: namespace.to_owned(), time: time.min(Timestamp::now()), dry_run: args.dry_run };
    restore_namespace(&Admin::open(&args.access).await?, &request).await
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
