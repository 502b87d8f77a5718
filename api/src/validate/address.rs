//! ServiceCIDRs and IPAddresses: the ranges of Service addresses, and the allocated addresses.

use serde_json::Value;

use super::{Errors, checks, ip, spec};
use crate::names;
use crate::status::FieldError;
use crate::tree;

pub(super) fn service_cidr(object: &Value, errors: &mut Errors) {
    let path = spec().child("cidrs");
    let cidrs: Vec<&str> = tree::list(object, "/spec/cidrs").iter().map(|cidr| cidr.as_str().unwrap_or("")).collect();
    match cidrs.len() {
        0 => return errors.push(FieldError::required(&path, "at least one CIDR required")),
        1 | 2 => (),
        _ => return errors.push(FieldError::invalid(&path, cidrs, "may only hold up to 2 values")),
    }
    let mut valid = 0;
    for (index, cidr) in cidrs.iter().enumerate() {
        if let Some(network) = ip::cidr(errors, cidr, &path.index(index)) {
            ip::canonical(errors, cidr, network, &path.index(index));
            valid += 1;
        }
    }
    if valid == 2 && !ip::is_one_per_family(cidrs.iter().copied()) {
        let text = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
        errors.push(FieldError::invalid(&path, cidrs, text));
    }
}

/// A second family may be added; nothing else changes.
pub(super) fn service_cidr_update(object: &Value, old: &Value, errors: &mut Errors) {
    let path = spec().child("cidrs");
    let (new, old) = (tree::list(object, "/spec/cidrs"), tree::list(old, "/spec/cidrs"));
    match (old.len(), new.len()) {
        (1, 2) => service_cidr(object, errors),
        (before, now) if before != now => return errors.push(FieldError::immutable(&path, new.to_vec())),
        _ => (),
    }
    for (index, (new, _)) in new.iter().zip(old).enumerate().filter(|(_, (new, old))| new != old) {
        errors.push(FieldError::immutable(&path.index(index), new.clone()));
    }
}

pub(super) fn ip_address(object: &Value, errors: &mut Errors) {
    let path = spec().child("parentRef");
    let Some(parent) = tree::at(object, "/spec/parentRef") else {
        return errors.push(FieldError::required(&path, ""));
    };
    if let Some(group) = tree::some_text(parent, "/group") {
        checks::invalid(errors, &path.child("group"), group, names::dns_subdomain(group));
    }
    for key in ["resource", "name"] {
        if let Some(text) = checks::required(errors, parent, key, &path) {
            checks::invalid(errors, &path.child(key), text, names::path_segment(text));
        }
    }
    if let Some(namespace) = tree::some_text(parent, "/namespace") {
        checks::invalid(errors, &path.child("namespace"), namespace, names::path_segment(namespace));
    }
}

pub(super) fn ip_address_update(new: &Value, old: &Value, errors: &mut Errors) {
    checks::immutable(errors, new, old, "/spec/parentRef", &spec().child("parentRef"));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[track_caller]
    fn check(rule: impl Fn(&mut Errors), want: &[&str]) {
        let mut errors = Errors::default();
        rule(&mut errors);
        let texts: Vec<String> = errors.found.iter().map(ToString::to_string).collect();
        assert_eq!(texts.len(), want.len(), "{texts:?}");
        texts.iter().zip(want).for_each(|(text, want)| assert!(text.contains(want), "{text} has no {want}"));
    }

    fn range(cidrs: Value) -> Value {
        json!({"spec": {"cidrs": cidrs}})
    }

    #[test]
    fn networks_of_a_range() {
        let errors = |cidrs: Value, want: &[&str]| check(|errors| service_cidr(&range(cidrs.clone()), errors), want);
        errors(json!(["10.1.0.0/24"]), &[]);
        errors(json!(["10.1.0.0/24", "fd00::/64"]), &[]);
        errors(json!([]), &["spec.cidrs: Required value: at least one CIDR required"]);
        errors(json!(["a", "b", "c"]), &["may only hold up to 2 values"]);
        errors(
            json!(["10.1.0.7/24"]),
            &["spec.cidrs[0]: Invalid value: \"10.1.0.7/24\": must not have bits set beyond"],
        );
        errors(json!(["fd00::1/64"]), &["must not have bits set beyond"]);
        errors(json!(["0.0.0.0/0"]), &[]);
        errors(json!(["10.1.0.0"]), &["must be a valid CIDR value"]);
        errors(json!(["10.1.0.0/24", "10.2.0.0/24"]), &["no more than one IP for each IP family"]);
    }

    #[test]
    fn a_range_only_gets_a_second_family() {
        let step = |old: Value, new: Value, want: &[&str]| {
            check(|errors| service_cidr_update(&range(new.clone()), &range(old.clone()), errors), want);
        };
        step(json!(["a"]), json!(["a"]), &[]);
        step(json!(["10.1.0.0/24"]), json!(["10.1.0.0/24", "fd00::/64"]), &[]);
        step(json!(["10.1.0.0/24"]), json!(["10.1.0.0/24", "b"]), &["cidrs[1]: Invalid value: \"b\": must be a valid"]);
        step(json!(["a"]), json!(["b"]), &["spec.cidrs[0]: Invalid value: \"b\": field is immutable"]);
        step(json!(["a", "b"]), json!(["a"]), &["spec.cidrs: Invalid value: [\"a\"]: field is immutable"]);
    }

    #[test]
    fn an_address_names_who_holds_it() {
        let errors = |spec: Value, want: &[&str]| check(|errors| ip_address(&json!({ "spec": spec }), errors), want);
        errors(json!({"parentRef": {"resource": "services", "namespace": "a", "name": "s"}}), &[]);
        errors(json!({}), &["spec.parentRef: Required value"]);
        errors(json!({"parentRef": {"name": "a/b"}}), &["parentRef.resource: Required value", "may not contain '/'"]);
    }
}
