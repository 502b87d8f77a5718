//! Audit logging: records requests and their outcomes as `audit.k8s.io` events.
//!
//! If there is a policy, [`Audit::begin`] creates a task-local [`Record`] for a request. Any code that handles the
//! request adds to it with the functions of this module, such as [`annotate`]. Without a policy, only impersonated
//! requests have a record, for [`impersonator`]. Objects appear in events only at the levels that require them.
//!
//! Invariant: a request that the policy selects gets a final event, even if its client cancels it.

mod backend;
mod budget;
mod client;
mod default_policy;
mod event;
mod limits;
mod log;
mod options;
mod policy;
mod sink;
#[cfg(test)]
mod tests;
mod webhook;

use std::path::PathBuf;
use std::sync::Arc;
use std::{fmt, io};

use axum::body::to_bytes;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use jiff::Timestamp;
use parking_lot::Mutex;
use pintle_api::codec::{self, Encoding};
use pintle_api::status::{Status, aggregate};
use pintle_base::clock;
use pintle_base::task::Group;
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::{TaskTracker, TaskTrackerToken};

use crate::config_file::{FileError, Text};
use crate::protocol::response_body;
use crate::types::{Body, Request, RequestInfo, Response, UserInfo, identities};
use crate::webhook::{Client, Target};
use backend::Backend;
use client::{AUDIT_ID, ClientInfo};
use default_policy::{Origin, Selection};
use event::{Event, ObjectRef};
pub use options::Options;
use policy::{Level, Policy, Stage};
use sink::Retained;
pub use sink::Sink;

const IMPERSONATE_USER: HeaderName = HeaderName::from_static("impersonate-user");
/// The extra with which a mounted route's user carries the impersonator into the API requests that the route makes.
const IMPERSONATOR: &str = "pintle.io/impersonator";

/// Cheap to clone. The default records nothing.
#[derive(Clone, Default)]
pub struct Audit {
    inner: Option<Arc<Inner>>,
}

#[derive(Default)]
struct Inner {
    rules: Rules,
    backends: Vec<Backend>,
    retained: Option<Retained>,
    /// The requests that have a record.
    requests: TaskTracker,
}

#[derive(Default)]
enum Rules {
    #[default]
    Off,
    BuiltIn,
    File(Policy),
}

/// An error in starting the audit backends.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{0}")]
    Flag(String),
    #[error("open the audit log {}", path.display())]
    Log {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl Audit {
    /// Starts the backends in `options`. Without a policy nothing is recorded.
    ///
    /// # Errors
    /// [`StartError`] if a file or flag is invalid.
    pub fn start(options: &Options, group: &Group) -> Result<Self, StartError> {
        Self::start_with_sink(options, None, group)
    }

    /// Like [`Audit::start`], and also sends the events to `sink`.
    ///
    /// # Errors
    /// As [`Audit::start`].
    pub fn start_with_sink(options: &Options, sink: Option<Sink>, group: &Group) -> Result<Self, StartError> {
        options.check_policy_is_set().map_err(StartError::Flag)?;
        let Some(path) = &options.audit_policy_file else { return Ok(Self::default()) };
        let text = Text::read(path)?;
        let policy: Policy = text.document(policy::KIND, &policy::VERSIONS)?;
        let errors = policy.check();
        if !errors.is_empty() {
            return Err(text.refuse(aggregate(&errors)).into());
        }
        Self::start_backends(Rules::File(policy), options, sink, group)
    }

    /// Internal. Like [`Audit::start_with_sink`], with the built-in policy unless `options` name a policy file.
    ///
    /// # Errors
    /// As [`Audit::start`].
    #[doc(hidden)]
    pub fn start_with_default_policy(options: &Options, sink: Option<Sink>, group: &Group) -> Result<Self, StartError> {
        if options.audit_policy_file.is_some() {
            return Self::start_with_sink(options, sink, group);
        }
        Self::start_backends(Rules::BuiltIn, options, sink, group)
    }

    fn start_backends(rules: Rules, options: &Options, sink: Option<Sink>, group: &Group) -> Result<Self, StartError> {
        let requests = TaskTracker::new();
        let stop = stop_after(requests.clone(), group);

        let mut backends = Vec::new();
        if let Some(path) = &options.audit_log_path {
            let queue_options = options.log().map_err(StartError::Flag)?;
            let files =
                log::Files::open(path, options).map_err(|source| StartError::Log { path: path.clone(), source })?;
            let (backend, entries) = Backend::new("log", queue_options);
            group.spawn("audit-log", log::run(files, entries, stop.clone()));
            backends.push(backend);
        }
        if let Some(path) = &options.audit_webhook_config_file {
            let (queue_options, sending) = options.webhook().map_err(StartError::Flag)?;
            let webhook =
                webhook::Webhook { client: Client::external(), target: Target::of_kubeconfig(path)?, sending };
            let (backend, entries) = Backend::new("webhook", queue_options);
            group.spawn("audit-webhook", webhook::run(webhook, entries, stop.clone()));
            backends.push(backend);
        }
        let retained = sink.map(|sink| Retained::start(&sink, matches!(rules, Rules::BuiltIn), group, &stop));

        if backends.is_empty() && retained.is_none() {
            tracing::warn!("no audit event is recorded; set `records: audit-size`, audit-log-path or an audit webhook");
            return Ok(Self::default());
        }
        Ok(Self { inner: Some(Arc::new(Inner { rules, backends, retained, requests })) })
    }

    /// Starts the record of a request, if auditing is enabled or the request uses impersonation.
    pub(crate) fn begin(&self, request: &Request) -> Option<Arc<Record>> {
        let inner = match &self.inner {
            Some(inner) => Arc::clone(inner),
            None if claims_impersonation(request.headers()) => Arc::default(),
            None => return None,
        };
        let client = ClientInfo::of(request.uri(), request.headers(), request.extensions());
        Some(Arc::new(Record::new(inner, client)))
    }

    /// Whether a request needs no record unless it is refused. A record would cost several percent of a cached read.
    pub(crate) fn defers(&self, headers: &HeaderMap, info: &RequestInfo) -> bool {
        self.inner.as_ref().is_some_and(|inner| matches!(inner.rules, Rules::BuiltIn))
            && default_policy::is_routine_read(info)
            && !claims_impersonation(headers)
    }

    /// Records that authentication or authorization has failed, if the request's record [was deferred](Self::defers).
    pub(crate) async fn record_refusal(
        &self,
        parts: &Parts,
        user: Option<&UserInfo>,
        info: &RequestInfo,
        status: &Status,
    ) {
        let Some(inner) = self.inner.clone() else { return };
        if !self.defers(&parts.headers, info) {
            return;
        }

        let client = ClientInfo::of(&parts.uri, &parts.headers, &parts.extensions);
        let record = Record::new(inner, client);
        record.evaluate(user, info);
        {
            let mut state = record.state.lock();
            state.event.level = Level::Metadata;
            state.refuse(status);
            if status.code == 403 {
                state.event.annotations.insert("authorization.k8s.io/decision".into(), "forbid".into());
            }
        }
        record.reach(if user.is_some() { Stage::ResponseComplete } else { Stage::ResponseStarted }).await;
    }
}

fn claims_impersonation(headers: &HeaderMap) -> bool {
    headers.contains_key(IMPERSONATE_USER) || headers.contains_key(identities::IMPERSONATOR)
}

/// Returns the token that stops the backends. They must outlast the requests that a stopping server still completes.
fn stop_after(requests: TaskTracker, group: &Group) -> CancellationToken {
    let stop = CancellationToken::new();
    let guard = stop.clone().drop_guard();
    let stopping = group.token();

    group.spawn("audit-drain", async move {
        stopping.cancelled().await;
        requests.close();
        if clock::timeout(crate::limits::DRAIN.saturating_sub(backend::LINGER), requests.wait()).await.is_err() {
            tracing::warn!(
                requests = requests.len(),
                "stopping with open requests, whose last audit event may be lost"
            );
        }
        drop(guard);
    });
    stop
}

impl Inner {
    /// Sends an event to the backends that may block. False if the request must fail.
    async fn send(&self, event: &Event) -> bool {
        let mut is_stored = true;
        for backend in &self.backends {
            is_stored &= backend.take(event).await;
        }
        is_stored
    }
}

/// The audit context of a request in flight.
pub(crate) struct Record {
    inner: Arc<Inner>,
    state: Mutex<State>,
    _in_flight: TaskTrackerToken,
}

struct State {
    event: Event,
    omitted: Vec<Stage>,
    omit_managers: bool,
    /// The original user, if the request uses impersonation.
    asker: Option<UserInfo>,
    client: ClientInfo,
    nobody: bool,
    /// The level is `None`, unless the response is a refusal.
    records_refusal: bool,
    /// The last stage has been reached.
    is_finished: bool,
}

tokio::task_local! {
    static CURRENT: Arc<Record>;
}

/// Returns the record of the current task's request.
pub(crate) fn current() -> Option<Arc<Record>> {
    CURRENT.try_with(Arc::clone).ok()
}

/// Runs `work` and returns the audit annotations that it added, for tests.
#[cfg(test)]
pub(crate) async fn noted<F: Future>(work: F) -> (F::Output, std::collections::BTreeMap<String, String>) {
    let record = Arc::new(Record::new(Arc::default(), ClientInfo::default()));
    let output = record.during(work).await;
    let notes = record.state.lock().event.annotations.clone();
    (output, notes)
}

fn change(change: impl FnOnce(&mut State)) {
    let _ = CURRENT.try_with(|record| change(&mut record.state.lock()));
}

/// Adds an annotation to the current request's events. The first value for a name wins. The arguments are formatted
/// only if there is a record.
pub fn annotate(name: impl fmt::Display, value: impl fmt::Display) {
    change(|state| {
        state.event.annotations.entry(name.to_string()).or_insert_with(|| value.to_string());
    });
}

/// Records that `asker` impersonates another user in this request.
pub(crate) fn impersonated_by(asker: &UserInfo) {
    change(|state| state.asker = Some(asker.clone()));
}

/// Returns the name of the user who really makes the current request as `user`, if that is impersonated.
pub(crate) fn impersonator(user: &UserInfo) -> Option<String> {
    match impersonating_user(user) {
        Some(impersonator) => Some(impersonator.name),
        None => user.extra.get(IMPERSONATOR).and_then(|names| names.first()).cloned(),
    }
}

/// Returns the authenticated user of the current task's request, if that impersonates `user`.
pub(crate) fn impersonating_user(user: &UserInfo) -> Option<UserInfo> {
    let mut found = None;
    change(|state| {
        if state.event.impersonated_user.as_ref().is_some_and(|impersonated| impersonated.name == user.name) {
            found = Some(state.event.user.clone());
        }
    });
    found
}

/// Returns `user` such that [`impersonator`] also works in other tasks and on other servers.
pub(crate) fn with_impersonator(mut user: UserInfo) -> UserInfo {
    if let Some(name) = impersonator(&user) {
        user.extra.insert(IMPERSONATOR.to_owned(), vec![name]);
    }
    user
}

/// Records the verb that permitted a constrained impersonation.
pub(crate) fn impersonation_constrained(verb: &str) {
    change(|state| state.event.authentication_metadata = Some(serde_json::json!({ "impersonationConstraint": verb })));
}

/// Records the object in the request body.
pub(crate) fn requested(object: &Value) {
    change(|state| {
        if let Some(named) = &mut state.event.object_ref {
            named.complete(object);
        }
        if state.event.level >= Level::Request {
            state.event.request_object = Some(state.shown(object.clone()));
        }
    });
}

/// Records the name under which the request creates its object, which may be a generated one. With a policy file,
/// events stay as upstream's, which lack it.
pub(crate) fn creating(resource: &str, name: &str) {
    let _ = CURRENT.try_with(|record| {
        if matches!(record.inner.rules, Rules::BuiltIn)
            && let Some(object) = &mut record.state.lock().event.object_ref
            && object.resource == resource
        {
            name.clone_into(&mut object.name);
        }
    });
}

/// Records the patch in the request body.
pub(crate) fn patched(patch: &Arc<Value>) {
    change(|state| {
        if state.event.level >= Level::Request {
            state.event.request_object = Some(Arc::clone(patch));
        }
    });
}

/// Records the status with which the request fails.
pub(crate) fn refused(status: &Status) {
    change(|state| state.refuse(status));
}

impl State {
    fn new(client: ClientInfo) -> Self {
        Self {
            event: Event::new("".into(), now()),
            omitted: Vec::new(),
            omit_managers: false,
            asker: None,
            client,
            nobody: false,
            records_refusal: false,
            is_finished: false,
        }
    }

    fn origin(&self) -> Origin {
        if self.event.impersonated_user.is_some() { Origin::Impersonation } else { self.client.origin() }
    }

    fn refuse(&mut self, status: &Status) {
        let mut recorded = event::response_status(status);
        if self.nobody {
            recorded["message"] = match self.client.attempted() {
                "" => "Authentication failed, no credentials provided".into(),
                means => format!("Authentication failed, attempted: {means}").into(),
            };
        }
        self.event.response_status = Some(recorded);
    }

    fn shown(&self, mut object: Value) -> Arc<Value> {
        if self.omit_managers {
            event::without_managers(&mut object);
        }
        Arc::new(object)
    }
}

impl Record {
    fn new(inner: Arc<Inner>, client: ClientInfo) -> Self {
        Self { _in_flight: inner.requests.token(), inner, state: Mutex::new(State::new(client)) }
    }

    /// Runs `work` with this as the task's current record.
    pub async fn during<F: Future>(self: &Arc<Self>, work: F) -> F::Output {
        CURRENT.scope(Arc::clone(self), work).await
    }

    /// Records the user and request attributes, and emits the `RequestReceived` event.
    ///
    /// # Errors
    /// 500 if a `blocking-strict` backend cannot store the event.
    pub async fn received(&self, user: &UserInfo, info: &RequestInfo) -> Result<(), Status> {
        self.evaluate(Some(user), info);
        match self.reach(Stage::RequestReceived).await {
            true => Ok(()),
            false => Err(Status::internal("failed to store audit event")),
        }
    }

    /// Records a request whose authentication or impersonation failed. The latter is a request of the original user.
    ///
    /// # Errors
    /// As [`received`](Self::received).
    pub async fn received_but_refused(&self, info: &RequestInfo) -> Result<(), Status> {
        let asker = self.state.lock().asker.take();
        if let Some(asker) = asker {
            return self.received(&asker, info).await;
        }
        self.evaluate(None, info);
        Ok(())
    }

    fn evaluate(&self, user: Option<&UserInfo>, info: &RequestInfo) {
        let state = &mut *self.state.lock();
        let event = &mut state.event;
        let user = user.cloned().unwrap_or_default();
        state.nobody = user.name.is_empty();
        match state.asker.take() {
            Some(asker) => (event.user, event.impersonated_user) = (asker, Some(user)),
            None => event.user = user,
        }
        event.verb.clone_from(&info.verb);
        event.object_ref = info.is_resource.then(|| ObjectRef::of(info));

        match &self.inner.rules {
            Rules::Off => (),
            Rules::File(policy) => {
                let verdict = policy.evaluate(&event.user, info);
                event.level = verdict.level;
                state.omitted = verdict.omitted;
                state.omit_managers = verdict.omit_managers;
            }
            Rules::BuiltIn => match default_policy::select(&state.event.user, state.origin(), info) {
                Selection::Always => {
                    state.event.level = Level::Metadata;
                    // A strict backend can stop a request only at this stage.
                    if !self.inner.backends.iter().any(Backend::is_strict) {
                        state.omitted = vec![Stage::RequestReceived];
                    }
                }
                Selection::IfRefused => state.records_refusal = true,
                Selection::Never => (),
            },
        }
    }

    /// Sends the event of a stage. False if the request must fail.
    async fn reach(&self, stage: Stage) -> bool {
        let Some(event) = self.advance(stage) else { return true };
        if !self.state.lock().is_finished {
            return self.inner.send(&event).await;
        }

        // No event follows this one, so a client that leaves must not cancel it.
        let inner = Arc::clone(&self.inner);
        tokio::spawn(async move { inner.send(&event).await }).await.unwrap_or(false)
    }

    /// Retains the event of a stage, and returns it if other backends need it too.
    fn advance(&self, stage: Stage) -> Option<Box<Event>> {
        let state = &mut *self.state.lock();
        // As upstream, a failed authentication has only one stage.
        state.is_finished = state.nobody || matches!(stage, Stage::ResponseComplete | Stage::Panic);
        if state.event.level == Level::None || state.omitted.contains(&stage) {
            return None;
        }

        state.client.describe(&mut state.event);
        if matches!(self.inner.rules, Rules::BuiltIn) {
            state.event.omit_error_text();
        }
        state.event.stage = stage;
        state.event.reached = if stage == Stage::RequestReceived { state.event.received } else { now() };
        if let Some(retained) = &self.inner.retained {
            retained.take(&state.event);
        }
        (!self.inner.backends.is_empty()).then(|| Box::new(state.event.clone()))
    }

    /// Emits the `Panic` event.
    pub async fn panicked(&self, status: &Status) {
        self.state.lock().refuse(status);
        self.reach(Stage::Panic).await;
        self.state.lock().event.level = Level::None;
    }

    /// Records the status of a request that failed outside its handler.
    pub fn failed(&self, status: &Status) {
        self.state.lock().refuse(status);
    }

    /// Emits the response events; for a stream, at its start and at its end. The response object is recorded only if it
    /// is `ours`, because an aggregated server's body may be endless.
    pub async fn observe_response(self: Arc<Self>, mut response: Response, streams: bool, ours: bool) -> Response {
        let (level, nobody) = {
            let state = &mut *self.state.lock();
            let code = response.status().as_u16();
            if state.records_refusal && matches!(code, 401 | 403) {
                state.event.level = Level::Metadata;
            }
            // An ID would find no event.
            if state.event.level == Level::None && !matches!(self.inner.rules, Rules::File(_)) {
                return response;
            }

            state.client.describe(&mut state.event);
            state.event.response_status.get_or_insert_with(|| event::plain_status(code));
            if let Ok(id) = HeaderValue::from_bytes(state.event.id.as_bytes()) {
                response.headers_mut().insert(AUDIT_ID, id);
            }
            (state.event.level, state.nobody)
        };
        if level == Level::None {
            return response;
        }
        if streams || nobody {
            self.reach(Stage::ResponseStarted).await;
            return if nobody { response } else { self.complete_stream(response).await };
        }
        if ours && level >= Level::RequestResponse {
            response = self.read(response).await;
        }
        self.reach(Stage::ResponseComplete).await;
        response
    }

    /// Makes the `ResponseComplete` event follow the end of a stream. If the client ends it, `drop` emits the event.
    async fn complete_stream(self: Arc<Self>, mut response: Response) -> Response {
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            response.extensions_mut().insert(response_body::UpgradeGuard { _guard: self });
            return response;
        }

        let complete = async move {
            self.reach(Stage::ResponseComplete).await;
        };
        response_body::before_end_of(response, complete).await
    }

    async fn read(&self, response: Response) -> Response {
        // The parsed copy is several times larger than the body, and is not charged to the user.
        if response_body::buffered_bytes(&response).is_none_or(|bytes| bytes > crate::limits::AUDITED_RESPONSE_BYTES) {
            self.state.lock().event.annotations.insert(event::TRUNCATED.into(), "true".into());
            return response;
        }
        let (parts, body) = response.into_parts();
        let Ok(body) = to_bytes(body, usize::MAX).await else { return Response::from_parts(parts, Body::empty()) };
        let media_type = parts.headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("");
        let object = match Encoding::of_media_type(media_type) {
            Some(Encoding::Json) => codec::parse_untrusted(&body).ok(),
            Some(Encoding::Yaml) => codec::parse(Encoding::Yaml, &body).ok(),
            Some(Encoding::Protobuf) => codec::decode_any_protobuf(&body).ok(),
            None => None,
        };
        let state = &mut *self.state.lock();
        state.event.response_object = object.map(|object| state.shown(object));
        Response::from_parts(parts, Body::from(body))
    }
}

/// Emits the `ResponseComplete` event of an upgraded connection, or of a cancelled request, whose write may still be
/// committed.
impl Drop for Record {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        if state.is_finished || state.event.level == Level::None {
            return;
        }
        if state.event.response_status.is_none() {
            state.refuse(&Status::timeout("the request was cancelled, and its outcome is unknown", 0));
        }

        if let Some(event) = self.advance(Stage::ResponseComplete)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let inner = Arc::clone(&self.inner);
            runtime.spawn(async move { inner.send(&event).await });
        }
    }
}

fn now() -> Timestamp {
    Timestamp::try_from(clock::wall()).unwrap_or_default()
}
