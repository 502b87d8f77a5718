//! DenyServiceExternalIPs: a Service may use an external IP only if an administrator has allowed it.
//!
//! Every node routes packets for a Service's `externalIPs` to its endpoints. Without this check, anyone who may write
//! Services in one namespace could intercept traffic for any address. Addresses that a Service already has are
//! accepted, or it could not be updated at all.

use std::net::IpAddr;

use ipnet::IpNet;
use pintle_api::status::Status;
use serde_json::Value;

use super::{Chain, forbidden};
use crate::storage::lister::items;
use crate::types::Review;

/// The ranges of `external-ip-ranges` in the servers' configuration.
#[derive(Clone, Debug, Default)]
pub(crate) struct Allowed(Vec<IpNet>);

/// An invalid external IP range.
#[derive(Debug, thiserror::Error)]
#[error("external IP range {0:?} is not a network such as 192.0.2.0/24")]
pub struct RangeError(String);

impl Allowed {
    /// # Errors
    /// [`RangeError`] for the first entry that is not a CIDR.
    pub fn new(ranges: &[String]) -> Result<Self, RangeError> {
        ranges.iter().map(|text| text.parse().map_err(|_| RangeError(text.clone()))).collect::<Result<_, _>>().map(Self)
    }

    fn holds(&self, address: &str) -> bool {
        address.parse::<IpAddr>().is_ok_and(|address| self.0.iter().any(|range| range.contains(&address)))
    }
}

pub(super) fn check(chain: &Chain, review: &Review<'_>) -> Result<(), Status> {
    if !review.subresource.is_empty() {
        return Ok(());
    }
    let field = "/spec/externalIPs";
    let had =
        |address: &Value| review.old.as_deref().is_some_and(|old| items(old, field).any(|other| other == address));
    let denied = items(&review.object, field)
        .find(|address| !had(address) && !address.as_str().is_some_and(|address| chain.external_ips.holds(address)));
    let Some(denied) = denied else { return Ok(()) };
    let mut why = "Use of external IPs is denied by admission control".to_owned();
    if !chain.external_ips.0.is_empty() {
        why += &format!(": {denied} is in none of the ranges that the servers' external-ip-ranges allow");
    }
    Err(forbidden(review, &why))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::super::tests::{chain, creation, kind};
    use super::*;
    use crate::storage::lister::tests::FakeLister;
    use crate::types::{Admit, Operation, UserInfo};

    fn service(addresses: &[&str]) -> Value {
        json!({"metadata": {"name": "web", "namespace": "a"}, "spec": {"externalIPs": addresses}})
    }

    async fn run(allowed: &[&str], new: &[&str], old: Option<&[&str]>) -> Result<(), Status> {
        let ranges: Vec<String> = allowed.iter().map(|range| (*range).to_owned()).collect();
        let chain = Chain { external_ips: Allowed::new(&ranges).expect("ranges"), ..chain(FakeLister::default()) };
        let user = UserInfo { name: "edit".into(), ..UserInfo::default() };
        let object = service(new);
        let mut review = creation(kind("", "services"), &object, &user);
        if let Some(old) = old {
            review.operation = Operation::Update;
            review.old = Some(Arc::new(service(old)));
        }
        chain.validate(&review).await.map(drop)
    }

    #[tokio::test]
    async fn new_external_ips_must_be_in_allowed_range() {
        let text = r#"services "web" is forbidden: Use of external IPs is denied by admission control"#;
        let dns: &[&str] = &["10.96.0.10"];
        let refused = run(&[], dns, None).await.expect_err("refused");
        assert_eq!((refused.code, refused.message.as_str()), (403, text));
        type Case<'a> = (&'a [&'a str], &'a [&'a str], Option<&'a [&'a str]>, bool);
        let cases: [Case<'_>; 8] = [
            (&[], &[], None, true),
            (&[], dns, Some(dns), true),
            (&[], &[], Some(dns), true),
            (&[], &["10.96.0.10", "192.0.2.1"], Some(dns), false),
            (&["192.0.2.0/24"], &["192.0.2.1"], None, true),
            (&["192.0.2.0/24", "2001:db8::/32"], &["192.0.2.1", "2001:db8::1"], None, true),
            (&["192.0.2.0/24"], &["192.0.2.1", "192.0.3.1"], None, false),
            (&["0.0.0.0/0"], &["nonsense"], None, false),
        ];
        for (allowed, new, old, fine) in cases {
            let result = run(allowed, new, old).await;
            assert_eq!(result.is_ok(), fine, "{allowed:?} {new:?} {old:?} {result:?}");
        }
        assert!(Allowed::new(&["192.0.2.1".to_owned()]).is_err());
    }
}
