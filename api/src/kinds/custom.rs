//! Custom resources: turns a CRD version into a [`Kind`] that is handled like a built-in one.
//!
//! [`Rules`] provides for a custom kind what tables provide for built-in kinds. Defaulting, validation, tables and
//! selectors call it.

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value;

use super::{ALL_VERBS, Kind, Subresource};
use crate::apply::{Applied, Invalid, Writer};
use crate::status::{FieldError, Status};

const OWN_VERBS: &[&str] = &["get", "patch", "update"];
const STATUS: Subresource = Subresource { name: "status", group: "", version: "", kind: "", verbs: OWN_VERBS };
const SCALE: Subresource =
    Subresource { name: "scale", group: "autoscaling", version: "v1", kind: "Scale", verbs: OWN_VERBS };

/// The rules that one version of a CRD sets for its objects. All functions take whole objects.
pub trait Rules: Debug + Send + Sync {
    /// Removes the fields that the schema does not know, and returns their paths (`spec.x`).
    fn prune(&self, object: &mut Value) -> Vec<String>;

    /// Fills in the schema's defaults.
    fn default(&self, object: &mut Value);

    /// Validates a new object, or `object` as an update of `old`. Metadata is checked elsewhere.
    fn validate(&self, object: &Value, old: Option<&Value>) -> Vec<FieldError>;

    /// Definitions of the columns after the name, as tables carry them.
    fn columns(&self) -> &[Value];

    /// One cell for each of [`Rules::columns`].
    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value>;

    /// JSON pointer to a field by which objects can be selected; `None` if they cannot be selected by it.
    fn selectable(&self, field: &str) -> Option<&str>;

    /// The paths of the scale subresource's values.
    fn scale(&self) -> Option<&Scale>;

    /// As [`apply::update`](crate::apply::update()).
    ///
    /// # Errors
    /// [`Invalid`] if an object is not of its type.
    fn update(
        &self,
        kind: &Kind,
        old: Option<&Value>,
        new: &Value,
        managed: &str,
        writer: &Writer<'_>,
    ) -> Result<Option<String>, Invalid>;

    /// As [`apply::apply`](crate::apply::apply()).
    ///
    /// # Errors
    /// The same.
    fn apply(
        &self,
        kind: &Kind,
        live: Option<&Value>,
        config: &Value,
        managed: &str,
        writer: &Writer<'_>,
        force: bool,
    ) -> Result<Applied, Status>;

    /// As [`apply::overlay`](crate::apply::overlay()).
    ///
    /// # Errors
    /// The same.
    fn overlay(&self, kind: &Kind, live: Value, config: &Value) -> Result<Value, String>;
}

/// The paths of a scale subresource's values, as JSON pointers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scale {
    pub wanted: String,
    pub current: String,
    /// Points to a serialized label selector; empty if there is none.
    pub selector: String,
}

/// The names, scope and subresources of one version of a custom kind.
#[derive(Clone, Debug, Default)]
pub struct CustomKind {
    pub group: String,
    pub version: String,
    pub kind: String,
    pub list_kind: String,
    pub resource: String,
    pub singular: String,
    pub short_names: Vec<String>,
    pub categories: Vec<String>,
    pub namespaced: bool,
    pub has_status: bool,
    pub has_scale: bool,
}

impl Kind {
    /// A custom kind in one version.
    pub fn custom(named: CustomKind, rules: Arc<dyn Rules>) -> Self {
        let owned = |names: Vec<String>| names.into_iter().map(Cow::Owned).collect();
        Self {
            storage_prefix: format!("/registry/{}/{}", named.group, named.resource).into(),
            group: named.group.into(),
            version: named.version.into(),
            kind: named.kind.into(),
            list_kind: named.list_kind.into(),
            resource: named.resource.into(),
            singular: named.singular.into(),
            short_names: owned(named.short_names),
            categories: owned(named.categories),
            namespaced: named.namespaced,
            verbs: ALL_VERBS,
            subresources: match (named.has_status, named.has_scale) {
                (false, false) => &[],
                (true, false) => &[STATUS],
                (false, true) => &[SCALE],
                (true, true) => &[SCALE, STATUS],
            },
            message: "",
            rules: Some(rules),
        }
    }
}
