//! `pintle plan`: previews applying manifests. The API server validates each object in a dry run, and the scheduler's
//! own code simulates the placement of pods.
//!
//! Flow: [`manifests`] → dry run of each → [`pods`] of workloads → report. Invariant: every write is a dry run.

mod pods;

pub use pods::trial;
use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Result, bail};
use http::Method;
use pintle_common::exit::{self, Exit};
use pintle_common::output::{Format, plain};
use pintle_common::progress::periodic::Progress;
use pintle_diagnose::{Refusal, Source};
use serde::Serialize;
use serde_json::Value;

use self::pods::{Placer, Pods};
use crate::access::{Access, AccessArgs};
use crate::manifests::{self, Manifest, text};

#[derive(clap::Args)]
#[command(after_help = "Exit code 0 if everything would be taken and run, 5 if something would be refused or wait.")]
pub struct PlanArgs {
    /// Manifest file, directory of manifests, or - for standard input; can be repeated
    #[arg(short, long = "filename", value_name = "FILE", required_unless_present = "kustomize")]
    files: Vec<PathBuf>,
    #[arg(short, long, hide = true)]
    kustomize: Option<PathBuf>,
    /// Read directories recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Namespace of objects that name none; default: that of the context
    #[arg(short, long)]
    namespace: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Table)]
    output: Format,
    #[command(flatten)]
    access: AccessArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Action {
    Create,
    Change,
    Keep,
    Refuse,
    /// The API server cannot validate it until another object of the manifests exists.
    Unchecked,
}

/// The predicted outcome for one object.
#[derive(Debug, Serialize)]
struct Outcome {
    object: String,
    namespace: String,
    action: Action,
    reason: Option<String>,
    pods: Option<Pods>,
}

pub async fn run(args: PlanArgs) -> Result<()> {
    if let Some(directory) = &args.kustomize {
        let text = format!(
            "kustomizations are not read directly; run: kubectl kustomize {} | pintle plan -f -",
            directory.display()
        );
        return Err(exit::with(Exit::Usage, text));
    }
    let manifests = manifests::read(&args.files, args.recursive)
        .map_err(|error| exit::with(Exit::Usage, plain(&format!("{error:#}"))))?;
    let access = Access::open(&args.access).await?;
    let namespace = args.namespace.as_deref().unwrap_or(access.client.default_namespace());
    let mut planner = Planner {
        access: &access,
        manifests: &manifests,
        namespace,
        resources: BTreeMap::new(),
        placer: Placer::new(&access, &manifests),
    };
    let (mut outcomes, mut progress) = (Vec::new(), Progress::new("objects", manifests.len() as u64));
    for manifest in &manifests {
        outcomes.push(planner.evaluate(manifest).await?);
        progress.report(outcomes.len() as u64);
    }
    args.output.print(&outcomes, || outcomes.iter().flat_map(lines).for_each(|line| println!("{}", plain(&line))))?;
    let fails = |one: &&Outcome| {
        one.action == Action::Refuse || one.pods.as_ref().is_some_and(|pods| pods.refused + pods.waiting > 0)
    };
    match outcomes.iter().filter(fails).count() {
        0 => Ok(()),
        count => Err(exit::with(
            Exit::Unhealthy,
            format!("{count} of {} objects would be refused or lack pods; nothing was changed", outcomes.len()),
        )),
    }
}

struct Planner<'a> {
    access: &'a Access,
    manifests: &'a [Manifest],
    namespace: &'a str,
    /// The cached discovery results, by API version.
    resources: BTreeMap<String, Vec<Value>>,
    placer: Placer<'a>,
}

impl Planner<'_> {
    async fn evaluate(&mut self, manifest: &Manifest) -> Result<Outcome> {
        let object = format!("{}/{}", manifest.kind.to_lowercase(), manifest.name);
        let mut outcome =
            Outcome { object, namespace: String::new(), action: Action::Refuse, reason: None, pods: None };
        let Some((resource, has_namespace)) = self.resource(manifest).await? else {
            let defines = |other: &Manifest| {
                other.kind == "CustomResourceDefinition" && text(&other.object, "/spec/names/kind") == manifest.kind
            };
            return Ok(match self.manifests.iter().any(defines) {
                true => Outcome {
                    action: Action::Unchecked,
                    reason: Some("its CRD does not exist yet".to_owned()),
                    ..outcome
                },
                false => Outcome {
                    reason: Some(format!("the cluster has no kind {} in {}", manifest.kind, manifest.version)),
                    ..outcome
                },
            });
        };
        let (mut sent, mut within) = (manifest.object.clone(), String::new());
        let mut is_elsewhere = false;
        if has_namespace {
            outcome.namespace = Some(text(&sent, "/metadata/namespace"))
                .filter(|own| !own.is_empty())
                .unwrap_or(self.namespace)
                .to_owned();
            // An object whose namespace does not exist yet is tried in `default`.
            is_elsewhere = manifests::has(self.manifests, "Namespace", &outcome.namespace)
                && self
                    .access
                    .get(format!("/api/v1/namespaces/{}", segment(&outcome.namespace)))
                    .await
                    .is_err_and(|refusal| refusal.code == 404);
            let tried = if is_elsewhere { "default" } else { &outcome.namespace };
            (sent["metadata"]["namespace"], within) = (tried.into(), format!("/namespaces/{}", segment(tried)));
        }
        let list = format!("{}{within}/{resource}", manifest.root());
        let (before, after) = match self.dry_run(&list, &manifest.name, sent, is_elsewhere).await {
            Ok(both) => both,
            Err(refusal) if matches!(refusal.code, 0 | 401) => bail!("{}", plain(&refusal.message)),
            Err(refusal) => return Ok(Outcome { reason: Some(refusal.message), ..outcome }),
        };
        outcome.action = match &before {
            None => Action::Create,
            Some(before) if bare(before) == bare(&after) => Action::Keep,
            Some(_) => Action::Change,
        };
        outcome.reason =
            is_elsewhere.then(|| "tried in the namespace default, because its own is not there yet".to_owned());
        outcome.pods = self.placer.place(&outcome.namespace, before.as_ref(), &after).await?;
        Ok(outcome)
    }

    /// The resource of the manifest's kind, and whether its objects are in namespaces.
    async fn resource(&mut self, manifest: &Manifest) -> Result<Option<(String, bool)>> {
        if !self.resources.contains_key(&manifest.version) {
            let all = match self.access.json(manifest.root()).await {
                Ok(list) => list["resources"].as_array().cloned().unwrap_or_default(),
                Err(refusal) if refusal.code == 404 => Vec::new(),
                Err(refusal) => bail!("{}", plain(&refusal.message)),
            };
            self.resources.insert(manifest.version.clone(), all);
        }
        let found = self.resources[&manifest.version]
            .iter()
            .find(|one| one["kind"] == manifest.kind && !text(one, "/name").contains('/'));
        Ok(found.map(|one| (text(one, "/name").to_owned(), one["namespaced"] == true)))
    }

    /// Returns the object's current state, if it exists, and its state after the dry run.
    async fn dry_run(
        &self,
        list: &str,
        name: &str,
        mut sent: Value,
        is_elsewhere: bool,
    ) -> Result<(Option<Value>, Value), Refusal> {
        let path = format!("{list}/{}", segment(name));
        let before = match name {
            "" => None,
            _ => self
                .access
                .json(path.clone())
                .await
                .map(Some)
                .or_else(|refusal| if refusal.code == 404 { Ok(None) } else { Err(refusal) })?,
        };
        if before.is_some() && !is_elsewhere {
            // Use the field manager of `kubectl apply`, so that fields removed from the manifest are dropped.
            let query = "dryRun=All&fieldValidation=Strict&force=true&fieldManager=kubectl";
            return Ok((before, self.access.send(Method::PATCH, format!("{path}?{query}"), &sent).await?));
        }
        if before.is_some() {
            sent["metadata"]["name"] = format!("{name}-on-trial").into(); // its name is taken in `default`
        }
        self.placer.stand_in(&mut sent);
        Ok((None, self.access.send(Method::POST, format!("{list}?dryRun=All&fieldValidation=Strict"), &sent).await?))
    }
}

/// A name as one segment of a path.
fn segment(name: &str) -> String {
    name.bytes()
        .map(|byte| {
            if byte.is_ascii_alphanumeric() || byte == b'-' { char::from(byte).into() } else { format!("%{byte:02X}") }
        })
        .collect()
}

/// Returns the object without the fields that change with every write.
fn bare(object: &Value) -> Value {
    let mut bare = object.clone();
    let volatile = [
        "/status",
        "/metadata/managedFields",
        "/metadata/resourceVersion",
        "/metadata/generation",
        "/metadata/annotations/kubectl.kubernetes.io~1last-applied-configuration",
    ];
    for pointer in volatile {
        bare.pointer_mut(pointer).map(Value::take);
    }
    bare
}

/// The number of nodes or preemption victims listed in one line.
const NAMED: usize = 8;

fn lines(outcome: &Outcome) -> Vec<String> {
    let verb = match outcome.action {
        Action::Create => "would be created",
        Action::Change => "would be changed",
        Action::Keep => "stays as it is",
        Action::Refuse => "would be refused",
        Action::Unchecked => "is not checked",
    };
    let within = if outcome.namespace.is_empty() { String::new() } else { format!(" in {}", outcome.namespace) };
    let mut lines = vec![format!("{}{within} {verb}", outcome.object)];
    lines.extend(outcome.reason.iter().map(|reason| format!("  {reason}")));
    let Some(pods) = &outcome.pods else { return lines };
    let some = |all: Vec<String>| {
        let more = if all.len() > NAMED { format!(" and {} more", all.len() - NAMED) } else { String::new() };
        all[..all.len().min(NAMED)].join(", ") + &more
    };
    let rows = [
        (pods.ending, "would end", String::new()),
        (
            pods.nodes.values().sum(),
            "would run on ",
            some(pods.nodes.iter().map(|(node, count)| format!("{node} ({count})")).collect()),
        ),
        (pods.evicted.len(), "of lower priority would be evicted: ", some(pods.evicted.clone())),
        (pods.waiting, "would wait: ", pods.why_waiting.clone()),
        (pods.refused, "would be refused: ", pods.why_refused.clone()),
    ];
    let rows = rows.into_iter().filter(|(count, ..)| *count > 0);
    lines.extend(
        rows.map(|(count, what, more)| format!("  {count} pod{} {what}{more}", if count == 1 { "" } else { "s" })),
    );
    lines.extend(pods.left_out.iter().map(|what| format!("  not considered: {what}")));
    lines
}
