//! An S3 bucket. `rusty-s3` signs the requests; `client` repeats them, `transport` sends them, and `failure` explains
//! their errors.
//!
//! Always holds: every wait has a timeout, an upload succeeds only if the bucket has the same bytes, a listing is
//! complete or an error, and no error or log line contains a signed URL.

mod client;
mod credentials;
mod failure;
mod limits;
mod listing;
mod multipart;
#[cfg(test)]
mod tests;
mod transport;

use std::collections::HashSet;
use std::fmt;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use ring::digest::{self, Context, Digest, SHA256};
use rusty_s3::actions::ListObjectsV2;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

use self::client::{Client, Operation};
pub use self::credentials::Credentials;
use crate::Entry;

#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BucketError {
    #[error("{0:?} is not s3://BUCKET or s3://BUCKET/PREFIX")]
    Url(String),
    // Not quoted: it may contain a password.
    #[error("the S3 endpoint is not a URL such as https://s3.example.com")]
    Endpoint,
}

/// The files below one prefix of a bucket.
#[derive(Clone)]
pub struct Bucket {
    name: String,
    /// Empty, or ends with a slash.
    prefix: String,
    client: Client,
    /// The last upload that could not be read back, by its name. In a versioned bucket, each repetition would stay.
    unverified: Arc<Mutex<Option<(String, Digest)>>>,
}

impl Bucket {
    /// `url` is `s3://BUCKET/PREFIX`. Without an `endpoint`, it is AWS's for `region`. Sends nothing.
    pub fn new(
        url: &str,
        endpoint: Option<&str>,
        region: &str,
        credentials: Credentials,
        tls: Arc<rustls::ClientConfig>,
    ) -> Result<Self, BucketError> {
        let invalid = || BucketError::Url(url.to_owned());
        let path = url.strip_prefix("s3://").ok_or_else(invalid)?;
        let (name, prefix) = path.split_once('/').unwrap_or((path, ""));
        let prefix = prefix.split('/').filter(|part| !part.is_empty());
        if name.is_empty() || prefix.clone().any(|part| part == "." || part == "..") {
            return Err(invalid());
        }

        Ok(Self {
            name: name.to_owned(),
            prefix: prefix.flat_map(|part| [part, "/"]).collect(),
            client: Client::new(name, endpoint, region, credentials, tls)?,
            unverified: Arc::default(),
        })
    }

    /// Uploads `file`, reads it back and compares. A copy that differs is deleted.
    pub async fn upload_verified(&self, name: &str, file: &Path) -> io::Result<()> {
        let earlier = self.unverified.lock().take_if(|(earlier, _)| earlier == name);
        let sent = match earlier {
            Some((_, sent)) => sent,
            None => self.upload(name, file).await?,
        };

        let stored = self.stored_digest(name).await;
        if stored.as_ref().is_err_and(|error| error.kind() != ErrorKind::NotFound) {
            *self.unverified.lock() = Some((name.to_owned(), sent));
        }
        self.compare(name, sent, stored).await
    }

    async fn upload(&self, name: &str, file: &Path) -> io::Result<Digest> {
        let key = self.key(name);
        let mut file = File::open(file).await?;
        let size = file.metadata().await?.len();
        let mut sent = Context::new(&SHA256);

        if size <= limits::PART_BYTES {
            let content = multipart::read_part(&mut file, size, &mut sent).await?;
            self.client.call(Operation::Put { key: &key }, content).await?;
        } else {
            multipart::upload(&self.client, &key, &mut file, size, &mut sent).await?;
        }
        Ok(sent.finish())
    }

    /// Stores a small file. It is read back and compared, unless the server confirms its checksum.
    pub async fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        let reply = self.client.call(Operation::Put { key: &self.key(name) }, content.clone()).await?;

        // The ETag is something else with SSE-KMS, and a server that sends none may have ignored `Content-MD5`, too.
        let checksum = hex::encode(Md5::digest(&content));
        if reply.etag.is_some_and(|etag| etag.trim_matches('"').eq_ignore_ascii_case(&checksum)) {
            return Ok(());
        }
        self.compare(name, digest::digest(&SHA256, &content), self.stored_digest(name).await).await
    }

    async fn stored_digest(&self, name: &str) -> io::Result<Digest> {
        let key = self.key(name);
        let mut download = self.client.download(&key);
        let mut stored = Context::new(&SHA256);
        while let Some(piece) = download.next().await? {
            stored.update(&piece);
        }
        Ok(stored.finish())
    }

    async fn compare(&self, name: &str, sent: Digest, stored: io::Result<Digest>) -> io::Result<()> {
        // Not `NotFound`, which a caller would take for the local file.
        let stored = stored.map_err(|error| io::Error::other(format!("read the upload back: {error}")))?;
        if stored.as_ref() == sent.as_ref() {
            return Ok(());
        }

        let text = "the bucket returns other bytes than were uploaded; check the S3 server and any proxy";
        match self.delete(name).await {
            Ok(()) => Err(io::Error::new(ErrorKind::InvalidData, text)),
            Err(error) => Err(io::Error::new(ErrorKind::InvalidData, format!("{text}. The copy stays: {error}"))),
        }
    }

    pub(crate) async fn list(&self, directory: &str) -> io::Result<Vec<Entry>> {
        let prefix = self.key(directory);
        let incomplete = |why: &str| io::Error::other(format!("{why}; check that the endpoint supports ListObjectsV2"));
        let mut entries = Vec::new();
        let mut token: Option<String> = None;
        let mut seen_tokens = HashSet::new();

        for _ in 0..limits::LIST_PAGES {
            let operation = Operation::List { prefix: &prefix, token: token.as_deref() };
            let document = self.client.call(operation, Bytes::new()).await?.document;
            // The parser's error is left out: it may quote a page that repeats the signed URL.
            let page = ListObjectsV2::parse_response(&listing::normalize(&document))
                .map_err(|_| incomplete("the response is no listing, or is truncated without a continuation token"))?;

            for object in page.contents {
                // Dropping it would make the bucket look emptier than it is.
                if !object.key.starts_with(&prefix) {
                    return Err(incomplete("the listing has keys outside the requested prefix"));
                }
                entries
                    .push(Entry { name: object.key[self.prefix.len()..].to_owned(), size: object.size.unwrap_or(0) });
            }

            // A page may be empty and still have a successor, in a bucket with many delete markers.
            let Some(next) = page.next_continuation_token else { return Ok(entries) };
            if !seen_tokens.insert(next.clone()) {
                return Err(incomplete("the listing repeats a page"));
            }
            token = Some(next);
        }
        Err(io::Error::other("the listing does not end; use a prefix that holds nothing but backups"))
    }

    pub(crate) async fn read(&self, name: &str) -> io::Result<Bytes> {
        let key = self.key(name);
        let mut download = self.client.download(&key);
        let mut content = Vec::new();
        while let Some(piece) = download.next().await? {
            content.extend_from_slice(&piece);
            if content.len() > limits::SEGMENT_BYTES {
                return Err(io::Error::new(ErrorKind::InvalidData, "the file is larger than any that pintle writes"));
            }
        }
        Ok(content.into())
    }

    pub(crate) async fn download(&self, name: &str, path: &Path, progress: &(dyn Fn(u64) + Sync)) -> io::Result<()> {
        let key = self.key(name);
        let mut download = self.client.download(&key);
        let mut file = File::create(path).await?;
        let mut bytes = 0;
        while let Some(piece) = download.next().await? {
            file.write_all(&piece).await?;
            bytes += piece.len() as u64;
            progress(bytes);
        }
        file.flush().await
    }

    pub(crate) async fn delete(&self, name: &str) -> io::Result<()> {
        match self.client.call(Operation::Delete { key: &self.key(name) }, Bytes::new()).await {
            // AWS reports success for an absent file, and other servers 404.
            Err(failure) if failure.kind != ErrorKind::NotFound => Err(failure.into()),
            _ => Ok(()),
        }
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.name, self.prefix)
    }
}
