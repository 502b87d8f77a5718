//! NetworkPolicies.

use serde_json::Value;

use super::{Errors, checks, ip, spec};
use crate::status::{FieldError, Path};
use crate::tree;

pub(super) fn object(object: &Value, errors: &mut Errors) {
    let path = spec();
    checks::label_selector(errors, tree::at(object, "/spec/podSelector"), &path.child("podSelector"));
    for (list, peers) in [("ingress", "from"), ("egress", "to")] {
        for (index, rule) in tree::list(object, &format!("/spec/{list}")).iter().enumerate() {
            let path = path.child(list).index(index);
            for (at, port) in tree::list(rule, "/ports").iter().enumerate() {
                policy_port(errors, port, &path.child("ports").index(at));
            }
            for (at, peer) in tree::list(rule, &format!("/{peers}")).iter().enumerate() {
                policy_peer(errors, peer, &path.child(peers).index(at));
            }
        }
    }
    if tree::list(object, "/spec/policyTypes").len() > 2 {
        let text = "may not specify more than two policyTypes";
        errors.push(FieldError::invalid(&path.child("policyTypes"), object["spec"]["policyTypes"].clone(), text));
    }
    for (index, kind) in tree::list(object, "/spec/policyTypes").iter().filter_map(Value::as_str).enumerate() {
        if !matches!(kind, "Ingress" | "Egress") {
            let path = path.child("policyTypes").index(index);
            errors.push(FieldError::not_supported(&path, kind, &["Egress", "Ingress"]));
        }
    }
}

fn policy_port(errors: &mut Errors, port: &Value, path: &Path) {
    checks::choice(errors, port, "protocol", path, &checks::PROTOCOLS, true);
    if let Some(value) = tree::at(port, "/port") {
        checks::port_or_name(errors, Some(value), &path.child("port"));
    }
    if let Some(end) = tree::int(port, "/endPort") {
        match tree::int(port, "/port") {
            None => {
                let why = if port["port"].is_string() { "non-numeric" } else { "not specified" };
                let text = format!("may not be specified when `port` is {why}");
                errors.push(FieldError::invalid(&path.child("endPort"), end, text));
            }
            Some(start) if end < start => {
                let text = "must be greater than or equal to `port`";
                errors.push(FieldError::invalid(&path.child("endPort"), end, text));
            }
            Some(_) => checks::port(errors, end, &path.child("endPort")),
        }
    }
}

fn policy_peer(errors: &mut Errors, peer: &Value, path: &Path) {
    let selects = tree::at(peer, "/podSelector").is_some() || tree::at(peer, "/namespaceSelector").is_some();
    checks::label_selector(errors, tree::at(peer, "/podSelector"), &path.child("podSelector"));
    checks::label_selector(errors, tree::at(peer, "/namespaceSelector"), &path.child("namespaceSelector"));
    let block = tree::at(peer, "/ipBlock").inspect(|block| ip_block(errors, block, &path.child("ipBlock")));
    match (block, selects) {
        (None, false) => errors.push(FieldError::required(path, "must specify a peer")),
        (Some(_), true) => errors.push(FieldError::forbidden(path, "may not specify both ipBlock and another peer")),
        _ => {}
    }
}

fn ip_block(errors: &mut Errors, block: &Value, path: &Path) {
    let Some(cidr) = checks::required(errors, block, "cidr", path) else { return };
    let network = ip::cidr(errors, cidr, &path.child("cidr"));
    for (except, path) in checks::strings(block, "except", path) {
        if let Some((inner, outer)) = ip::cidr(errors, except, &path).zip(network)
            && (inner == outer || !outer.contains(&inner))
        {
            errors.push(FieldError::invalid(&path, except, "must be a strict subset of `cidr`"));
        }
    }
}
