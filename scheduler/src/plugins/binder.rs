//! Binds through the API: `pods/binding` sets the node only if the pod has none, so a pod is never bound twice.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Binding, ObjectReference, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::PostParams;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use crate::cycle::Decision;
use crate::framework::{Bind, BindError, CycleState, Plugin, Points, Sources, arguments};
use crate::limits;
use crate::state::PodInfo;
pub use pintle_rules::placement::PLACEMENT;

/// The default Bind plugin. Its fields are its `args`.
#[derive(Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct DefaultBinder {
    note_decisions: bool,
}

impl Default for DefaultBinder {
    fn default() -> Self {
        Self { note_decisions: true }
    }
}

impl DefaultBinder {
    /// Builds the plugin.
    ///
    /// # Errors
    /// If `args` is invalid.
    pub fn build(args: &Value, _: &Sources) -> Result<Points, String> {
        Ok(Points { bind: Some(Arc::new(arguments::<Self>(args)?)), ..Points::default() })
    }
}

impl Plugin for DefaultBinder {
    fn name(&self) -> &'static str {
        "DefaultBinder"
    }
}

impl Bind for DefaultBinder {
    fn bind<'a>(
        &'a self,
        client: &'a kube::Client,
        state: &'a CycleState,
        pod: &'a PodInfo,
        node: &'a str,
    ) -> BoxFuture<'a, Result<bool, BindError>> {
        // Above the size limit for annotations, the API would reject every later update of the pod.
        let taken = pod.pod.metadata.annotations.iter().flatten().map(|(key, value)| key.len() + value.len());
        let has_room = taken.sum::<usize>() < limits::ANNOTATED_BYTES;
        let decision = state.get::<Decision>().filter(|_| self.note_decisions && has_room);
        let binding = Binding {
            metadata: ObjectMeta {
                name: Some(pod.key.name.clone()),
                namespace: Some(pod.key.namespace.clone()),
                // Another pod may have taken the name meanwhile.
                uid: Some(pod.uid.clone()),
                annotations: decision.map(|Decision(why)| [(PLACEMENT.to_owned(), why.clone())].into()),
                ..ObjectMeta::default()
            },
            target: ObjectReference {
                kind: Some("Node".to_owned()),
                name: Some(node.to_owned()),
                ..ObjectReference::default()
            },
        };
        let api: Api<Pod> = Api::namespaced(client.clone(), &pod.key.namespace);
        async move {
            let params = PostParams::default();
            let result: Result<IgnoredAny, kube::Error> =
                api.create_subresource("binding", &pod.key.name, &params, &binding).await;
            result.map(|_| true).map_err(|source| BindError::Api {
                pod: pod.key.to_string(),
                node: node.to_owned(),
                source: Box::new(source),
            })
        }
        .boxed()
    }
}
