//! Names of earlier releases, kept so that code written against them compiles.

use pintle_api::status::Status;
use serde_json::Value;

use crate::{Dashboard, Parameters, Visitor};

impl Dashboard {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `serve`")]
    pub async fn answer(&self, visitor: &dyn Visitor, name: &str, parameter: Parameters<'_>) -> Result<Value, Status> {
        self.serve(visitor, name, parameter).await
    }
}
