//! Names of earlier releases, kept so that code written against them compiles.

use std::sync::Arc;

use pintle_api::status::Status;

use crate::{Cluster, Health, Records, Response, Visitor};

#[deprecated(note = "renamed to `Response`")]
pub type Answer = Response;

#[deprecated(note = "renamed to `Health`")]
pub type Standing = Health;

impl Records {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `serve`")]
    pub async fn answer(
        &self,
        cluster: &Cluster,
        visitor: Arc<dyn Visitor>,
        path: &str,
        parameters: Vec<(String, String)>,
    ) -> Result<Response, Status> {
        self.serve(cluster, visitor, path, parameters).await
    }
}
