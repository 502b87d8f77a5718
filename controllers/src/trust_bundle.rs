//! Publishes the cluster CA as the ClusterTrustBundle of the signer `kubernetes.io/kube-apiserver-serving`.
//!
//! The bundle is named after its content. After a rotation the new one is created before the old one is deleted, so
//! that a pod which selects by signer always finds one.

use kube::api::{DeleteParams, PostParams};
use kube::{Api, ResourceExt};
use pintle_client::reflector::Selection;
use pintle_client::{Key, SharedReflector};
use pintle_rules::promoted::{ClusterTrustBundle, ClusterTrustBundleSpec};
use sha2::{Digest, Sha256};

use crate::replaceable::Replaceable;
use crate::runtime::{Context, Controller, Intake, Lead, Outcome, ReconcileError, api, delete_same, is_already_exists};

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";

pub(crate) struct ServingBundle {
    bundles: SharedReflector<ClusterTrustBundle>,
    certificate: Replaceable<String>,
}

impl ServingBundle {
    pub(crate) fn new(context: &Context, certificate: Replaceable<String>) -> Self {
        Self {
            bundles: context.reflectors.selected(Selection::fields(format!("spec.signerName={SIGNER}"))),
            certificate,
        }
    }
}

impl Controller for ServingBundle {
    const NAME: &'static str = "kube-apiserver-serving-clustertrustbundle-publisher";

    fn watch(&self, intake: &Intake) {
        intake.mapped(&self.bundles, |_| [Key::cluster(SIGNER)]);
        intake.when_replaced(Key::cluster(SIGNER), &self.certificate);
    }

    fn all(&self) -> Vec<Key> {
        vec![Key::cluster(SIGNER)]
    }

    async fn reconcile(&self, _: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let trust_bundle = self.certificate.get().to_string();
        let name = format!("{}:{}", SIGNER.replace('/', ":"), hex::encode(&Sha256::digest(&trust_bundle)[..12]));
        let spec = ClusterTrustBundleSpec { signer_name: Some(SIGNER.to_owned()), trust_bundle };
        let (stored, how) = (Api::<ClusterTrustBundle>::all(lead.client.clone()), PostParams::default());
        let known = self.bundles.get(&Key::cluster(&name));
        let mut bundle = known.as_deref().cloned().unwrap_or_default();
        (bundle.metadata.name, bundle.spec) = (Some(name.clone()), spec);
        let written = match known {
            Some(known) if known.spec == bundle.spec => Ok(()),
            Some(_) => stored.replace(&name, &how, &bundle).await.map(drop),
            None => stored.create(&how, &bundle).await.map(drop),
        };
        match written {
            Err(error) if !is_already_exists(&error) => {
                return Err(api("publish the cluster CA's trust bundle")(error));
            }
            _ => (),
        }

        let mut result = Ok(());
        for old in self.bundles.list().iter().filter(|bundle| bundle.name_any() != name) {
            let deleted = delete_same(&stored, &old.metadata, DeleteParams::default()).await;
            result = result.and(deleted.map(drop).map_err(api("delete an old trust bundle")));
        }
        result.map(|()| Outcome::Done)
    }
}
