//! The controller against a server that knows some accounts and records what is written.

use kube::client::Body;
use parking_lot::Mutex;
use pintle_client::Clients;
use serde_json::{Value, json};

use super::plan::testing::{account, secret};
use super::*;

struct World {
    controller: ServiceAccountTokens,
    lead: Lead,
    /// `METHOD path` of each write with its body.
    log: Arc<Mutex<Vec<(String, Value)>>>,
    /// The account as the server has it.
    stored: Arc<Mutex<Option<ServiceAccount>>>,
}

impl World {
    fn new() -> Self {
        let (log, stored): (Arc<Mutex<Vec<(String, Value)>>>, Arc<Mutex<Option<ServiceAccount>>>) = Default::default();
        let (seen, accounts) = (Arc::clone(&log), Arc::clone(&stored));
        let service = tower::service_fn(move |request: http::Request<Body>| {
            let (seen, accounts) = (Arc::clone(&seen), Arc::clone(&accounts));
            async move {
                let line = format!("{} {}", request.method(), request.uri().path());
                let (code, response) = if request.method() == "GET" {
                    let missing = json!({"kind": "Status", "code": 404, "reason": "NotFound", "message": "m"});
                    accounts.lock().as_ref().map_or((404, missing), |account| (200, json!(account)))
                } else {
                    let body = request.into_body().collect_bytes().await?;
                    seen.lock().push((line, serde_json::from_slice(&body)?));
                    (200, json!({"metadata": {"name": "t"}}))
                };
                Ok::<_, tower::BoxError>(http::Response::builder().status(code).body(response.to_string())?)
            }
        });
        let pem = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("key").serialize_pem();
        let keys = Keys::from_pem(&pem, &[]).expect("keys");
        let (secrets, accounts) = (SharedReflector::detached(), SharedReflector::detached());
        let controller = ServiceAccountTokens::over(secrets, accounts, keys, "CA".to_owned());
        let lead = Lead { term: 1, client: Clients::in_process(service).fenced(1) };
        Self { controller, lead, log, stored }
    }

    /// Reconciles the Secret once and returns the writes.
    async fn look(&self, secret: Secret) -> Vec<(String, Value)> {
        self.controller.secrets.apply(secret);
        self.controller.reconcile(&Key::new("a", "t"), &self.lead).await.expect("reconciled");
        std::mem::take(&mut *self.log.lock())
    }
}

const PATH: &str = "/api/v1/namespaces/a/secrets/t";

#[tokio::test]
async fn empty_secret_is_populated_with_a_valid_token() {
    let world = World::new();
    world.controller.accounts.apply(account("u1"));
    let written = world.look(secret(None, "")).await;
    let [(line, body)] = &written[..] else { panic!("one write: {written:?}") };
    assert_eq!(*line, format!("PATCH {PATH}"));
    assert_eq!(body["metadata"]["resourceVersion"], "7", "only the version that was read is changed");
    let filled: Secret =
        serde_json::from_value(crate::runtime::fake_api::patched(&json!(secret(None, "")), body)).expect("secret");
    let token = filled.data.as_ref().and_then(|data| data.get(TOKEN)).expect("token");
    let token = std::str::from_utf8(&token.0).expect("text");
    let claims: Claims = world.controller.keys.get().verify(token).expect("signed by the key");
    assert_eq!(claims, Claims::new("a", "t", "bot", "u1"));
    assert!(world.look(filled).await.is_empty(), "it is complete");
}

#[tokio::test]
async fn secret_is_deleted_by_uid_once_api_confirms_service_account_is_absent() {
    let world = World::new();
    let complete = || secret(Some("u1"), "token=T ca.crt=CA namespace=a");
    *world.stored.lock() = Some(account("u1"));
    assert!(world.look(complete()).await.is_empty(), "only the cache does not know the account yet");
    for stored in [None, Some(account("u2"))] {
        *world.stored.lock() = stored;
        let written = world.look(complete()).await;
        let [(line, body)] = &written[..] else { panic!("one write: {written:?}") };
        assert_eq!(
            (line.as_str(), &body["preconditions"]["uid"]),
            (format!("DELETE {PATH}").as_str(), &json!("t-uid"))
        );
    }
}

#[tokio::test]
async fn secrets_are_indexed_by_service_account() {
    let world = World::new();
    world.controller.secrets.apply(secret(None, ""));
    let named = world.controller.secrets_by_account.get("a/bot");
    assert_eq!(named.iter().map(|secret| Key::of(&secret.metadata)).collect::<Vec<_>>(), [Key::new("a", "t")]);
    assert!(world.controller.secrets_by_account.get("a/other").is_empty());
}

#[tokio::test]
async fn deleted_secret_is_removed_from_its_service_account() {
    let World { controller, lead, log, .. } = World::new();
    controller.watch(&Intake::default());
    let secrets = serde_json::from_value(json!([{"name": "t"}, {"name": "future"}])).expect("references");
    controller.accounts.apply(ServiceAccount { secrets, ..account("u1") });
    controller.secrets.apply(secret(Some("u1"), ""));
    controller.secrets.remove(secret(Some("u1"), ""));
    assert_eq!(controller.all(), [Key::new("a", "t")]);

    controller.reconcile(&Key::new("a", "t"), &lead).await.expect("reconciled");
    assert_eq!(log.lock()[0].1["secrets"], json!([{"name": "future"}]));

    controller.accounts.remove(account("u1"));
    assert!(controller.all().is_empty());
}
