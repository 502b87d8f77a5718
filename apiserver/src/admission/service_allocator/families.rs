//! Dual-stack: determines a Service's IP families from its `ipFamilyPolicy`, its requested families and addresses, its
//! previous state and the cluster's families.
//!
//! Invariants: the first family is that of `clusterIP`. A Service gains or loses its second family only if the user
//! asks for it.

use std::net::IpAddr;

use pintle_api::family::Family;
use pintle_api::status::{FieldError, Path};
use serde_json::{Value, json};

use crate::storage::lister::{items, text};

const SINGLE: &str = "SingleStack";
const PREFER: &str = "PreferDualStack";
const REQUIRE: &str = "RequireDualStack";
pub(super) const NONE: &str = "None";

/// The IP family policy, families and addresses of a Service spec.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Stack {
    pub policy: String,
    pub families: Vec<Family>,
    /// In the order of the families; those that are still to be picked are missing at the end.
    pub addresses: Vec<IpAddr>,
    pub is_headless: bool,
}

type Refusal = Vec<FieldError>;

fn invalid(path: &Path, value: Value, why: impl Into<String>) -> Refusal {
    vec![FieldError::invalid(path, value, why.into())]
}

/// The stack that `spec` is to have in a cluster with the `configured` families. `old` is the spec that is stored.
pub(super) fn settle(spec: &Value, old: Option<&Value>, configured: &[Family]) -> Result<Stack, Refusal> {
    let mut stack = Stack::read(spec)?;
    let before = old.and_then(|old| Stack::read(old).ok()).unwrap_or_default();
    if stack == before && stack.policy == PREFER && old.is_some_and(|old| old["type"] == spec["type"]) {
        return Ok(stack); // also if the cluster has got a second family since
    }
    // Its endpoints are written by hand, and may be of a family that the cluster does not have.
    let is_free = stack.is_headless && spec["selector"].as_object().is_none_or(|selector| selector.is_empty());
    if stack.policy.is_empty() {
        stack.policy = if is_free { REQUIRE } else { SINGLE }.to_owned();
    }
    stack.follow_policy(&before)?;
    let possible = if is_free { &Family::ALL } else { configured };
    stack.follow_addresses(possible)?;
    stack.fit(possible)?;
    Ok(stack)
}

impl Stack {
    fn read(spec: &Value) -> Result<Self, Refusal> {
        let at = Path::new("spec.clusterIPs");
        let mut named: Vec<&str> = items(spec, "/clusterIPs").filter_map(Value::as_str).collect();
        match (text(spec, "/clusterIP"), named.first()) {
            ("", None) => (),
            ("", Some(_)) => return Err(invalid(&at, json!(named), "must be empty when `clusterIP` is not specified")),
            (single, None) => named.push(single),
            (single, Some(first)) if single == *first => (),
            _ => return Err(invalid(&at, json!(named), "first value must match `clusterIP`")),
        }
        if spec["ipFamilyPolicy"] == "" {
            let at = Path::new("spec.ipFamilyPolicy");
            return Err(vec![FieldError::not_supported(&at, "", &[PREFER, REQUIRE, SINGLE])]);
        }
        let is_headless = match named[..] {
            [_, _, _, ..] => return Err(invalid(&at, json!(named), "may only hold up to 2 values")),
            [NONE, _] => return Err(invalid(&at, json!(named), "'None' must be the first and only value")),
            _ => named == [NONE],
        };
        if is_headless {
            named.clear();
        }
        let address = |(n, ip): (usize, &&str)| {
            let why = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
            ip.parse().map_err(|_| invalid(&at.index(n), json!(ip), why))
        };
        let family = |(n, name): (usize, &Value)| {
            let (at, name) = (Path::new("spec.ipFamilies").index(n), name.as_str().unwrap_or_default());
            Family::named(name).ok_or_else(|| vec![FieldError::not_supported(&at, name, &["IPv4", "IPv6"])])
        };
        let families: Vec<Family> = items(spec, "/ipFamilies").enumerate().map(family).collect::<Result<_, _>>()?;
        if let Some(n) = (1..families.len()).find(|n| families[..*n].contains(&families[*n])) {
            return Err(vec![FieldError::duplicate(&Path::new("spec.ipFamilies").index(n), families[n].name())]);
        }
        let addresses = named.iter().enumerate().map(address).collect::<Result<_, _>>()?;
        Ok(Self { policy: text(spec, "/ipFamilyPolicy").to_owned(), families, addresses, is_headless })
    }

    fn wrong_policy(&self, why: impl Into<String>) -> Refusal {
        invalid(&Path::new("spec.ipFamilyPolicy"), json!(self.policy), why)
    }

    /// Changing only the policy to `SingleStack` releases the second family.
    fn follow_policy(&mut self, before: &Self) -> Result<(), Refusal> {
        let is_single = self.policy == SINGLE;
        if is_single && self.addresses == before.addresses {
            self.addresses.truncate(1);
        }
        if is_single && self.families == before.families {
            self.families.truncate(1);
        }
        for (now, had, one, many) in [
            (self.addresses.len(), before.addresses.len(), "cluster IP", "cluster IPs"),
            (self.families.len(), before.families.len(), "IP family", "IP families"),
        ] {
            if is_single && now > 1 {
                return Err(
                    self.wrong_policy(format!("must be '{REQUIRE}' or '{PREFER}' when multiple {many} are specified"))
                );
            }
            if !is_single && (now, had) == (1, 2) {
                return Err(self.wrong_policy(format!("must be '{SINGLE}' to release the secondary {one}")));
            }
        }
        Ok(())
    }

    /// Derives the families from the addresses.
    fn follow_addresses(&mut self, possible: &[Family]) -> Result<(), Refusal> {
        let (at, all) = (Path::new("spec.clusterIPs"), json!(self.addresses));
        for (n, address) in self.addresses.iter().enumerate() {
            let family = Family::of(*address);
            match self.families.get(n) {
                Some(named) if *named == family => (),
                Some(named) => {
                    let why = format!("expected an {named} value as indicated by `ipFamilies[{n}]`");
                    return Err(invalid(&at.index(n), json!(address), why));
                }
                None if self.families.contains(&family) => {
                    return Err(invalid(&at, all, "may specify no more than one IP for each IP family"));
                }
                None if possible.contains(&family) => self.families.push(family),
                None => return Err(invalid(&at.index(n), all, format!("{family} is not configured on this cluster"))),
            }
        }
        Ok(())
    }

    /// Adds the families that the policy asks for.
    fn fit(&mut self, possible: &[Family]) -> Result<(), Refusal> {
        let mut errors = Vec::new();
        if self.policy == REQUIRE && possible.len() < 2 {
            errors = self.wrong_policy("this cluster is not configured for dual-stack services");
        }
        for (n, family) in self.families.iter().enumerate().filter(|(_, family)| !possible.contains(family)) {
            let at = Path::new("spec.ipFamilies").index(n);
            errors.extend(invalid(&at, json!(family.name()), "not configured on this cluster"));
        }
        for family in possible {
            if self.families.is_empty() || self.policy != SINGLE && !self.families.contains(family) {
                self.families.push(*family);
            }
        }
        if errors.is_empty() { Ok(()) } else { Err(errors) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `count` is how many families the cluster has.
    #[track_caller]
    fn check(count: usize, old: Option<&Value>, spec: Value, want: &str) {
        let with_cluster_ip = |mut spec: Value| {
            let first = spec["clusterIPs"][0].clone();
            pintle_api::tree::set_default(&mut spec, "clusterIP", first);
            spec
        };
        let outcome =
            match settle(&with_cluster_ip(spec), old.cloned().map(with_cluster_ip).as_ref(), &Family::ALL[..count]) {
                Ok(stack) => format!("{} {:?} {:?}", stack.policy, stack.families, stack.addresses),
                Err(errors) => pintle_api::status::aggregate(&errors),
            };
        assert!(outcome.ends_with(want), "{outcome}");
    }

    #[test]
    fn new_service_gets_requested_ip_families() {
        check(2, None, json!({}), "SingleStack [V4] []");
        check(2, None, json!({"clusterIP": "fd00::5"}), "SingleStack [V6] [fd00::5]");
        check(2, None, json!({"ipFamilyPolicy": PREFER, "ipFamilies": ["IPv6"]}), "[V6, V4] []");
        check(1, None, json!({"ipFamilyPolicy": PREFER}), "[V4] []");
        check(1, None, json!({"clusterIP": NONE}), "RequireDualStack [V4, V6] []");
        check(2, None, json!({"clusterIP": NONE, "selector": {"a": "b"}}), "SingleStack [V4] []");
    }

    #[test]
    fn inconsistent_or_unavailable_ip_families_are_rejected() {
        check(1, None, json!({"ipFamilyPolicy": REQUIRE}), "not configured for dual-stack services");
        check(1, None, json!({"clusterIP": "fd00::5"}), "IPv6 is not configured on this cluster");
        check(2, None, json!({"ipFamilies": ["IPv4", "IPv6"]}), "when multiple IP families are specified");
        check(2, None, json!({"ipFamilies": ["IPv4", "IPv4"]}), "Duplicate value: \"IPv4\"");
        check(2, None, json!({"ipFamilies": ["IPv4"], "clusterIP": "fd00::5"}), "as indicated by `ipFamilies[0]`");
        let twice = json!({"ipFamilyPolicy": REQUIRE, "clusterIPs": ["10.0.0.1", "10.0.0.2"]});
        check(2, None, twice, "no more than one IP for each IP family");
        check(2, None, json!({"clusterIPs": [NONE, "fd00::5"]}), "the first and only value");
        check(2, None, json!({"clusterIP": "", "clusterIPs": ["10.0.0.1"]}), "when `clusterIP` is not specified");
        check(2, None, json!({"clusterIP": "10.0.0.2", "clusterIPs": ["10.0.0.1"]}), "must match `clusterIP`");
    }

    #[test]
    fn secondary_ip_family_changes_only_on_request() {
        let one = json!({"ipFamilyPolicy": PREFER, "ipFamilies": ["IPv4"], "clusterIPs": ["10.0.0.1"]});
        let two = |policy| json!({"ipFamilyPolicy": policy, "ipFamilies": ["IPv4", "IPv6"], "clusterIPs": ["10.0.0.1", "fd00::1"]});
        check(2, Some(&one), one.clone(), "[V4] [10.0.0.1]");
        check(2, Some(&two(PREFER)), two(SINGLE), "SingleStack [V4] [10.0.0.1]");
        check(2, Some(&two(PREFER)), one, "must be 'SingleStack' to release the secondary cluster IP");
    }
}
