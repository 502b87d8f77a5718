//! One ACME order, from the account to the Secret.
//!
//! Invariants: challenge responses are withdrawn when the order ends, or replaced by the next order. Keys are written
//! only to Secrets.

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::Api;
use kube::api::{DeleteParams, ObjectMeta, Patch, PatchParams, PostParams};
use pintle_api::ingress::CHALLENGES;
use pintle_base::clock;
use pintle_base::error::Chain;
use rcgen::{CertificateParams, CertificateSigningRequest, DistinguishedName, KeyPair};
use serde_json::json;
use sha2::{Digest, Sha256};

use super::Authority;
use super::https::{Https, RateLimited};
use super::plan::{self, ISSUER, WantedCertificate};
use crate::limits;
use crate::runtime::{ReconcileError, api, delete_same, is_not_found, update_with};

/// The key of the credentials in the account's Secret.
const ACCOUNT: &str = "account.json";
const NO_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.3).timeout(limits::ACME_ORDER);

#[derive(Debug, thiserror::Error)]
pub enum OrderError {
    #[error("ask the authority")]
    Authority(#[from] instant_acme::Error),
    #[error(transparent)]
    Api(#[from] ReconcileError),
    #[error("{0}")]
    Other(String),
}

impl OrderError {
    /// How long the authority has asked to wait.
    pub fn retry_after(&self) -> Option<Duration> {
        let Self::Authority(instant_acme::Error::Other(error)) = self else { return None };
        error.downcast_ref::<RateLimited>().map(|limited| limited.retry_after)
    }
}

pub struct Orderer<'a> {
    authority: &'a Authority,
    client: kube::Client,
    /// Held during the account lookup, so that concurrent first orders create only one account.
    opening: tokio::sync::Mutex<()>,
}

impl<'a> Orderer<'a> {
    pub fn new(authority: &'a Authority, client: kube::Client) -> Self {
        Self { authority, client, opening: tokio::sync::Mutex::default() }
    }

    /// Orders the certificate, and puts it into its Secret.
    pub async fn fulfil(&self, wanted: &WantedCertificate) -> Result<(), OrderError> {
        // CAs issue the same certificate only a few times a week, so a dry run first checks that no quota or policy
        // would reject the Secret.
        self.store(wanted, String::new(), String::new(), true).await?;
        let ordered = clock::timeout(limits::ACME_ORDER, self.order(wanted)).await;
        if let Err(error) = self.publish(wanted, &[]).await {
            tracing::warn!(secret = %wanted.secret, error = %Chain(&error), "challenge responses stay published until the next order");
        }
        let late = |_| OrderError::Other(format!("the authority took more than {} s", limits::ACME_ORDER.as_secs()));
        let (chain, key) = ordered.map_err(late)??;
        if !plan::is_fresh(chain.as_bytes(), &wanted.hosts, clock::unix_seconds()) {
            return Err(OrderError::Other(
                "the new certificate is for other hosts, or old already; is this server's clock right?".into(),
            ));
        }
        self.store(wanted, chain, key, false).await
    }

    /// Returns the chain of certificates and the key.
    async fn order(&self, wanted: &WantedCertificate) -> Result<(String, String), OrderError> {
        let hosts: Vec<Identifier> = wanted.hosts.iter().cloned().map(Identifier::Dns).collect();
        let (account, secret) = self.account(wanted).await?;
        let mut order = match account.new_order(&NewOrder::new(&hosts)).await {
            Err(instant_acme::Error::Api(problem)) if problem.r#type.as_deref() == Some(NO_ACCOUNT) => {
                // A concurrent order may have stored a new account already.
                let (secrets, _) = self.account_secret(wanted);
                let deleted = delete_same(&secrets, &secret, DeleteParams::default()).await;
                deleted.map_err(api("forget an account that is gone"))?;
                let (account, _) = self.account(wanted).await?;
                account.new_order(&NewOrder::new(&hosts)).await?
            }
            made => made?,
        };
        let responses = challenges(&mut order, false).await?;
        if !responses.is_empty() {
            self.publish(wanted, &responses).await?;
            clock::sleep(limits::ACME_SPREAD).await;
            match challenges(&mut order, true).await {
                // A quick CA reports a failed validation in its response to the challenge.
                Err(error @ OrderError::Authority(instant_acme::Error::Api(_))) => {
                    return Err(unproven(&mut order).await.map_or(error, OrderError::Other));
                }
                result => drop(result?),
            }
        }
        let polled = order.poll_ready(&POLLING).await;
        if !matches!(polled, Ok(OrderStatus::Ready)) {
            return Err(match (unproven(&mut order).await, polled) {
                (None, Err(error)) => error.into(),
                (why, _) => OrderError::Other(why.unwrap_or_else(|| "the authority has refused the order".into())),
            });
        }

        let (csr, key) = signing_request(&wanted.hosts)
            .map_err(|error| OrderError::Other(format!("create the certificate signing request: {error}")))?;
        order.finalize_csr(csr.der()).await?;
        Ok((order.poll_certificate(&POLLING).await?, key))
    }

    /// Returns the API and the name of the account's Secret. Each ACME server has its own.
    fn account_secret(&self, wanted: &WantedCertificate) -> (Api<Secret>, String) {
        let suffix = wanted.account().map(|namespace| format!("-{namespace}")).unwrap_or_default();
        (
            Api::namespaced(self.client.clone(), "kube-system"),
            format!("pintle-acme-{}{suffix}", digest(&self.authority.directory)),
        )
    }

    /// The account that orders `wanted`, which is made with its first order, and the metadata of its Secret.
    async fn account(&self, wanted: &WantedCertificate) -> Result<(Account, ObjectMeta), OrderError> {
        let _alone = self.opening.lock().await;
        let (secrets, name) = self.account_secret(wanted);
        let builder = Account::builder_with_http(Box::new(Https(self.authority.tls.clone().into())));
        if let Some(stored) = secrets.get_opt(&name).await.map_err(api("read the account"))? {
            let read = stored.data.and_then(|data| serde_json::from_slice(&data.get(ACCOUNT)?.0).ok());
            let broken = || {
                OrderError::Other(format!(
                    "Secret kube-system/{name} holds no account; delete it to have a new one made"
                ))
            };
            return Ok((builder.from_credentials(read.ok_or_else(broken)?).await?, stored.metadata));
        }
        let contact = self.authority.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact = contact.as_deref();
        let new =
            NewAccount { contact: contact.as_slice(), terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, self.authority.directory.to_string(), None).await?;
        let secret = Secret {
            metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
            string_data: Some([(ACCOUNT.to_owned(), json!(credentials).to_string())].into()),
            ..Secret::default()
        };
        let stored = secrets.create(&PostParams::default(), &secret).await.map_err(api("store the account"))?;
        Ok((account, stored.metadata))
    }

    /// Publishes the challenge responses for the agents to serve, each where its host may be proven. Withdraws all others.
    async fn publish(&self, wanted: &WantedCertificate, responses: &[(String, String)]) -> Result<(), ReconcileError> {
        for (service, hosts) in &wanted.services {
            let own: Vec<&str> =
                responses.iter().filter(|(host, _)| hosts.contains(host)).map(|(_, text)| text.as_str()).collect();
            let text = (!own.is_empty()).then(|| own.join(" "));
            let change =
                json!({ "metadata": { "annotations": { format!("{CHALLENGES}{}", digest(&wanted.secret)): text } } });
            let services: Api<Service> = Api::namespaced(self.client.clone(), &service.namespace);
            match services.patch(&service.name, &PatchParams::default(), &Patch::Merge(change)).await {
                Err(error) if !is_not_found(&error) => return Err(api("tell the agents of challenges")(error)),
                // A Gateway without a usable listener has no Service; the authority then names the unproven host.
                _ => (),
            }
        }
        Ok(())
    }

    async fn store(
        &self,
        wanted: &WantedCertificate,
        chain: String,
        key: String,
        dry_run: bool,
    ) -> Result<(), OrderError> {
        let (secrets, name) =
            (Api::<Secret>::namespaced(self.client.clone(), &wanted.secret.namespace), &wanted.secret.name);
        let old = secrets.get_opt(name).await.map_err(api(format!("read Secret {name}")))?;
        if old.as_ref().is_some_and(|old| plan::issuer(old).is_none()) {
            return Err(OrderError::Other(format!("somebody else has made Secret {name} meanwhile")));
        }

        let mut secret = old.clone().unwrap_or_default();
        (secret.metadata.name, secret.type_) = (Some(name.to_string()), Some("kubernetes.io/tls".to_owned()));
        secret
            .metadata
            .annotations
            .get_or_insert_default()
            .insert(ISSUER.to_owned(), self.authority.directory.to_string());
        let parts =
            [("tls.crt", chain), ("tls.key", key)].map(|(part, text)| (part.to_owned(), ByteString(text.into())));
        secret.data.get_or_insert_default().extend(parts);

        let written = match &old {
            Some(old) => update_with(&secrets, &PatchParams { dry_run, ..PatchParams::default() }, old, &secret).await,
            None => secrets.create(&PostParams { dry_run, ..PostParams::default() }, &secret).await,
        };
        Ok(written.map(drop).map_err(api(format!("write Secret {name}")))?)
    }
}

/// Returns each host that is not validated yet, with its challenge response. If these `are_published`, also asks the CA
/// to validate them.
async fn challenges(order: &mut Order, are_published: bool) -> Result<Vec<(String, String)>, OrderError> {
    let (mut all, mut responses) = (order.authorizations(), Vec::new());
    while let Some(mut host) = all.next().await.transpose()? {
        if host.status != AuthorizationStatus::Pending {
            continue;
        }
        let name = host.identifier().to_string();
        let none = || OrderError::Other("the authority offers no challenge over HTTP".into());
        let mut challenge = host.challenge(ChallengeType::Http01).ok_or_else(none)?;
        responses.push((name, challenge.key_authorization().as_str().to_owned()));
        if are_published {
            challenge.set_ready().await?;
        }
    }
    Ok(responses)
}

/// Returns the CA's error for the first host that failed validation.
async fn unproven(order: &mut Order) -> Option<String> {
    let mut all = order.authorizations();
    loop {
        let mut host = all.next().await?.ok()?;
        let state = host.refresh().await.ok()?;
        if let Some(detail) = state.challenges.iter().find_map(|challenge| challenge.error.as_ref()?.detail.as_ref()) {
            return Some(format!(
                "port 80 of {} has to lead to this cluster, at the address of this Ingress or Gateway; the authority \
                 says: {detail:.500}",
                state.identifier()
            ));
        }
    }
}

fn digest(what: &impl ToString) -> String {
    hex::encode(&Sha256::digest(what.to_string())[..8])
}

/// Returns a CSR and its key in PEM. The library would choose P-384, which makes each TLS handshake slower.
fn signing_request(hosts: &[String]) -> Result<(CertificateSigningRequest, String), rcgen::Error> {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    Ok((params.serialize_request(&key)?, key.serialize_pem()))
}
