//! Takes, lists and hands out this server's backups, and restores a namespace from them.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use pintle_api::names;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_apiserver::types::Response;
use pintle_backup::name::BackupName;
use pintle_cluster::backup::restorable::{Listing, Restorable};
use pintle_cluster::errors::{internal, not_found};
use pintle_cluster::restore::{namespace, recover};
use serde::Deserialize;
use tokio_util::io::ReaderStream;

use super::{Routes, streamed};

/// How long the catalogue is cached, however many commands and dashboards ask.
const RESTORABLE_AGE: Duration = Duration::from_secs(4);

#[derive(Default, Deserialize)]
#[serde(default)]
struct SaveRequest {
    /// The client fetches the backup afterwards, so it is of use even if the server cannot store it.
    download: bool,
}

impl Routes {
    pub(super) async fn save_backup(&self, body: Body) -> Response {
        // Earlier releases ignored the body, so it may be anything.
        let request: SaveRequest = super::decode(body).await.unwrap_or_default();
        let backups = Arc::clone(&self.parts().backups);
        self.job(async move { backups.save_now(request.download).await })
    }

    pub(super) fn verify_backups(&self) -> Response {
        let verifier = Arc::clone(&self.verifier);
        self.job(async move { verifier.verify_now().await })
    }

    pub(super) async fn list_backups(&self) -> Result<Listing, Status> {
        let backups = &self.parts().backups;
        let (copies, errors) = backups.copies().await;
        let errors = errors.iter().map(|error| format!("{error:#}")).collect();
        Ok(recover::listing(copies, errors, Some(backups.secret().map_err(internal)?)).await)
    }

    pub(super) async fn restorable(&self) -> Restorable {
        Restorable::clone(&*self.parts().backups.restorable(RESTORABLE_AGE).await)
    }

    pub(super) async fn download_backup(&self, name: &str) -> Result<Response, Status> {
        let missing = || not_found(format!("server {} has no backup {name:?}", self.parts().settings.me.name));
        // Only a valid backup name is known to stay within the directory.
        let name = BackupName::parse(name).ok_or_else(missing)?;
        let file = self.parts().backups.open(&name).await.map_err(|_| missing())?;
        let pieces = ReaderStream::with_capacity(file, 256 << 10);
        Ok(streamed("application/octet-stream", Body::from_stream(pieces)))
    }

    pub(super) fn restore_namespace(
        self: Arc<Self>,
        user: UserInfo,
        request: namespace::Request,
    ) -> Result<Response, Status> {
        if let Some(why) = names::dns_label(&request.namespace).first() {
            return Err(Status::bad_request(format!("namespace {:?}: {why}", request.namespace)));
        }

        let routes = Arc::clone(&self);
        Ok(self.job(async move {
            let _only = routes.restoring.lock().await;
            routes.coordinator.restore_namespace(user, request).await
        }))
    }

    pub(super) fn backup_secret(&self) -> Result<String, Status> {
        Ok(self.parts().identity.authority().backup_secret().map_err(internal)?.expose())
    }
}
