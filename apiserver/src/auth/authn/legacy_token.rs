//! Authenticates legacy service account tokens, which are stored in Secrets.
//!
//! Such a token never expires. It is valid only while its Secret holds exactly this token and its ServiceAccount has
//! the same UID. Deleting either revokes it at once.

use pintle_api::tokens::legacy::{INVALID_SINCE, SECRET_TYPE, TOKEN};
use serde_json::Value;
use subtle::ConstantTimeEq;

use super::service_account::account_identity;
use super::{RefusedToken, TokenUser, secret_data};
use crate::auth::tokens::Issuer;
use crate::storage::lister::{GroupResource, Lister, SECRETS, SERVICE_ACCOUNTS, is_terminating, text, uid_of};

pub(crate) async fn identify(
    issuer: &Issuer,
    lister: &dyn Lister,
    token: &str,
    audiences: &[String],
) -> Result<TokenUser, RefusedToken> {
    let (claims, audiences) = issuer.check_legacy(token, audiences)?;
    let in_secret = |secret: &Value| holds(secret, token);
    if let Err(why) = check_object(lister, SECRETS, &claims.namespace, &claims.secret, &in_secret).await {
        return Err(RefusedToken::Legacy { secret: claims.secret, why });
    }
    let the_same = |account: &Value| {
        let same = uid_of(account) == claims.account_uid && !is_terminating(account);
        if same { Ok(()) } else { Err("replaced or being deleted") }
    };
    if check_object(lister, SERVICE_ACCOUNTS, &claims.namespace, &claims.account, &the_same).await.is_err() {
        return Err(RefusedToken::Gone { what: "service account", name: claims.account });
    }
    let mut user = account_identity(&claims.namespace, &claims.account);
    user.uid = claims.account_uid;
    Ok(TokenUser { user, audiences })
}

/// Checks that `secret` is a valid token Secret that holds `token`.
fn holds(secret: &Value, token: &str) -> Result<(), &'static str> {
    if is_terminating(secret) || text(secret, "/type") != SECRET_TYPE {
        return Err("not a live secret of a service account token");
    }
    if !bool::from(secret_data(secret, TOKEN).ct_eq(token.as_bytes())) {
        return Err("holds another token");
    }
    let labels = secret.pointer("/metadata/labels");
    match labels.and_then(|labels| labels.get(INVALID_SINCE)).and_then(Value::as_str) {
        None | Some("") => Ok(()),
        Some(_) => Err("marked invalid"),
    }
}

/// Checks the cached object, and if that fails, the current one, which may have just been written. The signature is
/// already verified, so unauthenticated clients cannot put load on the store.
async fn check_object(
    lister: &dyn Lister,
    res: GroupResource,
    namespace: &str,
    name: &str,
    check: &(dyn Fn(&Value) -> Result<(), &'static str> + Sync),
) -> Result<(), &'static str> {
    if lister.get(res, namespace, name).is_some_and(|object| check(&object).is_ok()) {
        return Ok(());
    }
    match lister.fresh(res, namespace, name).await {
        Some(object) => check(&object),
        None => Err("unknown"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use pintle_api::tokens::{jwt, legacy};
    use serde_json::json;

    use super::*;
    use crate::auth::authn::Authenticator;
    use crate::auth::authz::Authorizer;
    use crate::auth::tokens::tests::{claims, fresh_pem, issuer_with};
    use crate::storage::lister::tests::FakeLister;

    /// A cluster's issuer, and the key of the controller that fills Secrets.
    fn made() -> (Issuer, jwt::Keys) {
        let pem = fresh_pem();
        let keys = jwt::Keys::from_pem(&pem, &[]).expect("keys");
        (issuer_with(pem), keys)
    }

    fn of_bot() -> legacy::Claims {
        legacy::Claims::new("a", "bot-token", "bot", "sa-uid")
    }

    fn account(uid: &str) -> Value {
        json!({"metadata": {"namespace": "a", "name": "bot", "uid": uid}})
    }

    fn secret(token: &str) -> Value {
        json!({"metadata": {"namespace": "a", "name": "bot-token"}, "type": SECRET_TYPE,
            "data": {"token": STANDARD.encode(token)}})
    }

    /// Authenticates the token of `claims` against the cluster that `build` creates.
    async fn ask(claims: &legacy::Claims, build: impl FnOnce(&str) -> FakeLister) -> Result<TokenUser, RefusedToken> {
        let (issuer, keys) = made();
        let token = keys.sign(claims).expect("sign");
        identify(&issuer, &build(&token), &token, &issuer.audiences).await
    }

    fn good(token: &str) -> FakeLister {
        FakeLister::default().with(SECRETS, secret(token)).with(SERVICE_ACCOUNTS, account("sa-uid"))
    }

    #[tokio::test]
    async fn token_matching_its_secret_authenticates_service_account() {
        let found = ask(&of_bot(), good).await.expect("accepted");
        assert_eq!((found.user.name.as_str(), found.user.uid.as_str()), ("system:serviceaccount:a:bot", "sa-uid"));
        assert_eq!(found.user.groups, ["system:serviceaccounts", "system:serviceaccounts:a", "system:authenticated"]);
        assert_eq!(found.audiences, ["api"]);
    }

    #[tokio::test]
    async fn token_without_secret_is_rejected() {
        let gone = |_: &str| FakeLister::default().with(SERVICE_ACCOUNTS, account("sa-uid"));
        assert!(matches!(ask(&of_bot(), gone).await, Err(RefusedToken::Legacy { why: "unknown", .. })));
        let changes: [(&str, Value); 4] = [
            ("/metadata/deletionTimestamp", json!("2027-01-15T07:59:59Z")),
            ("/type", json!("Opaque")),
            ("/data/token", json!(STANDARD.encode("another"))),
            ("/metadata/labels", json!({ (INVALID_SINCE): "2027-01-01" })),
        ];
        for (pointer, value) in changes {
            let build = |token: &str| {
                let mut object = secret(token);
                let (parent, field) = pointer.rsplit_once('/').expect("pointer");
                object.pointer_mut(parent).expect("parent")[field] = value.clone();
                FakeLister::default().with(SECRETS, object).with(SERVICE_ACCOUNTS, account("sa-uid"))
            };
            assert!(matches!(ask(&of_bot(), build).await, Err(RefusedToken::Legacy { .. })), "{pointer}");
        }
    }

    #[tokio::test]
    async fn missing_recreated_or_terminating_service_account_is_rejected() {
        let mut deleted = account("sa-uid");
        deleted["metadata"]["deletionTimestamp"] = json!("2027-01-15T07:59:59Z");
        for accounts in [vec![], vec![account("other")], vec![deleted]] {
            let build = |token: &str| {
                let lister = FakeLister::default().with(SECRETS, secret(token));
                accounts.iter().for_each(|account| lister.put(SERVICE_ACCOUNTS, account.clone()));
                lister
            };
            assert!(matches!(ask(&of_bot(), build).await, Err(RefusedToken::Gone { .. })), "{accounts:?}");
        }
    }

    #[tokio::test]
    async fn claims_audience_and_signature_are_checked() {
        let other = legacy::Claims { sub: "system:serviceaccount:a:root".into(), ..of_bot() };
        assert!(matches!(ask(&other, good).await, Err(RefusedToken::Token(_))));
        let (issuer, keys) = made();
        let token = keys.sign(&of_bot()).expect("sign");
        assert!(identify(&issuer, &good(&token), &token, &["vault".into()]).await.is_err(), "meant for the API only");
        let (_, strange) = made();
        let token = strange.sign(&of_bot()).expect("sign");
        assert!(identify(&issuer, &good(&token), &token, &issuer.audiences).await.is_err(), "of a strange key");
    }

    #[tokio::test]
    async fn authenticator_distinguishes_token_types() {
        let (issuer, keys) = made();
        let token = keys.sign(&of_bot()).expect("sign");
        let lister: Arc<dyn Lister> = Arc::new(good(&token));
        let bound = crate::auth::tokens::Claims { nbf: 0, exp: i64::MAX, ..claims(&issuer) };
        let bound = issuer.sign(&bound).expect("sign");
        let authorizer = Arc::new(Authorizer::new(Arc::clone(&lister)));
        let authenticator =
            Authenticator { issuer: Arc::new(issuer), lister, authorizer, external: Default::default() };
        for token in [token, bound] {
            let found = authenticator.token(&token, &["api".to_owned()]).await.expect("accepted");
            assert_eq!(found.user.name, "system:serviceaccount:a:bot");
        }
    }
}
