//! Ensures that the Service `kube-dns` exists. Every agent serves cluster DNS itself at its address, so that names
//! resolve without any server (I10).
//!
//! The Service has no selector. It gets agents as endpoints only while the cluster has kubelets ([`plan`]).

mod plan;

use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use kube::Api;
use kube::api::PostParams;
use pintle_api::node_agent::{DNS_MANAGER, DNS_SERVICE};
use pintle_client::{Key, ObjectEvent, SharedReflector};
use serde_json::json;

use self::plan::Role;
use crate::endpointslice::plan::{MANAGED_BY, Parent};
use crate::endpointslice::{Slices, UNCERTAIN, plan as slices};
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_already_exists, is_not_found,
};

const NAMESPACE: &str = DNS_SERVICE.0;
const NAME: &str = DNS_SERVICE.1;

pub struct ClusterDns {
    namespaces: SharedReflector<Namespace>,
    services: SharedReflector<Service>,
    nodes: SharedReflector<Node>,
    slices: Slices,
    address: String,
}

impl ClusterDns {
    /// `address` is the one at which agents serve DNS.
    pub fn new(context: &Context, address: String) -> Self {
        let (reflectors, slices) = (&context.reflectors, Slices::new(context, DNS_MANAGER));
        Self { namespaces: reflectors.of(), services: reflectors.of(), nodes: reflectors.of(), slices, address }
    }

    async fn publish_endpoints(&self, service: &Service, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let Some(old) = self.slices.of(&key()).await else { return Ok(Outcome::After(UNCERTAIN)) };
        let groups = plan::groups(service, self.nodes.list().iter().filter_map(|node| Role::of(node)).collect());
        if groups.is_empty() && old.is_empty() {
            return Ok(Outcome::Done);
        }
        let mut parent = Parent::service(service);
        parent.always.clear(); // no empty slice stays behind
        parent.labels.insert(MANAGED_BY.to_owned(), DNS_MANAGER.to_owned());
        self.slices.execute(&key(), slices::plan(&parent, groups, &old), lead).await
    }
}

fn key() -> Key {
    Key::new(NAMESPACE, NAME)
}

impl Controller for ClusterDns {
    const NAME: &'static str = "cluster-dns";
    const WORKERS: usize = 1;

    fn watch(&self, intake: &Intake) {
        intake.mapped(&self.namespaces, |namespace| (namespace.metadata.name.as_deref() == Some(NAMESPACE)).then(key));
        intake.mapped(&self.services, |service| (Key::of(&service.metadata) == key()).then(key));
        self.slices.watch(intake);
        let intake = intake.clone();
        self.nodes.on_event(move |event| {
            if !matches!(event, ObjectEvent::Updated { old, new } if Role::of(old) == Role::of(new)) {
                intake.add(key());
            }
        });
    }

    fn begin(&self) {
        self.slices.begin();
    }

    fn all(&self) -> Vec<Key> {
        vec![key()]
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        if let Some(service) = self.services.get(key) {
            return self.publish_endpoints(&service, lead).await;
        }
        if self.namespaces.get(&Key::cluster(NAMESPACE)).is_none() {
            return Ok(Outcome::Done);
        }
        let service: Service = serde_json::from_value(json!({
            "metadata": {"name": NAME, "namespace": NAMESPACE, "labels": {
                "k8s-app": NAME, "kubernetes.io/cluster-service": "true", "kubernetes.io/name": "CoreDNS"}},
            "spec": {"clusterIP": self.address, "ports": [
                {"name": "dns", "port": 53, "protocol": "UDP"}, {"name": "dns-tcp", "port": 53, "protocol": "TCP"}]},
        }))
        .map_err(|error| ReconcileError::Invalid(format!("cluster DNS service: {error}")))?;
        let stored: Api<Service> = Api::namespaced(lead.client.clone(), NAMESPACE);
        match stored.create(&PostParams::default(), &service).await {
            Err(error) if !is_already_exists(&error) && !is_not_found(&error) => {
                Err(api("create the DNS service")(error))
            }
            _ => Ok(Outcome::Done),
        }
    }
}
