//! IngressClassOptions: validates the annotations that configure the agents' proxy for all Ingresses and Gateways.
//!
//! Invariant: only changed values are checked, so a stored IngressClass can always be updated.

use std::net::IpAddr;

use ipnet::IpNet;
use pintle_api::ingress::budget::Budgets;
use pintle_api::ingress::class_options::{
    ACCESS_LOG, AUTH_URL_HOSTS, AUTH_URL_POLICY, NAMESPACE_BUDGET, NODE_SELECTOR, POLICY_LABELS, POLICY_MODE,
    POLICY_NAMESPACE, PROXY_PROTOCOL_FROM, TRUSTED_PROXIES,
};
use pintle_api::ingress::nodes::NodeSelector;
use pintle_api::ingress::{CONTROLLER, auth_urls, hosts};
use pintle_api::meta::Meta;
use pintle_api::names;
use pintle_api::status::Status;

use super::{Chain, forbidden};
use crate::types::Review;

/// The error completes "the annotation … ".
type Validator = fn(&str) -> Result<(), String>;

const OPTIONS: [(&str, Validator); 10] = [
    (TRUSTED_PROXIES, validate_ranges),
    (PROXY_PROTOCOL_FROM, validate_ranges),
    (ACCESS_LOG, validate_boolean),
    (POLICY_MODE, validate_policy_mode),
    (POLICY_NAMESPACE, validate_namespace),
    (POLICY_LABELS, validate_labels),
    (NODE_SELECTOR, |value| NodeSelector::parse(value).map(drop)),
    (AUTH_URL_HOSTS, auth_urls::validate_hosts),
    (AUTH_URL_POLICY, validate_auth_url_policy),
    (NAMESPACE_BUDGET, |value| Budgets::parse(value).map(drop)),
];

pub(super) fn check(_: &Chain, review: &Review<'_>) -> Result<(), Status> {
    for (name, validate) in OPTIONS {
        let stored = review.old.as_deref().and_then(|old| Meta::of(old).annotation(name));
        let Some(value) = Meta::of(&review.object).annotation(name).filter(|value| stored != Some(*value)) else {
            continue;
        };
        let is_identity = [POLICY_NAMESPACE, POLICY_LABELS].contains(&name);
        let result = if is_identity && review.object["spec"]["controller"] != CONTROLLER {
            Err(format!("is read only from an IngressClass with the controller {CONTROLLER}"))
        } else if is_identity || review.name == hosts::CLASS {
            validate(value)
        } else {
            Err(format!("applies to the whole cluster, and is read from the IngressClass {}", hosts::CLASS))
        };
        result.map_err(|why| forbidden(review, &format!("the annotation {name} {why}")))?;
    }
    Ok(())
}

/// The servers would create the class again without its node selector, and every node would get the keys.
pub(super) fn check_deletion(_: &Chain, review: &Review<'_>) -> Result<(), Status> {
    let selector = review.old.as_deref().and_then(|old| Meta::of(old).annotation(NODE_SELECTOR));
    if review.name != hosts::CLASS || selector.is_none() {
        return Ok(());
    }
    let why = format!(
        "all nodes would get the keys of Ingresses; if that is intended, first remove the annotation {NODE_SELECTOR}"
    );
    Err(forbidden(review, &why))
}

fn validate_auth_url_policy(value: &str) -> Result<(), String> {
    if matches!(value, "Enforce" | "Admission") { Ok(()) } else { Err("must be Enforce or Admission".to_owned()) }
}

fn validate_policy_mode(value: &str) -> Result<(), String> {
    if matches!(value, "Enforce" | "Warn") { Ok(()) } else { Err("must be Enforce or Warn".to_owned()) }
}

fn validate_namespace(value: &str) -> Result<(), String> {
    if names::dns_label(value).is_empty() { Ok(()) } else { Err("must be the name of a namespace".to_owned()) }
}

fn validate_labels(value: &str) -> Result<(), String> {
    for item in value.split(',').map(str::trim) {
        let label = item.split_once('=');
        if !label
            .is_some_and(|(key, value)| names::qualified_name(key).is_empty() && names::label_value(value).is_empty())
        {
            return Err(format!("must list labels as KEY=VALUE, separated by commas; {item:?} is not one"));
        }
    }
    Ok(())
}

fn validate_boolean(value: &str) -> Result<(), String> {
    if matches!(value, "true" | "false") { Ok(()) } else { Err("must be true or false".to_owned()) }
}

fn validate_ranges(value: &str) -> Result<(), String> {
    for item in value.split(',').flat_map(str::split_whitespace) {
        let Some(range) = parse_range(item) else {
            return Err(format!("must list IP addresses or CIDRs, separated by commas; {item:?} is neither"));
        };
        if range.prefix_len() == 0 {
            return Err(format!("must list only your proxies; {item} would let every client choose its address"));
        }
        if range.addr() != range.addr().to_canonical() {
            return Err(format!("must not have the IPv4-mapped address {item}; write it as IPv4"));
        }
        if range != range.trunc() {
            return Err(format!("has the ambiguous item {item}; write {} or {}", range.addr(), range.trunc()));
        }
    }
    Ok(())
}

fn parse_range(item: &str) -> Option<IpNet> {
    // Unlike `IpNet`, `IpAddr` rejects leading zeros, which some programs read as octal.
    let address: IpAddr = item.split('/').next()?.parse().ok()?;
    if item.contains('/') { item.parse().ok() } else { Some(address.into()) }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::UserInfo;

    #[test]
    fn invalid_or_misplaced_proxy_options_are_rejected() {
        let chain = chain(FakeLister::default());
        let user = UserInfo::internal();
        for (class, option, value, is_admitted) in [
            ("pintle", "trusted-proxies", "192.0.2.1, 10.0.0.0/8\r\n2001:db8::/32,", true),
            ("pintle", "trusted-proxies", "", true),
            ("pintle", "trusted-proxies", "0.0.0.0/0", false),
            ("pintle", "trusted-proxies", "10.0.0.1/8", false),
            ("pintle", "trusted-proxies", "010.0.0.0/8", false),
            ("pintle", "trusted-proxies", "::ffff:10.0.0.1", false),
            ("pintle", "proxy-protocol-from", "true", false),
            ("pintle", "access-log", "true", true),
            ("pintle", "access-log", "yes", false),
            ("nginx", "access-log", "true", false),
            ("pintle", "network-policies", "Enforce", true),
            ("pintle", "network-policies", "enforce", false),
            ("nginx", "policy-namespace", "a,b", false),
            ("nginx", "policy-labels", "app.kubernetes.io/name=ingress-nginx, tier=edge", true),
            ("nginx", "policy-labels", "tier: edge", false),
            ("foreign", "policy-namespace", "ingress-nginx", false),
        ] {
            let name = format!("pintle.io/{option}");
            let spec = json!({"controller": if class == "foreign" { "k8s.io/ingress-nginx" } else { CONTROLLER }});
            let object = json!({"metadata": {"name": class, "annotations": {name: value}}, "spec": spec});
            let review = creation(kind("networking.k8s.io", "ingressclasses"), &object, &user);
            assert_eq!(check(&chain, &review).is_ok(), is_admitted, "{class} {option} {value}");
        }
    }
}
