//! The object history: who created, changed or deleted an object, with its state before and after. The registry only
//! queues each [`Change`]; the collector retains them.
//!
//! Invariants: no write waits for the history. The content of Secrets, and of all resources that are encrypted at
//! rest, is never part of it.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use indexmap::IndexMap;
use jiff::Timestamp;
use pintle_api::kinds::Kind;
use pintle_base::clock;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tokio::sync::mpsc;

use super::{Registry, WriteOptions};
use crate::auth::authz::node::NODES_GROUP;
use crate::limits;
use crate::storage::keys;
use crate::storage::watch_cache::Object;

/// Resources that change all the time without anybody's decision.
const NOISY: [(&str, &str); 5] = [
    ("", "events"),
    ("events.k8s.io", "events"),
    ("coordination.k8s.io", "leases"),
    ("", "endpoints"),
    ("discovery.k8s.io", "endpointslices"),
];
/// The users of the control plane. Their writes follow from those of others.
const CONTROL_PLANE: [&str; 4] =
    ["system:apiserver", "system:kube-controller-manager", "system:kube-scheduler", "system:pintle:records"];
/// The fields that the history omits: what the cluster maintains, and kubectl's copy of the object.
const OMITTED: &[Omit] = &[
    Omit("status", &[]),
    Omit(
        "metadata",
        &[
            Omit("resourceVersion", &[]),
            Omit("generation", &[]),
            Omit("annotations", &[Omit("kubectl.kubernetes.io/last-applied-configuration", &[])]),
        ],
    ),
];

/// A field, and the fields to omit below it. Without any, it is omitted itself.
struct Omit(&'static str, &'static [Omit]);

pub(super) struct History {
    queue: mpsc::Sender<Change>,
    is_full: AtomicBool,
}

/// One write to the store.
pub struct Change {
    /// Nanoseconds since 1970.
    pub at: i64,
    pub kind: Arc<Kind>,
    /// The object before a deletion, and otherwise after the write.
    object: Arc<Object>,
    action: Action,
    user: String,
    manager: String,
    is_confidential: bool,
}

pub(super) enum Action {
    Create,
    Update { before: Arc<Object> },
    Delete,
}

impl Registry {
    /// Starts the history. Only the first receiver gets changes.
    pub(crate) fn changes(&self) -> mpsc::Receiver<Change> {
        let (queue, changes) = mpsc::channel(limits::HISTORY_QUEUE);
        self.inner.history.get_or_init(|| History { queue, is_full: AtomicBool::new(false) });
        changes
    }

    pub(super) fn record(
        &self,
        (kind, subresource): (&Arc<Kind>, &str),
        action: Action,
        object: &Arc<Object>,
        options: &WriteOptions,
    ) {
        let Some(history) = self.inner.history.get().filter(|_| is_recorded(kind, subresource, &action, options))
        else {
            return;
        };
        let key = keys::store_key(kind, object.namespace(), object.name());
        let change = Change {
            at: Timestamp::try_from(clock::wall()).unwrap_or_default().as_nanosecond() as i64,
            kind: Arc::clone(kind),
            object: Arc::clone(object),
            action,
            user: options.user.name.clone(),
            manager: options.field_manager.clone(),
            is_confidential: is_secret(kind) || self.cache().encryption.covers(key.as_ref()),
        };
        let is_full = matches!(history.queue.try_send(change), Err(mpsc::error::TrySendError::Full(_)));
        if is_full && !history.is_full.swap(true, Ordering::Relaxed) {
            tracing::warn!("objects change faster than their history is written; some changes are missing from it");
        } else if history.queue.capacity() > limits::HISTORY_QUEUE / 2 {
            history.is_full.store(false, Ordering::Relaxed);
        }
    }
}

fn is_recorded(kind: &Kind, subresource: &str, action: &Action, options: &WriteOptions) -> bool {
    let is_automatic = CONTROL_PLANE.contains(&options.user.name.as_str()) || options.user.in_group(NODES_GROUP);
    let is_new_pod = matches!(action, Action::Create) && kind.resource() == "pods";
    let is_noisy = NOISY.contains(&(kind.group(), kind.resource()));
    // Of automatic writes, those of an autoscaler change what a user has set.
    (subresource == "scale" || !is_automatic) && !(options.dry_run || subresource == "status" || is_new_pod || is_noisy)
}

fn is_secret(kind: &Kind) -> bool {
    (kind.group(), kind.resource()) == ("", "secrets")
}

impl Change {
    /// Empty for a cluster-scoped object.
    pub fn namespace(&self) -> &str {
        self.object.namespace()
    }

    /// The change as a line of JSON. A creation has no content: the next change has it as `before`.
    pub fn line(&self) -> String {
        let (verb, before, after) = match &self.action {
            Action::Create => ("create", None, None),
            Action::Update { before } => ("update", Some(before), Some(&self.object)),
            Action::Delete => ("delete", Some(&self.object), None),
        };
        let mut line =
            Line { name: self.object.name(), verb, user: &self.user, manager: &self.manager, ..Line::default() };
        if let Some((before, after)) = before.zip(after).filter(|_| is_secret(&self.kind)) {
            line.keys = Some(changed_keys(&before.tree()["data"], &after.tree()["data"]));
        }
        let states = [before, after].map(|state| state.map(|state| state.text(false)));
        if before.is_some() && self.is_confidential {
            line.omitted = Some("confidential");
        } else if states.iter().flatten().map(|json| json.len()).sum::<usize>() > limits::HISTORY_CHANGE_BYTES {
            line.omitted = Some("too large");
        } else {
            [line.before, line.after] = states.map(|json| without(&json?, OMITTED));
        }
        serde_json::to_string(&line).expect("invariant: a line has only strings and valid JSON")
    }
}

#[derive(Default, Serialize)]
struct Line<'a> {
    name: &'a str,
    verb: &'a str,
    user: &'a str,
    manager: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    keys: Option<BTreeSet<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    omitted: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    before: Option<Box<RawValue>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    after: Option<Box<RawValue>>,
}

/// Copies a JSON object without some fields; `None` if it is not an object. The others are not decoded.
fn without(json: &[u8], omitted: &[Omit]) -> Option<Box<RawValue>> {
    let members: IndexMap<String, &RawValue> = serde_json::from_slice(json).ok()?;
    let kept = members.into_iter().filter_map(|(name, value)| {
        let changed = match omitted.iter().find(|omit| omit.0 == name) {
            Some(Omit(_, [])) => return None,
            Some(Omit(_, below)) => without(value.get().as_bytes(), below),
            None => None,
        };
        Some((name, changed.map_or(Cow::Borrowed(value), Cow::Owned)))
    });
    to_raw_value(&kept.collect::<IndexMap<_, _>>()).ok()
}

fn changed_keys(before: &Value, after: &Value) -> BTreeSet<String> {
    let keys = [before, after].into_iter().filter_map(Value::as_object).flat_map(serde_json::Map::keys);
    keys.filter(|key| before[key] != after[key]).take(limits::HISTORY_KEYS).cloned().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_listed_fields_are_omitted() {
        let declared = |object: &Value| without(object.to_string().as_bytes(), OMITTED).map(|json| json.to_string());
        let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": "{}", "a\"b": "\n"});
        let metadata = json!({"name": "a", "generation": 2, "annotations": annotations, "resourceVersion": "7"});
        let expected = json!({"metadata": {"name": "a", "annotations": {"a\"b": "\n"}}, "spec": {"status": 1}});
        assert_eq!(
            declared(&json!({"metadata": metadata, "status": {}, "spec": {"status": 1}})),
            Some(expected.to_string())
        );
        let odd = json!({"metadata": {"annotations": null}});
        assert_eq!(declared(&odd), Some(odd.to_string()));
    }
}
