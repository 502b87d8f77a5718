//! `pintle backup verify`: a test restore on this machine, or by a server.

use anyhow::{Result, bail};
use jiff::Timestamp;
use pintle_cluster::backup::copies::{Damage, DamageKind};
use pintle_cluster::data_dir::Scratch;
use pintle_cluster::restore::recover::Wanted;
use pintle_cluster::verify::trial::{self, Proof};
use pintle_cluster::verify::{child, service};
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_common::progress::{Output, Progress};
use pintle_common::signals;
use serde_json::json;

use super::source::{Request, SourceArgs};
use super::{BackupConfig, scratch};
use crate::access::AccessArgs;
use crate::admin::Admin;
use crate::restore::moment;
use crate::server::ServerConfig;

#[derive(clap::Args)]
pub(crate) struct VerifyArgs {
    /// A backup file, a directory or s3://BUCKET/PREFIX [default: have a server verify its backups now]
    source: Option<String>,
    /// The point in time: an RFC 3339 time, a duration before now such as 10m, or `latest` [default: latest, or that of a named backup]
    #[arg(long, value_name = "TIME", value_parser = moment, requires = "source")]
    to: Option<Timestamp>,
    /// Verify for the server that has started this process
    #[arg(long, hide = true, conflicts_with = "source")]
    for_server: bool,
    #[command(flatten)]
    access: AccessArgs,
    #[command(flatten)]
    reading: SourceArgs,
}

pub(crate) async fn run(args: VerifyArgs) -> Result<()> {
    if args.for_server {
        return child::serve(|task| {
            serde_json::from_value::<BackupConfig>(task.config.clone())?.settings(&task.data_dir)
        })
        .await;
    }
    let Some(location) = &args.source else { return ask_server(&args).await };

    let mut lines = Vec::new();
    let work = async |scratch: &Scratch| verify(location, &args, scratch, &mut lines).await;
    let verified = scratch::run_in(Scratch::temporary()?, work).await;
    for line in lines {
        println!("{}", plain(&line));
    }
    verified
}

async fn ask_server(args: &VerifyArgs) -> Result<()> {
    // Success would suggest that this secret fits.
    if args.reading.given_secret()?.is_some() || args.reading.history.is_some() {
        let text =
            "a server verifies its own history with its own secret; to use yours, name a file, directory or bucket";
        return Err(exit::with(Exit::Usage, text.to_owned()));
    }

    let admin = Admin::open(&args.access).await?;
    let progress = Progress::new(Output::Text);
    let step = progress.begin("test restore");
    let proof: Proof = progress.during(&step, admin.job(service::ROUTE, &json!({}))).await?;
    progress.done(step, &format!("{} keys", proof.keys));
    print_warnings(&proof, &progress);
    signals::exit_on_closed_output();
    for line in describe(&proof.backup, &proof) {
        println!("{}", plain(&line));
    }
    Ok(())
}

/// Adds its output to `lines`.
async fn verify(location: &str, args: &VerifyArgs, scratch: &Scratch, lines: &mut Vec<String>) -> Result<()> {
    let source = args.reading.source(location)?;
    let secret = args.reading.secret(&ServerConfig::default().pki_dir)?;
    let progress = Progress::new(Output::Text);
    let file = source.fetch_file(scratch, &progress).await?;
    let request = Request { source: &source, file, other_targets: Vec::new(), to: args.to, secret };
    let (mut recovery, wanted) = args.reading.open(request, scratch, &progress).await?;

    let restored = trial::restore(&mut recovery, &wanted, scratch).await;
    if let Ok(proof) = &restored {
        print_warnings(proof, &progress);
    }

    // A restore that fails for another reason than damage is reported without this wait.
    let has_met_damage = recovery.copies.damage().iter().any(|damage| damage.kind.is_proven());
    if matches!(wanted, Wanted::Moment(_)) && (restored.is_ok() || has_met_damage) {
        recovery.find_damage().await?;
    }

    // A file that was deleted meanwhile has merely expired.
    let unreadable: Vec<&Damage> =
        recovery.copies.damage().iter().filter(|it| it.kind != DamageKind::Missing).collect();
    for Damage { name, location, kind, reason } in &unreadable {
        let verdict = if kind.is_proven() { "damaged" } else { "not checked" };
        lines.push(format!("{verdict}: {name} in {location}: {reason}"));
    }

    let proof = restored?;
    let damaged = unreadable.iter().filter(|damage| damage.kind.is_proven()).count();
    if damaged > 0 {
        bail!(
            "the state of {:.0} can be restored, but files are damaged ({damaged}); take a new backup, check the \
             storage, and delete them",
            proof.time
        );
    }
    if let Some(first) = unreadable.first() {
        bail!("the state of {:.0} can be restored, but not all files were checked: {first}", proof.time);
    }
    lines.extend(describe(source.file.as_deref().unwrap_or(&proof.backup), &proof));
    Ok(())
}

fn print_warnings(proof: &Proof, progress: &Progress) {
    for warning in &proof.warnings {
        progress.note(&plain(&format!("warning: {warning}")));
    }
}

fn describe(name: &str, proof: &Proof) -> [String; 2] {
    let Proof { server, taken, version, time, keys, .. } = proof;
    let objects = proof.objects.map(|objects| format!(", {objects} objects")).unwrap_or_default();
    [
        format!("{name} is intact: taken by server {server} at {taken:.0}, with pintle {version}"),
        format!("The state of {time:.0} was restored as a test: {keys} keys{objects}."),
    ]
}
