//! The gRPC client. It holds one connection at a time, fails over to the next member, and sends the user's token.
//!
//! Invariant: a request that may have been executed is retried only if it is idempotent ([`Request::REPEATABLE`]).

use std::time::Duration;

use http::uri::PathAndQuery;
use pintle_base::clock;
use pintle_proto::etcdserverpb::AuthenticateRequest;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use super::Failure;
use super::dial::Target;
use super::rpc::Request;
use super::settings::Settings;

/// The request size limit of etcd's clients.
const REQUEST_BYTES: usize = 2 << 20;

/// The shortest and the longest delay between retries.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(25), Duration::from_secs(1));

/// The gRPC health check, which needs neither a leader nor a token.
const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";

/// The error of a call.
#[derive(Debug)]
pub enum CallError {
    DeadlineExceeded,
    Refused(Status),
}

impl std::fmt::Display for CallError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::DeadlineExceeded => f.write_str("context deadline exceeded"),
            Self::Refused(status) => f.write_str(&format_status(status)),
        }
    }
}

impl std::error::Error for CallError {}

impl CallError {
    /// Whether the server returned exactly this message.
    pub fn has_message(&self, text: &str) -> bool {
        matches!(self, Self::Refused(status) if status.message() == text)
    }
}

/// Formats a gRPC status as etcd's clients do: only the message for etcd's own errors, and otherwise code and message.
pub(crate) fn format_status(status: &Status) -> String {
    if status.message().starts_with("etcdserver: ") {
        return status.message().to_owned();
    }
    let code = match status.code() {
        Code::Cancelled => "Canceled".to_owned(), // only tonic spells it with two Ls
        code => format!("{code:?}"),
    };
    format!("rpc error: code = {code} desc = {}", status.message())
}

pub struct Client {
    pub settings: Settings,
    targets: Vec<Target>,
    link: Mutex<Link>,
    /// Held while an expired token is replaced, so that concurrent calls share one login.
    refreshing: Mutex<()>,
}

#[derive(Default)]
struct Link {
    channel: Option<Channel>,
    /// The index of the target that `channel` is connected to, or that is tried next.
    at: usize,
    token: Option<MetadataValue<Ascii>>,
}

impl Client {
    /// Loads the TLS files, and authenticates if a user is given.
    ///
    /// # Errors
    /// A file is unusable, no member responds in time, or the password is wrong.
    pub async fn new(settings: Settings) -> Result<Self, Failure> {
        let targets: Result<Vec<Target>, Failure> =
            settings.endpoints.iter().map(|endpoint| Target::new(endpoint, &settings)).collect();
        let client = Self { targets: targets?, link: Mutex::default(), refreshing: Mutex::default(), settings };
        if client.settings.user.is_some() {
            client.authenticate().await.map_err(|error| Failure::bad_connection(error.to_string()))?;
        }
        Ok(client)
    }

    /// Like [`Self::new`], for a single endpoint.
    pub async fn of(endpoint: &str, settings: &Settings) -> Result<Self, Failure> {
        Self::new(Settings { endpoints: vec![endpoint.to_owned()], ..settings.clone() }).await
    }

    /// Returns the deadline of a short-running command.
    pub(crate) fn deadline(&self) -> Instant {
        clock::now() + self.settings.command_timeout
    }

    /// Sends a request within the command timeout.
    pub async fn send<Q: Request>(&self, request: Q) -> Result<Q::Response, CallError> {
        self.send_until(request, Some(self.deadline())).await
    }

    /// Sends a request without a timeout; only connecting has one.
    pub(crate) async fn send_without_timeout<Q: Request>(&self, request: Q) -> Result<Q::Response, CallError> {
        self.channel(Some(self.deadline())).await?;
        self.send_until(request, None).await
    }

    pub(crate) async fn send_until<Q: Request>(
        &self,
        request: Q,
        deadline: Option<Instant>,
    ) -> Result<Q::Response, CallError> {
        let bytes = request.encoded_len();
        if bytes > REQUEST_BYTES {
            let text = format!("trying to send message larger than max ({bytes} vs. {REQUEST_BYTES})");
            return Err(CallError::Refused(Status::resource_exhausted(text)));
        }
        let (mut pause, mut refreshed) = (BACKOFF.0, false);
        loop {
            let channel = self.channel(deadline).await?;
            let mut identity = self.identity().await;
            if Q::PATH == <AuthenticateRequest as Request>::PATH {
                // The old token is not sent along with the password.
                identity.token = None;
            }
            let call = Self::call(channel, &identity, request.clone());
            let response = match deadline {
                Some(deadline) => {
                    tokio::time::timeout_at(deadline, call).await.map_err(|_| CallError::DeadlineExceeded)?
                }
                None => call.await,
            };
            let status = match response {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            if self.settings.debug {
                eprintln!("{}: {}", Q::PATH, format_status(&status));
            }
            if !refreshed && self.refresh_token(&identity, &status).await? {
                refreshed = true;
                continue;
            }
            if lost(&status) {
                self.next().await;
                if Q::REPEATABLE {
                    wait(&mut pause, deadline).await?;
                    continue;
                }
            }
            return Err(CallError::Refused(status));
        }
    }

    async fn call<Q: Request>(channel: Channel, identity: &Identity, request: Q) -> Result<Q::Response, Status> {
        let mut grpc = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let request = Identity::call(identity, tonic::Request::new(request))?;
        let codec = ProstCodec::<Q, Q::Response>::default();
        Ok(grpc.unary(request, PathAndQuery::from_static(Q::PATH), codec).await?.into_inner())
    }

    /// Returns the current connection, or opens one; [`Client::next`] drops it.
    ///
    /// # Errors
    /// [`CallError::DeadlineExceeded`] if no member responds before `deadline`.
    pub async fn channel(&self, deadline: Option<Instant>) -> Result<Channel, CallError> {
        let mut link = self.link.lock().await;
        let (mut pause, mut why) = (BACKOFF.0, String::new());
        loop {
            if let Some(channel) = &link.channel {
                return Ok(channel.clone());
            }
            for _ in 0..self.targets.len() {
                let target = &self.targets[link.at];
                let connecting = self.connect(target);
                let connected = match deadline {
                    Some(deadline) => match tokio::time::timeout_at(deadline, connecting).await {
                        Ok(connected) => connected,
                        Err(_) if why.is_empty() => {
                            why = format!("{}: it does not respond", target.name);
                            break;
                        }
                        Err(_) => break,
                    },
                    None => connecting.await,
                };
                match connected {
                    Ok(channel) => {
                        link.channel = Some(channel.clone());
                        return Ok(channel);
                    }
                    Err(error) => {
                        why = format!("{}: {error:#}", target.name);
                        link.at = (link.at + 1) % self.targets.len();
                    }
                }
                if self.settings.debug {
                    eprintln!("connect to {why}");
                }
            }
            if let Err(late) = wait(&mut pause, deadline).await {
                if !why.is_empty() {
                    eprintln!("warning: no connection to {why}");
                }
                return Err(late);
            }
        }
    }

    /// Connects to a member and, if there are others to choose from, waits for a first response. The kernel accepts
    /// connections also for a frozen process, and a write that was sent there could not be repeated elsewhere.
    async fn connect(&self, target: &Target) -> anyhow::Result<Channel> {
        let channel = target.connect(&self.settings).await?;
        if self.targets.len() == 1 {
            return Ok(channel);
        }

        let mut grpc = tonic::client::Grpc::new(channel.clone());
        let check = async {
            if grpc.ready().await.is_ok() {
                let path = PathAndQuery::from_static(HEALTH_CHECK);
                // An error is a response too. If it matters, the request itself will get it.
                let _ = grpc.unary(tonic::Request::new(()), path, ProstCodec::<(), ()>::default()).await;
            }
        };
        let timeout = self.settings.dial_timeout;
        clock::timeout(timeout, check).await.map_err(|_| anyhow::anyhow!("no response within {timeout:?}"))?;
        Ok(channel)
    }

    /// Drops the connection, so that the next call goes to the next member.
    pub async fn next(&self) {
        let mut link = self.link.lock().await;
        link.channel = None;
        link.at = (link.at + 1) % self.targets.len();
    }

    /// Returns the metadata that is sent with every call.
    pub async fn identity(&self) -> Identity {
        Identity { token: self.link.lock().await.token.clone(), has_leader: false }
    }

    /// Whether authentication is enabled and has succeeded.
    pub async fn is_authenticated(&self) -> bool {
        self.link.lock().await.token.is_some()
    }

    /// Internal. Logs in again if `status` rejects the token in `sent`. Returns whether the request should be repeated.
    #[doc(hidden)]
    pub async fn refresh_token(&self, sent: &Identity, status: &Status) -> Result<bool, CallError> {
        if sent.token.is_none() || status.message() != "etcdserver: invalid auth token" {
            return Ok(false);
        }
        let _refreshing = self.refreshing.lock().await;
        let current = self.identity().await;
        if current.token == sent.token {
            self.authenticate().await?;
        }
        Ok(true)
    }

    /// Fetches a token, unless authentication is disabled.
    pub async fn authenticate(&self) -> Result<(), CallError> {
        let Some((name, password)) = self.settings.user.clone() else { return Ok(()) };
        // Each member that does not respond uses up one dial timeout.
        let timeout: Duration = std::iter::repeat_n(self.settings.dial_timeout, self.targets.len()).sum();
        let deadline = clock::now() + timeout;
        // The old token stays meanwhile. Without one, concurrent calls would be rejected as anonymous.
        let result = Box::pin(self.send_until(AuthenticateRequest { name, password }, Some(deadline))).await;
        let token = match result {
            Ok(response) => response.token,
            Err(error) if error.has_message("etcdserver: authentication is not enabled") => {
                self.link.lock().await.token = None;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let token = token.parse().map_err(|_| CallError::Refused(Status::internal("the token is not text")))?;
        self.link.lock().await.token = Some(token);
        Ok(())
    }
}

/// Whether the member is unreachable, as opposed to having rejected the request.
pub fn lost(status: &Status) -> bool {
    let transport = std::error::Error::source(status).is_some();
    status.code() == Code::Unavailable || transport && matches!(status.code(), Code::Unknown | Code::Internal)
}

/// Sleeps for the current backoff, but not beyond `deadline`, and doubles the backoff.
async fn wait(pause: &mut Duration, deadline: Option<Instant>) -> Result<(), CallError> {
    if let Some(deadline) = deadline {
        let left = deadline.saturating_duration_since(clock::now());
        if left.is_zero() {
            return Err(CallError::DeadlineExceeded);
        }
        *pause = (*pause).min(left);
    }
    tokio::time::sleep(*pause).await;
    *pause = (*pause * 2).min(BACKOFF.1);
    Ok(())
}

/// Request metadata: the user's token and the client's API version.
#[derive(Clone)]
pub struct Identity {
    token: Option<MetadataValue<Ascii>>,
    has_leader: bool,
}

impl Identity {
    /// Makes a member without a leader return an error instead of a response.
    pub fn requiring_leader(mut self) -> Self {
        self.has_leader = true;
        self
    }
}

impl Identity {
    fn call<T>(&self, mut request: tonic::Request<T>) -> Result<tonic::Request<T>, Status> {
        let metadata = request.metadata_mut();
        metadata.insert("client-api-version", MetadataValue::from_static(pintle_store::etcd::VERSION));
        if let Some(token) = &self.token {
            metadata.insert("token", token.clone());
        }
        if self.has_leader {
            metadata.insert("hasleader", MetadataValue::from_static("true"));
        }
        Ok(request)
    }
}

impl Interceptor for Identity {
    fn call(&mut self, request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        Identity::call(self, request)
    }
}
