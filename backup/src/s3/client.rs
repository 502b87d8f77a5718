//! Signs requests and repeats them. It corrects a wrong region or clock from the server's response, as AWS's SDKs do.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::header::{CONTENT_RANGE, ETAG};
use http::{Method, StatusCode};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_base::rng;
use rusty_s3::{S3Action, UrlStyle};
use url::Url;

use super::BucketError;
use super::credentials::Credentials;
use super::failure::{Attempt, Failure, Refusal, Retry};
use super::limits;
use super::transport::{Response, Transport};

/// Clones share their connections, and what they learn about the region and the clock.
#[derive(Clone)]
pub(super) struct Client {
    /// `None` for AWS.
    endpoint: Option<String>,
    bucket: Arc<Mutex<rusty_s3::Bucket>>,
    /// Seconds by which the server's clock is ahead.
    clock_offset: Arc<AtomicI64>,
    credentials: Credentials,
    pub(super) transport: Transport,
}

#[derive(Clone, Copy)]
pub(super) enum Operation<'a> {
    List { prefix: &'a str, token: Option<&'a str> },
    Get { key: &'a str, offset: u64 },
    Put { key: &'a str },
    Delete { key: &'a str },
    CreateUpload { key: &'a str },
    UploadPart { key: &'a str, upload: &'a str, number: u16 },
    CompleteUpload { key: &'a str, upload: &'a str },
    AbortUpload { key: &'a str, upload: &'a str },
}

/// A complete, successful response.
pub(super) struct Reply {
    pub(super) etag: Option<String>,
    pub(super) document: String,
}

/// A file that is being read. After a broken connection, it continues where it was.
pub(super) struct Download<'a> {
    client: &'a Client,
    key: &'a str,
    response: Option<Response<'a>>,
    /// The position in the file of the response's next byte.
    position: u64,
    delivered: u64,
    etag: Option<String>,
    retries: Retries,
    delivered_at_reset: u64,
}

impl Client {
    pub(super) fn new(
        name: &str,
        endpoint: Option<&str>,
        region: &str,
        credentials: Credentials,
        tls: Arc<rustls::ClientConfig>,
    ) -> Result<Self, BucketError> {
        Ok(Self {
            endpoint: endpoint.map(str::to_owned),
            bucket: Arc::new(Mutex::new(locate(name, endpoint, region)?)),
            clock_offset: Arc::default(),
            credentials,
            transport: Transport::new(tls),
        })
    }

    /// Sends a request until it succeeds or must be given up. All operations may be repeated.
    pub(super) async fn call(&self, operation: Operation<'_>, body: Bytes) -> Result<Reply, Failure> {
        let mut retries = Retries::new();
        loop {
            match self.call_once(operation, body.clone()).await {
                Ok(reply) => return Ok(reply),
                Err(failure) => self.pause(&mut retries, failure).await?,
            }
        }
    }

    pub(super) fn download<'a>(&'a self, key: &'a str) -> Download<'a> {
        Download {
            client: self,
            key,
            response: None,
            position: 0,
            delivered: 0,
            etag: None,
            retries: Retries::new(),
            delivered_at_reset: 0,
        }
    }

    async fn call_once(&self, operation: Operation<'_>, body: Bytes) -> Result<Reply, Failure> {
        let mut response = self.send(operation, body).await?;
        if matches!(operation, Operation::CompleteUpload { .. }) {
            response.deadline += limits::COMPLETION_TIMEOUT;
        }
        let document = response.text(limits::BODY_BYTES).await?;

        // A request can fail after its status 200 was sent.
        if document.contains("<Error>") || document.contains("<Error ") {
            let refusal = Refusal { status: response.status, headers: &response.headers, document: &document };
            return Err(self.describe(&refusal, operation, &[]));
        }
        Ok(Reply { etag: etag(&response), document })
    }

    /// One attempt. A status other than 2xx is a failure.
    async fn send(&self, operation: Operation<'_>, body: Bytes) -> Result<Response<'_>, Failure> {
        let keys = self.credentials.current().await;
        let bucket = self.bucket.lock().clone();
        let clock_offset = self.clock_offset.load(Ordering::Relaxed);
        let headers = operation.headers(&body);
        let url = operation.sign(&bucket, &keys, &headers, clock::unix_seconds().saturating_add(clock_offset));

        let mut response = self.transport.send(operation.method(), &url, &headers, body).await?;
        if response.status.is_success() {
            return Ok(response);
        }

        // The status alone is worth reporting.
        let document = response.text(limits::ERROR_BYTES).await.unwrap_or_default();
        let refusal = Refusal { status: response.status, headers: &response.headers, document: &document };
        let signature = url.as_str().rsplit('=').next().unwrap_or_default();
        let mut failure = self.describe(&refusal, operation, &[signature, keys.token().unwrap_or_default()]);

        if matches!(response.status.as_u16(), 301 | 307 | 400 | 401 | 403) {
            let has_new_region = self.correct_region(&refusal, &bucket);
            let has_new_time = self.correct_clock(&refusal, clock_offset);
            let has_new_keys = self.credentials.current().await != keys;
            if has_new_region || has_new_time || has_new_keys {
                failure.retry = Retry::Now;
            }
        }
        Err(failure)
    }

    fn describe(&self, refusal: &Refusal<'_>, operation: Operation<'_>, secrets: &[&str]) -> Failure {
        refusal.failure(&Attempt {
            permission: operation.permission(),
            names_file: matches!(operation, Operation::Get { .. } | Operation::Delete { .. }),
            credentials_advice: &self.credentials.advice(),
            secrets,
        })
    }

    /// Follows the region that the server names. A `Location` is never followed, because it could lead anywhere.
    fn correct_region(&self, refusal: &Refusal<'_>, used: &rusty_s3::Bucket) -> bool {
        let Some(region) = refusal.region().filter(|region| *region != used.region()) else { return false };
        let Ok(bucket) = locate(used.name(), self.endpoint.as_deref(), region) else { return false };
        tracing::warn!(configured = used.region(), region, "the bucket is in another region, which is used instead");
        *self.bucket.lock() = bucket;
        true
    }

    fn correct_clock(&self, refusal: &Refusal<'_>, used_offset: i64) -> bool {
        let Some(server_time) = refusal.time() else { return false };
        let offset = server_time.saturating_sub(clock::unix_seconds());
        if offset.abs_diff(used_offset) < limits::CLOCK_SKEW.as_secs() {
            return false;
        }
        tracing::warn!(seconds = offset, "the S3 server's clock differs from this machine's; signing with its time");
        self.clock_offset.store(offset, Ordering::Relaxed);
        true
    }

    /// Waits for the next attempt, or returns `failure` if there is none.
    async fn pause(&self, retries: &mut Retries, failure: Failure) -> Result<(), Failure> {
        let Some(delay) = retries.next_delay(failure.retry) else { return Err(failure) };
        tracing::debug!(error = failure.text, ?delay, "an S3 request failed, will retry");
        self.transport.reset();
        clock::sleep(delay).await;
        Ok(())
    }
}

impl Download<'_> {
    /// The next piece of the file; `None` at its end.
    pub(super) async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let failure = match self.try_next().await {
                Ok(piece) => return Ok(piece),
                Err(failure) => failure,
            };
            self.response = None;
            if self.delivered - self.delivered_at_reset >= limits::RESUME_PROGRESS_BYTES {
                self.retries = Retries::new();
                self.delivered_at_reset = self.delivered;
            }
            self.client.pause(&mut self.retries, failure).await?;
        }
    }

    async fn try_next(&mut self) -> Result<Option<Bytes>, Failure> {
        loop {
            let Some(response) = &mut self.response else {
                self.open().await?;
                continue;
            };
            let Some(piece) = response.next().await? else {
                return if self.position < self.delivered { Err(replaced()) } else { Ok(None) };
            };

            // A server that ignores `Range` repeats the beginning.
            let repeated = (self.delivered - self.position).min(piece.len() as u64);
            self.position += piece.len() as u64;
            if self.position > self.delivered {
                self.delivered = self.position;
                return Ok(Some(piece.slice(repeated as usize..)));
            }
        }
    }

    async fn open(&mut self) -> Result<(), Failure> {
        let offset = self.delivered;
        let response = self.client.send(Operation::Get { key: self.key, offset }, Bytes::new()).await?;

        if offset > 0 && etag(&response) != self.etag {
            return Err(replaced());
        }
        self.etag = etag(&response);

        self.position = 0;
        if response.status == StatusCode::PARTIAL_CONTENT {
            let range = response.headers.get(CONTENT_RANGE).and_then(|range| range.to_str().ok());
            if !range.is_some_and(|range| range.starts_with(&format!("bytes {offset}-"))) {
                return Err(Failure::permanent(ErrorKind::Other, "the server sent another range; check any proxy"));
            }
            self.position = offset;
        }
        self.response = Some(response);
        Ok(())
    }
}

impl Operation<'_> {
    fn method(self) -> Method {
        match self {
            Self::List { .. } | Self::Get { .. } => Method::GET,
            Self::Put { .. } | Self::UploadPart { .. } => Method::PUT,
            Self::CreateUpload { .. } | Self::CompleteUpload { .. } => Method::POST,
            Self::Delete { .. } | Self::AbortUpload { .. } => Method::DELETE,
        }
    }

    fn permission(self) -> &'static str {
        match self {
            Self::List { .. } => "s3:ListBucket",
            Self::Get { .. } => "s3:GetObject",
            Self::Delete { .. } => "s3:DeleteObject",
            Self::AbortUpload { .. } => "s3:AbortMultipartUpload",
            Self::Put { .. } | Self::CreateUpload { .. } | Self::UploadPart { .. } | Self::CompleteUpload { .. } => {
                "s3:PutObject"
            }
        }
    }

    fn headers(self, body: &[u8]) -> Vec<(&'static str, String)> {
        match self {
            // Object Lock requires a checksum, and this is the only one that all S3 servers know.
            Self::Put { .. } | Self::UploadPart { .. } => {
                vec![("content-md5", BASE64_STANDARD.encode(Md5::digest(body)))]
            }
            Self::Get { offset, .. } if offset > 0 => vec![("range", format!("bytes={offset}-"))],
            // Without a type, some servers try to parse the body as a form.
            Self::CompleteUpload { .. } => vec![("content-type", "application/xml".to_owned())],
            _ => Vec::new(),
        }
    }

    fn sign(
        self,
        bucket: &rusty_s3::Bucket,
        keys: &rusty_s3::Credentials,
        headers: &[(&'static str, String)],
        unix_seconds: i64,
    ) -> Url {
        let keys = Some(keys);
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(unix_seconds.try_into().unwrap_or(0));
        match self {
            Self::List { prefix, token } => {
                let mut action = bucket.list_objects_v2(keys);
                action.with_prefix(prefix);
                action.with_delimiter("/");
                if let Some(token) = token {
                    action.with_continuation_token(token);
                }
                presign(action, headers, time)
            }
            Self::Get { key, .. } => presign(bucket.get_object(keys, key), headers, time),
            Self::Put { key } => presign(bucket.put_object(keys, key), headers, time),
            Self::Delete { key } => presign(bucket.delete_object(keys, key), headers, time),
            Self::CreateUpload { key } => presign(bucket.create_multipart_upload(keys, key), headers, time),
            Self::UploadPart { key, upload, number } => {
                presign(bucket.upload_part(keys, key, number, upload), headers, time)
            }
            Self::CompleteUpload { key, upload } => {
                presign(bucket.complete_multipart_upload(keys, key, upload, std::iter::empty::<&str>()), headers, time)
            }
            Self::AbortUpload { key, upload } => {
                presign(bucket.abort_multipart_upload(keys, key, upload), headers, time)
            }
        }
    }
}

fn presign<'a>(mut action: impl S3Action<'a>, headers: &[(&'static str, String)], time: SystemTime) -> Url {
    // Caches and proxies may change a range.
    for (name, value) in headers.iter().filter(|(name, _)| *name != "range") {
        action.headers_mut().insert(*name, value.clone());
    }
    let time = time.try_into().unwrap_or_default();
    action.sign_with_time(limits::SIGNATURE_LIFETIME, &time)
}

/// Where the bucket is. Without an `endpoint`, that is AWS's for `region`.
pub(super) fn locate(name: &str, endpoint: Option<&str>, region: &str) -> Result<rusty_s3::Bucket, BucketError> {
    // Other servers rarely have a DNS name for each bucket, and AWS's certificate covers no bucket with a dot.
    let style = if endpoint.is_some() || name.contains('.') { UrlStyle::Path } else { UrlStyle::VirtualHost };
    let endpoint = match endpoint {
        Some(endpoint) => endpoint.to_owned(),
        None if region.starts_with("cn-") => format!("https://s3.{region}.amazonaws.com.cn"),
        None => format!("https://s3.{region}.amazonaws.com"),
    };
    if endpoint.contains('@') {
        return Err(BucketError::Endpoint);
    }
    let endpoint = endpoint.parse().map_err(|_| BucketError::Endpoint)?;
    rusty_s3::Bucket::new(endpoint, style, name.to_owned(), region.to_owned()).map_err(|error| match error {
        rusty_s3::BucketError::MissingHost | rusty_s3::BucketError::UnsupportedScheme => BucketError::Endpoint,
        rusty_s3::BucketError::ParseError(_) => BucketError::Url(format!("s3://{name}")),
    })
}

fn etag(response: &Response<'_>) -> Option<String> {
    Some(response.headers.get(ETAG)?.to_str().ok()?.to_owned())
}

fn replaced() -> Failure {
    Failure::permanent(ErrorKind::Other, "the file was replaced while it was read; try again")
}

/// The attempts at one request.
struct Retries {
    failures: u32,
    began: Instant,
}

impl Retries {
    fn new() -> Self {
        Self { failures: 0, began: clock::now() }
    }

    /// Counts a failure. Returns the time until the next attempt, if there is one.
    fn next_delay(&mut self, retry: Retry) -> Option<Duration> {
        self.failures += 1;
        let is_late = self.failures > 1 && self.began.elapsed() > limits::RETRY_WINDOW;
        if self.failures >= limits::ATTEMPTS || is_late {
            return None;
        }
        match retry {
            Retry::Never => None,
            Retry::Now => Some(Duration::ZERO),
            Retry::After(requested) => {
                let backoff = rng::jitter(limits::FIRST_RETRY * (1 << (self.failures - 1)), 1.0);
                Some(backoff.max(requested.min(limits::LONGEST_RETRY)))
            }
        }
    }
}
