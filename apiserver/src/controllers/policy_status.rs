//! The status controller of ValidatingAdmissionPolicies: writes `observedGeneration` and the type-checking warnings.
//! The leader runs it, fenced by its term.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pintle_api::codec::FieldValidation;
use pintle_api::kinds::Kind;
use pintle_api::status::{Reason, Status};
use pintle_api::tree;
use pintle_base::backoff::Backoff;
use pintle_base::clock;
use pintle_base::error::Chain;
use serde_json::json;

use crate::admission::policies::VALIDATING;
use crate::admission::policies::type_check::{self, KindWithCrd};
use crate::context::Ctx;
use crate::registry::{ListOptions, Patch, PatchKind, Target, WriteOptions};
use crate::storage::keys;
use crate::storage::watch_cache::{Interest, Next};

/// The field manager of upstream's controller.
const MANAGER: &str = "validatingadmissionpolicy-status";

/// Runs until dropped.
pub(crate) async fn run(ctx: &Ctx, term: u64) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        match follow(ctx, term).await {
            Ok(()) => backoff.reset(),
            Err(error) => {
                tracing::warn!(error = %Chain(&error), "admission policy status controller failed, will retry")
            }
        }
        clock::sleep(backoff.next_delay()).await;
    }
}

/// Watches the policies until the cache is refilled.
async fn follow(ctx: &Ctx, term: u64) -> Result<(), Status> {
    let Some((kind, slot)) = VALIDATING.kind().and_then(|kind| Some((kind, keys::slot(kind)?))) else {
        return Ok(());
    };
    let options = WriteOptions { field_manager: MANAGER.into(), ..WriteOptions::fenced(term) };
    ctx.registry.reach(&ListOptions::default()).await?;
    let (present, watcher) = ctx.cache.watch_from_now(slot, Interest::All);
    let mut due: BTreeSet<String> = present.objects.iter().map(|object| object.name().to_owned()).collect();
    loop {
        let mut failed = None;
        while let Some(name) = due.pop_first() {
            match settle(ctx, kind, &name, &options).await {
                Ok(()) => (),
                // Retry later, without holding up the other policies.
                Err(status) if status.code >= 500 || status.reason == Reason::Conflict => failed = Some(status),
                Err(status) => {
                    tracing::warn!(policy = %name, error = %status, "status update of an admission policy was rejected")
                }
            }
        }
        if let Some(status) = failed {
            return Err(status);
        }
        watcher.ready().await;
        loop {
            match watcher.take() {
                Next::Event(event) => due.extend([event.object.name().to_owned()]),
                Next::Idle { .. } => break,
                Next::Ended => return Ok(()),
            }
        }
    }
}

async fn settle(ctx: &Ctx, kind: &Arc<Kind>, name: &str, options: &WriteOptions) -> Result<(), Status> {
    let Some(policy) = ctx.cache.get(kind, "", name).map(|object| object.tree()) else { return Ok(()) };
    let generation = tree::int(&policy, "/metadata/generation").unwrap_or(0);
    if generation <= tree::int(&policy, "/status/observedGeneration").unwrap_or(0) {
        return Ok(());
    }
    let served = ctx.registry.served();
    let known = |kind: Arc<Kind>| -> KindWithCrd {
        let definition = served.parts(&ctx.cache, |custom| *custom == *kind).pop();
        (kind, definition.map(|(definition, _)| definition))
    };
    let kinds: Vec<KindWithCrd> = type_check::kinds_of(&policy, &served.kinds).into_iter().map(known).collect();
    let parameters = type_check::kind_of_parameters(&policy, &served.kinds).map(known);
    let found = tokio::task::spawn_blocking(move || type_check::warnings(&policy, &kinds, parameters.as_ref()));
    let warnings = found.await.map_err(Status::internal)?;
    let mut checking = json!({});
    if !warnings.is_empty() {
        checking["expressionWarnings"] = warnings.into();
    }
    let body = json!({
        "apiVersion": kind.api_version(), "kind": kind.kind(), "metadata": {"name": name},
        "status": {"observedGeneration": generation, "typeChecking": checking},
    });
    let patch = Patch { kind: PatchKind::Apply, bytes: 0, body: Arc::new(body), notes: Arc::default(), force: true };
    let target = Target { kind, namespace: "", name, subresource: "status" };
    match ctx.registry.patch(target, patch, FieldValidation::Ignore, options).await {
        Err(status) if status.reason != Reason::NotFound => Err(status),
        _ => Ok(()),
    }
}
