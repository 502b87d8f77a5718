//! The CertificateSigningRequest (CSR) approver and signer. It approves agents' requests, and signs approved ones: an
//! agent's first certificate, its renewals, and whatever an administrator approves for others.
//!
//! Flow: CSR → [`plan`] → authorization ([`approve`]) → approval → [`sign`] → certificate.
//!
//! Invariants: a first certificate is auto-approved only if its Node does not exist, and a renewal only if it does.
//! Both need the requester's permission, checked by SubjectAccessReview as upstream. Anything else waits for manual
//! approval.

mod approve;
pub mod plan;
mod sign;

use std::time::Duration;

use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use kube::Api;
use kube::api::DeleteParams;
use pintle_base::clock;
use pintle_client::object::time_now;
use pintle_client::{Key, SharedReflector};

use crate::replaceable::Replaceable;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, is_conflict, is_not_found,
    update_subresource,
};
use crate::selection::{CSR_APPROVER, CSR_CLEANER, CSR_SIGNER, Selection};

/// Recheck period for a CSR that may become approvable, for example when its Node is deleted.
const RECHECK: Duration = Duration::from_secs(15);

/// The signing CA. Its key never leaves this value.
pub struct Authority {
    pub certificate: String,
    pub key: String,
}

pub struct CertificateRequests {
    requests: SharedReflector<CertificateSigningRequest>,
    pub(crate) authority: Replaceable<Authority>,
    selection: Selection,
}

impl CertificateRequests {
    pub fn new(context: &Context, authority: Authority) -> Self {
        Self { requests: context.reflectors.of(), authority: authority.into(), selection: Selection::default() }
    }

    /// Upstream approves, signs and cleans up in three controllers, which are selected separately.
    pub(crate) fn only(self, selection: Selection) -> Self {
        Self { selection, ..self }
    }

    fn next(&self, request: &CertificateSigningRequest) -> plan::Next {
        let next = plan::next(request);
        let controller = if matches!(next, plan::Next::Ask(_)) { CSR_APPROVER } else { CSR_SIGNER };
        if self.selection.is_enabled(controller) { next } else { plan::Next::Wait }
    }
}

impl Controller for CertificateRequests {
    const NAME: &'static str = "certificate-signing";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.requests);
    }

    fn all(&self) -> Vec<Key> {
        self.requests.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(request) = self.requests.get(key) else { return Ok(Outcome::Done) };
        let stored: Api<CertificateSigningRequest> = Api::all(lead.client.clone());
        let (lifetime, since) = plan::lifetime(&request);
        let age = since.map_or(Duration::ZERO, |since| {
            let now = jiff::Timestamp::try_from(clock::wall()).unwrap_or(since);
            Duration::try_from(now.duration_since(since)).unwrap_or_default()
        });
        let remaining = if self.selection.is_enabled(CSR_CLEANER) { lifetime.saturating_sub(age) } else { lifetime };
        if remaining.is_zero() {
            let deleted = delete_same(&stored, &request.metadata, DeleteParams::default()).await;
            return deleted.map(|_| Outcome::Done).map_err(api("delete an old certificate request"));
        }

        let mut updated = (*request).clone();
        let status = updated.status.get_or_insert_default();
        let result = match self.next(&request) {
            plan::Next::Wait => return Ok(Outcome::After(remaining)),
            plan::Next::Ask(claim) => {
                let Some(why) = approve::verdict(&lead.client, &request, &claim).await? else {
                    return Ok(Outcome::After(RECHECK.min(remaining)));
                };
                status.conditions.get_or_insert_default().push(condition("Approved", "AutoApproved", why));
                update_subresource(&stored, &key.name, "approval", &request, &updated).await.map(drop)
            }
            plan::Next::Sign => {
                match sign::sign(&self.authority.get(), &request) {
                    Ok(certificate) => status.certificate = Some(ByteString(certificate.into_bytes())),
                    Err(why) => status.conditions.get_or_insert_default().push(failed(&why)),
                }
                update_subresource(&stored, &key.name, "status", &request, &updated).await.map(drop)
            }
            plan::Next::Fail(why) => {
                status.conditions.get_or_insert_default().push(failed(&why));
                update_subresource(&stored, &key.name, "status", &request, &updated).await.map(drop)
            }
        };
        match result {
            Err(error) if is_not_found(&error) || is_conflict(&error) => Ok(Outcome::Done),
            Err(error) => Err(api("update a certificate request")(error)),
            Ok(()) => Ok(Outcome::Done),
        }
    }
}

fn failed(why: &str) -> CertificateSigningRequestCondition {
    condition("Failed", "SignerValidationFailure", why)
}

fn condition(kind: &str, reason: &str, message: &str) -> CertificateSigningRequestCondition {
    CertificateSigningRequestCondition {
        type_: kind.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_update_time: Some(time_now()),
        last_transition_time: Some(time_now()),
    }
}

#[cfg(test)]
mod tests {
    use super::plan::testing::{approved, request};
    use super::*;
    use crate::runtime::fake_api::{self, FakeApi};

    #[tokio::test]
    async fn name_is_escaped_in_the_url() {
        let authority = Authority { certificate: String::new(), key: String::new() };
        let controller = CertificateRequests::new(&fake_api::context(), authority);
        let mut csr = approved(request("ann", "dev", &[]));
        csr.metadata.name = Some("a b#1".to_owned());
        controller.requests.apply(csr);

        let server = FakeApi::new(|_, body| (200, body.clone()));
        controller.reconcile(&Key::cluster("a b#1"), &server.lead).await.expect("reconciled");
        let expected = "PATCH /apis/certificates.k8s.io/v1/certificatesigningrequests/a%20b%231/status";
        assert_eq!(server.take_writes(), [expected]);
    }
}
