//! Publishes the cluster CA as the ConfigMap `kube-root-ca.crt` in every namespace. Pods verify the API server with it.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use kube::Api;
use kube::api::PostParams;
use pintle_client::{Key, SharedReflector};

use crate::replaceable::Replaceable;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_already_exists, is_conflict, is_not_found,
    update,
};

const NAME: &str = "kube-root-ca.crt";
const FIELD: &str = "ca.crt";
const DESCRIPTION: &str = "kubernetes.io/description";
const TEXT: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints \
    such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions of \
    Kubernetes clusters.";

pub struct RootCa {
    namespaces: SharedReflector<Namespace>,
    maps: SharedReflector<ConfigMap>,
    pub(crate) certificate: Replaceable<String>,
}

impl RootCa {
    /// `certificate` is the CA's certificate in PEM.
    pub fn new(context: &Context, certificate: String) -> Self {
        Self { namespaces: context.reflectors.of(), maps: context.reflectors.of(), certificate: certificate.into() }
    }
}

impl Controller for RootCa {
    const NAME: &'static str = "root-ca-certificate-publisher";

    fn watch(&self, intake: &Intake) {
        intake.every(&self.namespaces);
        intake.all_when_replaced(&self.namespaces, &self.certificate);
        intake.mapped(&self.maps, |map| {
            let ours = map.metadata.name.as_deref() == Some(NAME);
            map.metadata.namespace.clone().filter(|_| ours).map(Key::cluster)
        });
    }

    fn all(&self) -> Vec<Key> {
        self.namespaces.keys()
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let active = self.namespaces.get(key).is_some_and(|namespace| namespace.metadata.deletion_timestamp.is_none());
        if !active {
            return Ok(Outcome::Done);
        }
        let wanted = BTreeMap::from([(FIELD.to_owned(), self.certificate.get().to_string())]);
        let stored: Api<ConfigMap> = Api::namespaced(lead.client.clone(), &key.name);
        let written = match self.maps.get(&Key::new(key.name.clone(), NAME)) {
            Some(map) if map.data.as_ref() == Some(&wanted) && has_description(&map) => return Ok(Outcome::Done),
            Some(old) => {
                let mut map = (*old).clone();
                map.data = Some(wanted);
                map.metadata.annotations.get_or_insert_default().insert(DESCRIPTION.to_owned(), TEXT.to_owned());
                update(&stored, &old, &map).await
            }
            None => {
                let mut map = ConfigMap { data: Some(wanted), ..ConfigMap::default() };
                map.metadata.name = Some(NAME.to_owned());
                map.metadata.annotations = Some(BTreeMap::from([(DESCRIPTION.to_owned(), TEXT.to_owned())]));
                stored.create(&PostParams::default(), &map).await
            }
        };
        match written {
            Err(error) if is_already_exists(&error) || is_not_found(&error) || is_conflict(&error) => Ok(Outcome::Done),
            Err(error) => Err(api("publish the root certificate")(error)),
            Ok(_) => Ok(Outcome::Done),
        }
    }
}

fn has_description(map: &ConfigMap) -> bool {
    let description = map.metadata.annotations.as_ref().and_then(|annotations| annotations.get(DESCRIPTION));
    description.is_some_and(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::runtime::fake_api::{FakeApi, context, ok, patched};

    #[tokio::test]
    async fn changed_config_map_is_restored_and_keeps_newer_fields() {
        let metadata = json!({"namespace": "ns", "name": NAME, "resourceVersion": "7"});
        let stored = json!({"metadata": metadata, "data": {FIELD: "other", "extra": "1"}, "newer": 1});
        let controller = RootCa::new(&context(), "pem".to_owned());
        let namespace = json!({"metadata": {"name": "ns", "resourceVersion": "1"}});
        controller.namespaces.apply(serde_json::from_value(namespace).expect("a Namespace"));
        controller.maps.apply(serde_json::from_value(stored.clone()).expect("a ConfigMap"));

        let api = FakeApi::new(move |_, patch| {
            let result = patched(&stored, patch);
            assert_eq!(result["data"], json!({FIELD: "pem"}));
            assert_eq!(result["metadata"]["annotations"][DESCRIPTION], TEXT);
            assert_eq!(result["newer"], 1);
            ok()
        });

        controller.reconcile(&Key::cluster("ns"), &api.lead).await.expect("a patch");
        assert_eq!(api.take_writes(), ["PATCH /api/v1/namespaces/ns/configmaps/kube-root-ca.crt"]);
    }
}
