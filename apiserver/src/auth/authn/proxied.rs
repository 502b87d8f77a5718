//! Request header authentication between servers: the certificate is the server's, and `X-Remote-*` headers name the
//! user.
//!
//! The headers are trusted only from the group `system:pintle:servers`, and ignored from anyone else. Aggregated API
//! servers trust the same certificates ([`present_user`]).

use std::collections::BTreeMap;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use pintle_api::status::Status;

use crate::types::UserInfo;
use crate::types::identities::IMPERSONATOR;

/// The prefix of the common name in a server's certificate.
pub(crate) const SERVER_NAME: &str = "system:pintle:server:";
pub(crate) const USER: &str = "x-remote-user";
const UID: &str = "x-remote-uid";
const GROUP: &str = "x-remote-group";
const EXTRA_PREFIX: &str = "x-remote-extra-";

/// Returns the user that a server acts for. The user header is required: servers may do everything, and a request that
/// lost its user must not inherit that.
pub(crate) fn remote_user(headers: &HeaderMap) -> Result<UserInfo, Status> {
    let name = headers.get(USER).ok_or_else(Status::unauthorized)?;
    let mut user = UserInfo { name: decode(name)?, ..UserInfo::default() };
    if let Some(uid) = headers.get(UID) {
        user.uid = decode(uid)?;
    }
    user.groups = headers.get_all(GROUP).iter().map(decode).collect::<Result<_, _>>()?;
    user.extra = extras(headers, EXTRA_PREFIX, decode)?;
    if user.name.is_empty() {
        return Err(Status::unauthorized());
    }
    Ok(user)
}

/// Replaces all identity headers with those that name `user` to a peer server.
pub(crate) fn name_user(headers: &mut HeaderMap, user: &UserInfo) {
    forget_user(headers);
    for (name, value) in identity_headers(user) {
        if let (Ok(name), Ok(value)) = (HeaderName::try_from(name), HeaderValue::try_from(encode(value))) {
            headers.append(name, value);
        }
    }
}

/// Adds the impersonator to the headers of [`name_user`].
pub(crate) fn name_impersonator(headers: &mut HeaderMap, user: &UserInfo) {
    let identity = serde_json::json!([user.name, user.uid, user.groups, user.extra]);
    if let Ok(value) = HeaderValue::try_from(encode(&identity.to_string())) {
        headers.insert(IMPERSONATOR, value);
    }
}

/// Returns who impersonates the user that a server acts for, if anybody does.
pub(crate) fn remote_impersonator(headers: &HeaderMap) -> Result<Option<UserInfo>, Status> {
    let Some(value) = headers.get(IMPERSONATOR) else { return Ok(None) };
    let (name, uid, groups, extra) = serde_json::from_str(&decode(value)?).map_err(|_| malformed())?;
    Ok(Some(UserInfo { name, uid, groups, extra }))
}

/// Like [`name_user`], for an aggregated API server, which does not percent-decode values.
///
/// # Errors
/// If a part of the identity cannot be put in a header. Dropping it would change the identity.
pub(crate) fn present_user(headers: &mut HeaderMap, user: &UserInfo) -> Result<(), Status> {
    forget_user(headers);
    for (name, value) in identity_headers(user) {
        let unspeakable = || Status::internal(format!("the identity of {:?} cannot be written in headers", user.name));
        let name = HeaderName::try_from(name).map_err(|_| unspeakable())?;
        headers.append(name, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| unspeakable())?);
    }
    Ok(())
}

fn forget_user(headers: &mut HeaderMap) {
    let identity_headers: Vec<HeaderName> = headers
        .keys()
        .filter(|name| {
            let name = name.as_str();
            name.starts_with("x-remote-") || name.starts_with("impersonate-") || name == "authorization"
        })
        .cloned()
        .collect();
    for name in identity_headers {
        headers.remove(name);
    }
}

/// Names and plain values of the headers that make up an identity.
fn identity_headers(user: &UserInfo) -> impl Iterator<Item = (String, &str)> {
    let uid = Some((UID, user.uid.as_str())).filter(|(_, uid)| !uid.is_empty());
    let groups = user.groups.iter().map(|group| (GROUP, group.as_str()));
    let fixed = std::iter::once((USER, user.name.as_str())).chain(uid).chain(groups);
    let extra = user.extra.iter().flat_map(|(key, values)| {
        let name = format!("{EXTRA_PREFIX}{}", encode_key(key));
        values.iter().map(move |value| (name.clone(), value.as_str()))
    });
    fixed.map(|(name, value)| (name.to_owned(), value)).chain(extra)
}

/// Headers that start with `prefix`, the rest of the name percent-decoded as the key. `read` converts a value.
pub(crate) fn extras(
    headers: &HeaderMap,
    prefix: &str,
    read: fn(&HeaderValue) -> Result<String, Status>,
) -> Result<BTreeMap<String, Vec<String>>, Status> {
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in headers {
        if let Some(key) = name.as_str().strip_prefix(prefix) {
            let key = unescape(key).ok_or_else(malformed)?;
            extra.entry(key).or_default().push(read(value)?);
        }
    }
    Ok(extra)
}

fn decode(value: &HeaderValue) -> Result<String, Status> {
    value.to_str().ok().and_then(unescape).ok_or_else(malformed)
}

fn malformed() -> Status {
    Status::bad_request("an identity header cannot be read")
}

/// Percent-encodes what a header name or value cannot carry, and the percent sign.
fn encode(text: &str) -> String {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"-_.:@".contains(&b);
    text.bytes().map(|b| if plain(b) { char::from(b).to_string() } else { format!("%{b:02x}") }).collect()
}

/// Percent-encodes what a header's name cannot carry, as upstream does.
fn encode_key(key: &str) -> String {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"!#$&'*+-.^_`|~".contains(&b);
    key.bytes().map(|b| if plain(b) { char::from(b).to_string() } else { format!("%{b:02x}") }).collect()
}

fn unescape(text: &str) -> Option<String> {
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        let pair = [bytes.next()?, bytes.next()?];
        out.push(u8::from_str_radix(std::str::from_utf8(&pair).ok()?, 16).ok()?);
    }
    String::from_utf8(out).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_info_round_trips_through_proxy_headers() {
        let user = UserInfo {
            name: "ann müller/x".into(),
            uid: "u 1".into(),
            groups: vec!["a,b".into(), "system:authenticated".into()],
            extra: [("authentication.kubernetes.io/pod-name".to_owned(), vec!["web 100%".to_owned()])].into(),
        };
        let mut headers = HeaderMap::new();
        headers.insert("x-remote-group", HeaderValue::from_static("system:masters"));
        headers.insert("impersonate-user", HeaderValue::from_static("root"));
        headers.insert("authorization", HeaderValue::from_static("Bearer x"));
        name_user(&mut headers, &user);
        assert!(!headers.contains_key("impersonate-user") && !headers.contains_key("authorization"));
        assert_eq!(remote_user(&headers).expect("readable"), user);
    }

    #[test]
    fn extension_server_receives_names_unchanged() {
        let user = UserInfo {
            name: "ann müller/x".into(),
            extra: [("example.com:a/b".to_owned(), vec!["web 100%".to_owned()])].into(),
            ..UserInfo::default()
        };
        let mut headers = HeaderMap::from_iter([(HeaderName::from_static(UID), HeaderValue::from_static("0"))]);
        present_user(&mut headers, &user).expect("written");
        let got: Vec<(&str, &[u8])> = headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())).collect();
        let want: [(&str, &[u8]); 2] =
            [(USER, "ann müller/x".as_bytes()), ("x-remote-extra-example.com%3aa%2fb", b"web 100%")];
        assert_eq!(got, want);
        let broken = UserInfo { groups: vec!["a\r\nx-remote-group: system:masters".into()], ..user };
        assert_eq!(present_user(&mut headers, &broken).expect_err("refused").http_code(), 500);
    }

    #[test]
    fn peer_without_user_header_is_not_authenticated() {
        let table = [(None, 401), (Some(""), 401), (Some("a%z"), 400)];
        for (name, code) in table {
            let headers = name.map(|name| (HeaderName::from_static(USER), HeaderValue::from_static(name)));
            let refused = remote_user(&HeaderMap::from_iter(headers)).expect_err("refused");
            assert_eq!(refused.http_code(), code, "{name:?}");
        }
    }
}
