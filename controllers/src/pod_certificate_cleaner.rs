//! Deletes old PodCertificateRequests. A node has read the certificate by then, or has made a new request.

use std::time::Duration;

use kube::Api;
use kube::api::DeleteParams;
use pintle_client::{Key, SharedReflector};
use pintle_rules::promoted::PodCertificateRequest;

use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, pods};

/// Upstream's value.
const RETENTION: Duration = Duration::from_mins(15);

pub(crate) struct PodCertificateCleaner {
    requests: SharedReflector<PodCertificateRequest>,
}

impl PodCertificateCleaner {
    pub(crate) fn new(context: &Context) -> Self {
        Self { requests: context.reflectors.of() }
    }
}

impl Controller for PodCertificateCleaner {
    const NAME: &'static str = "podcertificaterequest-cleaner";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.requests);
    }

    fn all(&self) -> Vec<Key> {
        self.requests.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(request) = self.requests.get(key) else { return Ok(Outcome::Done) };
        let age = request.metadata.creation_timestamp.as_ref().map_or(RETENTION, |at| pods::since(pods::now(), at.0));
        if age < RETENTION {
            return Ok(Outcome::After(RETENTION - age));
        }
        let stored: Api<PodCertificateRequest> = Api::namespaced(lead.client.clone(), &key.namespace);
        let deleted = delete_same(&stored, &request.metadata, DeleteParams::default()).await;
        deleted.map(|_| Outcome::Done).map_err(api("delete a PodCertificateRequest"))
    }
}
