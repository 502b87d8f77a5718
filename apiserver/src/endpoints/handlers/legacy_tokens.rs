//! Records the use of a legacy service account token in a label of its Secret, and warns about auto-generated ones.

use std::sync::Arc;

use pintle_api::meta::{Meta, MetaMut};
use pintle_api::status::Status;
use pintle_api::tokens::legacy::{LAST_USED, days_since, format_date};
use pintle_base::clock;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use crate::auth::authn::legacy_token::TokenUse;
use crate::context::Ctx;
use crate::limits;
use crate::protocol::negotiate;
use crate::registry::{Registry, WriteOptions, now};
use crate::storage::lister::{SECRETS, name_of, namespace_of, uid_of};
use crate::types::Response;

const WARNING: &str = "Use tokens from the TokenRequest API or manually created secret-based tokens instead of \
                       auto-generated secret-based tokens.";

/// A failure does not fail the request. The token's next use tries again.
pub(super) async fn track(ctx: &Arc<Ctx>, uses: Vec<TokenUse>, response: &mut Response) {
    if uses.iter().any(|token_use| token_use.needs_warning) {
        negotiate::add_warnings(response, &[WARNING.to_owned()]);
    }
    if let Some(recording) = start_recording(ctx, uses) {
        // A slow write continues after the response.
        clock::timeout(limits::TOKEN_TRACKING_TIMEOUT, recording).await.ok();
    }
}

/// Records `uses` in a task that outlives a cancelled request. Returns `None` if no runtime is left to run it.
pub(super) fn start_recording(ctx: &Arc<Ctx>, uses: Vec<TokenUse>) -> Option<JoinHandle<()>> {
    let runtime = Handle::try_current().ok()?;
    Some(runtime.spawn(record(Arc::clone(ctx), uses)))
}

async fn record(ctx: Arc<Ctx>, uses: Vec<TokenUse>) {
    for token_use in uses {
        let Err(status) = Box::pin(set_last_used(&ctx.registry, &token_use.secret)).await else { continue };
        let namespace = namespace_of(&token_use.secret);
        let secret = name_of(&token_use.secret);
        tracing::warn!(namespace, secret, error = %status.message, "last use of a service account token not recorded");
    }
}

async fn set_last_used(registry: &Registry, secret: &Value) -> Result<(), Status> {
    // Another server's clock may be past midnight already.
    let age = Meta::of(secret).label(LAST_USED).and_then(|date| days_since(date, now()));
    if matches!(age, Some(-1 | 0)) {
        return Ok(());
    }

    let today = format_date(now());
    let label = |stored: &Value| {
        let mut changed = stored.clone();
        if uid_of(stored) == uid_of(secret) {
            MetaMut::of(&mut changed).set_label(LAST_USED, today.as_str());
        }
        Ok(changed)
    };
    // A policy that denied this write would make a token in use look unused.
    let options = WriteOptions { admitted: true, ..WriteOptions::internal() };
    let kind = SECRETS.kind().ok_or_else(Status::no_such_path)?;
    let write = registry.update_with(kind, namespace_of(secret), name_of(secret), "", label, &options);
    match clock::timeout(limits::REQUEST_DEADLINE, write).await {
        Ok(result) => result.map(|_| ()),
        Err(_) => Err(Status::timeout("the store did not respond", 0)),
    }
}
