//! Create: defaulting and mutating admission run once. Then come system metadata, allocation, validation, validating
//! admission, quota, and one put-if-absent transaction.
//!
//! A conflict on an allocation or quota key repeats only allocation and charging. Webhooks are not called again.

use std::sync::Arc;

use bytes::Bytes;
use pintle_api::kinds::{self, Kind};
use pintle_api::meta::{Meta, MetaMut};
use pintle_api::status::{FieldError, Reason, Status};
use pintle_api::strategy::drop_duplicate_owners;
use pintle_api::validate::Verdict;
use pintle_api::{defaults, names, validate};
use serde_json::Value;

use super::history::Action;
use super::managed_fields::{self, Changed, Writer};
use super::{
    Registry, Target, WriteOptions, Written, accept, check_identity, is_costly_to_validate, metadata_path, review,
    stored_slot, strategy, warnings_of,
};
use crate::auth::audit;
use crate::registry::crd::is_crd;
use crate::storage::keys;
use crate::storage::transaction::{Refused, Write};
use crate::storage::watch_cache::Object;
use crate::types::{Operation, Review};
use crate::{cpu_queue, limits};

/// The request that creates an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A POST to the collection.
    Create,
    /// A PUT or an apply of an object that does not exist.
    Update,
}

impl Registry {
    /// Creates `object` in `namespace` (empty for cluster-scoped kinds).
    ///
    /// `metadata.generateName` is tried [`limits::NAME_RETRIES`] times.
    /// # Errors
    /// 409 AlreadyExists, 422 Invalid, 403 from admission; 504 if the outcome is unknown.
    pub async fn create(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        object: Value,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        self.create_managed(kind, namespace, object.into(), Origin::Create, options).await
    }

    /// Creates an object whose `managedFields` may already have been computed by an apply.
    pub(super) async fn create_managed(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        Changed { mut object, managers }: Changed,
        origin: Origin,
        options: &WriteOptions,
    ) -> Result<Written, Status> {
        check_identity(&object, namespace, "")?;
        let inherits_labels = strategy::inherits_labels(kind, &object);
        defaults::apply(kind, &mut object);
        strategy::before_admission(kind, namespace, &mut object);
        let duplicates = drop_duplicate_owners(&mut object);
        let target = Target { kind, namespace, name: "", subresource: "" };
        managed_fields::check_sent(target, &object, "")?;
        let managers = Writer::new(self, target, options).update(None, &mut object, managers).await;
        let name = Meta::of(&object).name().to_owned();
        let mut review = review(Operation::Create, kind, (namespace, &name, ""), options, object, None);
        review.managers = managers;
        review.warnings.extend(duplicates);
        self.mutate(&mut review, options).await?;
        review.warnings.extend(pintle_api::warnings::drop_alpha_fields(kind, &mut review.object));
        let Review { mut object, managers, warnings, .. } = review;
        if inherits_labels {
            strategy::clear_inherited_labels(&mut object);
        }

        let base = Meta::of(&object).generate_name().to_owned();
        if !Meta::of(&object).name().is_empty() || base.is_empty() {
            let result = self.create_named(kind, namespace, (object, managers), &warnings, origin, options).await;
            return result.map_err(|error| error.into_status(kind));
        }
        for _ in 0..limits::NAME_RETRIES {
            let mut attempt = object.clone();
            MetaMut::of(&mut attempt).set_name(&names::generate(&base));
            match self.create_named(kind, namespace, (attempt, managers.clone()), &warnings, origin, options).await {
                Err(CreateError::Exists(_)) => (),
                result => return result.map_err(|error| error.into_status(kind)),
            }
        }
        Err(Status::generate_name_conflict(kind.group(), kind.resource(), &base))
    }

    /// Creates an object that mutating admission has passed.
    async fn create_named(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        (mut object, managers): (Value, String),
        warnings: &[String],
        origin: Origin,
        options: &WriteOptions,
    ) -> Result<Written, CreateError> {
        let has_version = !Meta::of(&object).resource_version().is_empty();
        let deprecations = strategy::before_create(kind, namespace, &mut object, &options.user);
        let name = Meta::of(&object).name().to_owned();
        let mut review = review(Operation::Create, kind, (namespace, &name, ""), options, object, None);
        (review.managers, review.warnings) = (managers, [warnings, &deprecations].concat());
        review.creates_on_update = origin == Origin::Update;
        self.admission().allocate(&mut review).await?;
        let validate = || self.validate_new(kind, &review.object);
        let verdict = cpu_queue::run_if(is_costly_to_validate(kind), &options.user, validate).await;
        review.warnings.extend(accept(kind, &name, &verdict)?);
        review.warnings.extend(warnings_of(kind, &review.object, None));
        self.admit(&mut review, options).await?;
        // As upstream, a denial takes precedence over this error.
        if has_version {
            let message = "resourceVersion should not be set on objects to be created".into();
            return Err(Status { reason: Reason::Unknown, message, ..Status::internal("") }.into());
        }

        audit::creating(kind.resource(), &name);
        for attempt in 0..limits::CLAIM_RETRIES {
            if attempt > 0 {
                self.allocate_again(&mut review, attempt).await?;
            }
            self.admission().charge(&mut review).await?;
            match self.insert(&mut review, options).await {
                Err(Refused::Claimed) => (),
                Err(Refused::Changed(_)) => return Err(CreateError::Exists(name)),
                Err(Refused::Failed(status)) => return Err(CreateError::Other(status)),
                Ok(object) => {
                    let object = object?;
                    self.record((kind, ""), Action::Create, &object, options);
                    let object = self.present(kind, object).await?;
                    return Ok(Written { object, created: true, warnings: review.warnings });
                }
            }
        }
        let why = "an allocation or quota update conflicted repeatedly with other writes; try again";
        Err(Status::conflict(kind.group(), kind.resource(), &name, why).into())
    }

    fn validate_new(&self, kind: &Arc<Kind>, object: &Value) -> Verdict {
        if Meta::of(object).name().is_empty() {
            return vec![FieldError::required(&metadata_path("name"), "name or generateName is required")].into();
        }
        if is_crd(kind) {
            return pintle_crd::validate::create(object).into();
        }
        let errors = validate::create(kind, object);
        match errors.first().and_then(|_| self.controller_of(object)) {
            Some((owner_kind, owner)) => validate::create_from_template(kind, object, owner_kind, &owner.tree()),
            None => errors.into(),
        }
    }

    /// The controller of `object`, if it is of a built-in kind and in the same namespace.
    fn controller_of(&self, object: &Value) -> Option<(&'static Arc<Kind>, Arc<Object>)> {
        let reference = Meta::of(object).controller()?;
        let (group, version) = kinds::split_api_version(&reference.api_version)?;
        let kind = kinds::by_gvk(group, version, &reference.kind).filter(|kind| kind.namespaced && kind.is_stored())?;
        let owner = self.cache().get(kind, Meta::of(object).namespace(), &reference.name)?;
        (Meta::of(&owner.tree()).uid() == reference.uid).then_some((kind, owner))
    }

    async fn insert(
        &self,
        review: &mut Review<'_>,
        options: &WriteOptions,
    ) -> Result<Result<Arc<Object>, Status>, Refused> {
        let Review { kind, namespace, name, .. } = *review;
        let slot = match stored_slot(kind) {
            Ok(slot) => slot,
            Err(status) => return Ok(Err(status)),
        };
        let object = match self.to_stored(kind, &review.object).await {
            Ok(object) => object,
            Err(status) => return Ok(Err(status)),
        };
        let key = keys::local_key(namespace, name);
        let encoded = managed_fields::stored(&object, &review.managers, false, None);
        let draft = match encoded.and_then(|encoded| encoded.draft(slot, &key, &object)) {
            Ok(draft) => draft,
            Err(status) => return Ok(Err(status)),
        };
        if options.dry_run {
            if self.cache().get(kind, namespace, name).is_some() || self.is_unreadable(kind, namespace, name) {
                return Err(Refused::Changed(None));
            }
            return Ok(Ok(draft.at(0)));
        }
        let lease = match strategy::is_event(kind) {
            true => self.storage().event_lease().await?,
            false => 0,
        };
        let store_key = Bytes::from(keys::store_key(kind, namespace, name));
        let extra = &review.extra;
        let write =
            Write { key: store_key, expected: 0, value: Some(draft.value()), lease, extra, fence: options.fence };
        let change = || (Action::Create, draft.at(0));
        let written = self.record_if_unconfirmed((kind, ""), options, change, self.write_draft(write, &draft)).await?;
        review.written(written.revision);
        Ok(Ok(written))
    }
}

enum CreateError {
    /// The name is taken.
    Exists(String),
    Other(Box<Status>),
}

impl CreateError {
    fn into_status(self, kind: &Kind) -> Status {
        match self {
            Self::Exists(name) => Status::already_exists(kind.group(), kind.resource(), &name),
            Self::Other(status) => *status,
        }
    }
}

impl From<Status> for CreateError {
    fn from(status: Status) -> Self {
        Self::Other(Box::new(status))
    }
}
