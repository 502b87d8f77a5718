//! `pintle rotate`: asks the servers for the next step of a rotation until it is finished, and shows the progress.
//! [`pintle_cluster::rotation::plan`] decides the steps.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Result;
use http::Method;
use pintle_base::clock::{self, Instant};
use pintle_cluster::rotation::plan;
use pintle_common::admin_api::{self, Credentials, RotationRequest, RotationState, RotationStep};
use pintle_common::exit::{self, Exit};
use pintle_common::kubeconfig_file;
use pintle_common::output::{plain, summarize};
use pintle_common::pki::rotation::KeyKind;
use pintle_common::pki::{self, Leaf};
use pintle_common::progress::{Output, Progress, Step};
use serde_json::json;

use super::{Admin, duration};
use crate::access::AccessArgs;
use crate::init;

const POLL: Duration = Duration::from_millis(200);
/// Client libraries read a pod's token again every minute.
const TOKEN_GRACE: Duration = Duration::from_secs(120);

#[derive(clap::Args)]
#[command(after_help = "No pod restarts. An interrupted rotation is finished by the same command.")]
pub(crate) struct RotateArgs {
    #[arg(value_enum)]
    key: KeyKind,
    /// Stop while the old key is still accepted, to distribute new kubeconfigs or tokens; a second run retires it
    #[arg(long)]
    keep_old: bool,
    /// How long the old key stays valid after all nodes have renewed [default: 2m for service-account-key, else 0]
    #[arg(long, value_name = "TIME", value_parser = duration, conflicts_with = "keep_old")]
    grace: Option<Duration>,
    /// Do not wait for nodes that are NotReady; after a CA rotation they must join again
    #[arg(long)]
    force: bool,
    /// Give up after this time without progress
    #[arg(long, default_value = "2m", value_name = "TIME", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    access: AccessArgs,
}

pub(crate) async fn run(args: RotateArgs) -> Result<()> {
    if args.key == KeyKind::EncryptionKey && (args.keep_old || args.grace.is_some() || args.force) {
        let text =
            "--keep-old, --grace and --force do not apply to encryption-key: old keys always stay, to read backups";
        return Err(exit::with(Exit::Usage, text.to_owned()));
    }
    let mut view = View { progress: Progress::new(Output::Text), current: None, notes: BTreeSet::new() };
    let outcome = drive(&args, &mut view).await;
    view.progress.clear();
    view.notes.iter().for_each(|note| eprintln!("note: {}", plain(note)));
    match (outcome?, args.key) {
        (Outcome::OldKeyKept, key) => {
            println!("The new key is in use. To retire the old one, run: pintle rotate {key}")
        }
        (Outcome::Finished, KeyKind::Ca) => println!(
            "The CA is rotated. This kubeconfig and each server's {} are renewed; other kubeconfigs and join tokens \
             are refused. Issue new ones with `pintle user add` and `pintle token create`.",
            init::ADMIN_KUBECONFIG
        ),
        (Outcome::Finished, KeyKind::ServiceAccountKey) => {
            println!("The service account key is rotated. Pods have new tokens; older tokens are refused.");
        }
        (Outcome::Finished, KeyKind::EncryptionKey) => println!("The stored objects are encrypted with the new key."),
    }
    Ok(())
}

enum Outcome {
    Finished,
    OldKeyKept,
}

async fn drive(args: &RotateArgs, view: &mut View) -> Result<Outcome> {
    let mut admin = Admin::open(&args.access).await?;
    let mut request = RotationRequest {
        kind: args.key,
        id: String::new(),
        cursor: String::new(),
        force: args.force,
        may_retire: false,
    };
    let mut progressed = Instant::now();
    loop {
        let state: RotationState = match admin.send(Method::POST, admin_api::ROTATIONS, &request).await {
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
        plan::follow_up(&mut request, &state);
        if state.step == RotationStep::Finished {
            return Ok(Outcome::Finished);
        } else if state.is_ready_to_retire {
            view.end_step();
            if args.key == KeyKind::Ca {
                admin = renew_kubeconfig(admin, &args.access).await?;
            }
            if args.keep_old {
                return Ok(Outcome::OldKeyKept);
            }
            let default = if args.key == KeyKind::ServiceAccountKey { TOKEN_GRACE } else { Duration::ZERO };
            view.wait(args.grace.unwrap_or(default)).await;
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
            self.progress.done(line, &format!("{} s for clients to load their new credentials", grace.as_secs()));
        }
    }
}
