//! Maps the history's requests to the Kubernetes API. Keys are PodTemplates in a namespace, and values are an
//! annotation on them.
//!
//! PodTemplates are used because no controller acts on them, and because a deletion returns the object, and so its
//! revision.
//!
//! Always holds: an outcome is "refused" only if the server said so, or if nothing was sent.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Method, Request as Call, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use pintle_base::clock;
use pintle_client::remote::Connection;
use serde_json::{Value, json};
use tower::util::BoxCloneSyncService;
use tower::{BoxError, Service};

use crate::history::{Change, Condition, Item, Keys, Outcome, Request, Response};
use crate::mix::{OBJECTS, Shares};
use crate::port::{Port, Watch};
use crate::wire::Client;

/// Media types of bodies: a whole object, a merge patch, an applied configuration.
pub const WHOLE: &str = "application/json";
pub const MERGE: &str = "application/merge-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

const VALUE: &str = "value";
/// Size limit of a watch event; above any real one.
const LINE_BYTES: usize = 16 << 20;

/// Carries requests to the API of a member: over a connection, or within this process.
pub type Api = BoxCloneSyncService<Call<Full<Bytes>>, http::Response<UnsyncBoxBody<Bytes, BoxError>>, Unanswered>;

/// Why a request has no response.
#[derive(Debug, thiserror::Error)]
pub enum Unanswered {
    #[error("{0}")]
    NotSent(String),
    /// It may have been done.
    #[error("{0}")]
    Lost(String),
}

/// The API at the other end of a connection.
pub fn remote(connection: Connection) -> Api {
    BoxCloneSyncService::new(tower::service_fn(move |request| {
        let response = connection.clone().call(request);
        async move {
            match response.await {
                Ok(response) => Ok(response.map(|body| body.map_err(Into::into).boxed_unsync())),
                Err(error) if error.is_safe_to_retry() => Err(Unanswered::NotSent(error.to_string())),
                Err(error) => Err(Unanswered::Lost(error.to_string())),
            }
        }
    }))
}

/// How a watch has ended without an error.
pub enum WatchEnd {
    Closed,
    /// Its revision is compacted (410).
    Expired {
        /// The oldest revision that is still available, if the server names it.
        oldest: Option<i64>,
    },
}

/// The Kubernetes API of one member.
#[derive(Clone)]
pub struct Server {
    pub api: Api,
    pub store: Client,
    pub namespace: String,
}

impl Server {
    /// The prefix of all keys.
    pub fn prefix(namespace: &str) -> String {
        format!("{namespace}/")
    }

    fn collection(&self) -> String {
        format!("/api/v1/namespaces/{}/podtemplates", self.namespace)
    }

    fn name<'a>(&self, key: &'a str) -> &'a str {
        key.rsplit('/').next().unwrap_or(key)
    }

    /// Sends a request and returns the response body.
    ///
    /// # Errors
    /// The outcome of the request, if it did not succeed.
    pub async fn call(
        &self,
        method: Method,
        path: &str,
        content: &'static str,
        body: &Value,
    ) -> Result<Value, Outcome> {
        let body = if body.is_null() { Bytes::new() } else { Bytes::from(body.to_string()) };
        let request = Call::builder().method(method).uri(path).header(CONTENT_TYPE, content).body(Full::new(body));
        let request = request.map_err(|error| Outcome::Refused(error.to_string()))?;
        let unanswered = |error: Unanswered| match error {
            Unanswered::NotSent(why) => Outcome::Refused(why),
            Unanswered::Lost(why) => Outcome::Unknown(why),
        };
        let response = self.api.clone().call(request).await.map_err(unanswered)?;
        let status = response.status();
        let broken = |error: &dyn std::fmt::Display| Outcome::Unknown(format!("the response was interrupted: {error}"));
        let bytes = response.into_body().collect().await.map_err(|error| broken(&error))?.to_bytes();
        if status.is_success() {
            return serde_json::from_slice(&bytes).map_err(|error| broken(&error));
        }
        let said: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let said = format!("{status}: {}", said["message"].as_str().unwrap_or_default());
        Err(if status.is_client_error() { Outcome::Refused(said) } else { Outcome::Unknown(said) })
    }

    /// Watches a collection from after a revision, and passes each event to `show`.
    ///
    /// # Errors
    /// If the watch breaks.
    pub async fn events(&self, path: &str, after: i64, mut show: impl FnMut(&str, &Value) + Send) -> Result<WatchEnd> {
        let path = format!("{path}?watch=true&allowWatchBookmarks=true&resourceVersion={after}");
        let request = Call::builder().uri(path).body(Full::<Bytes>::default())?;
        let response = self.api.clone().call(request).await?;
        if response.status() == StatusCode::GONE {
            return Ok(WatchEnd::Expired { oldest: None });
        }
        if !response.status().is_success() {
            bail!("{}", response.status());
        }
        let (mut body, mut line) = (response.into_body(), Vec::new());
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(|error| anyhow!(error))?.into_data() else { continue };
            for part in data.split_inclusive(|byte| *byte == b'\n') {
                line.extend_from_slice(part);
                if line.len() > LINE_BYTES {
                    bail!("an event is longer than {LINE_BYTES} bytes");
                }
                if line.last() != Some(&b'\n') {
                    continue;
                }
                let event: Value = serde_json::from_slice(&line).context("read an event")?;
                line.clear();
                match event["type"].as_str() {
                    Some("ERROR") if event["object"]["code"] == 410 => {
                        return Ok(WatchEnd::Expired { oldest: oldest_revision(&event["object"]) });
                    }
                    Some("ERROR") | None => bail!("{event}"),
                    Some(kind) => show(kind, &event["object"]),
                }
            }
        }
        Ok(WatchEnd::Closed)
    }

    fn object(&self, key: &str, value: &str, revision: i64) -> Value {
        let mut object = json!({
            "apiVersion": "v1", "kind": "PodTemplate",
            "metadata": {"name": self.name(key), "annotations": {VALUE: value}},
            "template": {"spec": {"containers": [{"name": "c", "image": "none"}]}}});
        if revision > 0 {
            object["metadata"]["resourceVersion"] = revision.to_string().into();
        }
        object
    }

    fn item(&self, object: &Value) -> Item {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let key = format!("{}{}", Self::prefix(&self.namespace), text(&object["metadata"]["name"]));
        let value = text(&object["metadata"]["annotations"][VALUE]);
        Item { key, value, modified: revision(object), ..Item::default() }
    }

    async fn list(&self, keys: &Keys, revision: i64, serializable: bool) -> Result<Value, Outcome> {
        let mut query = match (revision, serializable) {
            (0, false) => "?".to_owned(),
            (0, true) => "?resourceVersion=0&".to_owned(),
            (old, _) => format!("?resourceVersion={old}&resourceVersionMatch=Exact&"),
        };
        if keys.end.is_none() {
            query.push_str(&format!("fieldSelector=metadata.name%3D{}", self.name(&keys.key)));
        }
        self.call(Method::GET, &format!("{}{query}", self.collection()), WHOLE, &Value::Null).await
    }

    async fn send(&self, request: &Request) -> Result<(i64, Response), Outcome> {
        let collection = self.collection();
        let path = |key: &str| format!("{collection}/{}", self.name(key));
        match request {
            Request::Get { keys, revision: old, serializable } => {
                let list = self.list(keys, *old, *serializable).await?;
                let mut items: Vec<Item> =
                    list["items"].as_array().into_iter().flatten().map(|object| self.item(object)).collect();
                items.sort_by(|one, other| one.key.cmp(&other.key));
                Ok((revision(&list), Response::Items(items)))
            }
            Request::Put { key, value, .. } => {
                let path = format!("{}?fieldManager=pintle-jepsen&force=true", path(key));
                let object = self.call(Method::PATCH, &path, APPLY, &self.object(key, value, 0)).await?;
                Ok((revision(&object), Response::Put))
            }
            Request::Delete(Keys { key, end: None }) => {
                let object = self.call(Method::DELETE, &path(key), WHOLE, &Value::Null).await?;
                Ok((revision(&object), Response::Deleted(1)))
            }
            Request::Txn { when, then, otherwise } if otherwise.is_empty() => {
                let ([Condition::Modified { is, .. }], [Request::Put { key, value, .. }]) = (&when[..], &then[..])
                else {
                    return Err(Outcome::Refused("the API changes one object at a time".to_owned()));
                };
                let object = self.object(key, value, *is);
                let (method, path) = if *is == 0 { (Method::POST, collection) } else { (Method::PUT, path(key)) };
                let object = self.call(method, &path, WHOLE, &object).await?;
                Ok((revision(&object), Response::Txn { held: true, answers: vec![Response::Put] }))
            }
            other => Err(Outcome::Refused(format!("the API has no such request: {other:?}"))),
        }
    }
}

/// Reads the 9 from a Status with the message `too old resource version: 5 (9)`.
fn oldest_revision(status: &Value) -> Option<i64> {
    let (_, oldest) = status["message"].as_str()?.strip_suffix(')')?.rsplit_once('(')?;
    oldest.parse().ok()
}

/// The revision of an object or of a list.
pub fn revision(object: &Value) -> i64 {
    object["metadata"]["resourceVersion"].as_str().and_then(|text| text.parse().ok()).unwrap_or(0)
}

impl Port for Server {
    const SHARES: Shares = &OBJECTS;

    async fn ask(&self, request: &Request, limit: Duration) -> Outcome {
        match clock::timeout(limit, self.send(request)).await {
            Err(_) => Outcome::Unknown(format!("no response within {} ms", limit.as_millis())),
            Ok(Ok((revision, answer))) => Outcome::Done { revision, answer },
            Ok(Err(outcome)) => outcome,
        }
    }

    async fn follow(&self, _: &str, watch: &Watch) -> Result<()> {
        let show = |kind: &str, object: &Value| match kind {
            "BOOKMARK" => watch.pass(revision(object)),
            "DELETED" => watch.show(revision(object), vec![Change::Delete(self.item(object).key)]),
            _ => watch.show(revision(object), vec![Change::Put(self.item(object))]),
        };
        match self.events(&self.collection(), watch.next() - 1, show).await? {
            WatchEnd::Closed => (),
            // A restore expires all watches at once, so no other watch would show the writes that this one skips.
            WatchEnd::Expired { oldest: Some(oldest) } if oldest >= watch.next() => watch.skip_to(oldest + 1),
            WatchEnd::Expired { .. } => {
                let all = Keys { key: String::new(), end: Some(String::new()) };
                let Ok(list) = self.list(&all, 0, false).await else { bail!("the member does not answer") };
                watch.skip_to(revision(&list) + 1);
            }
        }
        Ok(())
    }

    fn store(&self) -> &Client {
        &self.store
    }
}
