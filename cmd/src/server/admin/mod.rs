//! The routes of the administration API, on the API's port. [`pintle_common::wire`] lists them.
//!
//! Invariant: every request passes [`access`], which by default only `cluster-admin` does. The exceptions are
//! a join, which a server's token authorizes, the CA certificates, which are public, and [`rollouts`], which is stricter.

mod access;
mod backups;
mod kubeadm;
mod members;
mod rollouts;
mod tokens;
mod users;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream;
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode};
use pintle_api::status::{Reason, Status};
use pintle_apiserver::endpoints::mounts::{Access, Mount};
use pintle_apiserver::protocol::negotiate;
use pintle_apiserver::protocol::request::Query;
use pintle_apiserver::types::{Request, Response};
use pintle_apiserver::{ApiServer, RequestInfo, UserInfo};
use pintle_base::clock;
use pintle_base::task::Group;
use pintle_cluster::backup::restorable;
use pintle_cluster::coordinator::Coordinator;
use pintle_cluster::health::CheckedStatus;
use pintle_cluster::parts::Parts;
use pintle_cluster::revocation::nodes;
use pintle_cluster::upgrade;
use pintle_cluster::verify::service::{self as verification, Verifier};
use pintle_common::admin_api::{self, JobOutcome};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use super::ServerConfig;

const REQUEST_BYTES: usize = 64 << 10;
const JOB_KEEPALIVE: Duration = Duration::from_secs(10);

struct Routes {
    config: Arc<ServerConfig>,
    coordinator: Coordinator,
    verifier: Arc<Verifier>,
    group: Group,
    /// Held during a namespace restore, which unpacks a whole backup.
    restoring: tokio::sync::Mutex<()>,
}

/// To be called before the dashboard's mount, which takes everything else below `/pintle/v1`.
pub(super) fn mount(
    api: &ApiServer,
    config: &Arc<ServerConfig>,
    parts: &Parts,
    verifier: Arc<Verifier>,
    group: &Group,
) {
    let routes = Routes {
        config: Arc::clone(config),
        coordinator: Coordinator { parts: parts.clone(), api: api.clone() },
        verifier,
        group: group.clone(),
        restoring: Default::default(),
    };
    let routes = Arc::new(routes);
    let serve = move |request: Request| -> BoxFuture<'static, Response> {
        let routes = Arc::clone(&routes);
        Box::pin(
            async move { routes.serve(request).await.unwrap_or_else(|status| negotiate::status_response(&status)) },
        )
    };
    api.mount(Mount { path: admin_api::ROOT, access: Access::Authenticated, serve: Arc::new(serve) });
}

impl Routes {
    fn parts(&self) -> &Parts {
        &self.coordinator.parts
    }

    async fn serve(self: Arc<Self>, request: Request) -> Result<Response, Status> {
        let (head, body) = request.into_parts();
        let user: UserInfo = head.extensions.get().cloned().unwrap_or_else(UserInfo::anonymous);

        // Authorization and routing both use the path as the API server has decoded it.
        let info: &RequestInfo = head.extensions.get().ok_or_else(Status::no_such_path)?;
        let path = info.path.strip_prefix(admin_api::ROOT).ok_or_else(Status::no_such_path)?;
        let query = Query::parse(head.uri.query());
        let (collection, name) = match path.rsplit_once('/') {
            Some((collection, name)) if !collection.is_empty() => (collection, Some(name)),
            // The name of an OIDC user may have slashes, which a path segment cannot carry.
            _ if path == admin_api::USERS && head.method == Method::DELETE => (path, Some(query.text("name"))),
            _ => (path, None),
        };

        if rollouts::owns(collection) {
            return self.serve_rollout(&user, info, (head.method.as_str(), collection, name), body).await;
        }

        let route = (head.method.as_str(), collection, name);
        let authorized = self.authorize(&user, info, collection, name).await;
        match route {
            ("GET", admin_api::CA, None) => return json(&self.parts().identity.authority().certificate),
            ("POST", admin_api::MEMBERS, None) => {
                return json(self.join(&user, authorized, decode(body).await?).await?);
            }
            _ => authorized?,
        }

        match route {
            ("GET", "", None) => json(self.status().await?),
            ("DELETE", admin_api::MEMBERS, Some(name)) => json(self.coordinator.remove_member(name).await?),
            ("PUT", admin_api::SETTINGS, None) => json(self.change_settings(decode(body).await?).await?),
            ("POST", admin_api::TOKENS, None) => json(self.create_token(decode(body).await?).await?),
            ("POST", admin_api::KUBEADM, None) => json(self.prepare_kubeadm(&user).await?),
            ("GET", restorable::PATH, None) => json(self.restorable().await),
            ("GET", admin_api::BACKUPS, None) => json(self.list_backups().await?),
            ("GET", admin_api::BACKUPS, Some(name)) => self.download_backup(name).await,
            ("POST", admin_api::BACKUPS, None) => Ok(self.save_backup(body).await),
            ("POST", verification::ROUTE, None) => Ok(self.verify_backups()),
            ("POST", admin_api::BACKUP_SECRET, None) => json(self.backup_secret()?),
            ("POST", admin_api::RESTORES, None) => self.restore_namespace(user, decode(body).await?),
            ("GET", admin_api::USERS, None) => json(self.list_users().await?),
            ("POST", admin_api::USERS, None) => json(self.add_user(&user, decode(body).await?).await?),
            ("DELETE", admin_api::USERS, Some(name)) => {
                let own_connection = if user.name == name { head.extensions.get().cloned() } else { None };
                json(self.revoke_user(name, own_connection).await?)
            }
            ("DELETE", admin_api::TOKENS, Some(id)) => json(self.revoke_token(id).await?),
            ("DELETE", nodes::ROUTE, Some(name)) => {
                json(self.coordinator.remove_node(name, decode(body).await?).await?)
            }
            ("PUT", admin_api::RENEWAL, None) => json(self.allow_renewal(decode(body).await?).await?),
            ("POST", admin_api::ROTATIONS, None) => json(self.coordinator.rotate(decode(body).await?).await?),
            ("POST", admin_api::CERTIFICATE, None) => json(self.coordinator.reissue(head.extensions.get())?),
            ("POST", admin_api::UPGRADE, None) => json(upgrade::confirm(self.parts()).await?),
            _ => Err(Status::no_such_path()),
        }
    }

    async fn status(&self) -> Result<CheckedStatus, Status> {
        let (status, restorable) = tokio::join!(self.status_with_rollout(), self.restorable());
        Ok(CheckedStatus { restorable: Some(restorable), ..status? })
    }

    /// Runs `work` to completion, even if the client disconnects. The response begins at once, so that no request
    /// deadline applies.
    fn job<T: Serialize>(&self, work: impl Future<Output = anyhow::Result<T>> + Send + 'static) -> Response {
        let (sender, outcome) = oneshot::channel();
        self.group.spawn_until_stopped("admin-job", async move {
            let outcome = work.await.map_or_else(|error| JobOutcome::Error(format!("{error:#}")), JobOutcome::Result);
            if sender.send(serde_json::to_vec(&outcome).unwrap_or_default()).is_err() {
                tracing::info!("a job has ended after its client left");
            }
        });
        let pieces = stream::unfold(Some(outcome), async |outcome| {
            let mut outcome = outcome?;
            Some(match clock::timeout(JOB_KEEPALIVE, &mut outcome).await {
                Ok(document) => (Ok::<_, Infallible>(Bytes::from(document.ok()?)), None),
                Err(_) => (Ok(Bytes::from_static(b"\n")), Some(outcome)),
            })
        });
        streamed("application/json", Body::from_stream(pieces))
    }
}

fn streamed(media_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, http::HeaderValue::from_static(media_type));
    response
}

fn json(value: impl Serialize) -> Result<Response, Status> {
    Ok(negotiate::json_response(StatusCode::OK, &value))
}

async fn decode<T: DeserializeOwned>(body: Body) -> Result<T, Status> {
    let body = axum::body::to_bytes(body, REQUEST_BYTES).await.map_err(|_| Status::too_large(REQUEST_BYTES))?;
    serde_json::from_slice(&body).map_err(|error| Status::bad_request(format!("decode the request: {error}")))
}

fn forbidden(message: String) -> Status {
    Status { code: 403, reason: Reason::Forbidden, ..Status::bad_request(message) }
}
