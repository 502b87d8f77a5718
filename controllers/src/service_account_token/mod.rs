//! The legacy token controller: fills Secrets of the service account token type, and deletes them with their account.
//!
//! Flow: those Secrets and ServiceAccounts → [`plan`] → write a signed token into the Secret, or delete it. The API
//! server checks such a token against the Secret and the account (its `legacy_token`).
//!
//! Invariants: a token is signed only for an existing account, and stored only by a write that replaces the Secret as
//! it was read. A Secret is not deleted while a direct read from the API still finds its account. The signing key never
//! leaves this value.

pub mod plan;
mod references;

use std::sync::Arc;

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use kube::Api;
use kube::api::DeleteParams;
use pintle_api::tokens::jwt::Keys;
use pintle_api::tokens::legacy::{Claims, SECRET_TYPE, TOKEN};
use pintle_client::reflector::Selection;
use pintle_client::{Index, Key, SharedReflector};

use crate::replaceable::Replaceable;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, is_conflict, is_not_found, update,
};
use references::DanglingReferences;

pub struct ServiceAccountTokens {
    secrets: SharedReflector<Secret>,
    accounts: SharedReflector<ServiceAccount>,
    /// By the key of the service account, as text.
    secrets_by_account: Index<Secret>,
    dangling: DanglingReferences,
    pub(crate) keys: Replaceable<Keys>,
    pub(crate) certificate: Replaceable<String>,
}

impl ServiceAccountTokens {
    /// Signs with `keys`. `certificate` is the CA's certificate in PEM.
    pub fn new(context: &Context, keys: Keys, certificate: String) -> Self {
        let secrets = context.reflectors.selected(Selection::fields(format!("type={SECRET_TYPE}")));
        Self::over(secrets, context.reflectors.of(), keys, certificate)
    }

    fn over(
        secrets: SharedReflector<Secret>,
        accounts: SharedReflector<ServiceAccount>,
        keys: Keys,
        certificate: String,
    ) -> Self {
        let secrets_by_account = Index::new(&secrets, |secret| account_key(secret).map(|key| key.to_string()));
        Self {
            secrets,
            accounts,
            secrets_by_account,
            dangling: DanglingReferences::default(),
            keys: keys.into(),
            certificate: certificate.into(),
        }
    }
}

fn account_key(secret: &Secret) -> Option<Key> {
    Some(Key::new(secret.metadata.namespace.as_deref()?, plan::account_name(secret)?))
}

impl Controller for ServiceAccountTokens {
    const NAME: &'static str = "service-account-token";

    fn watch(&self, intake: &Intake) {
        // A deletion is recorded before its key is queued.
        self.dangling.watch(&self.secrets, &self.accounts);
        intake.every(&self.secrets);
        intake.all_when_replaced(&self.secrets, &self.certificate);
        let secrets = self.secrets_by_account.clone();
        intake.mapped(&self.accounts, move |account| {
            let of_account = secrets.get(&Key::of(&account.metadata).to_string());
            of_account.iter().map(|secret| Key::of(&secret.metadata)).collect::<Vec<_>>()
        });
    }

    fn all(&self) -> Vec<Key> {
        [self.secrets.keys(), self.dangling.secrets()].concat()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(secret) = self.secrets.get(key) else {
            return self.dangling.remove(key, &self.accounts, lead).await.map(|()| Outcome::Done);
        };
        let Some(account) = account_key(&secret) else { return Ok(Outcome::Done) };
        let account = self.account(&secret, &account, lead).await?;
        let stored: Api<Secret> = Api::namespaced(lead.client.clone(), &key.namespace);
        let written = match plan::next(&secret, account.as_deref(), &self.certificate.get()) {
            plan::Next::Done => return Ok(Outcome::Done),
            plan::Next::Delete => {
                tracing::info!(secret = %key, "deleting a token whose service account is gone");
                delete_same(&stored, &secret.metadata, DeleteParams::default()).await.map(drop)
            }
            plan::Next::Write { secret: mut changed, token } => {
                if let Some(claims) = token {
                    changed.data.get_or_insert_default().insert(TOKEN.to_owned(), self.sign(&claims)?);
                }
                update(&stored, &secret, &changed).await.map(drop)
            }
        };
        match written {
            // The Secret has changed, and its event triggers another reconcile.
            Err(error) if is_not_found(&error) || is_conflict(&error) => Ok(Outcome::Done),
            Err(error) => Err(api("write a service account's token")(error)),
            Ok(()) => Ok(Outcome::Done),
        }
    }
}

impl ServiceAccountTokens {
    /// The account that `secret` is of. If the cache does not have it the API is asked: the account may have been made
    /// just before the Secret, and its event be under way.
    async fn account(
        &self,
        secret: &Secret,
        key: &Key,
        lead: &Lead,
    ) -> Result<Option<Arc<ServiceAccount>>, ReconcileError> {
        if let Some(account) = self.accounts.get(key).filter(|account| plan::is_of(secret, account)) {
            return Ok(Some(account));
        }
        let stored: Api<ServiceAccount> = Api::namespaced(lead.client.clone(), &key.namespace);
        let found = stored.get_opt(&key.name).await.map_err(api("look for the service account of a token"))?;
        Ok(found.map(Arc::new))
    }

    fn sign(&self, claims: &Claims) -> Result<ByteString, ReconcileError> {
        let token = self.keys.get().sign(claims).map_err(|error| ReconcileError::Invalid(error.to_string()))?;
        Ok(ByteString(token.into_bytes()))
    }
}

#[cfg(test)]
mod tests;
