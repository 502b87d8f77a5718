//! Authorization checks from within an expression: `authorizer.group('').resource('pods').check('list')`.
//!
//! The caller implements [`Authorizer`]; expressions build the check step by step and read the decision.

use std::fmt;
use std::sync::Arc;

use crate::types;

/// Decides whether a request would be allowed.
pub trait Authorizer: Send + Sync {
    fn authorize(&self, attributes: &AccessCheck) -> Decision;
}

/// The attributes of an authorization check. The subject is the request's user, unless the check names a service
/// account.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessCheck {
    /// Namespace and name.
    pub service_account: Option<(String, String)>,
    pub verb: String,
    /// The path of a non-resource request; the fields below are empty then.
    pub path: Option<String>,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    /// The selector as written. One that cannot be parsed does not narrow the check.
    pub field_selector: String,
    pub label_selector: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    pub allowed: bool,
    pub reason: String,
    pub error: Option<String>,
}

/// An authorizer and the check built so far.
#[derive(Clone)]
pub struct Access<'a> {
    pub(crate) authorizer: &'a dyn Authorizer,
    pub(crate) stage: Stage,
    pub(crate) attributes: Arc<AccessCheck>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Authorizer,
    Path,
    Group,
    Resource,
    Decided(Decision),
}

impl<'a> Access<'a> {
    /// The variable `authorizer`.
    pub fn new(authorizer: &'a dyn Authorizer) -> Self {
        Self { authorizer, stage: Stage::Authorizer, attributes: Arc::default() }
    }

    /// The variable `authorizer.requestResource`: a check on the resource of the request.
    pub fn resource(authorizer: &'a dyn Authorizer, attributes: AccessCheck) -> Self {
        Self { authorizer, stage: Stage::Resource, attributes: Arc::new(attributes) }
    }

    pub(crate) fn type_name(&self) -> &'static str {
        match self.stage {
            Stage::Authorizer => types::AUTHORIZER,
            Stage::Path => types::PATH_CHECK,
            Stage::Group => types::GROUP_CHECK,
            Stage::Resource => types::RESOURCE_CHECK,
            Stage::Decided(_) => types::DECISION,
        }
    }

    pub(crate) fn same(&self, other: &Self) -> bool {
        self.stage == other.stage && self.attributes == other.attributes
    }
}

impl fmt::Debug for Access<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access")
            .field("stage", &self.stage)
            .field("attributes", &self.attributes)
            .finish_non_exhaustive()
    }
}
