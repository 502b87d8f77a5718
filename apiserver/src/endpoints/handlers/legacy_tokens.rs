//! Records the use of a legacy service account token in a label of its Secret, and warns about auto-generated ones.

use pintle_api::meta::{Meta, MetaMut};
use pintle_api::status::Status;
use pintle_api::tokens::legacy::{LAST_USED, days_since, format_date};
use pintle_base::clock;
use serde_json::Value;

use crate::auth::authn::legacy_token::TokenUse;
use crate::limits;
use crate::protocol::negotiate;
use crate::registry::{Registry, WriteOptions, now};
use crate::storage::lister::{SECRETS, name_of, namespace_of, uid_of};
use crate::types::Response;

const WARNING: &str = "Use tokens from the TokenRequest API or manually created secret-based tokens instead of \
                       auto-generated secret-based tokens.";

/// A failure does not fail the request. The token's next use tries again.
pub(super) async fn track(registry: &Registry, token_use: TokenUse, response: &mut Response) {
    if token_use.needs_warning {
        negotiate::add_warnings(response, &[WARNING.to_owned()]);
    }
    if let Err(status) = set_last_used(registry, &token_use.secret).await {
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
    match clock::timeout(limits::TOKEN_TRACKING_TIMEOUT, write).await {
        Ok(result) => result.map(|_| ()),
        Err(_) => Err(Status::timeout("the store did not respond", 0)),
    }
}
