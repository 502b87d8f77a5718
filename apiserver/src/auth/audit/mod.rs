//! Audit logging: records requests and their outcomes as `audit.k8s.io` events.
//!
//! If there is a policy, [`Audit::begin`] creates a task-local [`Record`] for a request. Any code that handles the
//! request adds to it with the functions of this module, such as [`annotate`]. Without a policy there is no record and
//! no cost. Objects appear in events only at the levels that require them.

mod backend;
mod event;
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
use http::header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;
use parking_lot::Mutex;
use pintle_api::codec::{self, Encoding};
use pintle_api::status::{Status, aggregate};
use pintle_base::task::Group;
use pintle_base::{clock, rng};
use serde_json::Value;

use crate::config_file::{FileError, Text};
use crate::limits;
use crate::protocol::response_body;
use crate::types::{Body, PeerAddr, PeerCerts, Request, RequestInfo, Response, UserInfo};
use crate::webhook::{Client, Target};
use backend::Backend;
use event::{Event, ObjectRef};
pub use options::Options;
use policy::{Level, Policy, Stage};
pub use sink::Sink;

/// The header with a request's audit ID, chosen by the client or else by the server.
const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");
/// Longest user agent that is recorded. Upstream's figure.
const AGENT_BYTES: usize = 1024;
/// Longest audit ID that a client may choose.
const ID_BYTES: usize = 256;

/// Cheap to clone. The default records nothing.
#[derive(Clone, Default)]
pub struct Audit {
    inner: Option<Arc<Inner>>,
}

struct Inner {
    policy: Policy,
    backends: Vec<Backend>,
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
        let mut backends = Vec::new();
        if let Some(path) = &options.audit_log_path {
            let queue_options = options.log().map_err(StartError::Flag)?;
            let files =
                log::Files::open(path, options).map_err(|source| StartError::Log { path: path.clone(), source })?;
            let (backend, entries) = Backend::new("log", queue_options);
            group.spawn("audit-log", log::run(files, entries, group.token()));
            backends.push(backend);
        }
        if let Some(path) = &options.audit_webhook_config_file {
            let (queue_options, sending) = options.webhook().map_err(StartError::Flag)?;
            let webhook =
                webhook::Webhook { client: Client::external(), target: Target::of_kubeconfig(path)?, sending };
            let (backend, entries) = Backend::new("webhook", queue_options);
            group.spawn("audit-webhook", webhook::run(webhook, entries, group.token()));
            backends.push(backend);
        }
        if let Some(sink) = sink {
            let (backend, entries) = Backend::new("kept", sink::QUEUE_OPTIONS);
            group.spawn("audit-kept", sink::run(sink, entries, group.token()));
            backends.push(backend);
        }
        Ok(Self { inner: (!backends.is_empty()).then(|| Arc::new(Inner { policy, backends })) })
    }

    /// Starts the record of a request, if auditing is enabled.
    pub(crate) fn begin(&self, request: &Request) -> Option<Arc<Record>> {
        let inner = Arc::clone(self.inner.as_ref()?);
        let headers = request.headers();
        let chosen = headers.get(AUDIT_ID).and_then(|id| id.to_str().ok()).filter(|id| !id.is_empty());
        let id = chosen.map_or_else(rng::uuid, |id| id.chars().take(ID_BYTES).collect());
        let mut event = Event::new(id.into(), now());
        event.uri = request.uri().path_and_query().map(ToString::to_string).unwrap_or_default();
        event.user_agent = agent(headers);
        event.sources = sources(headers, request.extensions().get::<PeerAddr>());
        let attempted = attempted(headers, request.extensions().get::<PeerCerts>());
        let state = State { event, attempted, ..State::default() };
        Some(Arc::new(Record { inner, state: Mutex::new(state) }))
    }
}

/// The audit context of a request in flight.
pub(crate) struct Record {
    inner: Arc<Inner>,
    state: Mutex<State>,
}

struct State {
    event: Event,
    omitted: Vec<Stage>,
    omit_managers: bool,
    /// The original user, if the request uses impersonation.
    asker: Option<UserInfo>,
    /// The authentication method that the client attempted.
    attempted: &'static str,
    nobody: bool,
}

impl Default for State {
    fn default() -> Self {
        Self {
            event: Event::new("".into(), Timestamp::default()),
            omitted: Vec::new(),
            omit_managers: false,
            asker: None,
            attempted: "",
            nobody: false,
        }
    }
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
    let inner = Arc::new(Inner { policy: Policy::default(), backends: Vec::new() });
    let record = Arc::new(Record { inner, state: Mutex::default() });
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
    fn refuse(&mut self, status: &Status) {
        let mut recorded = event::response_status(status);
        if self.nobody {
            recorded["message"] = match self.attempted {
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
        let verdict = self.inner.policy.evaluate(&event.user, info);
        event.level = verdict.level;
        (state.omitted, state.omit_managers) = (verdict.omitted, verdict.omit_managers);
    }

    /// Sends the event of a stage. False if the request must fail.
    async fn reach(&self, stage: Stage) -> bool {
        let event = {
            let state = &mut *self.state.lock();
            if state.event.level == Level::None || state.omitted.contains(&stage) {
                return true;
            }
            state.event.stage = stage;
            state.event.reached = if stage == Stage::RequestReceived { state.event.received } else { now() };
            state.event.clone()
        };
        let mut is_stored = true;
        for backend in &self.inner.backends {
            is_stored &= backend.take(&event).await;
        }
        is_stored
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
            state.event.response_status.get_or_insert_with(|| event::plain_status(code));
            if let Ok(id) = HeaderValue::from_str(&state.event.id) {
                response.headers_mut().insert(AUDIT_ID, id);
            }
            (state.event.level, state.nobody)
        };
        if level == Level::None {
            return response;
        }
        if streams || nobody {
            self.reach(Stage::ResponseStarted).await;
            return if nobody { response } else { response_body::until_end_of(response, Ended(self)) };
        }
        if ours && level >= Level::RequestResponse {
            response = self.read(response).await;
        }
        self.reach(Stage::ResponseComplete).await;
        response
    }

    async fn read(&self, response: Response) -> Response {
        // The parsed copy is several times larger than the body, and is not charged to the user.
        if response_body::buffered_bytes(&response).is_none_or(|bytes| bytes > limits::AUDITED_RESPONSE_BYTES) {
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

/// Emits a stream's `ResponseComplete` event on drop.
struct Ended(Arc<Record>);

impl Drop for Ended {
    fn drop(&mut self) {
        let record = Arc::clone(&self.0);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { record.reach(Stage::ResponseComplete).await });
        }
    }
}

fn now() -> Timestamp {
    Timestamp::try_from(clock::wall()).unwrap_or_default()
}

fn agent(headers: &HeaderMap) -> String {
    let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or("");
    match agent.get(..AGENT_BYTES) {
        Some(start) if agent.len() > AGENT_BYTES => format!("{start}...TRUNCATED"),
        _ => agent.to_owned(),
    }
}

/// Returns the source IPs: those in proxy headers, then the connection's peer.
fn sources(headers: &HeaderMap, peer: Option<&PeerAddr>) -> Vec<String> {
    let said = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or("").to_owned();
    let (forwarded, real) = (said("x-forwarded-for"), said("x-real-ip"));
    let peer = peer.map(|peer| peer.0.ip().to_canonical());
    let all = forwarded.split(',').chain([real.as_str()]).filter_map(|text| text.trim().parse().ok()).chain(peer);
    let mut sources: Vec<String> = Vec::new();
    for source in all.map(|address: std::net::IpAddr| address.to_string()) {
        if !sources.contains(&source) {
            sources.push(source);
        }
    }
    sources
}

fn attempted(headers: &HeaderMap, certificates: Option<&PeerCerts>) -> &'static str {
    let scheme = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split(' ').next());
    match scheme.map(str::to_ascii_lowercase).as_deref() {
        Some("bearer") => "bearer",
        Some("basic") => "basic",
        _ if certificates.is_some() => "x509",
        _ => "",
    }
}
