//! Authentication of the etcd client with a name and a password.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use pintle_base::clock;
use pintle_proto::etcdserverpb::auth_client::AuthClient;
use pintle_proto::etcdserverpb::kv_client::KvClient;
use pintle_proto::etcdserverpb::{AuthenticateRequest, RangeRequest};
use tokio::sync::Mutex;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::nodes::Elsewhere;
use crate::wire::Client;

/// Time for a member to check a password and serve a read.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// A user of the store. Has no `Debug`, so that the password is never printed.
#[derive(Clone)]
pub struct Login {
    name: String,
    password: String,
}

impl Login {
    /// Takes `NAME:PASSWORD`, or a name and a password, as etcdctl does.
    ///
    /// # Errors
    /// If there is no password.
    pub fn new(user: &str, password: Option<&str>) -> Result<Self> {
        let Some((name, password)) = password.map(|password| (user, password)).or_else(|| user.split_once(':')) else {
            bail!("user {user} has no password; set ETCDCTL_PASSWORD, or pass --password");
        };
        Ok(Self { name: name.to_owned(), password: password.to_owned() })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn session(&self) -> Arc<LoginSession> {
        Arc::new(LoginSession { login: self.clone(), token: Mutex::default() })
    }
}

/// Checks that a store lets the run in, so that a wrong login is not taken for an outage. Members that do not respond
/// are left to the run.
///
/// # Errors
/// The reason why the store refuses, and what to change.
pub async fn check(store: &Elsewhere, login: Option<&Login>) -> Result<()> {
    for endpoint in &store.endpoints {
        let Some(Err(status)) = admission(store, endpoint, login).await? else { continue };
        let reason = status.message();
        match login {
            None => bail!("{endpoint} refuses the run ({reason}); pass --user with a user that has the role root"),
            Some(Login { name, .. }) => {
                bail!("{endpoint} refuses user {name} ({reason}); the run needs a valid login with the role root")
            }
        }
    }
    Ok(())
}

/// Whether a member lets the run in without a login.
///
/// # Errors
/// If an address is invalid.
pub async fn is_admitted_without(store: &Elsewhere) -> Result<bool> {
    for endpoint in &store.endpoints {
        if let Some(admission) = admission(store, endpoint, None).await? {
            return Ok(admission.is_ok());
        }
    }
    Ok(false)
}

/// Whether a member admits or refuses a client. `None` if it does not say, as when it is down or a learner.
async fn admission(store: &Elsewhere, endpoint: &str, login: Option<&Login>) -> Result<Option<Result<(), Status>>> {
    let client = Client::new(endpoint, &store.security)?.with_session(login.map(Login::session));
    // The run needs the role root, for hashes and leadership transfers. That role may read all keys.
    let all = RangeRequest { key: "\0".into(), range_end: "\0".into(), count_only: true, ..Default::default() };
    let read = client.call(|channel| async { KvClient::new(channel).range(all.clone()).await });
    let is_refusal = |status: &Status| {
        matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied)
            || status.message().ends_with("authentication is not enabled")
    };
    let response = clock::timeout(LOGIN_TIMEOUT, read).await.ok();
    Ok(response.map(|response| response.map(drop)).filter(|response| response.as_ref().err().is_none_or(is_refusal)))
}

/// A channel whose requests carry a token.
pub(crate) type Authorized = InterceptedService<Channel, Token>;

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Token(Option<AsciiMetadataValue>);

impl Interceptor for Token {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// The current token of a member's clients.
pub(crate) struct LoginSession {
    login: Login,
    /// Locked during a login, so that concurrent requests share one.
    token: Mutex<Token>,
}

impl LoginSession {
    /// The token. Logs in if there is none yet, or if it is the `expired` one.
    pub async fn token(&self, channel: &Channel, expired: Option<&Token>) -> Result<Token, Status> {
        let mut token = self.token.lock().await;
        if token.0.is_none() || expired == Some(&*token) {
            let Login { name, password } = self.login.clone();
            let response =
                AuthClient::new(channel.clone()).authenticate(AuthenticateRequest { name, password }).await?;
            let value = response.into_inner().token.parse();
            *token = Token(Some(value.map_err(|_| Status::unauthenticated("the store issued an invalid token"))?));
        }
        Ok(token.clone())
    }
}

/// Whether a new login would help. Tokens time out, and a restarted member may have forgotten them.
pub(crate) fn has_expired(status: &Status) -> bool {
    status.code() == Code::Unauthenticated || status.message() == "etcdserver: revision of auth store is old"
}
