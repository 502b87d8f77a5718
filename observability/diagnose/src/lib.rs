//! Why an object does not work: follows owners, conditions, events and logs from the object to a cause, and names the next step.
//!
//! Flow: [`Subject`] → the module of its kind, which may hand on to another (Deployment → pod → claim) → [`Explanation`]. `pintle why` and the page
//! both call [`explain`].
//! Always holds: the cluster is only read, through a [`Source`] with the rights of who asks. What they may not read is left out, and the
//! explanation says so. Texts of the cluster are passed on as they are; whoever shows them keeps them text.

mod claim;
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

pub use finding::{Cause, Explanation, Finding, LogPlace, Step, Verdict};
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

/// Hands `object` to the module of its kind. Kinds lead only towards claims and nodes, so this ends.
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
