//! `pintle backup verify`: a test restore on this machine, or by a server.

use anyhow::{Context, Result, bail};
use jiff::Timestamp;
use pintle_cluster::backup::copies::{Damage, DamageKind};
use pintle_cluster::data_dir::Scratch;
use pintle_cluster::restore::recover::Wanted;
use pintle_cluster::verify::trial::{self, Proof};
use pintle_cluster::verify::{child, service};
use pintle_common::exit::{self, Exit};
use pintle_common::output::plain;
use pintle_common::progress::{Output, Progress};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};

use super::BackupConfig;
use super::source::{Request, SourceArgs};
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

    let mut interrupt = signal(SignalKind::interrupt()).context("listen for SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("listen for SIGTERM")?;
    let hangup = hangup()?;
    // The temporary files are not encrypted, so a signal removes them too.
    let scratch = Scratch::temporary()?;
    let code = tokio::select! {
        verified = verify(location, &args, &scratch) => return verified,
        _ = interrupt.recv() => 130,
        _ = terminate.recv() => 143,
        () = hangup => 129,
    };
    drop(scratch);
    pintle_base::process::exit(code)
}

/// Completes at SIGHUP, unless that is ignored, as under `nohup`.
fn hangup() -> Result<impl Future<Output = ()>> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // SIGHUP is the signal 1, and so the lowest bit.
    let is_ignored = ignored.is_some_and(|mask| mask & 1 != 0);

    let listener = if is_ignored { None } else { Some(signal(SignalKind::hangup()).context("listen for SIGHUP")?) };
    Ok(async move {
        match listener {
            Some(mut listener) => listener.recv().await.unwrap_or_default(),
            None => std::future::pending().await,
        }
    })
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
    print_proof(&proof.backup, &proof);
    Ok(())
}

async fn verify(location: &str, args: &VerifyArgs, scratch: &Scratch) -> Result<()> {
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
        println!("{}", plain(&format!("{verdict}: {name} in {location}: {reason}")));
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
    print_proof(source.file.as_deref().unwrap_or(&proof.backup), &proof);
    Ok(())
}

fn print_warnings(proof: &Proof, progress: &Progress) {
    for warning in &proof.warnings {
        progress.note(&plain(&format!("warning: {warning}")));
    }
}

fn print_proof(name: &str, proof: &Proof) {
    let Proof { server, taken, version, time, keys, .. } = proof;
    println!("{}", plain(&format!("{name} is intact: taken by server {server} at {taken:.0}, with pintle {version}")));
    match proof.objects {
        Some(objects) => println!("The state of {time:.0} was restored as a test: {keys} keys, {objects} objects."),
        None => println!("The state of {time:.0} was restored as a test: {keys} keys."),
    }
}
