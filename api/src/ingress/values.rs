//! Parsers for the values of ingress-nginx annotations. An error is the reason, worded for the Ingress's author.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;

use super::settings::{AuthServer, BackendProtocol, Origin};
use super::template::Template;
use crate::names;

pub(super) type Parsed<T> = Result<T, String>;

/// Larger numbers of seconds would overflow deadlines and dates. Ten years.
const SECONDS_MAX: u64 = 10 * 365 * 86_400;

/// Accepts what Go's `strconv.ParseBool` does.
pub(super) fn boolean(text: &str) -> Parsed<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Ok(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}

pub(super) fn number(text: &str) -> Parsed<u64> {
    text.parse().map_err(|_| "must be a whole number".to_owned())
}

pub(super) fn seconds(text: &str) -> Parsed<u64> {
    let seconds: u64 = text.parse().map_err(|_| "must be a number of seconds, without a unit")?;
    Ok(seconds.min(SECONDS_MAX))
}

pub(super) fn timeout(text: &str) -> Parsed<Duration> {
    match seconds(text)? {
        0 => Err("must be at least 1".to_owned()),
        seconds => Ok(Duration::from_secs(seconds)),
    }
}

/// Parses a size such as `8m` into bytes.
pub(super) fn size(text: &str) -> Parsed<u64> {
    let (digits, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let factor = match unit {
        "" | "b" | "B" => Some(1),
        "k" | "K" => Some(1 << 10),
        "m" | "M" => Some(1 << 20),
        "g" | "G" => Some(1 << 30),
        _ => None,
    };
    let bytes = digits.parse::<u64>().ok().zip(factor).map(|(count, factor)| count.saturating_mul(factor));
    bytes.ok_or_else(|| "must be a size such as 512k, 8m or 1g".to_owned())
}

pub(super) fn redirect_status(text: &str) -> Parsed<u16> {
    text.parse().ok().filter(|code| (300..=308).contains(code)).ok_or_else(|| "must be from 300 to 308".to_owned())
}

/// Accepts one of `choices`, in any case, and returns it as listed.
pub(super) fn one_of(choices: &'static [&'static str]) -> impl Fn(&str) -> Parsed<&'static str> {
    move |text| {
        let found = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text));
        found.copied().ok_or_else(|| format!("must be {}", choices.join(" or ")))
    }
}

pub(super) fn backend_protocol(text: &str) -> Parsed<BackendProtocol> {
    Ok(match one_of(&["HTTP", "HTTPS", "GRPC", "GRPCS"])(text)? {
        "HTTPS" => BackendProtocol::Https,
        "GRPC" => BackendProtocol::Grpc,
        "GRPCS" => BackendProtocol::Grpcs,
        _ => BackendProtocol::Http,
    })
}

/// Accepts the name of a header, a cookie or a method (RFC 9110, section 5.6.2).
pub(super) fn token(text: &str) -> Parsed<String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    match !text.is_empty() && text.bytes().all(is_allowed) {
        true => Ok(text.to_owned()),
        false => Err(format!("{:?} is not a valid name in HTTP", shortened(text))),
    }
}

pub(super) fn tokens(text: &str) -> Parsed<Vec<String>> {
    list(text).map(token).collect()
}

/// Accepts a text that can stand in a header.
pub(super) fn header_text(text: &str) -> Parsed<String> {
    match text.contains(char::is_control) {
        true => Err("must be one line, without control characters".to_owned()),
        false => Ok(text.to_owned()),
    }
}

/// Accepts a path, host or cookie attribute without variables.
pub(super) fn word(text: &str) -> Parsed<String> {
    match text.bytes().all(|byte| byte.is_ascii_graphic() && !b";$\"".contains(&byte)) {
        true => Ok(text.to_owned()),
        false => Err("must not contain spaces, variables, quotes or semicolons".to_owned()),
    }
}

pub(super) fn absolute_path(text: &str) -> Parsed<String> {
    if text.starts_with('/') { word(text) } else { Err("must start with /".to_owned()) }
}

pub(super) fn ranges(text: &str) -> Parsed<Vec<IpNet>> {
    let range = |item: &str| {
        let parsed = item.parse().ok().or_else(|| item.parse::<IpAddr>().ok().map(IpNet::from));
        parsed.ok_or_else(|| format!("{:?} is not an IP address or CIDR", shortened(item)))
    };
    list(text).map(range).collect()
}

pub(super) fn origins(text: &str) -> Parsed<Vec<String>> {
    let origin = |item: &str| {
        let host = item.split_once("://").map(|(_, host)| host.strip_prefix("*.").unwrap_or(host));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-.:[]".contains(&byte);
        match item == "*" || host.is_some_and(|host| !host.is_empty() && host.bytes().all(is_allowed)) {
            true => Ok(item.to_ascii_lowercase()),
            false => Err(format!("{:?} is not an origin such as https://example.com", shortened(item))),
        }
    };
    list(text).map(origin).collect()
}

/// Parses `name` or `namespace/name`. Another namespace is an error: agents would read its Secret for this tenant.
pub(super) fn own_secret<'t>(namespace: &str, text: &'t str) -> Parsed<&'t str> {
    match text.split_once('/').unwrap_or((namespace, text)) {
        (named, _) if named != namespace => Err("the Secret must be in the namespace of the Ingress".to_owned()),
        (_, name) if names::dns_subdomain(name).is_empty() => Ok(name),
        _ => Err("must be the name of a Secret".to_owned()),
    }
}

/// Splits `auth-url` into its server and the rest. Variables may not choose the server, or clients could.
pub(super) fn auth_url(text: &str) -> Parsed<(AuthServer, Template)> {
    let invalid = || "must be an http or https URL whose host is a name, an address or $host".to_owned();
    let (scheme, rest) = text.split_once("://").ok_or_else(invalid)?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let path = Template::parse(&format!("/{}", path.strip_prefix('/').unwrap_or(path)))?;
    let origin = match (scheme, authority) {
        ("http" | "https" | "$scheme", "$host" | "$http_host" | "$best_http_host" | "$server_name") => {
            return Ok((AuthServer::SameHost, path));
        }
        ("http" | "https", _) => origin(scheme == "https", authority).ok_or_else(invalid)?,
        _ => return Err(invalid()),
    };
    let server = match origin.host.split('.').collect::<Vec<_>>()[..] {
        [name, namespace, "svc", ..] => {
            let (namespace, name) = (namespace.to_owned(), name.to_owned());
            AuthServer::Service { namespace, name, origin }
        }
        _ => AuthServer::Remote(origin),
    };
    Ok((server, path))
}

pub(super) fn origin(is_tls: bool, authority: &str) -> Option<Origin> {
    let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (authority, if is_tls { 443 } else { 80 }),
    };
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    let is_valid = host.parse::<IpAddr>().is_ok() || names::dns_subdomain(&host).is_empty();
    is_valid.then(|| Origin { is_tls, authority: authority.to_owned(), host, port })
}

/// Parses `auth-signin`, and adds the query parameter for the way back unless it is there.
pub(super) fn signin_url(text: &str, parameter: &str) -> Parsed<Template> {
    let query = text.split_once('?').map(|(_, query)| query);
    let names_it = |pair: &str| pair.split_once('=').is_some_and(|(name, _)| name == parameter);
    if query.is_some_and(|query| query.split('&').any(names_it)) {
        return Template::parse(text);
    }
    let separator = if query.is_some() { '&' } else { '?' };
    Template::parse(&format!("{text}{separator}{parameter}=$scheme://$http_host$escaped_request_uri"))
}

pub(super) fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

/// Bounds a user's text for a message.
pub(super) fn shortened(text: &str) -> &str {
    text.char_indices().nth(60).map_or(text, |(end, _)| &text[..end])
}
