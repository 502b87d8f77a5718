//! Internal. What `pintle why` and the dashboard use. The same names at the crate's root are those of earlier releases.

pub use crate::finding::{Diagnosis, Finding, Verdict};
use crate::inquiry::{Depth, Inquiry, Refusal, Source};
use crate::kind::ObjectRef;
pub use crate::leader::LEADER_HEALTH_PATH;
pub use crate::survey::{Survey, survey};

/// Internal. Diagnoses `subject`.
///
/// # Errors
/// [`Refusal`] if the subject itself cannot be read.
pub async fn diagnose(source: &dyn Source, subject: &ObjectRef, depth: Depth) -> Result<Diagnosis, Refusal> {
    let mut inquiry = Inquiry::new(source, depth);
    let object = inquiry.read(&subject.path()).await?;
    let finding = crate::follow(&mut inquiry, subject.kind, &object).await;
    let finding = crate::leader::consider(&mut inquiry, subject.kind, finding).await;
    Ok(inquiry.close(subject.clone(), finding))
}
