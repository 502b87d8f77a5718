//! An S3 bucket. `rusty-s3` signs the requests and parses the responses; this module sends them.
//!
//! Always holds: every wait has a timeout, and no error or log line contains a signed URL.

use std::fmt;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, StatusCode, Uri};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use pintle_base::clock;
use pintle_wire::http1;
use ring::digest::{Context, SHA256};
use rusty_s3::actions::{CreateMultipartUpload, ListObjectsV2};
use rusty_s3::{S3Action, UrlStyle};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::Entry;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a response, and between two frames of its body.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The slowest upload that does not time out, in bytes per second.
const SLOWEST_UPLOAD: usize = 32 << 10;
const SIGNATURE_LIFETIME: Duration = Duration::from_secs(900);
/// Larger files are uploaded in parts of this size. S3 allows 10,000 parts, which makes 78 GiB.
const PART_BYTES: u64 = 8 << 20;
/// The largest body that is held in memory: a listing, or a change segment.
const BODY_BYTES: usize = 64 << 20;

/// An access key. Never printed.
#[derive(Clone)]
pub struct Credentials(rusty_s3::Credentials);

impl Credentials {
    /// Takes `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY` and, if set, `AWS_SESSION_TOKEN` from `variable`.
    pub fn from_variables(variable: &dyn Fn(&str) -> Option<String>) -> Option<Self> {
        let get = |name: &str| variable(name).filter(|value| !value.is_empty());
        let (key, secret) = (get("AWS_ACCESS_KEY_ID")?, get("AWS_SECRET_ACCESS_KEY")?);
        Some(Self(match get("AWS_SESSION_TOKEN") {
            Some(token) => rusty_s3::Credentials::new_with_token(key, secret, token),
            None => rusty_s3::Credentials::new(key, secret),
        }))
    }

    /// Reads the same variables from `NAME=value` lines: an environment file, or the default profile of
    /// `~/.aws/credentials`.
    pub fn from_file(text: &str) -> Option<Self> {
        Self::from_variables(&|wanted| {
            let mut is_default = true;
            text.lines().map(str::trim).find_map(|line| {
                if line.starts_with('[') {
                    is_default = line == "[default]";
                }
                let (name, value) = line.trim_start_matches("export ").split_once('=').filter(|_| is_default)?;
                name.trim().eq_ignore_ascii_case(wanted).then(|| value.trim().trim_matches(['"', '\'']).to_owned())
            })
        })
    }
}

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
    bucket: rusty_s3::Bucket,
    /// Empty, or ends with a slash.
    prefix: String,
    credentials: Credentials,
    tls: Arc<rustls::ClientConfig>,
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
        // Other servers rarely have a DNS name for each bucket, and AWS's certificate covers no bucket with a dot.
        let style = if endpoint.is_some() || name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
        let endpoint = endpoint.map_or_else(|| format!("https://s3.{region}.amazonaws.com"), str::to_owned);
        let endpoint = endpoint.parse().ok().filter(|_| !endpoint.contains('@')).ok_or(BucketError::Endpoint)?;
        let bucket = rusty_s3::Bucket::new(endpoint, style, name.to_owned(), region.to_owned()).map_err(|error| {
            let is_endpoint =
                matches!(error, rusty_s3::BucketError::MissingHost | rusty_s3::BucketError::UnsupportedScheme);
            if is_endpoint { BucketError::Endpoint } else { invalid() }
        })?;
        Ok(Self { bucket, prefix: prefix.flat_map(|part| [part, "/"]).collect(), credentials, tls })
    }

    /// Uploads `file`, reads it back and compares. A copy that differs is deleted.
    pub async fn upload_verified(&self, name: &str, file: &Path) -> io::Result<()> {
        let (key, mut file, mut sent) = (self.key(name), File::open(file).await?, Context::new(&SHA256));
        if file.metadata().await?.len() <= PART_BYTES {
            self.put(name, next_part(&mut file, &mut sent).await?).await?;
        } else {
            self.upload_in_parts(&key, &mut file, &mut sent).await?;
        }
        let (mut body, mut stored) = (self.get(name).await?, Context::new(&SHA256));
        while let Some(piece) = next_piece(&mut body).await? {
            stored.update(&piece);
        }
        if sent.finish().as_ref() != stored.finish().as_ref() {
            self.delete(name).await?;
            return Err(io::Error::new(ErrorKind::InvalidData, "the bucket returns other bytes than were uploaded"));
        }
        Ok(())
    }

    /// Stores a small file.
    pub async fn put(&self, name: &str, content: Bytes) -> io::Result<()> {
        let url = self.bucket.put_object(self.signer(), &self.key(name)).sign(SIGNATURE_LIFETIME);
        self.send(Method::PUT, url.as_str(), content).await.map(drop)
    }

    async fn upload_in_parts(&self, key: &str, file: &mut File, sent: &mut Context) -> io::Result<()> {
        let url = self.bucket.create_multipart_upload(self.signer(), key).sign(SIGNATURE_LIFETIME);
        let text = text(self.send(Method::POST, url.as_str(), Bytes::new()).await?.into_body()).await?;
        let upload = CreateMultipartUpload::parse_response(&text).map_err(io::Error::other)?;
        let uploaded = self.upload_parts(key, upload.upload_id(), file, sent).await;
        if uploaded.is_err() {
            // The parts of an unfinished upload would take up space forever.
            let url =
                self.bucket.abort_multipart_upload(self.signer(), key, upload.upload_id()).sign(SIGNATURE_LIFETIME);
            if let Err(error) = self.send(Method::DELETE, url.as_str(), Bytes::new()).await {
                tracing::warn!(%error, key, "an incomplete multipart upload stays in the bucket");
            }
        }
        uploaded
    }

    async fn upload_parts(&self, key: &str, id: &str, file: &mut File, sent: &mut Context) -> io::Result<()> {
        let mut etags = Vec::new();
        for number in 1..=u16::MAX {
            let part = next_part(file, sent).await?;
            if part.is_empty() {
                break;
            }
            let url = self.bucket.upload_part(self.signer(), key, number, id).sign(SIGNATURE_LIFETIME);
            let response = self.send(Method::PUT, url.as_str(), part).await?;
            let etag = response.headers().get(http::header::ETAG).and_then(|etag| etag.to_str().ok());
            etags.push(etag.ok_or_else(|| io::Error::other("the response to a part has no ETag"))?.to_owned());
        }
        let (url, body) = {
            let action =
                self.bucket.complete_multipart_upload(self.signer(), key, id, etags.iter().map(String::as_str));
            (action.sign(SIGNATURE_LIFETIME), action.body())
        };
        // This request can fail after its status 200 was sent.
        let text = text(self.send(Method::POST, url.as_str(), body.into()).await?.into_body()).await?;
        element(&text, "Code").map_or(Ok(()), |code| Err(io::Error::other(format!("complete the upload: {code}"))))
    }

    pub(crate) async fn list(&self, directory: &str) -> io::Result<Vec<Entry>> {
        let (mut entries, mut token) = (Vec::new(), None::<String>);
        loop {
            let mut action = self.bucket.list_objects_v2(self.signer());
            action.with_prefix(self.key(directory));
            action.with_delimiter("/");
            if let Some(token) = token.take() {
                action.with_continuation_token(token);
            }
            let response = self.send(Method::GET, action.sign(SIGNATURE_LIFETIME).as_str(), Bytes::new()).await?;
            let page = ListObjectsV2::parse_response(&text(response.into_body()).await?).map_err(io::Error::other)?;
            entries.extend(page.contents.iter().filter_map(|object| {
                Some(Entry { name: object.key.strip_prefix(&self.prefix)?.to_owned(), size: object.size.unwrap_or(0) })
            }));
            token = page.next_continuation_token;
            if token.is_none() {
                return Ok(entries);
            }
        }
    }

    pub(crate) async fn read(&self, name: &str) -> io::Result<Bytes> {
        collect(self.get(name).await?).await
    }

    pub(crate) async fn download(&self, name: &str, path: &Path, progress: &(dyn Fn(u64) + Sync)) -> io::Result<()> {
        let (mut body, mut bytes) = (self.get(name).await?, 0);
        let mut file = File::create(path).await?;
        while let Some(piece) = next_piece(&mut body).await? {
            file.write_all(&piece).await?;
            bytes += piece.len() as u64;
            progress(bytes);
        }
        file.flush().await
    }

    pub(crate) async fn delete(&self, name: &str) -> io::Result<()> {
        let url = self.bucket.delete_object(self.signer(), &self.key(name)).sign(SIGNATURE_LIFETIME);
        self.send(Method::DELETE, url.as_str(), Bytes::new()).await.map(drop)
    }

    async fn get(&self, name: &str) -> io::Result<Incoming> {
        let url = self.bucket.get_object(self.signer(), &self.key(name)).sign(SIGNATURE_LIFETIME);
        Ok(self.send(Method::GET, url.as_str(), Bytes::new()).await?.into_body())
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn signer(&self) -> Option<&rusty_s3::Credentials> {
        Some(&self.credentials.0)
    }

    /// One request on a connection of its own. A status other than 2xx is an error.
    async fn send(&self, method: Method, url: &str, body: Bytes) -> io::Result<http::Response<Incoming>> {
        let uri: Uri = url.parse().map_err(io::Error::other)?;
        let (Some(authority), Some(path)) = (uri.authority(), uri.path_and_query()) else {
            return Err(ErrorKind::InvalidInput.into());
        };
        let tls = (uri.scheme_str() == Some("https")).then_some(&self.tls);
        let connecting = within(CONNECT_TIMEOUT, http1::connect(authority, tls)).await;
        let stream =
            connecting.map_err(|error| io::Error::new(error.kind(), format!("connect to {authority}: {error}")))?;
        let timeout = IDLE_TIMEOUT + Duration::from_secs((body.len() / SLOWEST_UPLOAD) as u64);
        let request = http::Request::builder()
            .method(method)
            .uri(path.as_str())
            .header(http::header::HOST, authority.as_str())
            .header(http::header::CONTENT_LENGTH, body.len())
            .body(Full::new(body))
            .map_err(io::Error::other)?;
        let response = within(timeout, async { http1::send(stream, request).await.map_err(io::Error::other) }).await?;
        match response.status() {
            status if status.is_success() => Ok(response),
            status => Err(refusal(status, &text(response.into_body()).await.unwrap_or_default())),
        }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.bucket.name(), self.prefix)
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let timed_out = |_| io::Error::new(ErrorKind::TimedOut, format!("timeout after {limit:?}"));
    clock::timeout(limit, work).await.map_err(timed_out)?
}

async fn next_part(file: &mut File, sum: &mut Context) -> io::Result<Bytes> {
    let mut part = Vec::new();
    file.take(PART_BYTES).read_to_end(&mut part).await?;
    sum.update(&part);
    Ok(part.into())
}

async fn next_piece(body: &mut Incoming) -> io::Result<Option<Bytes>> {
    let frame = within(IDLE_TIMEOUT, async { body.frame().await.transpose().map_err(io::Error::other) }).await?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

async fn collect(body: Incoming) -> io::Result<Bytes> {
    let collected = async { Limited::new(body, BODY_BYTES).collect().await.map_err(io::Error::other) };
    Ok(within(IDLE_TIMEOUT * 4, collected).await?.to_bytes())
}

async fn text(body: Incoming) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&collect(body).await?).into_owned())
}

/// Converts an S3 error response. It takes only the code and message, because the rest may repeat the signed request.
fn refusal(status: StatusCode, document: &str) -> io::Error {
    let kind = if status == StatusCode::NOT_FOUND { ErrorKind::NotFound } else { ErrorKind::Other };
    let details = ["Code", "Message"].into_iter().filter_map(|name| element(document, name));
    io::Error::new(kind, details.fold(format!("HTTP {}", status.as_u16()), |text, detail| format!("{text}: {detail}")))
}

fn element(document: &str, name: &str) -> Option<String> {
    let content = document.split_once(&format!("<{name}>"))?.1.split_once('<')?.0;
    Some(content.chars().filter(|c| !c.is_control()).take(200).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_in_both_usual_forms() {
        for text in [
            "AWS_ACCESS_KEY_ID=id\r\nexport AWS_SECRET_ACCESS_KEY=\"a=b\"\r\n",
            "[other]\naws_access_key_id = no\n[default]\n# aws_access_key_id = no\naws_access_key_id = id\naws_secret_access_key = a=b",
        ] {
            let Credentials(found) = Credentials::from_file(text).expect(text);
            assert_eq!((found.key(), found.secret()), ("id", "a=b"));
        }
        assert!(Credentials::from_file("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=").is_none());
    }

    #[test]
    fn an_error_does_not_repeat_the_signature() {
        let document = "<Error><Code>SignatureDoesNotMatch</Code><Message>Check your key.</Message>\
                        <SignatureProvided>abc123</SignatureProvided></Error>";
        let text = refusal(StatusCode::FORBIDDEN, document).to_string();
        assert_eq!(text, "HTTP 403: SignatureDoesNotMatch: Check your key.");
    }
}
