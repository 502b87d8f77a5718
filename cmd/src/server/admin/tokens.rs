//! Join tokens for servers.
//!
//! Such a token yields the CA key, and many controllers may read or write the Secrets of `kube-system`. So beside the
//! bootstrap token it has a proof that is stored nowhere: a MAC of the Secret's UID under the CA key.

use std::time::Duration;

use http::Method;
use pintle_api::status::Status;
use pintle_api::tokens::bootstrap::USER_PREFIX;
use pintle_apiserver::UserInfo;
use pintle_cluster::errors::internal;
use pintle_common::admin_api::Lifetime;
use pintle_common::join_token::{self, ServerToken};
use ring::hmac;
use serde_json::Value;

use super::{Routes, forbidden};

impl Routes {
    pub(super) async fn create_token(&self, lifetime: Lifetime) -> Result<String, Status> {
        let (bootstrap, mut secret) =
            join_token::new_secret(Duration::from_secs(lifetime.seconds)).map_err(internal)?;
        secret["stringData"][join_token::FOR_SERVERS] = "true".into();
        let stored = self.coordinator.call(&UserInfo::internal(), Method::POST, join_token::SECRETS, &secret).await?;
        let proof = hex::encode(hmac::sign(&self.proof_key()?, uid(&stored)));
        let ca_hash = self.parts().identity.authority().fingerprint().map_err(internal)?;
        Ok(ServerToken { ca_hash, bootstrap, proof }.expose())
    }

    /// Records that a token is revoked, so that a restore of its Secret does not make it valid again. Returns the servers
    /// that may not know of it yet.
    pub(super) async fn revoke_token(&self, id: &str) -> Result<Vec<String>, Status> {
        let id = join_token::id_of(id).map_err(|error| Status::bad_request(error.to_string()))?;
        self.coordinator.revoke(&format!("{USER_PREFIX}{id}"), None).await?;
        Ok(self.coordinator.confirm_revocations().await)
    }

    /// Succeeds if `user` has authenticated with the bootstrap token that `proof` was made for.
    pub(super) async fn check_token(&self, user: &UserInfo, proof: &str) -> Result<(), Status> {
        let refused =
            || forbidden("this is not a token for servers; create one with `pintle token create --server`".into());
        let id = user.name.strip_prefix(USER_PREFIX).and_then(|id| join_token::id_of(id).ok()).ok_or_else(refused)?;
        let proof = hex::decode(proof).map_err(|_| refused())?;
        let secret = self
            .coordinator
            .call(&UserInfo::internal(), Method::GET, &join_token::secret_path(id), &Value::Null)
            .await?;
        hmac::verify(&self.proof_key()?, uid(&secret), &proof).map_err(|_| refused())
    }

    fn proof_key(&self) -> Result<hmac::Key, Status> {
        let ca_key =
            hmac::Key::new(hmac::HMAC_SHA256, &self.parts().identity.authority().key_material().map_err(internal)?);
        Ok(hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&ca_key, b"pintle server token").as_ref()))
    }
}

fn uid(secret: &Value) -> &[u8] {
    secret["metadata"]["uid"].as_str().unwrap_or_default().as_bytes()
}
