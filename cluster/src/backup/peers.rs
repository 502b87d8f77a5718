//! Reads the backup directory of another server. [`super::sharing`] is the other end.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use jiff::Timestamp;
use pintle_base::clock;
use pintle_common::https::Https;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;

use crate::limits;

/// On the store's client port, which admits only administrators and servers. `PATH/OFFSET/NAME` is a part of a file.
pub(super) const PATH: &str = "/pintle/v1/backup-files";
/// A `POST` to `FLUSH_PATH/TIME` has the server write its changes up to that time, in Unix milliseconds.
pub(super) const FLUSH_PATH: &str = "/pintle/v1/backup-flush";

#[derive(Serialize, Deserialize)]
pub(super) struct ListedFile {
    pub name: String,
    pub bytes: u64,
    /// Whether the server knows that its bucket has it.
    pub is_uploaded: bool,
}

#[derive(Clone)]
pub struct Peer {
    pub(super) name: String,
    pub(super) address: String,
    pub(super) https: Https,
}

impl Peer {
    pub(super) async fn list(&self) -> io::Result<Vec<ListedFile>> {
        match self.get(PATH, limits::BACKUP_LIST_TIMEOUT).await {
            Ok(body) => Ok(serde_json::from_slice(&body)?),
            Err(error) if error.kind() == ErrorKind::NotFound => Err(io::Error::other("it runs an older release")),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn flush(&self, time: Timestamp) -> io::Result<()> {
        let path = format!("{FLUSH_PATH}/{}", time.as_millisecond());
        body_of(Box::pin(self.https.post_at(&self.address, &path)), limits::BACKUP_FLUSH_TIMEOUT).await.map(drop)
    }

    pub(super) async fn read(&self, name: &str) -> io::Result<Bytes> {
        let mut content = Vec::new();
        self.copy(name, &mut content).await?;
        Ok(content.into())
    }

    pub(super) async fn download(&self, name: &str, path: &Path) -> io::Result<()> {
        let mut file = tokio::fs::File::create(path).await?;
        self.copy(name, &mut file).await?;
        file.flush().await
    }

    async fn copy(&self, name: &str, sink: &mut (dyn tokio::io::AsyncWrite + Send + Unpin)) -> io::Result<()> {
        let mut offset = 0;
        loop {
            let part = self.get(&format!("{PATH}/{offset}/{name}"), limits::BACKUP_PART_TIMEOUT).await?;
            if part.is_empty() {
                return Ok(());
            }
            sink.write_all(&part).await?;
            offset += part.len() as u64;
            if (part.len() as u64) < limits::BACKUP_PART_BYTES {
                return Ok(());
            }
        }
    }

    async fn get(&self, path: &str, timeout: Duration) -> io::Result<Bytes> {
        body_of(Box::pin(self.https.get_at(&self.address, path)), timeout).await
    }
}

/// Boxed, because a request's future is large, and would be part of every future of a restore.
async fn body_of(request: BoxFuture<'_, anyhow::Result<(u16, Bytes)>>, timeout: Duration) -> io::Result<Bytes> {
    match clock::timeout(timeout, request).await {
        Ok(Ok((200, body))) => Ok(body),
        Ok(Ok((404, _))) => Err(ErrorKind::NotFound.into()),
        Ok(Ok((code, body))) => {
            let reason: String = String::from_utf8_lossy(&body).chars().take(200).collect();
            Err(io::Error::other(format!("HTTP status {code}: {reason}")))
        }
        Ok(Err(error)) => Err(io::Error::other(format!("{error:#}"))),
        Err(_) => Err(io::Error::new(ErrorKind::TimedOut, format!("no response within {timeout:?}"))),
    }
}
