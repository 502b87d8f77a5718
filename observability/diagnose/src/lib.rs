//! Diagnoses why an object does not work: follows owners, conditions, Events and logs to a cause, and names the next
//! step.
//!
//! Flow: [`Subject`] → the module of its kind, which may delegate to another (Deployment → pod → PVC) →
//! [`Explanation`]. `pintle why` and the dashboard both call [`explain`].
//!
//! Invariant: the cluster is only read, through a [`Source`] with the user's permissions. Anything that the user may
//! not read is left out, and the explanation says so. Text from the cluster is passed on unchanged, so callers must
//! escape it for display.

mod claim;
mod compat;
mod container;
mod finding;
mod inquiry;
mod kind;
mod namespace;
mod network;
mod node;
mod pod;
mod scheduling;
mod service;
mod workload;

#[doc(hidden)]
pub use compat::*;
pub use finding::{Cause, Explanation, Finding, LogRef, Step, Verdict};
pub use inquiry::{Refusal, Source};
pub use kind::{Kind, Subject};

use futures::future::BoxFuture;
use inquiry::Inquiry;
use serde_json::Value;

/// Explains the state of `subject`.
///
/// # Errors
/// [`Refusal`] if the subject itself cannot be read.
pub async fn explain(source: &dyn Source, subject: &Subject) -> Result<Explanation, Refusal> {
    let mut inquiry = Inquiry::new(source);
    let object = inquiry.read(&subject.path()).await?;
    let finding = follow(&mut inquiry, subject.kind, &object).await;
    Ok(inquiry.close(subject.clone(), finding))
}

/// Dispatches `object` to the module of its kind. Kinds delegate only towards PVCs and nodes, so the recursion ends.
fn follow<'a>(inquiry: &'a mut Inquiry<'_>, kind: Kind, object: &'a Value) -> BoxFuture<'a, Finding> {
    Box::pin(async move {
        match kind {
            Kind::Pod => pod::explain(inquiry, object).await,
            Kind::Service => service::explain(inquiry, object).await,
            Kind::Claim => claim::explain(inquiry, object).await,
            Kind::Namespace => namespace::explain(inquiry, object).await,
            Kind::Node => node::explain(inquiry, object),
            Kind::Deployment | Kind::StatefulSet | Kind::DaemonSet | Kind::ReplicaSet | Kind::Job => {
                workload::explain(inquiry, kind, object).await
            }
        }
    })
}

#[cfg(test)]
mod tests;
