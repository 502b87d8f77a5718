//! Validates CRDs, with the paths, messages and order of upstream's errors.
//!
//! Upstream validates an older form of the kind, which shows in the paths: a field that is the same in all versions is
//! reported at `spec.validation`, `spec.subresources`, `spec.additionalPrinterColumns` or `spec.selectableFields`, and
//! one that differs at its version. [`Leniency`] says which rules an update may break because the stored CRD already
//! does.

mod conversion;
mod defaults;
mod names;
mod openapi;
mod patterns;
mod props;
mod rule_form;
mod rules;
mod serving;
mod spec;
mod structural;
#[cfg(test)]
mod tests;

use std::collections::HashSet;

use pintle_api::kinds::{self, Kind};
use pintle_api::status::FieldError;
use pintle_api::{tree, validate};
use serde_json::Value;

use crate::approval;
use crate::conditions;
use crate::lazy_path::{Errors, LazyPath};
use crate::schema::Schema;
use props::{Props, schemas};

pub(crate) use conversion::is_certificate_bundle;

const GROUP: &str = "apiextensions.k8s.io";
const KIND: &str = "CustomResourceDefinition";

/// The rules that are enforced. All apply to a new CRD; an update is exempt from those that the stored CRD breaks.
#[derive(Clone, Debug)]
pub(crate) struct Leniency {
    /// Each version has a schema.
    schemas: bool,
    /// Types are valid OpenAPI types.
    valid_types: bool,
    structural: bool,
    pruned_defaults: bool,
    /// Items of sets are atomic.
    atomic_sets: bool,
    /// Keys of lists are required or have defaults.
    map_keys: bool,
    /// `conversionReviewVersions` includes a version that this server supports.
    review_versions: bool,
    /// The `caBundle` of a conversion webhook can be parsed.
    certificates: bool,
    /// Versions that may keep too many selectable fields.
    many_fields: HashSet<String>,
    /// Versions whose schema is unchanged. Their rules are exempt from the per-rule cost limit.
    same_schemas: HashSet<String>,
}

impl Leniency {
    fn none() -> Self {
        Self {
            schemas: true,
            valid_types: true,
            structural: true,
            pruned_defaults: true,
            atomic_sets: true,
            map_keys: true,
            review_versions: true,
            certificates: false,
            many_fields: HashSet::new(),
            same_schemas: HashSet::new(),
        }
    }

    /// For an update of `old` to `new`.
    fn of(new: &Value, old: &Value) -> Self {
        let any = |is: &dyn Fn(Props<'_>) -> bool| schemas(old).any(|schema| schema.any(&|s| is(s)));
        let bad_keys = |s: Props<'_>| {
            let mut errors = Errors::default();
            openapi::map_and_set_items(s, &LazyPath::OBJECT, &mut errors);
            !errors.0.is_empty()
        };
        let reviews = tree::list(old, "/spec/conversion/webhook/conversionReviewVersions");
        let versions = tree::list(old, "/spec/versions");
        let unchanged = |key: &str| -> HashSet<String> {
            let before = |name: &str| versions.iter().find(|old| tree::text(old, "/name") == name);
            let same = |new: &&Value| before(tree::text(new, "/name")).is_some_and(|old| new.get(key) == old.get(key));
            tree::list(new, "/spec/versions")
                .iter()
                .filter(same)
                .map(|new| tree::text(new, "/name").to_owned())
                .collect()
        };
        let many = |name: &String| {
            let old = versions.iter().find(|old| tree::text(old, "/name") == name);
            old.is_some_and(|old| tree::list(old, "/selectableFields").len() > crate::limits::SELECTABLE_FIELDS_MAX)
        };
        Self {
            schemas: schemas(old).count() == versions.len(),
            valid_types: !any(&|s| !s.ty().is_empty() && !openapi::is_type(s.ty())),
            structural: !schemas(old).any(|schema| !is_structural(schema)),
            pruned_defaults: !schemas(old).any(has_unpruned_defaults),
            atomic_sets: !any(&openapi::has_open_set),
            map_keys: !any(&bad_keys),
            review_versions: reviews.is_empty() || conversion::is_review_known(reviews),
            certificates: conditions::is_true(old, "Established") && !conversion::has_bad_certificates(old),
            many_fields: unchanged("selectableFields").into_iter().filter(many).collect(),
            same_schemas: unchanged("schema"),
        }
    }
}

/// Why a schema is not structural.
pub(crate) fn structural_errors(schema: &Value, at: &LazyPath<'_>) -> Vec<FieldError> {
    structural::check(Props(schema), at)
}

fn is_structural(schema: Props<'_>) -> bool {
    Schema::compile(schema.0).is_ok() && structural::check(schema, &LazyPath::OBJECT).is_empty()
}

fn has_unpruned_defaults(schema: Props<'_>) -> bool {
    if !schema.any(&|s| s.get("default").is_some()) || !is_structural(schema) {
        return false;
    }
    let errors_with = |pruned: bool| {
        let mut errors = Errors::default();
        if let Ok(compiled) = Schema::compile(schema.0) {
            defaults::Defaults { errors: &mut errors, pruned }.root(compiled.root(), &LazyPath::OBJECT);
        }
        errors.0.len()
    };
    errors_with(true) != errors_with(false)
}

fn kind() -> Option<&'static Kind> {
    kinds::by_gvk(GROUP, "v1", KIND).map(|kind| &**kind)
}

/// Keeps only the metadata errors of the generic validation; this module validates the rest.
fn metadata(errors: Vec<FieldError>) -> impl Iterator<Item = FieldError> {
    errors.into_iter().filter(|error| error.field.starts_with("metadata"))
}

/// Validates a new CRD, including its metadata.
pub fn create(crd: &Value) -> Vec<FieldError> {
    if let Err(error) = patterns::check(crd, None) {
        return vec![error];
    }

    let mut errors = Errors::default();
    errors.extend(kind().into_iter().flat_map(|kind| metadata(validate::create(kind, crd))));
    let wanted = format!("{}.{}", tree::text(crd, "/spec/names/plural"), tree::text(crd, "/spec/group"));
    let name = tree::text(crd, "/metadata/name");
    if !name.is_empty() && name != wanted {
        errors.invalid(&LazyPath::Root("metadata.name"), name, "must be spec.names.plural+\".\"+spec.group");
    }
    spec::check(crd, &Leniency::none(), &mut errors);
    rest(crd, None, &mut errors);
    errors.0
}

/// Validates an update of a CRD, including its metadata.
pub fn update(new: &Value, old: &Value) -> Vec<FieldError> {
    if let Err(error) = patterns::check(new, Some(old)) {
        return vec![error];
    }

    let mut errors = Errors::default();
    errors.extend(kind().into_iter().flat_map(|kind| metadata(validate::update(kind, new, old))));
    spec::check(new, &Leniency::of(new, old), &mut errors);
    let mut immutable = |pointer: &str, path: &str| {
        let (new, old) = (tree::text(new, pointer), tree::text(old, pointer));
        if new != old {
            errors.invalid(&LazyPath::Root(path), new, "field is immutable");
        }
    };
    if conditions::is_true(old, "Established") {
        immutable("/spec/scope", "spec.scope");
        immutable("/spec/names/kind", "spec.names.kind");
    }
    immutable("/spec/group", "spec.group");
    immutable("/spec/names/plural", "spec.names.plural");
    rest(new, Some(old), &mut errors);
    errors.0
}

/// Validates an update of a CRD's status, including its metadata.
pub fn update_status(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    errors.extend(kind().into_iter().flat_map(|kind| metadata(validate::update_status(kind, new, old))));
    names::check(new, "/status/acceptedNames", &LazyPath::Root("status.acceptedNames"), &mut errors);
    errors.0
}

fn rest(crd: &Value, old: Option<&Value>, errors: &mut Errors) {
    names::check(crd, "/status/acceptedNames", &LazyPath::Root("status.acceptedNames"), errors);
    stored_versions(crd, errors);
    approval::check(crd, old, errors);
    let preserves = |crd: &Value| tree::flag(crd, "/spec/preserveUnknownFields");
    if preserves(crd) && !old.is_some_and(preserves) {
        let text =
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead";
        errors.invalid(&LazyPath::Root("spec.preserveUnknownFields"), true, text);
    }
}

/// Every version in `status.storedVersions` must stay in `spec.versions`.
fn stored_versions(crd: &Value, errors: &mut Errors) {
    let at = LazyPath::Root("status.storedVersions");
    let stored = tree::list(crd, "/status/storedVersions");
    if stored.is_empty() {
        return errors.invalid(&at, stored.to_vec(), "must have at least one stored version");
    }
    let versions = tree::list(crd, "/spec/versions");
    let names: HashSet<&str> = versions.iter().map(|version| tree::text(version, "/name")).collect();
    for version in versions.iter().filter(|version| tree::flag(version, "/storage")) {
        let name = tree::text(version, "/name");
        if !stored.iter().any(|stored| stored == name) {
            errors.invalid(&at, stored.to_vec(), format!("must have the storage version {name}"));
        }
    }
    for (index, name) in stored.iter().enumerate().filter_map(|(index, name)| Some((index, name.as_str()?))) {
        if !names.contains(name) {
            let text = format!(
                "missing from spec.versions; {name} was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in {name} and removes {name} from status.storedVersions"
            );
            errors.invalid(&at.index(index), name, text);
        }
    }
}
