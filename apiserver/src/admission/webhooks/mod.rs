//! MutatingAdmissionWebhook and ValidatingAdmissionWebhook.
//!
//! [`hook`] holds a webhook's configuration, and [`dispatch`] calls it. Mutating webhooks run one after another,
//! ordered by the names of their configurations. If one changes the object, all mutating steps run once more, including
//! the webhooks with `reinvocationPolicy: IfNeeded`. Validating webhooks run concurrently.
//!
//! Invariants: webhook configurations and policies are never sent to webhooks, or a bad one could not be removed.
//! Without a configuration, a request costs two comparisons.

mod dispatch;
mod hook;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::future::join_all;
use pintle_api::kinds::Kind;
use pintle_api::status::{FieldError, Path, Status};
use pintle_api::tree;

use super::derived::Derived;
use super::expressions::{BOOL, Expression, Inputs, OF_WEBHOOKS, all_hold};
use super::matching::is_exempt;
use super::{ADMISSION, Chain, forbidden};
use crate::auth::audit;
use crate::cpu_queue;
use crate::storage::lister::{GroupResource, Lister, name_of};
use crate::types::Review;
use crate::webhook::Client;
use dispatch::Failure;
use hook::Hook;

pub(crate) const MUTATING: GroupResource = GroupResource(ADMISSION, "mutatingwebhookconfigurations");
pub(crate) const VALIDATING: GroupResource = GroupResource(ADMISSION, "validatingwebhookconfigurations");

/// The webhooks of the cluster.
pub(crate) struct Webhooks {
    client: Client,
    mutating: Derived<Vec<Hook>, 1>,
    validating: Derived<Vec<Hook>, 1>,
}

impl Webhooks {
    pub fn new(client: Client) -> Self {
        Self { client, mutating: Derived::new([MUTATING]), validating: Derived::new([VALIDATING]) }
    }

    fn mutating(&self, lister: &dyn Lister) -> Arc<Vec<Hook>> {
        self.mutating.get(lister, |_| Hook::all(lister, MUTATING))
    }

    fn validating(&self, lister: &dyn Lister) -> Arc<Vec<Hook>> {
        self.validating.get(lister, |_| Hook::all(lister, VALIDATING))
    }
}

#[cfg(test)]
impl Default for Webhooks {
    fn default() -> Self {
        Self::new(crate::hooks::closed().webhooks)
    }
}

/// Returns the kind in the version that the webhook matches, or `None` if it does not match.
///
/// # Errors
/// If the namespace is gone or a match condition fails to evaluate.
async fn form(chain: &Chain, review: &Review<'_>, hook: &Hook) -> Result<Option<Arc<Kind>>, Status> {
    let kind = hook.selection.form(chain, review).await?;
    let Some(kind) = kind else { return Ok(None) };
    if hook.conditions.is_empty() {
        return Ok(Some(kind));
    }
    let inputs = Inputs::of(chain, review, &kind).await?;
    match cpu_queue::run(review.user, || all_hold(&hook.conditions, &inputs.variables())).await {
        Ok(hold) => Ok(hold.then_some(kind)),
        Err(_) if hook.ignores_failures => Ok(None),
        Err(why) => Err(forbidden(review, &why)),
    }
}

pub(super) async fn mutate(chain: &Chain, review: &mut Review<'_>) -> Result<(), Status> {
    let hooks = chain.webhooks.mutating(&*chain.lister);
    if hooks.is_empty() || is_exempt(review) {
        return Ok(());
    }
    let mut rounds = review.rounds.take().unwrap_or_default();
    rounds.webhooks.begin(&review.object);
    for (at, hook) in hooks.iter().enumerate() {
        if rounds.again && !rounds.webhooks.is_due(&hook.key()) {
            continue;
        }
        let Some(form) = form(chain, review, hook).await? else { continue };
        let round = u8::from(rounds.again);
        let changed = match dispatch::call_mutating(chain, review, hook, &form).await {
            Ok(changed) => changed,
            Err(failure) => {
                failure.apply_failure_policy(hook)?;
                let name = format_args!("failed-open.mutation.webhook.admission.k8s.io/round_{round}_index_{at}");
                audit::annotate(name, &hook.name);
                false
            }
        };
        let done = format_args!(
            "{{\"configuration\":{:?},\"webhook\":{:?},\"mutated\":{changed}}}",
            hook.configuration, hook.name
        );
        audit::annotate(format_args!("mutation.webhook.admission.k8s.io/round_{round}_index_{at}"), done);
        if changed {
            rounds.changed = true;
            rounds.webhooks.changed();
        }
        if hook.reinvoked {
            rounds.webhooks.watch(hook.key());
        }
    }
    rounds.webhooks.end(&review.object);
    review.rounds = Some(rounds);
    Ok(())
}

pub(super) async fn validate(chain: &Chain, review: &Review<'_>) -> Result<Vec<String>, Status> {
    let hooks = chain.webhooks.validating(&*chain.lister);
    if hooks.is_empty() || is_exempt(review) {
        return Ok(Vec::new());
    }
    let mut selected = Vec::new();
    for (at, hook) in hooks.iter().enumerate() {
        if let Some(form) = form(chain, review, hook).await? {
            selected.push(async move {
                match dispatch::call_validating(chain, review, hook, &form).await {
                    Ok(warnings) => Ok(warnings),
                    Err(failure) => {
                        failure.apply_failure_policy(hook)?;
                        let name = format_args!("failed-open.validating.webhook.admission.k8s.io/round_0_index_{at}");
                        audit::annotate(name, &hook.name);
                        Ok(Vec::new())
                    }
                }
            });
        }
    }
    // As upstream, call all of them, so that webhooks that log requests also see those that others deny.
    let verdicts: Vec<Result<Vec<String>, Status>> = join_all(selected).await;
    let (mut warnings, mut refusal) = (Vec::new(), None);
    for verdict in verdicts {
        match verdict {
            Ok(mut said) => warnings.append(&mut said),
            Err(mut status) => {
                warnings.append(&mut status.metadata.warnings);
                refusal.get_or_insert(status);
            }
        }
    }
    match refusal {
        Some(status) => Err(status.after_warnings(warnings)),
        None => Ok(warnings),
    }
}

impl Failure {
    /// Applies the webhook's `failurePolicy`.
    fn apply_failure_policy(self, hook: &Hook) -> Result<(), Status> {
        match self {
            Self::Refused(status) => Err(*status),
            Self::Calling(why) if hook.ignores_failures => {
                tracing::warn!(webhook = %hook.name, configuration = %hook.configuration, %why,
                    "webhook call failed, failing open");
                Ok(())
            }
            Self::Calling(why) => Err(Status::internal(format!("failed calling webhook {:?}: {why}", hook.name))),
        }
    }
}

/// Rejects configurations whose match conditions do not compile. The other rules are in `pintle_api::validate`, which
/// has no CEL.
pub(super) fn check_conditions(_: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let mut errors = Vec::new();
    for (at, hook) in tree::list(&review.object, "/webhooks").iter().enumerate() {
        let conditions = tree::list(hook, "/matchConditions");
        let before = review.old.as_deref().map(|old| tree::list(old, "/webhooks"));
        if before.and_then(|hooks| hooks.get(at)).is_some_and(|old| tree::list(old, "/matchConditions") == conditions) {
            continue;
        }
        for (index, condition) in conditions.iter().enumerate() {
            let text = tree::text(condition, "/expression").trim();
            if let Err(why) = Expression::new(&OF_WEBHOOKS, text, BOOL).program {
                let path = Path::new("webhooks").index(at).child("matchConditions").index(index).child("expression");
                errors.push(FieldError::invalid(&path, text, why));
            }
        }
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Status::invalid(ADMISSION, review.kind.kind(), name_of(&review.object), &errors)),
    }
}
