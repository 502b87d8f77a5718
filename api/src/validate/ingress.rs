//! Ingresses and IngressClasses.

use std::net::IpAddr;

use serde_json::Value;

use super::{Errors, checks, ip, spec};
use crate::meta::Meta;
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

const CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
const CONTROLLER_BYTES_MAX: usize = 250;

pub(super) fn object(object: &Value, errors: &mut Errors) {
    let path = spec();
    let rules = tree::list(object, "/spec/rules");
    let default = tree::at(object, "/spec/defaultBackend");
    if rules.is_empty() && default.is_none() {
        let text = "either `defaultBackend` or `rules` must be specified";
        errors.push(FieldError::invalid(&path, rules.to_vec(), text));
    }
    if let Some(backend) = default {
        self::backend(errors, backend, &path.child("defaultBackend"));
    }
    checks::name(errors, &object["spec"], "ingressClassName", &path, names::dns_subdomain);
    for (index, rule) in rules.iter().enumerate() {
        self::rule(errors, rule, &path.child("rules").index(index));
    }
    for (tls, path) in checks::items(&object["spec"], "tls", &path) {
        for (host, path) in checks::strings(tls, "hosts", &path) {
            host_name(errors, host, &path);
        }
        if tree::some_text(tls, "/secretName").is_some() {
            checks::name(errors, tls, "secretName", &path, names::dns_subdomain);
        }
    }
}

pub(super) fn create(object: &Value, errors: &mut Errors) {
    let field = checks::string(&object["spec"], "ingressClassName");
    if let Some(noted) =
        Meta::of(object).annotation(CLASS_ANNOTATION).filter(|noted| field.is_some_and(|field| field != *noted))
    {
        let text = "must match `ingressClassName` when both are specified";
        errors.push(FieldError::invalid(&Path::new("annotations").child(CLASS_ANNOTATION), noted, text));
    }
}

pub(super) fn status(new: &Value, _: &Value, errors: &mut Errors) {
    for (ingress, path) in checks::items(&new["status"]["loadBalancer"], "ingress", &Path::new("status.loadBalancer")) {
        ip::load_balancer(errors, ingress, &path);
    }
}

fn host_name(errors: &mut Errors, host: &str, path: &Path) {
    let texts = if host.contains('*') { names::wildcard_subdomain(host) } else { names::dns_subdomain(host) };
    checks::invalid(errors, path, host, texts);
}

fn rule(errors: &mut Errors, rule: &Value, path: &Path) {
    if let Some(host) = tree::some_text(rule, "/host") {
        if host.parse::<IpAddr>().is_ok() {
            errors.push(FieldError::invalid(&path.child("host"), host, "must be a DNS name, not an IP address"));
        }
        host_name(errors, host, &path.child("host"));
    }
    let Some(http) = tree::at(rule, "/http") else { return };
    let path = path.child("http").child("paths");
    let paths = tree::list(http, "/paths");
    if paths.is_empty() {
        errors.push(FieldError::required(&path, ""));
    }
    for (index, entry) in paths.iter().enumerate() {
        let path = path.index(index);
        let text = tree::text(entry, "/path");
        match tree::text(entry, "/pathType") {
            "Exact" | "Prefix" => {
                if !text.starts_with('/') {
                    errors.push(FieldError::invalid(&path.child("path"), text, "must be an absolute path"));
                }
                for bad in ["//", "/./", "/../", "%2f", "%2F"] {
                    if text.contains(bad) {
                        errors.push(FieldError::invalid(
                            &path.child("path"),
                            text,
                            format!("must not contain '{bad}'"),
                        ));
                    }
                }
                for bad in ["/..", "/."].into_iter().filter(|bad| text.ends_with(bad)) {
                    errors.push(FieldError::invalid(&path.child("path"), text, format!("cannot end with '{bad}'")));
                }
            }
            "ImplementationSpecific" => {
                if !text.is_empty() && !text.starts_with('/') {
                    errors.push(FieldError::invalid(&path.child("path"), text, "must be an absolute path"));
                }
            }
            "" => errors.push(FieldError::required(&path.child("pathType"), "pathType must be specified")),
            other => {
                let types = ["Exact", "ImplementationSpecific", "Prefix"];
                errors.push(FieldError::not_supported(&path.child("pathType"), other, &types));
            }
        }
        self::backend(errors, tree::at(entry, "/backend").unwrap_or(&Value::Null), &path.child("backend"));
    }
}

fn backend(errors: &mut Errors, backend: &Value, path: &Path) {
    match (tree::at(backend, "/service"), tree::at(backend, "/resource")) {
        (Some(_), Some(_)) => {
            errors.push(FieldError::invalid(path, "", "cannot set both resource and service backends"));
        }
        (None, Some(resource)) => reference(errors, resource, &path.child("resource")),
        (None, None) => errors.push(FieldError::invalid(path, "", "resource or service backend is required")),
        (Some(service), None) => {
            checks::required_name(errors, service, "name", &path.child("service"), names::dns_label);
            let at = path.child("service.port");
            match (tree::some_text(service, "/port/name"), tree::int(service, "/port/number").unwrap_or(0)) {
                (Some(name), 0) => checks::invalid(errors, &at.child("name"), name, names::port_name(name)),
                (Some(_), _) => errors.push(FieldError::invalid(path, "", "cannot set both port name & port number")),
                (None, 0) => errors.push(FieldError::required(path, "port name or number is required")),
                (None, number) => checks::port(errors, number, &at.child("number")),
            }
        }
    }
}

/// A reference to an object by group, kind and name.
fn reference(errors: &mut Errors, reference: &Value, path: &Path) {
    checks::name(errors, reference, "apiGroup", path, names::dns_subdomain);
    checks::required_name(errors, reference, "kind", path, names::path_segment);
    checks::required_name(errors, reference, "name", path, names::path_segment);
}

pub(super) fn class(object: &Value, errors: &mut Errors) {
    checks::max_bytes(errors, &object["spec"], "controller", &spec(), CONTROLLER_BYTES_MAX);
    checks::domain_path(errors, tree::text(object, "/spec/controller"), &spec().child("controller"));
    let Some(parameters) = tree::at(object, "/spec/parameters") else { return };
    let path = spec().child("parameters");
    reference(errors, parameters, &path);
    match tree::text(parameters, "/scope") {
        "Namespace" => checks::required_name(errors, parameters, "namespace", &path, names::dns_label),
        "Cluster" => {
            checks::forbid(errors, parameters, &["namespace"], &path, "`parameters.scope` is set to 'Cluster'")
        }
        other => errors.push(FieldError::not_supported(&path.child("scope"), other, &["Cluster", "Namespace"])),
    }
}

pub(super) fn class_update(new: &Value, old: &Value, errors: &mut Errors) {
    checks::immutable(errors, new, old, "/spec/controller", &spec().child("controller"));
}
