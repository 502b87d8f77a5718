//! Takes, lists and hands out this server's backups, and restores a namespace from them.

use std::sync::Arc;

use axum::body::Body;
use pintle_api::names;
use pintle_api::status::Status;
use pintle_apiserver::UserInfo;
use pintle_apiserver::types::Response;
use pintle_backup::name::BackupName;
use pintle_cluster::backup::listing;
use pintle_cluster::errors::{internal, not_found};
use pintle_common::admin_api::{BackupList, NamespaceRestore};
use tokio_util::io::ReaderStream;

use super::{Routes, streamed};

impl Routes {
    pub(super) fn save_backup(&self) -> Response {
        let backups = Arc::clone(&self.parts().backups);
        self.job(async move { backups.save_now().await })
    }

    pub(super) async fn list_backups(&self) -> BackupList {
        listing::list(&self.parts().backups.settings.targets()).await
    }

    pub(super) async fn download_backup(&self, name: &str) -> Result<Response, Status> {
        let missing = || not_found(format!("server {} has no backup {name:?}", self.parts().settings.me.name));
        // Only a valid backup name is known to stay within the directory.
        let name = BackupName::parse(name).ok_or_else(missing)?;
        let file = tokio::fs::File::open(self.parts().backups.settings.directory.join(name.to_string())).await;
        let pieces = ReaderStream::with_capacity(file.map_err(|_| missing())?, 256 << 10);
        Ok(streamed("application/octet-stream", Body::from_stream(pieces)))
    }

    pub(super) fn restore_namespace(
        self: Arc<Self>,
        user: UserInfo,
        request: NamespaceRestore,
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
