//! Parses webhook responses, with the error messages of upstream's client.

use bytes::Bytes;
use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderMap};
use serde_json::Value;

use super::limits;
use pintle_api::codec::parse_untrusted;
use pintle_api::tree::text;

/// Parses the JSON body of a response.
///
/// # Errors
/// For an error status or an invalid body, with the server's own message if it sent one.
pub(super) fn read(code: StatusCode, headers: &HeaderMap, body: &Bytes) -> Result<Value, String> {
    let media_type = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or("application/json");
    let document = parse_untrusted(body);
    if !matches!(code.as_u16(), 200..=206) {
        let said = document.ok().filter(is_status).map(|status| text(&status, "/message").to_owned());
        return Err(said.filter(|said| !said.is_empty()).unwrap_or_else(|| of_code(code, &shown(media_type, body))));
    }
    if body.is_empty() {
        let code = code.as_u16();
        return Err(format!("0-length response with status code: {code} and content type: {media_type}"));
    }
    let document = document.map_err(|error| format!("couldn't get version/kind; json parse error: {error}"))?;
    match is_status(&document) && document["status"] != "Success" {
        true => Err(text(&document, "/message").to_owned()),
        false => Ok(document),
    }
}

fn is_status(document: &Value) -> bool {
    document["kind"] == "Status" && document["apiVersion"] == "v1"
}

/// Returns the beginning of a text response.
fn shown(media_type: &str, body: &[u8]) -> String {
    if !media_type.starts_with("text/") {
        return "unknown".into();
    }
    let start = &body[..body.len().min(limits::SHOWN_BYTES)];
    String::from_utf8_lossy(start).trim().to_owned()
}

fn of_code(code: StatusCode, said: &str) -> String {
    let known = match code.as_u16() {
        400 => "the server rejected our request for an unknown reason",
        401 => "the server has asked for the client to provide credentials",
        403 | 415 => said,
        404 => "the server could not find the requested resource",
        405 => "the server does not allow this method on the requested resource",
        406 if matches!(said, "" | "unknown") => {
            "the server was unable to respond with a content type that the client supports"
        }
        406 => said,
        409 => "the server reported a conflict",
        422 => "the server rejected our request due to an error in our request",
        429 => "the server has received too many requests and has asked us to try again later",
        503 => "the server is currently unable to handle the request",
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
        }
        500.. => return format!("an error on the server ({said:?}) has prevented the request from succeeding"),
        code => {
            return format!("the server responded with the status code {code} but did not return more information");
        }
    };
    known.to_owned()
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn error_responses_are_described() {
        let check = |code: u16, media_type: &'static str, body: &'static str| {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static(media_type))]);
            let code = StatusCode::from_u16(code).expect("code");
            read(code, &headers, &Bytes::from_static(body.as_bytes())).map_or_else(|why| why, |value| value.to_string())
        };
        for (code, media_type, body, want) in [
            (200, "application/json", r#"{"a":1}"#, r#"{"a":1}"#),
            (200, "application/json", "", "0-length response with status code: 200 and content type: application/json"),
            (
                302,
                "text/html",
                "moved",
                "the server responded with the status code 302 but did not return more information",
            ),
            (404, "text/plain", "404 page not found", "the server could not find the requested resource"),
            (500, "text/plain", " oh ", r#"an error on the server ("oh") has prevented the request from succeeding"#),
            (500, "application/json", r#"{"kind":"Status","apiVersion":"v1","message":"why"}"#, "why"),
            (200, "application/json", r#"{"kind":"Status","apiVersion":"v1","status":"Failure","message":"no"}"#, "no"),
        ] {
            assert_eq!(check(code, media_type, body), want);
        }
        assert!(check(200, "application/json", "{").starts_with("couldn't get version/kind; json parse error: "));
    }
}
