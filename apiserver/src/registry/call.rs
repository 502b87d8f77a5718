//! Admission of requests whose body is not the stored object: evictions, bindings, token requests, reviews, CONNECT
//! options and the scale subresource.

use std::sync::Arc;

use pintle_api::kinds::Kind;
use pintle_api::status::Status;
use pintle_api::strategy::{scale_of, set_scale};
use serde_json::Value;

use super::{Registry, WriteOptions, review};
use crate::types::{Operation, RequestInfo, Review};

impl Registry {
    /// Runs admission on the body of a request for `kind` or one of its subresources. Returns the mutated body and the
    /// warnings.
    ///
    /// # Errors
    /// The denial from admission.
    pub(crate) async fn admit_call(
        &self,
        operation: Operation,
        kind: &Arc<Kind>,
        info: &RequestInfo,
        options: &WriteOptions,
        body: Value,
    ) -> Result<(Value, Vec<String>), Status> {
        let target = (info.namespace.as_str(), info.name.as_str(), info.subresource.as_str());
        let mut review = review(operation, kind, target, options, body, None);
        self.admission().mutate(&mut review).await?;
        let said = self.admission().validate(&review).await?;
        review.warnings.extend(said);
        Ok((review.object, review.warnings))
    }

    /// Mutating admission of a scale: it sees the Scale, not the object that has the replicas.
    pub(super) async fn mutate_scale(&self, review: &mut Review<'_>) -> Result<(), Status> {
        let mut scale = as_scale(review);
        self.admission().mutate(&mut scale).await?;
        let (object, mut warnings) = (scale.object, scale.warnings);
        set_scale(review.kind, &mut review.object, &object);
        review.warnings.append(&mut warnings);
        Ok(())
    }

    /// Validating admission of a scale.
    pub(super) async fn admit_scale(&self, review: &Review<'_>) -> Result<Vec<String>, Status> {
        self.admission().validate(&as_scale(review)).await
    }
}

fn as_scale<'a>(review: &Review<'a>) -> Review<'a> {
    let old = review.old.as_deref().map(|old| Arc::new(scale_of(review.kind, old)));
    let object = scale_of(review.kind, &review.object);
    let target = (review.namespace, review.name, review.subresource);
    let scale = Review::new(review.operation, review.kind, target, review.user, object, old);
    Review { dry_run: review.dry_run, field_manager: review.field_manager, ..scale }
}
