//! The `audit.k8s.io` Event and its encodings.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use pintle_api::status::Status;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::limits::{CLIPPED_ITEMS, CLIPPED_TEXT_BYTES};
use super::policy::{Level, Stage};
use crate::types::{RequestInfo, UserInfo};

/// The annotation on events whose objects were dropped to meet the size limit.
pub(super) const TRUNCATED: &str = "audit.k8s.io/truncated";

#[derive(Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Event {
    kind: &'static str,
    api_version: &'static str,
    pub level: Level,
    #[serde(rename = "auditID")]
    pub id: Arc<str>,
    pub stage: Stage,
    #[serde(rename = "requestURI")]
    pub uri: String,
    pub verb: String,
    #[serde(serialize_with = "user")]
    pub user: UserInfo,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "some_user")]
    pub impersonated_user: Option<UserInfo>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authentication_metadata: Option<Value>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "Vec::is_empty")]
    pub sources: Vec<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user_agent: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_ref: Option<ObjectRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_status: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_object: Option<Arc<Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_object: Option<Arc<Value>>,
    #[serde(rename = "requestReceivedTimestamp", serialize_with = "micro_time")]
    pub received: Timestamp,
    #[serde(rename = "stageTimestamp", serialize_with = "micro_time")]
    pub reached: Timestamp,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

#[derive(Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ObjectRef {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub uid: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_group: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub api_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub resource_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub subresource: String,
}

impl ObjectRef {
    pub fn of(info: &RequestInfo) -> Self {
        Self {
            resource: info.resource.clone(),
            namespace: info.namespace.clone(),
            name: info.name.clone(),
            api_group: info.api_group.clone(),
            api_version: info.version.clone(),
            subresource: info.subresource.clone(),
            ..Self::default()
        }
    }

    /// Fills in the fields that the path did not give from the object's metadata.
    pub fn complete(&mut self, object: &Value) {
        let metadata = &object["metadata"];
        for (field, name) in [
            (&mut self.namespace, "namespace"),
            (&mut self.name, "name"),
            (&mut self.uid, "uid"),
            (&mut self.resource_version, "resourceVersion"),
        ] {
            if field.is_empty()
                && let Some(text) = metadata[name].as_str()
            {
                text.clone_into(field);
            }
        }
    }
}

impl Event {
    pub fn new(id: Arc<str>, received: Timestamp) -> Self {
        Self {
            kind: "Event",
            api_version: super::policy::VERSIONS[0],
            level: Level::None,
            id,
            stage: Stage::RequestReceived,
            uri: String::new(),
            verb: String::new(),
            user: UserInfo::default(),
            impersonated_user: None,
            authentication_metadata: None,
            sources: Vec::new(),
            user_agent: String::new(),
            object_ref: None,
            response_status: None,
            request_object: None,
            response_object: None,
            received,
            reached: received,
            annotations: BTreeMap::new(),
        }
    }

    pub fn json(&self) -> Vec<u8> {
        // Most events fit, which saves growing the buffer several times.
        let mut text = Vec::with_capacity(1024);
        serde_json::to_writer(&mut text, self).expect("invariant: an event has only strings as keys");
        text
    }

    /// Removes the text of an error that may quote an object, as those of decoding, validation and admission do.
    pub fn omit_error_text(&mut self) {
        let Some(Value::Object(status)) = &mut self.response_status else { return };
        let precedes_body = match status.get("code").and_then(Value::as_u64) {
            Some(401 | 403) => {
                self.annotations.get("authorization.k8s.io/decision").is_none_or(|decision| decision != "allow")
            }
            _ => false,
        };
        if !precedes_body {
            status.retain(|name, _| !matches!(name.as_str(), "message" | "details"));
        }
    }

    /// Returns the event with a bound on everything whose size a client can choose.
    pub fn clipped(&self) -> Self {
        let clip = |text: &mut String| text.truncate(text.floor_char_boundary(CLIPPED_TEXT_BYTES));
        let mut event = Self { request_object: None, response_object: None, ..self.clone() };

        [&mut event.uri, &mut event.verb].into_iter().for_each(clip);
        // The last address is the connection's, and the others are the client's claims.
        event.sources.drain(..event.sources.len().saturating_sub(CLIPPED_ITEMS));
        for user in [&mut event.user].into_iter().chain(&mut event.impersonated_user) {
            // These identify the credential and its pod, which a client must not shed by padding its request.
            let is_kept = |(name, values): &(String, Vec<String>)| {
                name.starts_with("authentication.kubernetes.io/")
                    && matches!(&values[..], [value] if name.len() + value.len() <= CLIPPED_TEXT_BYTES)
            };
            user.extra = std::mem::take(&mut user.extra).into_iter().filter(is_kept).take(CLIPPED_ITEMS).collect();
            user.groups.truncate(CLIPPED_ITEMS);
            user.groups.iter_mut().chain([&mut user.name, &mut user.uid]).for_each(clip);
        }
        if let Some(object) = &mut event.object_ref {
            let ObjectRef { resource, namespace, name, uid, api_group, api_version, resource_version, subresource } =
                object;
            [resource, namespace, name, uid, api_group, api_version, resource_version, subresource]
                .into_iter()
                .for_each(clip);
        }
        if let Some(status) = &mut event.response_status {
            *status = json!({"metadata": {}, "code": status["code"]});
        }

        event.annotations.retain(|name, value| name.len() + value.len() <= CLIPPED_TEXT_BYTES);
        event.annotations = event.annotations.into_iter().take(CLIPPED_ITEMS).collect();
        event.annotations.insert(TRUNCATED.into(), "true".into());
        event
    }

    /// Encodes the event in at most `most` bytes, dropping its objects if needed. Returns `None` if it is still too
    /// large.
    pub fn json_within(&self, most: usize) -> Option<Vec<u8>> {
        let whole = self.json();
        if whole.len() <= most {
            return Some(whole);
        }
        let mut smaller = Self { request_object: None, response_object: None, ..self.clone() };
        if self.level >= Level::Request {
            smaller.annotations.insert(TRUNCATED.into(), "true".into());
        }
        Some(smaller.json()).filter(|text| text.len() <= most)
    }

    /// The format `legacy`: one line of text.
    pub fn line(&self) -> String {
        let quoted = |groups: &[String]| groups.iter().map(|one| format!("{one:?}")).collect::<Vec<_>>().join(",");
        let or = |text: &str, absent: &str| if text.is_empty() { absent.to_owned() } else { text.to_owned() };
        let (user, mut groups) = (or(&self.user.name, "<none>"), "<none>".to_owned());
        if !self.user.name.is_empty() && !self.user.groups.is_empty() {
            groups = quoted(&self.user.groups);
        }
        let other = self.impersonated_user.as_ref();
        let (other, others) =
            other.map_or(("<self>".into(), "<lookup>".into()), |user| (user.name.clone(), quoted(&user.groups)));
        let namespace = self.object_ref.as_ref().map_or("", |object| &object.namespace);
        let code = self.response_status.as_ref().map_or("<deferred>".into(), |status| status["code"].to_string());
        let mut line = format!("{} AUDIT: id={:?} stage=\"{:?}\"", self.received, self.id, self.stage);
        for (name, value) in [
            ("ip", or(self.sources.first().map_or("", String::as_str), "<unknown>")),
            ("method", self.verb.clone()),
            ("user", user),
            ("groups", groups),
            ("as", other),
            ("asgroups", others),
            ("user-agent", self.user_agent.clone()),
            ("namespace", or(namespace, "<none>")),
            ("uri", self.uri.clone()),
            ("response", code),
        ] {
            let _ = write!(line, " {name}={value:?}");
        }
        line
    }
}

/// Returns a status for `responseStatus`, without its `kind` and `apiVersion`.
pub(super) fn response_status(status: &Status) -> Value {
    let mut recorded = status.to_value();
    if let Some(members) = recorded.as_object_mut() {
        members.retain(|name, _| !matches!(name.as_str(), "kind" | "apiVersion"));
    }
    recorded
}

/// Returns a `responseStatus` with only a code.
pub(super) fn plain_status(code: u16) -> Value {
    json!({"metadata": {}, "code": code})
}

/// Builds an EventList from encoded events.
pub(super) fn list(events: &[Bytes]) -> Vec<u8> {
    let head = br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#;
    let mut out = Vec::with_capacity(head.len() + 2 + events.iter().map(|event| event.len() + 1).sum::<usize>());
    out.extend_from_slice(head);
    for (index, event) in events.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(event);
    }
    out.extend_from_slice(b"]}");
    out
}

/// Removes `managedFields` from an object, or from all objects of a list or table.
pub(super) fn without_managers(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.shift_remove("managedFields");
    }
    if let Some(items) = object.get_mut("items").and_then(Value::as_array_mut) {
        items.iter_mut().for_each(without_managers);
    }
    let rows = object.get_mut("rows").and_then(Value::as_array_mut).into_iter().flatten();
    rows.filter_map(|row| row.get_mut("object")).for_each(without_managers);
}

fn user<S: Serializer>(user: &UserInfo, out: S) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Shown<'a> {
        #[serde(skip_serializing_if = "str::is_empty")]
        username: &'a str,
        #[serde(skip_serializing_if = "str::is_empty")]
        uid: &'a str,
        #[serde(skip_serializing_if = "<[_]>::is_empty")]
        groups: &'a [String],
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        extra: &'a BTreeMap<String, Vec<String>>,
    }
    Shown { username: &user.name, uid: &user.uid, groups: &user.groups, extra: &user.extra }.serialize(out)
}

fn some_user<S: Serializer>(other: &Option<UserInfo>, out: S) -> Result<S::Ok, S::Error> {
    user(other.as_ref().unwrap_or(&UserInfo::default()), out)
}

/// With exactly six digits of the second.
fn micro_time<S: Serializer>(time: &Timestamp, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(&format_args!("{time:.6}"))
}
