//! Keeps clients from taking an object for deleted that a list omits, because this server has no readable version of it.
//!
//! pintle's reflectors are told the names. Any other node gets an error, as from upstream: it would stop the pod.

use std::sync::Arc;

use bytes::Bytes;
use pintle_api::kinds::Kind;
use pintle_api::meta::ACCEPT_OMITTED_HEADER;
use pintle_api::status::Status;
use serde_json::json;

use crate::auth::authz::node::NODES_GROUP;
use crate::endpoints::call::Call;
use crate::registry::{ListOptions, describe_unreadable};
use crate::storage::watch_cache::{Cache, Interest, UnreadableObject};

/// The omitted objects that concern one list or watch.
pub(super) struct Omitted<'a> {
    cache: &'a Cache,
    kind: &'a Kind,
    interest: Interest,
    namespace: String,
    name: String,
    is_accepted: bool,
    before: Vec<UnreadableObject>,
}

impl<'a> Omitted<'a> {
    /// Call it before the read. `is_list` is false for a watch that only resumes. Returns `None` if the client is
    /// neither told nor refused.
    pub fn of(cache: &'a Cache, call: &Call, kind: &'a Arc<Kind>, list: &ListOptions, is_list: bool) -> Option<Self> {
        let is_accepted = call.headers().contains_key(ACCEPT_OMITTED_HEADER);
        let interest = list.interest(kind);
        let is_node = call.user.in_group(NODES_GROUP);
        let may_stop_pods = is_list && is_node && matches!(interest, Interest::Node(_));
        if !is_accepted && !may_stop_pods {
            return None;
        }

        let mut omitted = Self {
            cache,
            kind,
            interest,
            namespace: list.namespace.clone(),
            name: call.info.name.clone(),
            is_accepted,
            before: Vec::new(),
        };
        omitted.before = omitted.current();
        Some(omitted)
    }

    /// Call it after the read. Returns the event with which a watch begins, if any.
    ///
    /// # Errors
    /// 500 if the client cannot be told, or if the objects have changed during the read.
    pub fn check(self) -> Result<Option<Bytes>, Status> {
        let objects = self.current();
        let Some(first) = objects.first().or(self.before.first()) else { return Ok(None) };
        if !self.is_accepted || objects != self.before {
            return Err(Status::internal(describe_unreadable(&first.store_key)));
        }

        let names: Vec<_> = objects.iter().map(|object| [&object.namespace, &object.name]).collect();
        Ok(Some(format!("{}\n", json!({"type": "OMITTED", "object": names})).into()))
    }

    fn current(&self) -> Vec<UnreadableObject> {
        let mut objects = self.cache.omitted(self.kind, &self.interest);
        // The request may be authorized for one namespace or one name only.
        objects.retain(|object| self.namespace.is_empty() || object.namespace == self.namespace);
        objects.retain(|object| self.name.is_empty() || object.name == self.name);
        objects
    }
}
