//! The connections of one attempt to source and target, and the classification of their errors.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use pintle_base::clock;
use pintle_etcdctl::client::{CallError, Client, Identity, lost};
use pintle_etcdctl::rpc::Request;
use pintle_etcdctl::settings::Settings;
use pintle_proto::etcdserverpb::{MemberListRequest, RangeRequest, ResponseHeader};
use pintle_proto::store_v1::import_client::ImportClient;
use pintle_proto::store_v1::import_step::Step;
use pintle_proto::store_v1::{ImportLeases, ImportStatus, ImportStatusRequest, ImportStep};
use tokio::sync::watch;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Above the time for which the target waits for its quorum.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(super) enum Error {
    /// A new connection may help. The request may have taken effect.
    Transient(String),
    /// The target cannot continue from its revision.
    NeedsLoad(String),
    /// A request was rejected, or the user must act.
    Fatal(String),
}

impl Error {
    pub fn of(what: &str, error: &CallError) -> Self {
        let text = format!("{what}: {error}");
        let CallError::Refused(status) = error else { return Self::Transient(text) };
        // Authentication may have been enabled, or the users changed, since the login.
        let needs_login = ["user name is empty", "revision of auth store is old", "invalid auth token"];
        let is_transient = lost(status)
            || matches!(status.code(), Code::Cancelled | Code::DeadlineExceeded)
            || status.message() == "etcdserver: too many requests"
            || needs_login.iter().any(|text| status.message().ends_with(text));
        if is_transient { Self::Transient(text) } else { Self::Fatal(text) }
    }

    pub fn of_status(what: &str, status: Status) -> Self {
        Self::of(what, &CallError::Refused(status))
    }

    pub fn text(&self) -> &str {
        let (Self::Transient(text) | Self::NeedsLoad(text) | Self::Fatal(text)) = self;
        text
    }
}

pub(super) struct Session {
    pub source: Client,
    pub target: Client,
    pub id: u64,
    /// The target's cluster id.
    pub target_id: u64,
    /// The target's revision and compact revision, as of its last response.
    revision: watch::Sender<i64>,
    pub compact_revision: Cell<i64>,
}

impl Session {
    pub async fn connect(source: &Settings, target: &Settings, id: u64) -> Result<Self, Error> {
        let (source, target) = (connect("source", source).await?, connect("target", target).await?);
        let (revision, compact_revision) = (watch::Sender::new(0), Cell::new(0));
        let session = Self { source, target, id, target_id: 0, revision, compact_revision };
        let target_id = session.target_status().await?.cluster_id;
        Ok(Self { target_id, ..session })
    }

    pub fn revision(&self) -> i64 {
        *self.revision.borrow()
    }

    /// Waits until the target has this revision.
    pub async fn reached(&self, revision: i64) {
        let mut current = self.revision.subscribe();
        while *current.borrow_and_update() < revision && current.changed().await.is_ok() {}
    }

    pub async fn ask_source<Q: Request>(&self, what: &str, request: Q) -> Result<Q::Response, Error> {
        self.source.send(request).await.map_err(|error| Error::of(&format!("{what} at the source"), &error))
    }

    pub async fn ask_target<Q: Request>(&self, what: &str, request: Q) -> Result<Q::Response, Error> {
        self.target.send(request).await.map_err(|error| Error::of(&format!("{what} at the target"), &error))
    }

    /// A linearizable read, after which the connected member's local reads are current, too.
    pub async fn source_header(&self) -> Result<ResponseHeader, Error> {
        Ok(self.ask_source("read the revision", probe(0)).await?.header.unwrap_or_default())
    }

    /// Equal cluster ids prove nothing: they follow from the flags, which often have their defaults.
    pub async fn is_same_cluster(&self) -> Result<bool, Error> {
        let members = || MemberListRequest { linearizable: true };
        Ok(self.ask_source("list the members", members()).await?.members
            == self.ask_target("list the members", members()).await?.members)
    }

    pub async fn target_status(&self) -> Result<ImportStatus, Error> {
        self.import(None).await
    }

    pub async fn apply(&self, step: Step) -> Result<ImportStatus, Error> {
        let is_load = matches!(step, Step::Load(_));
        let status = self.import(Some(ImportStep { session: self.id, step: Some(step) })).await?;
        if is_load {
            self.revision.send_replace(status.revision);
            self.compact_revision.set(status.compact_revision);
        }
        Ok(status)
    }

    pub async fn is_superseded(&self) -> Result<bool, Error> {
        Ok(self.target_status().await?.record.unwrap_or_default().session != self.id)
    }

    /// Applies a step without an effect, which fails if a later run has claimed the target.
    pub async fn confirm_claim(&self) -> Result<(), Error> {
        self.apply(Step::Leases(ImportLeases::default())).await.map(drop)
    }

    /// Applies `step`, or only reads the status, and records the target's revisions.
    async fn import(&self, step: Option<ImportStep>) -> Result<ImportStatus, Error> {
        let identity = self.target.identity().await;
        let mut response = call_import(channel("target", &self.target).await?, identity.clone(), step.clone()).await;
        // A download, a load or a hash can outlast the token, and would do so again in a new attempt.
        if let Err(CallError::Refused(status)) = &response {
            let is_refreshed = self.target.refresh_token(&identity, status).await;
            if is_refreshed.map_err(|error| Error::of("log in to the target", &error))? {
                let identity = self.target.identity().await;
                response = call_import(channel("target", &self.target).await?, identity, step).await;
            }
        }

        let status = match response {
            Ok(status) => status,
            Err(CallError::Refused(status)) if status.code() == Code::Unimplemented => {
                return Err(Error::Fatal("the target is an etcd, or an older pintle; it cannot follow".to_owned()));
            }
            Err(error) => return Err(Error::of("write to the target", &error)),
        };
        // Responses to concurrent steps arrive in any order.
        self.revision.send_modify(|revision| *revision = status.revision.max(*revision));
        self.compact_revision.set(status.compact_revision.max(self.compact_revision.get()));
        Ok(status)
    }
}

async fn call_import(
    channel: Channel,
    identity: Identity,
    step: Option<ImportStep>,
) -> Result<ImportStatus, CallError> {
    let mut import = ImportClient::with_interceptor(channel, identity);
    let response = match step {
        Some(step) => clock::timeout(STEP_TIMEOUT, import.apply(step)).await,
        None => clock::timeout(STEP_TIMEOUT, import.status(ImportStatusRequest {})).await,
    };
    let response = response.map_err(|_| CallError::DeadlineExceeded)?;
    response.map(tonic::Response::into_inner).map_err(CallError::Refused)
}

pub(super) async fn connect(side: &str, settings: &Settings) -> Result<Client, Error> {
    Client::new(settings.clone()).await.map_err(|failure| {
        let text = format!("connect to the {side}: {}", failure.text);
        if failure.text.contains("deadline exceeded") { Error::Transient(text) } else { Error::Fatal(text) }
    })
}

/// Returns the client's connection, for the calls that [`Client::send`] cannot make.
pub(super) async fn channel(side: &str, client: &Client) -> Result<Channel, Error> {
    let channel = client.channel(Some(clock::now() + client.settings.command_timeout)).await;
    channel.map_err(|error| Error::of(&format!("connect to the {side}"), &error))
}

/// The cheapest read at `revision`.
pub(super) fn probe(revision: i64) -> RangeRequest {
    RangeRequest { key: Bytes::from_static(b"\0"), count_only: true, revision, ..RangeRequest::default() }
}
