//! Names of earlier releases, kept so that code written against them compiles.

use std::io;
use std::sync::Arc;

use pintle_api::status::Status;

use crate::{Cluster, Health, Records, Response, Visitor};

#[deprecated(note = "renamed to `Response`")]
pub type Answer = Response;

#[deprecated(note = "renamed to `Health`")]
pub type Standing = Health;

impl Records {
    /// As [`Records::keep_audit`], for changes of objects. Each has its `[namespace, group, resource]`.
    ///
    /// # Errors
    /// Writing to the file system fails.
    pub fn keep_changes<'a>(&self, changes: impl Iterator<Item = ([&'a str; 3], i64, String)>) -> io::Result<()> {
        self.retain_changes(
            changes.map(|([namespace, group, resource], at, line)| ([namespace, "", group, resource], at, line)),
        )
    }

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
