//! An S3 server on loopback that enforces AWS's documented rules for a bucket with Object Lock, and injects faults.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use jiff::fmt::{rfc2822, strtime};
use jiff::tz::Offset;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use ring::{digest, hmac};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
const PAGE_KEYS: usize = 3;

#[derive(Clone)]
pub enum Fault {
    /// The request is served as usual.
    None,
    /// An error response with this status and code.
    Error(u16, &'static str),
    /// A status 200 with this body.
    Body(String),
    /// An error whose message repeats the request.
    Echo,
    Stall,
    /// The request takes effect, and the connection is closed without a response.
    LoseResponse,
    /// The connection is closed in the middle of the response's body.
    Cut,
    DamageRequest,
}

#[derive(Default)]
pub struct State {
    pub objects: BTreeMap<String, Vec<u8>>,
    pub uploads: BTreeMap<String, BTreeMap<u16, Vec<u8>>>,
    /// Each applies to the next request for the operation that it names.
    pub faults: VecDeque<(&'static str, Fault)>,
    /// The operations so far.
    pub log: Vec<&'static str>,
    pub connections: usize,
    pub region: &'static str,
    pub secret: &'static str,
    pub token: Option<&'static str>,
    pub clock_offset: i64,
    pub ignores_ranges: bool,
    /// Checks no checksums, and sends no ETags.
    pub is_careless: bool,
}

struct Request {
    method: String,
    target: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

struct Response {
    status: u16,
    headers: String,
    body: Vec<u8>,
}

/// Returns the server's state and its endpoint. It ends with the test's runtime.
pub async fn start() -> (Arc<Mutex<State>>, String) {
    let state = Arc::new(Mutex::new(State { region: "us-east-1", secret: "secret", ..State::default() }));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let endpoint = format!("http://{}", listener.local_addr().expect("address"));
    let shared = Arc::clone(&state);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            shared.lock().connections += 1;
            tokio::spawn(serve(BufReader::new(stream), Arc::clone(&shared)));
        }
    });
    (state, endpoint)
}

async fn serve(mut stream: BufReader<TcpStream>, state: Arc<Mutex<State>>) -> Option<()> {
    loop {
        let mut request = read_request(&mut stream).await?;
        let fault = state.lock().next_fault(request.operation());
        if matches!(fault, Fault::DamageRequest) {
            request.body[0] ^= 1;
        }
        let Response { status, headers, body } = match &fault {
            Fault::Error(status, code) => error(*status, code, "Injected."),
            Fault::Body(body) => ok(body.clone()),
            Fault::Echo => error(400, "InvalidURI", &format!("Cannot parse {}", request.target)),
            Fault::Stall => std::future::pending().await,
            _ => state.lock().respond(&request),
        };
        if matches!(fault, Fault::LoseResponse) {
            return None;
        }

        let date = rfc2822::DateTimePrinter::new().timestamp_to_rfc9110_string(&state.lock().now()).expect("a date");
        let head = format!("HTTP/1.1 {status} S3\r\nDate: {date}\r\nContent-Length: {}\r\n{headers}\r\n", body.len());
        stream.write_all(head.as_bytes()).await.ok()?;
        if matches!(fault, Fault::Cut) {
            return stream.write_all(&body[..body.len() / 2]).await.ok();
        }
        stream.write_all(&body).await.ok()?;
    }
}

async fn read_request(stream: &mut BufReader<TcpStream>) -> Option<Request> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await.ok()? == 0 {
            return None;
        }
    }
    let mut words = head.split(' ');
    let method = words.next()?.to_owned();
    let target = words.next()?.to_owned();
    let headers = head.lines().skip(1).filter_map(|line| line.split_once(": "));
    let headers: BTreeMap<_, _> = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
    let query = url::form_urlencoded::parse(target.split_once('?')?.1.as_bytes()).into_owned().collect();
    let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
    stream.read_exact(&mut body).await.ok()?;
    Some(Request { method, target, query, headers, body })
}

impl Request {
    fn operation(&self) -> &'static str {
        let has = |name: &str| self.query.contains_key(name);
        match self.method.as_str() {
            "GET" if has("list-type") => "list",
            "GET" => "get",
            "PUT" if has("uploadId") => "part",
            "PUT" => "put",
            "POST" if has("uploads") => "create",
            "POST" => "complete",
            _ if has("uploadId") => "abort",
            _ => "delete",
        }
    }

    /// Signature Version 4 of a presigned URL.
    fn signature(&self, secret: &str) -> String {
        let (path, query) = self.target.split_once('?').expect("a query");
        let mut query: Vec<&str> = query.split('&').filter(|pair| !pair.starts_with("X-Amz-Signature=")).collect();
        query.sort_by_key(|pair| pair.split('=').next());
        let signed = &self.query["X-Amz-SignedHeaders"];
        let headers: Vec<String> = signed.split(';').map(|name| format!("{name}:{}\n", self.headers[name])).collect();
        let canonical =
            [&self.method, path, &query.join("&"), &headers.concat(), signed, "UNSIGNED-PAYLOAD"].join("\n");

        let scope = self.query["X-Amz-Credential"].split_once('/').expect("a scope").1;
        let hash = hex::encode(digest::digest(&digest::SHA256, canonical.as_bytes()));
        let text = format!("AWS4-HMAC-SHA256\n{}\n{scope}\n{hash}", self.query["X-Amz-Date"]);
        let mut key = format!("AWS4{secret}").into_bytes();
        for part in scope.split('/').chain([text.as_str()]) {
            key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec();
        }
        hex::encode(key)
    }
}

impl State {
    pub fn count(&self, operation: &str) -> usize {
        self.log.iter().filter(|logged| **logged == operation).count()
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_second(Timestamp::now().as_second() + self.clock_offset).expect("a time")
    }

    fn next_fault(&mut self, operation: &'static str) -> Fault {
        self.log.push(operation);
        self.faults.pop_front_if(|(name, _)| *name == operation).map_or(Fault::None, |(_, fault)| fault)
    }

    fn respond(&mut self, request: &Request) -> Response {
        if let Some(refusal) = self.refusal(request) {
            return refusal;
        }
        let path = request.target.split('?').next().expect("a path");
        let Some(key) = path.strip_prefix("/bucket/") else { return error(404, "NoSuchBucket", "No such bucket.") };
        let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
        let upload = request.query.get("uploadId");
        if upload.is_some_and(|id| !self.uploads.contains_key(id)) {
            return error(404, "NoSuchUpload", "The upload may have been aborted or completed.");
        }

        let mut response = ok(String::new());
        match (request.operation(), upload) {
            ("list", _) => return self.list(request),
            ("get", _) => return self.get(request, &key),
            ("complete", Some(id)) => return self.complete(request, key, id),
            ("create", _) => {
                let id = format!("id+{}", self.log.len());
                response = ok(format!(
                    "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
                ));
                self.uploads.insert(id, BTreeMap::new());
            }
            ("part", Some(id)) => {
                let number = request.query["partNumber"].parse().expect("a number");
                self.uploads.entry(id.clone()).or_default().insert(number, request.body.clone());
            }
            ("put", _) => drop(self.objects.insert(key, request.body.clone())),
            ("abort", Some(id)) => drop(self.uploads.remove(id)),
            _ => drop(self.objects.remove(&key)),
        }
        if request.method == "PUT" && !self.is_careless {
            response.headers = format!("ETag: {}\r\n", etag(&request.body));
        }
        response
    }

    fn refusal(&self, request: &Request) -> Option<Response> {
        if request.query["X-Amz-Credential"].split('/').nth(2) != Some(self.region) {
            let headers = format!("x-amz-bucket-region: {}\r\n", self.region);
            return Some(Response { headers, ..error(301, "PermanentRedirect", "Use the specified endpoint.") });
        }
        let signed = strtime::parse("%Y%m%dT%H%M%SZ", &request.query["X-Amz-Date"]).expect("a date");
        let signed = Offset::UTC.to_timestamp(signed.to_datetime().expect("a date")).expect("a time");
        let age = self.now().as_second() - signed.as_second();
        if age > request.query["X-Amz-Expires"].parse::<i64>().expect("seconds") {
            return Some(error(403, "AccessDenied", "Request has expired"));
        }
        if age < -900 {
            return Some(error(403, "RequestTimeTooSkewed", "The difference is too large."));
        }
        if request.query.get("X-Amz-Security-Token").map(String::as_str) != self.token {
            return Some(error(400, "ExpiredToken", "The provided token has expired."));
        }
        if request.query["X-Amz-Signature"] != request.signature(self.secret) {
            return Some(error(403, "SignatureDoesNotMatch", "Check your key."));
        }
        if request.method != "PUT" || self.is_careless {
            return None;
        }
        match request.headers.get("content-md5") {
            None => Some(error(400, "InvalidRequest", "Content-MD5 is required with Object Lock.")),
            Some(sum) if *sum != BASE64_STANDARD.encode(Md5::digest(&request.body)) => {
                Some(error(400, "BadDigest", ""))
            }
            Some(_) => None,
        }
    }

    fn list(&self, request: &Request) -> Response {
        let prefix = &request.query["prefix"];
        let skipped = request.query.get("continuation-token").map_or(0, |token| token[2..].parse().expect("a token"));
        let is_listed = |key: &str| key.strip_prefix(prefix.as_str()).is_some_and(|rest| !rest.contains('/'));
        let rest: Vec<_> = self.objects.iter().filter(|(key, _)| is_listed(key)).skip(skipped).collect();

        let mut page = format!("<EncodingType>url</EncodingType><IsTruncated>{}</IsTruncated>", rest.len() > PAGE_KEYS);
        if rest.len() > PAGE_KEYS {
            page += &format!("<NextContinuationToken>+/{}</NextContinuationToken>", skipped + PAGE_KEYS);
        }
        for (key, content) in rest.into_iter().take(PAGE_KEYS) {
            let key: String = url::form_urlencoded::byte_serialize(key.as_bytes()).collect();
            page += &format!("<Contents><Key>{key}</Key><Size>{}</Size></Contents>", content.len());
        }
        ok(listing(&page))
    }

    fn get(&self, request: &Request, key: &str) -> Response {
        let Some(content) = self.objects.get(key) else { return error(404, "NoSuchKey", "No such key.") };
        let headers = format!("ETag: {}\r\n", etag(content));
        match request.headers.get("range") {
            Some(range) if !self.ignores_ranges => {
                let from: usize = range.trim_start_matches("bytes=").trim_end_matches('-').parse().expect("a range");
                let headers =
                    format!("{headers}Content-Range: bytes {from}-{}/{}\r\n", content.len() - 1, content.len());
                Response { status: 206, headers, body: content[from..].to_vec() }
            }
            _ => Response { status: 200, headers, body: content.clone() },
        }
    }

    fn complete(&mut self, request: &Request, key: String, id: &str) -> Response {
        let parts = &self.uploads[id];
        if parts.values().rev().skip(1).any(|part| part.len() < 5 << 20) {
            return error(400, "EntityTooSmall", "A part is too small.");
        }
        let row = |(number, part): (&u16, &Vec<u8>)| {
            format!("<Part><ETag>{}</ETag><PartNumber>{number}</PartNumber></Part>", etag(part))
        };
        if !String::from_utf8_lossy(&request.body).contains(&parts.iter().map(row).collect::<String>()) {
            return error(400, "InvalidPart", "A part was not found.");
        }
        let parts: Vec<Vec<u8>> = self.uploads.remove(id).expect("the upload").into_values().collect();
        self.objects.insert(key, parts.concat());
        ok("  \n<CompleteMultipartUploadResult/>".to_owned())
    }
}

pub fn listing(content: &str) -> String {
    format!("<ListBucketResult xmlns=\"{NAMESPACE}\">{content}</ListBucketResult>")
}

fn etag(content: &[u8]) -> String {
    format!("\"{}\"", hex::encode(Md5::digest(content)))
}

fn ok(body: String) -> Response {
    Response { status: 200, headers: String::new(), body: body.into_bytes() }
}

fn error(status: u16, code: &str, message: &str) -> Response {
    let details = "<SignatureProvided>abc123</SignatureProvided>";
    Response { status, ..ok(format!("<Error><Code>{code}</Code><Message>{message}</Message>{details}</Error>")) }
}
