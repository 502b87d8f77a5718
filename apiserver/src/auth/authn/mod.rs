//! Authentication: determines the user of a request.
//!
//! The connection's verified client certificate is tried first ([`x509`]), then a bearer token: a service account token
//! ([`service_account`], [`legacy_token`]), a bootstrap token ([`bootstrap_token`]), or an OIDC or webhook token
//! ([`external`]). A peer server then names the user that it acts for ([`proxied`]), and any user may request
//! [`impersonation`] if authorized.
//!
//! Invalid credentials get 401, and a request without any is anonymous. The reason for a rejection is logged, without
//! the credential, and never sent to the client.

pub(crate) mod bootstrap_token;
pub(crate) mod certificate_policy;
pub mod external;
pub(crate) mod impersonation;
pub(crate) mod legacy_token;
pub(crate) mod open_token;
pub(crate) mod proxied;
pub(crate) mod service_account;
pub(crate) mod x509;

use std::sync::{Arc, OnceLock};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use futures::future::BoxFuture;
use http::header::{AUTHORIZATION, HeaderMap, SEC_WEBSOCKET_PROTOCOL};
use pintle_api::status::Status;
use pintle_base::clock;
use serde_json::Value;

use crate::auth::audit;
use crate::auth::authz::{Authorizer, SERVERS, action_of};
use crate::auth::tokens::{Form, Issuer};
use crate::storage::lister::{GroupResource, Lister};
use crate::types::{AUTHENTICATED, Authenticate, PeerCerts, RequestInfo, RevokedUntil, UserInfo};
use external::ExternalAuthenticator;
use open_token::{OpenToken, TokenSlot};

/// Sub-protocol in which browsers carry a bearer token, as they cannot set headers on a WebSocket.
pub(crate) const WEBSOCKET_BEARER: &str = "base64url.bearer.authorization.k8s.io.";

/// The only resource that a node with an expired certificate may reach.
const CSRS: (&str, &str) = ("certificates.k8s.io", "certificatesigningrequests");

/// Reads a cached object by its resource, namespace and name.
type GetObject<'a> = dyn FnMut(GroupResource, &str, &str) -> Option<Arc<Value>> + 'a;

/// The reason why a bearer token was rejected, for the log.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RefusedToken {
    #[error("not a token of any known kind")]
    Unknown,
    #[error("the token was revoked")]
    Revoked,
    #[error(transparent)]
    Token(#[from] crate::auth::tokens::TokenError),
    #[error("{what} {name:?} is gone, was replaced or is being deleted")]
    Gone { what: &'static str, name: String },
    #[error("token of secret {secret:?}: {why}")]
    Legacy { secret: String, why: &'static str },
    #[error("bootstrap token {id:?}: {why}")]
    Bootstrap { id: String, why: &'static str },
    #[error("token of {who}: {why}")]
    External { who: String, why: String },
}

/// The user of a token, and the requested audiences that it is valid for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TokenUser {
    pub user: UserInfo,
    pub audiences: Vec<String>,
}

pub struct Authenticator {
    pub(crate) issuer: Arc<Issuer>,
    pub(crate) lister: Arc<dyn Lister>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) external: ExternalAuthenticator,
    pub(crate) revocations: OnceLock<RevokedUntil>,
}

impl Authenticator {
    async fn identify(
        &self,
        parts: &http::request::Parts,
        peer: Option<&PeerCerts>,
    ) -> Result<Option<UserInfo>, Status> {
        let info = parts.extensions.get::<RequestInfo>().ok_or_else(|| Status::internal("request without its info"))?;
        let request = action_of(info);
        let shown = match peer.and_then(|certs| x509::of_request(certs, &parts.extensions)) {
            Some(Ok(user)) if user.in_group(SERVERS) => {
                let remote = proxied::remote_user(&parts.headers)?;
                if let Some(impersonator) = proxied::remote_impersonator(&parts.headers)? {
                    audit::impersonated_by(&impersonator);
                }
                Some(remote)
            }
            Some(Ok(user)) => Some(user),
            Some(Err(x509::CertificateError::Renewable(node))) if (request.group, request.resource) == CSRS => {
                Some(*node)
            }
            // A valid token makes up for a bad certificate. Without a token, the request is rejected.
            Some(Err(why)) => {
                tracing::info!(error = %why, "client certificate refused");
                Some(self.bearer(parts).await?.ok_or_else(Status::unauthorized)?)
            }
            None => self.bearer(parts).await?,
        };
        if shown.is_none() && !self.external.allows_anonymous(&info.path) {
            return Err(Status::unauthorized());
        }
        if !impersonation::is_requested(&parts.headers) {
            return Ok(shown);
        }
        let asker = shown.unwrap_or_else(UserInfo::anonymous);
        audit::impersonated_by(&asker);
        Box::pin(impersonation::impersonate(&self.authorizer, &asker, &parts.headers, &request)).await.map(Some)
    }

    async fn bearer(&self, parts: &http::request::Parts) -> Result<Option<UserInfo>, Status> {
        let Some(token) = bearer_token(&parts.headers) else { return Ok(None) };
        let user = match self.verify(&token, &self.issuer.audiences).await {
            Ok(found) => found.user,
            Err(why) => {
                tracing::info!(error = %why, "bearer token refused");
                return Err(Status::unauthorized());
            }
        };

        if let Some(slot) = parts.extensions.get::<TokenSlot>() {
            let open = OpenToken::new(Arc::clone(&self.issuer), Arc::clone(&self.lister), token, &user);
            if open.is_revoked(&slot.policy.load()) {
                tracing::info!(user = user.name, "bearer token refused: it was revoked");
                return Err(Status::unauthorized());
            }
            slot.token.get_or_init(|| open);
        }
        Ok(Some(user))
    }

    /// Authenticates a token for the given audiences. Kubelet ports and add-ons ask for this with a TokenReview.
    pub(crate) async fn token(&self, token: &str, audiences: &[String]) -> Result<TokenUser, RefusedToken> {
        let found = self.verify(token, audiences).await?;
        let open = OpenToken::new(Arc::clone(&self.issuer), Arc::clone(&self.lister), token.to_owned(), &found.user);
        if self.revocations.get().is_some_and(|revoked_until| open.is_revoked_by(revoked_until)) {
            return Err(RefusedToken::Revoked);
        }
        Ok(found)
    }

    /// Leaves the check for a revocation to the caller.
    async fn verify(&self, token: &str, audiences: &[String]) -> Result<TokenUser, RefusedToken> {
        let now = clock::unix_seconds();
        match self.issuer.form(token) {
            Some(Form::Bound) => {
                return service_account::identify(&self.issuer, &*self.lister, token, audiences, now).await;
            }
            Some(Form::Legacy) => return legacy_token::identify(&self.issuer, &*self.lister, token, audiences).await,
            None => (),
        }
        let Some((id, secret)) = bootstrap_token::split(token) else {
            return self.external.identify(token, audiences, &self.issuer.audiences).await;
        };
        // A bootstrap token has no audience, and is valid only for this API server.
        let audiences = self.issuer.own_among(audiences)?;
        let user = bootstrap_token::identify(&*self.lister, id, secret, now)?;
        Ok(TokenUser { user, audiences })
    }
}

impl Authenticate for Authenticator {
    fn authenticate<'a>(
        &'a self,
        parts: &'a http::request::Parts,
        peer: Option<&'a PeerCerts>,
    ) -> BoxFuture<'a, Result<Option<UserInfo>, Status>> {
        Box::pin(self.identify(parts, peer))
    }

    fn set_revocations(&self, revoked_until: RevokedUntil) {
        self.revocations.get_or_init(|| revoked_until);
    }
}

/// The bearer token of the Authorization header or of a WebSocket sub-protocol.
fn bearer_token(headers: &HeaderMap) -> Option<String> {
    if let Some(value) = headers.get(AUTHORIZATION) {
        let (scheme, token) = value.to_str().ok()?.trim().split_once(' ')?;
        let token = token.trim();
        return (scheme.eq_ignore_ascii_case("bearer") && !token.is_empty()).then(|| token.to_owned());
    }
    let offered = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    let encoded = offered.flat_map(|line| line.split(',')).find_map(|one| one.trim().strip_prefix(WEBSOCKET_BEARER))?;
    let token = URL_SAFE_NO_PAD.decode(encoded.trim_end_matches('=')).ok()?;
    String::from_utf8(token).ok().filter(|token| !token.is_empty())
}

/// Adds the `system:authenticated` group.
pub(crate) fn authenticated(mut user: UserInfo) -> UserInfo {
    if !user.in_group(AUTHENTICATED) {
        user.groups.push(AUTHENTICATED.into());
    }
    user
}

/// An entry of a Secret's data; empty if it is absent or no base64.
fn secret_data(secret: &Value, key: &str) -> Vec<u8> {
    let encoded = secret.get("data").and_then(|data| data.get(key)).and_then(Value::as_str).unwrap_or("");
    STANDARD.decode(encoded).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: http::HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, value.parse().expect("header"))])
    }

    #[test]
    fn tokens_are_found_in_headers_and_subprotocols() {
        let table = [
            (headers(AUTHORIZATION, "Bearer abc"), Some("abc")),
            (headers(AUTHORIZATION, "bearer  abc "), Some("abc")),
            (headers(AUTHORIZATION, "Basic abc"), None),
            (headers(AUTHORIZATION, "Bearer"), None),
            (
                headers(SEC_WEBSOCKET_PROTOCOL, "v5.channel.k8s.io, base64url.bearer.authorization.k8s.io.YWJj"),
                Some("abc"),
            ),
            (headers(SEC_WEBSOCKET_PROTOCOL, "base64url.bearer.authorization.k8s.io.***"), None),
        ];
        for (headers, want) in table {
            assert_eq!(bearer_token(&headers).as_deref(), want, "{headers:?}");
        }
    }

    #[tokio::test]
    async fn bootstrap_token_is_valid_only_for_api_audience() {
        let lister: Arc<dyn Lister> = Arc::new(bootstrap_token::tests::lister(&[]));
        let issuer = Arc::new(crate::auth::tokens::tests::issuer());
        let authorizer = Arc::new(Authorizer::new(Arc::clone(&lister)));
        let authenticator =
            Authenticator { authorizer, lister, issuer, external: Default::default(), revocations: Default::default() };
        let ask = async |audiences: &[&str]| {
            let audiences: Vec<String> = audiences.iter().map(|one| (*one).to_owned()).collect();
            authenticator.token("abcdef.0123456789abcdef", &audiences).await.map(|found| found.audiences).ok()
        };
        assert_eq!(ask(&["vault", "api"]).await, Some(vec!["api".to_owned()]));
        assert_eq!(ask(&["vault"]).await, None);
    }
}
