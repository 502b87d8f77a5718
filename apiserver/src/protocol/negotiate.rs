//! Content negotiation: picks the response format from the whole `Accept` header, and the body format from
//! `Content-Type`.
//!
//! A clause that names an unsupported view or version is skipped, never served with a substitute (W1, W2). If no clause
//! is acceptable, the response is 406.

use bytes::Bytes;
use http::header::{ACCEPT, CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, StatusCode};
use pintle_api::codec;
use pintle_api::status::Status;

use crate::limits;
use crate::types::{Body, Response};

pub const JSON: &str = "application/json";
pub const YAML: &str = "application/yaml";
pub const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// Supported media types of request and response bodies.
pub const MEDIA_TYPES: [&str; 3] = [JSON, YAML, PROTOBUF];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Json,
    Yaml,
    Protobuf,
}

impl Format {
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json => JSON,
            Self::Yaml => YAML,
            Self::Protobuf => PROTOBUF,
        }
    }
}

/// The representation of an object that the client requested with `as=`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    Full,
    Table,
    /// Metadata only.
    Partial,
}

/// Request header with which the cluster's own components ask for responses without `metadata.managedFields`.
pub const WITHOUT_MANAGERS: &str = "pintle-without-managers";

/// One clause of an Accept header.
#[derive(Clone, Debug, PartialEq)]
pub struct Clause {
    pub media_type: String,
    pub params: Vec<(String, String)>,
    quality: f32,
}

impl Clause {
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split(';').map(str::trim);
        let media_type = parts.next()?.to_ascii_lowercase();
        if media_type.is_empty() {
            return None;
        }
        let mut clause = Self { media_type, params: Vec::new(), quality: 1.0 };
        for part in parts {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let value = value.trim().trim_matches('"');
            match name.trim() {
                "q" => clause.quality = value.parse().unwrap_or(1.0),
                name => clause.params.push((name.to_owned(), value.to_owned())),
            }
        }
        Some(clause)
    }

    pub fn param(&self, name: &str) -> &str {
        self.params.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    pub fn format(&self) -> Option<Format> {
        match self.media_type.as_str() {
            "*/*" | "application/*" | JSON => Some(Format::Json),
            YAML => Some(Format::Yaml),
            PROTOBUF => Some(Format::Protobuf),
            _ => None,
        }
    }

    fn view(&self) -> Option<View> {
        let meta = self.param("g") == "meta.k8s.io" && matches!(self.param("v"), "v1" | "v1beta1");
        match self.param("as") {
            "" => Some(View::Full),
            "Table" if meta => Some(View::Table),
            "PartialObjectMetadata" | "PartialObjectMetadataList" if meta => Some(View::Partial),
            _ => None,
        }
    }
}

/// The clauses of all Accept headers, best first. No header at all accepts anything.
pub fn clauses(headers: &HeaderMap) -> Vec<Clause> {
    let texts = headers.get_all(ACCEPT).into_iter().filter_map(|value| value.to_str().ok());
    let mut clauses: Vec<Clause> = texts.flat_map(|text| text.split(',')).filter_map(Clause::parse).collect();
    clauses.retain(|clause| clause.quality > 0.0);
    clauses.sort_by(|a, b| b.quality.total_cmp(&a.quality));
    if clauses.is_empty() {
        clauses.extend(Clause::parse("*/*"));
    }
    clauses
}

/// The negotiated format of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    pub format: Format,
    pub view: View,
    /// Version of meta.k8s.io that a table or partial object is labelled with.
    pub meta_version: &'static str,
    pub pretty: bool,
    /// Whether objects include `metadata.managedFields`.
    pub managed: bool,
}

impl Accepted {
    pub const JSON: Self =
        Self { format: Format::Json, view: View::Full, meta_version: "v1", pretty: false, managed: true };

    /// # Errors
    /// 406 if no clause can be served.
    pub fn of(headers: &HeaderMap, pretty: bool) -> Result<Self, Status> {
        Self::among(headers, pretty, &[View::Full, View::Table, View::Partial], true)
    }

    /// For custom objects, which have no protobuf form.
    ///
    /// # Errors
    /// 406 if no clause can be served.
    pub fn of_custom(headers: &HeaderMap, pretty: bool) -> Result<Self, Status> {
        Self::among(headers, pretty, &[View::Full, View::Table, View::Partial], false)
    }

    /// Negotiates for resources without table columns: reviews, bindings and tokens.
    ///
    /// # Errors
    /// 406 if no clause can be served, including when all of them ask for a table.
    pub fn without_table(headers: &HeaderMap, pretty: bool) -> Result<Self, Status> {
        Self::among(headers, pretty, &[View::Full, View::Partial], true)
    }

    fn among(headers: &HeaderMap, pretty: bool, views: &[View], has_protobuf: bool) -> Result<Self, Status> {
        let managed = !headers.contains_key(WITHOUT_MANAGERS);
        let chosen = clauses(headers).into_iter().find_map(|clause| {
            let meta_version = if clause.param("v") == "v1beta1" { "v1beta1" } else { "v1" };
            let pretty = pretty || clause.param("pretty") == "1" || clause.param("pretty") == "true";
            let (format, view) = (clause.format()?, clause.view().filter(|view| views.contains(view))?);
            // Tables have no protobuf form.
            let possible = match view {
                View::Table => false,
                View::Full => has_protobuf,
                View::Partial => true,
            };
            (format != Format::Protobuf || possible).then_some(Self { format, view, meta_version, pretty, managed })
        });
        chosen.ok_or_else(|| Status::not_acceptable(&MEDIA_TYPES))
    }
}

/// The media type of a body, without parameters. Missing means JSON (W16).
pub fn content_type(headers: &HeaderMap) -> String {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or(JSON);
    let text = text.split(';').next().unwrap_or(JSON).trim().to_ascii_lowercase();
    if text.is_empty() { JSON.to_owned() } else { text }
}

/// Quoted as Go prints it, for messages.
pub fn quoted(text: &str) -> String {
    format!("{text:?}")
}

pub fn bytes_response(code: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Body::from(body.into()));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    response
}

pub fn json_response(code: StatusCode, value: &impl serde::Serialize) -> Response {
    let mut body = serde_json::to_vec(value).unwrap_or_default();
    body.push(b'\n');
    bytes_response(code, JSON, body)
}

/// A failure (or a bare success) as JSON.
pub fn status_response(status: &Status) -> Response {
    with_headers(json_response(code_of(status), status), status)
}

/// A failure in a form the client accepts; JSON if it accepts nothing we have.
pub fn status_for(headers: &HeaderMap, status: &Status) -> Response {
    let response = match Accepted::of(headers, false).map(|accepted| accepted.format) {
        Ok(Format::Protobuf) => {
            let value = status.to_value();
            bytes_response(code_of(status), PROTOBUF, codec::encode_any_protobuf(&value).unwrap_or_default())
        }
        Ok(Format::Yaml) => bytes_response(code_of(status), YAML, codec::encode_yaml(&status.to_value())),
        _ => return status_response(status),
    };
    with_headers(response, status)
}

pub fn code_of(status: &Status) -> StatusCode {
    StatusCode::from_u16(status.http_code()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
}

fn with_headers(mut response: Response, status: &Status) -> Response {
    add_warnings(&mut response, &status.metadata.warnings);
    if let Some(seconds) = status.retry_after() {
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Adds one `Warning: 299` header per distinct line, without control characters. If the lines are too long in total,
/// each is truncated.
pub fn add_warnings<'a>(response: &mut Response, warnings: impl IntoIterator<Item = &'a String>) {
    let mut lines: Vec<String> = Vec::new();
    for warning in warnings {
        let line: String = warning.chars().filter(|character| !character.is_control()).collect();
        if !line.is_empty() && !lines.contains(&line) {
            lines.push(line);
        }
    }
    let all: usize = lines.iter().map(|line| line.chars().count()).sum();
    let (most, longest) = match all > limits::WARNINGS_CHARACTERS {
        true => (limits::WARNINGS_CHARACTERS / limits::WARNING_CHARACTERS, limits::WARNING_CHARACTERS),
        false => (lines.len(), all),
    };
    for line in lines.iter().take(most) {
        let cut: String = line.chars().take(longest).collect();
        let text = format!("299 - \"{}\"", cut.replace('\\', "\\\\").replace('"', "\\\""));
        if let Ok(value) = HeaderValue::from_bytes(text.as_bytes()) {
            response.headers_mut().append(http::header::WARNING, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(accept: &str, want: &str) {
        let mut headers = HeaderMap::new();
        if !accept.is_empty() {
            headers.insert(ACCEPT, HeaderValue::from_str(accept).expect("header"));
        }
        let got = match Accepted::of(&headers, false) {
            Ok(accepted) => format!("{:?} {:?} {}", accepted.format, accepted.view, accepted.meta_version),
            Err(status) => status.code.to_string(),
        };
        assert_eq!(got, want, "{accept}");
    }

    #[test]
    fn first_supported_accept_clause_wins() {
        check("", "Json Full v1");
        check("*/*", "Json Full v1");
        check("application/vnd.kubernetes.protobuf,application/json", "Protobuf Full v1");
        check("application/vnd.kubernetes.protobuf, */*", "Protobuf Full v1");
        check("application/json;q=0.5, application/yaml", "Yaml Full v1");
        check("application/json;as=Table;v=v1;g=meta.k8s.io,application/json", "Json Table v1");
        check("application/json;as=Table;v=v2;g=meta.k8s.io,application/json", "Json Full v1");
        check("application/json;as=Table;v=v1beta1;g=meta.k8s.io", "Json Table v1beta1");
        check("application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1", "Json Partial v1");
        check("text/html", "406");
        check("application/json;as=Nothing;g=meta.k8s.io;v=v1", "406");
    }

    #[test]
    fn response_without_columns_is_not_served_as_table() {
        let accept = |text: &'static str| {
            let headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static(text))]);
            Accepted::without_table(&headers, false).map(|accepted| accepted.view).map_err(|status| status.code)
        };
        assert_eq!(accept("application/json;as=Table;v=v1;g=meta.k8s.io"), Err(406));
        assert_eq!(accept("application/json;as=Table;v=v1;g=meta.k8s.io,application/json"), Ok(View::Full));
    }

    #[test]
    fn warnings_are_bounded_and_deduplicated() {
        let headers = |warnings: Vec<String>| {
            let mut response = bytes_response(StatusCode::OK, JSON, "");
            add_warnings(&mut response, &warnings);
            let texts = response.headers().get_all(http::header::WARNING).into_iter();
            texts.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()).collect::<Vec<_>>()
        };
        let twice = vec!["say \"a\\b\"\n".to_owned(), "say \"a\\b\"".to_owned(), "caf\u{e9}".to_owned()];
        assert_eq!(headers(twice), [r#"299 - "say \"a\\b\"""#, "299 - \"caf\u{e9}\""]);
        let long = "x".repeat(4000);
        assert_eq!(headers(vec![long.clone()])[0].len(), 4000 + r#"299 - """#.len());
        let many = headers((0..100).map(|n| format!("{n}{long}")).collect());
        assert_eq!((many.len(), many[0].len()), (16, 256 + r#"299 - """#.len()));
    }
}
