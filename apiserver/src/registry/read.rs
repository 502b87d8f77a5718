//! Get and list, with upstream's resourceVersion semantics and pagination at a fixed revision.
//!
//! A consistent read takes a read barrier (ReadIndex) and then waits for the watch cache to reach that revision. Later
//! pages come from the cache while its recent events reach back far enough, and otherwise from the store's MVCC
//! history.
//!
//! Invariant: the cost of a page depends on the objects that it scans, not on those after it.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use pintle_api::kinds::Kind;
use pintle_api::selector::{Fields, Labels};
use pintle_api::status::{FieldError, Path, Status};
use pintle_proto::etcdserverpb::RangeRequest;
use pintle_store::StoreError;
use serde::{Deserialize, Serialize};

use super::{Registry, initializing, not_found, unreadable};
use crate::limits;
use crate::protocol::request::Query;
use crate::storage::encryption::Sealed;
use crate::storage::keys;
use crate::storage::transaction::status_of;
use crate::storage::watch_cache::{self, Behind, Interest, Object, Part};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum VersionMatch {
    #[default]
    Unset,
    NotOlderThan,
    Exact,
}

/// The selectors and paging options of a list, watch or deletecollection.
#[derive(Clone, Debug, Default)]
pub struct ListOptions {
    pub namespace: String,
    pub labels: Labels,
    pub fields: Fields,
    pub limit: usize,
    pub continue_token: String,
    pub resource_version: String,
    pub version_match: VersionMatch,
}

/// One page of a list.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// Revision the whole list is read at.
    pub revision: i64,
    pub objects: Vec<Arc<Object>>,
    /// Empty on the last page.
    pub continue_token: String,
    /// Objects after this page; only known without selectors.
    pub remaining: Option<i64>,
}

/// A continue token, in upstream's format. It is opaque to clients.
#[derive(Debug, Serialize, Deserialize, PartialEq)]
struct Token {
    v: String,
    /// Revision of the list; -1 for "the newest".
    rv: i64,
    /// Local key the next page starts after, with a NUL behind it.
    start: String,
    /// Number of remaining objects, if known, so that each page need not count them again. Upstream has no such field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    left: Option<i64>,
}

/// The start position of a page.
#[derive(Clone, Copy, Default)]
struct Start<'a> {
    after: Option<&'a str>,
    left: Option<i64>,
}

impl Start<'_> {
    /// Returns the number of objects after `page`, if the token carried a count.
    fn left_after(self, page: &Page) -> Option<i64> {
        self.left?.checked_sub(i64::try_from(page.objects.len()).ok()?).filter(|left| *left > 0)
    }
}

impl Page {
    /// Sets the continue token and the remaining item count.
    fn set_continue(&mut self, remaining: Option<i64>) {
        let last = self.objects.last().map_or("", |last| &last.key);
        (self.continue_token, self.remaining) = (Token::encode(self.revision, last, remaining), remaining);
    }
}

impl ListOptions {
    pub fn in_namespace(namespace: &str) -> Self {
        Self { namespace: namespace.into(), ..Self::default() }
    }

    /// # Errors
    /// 400 for selectors and numbers that cannot be read, 422 for a version match that makes no sense.
    pub fn of_query(kind: &Arc<Kind>, namespace: &str, query: &Query, watching: bool) -> Result<Self, Status> {
        let labels = Labels::parse(query.text("labelSelector"))
            .map_err(|error| Status::bad_request(format!("unable to parse requirement: {error}")))?;
        let version_match = match query.text("resourceVersionMatch") {
            "" => VersionMatch::Unset,
            "NotOlderThan" => VersionMatch::NotOlderThan,
            "Exact" => VersionMatch::Exact,
            other => {
                return Err(bad_match(FieldError::not_supported(&match_path(), other, &["Exact", "NotOlderThan", ""])));
            }
        };
        let options = Self {
            namespace: namespace.into(),
            labels,
            fields: Fields::parse(kind, query.text("fieldSelector"))?,
            limit: usize::try_from(query.number("limit")?.unwrap_or(0)).unwrap_or(0),
            continue_token: query.text("continue").into(),
            resource_version: query.text("resourceVersion").into(),
            version_match,
        };
        if !watching {
            options.check_match()?;
            query.number("timeoutSeconds")?;
            if !query.text("sendInitialEvents").is_empty() {
                let why = "sendInitialEvents is forbidden for list";
                return Err(bad_match(FieldError::forbidden(&Path::new("sendInitialEvents"), why)));
            }
        }
        options.version()?;
        Ok(options)
    }

    fn check_match(&self) -> Result<(), Status> {
        let forbidden = |why: &str| Err(bad_match(FieldError::forbidden(&match_path(), why)));
        match (self.version_match, self.resource_version.as_str(), self.continue_token.is_empty()) {
            (VersionMatch::Unset, ..) => Ok(()),
            (_, _, false) => forbidden("resourceVersionMatch is forbidden when continue is provided"),
            (_, "", _) => forbidden("resourceVersionMatch is forbidden unless resourceVersion is provided"),
            (VersionMatch::Exact, "0", _) => {
                forbidden("resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"")
            }
            _ => Ok(()),
        }
    }

    /// Returns the requested revision; 0 if unset or "any".
    pub fn version(&self) -> Result<i64, Status> {
        match self.resource_version.as_str() {
            "" => Ok(0),
            text => text.parse::<i64>().ok().filter(|version| *version >= 0).ok_or_else(|| {
                Status::bad_request(format!(
                    "Invalid value: {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
                ))
            }),
        }
    }

    /// The narrowest part of the kind that holds everything selected.
    pub fn interest(&self, kind: &Arc<Kind>) -> Interest {
        let namespace = match self.namespace.as_str() {
            "" => self.fields.exact("metadata.namespace").unwrap_or(""),
            namespace => namespace,
        };
        if let Some(name) = self.fields.exact("metadata.name")
            && (!kind.namespaced || !namespace.is_empty())
        {
            return Interest::Object(keys::local_key(if kind.namespaced { namespace } else { "" }, name).into());
        }
        if let (true, Some(node)) = (super::strategy::is_pod(kind), self.fields.exact("spec.nodeName"))
            && !node.is_empty()
        {
            return Interest::Node(node.into());
        }
        if namespace.is_empty() { Interest::All } else { Interest::Namespace(namespace.into()) }
    }

    /// Returns the maximum number of objects in a page.
    fn most(&self) -> usize {
        if self.limit == 0 { usize::MAX } else { self.limit }
    }

    pub fn selects_all(&self) -> bool {
        self.labels.is_everything() && self.fields.is_everything()
    }

    pub fn matches(&self, object: &Object) -> bool {
        (self.namespace.is_empty() || object.namespace() == self.namespace)
            && (self.labels.is_everything() || self.labels.holds_for(|name| object.label(name)))
            && match () {
                () if self.fields.is_everything() => true,
                () if object.is_custom() && !self.fields.is_about_metadata() => self.fields.matches(&object.tree()),
                () => self.fields.holds_for(|pointer| object.field(pointer).map(Into::into)),
            }
    }
}

fn match_path() -> Path {
    Path::new("resourceVersionMatch")
}

fn bad_match(error: FieldError) -> Status {
    Status::invalid("meta.k8s.io", "ListOptions", "", &[error])
}

impl Registry {
    /// Reads one object. A `resource_version` of "" means the most recent, "0" means any, and N means not older than N.
    ///
    /// # Errors
    /// 404; 504 if this server is too far behind.
    pub async fn get_at(
        &self,
        kind: &Arc<Kind>,
        namespace: &str,
        name: &str,
        resource_version: &str,
    ) -> Result<Arc<Object>, Status> {
        let options = ListOptions { resource_version: resource_version.into(), ..ListOptions::default() };
        self.reach_kind(kind, &options).await?;
        let interest = Interest::Object(keys::local_key(namespace, name).into());
        unreadable::check_none(&self.cache().unreadable_in(kind, &interest))?;
        let Some(object) = self.cache().get(kind, namespace, name) else {
            self.check_readable(kind, &interest)?;
            return Err(not_found(kind, name));
        };
        self.present(kind, object).await
    }

    /// Reads the newest version of one object.
    ///
    /// # Errors
    /// As [`Registry::get_at`].
    pub async fn get(&self, kind: &Arc<Kind>, namespace: &str, name: &str) -> Result<Arc<Object>, Status> {
        self.get_at(kind, namespace, name, "").await
    }

    /// Waits until the cache has everything that was written before. Controllers call it before they read the cache.
    pub(crate) async fn catch_up(&self) -> Result<(), Status> {
        let revision = self.inner.store.read_barrier().await.map_err(|error| status_of(&error))?;
        self.cache().wait(revision, limits::CACHE_WAIT).await.map(|_| ()).map_err(|behind| Status::timeout(behind, 1))
    }

    /// Waits until the cache has reached the revision that `options` require.
    pub(crate) async fn reach(&self, options: &ListOptions) -> Result<(), Status> {
        let asked = match options.resource_version.as_str() {
            "" => self.inner.store.read_barrier().await.map_err(|error| status_of(&error))?,
            _ => options.version()?,
        };
        match self.cache().wait(asked, limits::CACHE_WAIT).await {
            Ok(_) => Ok(()),
            Err(Behind { current: 0, .. }) => Err(initializing()),
            Err(Behind { asked, current }) => {
                Err(Status::too_large_resource_version(revision(asked), revision(current)))
            }
        }
    }

    /// Like [`Registry::reach`], and also waits until the cache holds `kind`.
    pub(crate) async fn reach_kind(&self, kind: &Kind, options: &ListOptions) -> Result<(), Status> {
        self.reach(options).await?;
        self.cache().wait_for_kind(kind, limits::CACHE_WAIT).await.then_some(()).ok_or_else(initializing)
    }

    /// Lists a kind.
    ///
    /// # Errors
    /// 400 for a bad token, 410 for a revision that is compacted, 504 if this server is too far behind.
    pub async fn list(&self, kind: &Arc<Kind>, options: &ListOptions) -> Result<Page, Status> {
        if self.selects_presented(kind, options) {
            return self.list_presented(kind, options).await;
        }
        let mut page = self.page(kind, options).await?;
        page.objects = self.present_all(kind, page.objects).await?;
        Ok(page)
    }

    /// Returns true if the selectors must run after conversion: fields differ between versions, and a conversion
    /// webhook may also change labels.
    fn selects_presented(&self, kind: &Arc<Kind>, options: &ListOptions) -> bool {
        let is_converted = || self.served().definition(kind).is_some_and(|definition| definition.webhook.is_some());
        kind.rules().is_some()
            && (!options.fields.is_about_metadata() || (!options.labels.is_everything() && is_converted()))
    }

    /// Like [`Registry::list`], but converts each object before it applies the selectors.
    async fn list_presented(&self, kind: &Arc<Kind>, options: &ListOptions) -> Result<Page, Status> {
        let limit = options.most();
        let mut step = ListOptions { labels: Labels::default(), fields: Fields::default(), ..options.clone() };
        if options.limit > 0 {
            step.limit = options.limit.max(limits::PRESENTED_STEP);
        }
        let mut selected = Page::default();
        loop {
            let page = self.page(kind, &step).await?;
            selected.revision = page.revision;
            for object in self.present_all(kind, page.objects).await? {
                if !options.matches(&object) {
                    continue;
                }
                if selected.objects.len() == limit {
                    selected.set_continue(None);
                    return Ok(selected);
                }
                selected.objects.push(object);
            }
            if page.continue_token.is_empty() {
                return Ok(selected);
            }
            step.continue_token = page.continue_token;
            (step.resource_version, step.version_match) = (String::new(), VersionMatch::Unset);
        }
    }

    async fn page(&self, kind: &Arc<Kind>, options: &ListOptions) -> Result<Page, Status> {
        if !options.continue_token.is_empty() {
            return self.next_page(kind, options).await;
        }
        let version = options.version()?;
        let exact = match options.version_match {
            VersionMatch::Exact => true,
            VersionMatch::NotOlderThan => false,
            VersionMatch::Unset => options.limit > 0 && version > 0,
        };
        self.reach_kind(kind, options).await?;
        if exact {
            return self.page_at(kind, options, version, Start::default()).await;
        }
        self.newest_page(kind, options, None)
    }

    fn newest_page(&self, kind: &Arc<Kind>, options: &ListOptions, after: Option<&str>) -> Result<Page, Status> {
        let interest = options.interest(kind);
        let page = match self.cached_page(kind, options, self.cache().revision(), Start { after, left: None }) {
            Some(page) => page,
            // A custom resource without objects, or a kind whose events have been dropped meanwhile.
            None => {
                let unknown = || Status::method_not_supported(kind.group(), kind.resource(), "list");
                let all = self.cache().snapshot(kind, &interest, after).ok_or_else(unknown)?;
                let selected = all.objects.into_iter().filter(|object| options.matches(object)).collect();
                cut(options, all.revision, selected, |_, beyond| Some(beyond))
            }
        };
        self.check_readable(kind, &interest)?;
        Ok(page)
    }

    /// A page as of `version`, if the cache reaches back to it.
    fn cached_page(&self, kind: &Arc<Kind>, options: &ListOptions, version: i64, start: Start<'_>) -> Option<Page> {
        let (cache, interest, limit) = (self.cache(), &options.interest(kind), options.most());
        // Read one object beyond the limit, to learn whether another page follows.
        let (mut selected, mut most) = (Vec::new(), limit.saturating_add(1));
        let mut after = start.after.map(Box::<str>::from);
        while selected.len() <= limit {
            let step = cache.objects_at(kind, &Part { interest, after: after.as_deref() }, version, most)?;
            let is_last = step.len() < most;
            after = step.last().map(|last| last.key.clone());
            selected.extend(step.into_iter().filter(|object| options.matches(object)));
            if is_last {
                break;
            }
            most = most.saturating_mul(4);
        }
        Some(cut(options, version, selected, |page, _| {
            let rest = Part { interest, after: page.objects.last().map(|last| &*last.key) };
            start.left_after(page).or_else(|| cache.count_at(kind, &rest, version)?.try_into().ok())
        }))
    }

    async fn next_page(&self, kind: &Arc<Kind>, options: &ListOptions) -> Result<Page, Status> {
        if !matches!(options.resource_version.as_str(), "" | "0") {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
        }
        let token = Token::decode(&options.continue_token)
            .ok_or_else(|| Status::bad_request("continue key is not valid: illegal base64 or JSON"))?;
        let after = token.start.trim_end_matches('\0');
        if token.rv > 0 {
            return self.page_at(kind, options, token.rv, Start { after: Some(after), left: token.left }).await;
        }
        // An inconsistent continue token: return the rest at the current revision.
        self.reach_kind(kind, &ListOptions::default()).await?;
        self.newest_page(kind, options, Some(after))
    }

    /// A page as of `version`.
    async fn page_at(
        &self,
        kind: &Arc<Kind>,
        options: &ListOptions,
        version: i64,
        start: Start<'_>,
    ) -> Result<Page, Status> {
        // The store's compaction decides whether a superseded revision has expired, so that all servers agree.
        // As upstream, that holds even if this kind has not changed since.
        let is_kept = version >= self.inner.store.compact_revision() || version >= self.cache().revision();
        if is_kept && let Some(page) = self.cached_page(kind, options, version, start) {
            self.check_readable(kind, &options.interest(kind))?;
            return Ok(page);
        }
        let after = start.after;
        let expired = || match after {
            Some(after) => Status::expired_continue(Token::encode(-1, after, None)),
            None => Status::expired(format!("The provided resource version {version} is too old")),
        };
        let first = after.map_or_else(
            || keys::store_key(kind, &options.namespace, ""),
            |after| format!("{}/{after}\0", kind.storage_prefix()),
        );
        let end = match options.namespace.as_str() {
            "" => format!("{}0", kind.storage_prefix()),
            namespace => format!("{}/{namespace}0", kind.storage_prefix()),
        };
        self.history(options, version, start, (first.into(), end.into())).await.map_err(|error| match error {
            Unread::Store(StoreError::Compacted { .. }) => expired(),
            Unread::Store(StoreError::FutureRevision) => Status::too_large_resource_version(revision(version), 0),
            Unread::Store(other) => status_of(&other),
            Unread::Sealed(sealed) => Status::from(&sealed),
        })
    }

    /// Reads from the store's history until a page is full.
    async fn history(
        &self,
        options: &ListOptions,
        version: i64,
        start: Start<'_>,
        (mut key, end): (Bytes, Bytes),
    ) -> Result<Page, Unread> {
        let want = if options.limit == 0 { usize::MAX } else { options.limit.min(limits::LIST_PAGE) };
        let mut page = Page { revision: version, ..Page::default() };
        loop {
            let request = RangeRequest {
                key: key.clone(),
                range_end: end.clone(),
                revision: version,
                limit: limits::PAGE_KEYS,
                ..RangeRequest::default()
            };
            let response = self.inner.store.page(request).await.map_err(Unread::Store)?;
            let mut seen = 0;
            for kv in &response.kvs {
                seen += 1;
                let object = watch_cache::feed::object(&self.cache().encryption, kv).await.map_err(Unread::Sealed)?;
                page.objects.extend(object.filter(|object| options.matches(object)));
                if page.objects.len() == want {
                    break;
                }
            }
            let Some(last) = response.kvs[..seen].last() else { return Ok(page) };
            key = watch_cache::feed::after(&last.key);
            if page.objects.len() == want && (response.more || seen < response.kvs.len()) {
                let mut remaining = start.left_after(&page).filter(|_| options.selects_all());
                if options.selects_all() && remaining.is_none() {
                    let rest = RangeRequest {
                        key,
                        range_end: end,
                        revision: version,
                        count_only: true,
                        ..RangeRequest::default()
                    };
                    remaining = Some(self.inner.store.range(rest).await.map_err(Unread::Store)?.count);
                }
                page.set_continue(remaining);
                return Ok(page);
            }
            if !response.more {
                return Ok(page);
            }
        }
    }
}

/// An error in reading the store's history.
enum Unread {
    Store(StoreError),
    Sealed(Sealed),
}

fn revision(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Truncates `selected` to the limit. `count` returns the number of remaining objects, given how many were cut off.
fn cut(
    options: &ListOptions,
    revision: i64,
    mut selected: Vec<Arc<Object>>,
    count: impl FnOnce(&Page, i64) -> Option<i64>,
) -> Page {
    let beyond = i64::try_from(selected.len().saturating_sub(options.most())).unwrap_or(i64::MAX);
    selected.truncate(options.most());
    let mut page = Page { revision, objects: selected, ..Page::default() };
    if beyond > 0 {
        page.set_continue(if options.selects_all() { count(&page, beyond) } else { None });
    }
    page
}

impl Token {
    fn encode(revision: i64, after: &str, left: Option<i64>) -> String {
        let token = Self { v: "meta.k8s.io/v1".into(), rv: revision, start: format!("{after}\0"), left };
        BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(&token).unwrap_or_default())
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?;
        let token: Self = serde_json::from_slice(&bytes).ok()?;
        let plausible = token.v == "meta.k8s.io/v1" && token.rv >= -1 && !token.start.contains("..");
        plausible.then_some(token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continue_token_round_trips_and_invalid_tokens_are_rejected() {
        let text = Token::encode(7, "default/web", None);
        assert_eq!(
            Token::decode(&text),
            Some(Token { v: "meta.k8s.io/v1".into(), rv: 7, start: "default/web\0".into(), left: None })
        );
        for bad in ["", "x", "e30", "eyJ2IjoiYSIsInJ2IjoxLCJzdGFydCI6IiJ9"] {
            assert_eq!(Token::decode(bad), None, "{bad}");
        }
    }
}
