//! Tests against an OIDC issuer and a token webhook on 127.0.0.1.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::json;

use super::*;
use crate::types::UserInfo;
use crate::webhook::kubeconfig;
use crate::webhook::tests::Webhook as Server;

/// An issuer with one key.
struct Provider {
    server: Server,
    url: String,
    key: EcdsaKeyPair,
}

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

impl Provider {
    async fn start() -> Self {
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).expect("key");
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, document.as_ref(), &random).expect("key");
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let keys = json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": "k", "x": encoded(x), "y": encoded(y)}]});
        let url: Arc<OnceLock<String>> = Arc::default();
        let own = Arc::clone(&url);
        let server = Server::start(move |path, _| {
            let url = own.get().cloned().unwrap_or_default();
            let response = match path.as_str() {
                "/.well-known/openid-configuration" => json!({"issuer": url, "jwks_uri": format!("{url}/keys?all")}),
                "/keys?all" => keys.clone(),
                other => json!({"not": other}),
            };
            async move { (200, response.to_string().into_bytes()) }
        })
        .await;
        let url = url.get_or_init(|| format!("https://{}", server.address)).clone();
        Self { server, url, key }
    }

    /// A token with these claims beside those that every one needs.
    fn token(&self, claims: Value) -> String {
        let mut all = json!({"iss": self.url, "aud": "me", "exp": clock::unix_seconds() + 60, "sub": "ann"});
        all.as_object_mut().expect("claims").extend(claims.as_object().expect("claims").clone());
        let signed = format!("{}.{}", encoded(r#"{"alg":"ES256","kid":"k"}"#), encoded(all.to_string()));
        let signature = self.key.sign(&SystemRandom::new(), signed.as_bytes()).expect("signed");
        format!("{signed}.{}", encoded(signature))
    }

    /// The user of a token, or why there is none.
    async fn ask(&self, external: &ExternalAuthenticator, claims: Value) -> Result<UserInfo, String> {
        let own = ["api".to_owned()];
        let found = external.identify(&self.token(claims), &own, &own).await;
        found.map(|found| found.user).map_err(|why| why.to_string().replace(&self.url, "ISSUER"))
    }

    fn issuer(&self) -> Value {
        let authority = String::from_utf8(STANDARD.decode(&self.server.bundle).expect("base64")).expect("PEM");
        json!({"url": self.url, "audiences": ["me"], "certificateAuthority": authority})
    }

    fn configure(&self, rest: &str, group: &Group) -> Result<ExternalAuthenticator, String> {
        let issuer = self.issuer();
        let text =
            format!("apiVersion: {}\nkind: {}\njwt:\n- issuer: {issuer}\n{rest}", config::VERSIONS[0], config::KIND);
        let file = tempfile::NamedTempFile::new().expect("file");
        std::fs::write(file.path(), text).expect("written");
        let options = serde_json::from_value(json!({"authentication-config": file.path()})).expect("settings");
        ExternalAuthenticator::start(&options, "https://own", group).map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn oidc_flags_configure_issuer_and_claims() {
    let (provider, group) = (Provider::start().await, Group::new("test"));
    let bundle = tempfile::NamedTempFile::new().expect("file");
    std::fs::write(bundle.path(), STANDARD.decode(&provider.server.bundle).expect("base64")).expect("written");
    let options = json!({
        "oidc-issuer-url": provider.url, "oidc-client-id": "me", "oidc-ca-file": bundle.path(),
        "oidc-groups-claim": "roles", "oidc-groups-prefix": "oidc:", "oidc-required-claim": ["hd=example.com"],
        "oidc-signing-algs": ["ES256"],
    });
    let external =
        ExternalAuthenticator::start(&serde_json::from_value(options).expect("settings"), "https://own", &group)
            .expect("starts");
    let user =
        provider.ask(&external, json!({"hd": "example.com", "roles": ["a", "b"], "jti": "7"})).await.expect("ann");
    assert_eq!(user.name, format!("{}#ann", provider.url));
    assert_eq!(user.groups, ["oidc:a", "oidc:b", "system:authenticated"]);
    assert_eq!(user.extra["authentication.kubernetes.io/credential-id"], ["JTI=7"]);
    for (claims, want) in [
        (json!({}), "token of ISSUER: required claim hd not present in ID token"),
        (json!({"hd": "other"}), "token of ISSUER: required claim hd value does not match"),
        (json!({"aud": ["you"]}), "token of ISSUER: expected audience in [\"me\"]"),
        (json!({"exp": 1}), "token of ISSUER: token is expired"),
        (json!({"nbf": 9e12}), "token of ISSUER: token is not valid yet"),
        (json!({"iss": "https://somebody.example"}), "not a token of any known kind"),
    ] {
        assert_eq!(provider.ask(&external, claims).await, Err(want.to_owned()));
    }
    let mut forged = provider.token(json!({"hd": "example.com"}));
    forged.truncate(forged.len() - 4);
    assert!(external.identify(&(forged + "AAAA"), &["api".into()], &["api".into()]).await.is_err());
    let half = serde_json::from_value(json!({"oidc-issuer-url": "https://a"})).expect("settings");
    assert!(ExternalAuthenticator::start(&half, "", &group).is_err());
}

#[tokio::test]
async fn expressions_map_claims_and_reject_users() {
    let (provider, group) = (Provider::start().await, Group::new("test"));
    let external = provider.configure(
        "  claimValidationRules:
  - {expression: 'claims.exp - claims.iat <= 3600', message: lives too long}
  claimMappings:
    username: {expression: '\"x:\" + claims.sub'}
    groups: {expression: 'claims.roles.split(\",\")'}
    uid: {claim: uid}
    extra: [{key: example.com/tenant, valueExpression: claims.?tenant.orValue(\"\")}]
  userValidationRules:
  - {expression: \"!user.username.startsWith('x:system')\", message: reserved}
anonymous: {enabled: true, conditions: [{path: /livez}]}
",
        &group,
    );
    let external = external.expect("a configuration");
    let claims = |more: Value| {
        let mut claims = json!({"iat": clock::unix_seconds(), "uid": "u", "roles": "a,b"});
        claims.as_object_mut().expect("claims").extend(more.as_object().expect("claims").clone());
        claims
    };
    let user = provider.ask(&external, claims(json!({"tenant": "t"}))).await.expect("ann");
    let extra = [("example.com/tenant".to_owned(), vec!["t".to_owned()])].into();
    let groups = ["a", "b", "system:authenticated"].map(str::to_owned).to_vec();
    assert_eq!(user, UserInfo { name: "x:ann".into(), uid: "u".into(), groups, extra });
    let refused = provider.ask(&external, claims(json!({"iat": 1}))).await;
    assert_eq!(refused, Err("token of ISSUER: validation expression failed: lives too long".into()));
    let refused = provider.ask(&external, claims(json!({"sub": "system:admin"}))).await;
    assert_eq!(refused, Err("token of ISSUER: validation expression failed: reserved".into()));
    assert!(external.allows_anonymous("/livez") && !external.allows_anonymous("/api"));
    assert!(ExternalAuthenticator::default().allows_anonymous("/api"));
}

#[tokio::test]
async fn cancelled_request_does_not_cancel_jwks_fetch() {
    let provider = Provider::start().await;
    let keys = Arc::new(Keys::new(&serde_json::from_value(provider.issuer()).expect("an issuer"), Client::external()));
    let text = provider.token(json!({}));
    let token = Token::read(&text).expect("a token");
    assert_eq!(futures::FutureExt::now_or_never(keys.check(&token)), None);
    assert_eq!(keys.check(&token).await, Ok(()));
}

#[tokio::test]
async fn config_reload_keeps_keys_of_unchanged_issuer() {
    let (provider, group, external) = (Provider::start().await, Group::new("test"), ExternalAuthenticator::default());
    let keys_with = |issuer: Value, prefix: &str| {
        let config =
            json!({"jwt": [{"issuer": issuer, "claimMappings": {"username": {"claim": "sub", "prefix": prefix}}}]});
        external
            .adopt(serde_json::from_value(config).expect("a configuration"), jws::algorithms(), "own", &group)
            .expect("valid");
        Arc::clone(&external.in_force.load().issuers[0].keys)
    };
    let first = keys_with(provider.issuer(), "a:");
    assert!(Arc::ptr_eq(&first, &keys_with(provider.issuer(), "b:")));
    assert_eq!(provider.ask(&external, json!({})).await.map(|user| user.name).as_deref(), Ok("b:ann"));
    let mut moved = provider.issuer();
    moved["discoveryURL"] = format!("{}/elsewhere", provider.url).into();
    assert!(!Arc::ptr_eq(&first, &keys_with(moved, "b:")));
}

#[tokio::test]
async fn invalid_config_is_rejected_with_upstream_messages() {
    let (provider, group) = (Provider::start().await, Group::new("test"));
    for (rest, want) in [
        ("", "jwt[0].claimMappings.username: Required value: claim or expression is required"),
        (
            "  claimMappings: {username: {claim: sub}}",
            "jwt[0].claimMappings.username.prefix: Required value: prefix is required when claim is set. It can be set to an empty string to disable prefixing",
        ),
        (
            "  claimMappings: {username: {expression: claims.email}}",
            "claims.email_verified must be used in claimMappings.username.expression or",
        ),
        (
            "  claimMappings: {username: {claim: sub, prefix: ''}, extra: [{key: a.k8s.io/b, valueExpression: \"'x'\"}]}",
            "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use",
        ),
        ("  claimMappings: {username: {expression: nobody.name}}", "undeclared reference to 'nobody'"),
    ] {
        let why = provider.configure(rest, &group).map(drop).expect_err(want);
        assert!(why.contains(want), "{why}");
    }
}

#[test]
fn rsa_signatures_are_verified() {
    // Made with `openssl genrsa` and `openssl dgst -sign`.
    let set = json!({"keys": [{"kty": "RSA", "kid": "r", "use": "sig", "e": "AQAB", "n": "5GtNlq3JKELkWnr-sTV5Wf7txDeQ0PwVF2n0zw0a-gBczmpVwsrQ7cd5ullWm-oNoGQSk6lcICiTaiainsKidI6qvh5aWeoA21wNbG8DcbNLUzbz7xfD3gtdIZpIrrPmfvj-enwtgU8kNqiTQxp77_F57l3opfTckEYxoZYDg1OA2kntN7fGv9xE5WEgdx_IYa74FmyjMmK-8zSuh0s8FIM5lHUWqxpazpOlg4VVodGYaKfpNvgJIrqIHBaI-wedEsb6wI4-CNZhUzkSfQdEP4lZoVYvn2peaMezNRfCfu1vuluLo4zyuRSIS8jtg8tVNR0xqUiClu7GKB4G7obhLQ"}]});
    let keys = jws::Key::all_of(&set);
    for token in [
        "eyJhbGciOiAiUlMyNTYiLCAia2lkIjogInIifQ.eyJpc3MiOiJpIn0.oWY7Ujl3PjSccvncmlYlZk9lcFQBKpyFJxL5GS4CUhRpaOPxu7uSYo5EdX-ovxppq366DqvD0UkrFkZvEjAnBbWKgDGZm9DpuYHRY7oUx2hks8zCUFgk6zu-xp6xYAsx7cdriO0KoMVkl21NrXeyDjsig52Tt_jt9T3I6DzVafOn8w5znOe6wriXz_ykFgOZdo8SLrZ67jJwgUwG3uXF9wxIQof-MmwgoI7t_0zuXK9t8mRxyM40Rsc9h6pF5KASPjhb-8fX5UNaBKz_5WkTUXPHsiOog81Og7ARRo_x-s2-4if-swLGWWz3dKt2mwLou1qQMQUkjjhWeKcsTvF_SA",
        "eyJhbGciOiAiUFMyNTYiLCAia2lkIjogInIifQ.eyJpc3MiOiJpIn0.Ho0z_6xFtIIHVRPYlOV8ZECA5T_hrj1uuZ_hbim5XGRaC3Qp6XRrxgtx9a7OEvjtQOXIeoXAoS4AmQLeJCnF7tbIxaCnAo5TyUk-NsYItyu6kP3bYdxWt3nRTLyxjLszj1rZIEuNUbrObDWbBYDwuBL2ukvogIdD-wUDKj1O_qJ8BElmWLgUwAOo5XnBI5cDQWbLWkBYwY5r9YlV9iygZ5pylJQaQYDWp2G08-kLHJnL1zx6WW1B2UpMgGRk7kQREKyBdtRTbtS1kO_Fe8Cpy-NYSMTav4K-LpnKzYbPxAK5kp7DwfZWZetY4n5u-J-CzzuDF4KJFVITc6prRdJ4JA",
    ] {
        let read = Token::read(token).expect("a token");
        assert!(read.is_signed_by(&keys) && !read.is_signed_by(&[]), "{}", read.algorithm());
        let other = token.replace("eyJpc3MiOiJpIn0", &encoded(r#"{"iss":"j"}"#));
        assert!(!Token::read(&other).expect("a token").is_signed_by(&keys));
    }
    for bad in ["", "a.b.c", "..", "eyJhbGciOiJub25lIn0.e30."] {
        assert!(!Token::read(bad).is_some_and(|token| token.is_signed_by(&keys)));
    }
}

#[tokio::test]
async fn token_webhook_response_is_cached() {
    let calls = Arc::new(AtomicUsize::new(0));
    let (count, seen) = (Arc::clone(&calls), Arc::new(Mutex::new(Value::Null)));
    let request = Arc::clone(&seen);
    let server = Server::start(move |_, review| {
        count.fetch_add(1, Ordering::Relaxed);
        let known = review["spec"]["token"] == "secret";
        *request.lock() = review;
        let user = json!({"username": "ann", "groups": ["g"], "extra": null});
        let status = if known { json!({"authenticated": true, "user": user}) } else { json!({"error": "who?"}) };
        let response = json!({"kind": "TokenReview", "apiVersion": "authentication.k8s.io/v1", "status": status});
        async move { (200, response.to_string().into_bytes()) }
    })
    .await;
    let file = kubeconfig::tests::file(&format!("https://{}/review", server.address), &server.bundle, "");
    let options =
        json!({"authentication-token-webhook-config-file": file.path(), "authentication-token-webhook-version": "v1"});
    let options: Options = serde_json::from_value(options).expect("settings");
    let external = ExternalAuthenticator::start(&options, "https://own", &Group::new("test")).expect("starts");
    let ask = async |token: &str, audience: &str| {
        let found = external.identify(token, &[audience.to_owned()], &["api".to_owned()]).await;
        found.map(|found| found.user.name).ok()
    };
    for _ in 0..3 {
        assert_eq!(ask("secret", "api").await.as_deref(), Some("ann"));
        assert_eq!(ask("other", "api").await, None);
        assert_eq!(ask("secret", "vault").await, None, "meant for this API");
    }
    assert_eq!(calls.load(Ordering::Relaxed), 3);
    assert_eq!(seen.lock()["spec"], json!({"token": "secret", "audiences": ["vault"]}));
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(121)).await;
    tokio::time::resume();
    assert_eq!(ask("secret", "api").await.as_deref(), Some("ann"));
    assert_eq!(calls.load(Ordering::Relaxed), 4, "after its time it is asked again");
}

#[tokio::test]
async fn token_webhook_is_retried_only_after_transient_error() {
    for (first_code, want) in [(503, (true, 2)), (403, (false, 1))] {
        let calls = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&calls);
        let server = Server::start(move |_, _| {
            let code = if count.fetch_add(1, Ordering::Relaxed) == 0 { first_code } else { 200 };
            let response = json!({"status": {"authenticated": true, "user": {"username": "ann"}}});
            async move { (code, response.to_string().into_bytes()) }
        })
        .await;
        let file = kubeconfig::tests::file(&format!("https://{}/review", server.address), &server.bundle, "");
        let options = json!({"authentication-token-webhook-config-file": file.path()});
        let options: Options = serde_json::from_value(options).expect("settings");
        let external = ExternalAuthenticator::start(&options, "https://own", &Group::new("test")).expect("starts");
        let found = external.identify("secret", &["api".to_owned()], &["api".to_owned()]).await;
        assert_eq!((found.is_ok(), calls.load(Ordering::Relaxed)), want);
    }
}
