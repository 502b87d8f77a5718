//! Endpoints and EndpointSlices.

use std::collections::HashSet;

use serde_json::Value;

use super::{Errors, checks, ip};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

/// Most endpoints in one slice.
const SLICE_ENDPOINTS_MAX: usize = 1000;
const SLICE_PORTS_MAX: usize = 20_000;
const ENDPOINT_ADDRESSES_MAX: usize = 100;
const HINTS_MAX: usize = 8;

pub(super) fn endpoints(object: &Value, errors: &mut Errors) {
    for (index, subset) in tree::list(object, "/subsets").iter().enumerate() {
        let path = Path::new("subsets").index(index);
        let (ready, unready) = (tree::list(subset, "/addresses"), tree::list(subset, "/notReadyAddresses"));
        if ready.is_empty() && unready.is_empty() {
            errors.push(FieldError::required(&path, "must specify `addresses` or `notReadyAddresses`"));
        }
        for (key, addresses) in [("addresses", ready), ("notReadyAddresses", unready)] {
            for (index, address) in addresses.iter().enumerate() {
                endpoint_address(errors, address, &path.child(key).index(index));
            }
        }
        let ports = tree::list(subset, "/ports");
        for (index, port) in ports.iter().enumerate() {
            endpoint_port(errors, port, ports.len() > 1, &path.child("ports").index(index));
        }
    }
}

fn endpoint_address(errors: &mut Errors, address: &Value, path: &Path) {
    ip::not_special(errors, tree::text(address, "/ip"), &path.child("ip"));
    checks::name(errors, address, "hostname", path, names::dns_label);
    checks::name(errors, address, "nodeName", path, names::dns_subdomain);
}

fn endpoint_port(errors: &mut Errors, port: &Value, name_required: bool, path: &Path) {
    match tree::some_text(port, "/name") {
        None if name_required => errors.push(FieldError::required(&path.child("name"), "")),
        None => {}
        Some(name) => checks::invalid(errors, &path.child("name"), name, names::dns_label(name)),
    }
    checks::port(errors, tree::int(port, "/port").unwrap_or(0), &path.child("port"));
    checks::choice(errors, port, "protocol", path, &checks::PROTOCOLS, false);
    checks::name(errors, port, "appProtocol", path, names::qualified_name);
}

pub(super) fn endpoint_slice(object: &Value, errors: &mut Errors) {
    let root = Path::default();
    checks::choice(errors, object, "addressType", &root, &["FQDN", "IPv4", "IPv6"], false);
    let family = tree::text(object, "/addressType");
    let endpoints = tree::list(object, "/endpoints");
    if endpoints.len() > SLICE_ENDPOINTS_MAX {
        errors.push(FieldError::too_many(&Path::new("endpoints"), endpoints.len(), SLICE_ENDPOINTS_MAX));
        return;
    }
    for (index, endpoint) in endpoints.iter().enumerate() {
        slice_endpoint(errors, endpoint, family, &Path::new("endpoints").index(index));
    }
    slice_ports(errors, object);
}

fn slice_endpoint(errors: &mut Errors, endpoint: &Value, family: &str, path: &Path) {
    let addresses = tree::list(endpoint, "/addresses");
    let at = path.child("addresses");
    if addresses.is_empty() {
        errors.push(FieldError::required(&at, "must contain at least 1 address"));
    } else if addresses.len() > ENDPOINT_ADDRESSES_MAX {
        errors.push(FieldError::too_many(&at, addresses.len(), ENDPOINT_ADDRESSES_MAX));
    }
    for (address, path) in checks::strings(endpoint, "addresses", path) {
        match family {
            "FQDN" => domain_name(errors, address, &path),
            "IPv4" | "IPv6" => match ip::address(errors, address, &path) {
                Some(parsed) if parsed.is_ipv4() != (family == "IPv4") => {
                    errors.push(FieldError::invalid(&at, address, format!("must be an {family} address")));
                }
                Some(parsed) => {
                    ip::canonical(errors, address, parsed, &path);
                    ip::not_special(errors, address, &path);
                }
                None => {}
            },
            _ => {}
        }
    }
    checks::name(errors, endpoint, "nodeName", path, names::dns_subdomain);
    checks::name(errors, endpoint, "hostname", path, names::dns_label);
    let Some(hints) = checks::get(endpoint, "hints") else { return };
    for (list, format) in [("forZones", names::label_value as checks::Format), ("forNodes", names::dns_subdomain)] {
        let mut seen = HashSet::new();
        for (hint, path) in checks::at_most(errors, hints, list, &path.child("hints"), HINTS_MAX) {
            checks::name(errors, hint, "name", &path, format);
            if !seen.insert(tree::text(hint, "/name")) {
                errors.push(FieldError::duplicate(&path.child("name"), tree::text(hint, "/name")));
            }
        }
    }
}

fn domain_name(errors: &mut Errors, address: &str, path: &Path) {
    let name = address.strip_suffix('.').unwrap_or(address);
    let mut texts = names::dns_subdomain(name);
    if texts.is_empty() && !name.contains('.') {
        texts.push("should be a domain with at least two segments separated by dots".into());
    } else if texts.is_empty() {
        texts.extend(name.split('.').flat_map(names::dns_label));
    }
    checks::invalid(errors, path, address, texts);
}

fn slice_ports(errors: &mut Errors, object: &Value) {
    let ports = tree::list(object, "/ports");
    let path = Path::new("ports");
    if ports.len() > SLICE_PORTS_MAX {
        errors.push(FieldError::too_many(&path, ports.len(), SLICE_PORTS_MAX));
        return;
    }
    let mut seen = HashSet::new();
    for (index, port) in ports.iter().enumerate() {
        let path = path.index(index);
        let name = tree::text(port, "/name");
        if !name.is_empty() {
            checks::invalid(errors, &path.child("name"), name, names::dns_label(name));
        }
        if !seen.insert(name) {
            errors.push(FieldError::duplicate(&path.child("name"), name));
        }
        checks::choice(errors, port, "protocol", &path, &checks::PROTOCOLS, false);
        checks::name(errors, port, "appProtocol", &path, names::qualified_name);
    }
}

pub(super) fn endpoint_slice_update(new: &Value, old: &Value, errors: &mut Errors) {
    checks::immutable(errors, new, old, "/addressType", &Path::new("addressType"));
}
