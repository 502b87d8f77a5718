//! Validates `spec`: versions and names, in upstream's order of errors.

use std::collections::HashSet;

use pintle_api::status::FieldError;
use pintle_api::{names as syntax, tree};
use serde_json::{Value, json};

use super::defaults::Defaults;
use super::openapi::OpenApi;
use super::props::{Props, schemas};
use super::rules::Walk;
use super::{Leniency, conversion, names, serving, structural};
use crate::lazy_path::{Errors, LazyPath};
use crate::schema::Schema;

/// The value of `key` that all versions have; `None` if they differ. Upstream moves it out of the versions.
pub(super) fn shared<'a>(versions: &'a [Value], key: &str) -> Option<Option<&'a Value>> {
    let of = |version: &'a Value| version.get(key).filter(|value| !value.is_null());
    let first = of(versions.first()?);
    versions.iter().all(|version| of(version) == first).then_some(first)
}

pub(super) fn check(crd: &Value, leniency: &Leniency, errors: &mut Errors) {
    let spec = crd.get("spec").unwrap_or(&Value::Null);
    let at = LazyPath::Root("spec");
    group(spec, &at, errors);
    match tree::text(spec, "/scope") {
        "" => errors.required(&at.child("scope"), ""),
        "Cluster" | "Namespaced" => {}
        other => errors.push(FieldError::not_supported(&at.child("scope").path(), other, &["Cluster", "Namespaced"])),
    }
    let preserves = tree::flag(spec, "/preserveUnknownFields");
    let versions = tree::list(spec, "/versions");
    let versions_at = at.child("versions");
    for (index, version) in
        versions.iter().enumerate().filter(|(_, v)| tree::at(v, "/schema/openAPIV3Schema").is_none())
    {
        let at = versions_at.index(index);
        let at = at.child("schema");
        if leniency.schemas {
            errors.required(&at.child("openAPIV3Schema"), "");
        } else if !preserves && tree::flag(version, "/served") {
            errors.required(&at.child("openAPIV3Schema"), "because otherwise all fields are pruned");
        }
    }
    let has = |is: &dyn Fn(Props<'_>) -> bool| schemas(crd).any(|schema| schema.any(&|s| is(s)));
    let has_defaults = has(&|s| s.get("default").is_some());
    if has_defaults && preserves {
        let text = "must be false in order to use defaults in the schema";
        errors.invalid(&at.child("preserveUnknownFields"), true, text);
    }
    const EXTENSIONS: [&str; 6] = [
        "x-kubernetes-embedded-resource",
        "x-kubernetes-preserve-unknown-fields",
        "x-kubernetes-int-or-string",
        "x-kubernetes-list-map-keys",
        "x-kubernetes-list-type",
        "x-kubernetes-validations",
    ];
    let is_structural =
        leniency.structural || !preserves || has_defaults || has(&|s| EXTENSIONS.iter().any(|key| s.is_set(key)));
    let rules = Leniency { structural: is_structural, ..leniency.clone() };
    all_versions(versions, &rules, &versions_at, errors);
    flags(versions, &versions_at, errors);
    if let Some(name) = versions.first().and_then(|version| tree::some_text(version, "/name")) {
        label(name, &at.child("version"), errors);
    }
    let names_at = at.child("names");
    for key in ["plural", "singular", "kind", "listKind"] {
        if tree::text(spec, &format!("/names/{key}")).is_empty() {
            errors.required(&names_at.child(key), "");
        }
    }
    names::check(spec, "/names", &names_at, errors);
    common(versions, &rules, &at, errors);
    if preserves && !matches!(tree::text(spec, "/conversion/strategy"), "" | "None") {
        let at = at.child("conversion");
        let strategy = tree::text(spec, "/conversion/strategy");
        errors.invalid(&at.child("strategy"), strategy, "must be None if spec.preserveUnknownFields is true");
    }
    conversion::check(spec, leniency, &at.child("conversion"), errors);
}

fn group(spec: &Value, at: &LazyPath<'_>, errors: &mut Errors) {
    let (group, at) = (tree::text(spec, "/group"), at.child("group"));
    let wrong = syntax::dns_subdomain(group);
    if group.is_empty() {
        errors.required(&at, "");
    } else if !wrong.is_empty() {
        errors.invalid(&at, group, wrong.join(","));
    } else if !group.contains('.') {
        errors.invalid(&at, group, "should be a domain with at least one dot");
    }
}

fn label(name: &str, at: &LazyPath<'_>, errors: &mut Errors) {
    let wrong = syntax::dns1035_label(name);
    if !wrong.is_empty() {
        errors.invalid(at, name, wrong.join(","));
    }
}

/// Validates each version, including the fields that differ between versions.
fn all_versions(versions: &[Value], rules: &Leniency, at: &LazyPath<'_>, errors: &mut Errors) {
    let differs = |key: &str| shared(versions, key).is_none();
    let (schemas, subresources) = (differs("schema"), differs("subresources"));
    let (columns, fields) = (differs("additionalPrinterColumns"), differs("selectableFields"));
    for (index, version) in versions.iter().enumerate() {
        let at = at.index(index);
        let name = tree::text(version, "/name");
        label(name, &at.child("name"), errors);
        serving::deprecation(version, &at.child("deprecationWarning"), errors);
        let own = version.get("schema").filter(|_| schemas);
        if let Some(own) = own {
            let has_status = tree::at(version, "/subresources/status").is_some();
            schema(own, has_status, rules, rules.same_schemas.contains(name), &at.child("schema"), errors);
        }
        if subresources {
            serving::subresources(version.get("subresources"), &at.child("subresources"), errors);
        }
        if columns {
            serving::columns(version.get("additionalPrinterColumns"), &at.child("additionalPrinterColumns"), errors);
        }
        let list = tree::list(version, "/selectableFields");
        if fields && !list.is_empty() {
            let at = at.child("selectableFields");
            match own.and_then(|own| tree::at(own, "/openAPIV3Schema")) {
                None => {
                    errors.invalid(&at, "", "may only be set when `version.schema.openAPIV3Schema` is not included")
                }
                Some(schema) => serving::fields(list, schema, rules.many_fields.contains(name), &at, errors),
            }
        }
    }
}

/// Validates the fields that are the same in all versions.
fn common(versions: &[Value], rules: &Leniency, at: &LazyPath<'_>, errors: &mut Errors) {
    let own = shared(versions, "schema").flatten();
    let name = versions.first().map(|version| tree::text(version, "/name")).unwrap_or_default();
    if let Some(own) = own {
        let has_status = versions.iter().any(|version| tree::at(version, "/subresources/status").is_some());
        schema(own, has_status, rules, rules.same_schemas.contains(name), &at.child("validation"), errors);
    }
    serving::subresources(shared(versions, "subresources").flatten(), &at.child("subresources"), errors);
    let columns = shared(versions, "additionalPrinterColumns").flatten();
    serving::columns(columns, &at.child("additionalPrinterColumns"), errors);
    let fields =
        shared(versions, "selectableFields").flatten().and_then(Value::as_array).filter(|list| !list.is_empty());
    if let Some(list) = fields {
        let at = at.child("selectableFields");
        match own.and_then(|own| tree::at(own, "/openAPIV3Schema")) {
            None => errors.invalid(&at, "", "may only be set when validations.schema is included"),
            Some(schema) => serving::fields(list, schema, rules.many_fields.contains(name), &at, errors),
        }
    }
}

fn flags(versions: &[Value], at: &LazyPath<'_>, errors: &mut Errors) {
    let mut names = HashSet::new();
    let unique = versions.iter().all(|version| names.insert(tree::text(version, "/name")));
    let storage = versions.iter().filter(|version| tree::flag(version, "/storage")).count();
    let complaints = [
        (!unique, "must contain unique version names"),
        (storage != 1, "must have exactly one version marked as storage version"),
    ];
    for (_, text) in complaints.into_iter().filter(|(applies, _)| *applies) {
        // The older form of the kind, as upstream prints it.
        let old_form = |version: &Value| {
            json!({
                "Name": tree::text(version, "/name"), "Served": tree::flag(version, "/served"),
                "Storage": tree::flag(version, "/storage"), "Deprecated": tree::flag(version, "/deprecated"),
                "DeprecationWarning": tree::at(version, "/deprecationWarning"), "Schema": null, "Subresources": null,
                "AdditionalPrinterColumns": null, "SelectableFields": null,
            })
        };
        errors.invalid(at, versions.iter().take(8).map(old_form).collect::<Vec<_>>(), text);
    }
}

/// The fields at the root of a schema, in upstream's order, and whether each is allowed there with a status
/// subresource, whose part of the schema is validated on its own.
const ROOT: &[(&str, &str, bool)] = &[
    ("id", "ID", false),
    ("$schema", "Schema", false),
    ("$ref", "Ref", false),
    ("description", "Description", true),
    ("type", "Type", true),
    ("nullable", "Nullable", false),
    ("format", "Format", true),
    ("title", "Title", true),
    ("default", "Default", false),
    ("maximum", "Maximum", true),
    ("exclusiveMaximum", "ExclusiveMaximum", true),
    ("minimum", "Minimum", true),
    ("exclusiveMinimum", "ExclusiveMinimum", true),
    ("maxLength", "MaxLength", true),
    ("minLength", "MinLength", true),
    ("pattern", "Pattern", true),
    ("maxItems", "MaxItems", true),
    ("minItems", "MinItems", true),
    ("uniqueItems", "UniqueItems", true),
    ("multipleOf", "MultipleOf", true),
    ("enum", "Enum", false),
    ("maxProperties", "MaxProperties", false),
    ("minProperties", "MinProperties", false),
    ("required", "Required", true),
    ("items", "Items", true),
    ("allOf", "AllOf", false),
    ("oneOf", "OneOf", false),
    ("anyOf", "AnyOf", false),
    ("not", "Not", false),
    ("properties", "Properties", true),
    ("additionalProperties", "AdditionalProperties", false),
    ("patternProperties", "PatternProperties", false),
    ("dependencies", "Dependencies", false),
    ("additionalItems", "AdditionalItems", false),
    ("definitions", "Definitions", false),
    ("externalDocs", "ExternalDocs", true),
    ("example", "Example", true),
    ("x-kubernetes-preserve-unknown-fields", "XPreserveUnknownFields", true),
    ("x-kubernetes-embedded-resource", "XEmbeddedResource", false),
    ("x-kubernetes-int-or-string", "XIntOrString", false),
    ("x-kubernetes-list-map-keys", "XListMapKeys", false),
    ("x-kubernetes-list-type", "XListType", false),
    ("x-kubernetes-map-type", "XMapType", false),
    ("x-kubernetes-validations", "XValidations", true),
];

fn root_with_status(s: Props<'_>, at: &LazyPath<'_>, errors: &mut Errors) {
    for (key, _, allowed) in ROOT.iter().filter(|(key, ..)| s.is_set(key)) {
        if *key == "type" && s.ty() != "object" {
            let text =
                "only \"object\" is allowed as the type at the root of the schema if the status subresource is enabled";
            return errors.invalid(&at.child("type"), s.ty(), text);
        }
        if !allowed {
            let names: Vec<&str> = ROOT.iter().filter(|(.., allowed)| *allowed).map(|(_, name, _)| *name).collect();
            let names = names.join(" ");
            let text = format!(
                "only [{names}] fields are allowed at the root of the schema if the status subresource is enabled"
            );
            return errors.invalid(at, s.0.clone(), text);
        }
    }
}

/// Validates the `{openAPIV3Schema: ...}` at `at`.
fn schema(own: &Value, has_status: bool, rules: &Leniency, is_old: bool, at: &LazyPath<'_>, errors: &mut Errors) {
    let Some(s) = tree::at(own, "/openAPIV3Schema").map(Props) else { return };
    let (before, at) = (errors.0.len(), at.child("openAPIV3Schema"));
    if has_status {
        root_with_status(s, &at, errors);
    }
    if s.flag("nullable") {
        errors.forbidden(&at.child("nullable"), "nullable cannot be true at the root");
    }
    let compiled = rules.structural.then(|| Schema::compile(s.0));
    if let Some(Ok(compiled)) = &compiled {
        let wrong = structural::check(s, &at);
        if wrong.is_empty() {
            Defaults { errors, pruned: rules.pruned_defaults }.root(compiled.root(), &at);
        }
        errors.extend(wrong);
    }
    OpenApi { errors, leniency: rules }.root(s, &at);
    if let (Some(Ok(compiled)), true) = (&compiled, errors.0.len() == before) {
        Walk::run(s, compiled.root(), is_old, &at, errors);
    }
    if let (Some(Err(error)), true) = (compiled, errors.0.len() == before) {
        errors.invalid(&at, "", error.to_string());
    }
}
