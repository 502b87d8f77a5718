//! IP addresses and CIDRs. Forms that programs read in different ways, such as leading zeros, are rejected.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::Value;

use super::{Errors, checks};
use crate::names;
use crate::status::{FieldError, Path};
use crate::tree;

pub(super) fn address(errors: &mut Errors, value: &str, path: &Path) -> Option<IpAddr> {
    let text = match value.parse::<IpAddr>() {
        Ok(address) if is_mapped(address) => "must not be an IPv4-mapped IPv6 address",
        Ok(address) => return Some(address),
        Err(_) if without_leading_zeros(value).parse::<IpAddr>().is_ok() => "must not have leading 0s",
        Err(_) => "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)",
    };
    errors.push(FieldError::invalid(path, value, text));
    None
}

/// A network such as `10.0.0.0/24`.
pub(super) fn cidr(errors: &mut Errors, value: &str, path: &Path) -> Option<IpNet> {
    let plain = without_leading_zeros(value);
    let text = match plain.parse::<IpNet>() {
        Err(_) => "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
        Ok(_) if plain != value => "must not have leading 0s in IP or prefix length",
        Ok(network) if is_mapped(network.addr()) => "must not have an IPv4-mapped IPv6 address",
        Ok(network) if network != network.trunc() => "must not have bits set beyond the prefix length",
        Ok(network) => return Some(network),
    };
    errors.push(FieldError::invalid(path, value, text));
    None
}

/// Newer fields accept only one spelling of each address.
pub(super) fn canonical(errors: &mut Errors, value: &str, parsed: impl ToString, path: &Path) {
    let canonical = parsed.to_string();
    if canonical != value {
        errors.push(FieldError::invalid(path, value, format!("must be in canonical form ({canonical:?})")));
    }
}

fn is_mapped(address: IpAddr) -> bool {
    address != address.to_canonical()
}

/// Removes leading zeros from the decimal numbers of an address or CIDR.
fn without_leading_zeros(value: &str) -> String {
    let number = |part: &str| {
        let digits = part.trim_end_matches(['.', '/']);
        let is_decimal = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        let zeros = digits.len() - digits.trim_start_matches('0').len();
        part[if is_decimal { zeros.min(digits.len() - 1) } else { 0 }..].to_owned()
    };
    value.split_inclusive(['.', '/']).map(number).collect()
}

/// Valid addresses or CIDRs of which each family has at most one.
pub(super) fn is_one_per_family<'a>(mut values: impl Iterator<Item = &'a str>) -> bool {
    match (values.next(), values.next(), values.next()) {
        (Some(first), Some(second), None) => first.contains(':') != second.contains(':'),
        (_, second, _) => second.is_none(),
    }
}

/// Addresses that must not be the target of service traffic.
pub(super) fn not_special(errors: &mut Errors, value: &str, path: &Path) {
    let Some(address) = address(errors, value, path) else { return };
    let (link_local, multicast) = match address {
        IpAddr::V4(v4) => (v4.is_link_local(), v4.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(v6) => (v6.segments()[0] & 0xffc0 == 0xfe80, v6.segments()[0] & 0xff0f == 0xff02),
    };
    let complaints = [
        (address.is_unspecified(), format!("may not be unspecified ({value})")),
        (address.is_loopback(), "may not be in the loopback range (127.0.0.0/8, ::1/128)".to_owned()),
        (link_local, "may not be in the link-local range (169.254.0.0/16, fe80::/10)".to_owned()),
        (multicast, "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)".to_owned()),
    ];
    for (_, text) in complaints.into_iter().filter(|(applies, _)| *applies) {
        errors.push(FieldError::invalid(path, value, text));
    }
}

/// The `ip` and `hostname` of a load balancer, in the status of a Service or an Ingress.
pub(super) fn load_balancer(errors: &mut Errors, ingress: &Value, path: &Path) {
    if let Some(ip) = tree::some_text(ingress, "/ip") {
        address(errors, ip, &path.child("ip"));
    }
    checks::name(errors, ingress, "hostname", path, names::dns_subdomain);
    if let Some(name) = tree::some_text(ingress, "/hostname").filter(|name| name.parse::<IpAddr>().is_ok()) {
        errors.push(FieldError::invalid(&path.child("hostname"), name, "must be a DNS name, not an IP address"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_forms_are_rejected() {
        for (value, want) in [
            ("10.0.0.1", ""),
            ("2001:0db8::0001", ""),
            ("010.0.0.1", "must not have leading 0s"),
            ("::ffff:10.0.0.1", "must not be an IPv4-mapped IPv6 address"),
            ("10.0.0.0/8", ""),
            ("0.0.0.0/0", ""),
            ("2001:0db8::/32", ""),
            ("10.0.0.0/08", "must not have leading 0s in IP or prefix length"),
            ("10.0.0.1/8", "must not have bits set beyond the prefix length"),
            ("é0./", "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)"),
        ] {
            let (mut errors, path) = (Errors::default(), Path::new("a"));
            let is_valid = match value.contains('/') {
                true => cidr(&mut errors, value, &path).is_some(),
                false => address(&mut errors, value, &path).is_some(),
            };
            let found: String = errors.found.iter().map(|error| error.detail.as_str()).collect();
            assert_eq!((is_valid, found.as_str()), (want.is_empty(), want), "{value}");
        }
    }
}
