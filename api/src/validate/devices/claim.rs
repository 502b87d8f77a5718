//! ResourceClaims and ResourceClaimTemplates.

use std::collections::HashSet;

use ipnet::IpNet;
use serde_json::Value;

use super::{
    CONFIGS_MAX, TAINT_EFFECTS, attribute_name, binding_conditions, json_object, opaque, pool_name, selectors, set,
};
use crate::meta::Meta;
use crate::names;
use crate::status::{FieldError, Path};
use crate::strategy::device_id;
use crate::tree;
use crate::validate::{Errors, affinity, checks, conditions, ip, meta, spec};

/// Of requests, of constraints, and of allocated devices.
const REQUESTS_MAX: usize = 32;
const SUBREQUESTS_MAX: usize = 8;
const CONSUMERS_MAX: usize = 256;
const CONDITIONS_MAX: usize = 8;
const ADDRESSES_MAX: usize = 16;
const INTERFACE_BYTES_MAX: usize = 256;
const HARDWARE_ADDRESS_BYTES_MAX: usize = 128;

/// The names by which a claim refers to its requests: `request` and `request/subrequest`.
struct Requests(HashSet<String>);

impl Requests {
    fn of(spec: &Value) -> Self {
        let mut names = HashSet::new();
        for request in tree::list(spec, "/devices/requests") {
            let name = tree::text(request, "/name");
            let subrequests = tree::list(request, "/firstAvailable").iter().take(SUBREQUESTS_MAX);
            names.extend(subrequests.map(|sub| format!("{name}/{}", tree::text(sub, "/name"))));
            names.insert(name.to_owned());
        }
        Self(names)
    }

    fn check(&self, errors: &mut Errors, name: &str, path: &Path) {
        if !self.0.contains(name) {
            let text =
                "must be the name of a request in the claim or the name of a request and a subrequest separated by '/'";
            errors.push(FieldError::invalid(path, name, text));
        }
    }

    /// The field `requests` of a constraint or a configuration.
    fn check_list(&self, errors: &mut Errors, holder: &Value, path: &Path) {
        for (name, path) in set(errors, holder, ("requests", ""), path, REQUESTS_MAX) {
            self.check(errors, tree::text(name, ""), &path);
        }
    }
}

pub(in crate::validate) fn object(claim: &Value, errors: &mut Errors) {
    claim_spec(errors, &claim["spec"], &spec());
}

pub(in crate::validate) fn template(template: &Value, errors: &mut Errors) {
    meta::template(errors, &template["spec"], &spec());
    claim_spec(errors, &template["spec"]["spec"], &spec().child("spec"));
}

fn claim_spec(errors: &mut Errors, spec: &Value, path: &Path) {
    let (devices, path, requests) = (&spec["devices"], path.child("devices"), Requests::of(spec));
    for (one, path) in set(errors, devices, ("requests", "/name"), &path, REQUESTS_MAX) {
        request(errors, one, &path);
    }
    for (constraint, path) in checks::at_most(errors, devices, "constraints", &path, REQUESTS_MAX) {
        requests.check_list(errors, constraint, &path);
        let keys = ["matchAttribute", "distinctAttribute"];
        if keys.iter().all(|key| checks::get(constraint, key).is_none()) {
            errors.push(FieldError::required(
                &path,
                r#"exactly one of "matchAttribute" or "distinctAttribute" is required"#,
            ));
        }
        for key in keys {
            checks::name(errors, constraint, key, &path, |name| match name.contains('/') {
                true => attribute_name(name),
                false => vec!["a fully qualified name must be a domain and a name separated by a slash".into()],
            });
        }
    }
    for (config, path) in checks::at_most(errors, devices, "config", &path, CONFIGS_MAX) {
        requests.check_list(errors, config, &path);
        opaque(errors, config, &path);
    }
}

fn request(errors: &mut Errors, request: &Value, path: &Path) {
    checks::required_name(errors, request, "name", path, names::dns_label);
    let text = "exactly one of `exactly` or `firstAvailable` is required";
    match (checks::get(request, "exactly"), tree::list(request, "/firstAvailable").is_empty()) {
        (None, true) => errors.push(FieldError::required(path, text)),
        (Some(_), false) => {
            errors.push(FieldError::invalid(path, Value::Null, format!("{text}, but multiple fields are set")))
        }
        (Some(exact), true) => wanted_devices(errors, exact, &path.child("exactly")),
        (None, false) => {
            for (subrequest, path) in set(errors, request, ("firstAvailable", "/name"), path, SUBREQUESTS_MAX) {
                checks::required_name(errors, subrequest, "name", &path, names::dns_label);
                wanted_devices(errors, subrequest, &path);
            }
        }
    }
}

fn wanted_devices(errors: &mut Errors, request: &Value, path: &Path) {
    checks::required_name(errors, request, "deviceClassName", path, names::dns_subdomain);
    selectors(errors, request, path);
    match (tree::text(request, "/allocationMode"), tree::int(request, "/count")) {
        ("ExactCount", _) => checks::positive(errors, request, "count", path),
        ("All", None) => {}
        ("All", Some(count)) => {
            errors.push(FieldError::invalid(
                &path.child("count"),
                count,
                "must not be specified when allocationMode is 'All'",
            ));
        }
        (other, _) => {
            errors.push(FieldError::not_supported(&path.child("allocationMode"), other, &["All", "ExactCount"]))
        }
    }
    for (toleration, path) in checks::items(request, "tolerations", path) {
        checks::name(errors, toleration, "key", &path, names::qualified_name);
        checks::choice(errors, toleration, "operator", &path, &["Equal", "Exists"], false);
        checks::name(
            errors,
            toleration,
            "value",
            &path,
            match toleration["operator"] == "Exists" {
                true => |_| vec!["must be empty for operator `Exists`".into()],
                false => names::label_value,
            },
        );
        checks::choice(errors, toleration, "effect", &path, &TAINT_EFFECTS, true);
    }
}

pub(in crate::validate) fn status(new: &Value, old: &Value, errors: &mut Errors) {
    let (status, path) = (&new["status"], Path::new("status"));
    let allocation = checks::get(status, "allocation");
    let consumers = set(errors, status, ("reservedFor", "/uid"), &path, CONSUMERS_MAX);
    for (consumer, path) in &consumers {
        for key in ["resource", "name", "uid"] {
            checks::required(errors, consumer, key, path);
        }
    }
    let is_added = |(consumer, _): &(&Value, Path)| !tree::list(old, "/status/reservedFor").contains(consumer);
    if !consumers.is_empty() && allocation.is_none() {
        errors.push(FieldError::forbidden(
            &path.child("reservedFor"),
            "may not be specified when `allocated` is not set",
        ));
    } else if Meta::of(new).is_deleting() && consumers.iter().any(is_added) {
        let text = "new entries may not be added while `deallocationRequested` or `deletionTimestamp` are set";
        errors.push(FieldError::forbidden(&path.child("reservedFor"), text));
    }
    let allocated: HashSet<_> = tree::list(status, "/allocation/devices/results").iter().map(device_id).collect();
    let mut reported = HashSet::new();
    for (device, path) in checks::items(status, "devices", &path) {
        device_status(errors, device, &path);
        let id = device_id(device);
        if !allocated.contains(&id) {
            errors.push(FieldError::invalid(&path, id.join("/"), "must be an allocated device in the claim"));
        } else if !reported.insert(id) {
            errors.push(FieldError::duplicate(&path, id.join("/")));
        }
    }
    match (allocation, tree::at(old, "/status/allocation")) {
        (Some(_), Some(_)) => checks::immutable(errors, new, old, "/status/allocation", &path.child("allocation")),
        (Some(allocation), None) => {
            new_allocation(errors, allocation, &Requests::of(&new["spec"]), &path.child("allocation"))
        }
        (None, _) => {}
    }
}

fn new_allocation(errors: &mut Errors, allocation: &Value, requests: &Requests, path: &Path) {
    let (devices, at) = (&allocation["devices"], path.child("devices"));
    for (result, path) in checks::at_most(errors, devices, "results", &at, REQUESTS_MAX) {
        requests.check(errors, tree::text(result, "/request"), &path.child("request"));
        device_reference(errors, result, &path);
        binding_conditions(errors, result, &path);
    }
    // Those of the classes, and those of the claim.
    for (config, path) in checks::at_most(errors, devices, "config", &at, 2 * CONFIGS_MAX) {
        checks::choice(errors, config, "source", &path, &["FromClaim", "FromClass"], false);
        requests.check_list(errors, config, &path);
        opaque(errors, config, &path);
    }
    if let Some(selector) = checks::get(allocation, "nodeSelector") {
        affinity::node_selector(errors, selector, &path.child("nodeSelector"));
    }
}

fn device_reference(errors: &mut Errors, device: &Value, path: &Path) {
    checks::driver_name(errors, device, "driver", path);
    pool_name(errors, device, "pool", path);
    checks::required_name(errors, device, "device", path, names::dns_label);
    checks::name(errors, device, "shareID", path, |id| {
        let is_hex = id.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'));
        match is_hex && id.split('-').map(str::len).eq([8, 4, 4, 4, 12]) {
            true => Vec::new(),
            false => vec!["uid must be in RFC 4122 normalized form, `xxxxxxxx-xxxx-xxxx-xxxx-xxxxxxxxxxxx` with lowercase hexadecimal characters".into()],
        }
    });
}

/// What a driver reports about an allocated device.
fn device_status(errors: &mut Errors, device: &Value, path: &Path) {
    device_reference(errors, device, path);
    drop(checks::at_most(errors, device, "conditions", path, CONDITIONS_MAX));
    conditions::list(errors, device, path);
    if let Some(data) = checks::get(device, "data") {
        json_object(errors, data, &path.child("data"));
    }
    let (network, path) = (&device["networkData"], path.child("networkData"));
    checks::max_bytes(errors, network, "interfaceName", &path, INTERFACE_BYTES_MAX);
    checks::max_bytes(errors, network, "hardwareAddress", &path, HARDWARE_ADDRESS_BYTES_MAX);
    for (address, path) in set(errors, network, ("ips", ""), &path, ADDRESSES_MAX) {
        let address = tree::text(address, "");
        match address.parse::<IpNet>() {
            Ok(parsed) => ip::canonical(errors, address, parsed, &path),
            Err(_) => {
                let text = "must be a valid address in CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)";
                errors.push(FieldError::invalid(&path, address, text));
            }
        }
    }
}
