//! `pintle rotate`: asks the servers for the next step of a rotation until it is finished, and shows the progress.
//! [`pintle_cluster::rotation::plan`] decides the steps.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use http::Method;
use pintle_base::clock::{self, Instant};
use pintle_cluster::health::CheckedStatus;
use pintle_cluster::rotation::plan::{self, Request};
use pintle_cluster::view::RotationKind;
use pintle_common::admin_api::{self, BackupEntry, Credentials, RotationState, RotationStep};
use pintle_common::exit::{self, Exit};
use pintle_common::kubeconfig_file;
use pintle_common::output::{plain, summarize};
use pintle_common::pki::{self, Leaf};
use pintle_common::progress::{Output, Progress, Step};
use serde_json::json;

use super::{Admin, duration};
use crate::access::AccessArgs;
use crate::init;

const POLL: Duration = Duration::from_millis(200);
/// Client libraries read a pod's token again every minute.
const TOKEN_GRACE: Duration = Duration::from_secs(120);
/// A write that was encrypted with an old key has been committed or has timed out by then.
const WRITE_GRACE: Duration = Duration::from_secs(15);

/// The backup secret is first, because backups contain the other keys. The encryption key is last, because its
/// compaction also discards the revisions that have carried them.
const SAFE_ORDER: [RotationKind; 4] =
    [RotationKind::BackupSecret, RotationKind::Ca, RotationKind::ServiceAccountKey, RotationKind::EncryptionKey];

const SAVE_SECRET: &str =
    "New backups need the new secret. Save it outside the cluster now: pintle backup secret > FILE";

#[derive(clap::Args)]
#[command(after_help = "No pod restarts. An interrupted rotation is finished by the same command.")]
pub(crate) struct RotateArgs {
    #[arg(value_enum)]
    key: Key,
    /// Stop while the old key is still accepted, to distribute new kubeconfigs or tokens; a second run retires it
    #[arg(long)]
    keep_old: bool,
    /// Also remove the old encryption keys from all servers, once no stored object needs them
    #[arg(long)]
    drop_old: bool,
    /// How long the old key stays valid after its last use [default: 2m for service-account-key, 15s with --drop-old,
    /// else 0]
    #[arg(long, value_name = "TIME", value_parser = duration, conflicts_with = "keep_old")]
    grace: Option<Duration>,
    /// Do not wait for nodes that are NotReady or run a kubelet; after a CA rotation they must join again
    #[arg(long)]
    force: bool,
    /// Give up after this time without progress
    #[arg(long, default_value = "2m", value_name = "TIME", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    access: AccessArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Key {
    /// The CA that signs the certificates of servers, nodes and users
    Ca,
    /// The key that signs service account tokens
    #[value(name = "service-account-key")]
    ServiceAccount,
    /// The key that encrypts Secrets in the store; turns encryption on if it is off
    #[value(name = "encryption-key")]
    Encryption,
    /// The secret that encrypts backups; save the new one afterwards
    BackupSecret,
    /// All four, so that no old key reveals a new one; also deletes join tokens and old encryption keys
    All,
}

impl RotateArgs {
    fn check(&self) -> Result<()> {
        let has_grace = self.grace.is_some();
        let text = match self.key {
            Key::Encryption if self.keep_old || self.force || (has_grace && !self.drop_old) => {
                "--keep-old and --force do not apply to encryption-key, and --grace needs --drop-old"
            }
            Key::BackupSecret if self.keep_old || self.force || has_grace => {
                "--keep-old, --grace and --force do not apply to backup-secret"
            }
            Key::All if self.keep_old => "--keep-old does not apply to all; rotate the keys one by one",
            Key::Ca | Key::ServiceAccount | Key::BackupSecret if self.drop_old => {
                "--drop-old applies only to encryption-key"
            }
            _ => return Ok(()),
        };
        Err(exit::with(Exit::Usage, text.to_owned()))
    }

    fn request(&self, kind: RotationKind) -> Request {
        let all = self.key == Key::All;
        let drop_old = kind == RotationKind::EncryptionKey && (self.drop_old || all);
        Request { force: self.force, drop_old, all, ..Request::new(kind) }
    }

    fn grace(&self, kind: RotationKind) -> Duration {
        self.grace.unwrap_or(match kind {
            RotationKind::ServiceAccountKey => TOKEN_GRACE,
            RotationKind::EncryptionKey => WRITE_GRACE,
            RotationKind::Ca | RotationKind::BackupSecret => Duration::ZERO,
        })
    }
}

pub(crate) async fn run(args: RotateArgs) -> Result<()> {
    args.check()?;
    match args.key {
        Key::Ca => rotate(&args, RotationKind::Ca).await,
        Key::ServiceAccount => rotate(&args, RotationKind::ServiceAccountKey).await,
        Key::Encryption => rotate(&args, RotationKind::EncryptionKey).await,
        Key::BackupSecret => {
            rotate(&args, RotationKind::BackupSecret).await?;
            save_backup(&args.access).await
        }
        Key::All => rotate_all(&args).await,
    }
}

async fn rotate_all(args: &RotateArgs) -> Result<()> {
    // Whoever began an unfinished rotation may know its key, so it does not count as one of the four.
    let status: CheckedStatus = Admin::open(&args.access).await?.get("").await?;
    for kind in status.rotation.into_iter().chain(SAFE_ORDER) {
        rotate(args, kind).await?;
    }

    save_backup(&args.access).await?;
    println!("{SAVE_SECRET}");
    Ok(())
}

/// Not a phase of the rotation, so that a full disk or a failing bucket blocks no other one.
async fn save_backup(access: &AccessArgs) -> Result<()> {
    let progress = Progress::new(Output::Text);
    let step = progress.begin("backup");
    let save = async { Admin::open(access).await?.job(admin_api::BACKUPS, &json!({})).await };
    let saved: Result<BackupEntry> = progress.during(&step, save).await;
    progress.clear();

    let saved = saved.context("the rotation is finished, but its backup has failed; run `pintle backup save`")?;
    println!("Saved the backup {} under the new secret.", plain(&saved.name));
    Ok(())
}

async fn rotate(args: &RotateArgs, kind: RotationKind) -> Result<()> {
    let mut view = View { progress: Progress::new(Output::Text), current: None, notes: BTreeSet::new() };
    let mut request = args.request(kind);
    let outcome = drive(args, &mut request, &mut view).await;
    view.progress.clear();
    view.notes.iter().for_each(|note| eprintln!("note: {}", plain(note)));
    if outcome.is_err() && kind == RotationKind::BackupSecret && !request.id.is_empty() {
        eprintln!(
            "warning: servers may use the new secret already; keep the old one, and also save `pintle backup secret`"
        );
    }

    match (outcome?, kind) {
        (Outcome::Skipped, _) => (),
        (Outcome::OldKeyKept, _) => println!("The new key is in use. To retire the old one, run: pintle rotate {kind}"),
        (_, RotationKind::Ca) => println!(
            "The CA is rotated. This kubeconfig and each server's {} are renewed; other kubeconfigs and join tokens \
             are refused. Issue new ones with `pintle user add` and `pintle token create`.",
            init::ADMIN_KUBECONFIG
        ),
        (_, RotationKind::ServiceAccountKey) => {
            println!("The service account key is rotated. Pods have new tokens; older tokens are refused.");
        }
        (Outcome::Retired, RotationKind::EncryptionKey) => {
            println!("The stored objects are encrypted with the new key, and the keyring's old keys are dropped.");
        }
        (_, RotationKind::EncryptionKey) if request.drop_old => {
            let text = "the key is rotated, but the old ones may remain: the server is of an older release, or another \
                        command has ended the rotation; run this one again once all servers are upgraded";
            return Err(exit::with(Exit::Conflict, text.to_owned()));
        }
        (_, RotationKind::EncryptionKey) => println!("The stored objects are encrypted with the new key."),
        (_, RotationKind::BackupSecret) => {
            println!("The backup secret is rotated; the new one has the ID {}.\n{SAVE_SECRET}", plain(&request.id));
        }
    }
    Ok(())
}

enum Outcome {
    Finished,
    /// Finished, and this command has seen the servers retire the old key.
    Retired,
    OldKeyKept,
    /// The cluster does not manage this key.
    Skipped,
}

async fn drive(args: &RotateArgs, request: &mut Request, view: &mut View) -> Result<Outcome> {
    let mut admin = Admin::open(&args.access).await?;
    let mut outcome = Outcome::Finished;
    let mut progressed = Instant::now();
    loop {
        let state: RotationState = match admin.send(Method::POST, admin_api::ROTATIONS, &*request).await {
            Err(error) if exit::code(&error) == Exit::Unhealthy as i32 && progressed.elapsed() < args.timeout => {
                view.show_error(&error);
                clock::sleep(POLL).await;
                continue;
            }
            response => response?,
        };
        if view.show(&state) {
            progressed = Instant::now();
        }
        plan::follow_up(request, &state);
        if state.step == RotationStep::Retire {
            outcome = Outcome::Retired;
        }

        if state.step == RotationStep::Finished {
            return Ok(if state.id.is_empty() { Outcome::Skipped } else { outcome });
        } else if state.is_ready_to_retire {
            view.end_step();
            if request.kind == RotationKind::Ca {
                admin = renew_kubeconfig(admin, &args.access).await?;
            }
            if args.keep_old {
                return Ok(Outcome::OldKeyKept);
            }
            view.wait(args.grace(request.kind)).await;
            (request.may_retire, progressed) = (true, Instant::now());
        } else if !state.waiting.is_empty() {
            if progressed.elapsed() >= args.timeout {
                let waiting = plain(&summarize(&state.waiting));
                let text =
                    format!("still waiting for {waiting}; start, upgrade or remove these, and run this command again");
                return Err(exit::with(Exit::Unhealthy, text));
            }
            clock::sleep(POLL).await;
        }
    }
}

/// Returns a client with the renewed credentials. The old CA is not retired while that would lock the caller out.
async fn renew_kubeconfig(admin: Admin, access: &AccessArgs) -> Result<Admin> {
    let reissue =
        async |admin: &Admin| admin.send::<Option<Credentials>>(Method::POST, admin_api::CERTIFICATE, &json!({})).await;
    let (bundle, renewed): (String, _) = (admin.get(admin_api::CA).await?, reissue(&admin).await?);
    let new_ca = pki::as_pem("CERTIFICATE", &pki::certificates(&bundle)?[0]);
    let leaf = renewed.map(|Credentials { certificate, key, .. }| Leaf { certificate, key });
    let subject = |certificate: &_| (pki::common_name(certificate), pki::organizations(certificate));
    let own =
        leaf.as_ref().map(|leaf| pki::certificates(&leaf.certificate).map(|chain| subject(&chain[0]))).transpose()?;
    for path in access.files()? {
        kubeconfig_file::replace_credentials(&path, &bundle, &new_ca, |certificate| {
            let is_old = pki::issuer_position(&bundle, certificate).is_some_and(|position| position > 0);
            let is_own = own == Some((pki::common_name(certificate), pki::organizations(certificate)));
            Ok(leaf.clone().filter(|_| is_old && is_own))
        })?;
    }
    let admin = Admin::open(access).await?;
    if reissue(&admin).await?.is_some() {
        let text = format!(
            "this kubeconfig's client certificate is in a file of its own, and would be refused; run this command again \
             with a server's {}",
            init::ADMIN_KUBECONFIG
        );
        return Err(exit::with(Exit::Conflict, text));
    }
    Ok(admin)
}

/// The progress display, with one line per step.
struct View {
    progress: Progress,
    current: Option<Running>,
    notes: BTreeSet<String>,
}

struct Running {
    step: RotationStep,
    line: Step,
    done: usize,
    summary: String,
}

impl View {
    /// Returns whether the rotation has progressed.
    fn show(&mut self, state: &RotationState) -> bool {
        self.notes.extend(state.notes.iter().cloned());
        let (name, unit) = match state.step {
            RotationStep::Add => ("accept new key", "servers"),
            RotationStep::Use => ("use new key", "servers"),
            RotationStep::Nodes => ("renew credentials", "nodes"),
            RotationStep::Objects => ("re-encrypt", "objects checked"),
            RotationStep::Retire => ("retire old key", "servers"),
            RotationStep::NodesRetire => ("distrust old CA", "nodes"),
            RotationStep::TokenSecrets => ("replace tokens", "token Secrets"),
            RotationStep::Finished => {
                self.end_step();
                return true;
            }
        };
        let before = self.current.as_ref().filter(|running| running.step == state.step).map(|running| running.done);
        if before.is_none() {
            self.end_step();
        }
        let line = self.progress.begin(name);
        let waiting = if state.waiting.is_empty() {
            String::new()
        } else {
            format!("; waiting for {}", summarize(&state.waiting))
        };
        self.progress.waiting(&line, &plain(&format!("{}/{} {unit}{waiting}", state.done, state.total)));
        let summary = format!("{}/{} {unit}", (state.done + state.waiting.len()).min(state.total), state.total);
        self.current = Some(Running { step: state.step, line, done: state.done, summary });
        before.is_none_or(|done| state.done > done)
    }

    fn show_error(&self, error: &anyhow::Error) {
        self.progress.waiting(&self.progress.begin("retrying"), &format!("{error:#}"));
    }

    fn end_step(&mut self) {
        if let Some(Running { line, summary, .. }) = self.current.take() {
            self.progress.done(line, &summary);
        }
    }

    async fn wait(&self, grace: Duration) {
        if !grace.is_zero() {
            let line = self.progress.begin("grace period");
            self.progress.during(&line, clock::sleep(grace)).await;
            self.progress.done(line, &format!("{} s for the last users of the old key", grace.as_secs()));
        }
    }
}
