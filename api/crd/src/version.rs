//! [`Version`]: everything that serving one version of a custom resource needs, as the [`Rules`] of its kind.

use std::sync::Arc;

use jiff::Timestamp;
use pintle_api::apply::{self, Applied, Invalid, Writer};
use pintle_api::kinds::{self, Kind, Rules, preference};
use pintle_api::status::{ErrorKind, FieldError, Status};
use pintle_api::tree;
use serde_json::Value;

use crate::apply::CustomVersions;
use crate::lazy_path::{Errors, LazyPath};
use crate::scale::Scale;
use crate::schema::{Schema, TooManyDefaults};
use crate::table::Columns;

/// The schemas of all served versions, by `apiVersion`.
pub(crate) type Served = Arc<[(String, Arc<Schema>)]>;

/// One version of a custom resource.
#[derive(Debug)]
pub struct Version {
    pub name: String,
    pub served: bool,
    /// Objects are stored in this version.
    pub storage: bool,
    /// The deprecation warning that every response carries.
    pub deprecation: Option<String>,
    pub schema: Arc<Schema>,
    /// `status` is written through its own subresource only.
    pub has_status: bool,
    scale: Option<Scale>,
    columns: Columns,
    /// The selectable fields, as name and JSON pointer.
    selectable: Vec<(String, String)>,
    /// Needed because managed fields may refer to any served version.
    pub(crate) served_schemas: Served,
}

impl Version {
    pub(crate) fn read(spec: &Value, version: &Value, schema: Arc<Schema>, served: Served) -> Self {
        let selectable = tree::list(version, "/selectableFields").iter().map(|field| {
            let path = tree::text(field, "/jsonPath");
            (path.trim_start_matches('.').to_owned(), pointer(path))
        });
        Self {
            name: tree::text(version, "/name").to_owned(),
            served: tree::flag(version, "/served"),
            storage: tree::flag(version, "/storage"),
            deprecation: tree::flag(version, "/deprecated").then(|| deprecation(spec, version)),
            schema,
            has_status: tree::at(version, "/subresources/status").is_some(),
            scale: tree::at(version, "/subresources/scale").map(Scale::read),
            columns: Columns::read(tree::list(version, "/additionalPrinterColumns")),
            selectable: selectable.collect(),
            served_schemas: served,
        }
    }
}

/// `/spec/replicas` of `.spec.replicas`
pub(crate) fn pointer(path: &str) -> String {
    let names = path.strip_prefix('.').unwrap_or(path).split('.');
    names.map(|name| format!("/{}", name.replace('~', "~0").replace('/', "~1"))).collect()
}

impl Rules for Version {
    fn prune(&self, object: &mut Value) -> Vec<String> {
        self.schema.prune(object)
    }

    fn default(&self, object: &mut Value) {
        // If the defaults would make the object too large, some stay missing, and validation reports that.
        let _ = self.schema.fill_defaults(object);
    }

    fn validate(&self, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = Errors::default();
        let is_filled = |object| match self.has_status {
            true => self.schema.is_filled_but_status(object),
            false => self.schema.is_filled(object),
        };
        if !is_filled(object) && old.is_none_or(is_filled) {
            errors.invalid(&LazyPath::OBJECT, Value::Null, TooManyDefaults.to_string());
        }
        errors.extend(match old {
            Some(old) => self.schema.validate_update(object, old),
            None => self.schema.validate(object),
        });
        errors.extend(self.scale.iter().flat_map(|scale| scale.errors(object)));
        errors.extend(self.schema.validate_embedded(object));
        let duplicates = self.schema.validate_lists(object);
        // Duplicates are allowed if the old object already had some.
        if !duplicates.is_empty() && old.is_none_or(|old| self.schema.validate_lists(old).is_empty()) {
            errors.extend(duplicates);
        }
        // CEL rules assume that values have the types of the schema.
        let is_blocked = |error: &FieldError| {
            use ErrorKind::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
            matches!(error.kind, NotSupported | Required | TooLong | TooMany | TypeInvalid)
        };
        if !self.schema.has_rules() {
            return errors.0;
        }
        if errors.0.iter().any(is_blocked) {
            let text = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
            errors.invalid(&LazyPath::OBJECT, Value::Null, text);
        } else {
            errors.extend(self.schema.validate_rules(object, old));
        }
        errors.0
    }

    fn columns(&self) -> &[Value] {
        &self.columns.definitions
    }

    fn cells(&self, object: &Value, now: Timestamp) -> Vec<Value> {
        self.columns.cells(object, now)
    }

    fn selectable(&self, field: &str) -> Option<&str> {
        self.selectable.iter().find(|(name, _)| name == field).map(|(_, pointer)| pointer.as_str())
    }

    fn scale(&self) -> Option<&kinds::Scale> {
        self.scale.as_ref().map(|scale| &scale.pointers)
    }

    fn update(
        &self,
        kind: &Kind,
        old: Option<&Value>,
        new: &Value,
        managed: &str,
        writer: &Writer<'_>,
    ) -> Result<Option<String>, Invalid> {
        apply::update(&CustomVersions::of(&self.served_schemas, kind, writer), old, new, managed, writer)
    }

    fn apply(
        &self,
        kind: &Kind,
        live: Option<&Value>,
        config: &Value,
        managed: &str,
        writer: &Writer<'_>,
        force: bool,
    ) -> Result<Applied, Status> {
        let versions = CustomVersions::of(&self.served_schemas, kind, writer);
        apply::apply(&versions, live, config, managed, writer, force)
    }

    fn overlay(&self, kind: &Kind, live: Value, config: &Value) -> Result<Value, String> {
        let versions = CustomVersions::of_object(&self.served_schemas, kind);
        apply::overlay_on(&versions, &kind.api_version(), live, config)
    }
}

/// The CRD's own deprecation warning, or a default one that names the version to use instead.
fn deprecation(spec: &Value, version: &Value) -> String {
    if let Some(own) = version.get("deprecationWarning").and_then(Value::as_str) {
        return own.to_owned();
    }
    let (group, kind, name) =
        (tree::text(spec, "/group"), tree::text(spec, "/names/kind"), tree::text(version, "/name"));
    let others = tree::list(spec, "/versions").iter();
    let fit = others.filter(|other| tree::flag(other, "/served") && !tree::flag(other, "/deprecated"));
    let newer = fit.map(|other| tree::text(other, "/name")).filter(|other| preference(other) < preference(name));
    let instead = newer.min_by_key(|other| preference(other)).map(|best| format!("; use {group}/{best} {kind}"));
    format!("{group}/{name} {kind} is deprecated{}", instead.unwrap_or_default())
}
