//! Names of earlier releases, kept so that code written against them compiles.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Node, Pod};
use pintle_api::status::Status;
use pintle_client::SharedReflector;
use pintle_rules::pod_view::PodView;
use serde_json::Value;

use crate::{Endpoints, Parameters, Servers, Visitor};

/// The dashboard's API over a cache of whole pods, which it converts for each request.
pub struct Dashboard {
    pub servers: Arc<dyn Servers>,
    pub pods: SharedReflector<Pod>,
    pub nodes: SharedReflector<Node>,
}

impl Dashboard {
    /// Serves `GET` for the path `name` below [`API`](crate::API).
    ///
    /// # Errors
    /// 403 without permission, 400 for invalid parameters, 404 for an unknown path or object.
    pub async fn serve(&self, visitor: &dyn Visitor, name: &str, parameter: Parameters<'_>) -> Result<Value, Status> {
        let pods = SharedReflector::detached();
        if self.pods.is_ready() {
            pods.replace(self.pods.list().iter().map(|pod| PodView::from(&**pod)).collect());
        }
        let endpoints = Endpoints { servers: Arc::clone(&self.servers), pods, nodes: self.nodes.clone() };
        endpoints.serve(visitor, name, parameter).await
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `serve`")]
    pub async fn answer(&self, visitor: &dyn Visitor, name: &str, parameter: Parameters<'_>) -> Result<Value, Status> {
        self.serve(visitor, name, parameter).await
    }
}
