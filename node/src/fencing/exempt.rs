//! Keeps the set of this node's exempt pods up to date.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::Api;
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::SharedReflector;
use pintle_client::object::resource_version;
use pintle_rules::claims::{claims_of, volume_name};
use pintle_rules::fencing::{RENEW_INTERVAL, exemption};
use tokio::sync::watch;

use crate::limits;

/// The resource versions of the exempt pods, by UID.
pub(super) type Exempt = BTreeMap<String, u64>;

/// Runs until dropped.
pub(super) async fn run(client: &kube::Client, pods: &SharedReflector<Pod>, result: watch::Sender<Option<Exempt>>) {
    let mut changes = pods.changes();
    // The PVs of each pod, by UID. They do not change while it uses them.
    let mut volumes: BTreeMap<String, Vec<PersistentVolume>> = BTreeMap::new();
    pods.ready().await;
    loop {
        let mut earlier_volumes = std::mem::take(&mut volumes);
        let mut exempt = Exempt::new();
        let mut is_complete = true;
        for pod in pods.list() {
            let uid = pod.metadata.uid.clone().unwrap_or_default();
            let found = match earlier_volumes.remove(&uid) {
                Some(found) => Some(found),
                None => volumes_of(client, &pod).await,
            };

            let was_exempt = result.borrow().as_ref().is_some_and(|earlier| earlier.contains_key(&uid));
            let known: Vec<&PersistentVolume> = found.iter().flatten().collect();
            if exemption(&pod, &known).is_some() || (found.is_none() && was_exempt) {
                exempt.insert(uid.clone(), resource_version(&pod.metadata));
            }
            is_complete &= found.is_some();
            volumes.extend(found.map(|found| (uid, found)));
        }
        result.send_replace(Some(exempt));

        clock::sleep(RENEW_INTERVAL / 2).await;
        tokio::select! {
            () = changes.changed() => (),
            () = clock::sleep(limits::FENCING_RETRY), if !is_complete => (),
        }
    }
}

/// `None` if they are not all known yet.
async fn volumes_of(client: &kube::Client, pod: &Pod) -> Option<Vec<PersistentVolume>> {
    // The API does not validate these references, and the client does not escape them.
    let is_name = |name: &str| pintle_api::names::dns_subdomain(name).is_empty();
    let reading = async {
        let mut volumes = Vec::new();
        for key in claims_of(pod).into_keys() {
            if !is_name(&key.name) {
                return Ok(None);
            }

            let claims: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &key.namespace);
            let claim = claims.get(&key.name).await?;
            let Some(name) = volume_name(&claim).filter(|name| is_name(name)) else { return Ok(None) };
            volumes.push(Api::<PersistentVolume>::all(client.clone()).get(name).await?);
        }
        Ok::<_, kube::Error>(Some(volumes))
    };
    clock::timeout(limits::FENCING_REQUEST, reading).await.ok()?.unwrap_or_else(|error| {
        tracing::debug!(pod = pod.metadata.name, error = %Chain(&error), "volumes not read for fencing, will retry");
        None
    })
}
