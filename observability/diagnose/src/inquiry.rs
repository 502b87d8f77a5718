//! The state of one diagnosis: reads objects, Events and logs for the per-kind modules, and records their steps. Also
//! has the JSON helpers that they share.
//!
//! Invariant: every list and log request is bounded, whatever the size of the cluster.

use futures::future::BoxFuture;
use jiff::Timestamp;
use pintle_api::selector::Labels;
use serde_json::Value;

use crate::finding::{Diagnosis, Finding, LogRef, Observation, Verdict};
use crate::kind::{Kind, ObjectRef, encoded};

/// The limit of one list request, chosen for a response within a second.
pub const LISTED: usize = 500;
/// The pages of one list in a survey.
const PAGES: usize = 40;
/// The longest chain of objects that is followed.
const CHAIN: usize = 8;
/// The tail of a log that is read: enough for a final error and its stack trace.
const LOG_LINES: usize = 100;
const LOG_BYTES: usize = 64 << 10;
/// The maximum length of quoted text, in characters.
const QUOTED: usize = 400;

/// An API error. The code is 0 if the API server did not respond.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    pub code: u16,
    pub message: String,
}

impl Refusal {
    /// Builds the error from a failed response.
    pub fn of(code: u16, body: &[u8]) -> Self {
        let status: Value = serde_json::from_slice(body).unwrap_or_default();
        Self {
            code,
            message: status["message"].as_str().map_or_else(|| format!("the API answers {code}"), str::to_owned),
        }
    }
}

/// Read access to the Kubernetes API, with the user's permissions.
pub trait Source: Send + Sync {
    /// The body of `GET path`.
    fn get(&self, path: String) -> BoxFuture<'_, Result<Vec<u8>, Refusal>>;
}

/// Whether a diagnosis may send anything to applications.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Depth {
    /// It only reads. For callers that poll, because some servers block a client after many empty connections.
    Passive,
    /// It also connects to a Service's ports, and requests an Ingress's paths with `GET`.
    Active,
}

pub struct Inquiry<'a> {
    source: &'a dyn Source,
    pub depth: Depth,
    /// The objects that are being diagnosed, from the subject on.
    chain: Vec<ObjectRef>,
    steps: Vec<Observation>,
    unread: Vec<String>,
    unchecked: Vec<String>,
}

/// The result of looking up one object.
pub enum Found {
    Object(Value),
    Missing,
    Unreadable,
}

impl<'a> Inquiry<'a> {
    pub fn new(source: &'a dyn Source, depth: Depth) -> Self {
        Self { source, depth, chain: Vec::new(), steps: Vec::new(), unread: Vec::new(), unchecked: Vec::new() }
    }

    /// A passive inquiry whose steps count only if it is merged.
    pub fn branch(&self) -> Self {
        Self::new(self.source, Depth::Passive)
    }

    pub fn merge(&mut self, branch: Self) {
        self.steps.extend(branch.steps);
        self.unread.extend(branch.unread);
    }

    /// Returns false if `object` must not be followed.
    pub fn enter(&mut self, object: &ObjectRef) -> bool {
        let may_enter = self.chain.len() < CHAIN && !self.chain.contains(object);
        self.chain.extend(may_enter.then(|| object.clone()));
        may_enter
    }

    pub fn leave(&mut self) {
        self.chain.pop();
    }

    pub fn note(&mut self, about: &ObjectRef, text: impl Into<String>) {
        self.steps.push(Observation { about: about.clone(), text: text.into() });
    }

    /// Records that `what` was not checked.
    pub fn skip(&mut self, what: impl Into<String>) {
        self.unchecked.extend(Some(what.into()).filter(|what| !self.unchecked.contains(what)));
    }

    pub fn close(self, subject: ObjectRef, mut finding: Finding) -> Diagnosis {
        let has_gaps = !self.unread.is_empty() || !self.unchecked.is_empty();
        if has_gaps {
            finding.verdict = finding.verdict.max(Verdict::Unverified);
        }

        Diagnosis { subject, steps: self.steps, finding, unread: self.unread, unchecked: self.unchecked }
    }

    /// Everything that was not read or not checked.
    pub fn gaps(self) -> Vec<String> {
        [self.unread, self.unchecked].concat()
    }

    /// The status code of a proxied request; `None` if the user may not send it.
    pub async fn status(&mut self, path: &str) -> Option<u16> {
        match self.source.get(path.to_owned()).await {
            Ok(_) => Some(200),
            Err(refusal) if refusal.code == 0 || refusal.message.contains("services/proxy") => {
                self.miss(refusal);
                None
            }
            Err(refusal) => Some(refusal.code),
        }
    }

    pub async fn read(&self, path: &str) -> Result<Value, Refusal> {
        let body = self.source.get(path.to_owned()).await?;
        serde_json::from_slice(&body)
            .map_err(|error| Refusal { code: 0, message: format!("the API's response is not JSON: {error}") })
    }

    fn miss(&mut self, refusal: Refusal) {
        if !self.unread.contains(&refusal.message) {
            self.unread.push(refusal.message);
        }
    }

    pub async fn find(&mut self, path: &str) -> Found {
        match self.read(path).await {
            Ok(object) => Found::Object(object),
            Err(refusal) if refusal.code == 404 => Found::Missing,
            Err(refusal) => {
                self.miss(refusal);
                Found::Unreadable
            }
        }
    }

    /// The first objects of a list; `None` if it cannot be read. `selectors` are parameters of the query.
    pub async fn list(&mut self, path: &str, selectors: &[(&str, &str)]) -> Option<Vec<Value>> {
        let query: String = selectors.iter().map(|(name, value)| format!("&{name}={}", encoded(value))).collect();
        let Found::Object(mut list) = self.find(&format!("{path}?limit={LISTED}{query}")).await else { return None };
        Some(list.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default())
    }

    /// The objects of a list, page by page. A kind that is not installed has none.
    pub async fn list_all(&mut self, path: &str) -> Vec<Value> {
        let (mut all, mut token) = (Vec::new(), String::new());
        for _ in 0..PAGES {
            let page = self.find(&format!("{path}?limit={LISTED}&continue={}", encoded(&token))).await;
            let Found::Object(mut page) = page else { return all };
            token = text(&page, "/metadata/continue").to_owned();
            for mut object in
                page.get_mut("items").and_then(Value::as_array_mut).map(std::mem::take).unwrap_or_default()
            {
                // They are half of a pod, and only those of other kinds are read.
                object
                    .get_mut("metadata")
                    .and_then(Value::as_object_mut)
                    .filter(|_| path.ends_with("/pods"))
                    .map(|meta| meta.remove("managedFields"));
                all.push(object);
            }
            if token.is_empty() {
                return all;
            }
        }
        self.skip(format!("all but the first {} objects of {path}", all.len()));
        all
    }

    /// Lists the pods that `labels` select in the namespace of `about`. If there are too many, a second list makes sure
    /// that those not running are included.
    pub async fn pods(&mut self, about: &ObjectRef, labels: &Labels) -> Option<Vec<Value>> {
        let (path, labels) = (Kind::Pod.list(&about.namespace), labels.to_string());
        let mut pods = self.list(&path, &[("labelSelector", &labels)]).await?;
        if pods.len() >= LISTED {
            pods.retain(|pod| text(pod, "/status/phase") == "Running");
            let others = [("labelSelector", labels.as_str()), ("fieldSelector", "status.phase!=Running")];
            pods.extend(self.list(&path, &others).await.unwrap_or_default());
        }
        Some(pods)
    }

    /// The events about `object`, the newest first.
    pub async fn events(&mut self, object: &Value) -> Events {
        let path = format!("/api/v1/namespaces/{}/events", encoded(text(object, "/metadata/namespace")));
        let about = format!("involvedObject.uid={}", text(object, "/metadata/uid"));
        let mut events = self.list(&path, &[("fieldSelector", &about)]).await.unwrap_or_default();
        // Timestamps have whole seconds, so order by resourceVersion.
        events.sort_by_key(|event| std::cmp::Reverse(revision(event)));
        Events(events)
    }

    /// The last lines of a log, or with `seconds` only recent ones; empty if it cannot be read.
    pub async fn log(&mut self, pod: &ObjectRef, location: &LogRef, seconds: Option<u32>) -> String {
        let since = seconds.map(|seconds| format!("&sinceSeconds={seconds}")).unwrap_or_default();
        let query = format!(
            "container={}&previous={}&tailLines={LOG_LINES}&limitBytes={LOG_BYTES}{since}",
            encoded(&location.container),
            location.previous
        );
        match self.source.get(format!("{}/log?{query}", pod.path())).await {
            Ok(body) => String::from_utf8_lossy(&body).into_owned(),
            Err(refusal) => {
                self.miss(Refusal { message: format!("the log of {pod}: {}", refusal.message), ..refusal });
                String::new()
            }
        }
    }
}

/// Events, the newest first.
pub struct Events(Vec<Value>);

impl Events {
    /// Drops the events from before the last change of `object`, not counting its status.
    pub fn since_change_of(mut self, object: &Value) -> Self {
        let changes = items(object, "/metadata/managedFields").iter().filter(|one| one["subresource"] != "status");
        let changed = changes.map(|one| text(one, "/time")).max().unwrap_or_default();
        self.0.retain(|event| event["lastTimestamp"].as_str().is_none_or(|time| time >= changed));
        self
    }

    pub fn newest(&self, reason: &str) -> Option<&Value> {
        self.0.iter().find(|event| event["reason"] == reason)
    }

    /// Reason and message of the newest event that has one of these reasons.
    pub fn last(&self, reasons: &[&str]) -> Option<(&str, &str)> {
        self.0.iter().map(words).find(|(reason, _)| reasons.contains(reason))
    }

    /// Reason and message of the newest warning.
    pub fn last_warning(&self) -> Option<(&str, &str)> {
        self.0.iter().find(|event| text(event, "/type") == "Warning").map(words)
    }

    /// The message of the newest event about a container that begins with `start`.
    pub fn of_container(&self, container: &str, start: &str) -> Option<&str> {
        let part = format!("{{{container}}}");
        let own = self.0.iter().filter(|event| text(event, "/involvedObject/fieldPath").ends_with(&part));
        own.map(|event| words(event).1).find(|message| message.starts_with(start))
    }
}

fn words(event: &Value) -> (&str, &str) {
    (text(event, "/reason"), text(event, "/message"))
}

pub fn text<'v>(object: &'v Value, pointer: &str) -> &'v str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub fn number(object: &Value, pointer: &str) -> i64 {
    object.pointer(pointer).and_then(Value::as_i64).unwrap_or_default()
}

pub fn items<'v>(object: &'v Value, pointer: &str) -> &'v [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// The condition of this type, if it has this status.
pub fn condition<'v>(object: &'v Value, kind: &str, status: &str) -> Option<&'v Value> {
    items(object, "/status/conditions").iter().find(|one| one["type"] == kind && one["status"] == status)
}

pub fn revision(object: &Value) -> u64 {
    text(object, "/metadata/resourceVersion").parse().unwrap_or(0)
}

/// The seconds since a timestamp.
pub fn age(time: &str) -> Option<i64> {
    Some(Timestamp::now().as_second() - time.parse::<Timestamp>().ok()?.as_second())
}

pub fn span(seconds: i64) -> String {
    match seconds {
        ..120 => format!("{} s", seconds.max(0)),
        120..7200 => format!("{} min", seconds / 60),
        _ => format!("{} h", seconds / 3600),
    }
}

/// The names of objects, with commas between them.
pub fn names_of(objects: &[Value]) -> String {
    objects.iter().map(|object| text(object, "/metadata/name")).collect::<Vec<_>>().join(", ")
}

pub fn is_terminating(object: &Value) -> bool {
    !text(object, "/metadata/deletionTimestamp").is_empty()
}

/// Collapses text from the cluster to one line, truncated to fit into a sentence.
pub fn quoted(foreign: &str) -> String {
    let line = foreign.split_whitespace().collect::<Vec<_>>().join(" ");
    match line.char_indices().nth(QUOTED) {
        Some((end, _)) => format!("{} …", &line[..end]),
        None => line.trim_end_matches('.').to_owned(),
    }
}

/// `a=b, c=d`
pub fn pairs(map: &Value) -> String {
    let pairs = map
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or_default()));
    pairs.collect::<Vec<_>>().join(", ")
}

/// The texts of a list, with commas between them.
pub fn joined(list: &[Value]) -> String {
    list.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ")
}
