//! Legacy service account tokens, which are stored in Secrets: the format of the Secret and the token's claims.
//!
//! They have no audience and do not expire: a token is valid as long as its Secret and its service account exist.
//! Follows upstream's `LegacyClaims` and `legacyValidator`.

use serde::{Deserialize, Serialize};

use super::account_user;

pub const SECRET_TYPE: &str = "kubernetes.io/service-account-token";
/// The annotations that identify the service account, by name and by uid.
pub const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
pub const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// The label of a Secret that still exists but whose token is invalidated.
pub const INVALID_SINCE: &str = "kubernetes.io/legacy-token-invalid-since";
/// Internal. The label with the date on which the token was last presented.
#[doc(hidden)]
pub const LAST_USED: &str = "kubernetes.io/legacy-token-last-used";
/// Internal. The ConfigMap in kube-system whose entry `since` is the date from which uses are recorded.
#[doc(hidden)]
pub const TRACKING_CONFIG_MAP: &str = "kube-apiserver-legacy-service-account-token-tracking";
/// Internal. The annotation that marks that ConfigMap's date as pintle's own, rather than imported.
#[doc(hidden)]
pub const TRACKS_TOKENS: &str = "pintle.io/tracks-tokens";
/// Entries of the Secret's data.
pub const TOKEN: &str = "token";
pub const CERTIFICATE: &str = "ca.crt";
pub const NAMESPACE: &str = "namespace";

/// The `iss` claim that tells these tokens from others.
pub const ISSUER: &str = "kubernetes/serviceaccount";

/// Internal. The date of `time` in UTC, as the labels and the ConfigMap have it.
#[doc(hidden)]
pub fn format_date(time: jiff::Timestamp) -> String {
    time.strftime("%Y-%m-%d").to_string()
}

/// Internal. The whole days from such a date to `now`; negative for a future date, and `None` for other text.
#[doc(hidden)]
pub fn days_since(date: &str, now: jiff::Timestamp) -> Option<i64> {
    let midnight: jiff::Timestamp = format!("{date}T00:00:00Z").parse().ok()?;
    Some((now.as_second() - midnight.as_second()).div_euclid(24 * 3600))
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    pub iss: String,
    #[serde(rename = "kubernetes.io/serviceaccount/namespace")]
    pub namespace: String,
    #[serde(rename = "kubernetes.io/serviceaccount/secret.name")]
    pub secret: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.name")]
    pub account: String,
    #[serde(rename = "kubernetes.io/serviceaccount/service-account.uid")]
    pub account_uid: String,
    pub sub: String,
}

impl Claims {
    /// The claims of a token in `secret` for the service account `account` of the same namespace.
    pub fn new(namespace: &str, secret: &str, account: &str, account_uid: &str) -> Self {
        Self {
            iss: ISSUER.to_owned(),
            namespace: namespace.to_owned(),
            secret: secret.to_owned(),
            account: account.to_owned(),
            account_uid: account_uid.to_owned(),
            sub: account_user(namespace, account),
        }
    }

    /// True if the subject is the service account that the other claims name.
    pub fn names_its_subject(&self) -> bool {
        let named = [&self.namespace, &self.account].iter().all(|part| !part.is_empty());
        named && self.sub == account_user(&self.namespace, &self.account)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn claims_have_the_names_that_clients_of_kubernetes_know() {
        let claims = Claims::new("a", "bot-token", "bot", "u1");
        let want = json!({
            "iss": "kubernetes/serviceaccount",
            "kubernetes.io/serviceaccount/namespace": "a",
            "kubernetes.io/serviceaccount/secret.name": "bot-token",
            "kubernetes.io/serviceaccount/service-account.name": "bot",
            "kubernetes.io/serviceaccount/service-account.uid": "u1",
            "sub": "system:serviceaccount:a:bot",
        });
        assert_eq!(serde_json::to_value(&claims).expect("json"), want);
        assert!(claims.names_its_subject());
        let other = Claims { sub: "system:serviceaccount:a:root".into(), ..claims };
        assert!(!other.names_its_subject());
    }
}
