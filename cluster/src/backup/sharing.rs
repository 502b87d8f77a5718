//! Shares a server's backup directory with the other servers, and combines theirs with its own. The files are encrypted.

use std::collections::BTreeMap;
use std::io::{ErrorKind, SeekFrom};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::Router;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use futures::future::join_all;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use pintle_base::clock;
use tokio::io::{AsyncReadExt, AsyncSeekExt};

use super::catalogue::Catalogue;
use super::copies::{Copies, Location};
use super::listing;
use super::name::FileName;
use super::peers::{FLUSH_PATH, ListedFile, PATH, Peer};
use super::recorder::timestamp;
use super::restorable::Restorable;
use super::service::Backups;
use crate::blocking::blocking;
use crate::limits;

impl Backups {
    /// The routes that [`Peer`] requests.
    pub fn routes(self: &Arc<Self>) -> Router {
        Router::new()
            .route(PATH, get(serve_list))
            .route(&format!("{PATH}/{{offset}}/{{*name}}"), get(serve_part))
            .route(&format!("{FLUSH_PATH}/{{millis}}"), post(serve_flush))
            .with_state(Arc::clone(self))
    }

    /// Has the other servers write their changes up to `time`. If one cannot, the catalogue shows what is missing.
    pub(crate) async fn flush_peers(&self, time: Timestamp) {
        let flush = async |peer: Peer| {
            if let Err(error) = peer.flush(time).await {
                tracing::info!(server = peer.name, %error, "another server has not written its latest changes");
            }
        };
        join_all(self.peers().into_iter().map(flush)).await;
    }

    /// All copies that this server can reach, and the errors of the locations that it cannot list.
    pub async fn copies(&self) -> (Copies, Vec<anyhow::Error>) {
        let mut locations = vec![Location::Target(self.settings.local())];
        locations.extend(self.peers().into_iter().map(Location::Server));
        locations.extend(self.settings.remote().map(Location::Target));

        let mut copies = Copies::default();
        let errors = copies.add(locations).await;
        (copies, errors)
    }

    /// The catalogue of the directories of the servers that respond. It may be `max_age` old. Listing a bucket is slow
    /// and costs money, so each server says instead which files it has uploaded.
    pub async fn restorable(&self, max_age: Duration) -> Arc<Restorable> {
        let mut cached = self.restorable.lock().await;
        if let Some((at, restorable)) = &*cached
            && at.elapsed() < max_age
        {
            return Arc::clone(restorable);
        }

        let peers = self.peers();
        let (own, others) = tokio::join!(self.list_directory(), join_all(peers.iter().map(Peer::list)));
        let files: Vec<ListedFile> = own.into_iter().chain(others.into_iter().flatten()).flatten().collect();

        let cluster = self.origin().cluster;
        let has_bucket = self.settings.bucket.is_some();
        let summarized = blocking(move || Ok(summarize(&files, cluster, has_bucket))).await.unwrap_or_default();
        let restorable = Arc::new(Restorable { is_continuous: !self.settings.history.is_zero(), ..summarized });
        *cached = Some((clock::now(), Arc::clone(&restorable)));
        restorable
    }

    /// The other servers that take backups.
    fn peers(&self) -> Vec<Peer> {
        let Some(member) = self.member.borrow().clone() else { return Vec::new() };
        let Some(Ok(https)) = member.identity.map(|identity| identity.https()) else { return Vec::new() };

        let own_id = member.raft.status().id;
        let others = member.raft.members().into_iter().map(|status| status.peer);
        // A witness has no API address.
        let servers = others.filter(|peer| peer.id != own_id && !peer.api_addr.is_empty());
        servers.map(|peer| Peer { name: peer.name, address: peer.client_addr, https: https.clone() }).collect()
    }

    async fn list_directory(&self) -> Result<Vec<ListedFile>> {
        let files = listing::files(&self.settings.local()).await?;
        let listed = |(name, bytes): (FileName, u64)| ListedFile {
            name: name.to_string(),
            bytes,
            is_uploaded: self.is_uploaded(&name),
        };
        Ok(files.into_iter().map(listed).collect())
    }
}

fn summarize(files: &[ListedFile], cluster: u32, has_bucket: bool) -> Restorable {
    let mut parsed = Vec::new();
    for file in files {
        if let Some(name) = FileName::parse(&file.name).filter(|name| name.origin().cluster == cluster) {
            parsed.push((name, file.is_uploaded));
        }
    }

    let all: Vec<&FileName> = parsed.iter().map(|(name, _)| name).collect();
    let uploaded: Vec<&FileName> =
        parsed.iter().filter(|(_, is_uploaded)| *is_uploaded).map(|(name, _)| name).collect();
    let intervals = |files: &[&FileName]| Catalogue::new(files, &BTreeMap::new()).intervals();
    let has_bucket = has_bucket || !uploaded.is_empty();
    Restorable { intervals: intervals(&all), in_bucket: has_bucket.then(|| intervals(&uploaded)), is_continuous: false }
}

async fn serve_list(State(backups): State<Arc<Backups>>) -> Response {
    let listed = backups.list_directory().await.and_then(|files| Ok(serde_json::to_vec(&files)?));
    match listed {
        Ok(body) => ([(CONTENT_TYPE, "application/json")], body).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}")).into_response(),
    }
}

async fn serve_flush(State(backups): State<Arc<Backups>>, Path(millis): Path<i64>) -> Response {
    if backups.settings.history.is_zero() {
        return (StatusCode::CONFLICT, "it records no changes").into_response();
    }
    match backups.flush(timestamp(millis)).await {
        Ok(()) => StatusCode::OK.into_response(),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error:#}")).into_response(),
    }
}

async fn serve_part(State(backups): State<Arc<Backups>>, Path((offset, name)): Path<(u64, String)>) -> Response {
    // Only a valid name is known to stay within the directory.
    let Some(name) = FileName::parse(&name) else { return StatusCode::NOT_FOUND.into_response() };

    let read = async {
        let mut file = tokio::fs::File::open(backups.settings.directory.join(name.to_string())).await?;
        file.seek(SeekFrom::Start(offset)).await?;
        let mut part = Vec::new();
        file.take(limits::BACKUP_PART_BYTES).read_to_end(&mut part).await.map(|_| part)
    };
    match read.await {
        Ok(part) => part.into_response(),
        Err(error) if error.kind() == ErrorKind::NotFound => StatusCode::NOT_FOUND.into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}
