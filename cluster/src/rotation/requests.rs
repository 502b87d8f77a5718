//! Deletes what would turn an old credential into a certificate from the new CA: unsigned CSRs, and join tokens.
//!
//! They are deleted in the store, because their author may have protected them with a finalizer or a webhook.

use std::time::Duration;

use pintle_api::status::Status;
use pintle_api::tokens::bootstrap::{NAME_PREFIX, NAMESPACE, USER_PREFIX};
use pintle_apiserver::storage::keys::ROOT;
use pintle_base::clock;
use pintle_common::admin_api::{RotationState, RotationStep};
use pintle_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use pintle_proto::mvccpb::KeyValue;
use serde_json::Value;

use crate::coordinator::Coordinator;
use crate::errors::no_quorum;
use crate::revocation::plan::created;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
/// The work of one request.
const SLICE: Duration = Duration::from_secs(5);

impl Coordinator {
    pub(super) async fn delete_requests(&self, with_tokens: bool) -> Result<RotationState, Status> {
        let mut state = RotationState::new(RotationStep::Add, 0);
        if with_tokens && !self.revoke_join_tokens(i64::MAX).await? {
            return Ok(waiting_for_tokens(RotationStep::Add));
        }

        let unsigned = self.list(REQUESTS, "", name_if_unsigned).await?;
        let began = clock::now();
        for name in unsigned.into_iter().flatten() {
            if began.elapsed() >= SLICE {
                state.waiting.push(format!("CertificateSigningRequest {name}"));
                break;
            }

            let key = format!("{ROOT}certificatesigningrequests/{name}").into();
            let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
            self.parts.store.delete_range(request).await.map_err(no_quorum)?;
            tracing::info!(name, "deleted an unsigned certificate request for a CA rotation");
            state.notes.push(format!("the unsigned CertificateSigningRequest {name} is deleted"));
        }
        Ok(state)
    }

    /// Revokes the tokens that were created up to `revision`, and returns whether all of them are gone. A token that is
    /// only deleted would be valid again after a restore.
    pub(super) async fn revoke_join_tokens(&self, revision: i64) -> Result<bool, Status> {
        let prefix = format!("{ROOT}secrets/{NAMESPACE}/{NAME_PREFIX}");
        // No UTF-8 text contains this byte.
        let range_end = [prefix.as_bytes(), b"\xff"].concat().into();
        let request = RangeRequest { key: prefix.clone().into(), range_end, ..RangeRequest::default() };
        let secrets = self.parts.store.range(request).await.map_err(no_quorum)?.kvs;

        let began = clock::now();
        for secret in secrets {
            if secret.create_revision > revision && !self.may_be_restored(&secret).await {
                continue;
            }
            if began.elapsed() >= SLICE {
                return Ok(false);
            }

            let id = String::from_utf8_lossy(&secret.key[prefix.len()..]);
            self.revoke(&format!("{USER_PREFIX}{id}"), None).await?;
            let request = DeleteRangeRequest { key: secret.key, ..DeleteRangeRequest::default() };
            self.parts.store.delete_range(request).await.map_err(no_quorum)?;
        }
        Ok(true)
    }

    /// A restore writes objects in any order, so their revisions do not tell their age.
    async fn may_be_restored(&self, secret: &KeyValue) -> bool {
        let view = self.parts.shared.view();
        let Some(branch) = &view.branch else { return false };
        let Ok(plain) = self.parts.encryption.decrypt(&secret.key, &secret.value).await else { return true };

        let object: Value = serde_json::from_slice(&plain).unwrap_or_default();
        created(&object).is_none_or(|millis| i128::from(millis) <= branch.restored_at.as_millisecond().into())
    }
}

pub(super) fn waiting_for_tokens(step: RotationStep) -> RotationState {
    RotationState { waiting: vec!["the revocation of the join tokens".to_owned()], ..RotationState::new(step, 0) }
}

/// Other signers than the built-in ones do not use the cluster's CA.
fn name_if_unsigned(request: &Value) -> Option<String> {
    let is_built_in = request["spec"]["signerName"].as_str()?.starts_with("kubernetes.io/");
    let is_signed = request["status"]["certificate"].as_str().is_some_and(|pem| !pem.is_empty());
    if !is_built_in || is_signed {
        return None;
    }
    request["metadata"]["name"].as_str().map(str::to_owned)
}
