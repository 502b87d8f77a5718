//! The requests of a reflector: lists and watches of one kind, with the objects left as JSON text.
//!
//! Nothing here is generic over the kind, so it is compiled once. kube's `watcher` would be compiled for every kind in
//! every crate that reflects it, each time with a second deserializer for its watch events.

use std::collections::BTreeMap;
use std::pin::Pin;

use futures::{AsyncBufRead, AsyncBufReadExt};
use http::HeaderValue;
use http::header::ACCEPT_ENCODING;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ListMeta, ObjectMeta};
use kube::api::{ListParams, WatchParams};
use kube::core::{Request, Status};
use pintle_api::kinds;
use pintle_api::meta::{ACCEPT_OMITTED_HEADER, CHANGED_HEADER};
use pintle_api::schema::Message;
use pintle_base::clock;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::Reflected;
use crate::limits;
use crate::object::Key;

/// The annotation of the bookmark that ends a streamed list.
const INITIAL_EVENTS_END: &str = "k8s.io/initial-events-end";

/// Which objects of a kind are reflected; everything by default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Selection {
    pub labels: Option<String>,
    pub fields: Option<String>,
}

impl Selection {
    pub fn all() -> Self {
        Self::default()
    }

    /// Objects that match a field selector, such as `spec.nodeName=worker-1`.
    pub fn fields(selector: impl Into<String>) -> Self {
        Self { fields: Some(selector.into()), ..Self::default() }
    }
}

/// Why a list or a watch failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// An error response, or an `ERROR` event of a watch.
    #[error(transparent)]
    Status(Box<Status>),
    #[error("send request")]
    Request(#[source] kube::Error),
    #[error("read watch")]
    Read(#[from] std::io::Error),
    #[error("decode response")]
    Decode(#[from] serde_json::Error),
    #[error("response has no resourceVersion")]
    NoResourceVersion,
    #[error("watch ended too early")]
    Ended,
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self::Status(status),
            other => Self::Request(other),
        }
    }
}

impl From<kube::core::request::Error> for Error {
    fn from(error: kube::core::request::Error) -> Self {
        Self::Request(kube::Error::BuildRequest(error))
    }
}

/// The selected objects of one kind, in all namespaces.
#[derive(Clone)]
pub(super) struct Source {
    client: kube::Client,
    requests: Request,
    api_version: String,
    pub kind: String,
    pub selection: Selection,
}

/// One page of a list.
#[derive(Deserialize)]
pub(super) struct Page<T> {
    #[serde(default)]
    metadata: ListMeta,
    /// Go writes an empty list as `null`.
    items: Option<Vec<T>>,
}

impl<T> Page<T> {
    pub fn items(&self) -> &[T] {
        self.items.as_deref().unwrap_or_default()
    }

    pub fn version(&self) -> Option<String> {
        self.metadata.resource_version.clone().filter(|version| !version.is_empty())
    }

    /// `None` on the last page.
    pub fn continue_token(&self) -> Option<String> {
        self.metadata.continue_.clone().filter(|token| !token.is_empty())
    }
}

/// An object of any kind, of which only the metadata is decoded.
#[derive(Deserialize)]
struct Partial<M> {
    #[serde(default)]
    metadata: M,
}

/// The metadata that identifies a state of an object. It decodes even if other metadata does not.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Identity {
    namespace: Option<String>,
    name: String,
    uid: Option<String>,
    resource_version: String,
}

impl Source {
    pub fn of<K: Reflected>(client: kube::Client, selection: Selection) -> Self {
        Self {
            client,
            requests: Request::new(K::url_path(&(), None)),
            api_version: K::api_version(&()).into_owned(),
            kind: K::kind(&()).into_owned(),
            selection,
        }
    }

    /// `None` for a custom resource.
    pub fn schema(&self) -> Option<&'static Message> {
        let (group, version) = kinds::split_api_version(&self.api_version)?;
        kinds::by_gvk(group, version, &self.kind)?.schema()
    }

    /// Identifies an object of this kind without decoding the rest of it.
    pub fn reference(&self, json: &str) -> Result<ObjectReference, Error> {
        let Partial::<Identity> { metadata } = serde_json::from_str(json)?;
        Ok(ObjectReference {
            api_version: Some(self.api_version.clone()),
            kind: Some(self.kind.clone()),
            namespace: metadata.namespace,
            name: Some(metadata.name),
            uid: metadata.uid,
            resource_version: Some(metadata.resource_version),
            field_path: None,
        })
    }

    fn params(&self, limit: u32, continue_token: Option<String>) -> ListParams {
        ListParams {
            label_selector: self.selection.labels.clone(),
            field_selector: self.selection.fields.clone(),
            limit: Some(limit),
            continue_token,
            ..ListParams::default()
        }
    }

    /// The text of a [`Page`] of a consistent list.
    pub async fn page(&self, continue_token: Option<String>) -> Result<String, Error> {
        Ok(self.client.request_text(self.requests.list(&self.params(limits::LIST_PAGE, continue_token))?).await?)
    }

    async fn metadata_page(
        &self,
        limit: u32,
        continue_token: Option<String>,
    ) -> Result<Page<Partial<Identity>>, Error> {
        let mut request = self.requests.list_metadata(&self.params(limit, continue_token))?;
        request.headers_mut().insert(ACCEPT_OMITTED_HEADER, HeaderValue::from_static("true"));
        Ok(self.client.request(request).await?)
    }

    /// The resource version of a consistent list.
    pub async fn current_version(&self) -> Option<u64> {
        self.metadata_page(1, None).await.ok()?.version()?.parse().ok()
    }

    /// The resource version of each object in a consistent list, and that of the list.
    pub async fn versions(&self) -> Result<(BTreeMap<Key, u64>, u64), Error> {
        let (mut versions, mut continue_token) = (BTreeMap::new(), None);
        let mut list_version = None;
        loop {
            let page = self.metadata_page(limits::LIST_PAGE, continue_token).await?;
            list_version = list_version.or_else(|| page.version()?.parse().ok());
            for Partial { metadata } in page.items() {
                let key = Key::new(metadata.namespace.clone().unwrap_or_default(), metadata.name.clone());
                versions.insert(key, metadata.resource_version.parse::<u64>().unwrap_or(0));
            }
            continue_token = page.continue_token();
            if continue_token.is_none() {
                return Ok((versions, list_version.unwrap_or(0)));
            }
        }
    }

    /// A revision since which a consistent list shows no change of the kind, if the server reports one.
    pub async fn last_change(&self) -> Option<u64> {
        let request = self.requests.list_metadata(&self.params(1, None)).ok()?;
        let response = self.client.send(request.map(Into::into)).await.ok()?;
        response.headers().get(CHANGED_HEADER)?.to_str().ok()?.parse().ok()
    }

    /// Watches the changes after `version`. Without one, the watch begins with all objects (a streamed list).
    pub async fn watch(&self, version: Option<&str>) -> Result<Watch, Error> {
        let params = WatchParams {
            label_selector: self.selection.labels.clone(),
            field_selector: self.selection.fields.clone(),
            timeout: Some(limits::WATCH_SECONDS),
            bookmarks: true,
            send_initial_events: version.is_none(),
        };
        let mut request = self.requests.watch(&params, version.unwrap_or("0"))?;
        // Kubernetes 1.37 compresses each event on its own, and kube's client decompresses only the first.
        request.headers_mut().insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        request.headers_mut().insert(ACCEPT_OMITTED_HEADER, HeaderValue::from_static("true"));
        Ok(Watch(Box::pin(self.client.request_stream(request).await?)))
    }
}

/// The response to a watch request: one [`Event`] in each line.
pub(super) struct Watch(Pin<Box<dyn AsyncBufRead + Send>>);

impl Watch {
    /// `None` once the watch has ended, or has been silent for longer than the server may keep it open.
    pub async fn next_line(&mut self) -> Result<Option<String>, Error> {
        let mut line = String::new();
        let read = clock::timeout(limits::WATCH_SILENCE, self.0.read_line(&mut line)).await.unwrap_or(Ok(0))?;
        Ok((read > 0).then_some(line))
    }
}

/// A watch event.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Event<'a> {
    /// An object was added or modified.
    Applied(&'a str),
    Deleted(&'a str),
    /// Objects that exist, but that the server cannot read. See [`ACCEPT_OMITTED_HEADER`].
    Omitted(Vec<Key>),
    Bookmark {
        version: String,
        ends_list: bool,
    },
}

impl<'a> Event<'a> {
    pub fn parse(line: &'a str) -> Result<Self, Error> {
        #[derive(Deserialize)]
        #[serde(rename_all = "UPPERCASE")]
        enum Type {
            Added,
            Modified,
            Deleted,
            Omitted,
            Bookmark,
            Error,
        }
        #[derive(Deserialize)]
        struct Frame<'a> {
            r#type: Type,
            #[serde(borrow)]
            object: &'a RawValue,
        }

        let frame: Frame<'a> = serde_json::from_str(line)?;
        let object = frame.object.get();
        match frame.r#type {
            Type::Added | Type::Modified => Ok(Self::Applied(object)),
            Type::Deleted => Ok(Self::Deleted(object)),
            Type::Omitted => {
                let names: Vec<(String, String)> = serde_json::from_str(object)?;
                Ok(Self::Omitted(names.into_iter().map(|(namespace, name)| Key::new(namespace, name)).collect()))
            }
            Type::Bookmark => {
                let Partial::<ObjectMeta> { metadata } = serde_json::from_str(object)?;
                let version = metadata.resource_version.ok_or(Error::NoResourceVersion)?;
                let ends_list = metadata.annotations.is_some_and(|all| all.contains_key(INITIAL_EVENTS_END));
                Ok(Self::Bookmark { version, ends_list })
            }
            Type::Error => Err(Error::Status(serde_json::from_str(object)?)),
        }
    }
}
