//! Resolves a binding's `paramRef` to parameter objects.

use std::sync::Arc;

use futures::future::BoxFuture;
use pintle_api::codec;
use pintle_api::kinds::{Kind, split_api_version};
use pintle_api::selector::{Fields, Labels};
use pintle_api::status::Status;
use serde_json::Value;

use crate::registry::{ListOptions, WeakRegistry, is_stored_form};
use crate::storage::lister::text;
use crate::storage::watch_cache::Object;

/// The source of parameter objects.
pub(crate) trait Parameters: Send + Sync {
    /// Looks up a served kind, including custom resources.
    fn kind(&self, api_version: &str, kind: &str) -> Option<Arc<Kind>>;

    /// Objects of `kind` in its version.
    ///
    /// # Errors
    /// 500 if a conversion webhook fails, 504 if this server is too far behind.
    fn select(&self, kind: Arc<Kind>, options: ListOptions) -> BoxFuture<'_, Result<Vec<Arc<Value>>, Status>>;
}

impl Parameters for WeakRegistry {
    fn kind(&self, api_version: &str, kind: &str) -> Option<Arc<Kind>> {
        let (group, version) = split_api_version(api_version)?;
        self.upgrade().ok()?.kinds().by_gvk(group, version, kind).filter(|kind| kind.is_stored()).cloned()
    }

    fn select(&self, kind: Arc<Kind>, options: ListOptions) -> BoxFuture<'_, Result<Vec<Arc<Value>>, Status>> {
        Box::pin(async move {
            let objects = self.upgrade()?.list(&kind, &options).await?.objects;
            let tree = |object: &Arc<Object>| match is_stored_form(&kind) {
                true => object.tree(),
                false => Arc::new(codec::from_storage(&kind, Value::clone(&object.tree()))),
            };
            Ok(objects.iter().map(tree).collect())
        })
    }
}

/// `paramRef` of a binding.
pub(super) struct Reference {
    name: String,
    /// If empty, the request's namespace.
    namespace: String,
    labels: Result<Labels, String>,
    /// True for `parameterNotFoundAction: Deny`.
    needed: bool,
}

impl Reference {
    pub fn read(reference: &Value) -> Self {
        Self {
            name: text(reference, "/name").to_owned(),
            namespace: text(reference, "/namespace").to_owned(),
            labels: Labels::from_selector(reference.get("selector")).map_err(|error| error.to_string()),
            needed: text(reference, "/parameterNotFoundAction") == "Deny",
        }
    }

    /// Returns the parameters of `kind` for a request in `namespace`. There may be none.
    ///
    /// # Errors
    /// Upstream's message, if the lookup fails or a required parameter is missing.
    pub async fn find(
        &self,
        parameters: &dyn Parameters,
        kind: &Arc<Kind>,
        namespace: &str,
    ) -> Result<Vec<Arc<Value>>, String> {
        let namespace = match (kind.namespaced, self.namespace.as_str()) {
            (false, "") => "",
            (false, _) => {
                return Err("paramRef.namespace must not be provided for a cluster-scoped `paramKind`".into());
            }
            (true, "") if namespace.is_empty() => {
                let why = "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources";
                return Err(why.into());
            }
            (true, "") => namespace,
            (true, own) => own,
        };
        let (fields, labels) = match self.name.as_str() {
            "" => (Fields::everything(), self.labels.clone()?),
            name => (Fields::named(name), Labels::everything()),
        };
        let options = ListOptions { fields, labels, ..ListOptions::in_namespace(namespace) };
        let at_hand = ListOptions { resource_version: "0".into(), ..options.clone() };
        let mut found = parameters.select(Arc::clone(kind), at_hand).await.map_err(|status| status.message)?;
        if found.is_empty() && self.needed {
            // The cache may lack a parameter that was just created, so confirm its absence with a consistent read.
            found = parameters.select(Arc::clone(kind), options).await.map_err(|status| status.message)?;
        }
        match found.is_empty() && self.needed {
            true => Err("no params found for policy binding with `Deny` parameterNotFoundAction".into()),
            false => Ok(found),
        }
    }
}
