//! Names of earlier releases, kept so that code written against them compiles.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use pintle_api::kinds::Kind;
use pintle_base::task::Group;
use rustls::server::danger::ClientCertVerifier;
use serde_json::Value;

use crate::auth::audit::{Audit, Options, Sink, StartError};
use crate::endpoints::edge::ClientCertificates;
use crate::storage::keys;
use crate::storage::watch_cache::{Cache, Interest, Object, Snapshot};
use crate::webhook::Receiver;

pub mod limits {
    use std::time::Duration;

    use crate::limits;

    #[deprecated(note = "renamed to `AGENT_POLL`")]
    pub const AGENT_LOOK: Duration = limits::AGENT_POLL;
    #[deprecated(note = "renamed to `AGENT_RECONNECT_WAIT`")]
    pub const AGENT_MOVES: Duration = limits::AGENT_RECONNECT_WAIT;
    #[deprecated(note = "renamed to `CRD_POLL`")]
    pub const DEFINITION_LOOK: Duration = limits::CRD_POLL;
    #[deprecated(note = "renamed to `FORWARD_HOPS`")]
    pub const PASSES: usize = limits::FORWARD_HOPS;
    #[deprecated(note = "renamed to `DECRYPT_RETRY`")]
    pub const SEALED_LOOK: Duration = limits::DECRYPT_RETRY;
    #[deprecated(note = "renamed to `USAGE_TIMEOUT`")]
    pub const USAGE_ANSWER: Duration = limits::USAGE_TIMEOUT;
    #[deprecated(note = "renamed to `USAGE_PARALLEL`")]
    pub const USAGE_ASKED: usize = limits::USAGE_PARALLEL;
}

pub mod types {
    #[deprecated(note = "moved to the crate root")]
    pub type Config = crate::Config;
    #[deprecated(note = "moved to the crate root")]
    pub type Ctx = crate::Ctx;
    #[deprecated(note = "moved to the crate root")]
    pub type Hooks = crate::Hooks;
}

/// The modules that were at the crate root.
pub mod modules {
    pub use crate::auth::{authz, tokens};
    pub use crate::endpoints::{discovery, edge, handlers, mounts, resource_metrics as usage, watch};
    pub use crate::protocol::{negotiate, request};
    pub use crate::storage::encryption;
    pub use crate::{types as contract, types as terms};

    pub mod audit {
        pub use crate::auth::audit::{Audit, Options, Sink as Keep, StartError, annotate};
    }

    pub mod authn {
        pub use crate::auth::authn::Authenticator;

        pub mod outside {
            pub use crate::auth::authn::external::{ExternalAuthenticator as Outside, Options, StartError};
        }
    }

    pub mod bootstrap {
        use std::sync::Arc;

        use pintle_base::task::Group;

        pub use crate::BuildError;
        use crate::auth::tokens::Issuer;
        use crate::{Ctx, Hooks};

        #[deprecated(note = "use `ApiServer::new`")]
        pub fn hooks(ctx: &Arc<Ctx>) -> Result<Hooks, BuildError> {
            crate::server::wiring::hooks(
                ctx,
                Arc::new(Issuer::new(&ctx.config.service_accounts).map_err(BuildError::Keys)?),
                Default::default(),
                Default::default(),
            )
        }

        #[deprecated(note = "use `ApiServer::start`")]
        pub fn start(ctx: &Arc<Ctx>, group: &Group) {
            crate::controllers::start(ctx, Arc::new(ctx.config.ca_pem.clone()).into(), Default::default(), group);
        }
    }

    pub mod cache {
        use pintle_api::kinds::Kind;
        use pintle_api::selector::fields;
        use serde_json::{Value, json};

        pub use crate::storage::keys as layout;
        pub use crate::storage::watch_cache::*;

        /// Returns the part of an object that label and field selectors read.
        pub fn view(kind: &Kind, tree: &Value) -> Value {
            let mut view = json!({"metadata": {}});
            for pointer in fields::pointers(kind).chain(["/metadata/name", "/metadata/namespace", "/metadata/labels"]) {
                let Some(value) = tree.pointer(pointer) else { continue };
                let mut target = &mut view;
                for name in pointer.split('/').skip(1) {
                    target = &mut target[name];
                }
                target.clone_from(value);
            }

            // Events are stored with the core group's field names, and `events.k8s.io` selects by its own.
            for (stored, renamed) in [("involvedObject", "regarding"), ("reportingComponent", "reportingController")] {
                if let Some(value) = view.get(stored).cloned() {
                    view[renamed] = value;
                }
            }
            view
        }
    }

    pub mod connect {
        #[deprecated(note = "renamed to `subresources::connect::NodeStreams`")]
        pub type Reach = crate::subresources::connect::NodeStreams;

        pub mod collecting {
            pub use crate::Collector;
        }
    }

    pub mod health {
        pub use crate::endpoints::health::owns;
        pub use crate::protocol::request::probe;
        pub use crate::skew::GIT_VERSION;
    }

    pub mod node_session {}

    pub mod reviews {
        #[deprecated(note = "renamed to `subresources::reviews::VirtualResources`")]
        pub type Questions = crate::subresources::reviews::VirtualResources;
    }

    pub mod services {}
}

impl Audit {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `start_with_sink`")]
    pub fn start_keeping(options: &Options, keep: Option<Sink>, group: &Group) -> Result<Self, StartError> {
        Self::start_with_sink(options, keep, group)
    }
}

impl ClientCertificates {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_verifier`")]
    pub fn judged_by(verifier: Arc<dyn ClientCertVerifier>) -> Self {
        Self::with_verifier(verifier)
    }
}

impl Receiver {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `post`")]
    pub async fn tell(&self, document: Bytes, timeout: Duration) -> Result<(), String> {
        self.post(document, timeout).await
    }
}

impl Cache {
    /// As [`Cache::snapshot`], but `None` if the kind has changed since `revision`, or the cache has not reached it.
    #[doc(hidden)]
    pub fn snapshot_at(
        &self,
        kind: &Kind,
        interest: &Interest,
        after: Option<&str>,
        revision: i64,
    ) -> Option<Snapshot> {
        if !self.is_kind_loaded(kind) {
            return None;
        }

        let current = self.snapshot(kind, interest, after)?;
        // Read after the snapshot, so that it covers every write in it.
        let changed_at = self.changed_at(kind)?;
        (changed_at..=current.revision).contains(&revision).then_some(Snapshot { revision, objects: current.objects })
    }
}

impl Object {
    /// Returns the part of the object that selectors read. For a custom resource, that is the whole object.
    #[doc(hidden)]
    pub fn view(&self) -> &Value {
        self.view_or_init(|| match keys::stored_kind(self.slot) {
            Some(kind) => modules::cache::view(kind, &self.tree()),
            None => Arc::unwrap_or_clone(self.tree()),
        })
    }

    /// Returns the rest of [`json`](Self::json) after `kind` and `apiVersion`; `None` if it does not start with them.
    #[doc(hidden)]
    pub fn untyped_json(&self) -> Option<&[u8]> {
        let mut item = Vec::new();
        if !self.write_untyped(false, &mut item) {
            return None;
        }

        // The item is an opening brace and a suffix of the JSON.
        let json = self.json();
        json.get(json.len() + 1 - item.len()..)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use pintle_api::kinds::{self, Kind};
    use serde_json::{Value, json};

    use crate::cache::{Cache, Interest, Object, layout, view};

    fn kind(name: &str) -> &'static Kind {
        kinds::by_gvk("", "v1", name).expect("served")
    }

    fn pod(tree: Value) -> Object {
        Object::from_tree(layout::slot(kind("Pod")).expect("stored"), "a/p", 7, tree).expect("an object")
    }

    #[test]
    fn snapshot_at_needs_a_reached_revision_without_later_changes() {
        let cache = Cache::stuck(7, vec![Arc::new(pod(json!({"metadata": {"name": "p"}})))]);
        cache.hear(kind("Pod"), "a/q", 8, json!({"metadata": {"name": "q"}}));
        cache.hear(kind("Secret"), "a/s", 9, json!({"metadata": {"name": "s"}}));

        let at = |revision| {
            let snapshot = cache.snapshot_at(kind("Pod"), &Interest::All, None, revision)?;
            Some((snapshot.revision, snapshot.objects.len()))
        };
        assert_eq!([7, 8, 9, 10].map(at), [None, Some((8, 2)), Some((9, 2)), None]);
    }

    #[test]
    fn untyped_json_starts_after_kind_and_api_version() {
        let typed = pod(json!({"kind": "Pod", "apiVersion": "v1", "metadata": {"name": "p"}}));
        assert_eq!(typed.untyped_json(), Some(br#""metadata":{"name":"p","resourceVersion":"7"}}"#.as_slice()));
        assert_eq!(pod(json!({"metadata": {"name": "p"}})).untyped_json(), None);
    }

    #[test]
    fn view_has_only_labels_and_selectable_fields() {
        let selectable = json!({"metadata": {"name": "p", "labels": {"a": "b"}}, "spec": {"nodeName": "n"}});
        let mut tree = selectable.clone();
        tree["metadata"]["uid"] = json!("u");
        tree["spec"]["priority"] = json!(1);
        assert_eq!(view(kind("Pod"), &tree), selectable);
        assert_eq!(pod(tree).view(), &selectable);
    }

    #[test]
    fn view_of_an_event_has_the_field_names_of_both_groups() {
        let found = view(kind("Event"), &json!({"involvedObject": {"name": "p"}}));
        assert_eq!(found, json!({"metadata": {}, "involvedObject": {"name": "p"}, "regarding": {"name": "p"}}));
    }
}
