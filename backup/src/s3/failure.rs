//! Why a request has failed, whether it is repeated, and what the operator does next. Pure.
//!
//! Invariant: a text contains no signature or token, and nothing that differs between attempts, because it reaches
//! logs, `pintle status` and alerts.

use std::io::{self, ErrorKind};
use std::time::Duration;

use http::{HeaderMap, StatusCode};
use pintle_base::error::Chain;

/// The longest text of the server that an error repeats.
const QUOTED_CHARS: usize = 200;

/// Codes that AWS's SDKs retry whatever the status is, and those of an upload that was damaged on its way.
const TRANSIENT_CODES: [&str; 12] = [
    "BadDigest",
    "IncompleteBody",
    "InternalError",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
];

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) kind: ErrorKind,
    /// S3's error code; empty if there is none.
    pub(super) code: String,
    pub(super) text: String,
    pub(super) retry: Retry,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    /// The cause is corrected.
    Now,
    /// With backoff, and not before this time has passed.
    After(Duration),
}

/// An error response.
pub(super) struct Refusal<'a> {
    pub(super) status: StatusCode,
    pub(super) headers: &'a HeaderMap,
    pub(super) document: &'a str,
}

/// What the advice for a [`Refusal`] depends on.
pub(super) struct Attempt<'a> {
    /// The IAM action that the request needs.
    pub(super) permission: &'static str,
    /// Whether a 404 without a code means that the file is absent.
    pub(super) names_file: bool,
    pub(super) credentials_advice: &'a str,
    /// The signature and the session token.
    pub(super) secrets: &'a [&'a str],
}

impl Failure {
    pub(super) fn permanent(kind: ErrorKind, text: impl Into<String>) -> Self {
        Self { kind, code: String::new(), text: text.into(), retry: Retry::Never }
    }

    pub(super) fn transient(kind: ErrorKind, text: impl Into<String>) -> Self {
        Self { retry: Retry::After(Duration::ZERO), ..Self::permanent(kind, text) }
    }

    pub(super) fn broken(error: &hyper::Error) -> Self {
        let advice = if error.is_parse() { "check the endpoint's scheme and port" } else { "check the network" };
        Self::transient(ErrorKind::ConnectionAborted, format!("the connection broke: {}; {advice}", Chain(error)))
    }

    pub(super) fn stalled() -> Self {
        Self::transient(ErrorKind::TimedOut, "timeout: the S3 server has stalled; check it and the network")
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        Self::new(failure.kind, failure.text)
    }
}

impl Refusal<'_> {
    /// Takes only the code and the message, because the rest may repeat the signed request.
    pub(super) fn failure(&self, attempt: &Attempt<'_>) -> Failure {
        let quote = |name: &str| {
            let text = element(self.document, name)?;
            let lower = text.to_ascii_lowercase();
            let repeats_request = ["x-amz-signature=", "x-amz-security-token="].iter().any(|it| lower.contains(it))
                || attempt.secrets.iter().any(|secret| !secret.is_empty() && text.contains(secret));
            if repeats_request {
                return None;
            }
            let quoted: String = text.chars().filter(|c| !c.is_control()).take(QUOTED_CHARS).collect();
            Some(quoted.trim_end_matches('.').to_owned())
        };
        let code = quote("Code").unwrap_or_default();
        let message = quote("Message").unwrap_or_default();

        let mut text = format!("HTTP {}", self.status.as_u16());
        for detail in [&code, &message] {
            if !detail.is_empty() {
                text = format!("{text}: {detail}");
            }
        }

        // A missing bucket, or a web server in its place, says nothing about a file.
        let is_absent = attempt.names_file
            && self.status == StatusCode::NOT_FOUND
            && (code == "NoSuchKey" || self.document.trim().is_empty());
        if is_absent {
            return Failure { kind: ErrorKind::NotFound, code, text, retry: Retry::Never };
        }

        let retry = if self.is_transient(&code) { Retry::After(self.retry_after()) } else { Retry::Never };
        let text = format!("{text}; {}", self.advice(&code, &message, attempt));
        Failure { kind: ErrorKind::Other, code, text, retry }
    }

    /// The region that the server names as the bucket's.
    pub(super) fn region(&self) -> Option<&str> {
        let region = self.header("x-amz-bucket-region").or_else(|| element(self.document, "Region"))?;
        // It becomes part of a host name.
        let is_name = (1..=63).contains(&region.len())
            && region.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-');
        is_name.then_some(region)
    }

    /// The server's clock, in Unix seconds.
    pub(super) fn time(&self) -> Option<i64> {
        let parsed = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(self.header("date")?);
        Some(parsed.ok()?.as_second())
    }

    fn is_transient(&self, code: &str) -> bool {
        matches!(self.status.as_u16(), 408 | 429 | 500 | 502 | 503 | 504) || TRANSIENT_CODES.contains(&code)
    }

    fn retry_after(&self) -> Duration {
        let seconds = self.header("retry-after").and_then(|text| text.parse().ok());
        Duration::from_secs(seconds.unwrap_or(0))
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    fn advice(&self, code: &str, message: &str, attempt: &Attempt<'_>) -> String {
        let is_about_time = message.contains("Request has expired") || message.contains("not valid yet");
        let advice = match (code, self.status.as_u16()) {
            ("RequestTimeTooSkewed", _) => "set the clocks of this machine and the S3 server",
            ("AccessDenied", _) if is_about_time => "set the clocks of this machine and the S3 server",
            ("InvalidAccessKeyId" | "SignatureDoesNotMatch", _) => attempt.credentials_advice,
            ("ExpiredToken" | "InvalidToken" | "TokenRefreshRequired", _) => attempt.credentials_advice,
            ("NoSuchBucket", _) => "create the bucket, or correct its name",
            ("NoSuchUpload", _) => "something else has aborted the upload; check the bucket's lifecycle rules",
            ("InvalidObjectState", _) => "the file is archived; restore it in S3, and keep backups out of Glacier",
            ("BadDigest", _) => "the upload was damaged on its way; check the network and any proxy",
            ("SlowDown", _) | (_, 429) => "the S3 server limits the request rate; try again later",
            ("AuthorizationQueryParametersError" | "IllegalLocationConstraintException", _) | (_, 300..=399) => {
                "set the endpoint and the region of the bucket"
            }
            (_, 401 | 403) => return format!("allow {} for these credentials on the bucket", attempt.permission),
            (_, 507) => "free space on the S3 server",
            (_, 500..) | ("InternalError", _) => "check the S3 server, or try again later",
            _ => "check the bucket's URL, endpoint and region",
        };
        advice.to_owned()
    }
}

/// The text of the first XML element with this name.
pub(super) fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    Some(document.split_once(&format!("<{name}>"))?.1.split_once('<')?.0)
}
