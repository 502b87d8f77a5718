//! `pintle backup export`: turns a backup and its recorded changes into a plain snapshot. All members of a standalone
//! store must be restored from the same file, so this is a step of its own.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use anyhow::{Context, Result};
use jiff::Timestamp;
use pintle_cluster::data_dir::Scratch;
use pintle_common::exit::{self, Exit};
use pintle_common::progress::{Output, Progress};

use super::moment;
use crate::backup::scratch;
use crate::backup::source::{self, Request, SourceArgs};
use crate::server::ServerConfig;

#[derive(clap::Args)]
pub(crate) struct ExportArgs {
    /// A backup file, or a directory or s3://BUCKET/PREFIX with backups
    source: String,
    /// The snapshot to write; it is not encrypted
    file: PathBuf,
    /// The point in time: an RFC 3339 time, a duration before now such as 10m, or `latest` [default: latest, or that of a named backup]
    #[arg(long, value_name = "TIME", value_parser = moment)]
    to: Option<Timestamp>,
    #[command(flatten)]
    reading: SourceArgs,
}

pub(crate) async fn run(args: ExportArgs) -> Result<()> {
    let file = &args.file;
    if file.exists() {
        return Err(exit::with(Exit::Conflict, format!("{} exists; choose another name", file.display())));
    }

    // Beside the file, so that it appears by a rename.
    let directory = Scratch::new(file.with_file_name(format!(".pintle-export-{}", pintle_base::rng::uuid())))?;
    scratch::run_in(directory, async |scratch| export(&args, scratch).await).await?;
    println!(
        "Wrote {0}. On each member, run this with its flags:\n  \
         pintle store snapshot restore {0} --bump-revision=1000000000 --mark-compacted",
        file.display()
    );
    Ok(())
}

async fn export(args: &ExportArgs, scratch: &Scratch) -> Result<()> {
    let ExportArgs { source, file, to, reading } = args;
    let source = reading.source(source)?;
    let secret = reading.secret(&ServerConfig::default().pki_dir)?;
    let progress = Progress::new(Output::Text);

    let named = source.fetch_file(scratch, &progress).await?;
    let request = Request { source: &source, file: named, other_targets: Vec::new(), to: *to, secret };
    let (mut recovery, wanted) = reading.open(request, scratch, &progress).await?;
    let recovered = recovery.recover(&wanted).await?;
    source::print_warnings(&recovery, &recovered, &progress);

    let snapshot = recovered.snapshot;
    let publish = || {
        fs::set_permissions(&snapshot, Permissions::from_mode(0o600))?;
        File::open(&snapshot)?.sync_all()?;
        fs::rename(&snapshot, file)
    };
    publish().with_context(|| format!("write {}", file.display()))
}
