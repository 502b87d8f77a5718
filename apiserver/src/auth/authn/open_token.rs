//! The bearer token of a request that is still open. A watch or an `exec` session can last for days, and must end when
//! its token is revoked. It does not end when the token merely expires, as in Kubernetes.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwap;
use pintle_base::clock;
use serde::Deserialize;
use serde_json::Value;

use super::certificate_policy::CertificatePolicy;
use super::{bootstrap_token, legacy_token, service_account};
use crate::auth::authz::node::NODE_USER_PREFIX;
use crate::auth::tokens::{Form, Issuer};
use crate::storage::lister::{GroupResource, Lister, SECRETS, is_terminating, text};
use crate::types::UserInfo;

const NODE_NAME: &str = "authentication.kubernetes.io/node-name";

/// A request extension, through which the listener learns of the token that was accepted.
#[derive(Clone)]
pub(crate) struct TokenSlot {
    pub policy: Arc<ArcSwap<CertificatePolicy>>,
    pub token: Arc<OnceLock<OpenToken>>,
}

pub(crate) struct OpenToken {
    issuer: Arc<Issuer>,
    lister: Arc<dyn Lister>,
    token: String,
    /// The token's user and, for a pod's token, its node's, because a node holds the tokens of all its pods.
    holders: Vec<String>,
    accepted_millis: u64,
}

/// What the last check has read. While none of it changes, the next check verifies and decodes nothing.
#[derive(Default)]
pub(crate) struct Evidence {
    key_generation: Option<u64>,
    objects: Vec<ReadObject>,
}

struct ReadObject {
    resource: GroupResource,
    namespace: String,
    name: String,
    /// `None` if the object must be read again in any case.
    revision: Option<i64>,
}

impl OpenToken {
    pub(super) fn new(issuer: Arc<Issuer>, lister: Arc<dyn Lister>, token: String, user: &UserInfo) -> Self {
        let mut holders = vec![user.name.clone()];
        for node in user.extra.get(NODE_NAME).into_iter().flatten() {
            holders.push(format!("{NODE_USER_PREFIX}{node}"));
        }
        Self { issuer, lister, token, holders, accepted_millis: clock::unix_millis() }
    }

    /// Whether an administrator has revoked a holder since the token was issued.
    pub(crate) fn is_revoked(&self, policy: &CertificatePolicy) -> bool {
        self.is_revoked_by(|holder| policy.revoked.get(holder).copied())
    }

    pub(super) fn is_revoked_by(&self, revoked_until: impl Fn(&str) -> Option<u64>) -> bool {
        let until = self.holders.iter().filter_map(|holder| revoked_until(holder)).max();
        until.is_some_and(|until| self.issued_millis().unwrap_or(u64::MAX).min(self.accepted_millis) <= until)
    }

    /// `None` for an opaque token, which only its issuer can revoke for new requests.
    fn issued_millis(&self) -> Option<u64> {
        #[derive(Deserialize)]
        struct Claims {
            iat: f64,
        }

        if let Some((id, _)) = bootstrap_token::split(&self.token) {
            let (namespace, name) = bootstrap_token::secret_of(id);
            let secret = self.lister.get(SECRETS, namespace, &name)?;
            let created: jiff::Timestamp = text(&secret, "/metadata/creationTimestamp").parse().ok()?;
            return u64::try_from(created.as_millisecond()).ok();
        }

        let claims: Claims = pintle_jws::Token::parse(&self.token)?.claims()?;
        let issued = std::time::Duration::try_from_secs_f64(claims.iat).unwrap_or_default();
        u64::try_from(issued.as_millis()).ok()
    }

    /// Whether the key and the objects that made the token valid are still there.
    pub(crate) fn is_backed(&self, evidence: &mut Evidence) -> bool {
        let key_generation = Some(self.issuer.key_generation());
        let is_unchanged = |object: &ReadObject| {
            object.revision.is_some()
                && object.revision == self.lister.revision(object.resource, &object.namespace, &object.name)
        };
        if evidence.key_generation == key_generation && evidence.objects.iter().all(is_unchanged) {
            return true;
        }

        *evidence = Evidence { key_generation, objects: Vec::new() };
        let mut get = |resource, namespace: &str, name: &str| self.read(evidence, resource, namespace, name);
        match (self.issuer.form(&self.token), bootstrap_token::split(&self.token)) {
            (Some(Form::Bound), _) => service_account::is_backed(&self.issuer, &self.token, &mut get),
            (Some(Form::Legacy), _) => legacy_token::is_backed(&self.issuer, &self.token, &mut get),
            (None, Some((id, secret))) => {
                let (namespace, name) = bootstrap_token::secret_of(id);
                let accepted = i64::try_from(self.accepted_millis / 1000).unwrap_or(i64::MAX);
                get(SECRETS, namespace, &name).is_some()
                    && bootstrap_token::identify(&*self.lister, id, secret, accepted).is_ok()
            }
            (None, None) => true,
        }
    }

    fn read(
        &self,
        evidence: &mut Evidence,
        resource: GroupResource,
        namespace: &str,
        name: &str,
    ) -> Option<Arc<Value>> {
        // This comes first, so that a change in between is found by the next check.
        let mut revision = self.lister.revision(resource, namespace, name);
        let object = self.lister.get(resource, namespace, name);

        // The token of a terminating object ends after a time, without another change.
        if object.as_deref().is_some_and(is_terminating) {
            revision = None;
        }
        evidence.objects.push(ReadObject {
            resource,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            revision,
        });
        object
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    /// Whether a request of ann's that was accepted at 300 s ends if she is revoked at `revoked_at`.
    fn is_revoked(token: &str, revoked_at: u64) -> bool {
        let issuer = Arc::new(crate::auth::tokens::tests::issuer());
        let lister = Arc::new(bootstrap_token::tests::lister(&[]));
        let ann = UserInfo { name: "ann".to_owned(), ..UserInfo::default() };
        let open = OpenToken { accepted_millis: 300_000, ..OpenToken::new(issuer, lister, token.to_owned(), &ann) };

        let revoked = [("ann".to_owned(), revoked_at * 1000), ("bob".to_owned(), u64::MAX)].into();
        open.is_revoked(&CertificatePolicy { revoked, ..CertificatePolicy::default() })
    }

    #[test]
    fn oidc_token_is_revoked_by_its_time_of_issue() {
        let token = [r#"{"alg":"ES256"}"#, r#"{"iat":200}"#, "signature"].map(|part| URL_SAFE_NO_PAD.encode(part));
        assert_eq!([199, 200, 301].map(|at| is_revoked(&token.join("."), at)), [false, true, true]);
    }

    #[test]
    fn opaque_token_is_revoked_only_for_open_requests() {
        assert_eq!([299, 301].map(|at| is_revoked("opaque", at)), [false, true]);
    }
}
