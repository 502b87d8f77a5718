//! Obtains a pod's certificates from their signers by PodCertificateRequest, and renews them when the signer says.
//!
//! Each call takes one step, and the pod's worker calls again: often while the pod starts, then at each resync. Every
//! request has a new key. Nothing is checkpointed, so a restarted agent requests new certificates.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, PodCertificateProjection, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{ListParams, PostParams};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::error::Chain;
use pintle_client::Key;
use pintle_client::object::{controller_reference, time_now};
use pintle_rules::promoted::PodCertificateRequest;

use super::keys;
use crate::limits;
use crate::pods::Context;
use crate::pods::csi_volumes::Unready;

/// A request that is still not issued after this long is replaced. The control plane deletes it after 15 minutes.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(10);

/// The certificates of this node's pods, by pod UID, volume name and index of the source.
#[derive(Default)]
pub(in crate::pods) struct Certificates(Mutex<BTreeMap<(String, String, usize), State>>);

#[derive(Clone, Default)]
struct State {
    issued: Option<Issued>,
    pending: Option<Pending>,
}

#[derive(Clone)]
struct Issued {
    key: String,
    chain: String,
    refresh_at: Timestamp,
    not_after: Timestamp,
}

#[derive(Clone)]
struct Pending {
    name: String,
    key: String,
    since: Instant,
}

impl Certificates {
    pub(in crate::pods) fn forget(&self, uid: &str) {
        self.0.lock().retain(|(other, ..), _| other != uid);
    }

    /// Returns the private key and the certificate chain as PEM. During a renewal these are the old ones.
    pub(super) async fn get(
        &self,
        context: &Context,
        pod: &Pod,
        (volume, index): (&str, usize),
        source: &PodCertificateProjection,
    ) -> Result<(String, String), Unready> {
        let (id, now) = ((pod.uid().unwrap_or_default(), volume.to_owned(), index), time_now().0);
        let State { issued, pending } = self.0.lock().get(&id).cloned().unwrap_or_default();
        let issued = issued.filter(|issued| issued.not_after > now);
        if let Some(fresh) = issued.as_ref().filter(|issued| issued.refresh_at > now) {
            return Ok((fresh.key.clone(), fresh.chain.clone()));
        }
        let renewal = async {
            let pending = match pending.filter(|pending| pending.since.elapsed() < REQUEST_TIMEOUT) {
                Some(pending) => pending,
                None => request(context, pod, source).await?,
            };
            self.0.lock().entry(id.clone()).or_default().pending = Some(pending.clone());
            let Some(request) = read(context, pod, &pending.name).await? else {
                self.0.lock().entry(id.clone()).or_default().pending = None;
                return Err(Unready::Failed(format!("PodCertificateRequest {} was deleted", pending.name)));
            };
            let issued = outcome(&request, pending.key)?;
            self.0.lock().insert(id.clone(), State { issued: Some(issued.clone()), pending: None });
            Ok(issued)
        };
        match (renewal.await, issued) {
            (Ok(issued), _) | (Err(Unready::Awaited(_)), Some(issued)) => Ok((issued.key, issued.chain)),
            (Err(Unready::Failed(why)), Some(old)) => {
                let message = format!("the certificate in volume {volume:?} expires at {}: {why}", old.not_after);
                context.recorder.warning(pintle_client::object::reference(pod), "CertificateRefreshFailed", message);
                Ok((old.key, old.chain))
            }
            (Err(unready), None) => Err(unready),
        }
    }
}

fn requests(context: &Context, pod: &Pod) -> Api<PodCertificateRequest> {
    Api::namespaced(context.client.clone(), &pod.namespace().unwrap_or_default())
}

/// Only API calls have a timeout: on a slow machine, an RSA key may take longer than any.
async fn call<T>(what: &str, request: impl Future<Output = kube::Result<T>>) -> Result<T, String> {
    let response = clock::timeout(limits::REFERENCE_READ, request).await.map_err(|_| format!("{what}: timed out"))?;
    response.map_err(|error| format!("{what}: {}", Chain(&error)))
}

async fn request(context: &Context, pod: &Pod, source: &PodCertificateProjection) -> Result<Pending, String> {
    let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone()).unwrap_or_default();
    let accounts: Api<ServiceAccount> = Api::namespaced(context.client.clone(), &pod.namespace().unwrap_or_default());
    let service_account_uid = call("read the ServiceAccount", accounts.get(&account)).await?.uid().unwrap_or_default();
    let node = context.nodes.get(&Key::cluster(&context.node_name)).ok_or("this node is not registered")?;
    let key_type = source.key_type.clone();
    let generated = tokio::task::spawn_blocking(move || keys::generate(&key_type)).await;
    let key = generated.map_err(Into::into).flatten().map_err(|error| format!("generate a key: {error}"))?;
    let owner = OwnerReference { controller: None, block_owner_deletion: None, ..controller_reference(pod) };
    let mut wanted = PodCertificateRequest::default();
    wanted.metadata.generate_name = Some("req-".to_owned());
    wanted.metadata.owner_references = Some(vec![owner]);
    let spec = &mut wanted.spec;
    (spec.pod_name, spec.pod_uid) = (pod.name_any(), pod.uid().unwrap_or_default());
    (spec.service_account_name, spec.service_account_uid) = (account, service_account_uid);
    (spec.node_name, spec.node_uid) = (context.node_name.clone(), node.uid().unwrap_or_default());
    spec.signer_name.clone_from(&source.signer_name);
    spec.unverified_user_annotations.clone_from(&source.user_annotations);
    spec.max_expiration_seconds = source.max_expiration_seconds;
    spec.stub = ByteString(key.stub);
    let created =
        call("create a PodCertificateRequest", requests(context, pod).create(&PostParams::default(), &wanted)).await?;
    Ok(Pending { name: created.name_any(), key: key.private, since: clock::now() })
}

/// Lists by node, because a get is forbidden for a request that is deleted, or too new for the authorizer's cache.
async fn read(context: &Context, pod: &Pod, name: &str) -> Result<Option<PodCertificateRequest>, String> {
    let own = ListParams::default().fields(&format!("spec.nodeName={},metadata.name={name}", context.node_name));
    Ok(call("read the PodCertificateRequest", requests(context, pod).list(&own)).await?.items.pop())
}

fn outcome(request: &PodCertificateRequest, key: String) -> Result<Issued, Unready> {
    let (name, signer, status) =
        (request.name_any(), &request.spec.signer_name, request.status.clone().unwrap_or_default());
    let Some(condition) = status.conditions.into_iter().flatten().next() else {
        return Err(Unready::Awaited(format!("waiting for signer {signer} to issue PodCertificateRequest {name}")));
    };
    match (status.certificate_chain, status.begin_refresh_at, status.not_after) {
        (Some(chain), Some(refresh_at), Some(not_after)) if condition.type_ == "Issued" => {
            Ok(Issued { key, chain, refresh_at: refresh_at.0, not_after: not_after.0 })
        }
        _ => Err(Unready::Failed(format!(
            "PodCertificateRequest {name} is {} by signer {signer}: {}: {}",
            condition.type_, condition.reason, condition.message
        ))),
    }
}
