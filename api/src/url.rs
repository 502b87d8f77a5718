//! Parses URLs like Go's `net/url`, to validate webhook addresses, the `uri` format and URLs in CEL expressions.
//!
//! Invariants: an invalid URL fails with Go's message; work is linear in the text.

use std::net::IpAddr;

use crate::status::quote;

/// Most parameters of a query that are read. Go's limit.
const PARAMETERS_MAX: usize = 10_000;

/// A parsed URL. Two are equal if their parsed parts are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Url {
    /// In lower case.
    pub scheme: String,
    /// The userinfo before `@`, with escapes; `None` without one.
    pub user: Option<String>,
    /// With the port, without escapes.
    pub host: String,
    /// With escapes.
    pub path: String,
    pub query: String,
    /// Without escapes.
    pub fragment: String,
    /// The opaque part after the scheme, as in `mailto:a@b`.
    opaque: String,
}

impl Url {
    /// Parses any URL.
    ///
    /// # Errors
    /// The URL is invalid. The message is Go's.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (rest, fragment) = text.split_once('#').unwrap_or((text, ""));
        let mut url = read(rest, false).map_err(|why| format!("parse {}: {why}", quote(rest)))?;
        url.fragment = decode(fragment, Part::Path).map_err(|why| format!("parse {}: {why}", quote(text)))?;
        Ok(url)
    }

    /// Parses a request URI: an absolute URL or path, without a fragment.
    ///
    /// # Errors
    /// The URI is invalid. The message is Go's.
    pub fn parse_request(text: &str) -> Result<Self, String> {
        read(text, true).map_err(|why| format!("parse {}: {why}", quote(text)))
    }

    /// The host without port and brackets.
    pub fn host_name(&self) -> &str {
        let name = self.host_and_port().0;
        name.strip_prefix('[').and_then(|name| name.strip_suffix(']')).unwrap_or(name)
    }

    pub fn port(&self) -> &str {
        self.host_and_port().1
    }

    fn host_and_port(&self) -> (&str, &str) {
        match self.host.rfind(':').map(|at| self.host.split_at(at)) {
            Some((host, port)) if check_port(port).is_ok() => (host, &port[1..]),
            _ => (&self.host, ""),
        }
    }

    /// The query's names and values, in order. Pairs that cannot be decoded are skipped; a query with too many yields
    /// none.
    pub fn parameters(&self) -> Vec<(String, String)> {
        if self.query.bytes().filter(|byte| *byte == b'&').count() >= PARAMETERS_MAX {
            return Vec::new();
        }
        let pairs = self.query.split('&').filter(|pair| !pair.is_empty() && !pair.contains(';'));
        let pair = |pair: &str| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            Some((decode(name, Part::Query).ok()?, decode(value, Part::Query).ok()?))
        };
        pairs.filter_map(pair).collect()
    }
}

fn read(text: &str, request: bool) -> Result<Url, String> {
    if text.bytes().any(|byte| byte < 0x20 || byte == 0x7f) {
        return Err("net/url: invalid control character in URL".to_owned());
    }
    if text.is_empty() && request {
        return Err("empty url".to_owned());
    }
    if text == "*" {
        return Ok(Url { path: text.to_owned(), ..Url::default() });
    }
    let (scheme, rest) = split_scheme(text)?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let mut url = Url { scheme: scheme.to_ascii_lowercase(), query: query.to_owned(), ..Url::default() };
    if !rest.starts_with('/') {
        if !scheme.is_empty() {
            return Ok(Url { opaque: rest.to_owned(), ..url });
        }
        if request {
            return Err("invalid URI for request".to_owned());
        }
        if rest.split('/').next().is_some_and(|first| first.contains(':')) {
            return Err("first path segment in URL cannot contain colon".to_owned());
        }
    }
    let has_host = !scheme.is_empty() || !request && !rest.starts_with("///");
    let mut path = rest;
    if let Some(authority) = rest.strip_prefix("//").filter(|_| has_host) {
        let (authority, after) = authority.split_at(authority.find('/').unwrap_or(authority.len()));
        let (user, host) = authority.rsplit_once('@').map_or((None, authority), |(user, host)| (Some(user), host));
        url.host = read_host(&url.scheme, host)?;
        url.user = user.map(read_user).transpose()?;
        path = after;
    }
    url.path = read_path(path)?;
    Ok(url)
}

fn split_scheme(text: &str) -> Result<(&str, &str), String> {
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' => (),
            b'0'..=b'9' | b'+' | b'-' | b'.' if at > 0 => (),
            b':' if at == 0 => return Err("missing protocol scheme".to_owned()),
            b':' => return Ok((&text[..at], &text[at + 1..])),
            _ => break,
        }
    }
    Ok(("", text))
}

fn read_user(text: &str) -> Result<String, String> {
    if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._:~!$&'()*+,;=%@".contains(&byte)) {
        return Err("net/url: invalid userinfo".to_owned());
    }
    let part = |part: &str| Ok::<_, String>(escape(&decode_bytes(part, Part::Path)?, b"$&+,-.;=_~"));
    match text.split_once(':') {
        Some((name, password)) => Ok(format!("{}:{}", part(name)?, part(password)?)),
        None => part(text),
    }
}

fn read_host(scheme: &str, text: &str) -> Result<String, String> {
    match text.rfind('[') {
        Some(0) => {
            let end = text.rfind(']').ok_or("missing ']' in host")?;
            let (inner, port) = (&text[1..end], &text[end + 1..]);
            check_port(port)?;
            let (address, zone) = inner.split_at(inner.find("%25").unwrap_or(inner.len()));
            let (address, zone) = (decode(address, Part::Host)?, decode(zone, Part::Zone)?);
            let is_zone = zone.is_empty() || zone.len() > 1;
            match address.parse::<IpAddr>() {
                Ok(IpAddr::V4(_)) if zone.is_empty() => Err("invalid IP-literal".to_owned()),
                Ok(IpAddr::V6(_)) if is_zone => Ok(format!("[{address}{zone}]{port}")),
                _ => Err(format!("invalid host: ParseAddr({}): unable to parse IP", quote(&(address + &zone)))),
            }
        }
        Some(_) => Err("invalid IP-literal".to_owned()),
        None => {
            // Addresses of some databases are lists of hosts, each with its port.
            let colon = if matches!(scheme, "http" | "https") { text.find(':') } else { text.rfind(':') };
            check_port(colon.map_or("", |at| &text[at..]))?;
            decode(text, Part::Host)
        }
    }
}

/// Accepts an empty string, or a colon followed by zero or more digits.
fn check_port(port: &str) -> Result<(), String> {
    let digits = port.strip_prefix(':').filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    if port.is_empty() || digits.is_some() {
        return Ok(());
    }
    Err(format!("invalid port {} after host", quote(port)))
}

/// The escaped path. It stays as written if it is already escaped correctly.
fn read_path(text: &str) -> Result<String, String> {
    const PLAIN: &[u8] = b"-_.~$&+,/:;=@";
    let bytes = decode_bytes(text, Part::Path)?;
    let is_escaped = |byte: u8| byte.is_ascii_alphanumeric() || PLAIN.contains(&byte) || b"!'()*[]%".contains(&byte);
    Ok(if text.bytes().all(is_escaped) { text.to_owned() } else { escape(&bytes, PLAIN) })
}

/// The part of a URL being decoded. Hosts allow fewer characters and fewer escapes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Host,
    /// The zone of an IPv6 address.
    Zone,
    Path,
    /// In a query, a plus stands for a space.
    Query,
}

impl Part {
    fn may_escape(self, byte: u8) -> bool {
        match self {
            Self::Host => !byte.is_ascii() || byte == b'%',
            Self::Zone => matches!(byte, b'%' | b' ') || is_of_host(byte),
            Self::Path | Self::Query => true,
        }
    }
}

fn is_of_host(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!\"$&'()*+,-.:;<=>[]_~".contains(&byte)
}

fn decode(text: &str, part: Part) -> Result<String, String> {
    decode_bytes(text, part).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

fn decode_bytes(text: &str, part: Part) -> Result<Vec<u8>, String> {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while let Some(&byte) = bytes.get(at) {
        at += 1;
        match byte {
            b'%' => {
                let digit = |at: usize| char::from(*bytes.get(at)?).to_digit(16);
                let escaped = digit(at).zip(digit(at + 1)).map(|(high, low)| (high * 16 + low) as u8);
                let Some(escaped) = escaped.filter(|byte| part.may_escape(*byte)) else {
                    let shown = String::from_utf8_lossy(&bytes[at - 1..bytes.len().min(at + 2)]);
                    return Err(format!("invalid URL escape {}", quote(&shown)));
                };
                out.push(escaped);
                at += 2;
            }
            b'+' if part == Part::Query => out.push(b' '),
            _ if byte.is_ascii() && matches!(part, Part::Host | Part::Zone) && !is_of_host(byte) => {
                return Err(format!(
                    "invalid character {} in host name",
                    quote(char::from(byte).encode_utf8(&mut [0; 4]))
                ));
            }
            _ => out.push(byte),
        }
    }
    Ok(out)
}

/// Escapes everything but letters, digits and the bytes in `plain`.
fn escape(bytes: &[u8], plain: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for byte in bytes {
        match byte.is_ascii_alphanumeric() || plain.contains(byte) {
            true => out.push(char::from(*byte)),
            false => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_found() {
        let url = Url::parse("HTTPS://me:p%40ss@example.com:443/a%2Fb c?q=1&q=+&%zz#f%20g").unwrap();
        assert_eq!((&*url.scheme, url.user.as_deref(), &*url.host), ("https", Some("me:p%40ss"), "example.com:443"));
        assert_eq!(
            (url.host_name(), url.port(), &*url.path, &*url.fragment),
            ("example.com", "443", "/a/b%20c", "f g")
        );
        assert_eq!(url.parameters(), [("q".into(), "1".into()), ("q".into(), " ".into())]);
        assert_eq!(Url::parse("/path").unwrap().host, "");
        assert_eq!(Url::parse("http://@a").unwrap().user.as_deref(), Some(""));
        let address = Url::parse_request("https://[fe80::1%25en0]:8").unwrap();
        assert_eq!((&*address.host, address.host_name(), address.port()), ("[fe80::1%en0]:8", "fe80::1%en0", "8"));
        assert_eq!(Url::parse("HTTP://a/%7e"), Url::parse("http://a/%7e"));
        assert_ne!(Url::parse("mailto:a@b"), Url::parse("mailto:b@b"));
    }

    #[test]
    fn what_is_none_is_refused_in_gos_words() {
        for (text, want) in [
            ("", "empty url"),
            ("x/y", "invalid URI for request"),
            (":a", "missing protocol scheme"),
            ("\u{1}", "net/url: invalid control character in URL"),
            ("http://a:b", "invalid port \":b\" after host"),
            ("http://a:1:2", "invalid port \":1:2\" after host"),
            ("http://[::1", "missing ']' in host"),
            ("http://[a]", "invalid host: ParseAddr(\"a\"): unable to parse IP"),
            ("http://[1.2.3.4]", "invalid IP-literal"),
            ("http://a b", "invalid character \" \" in host name"),
            ("http://%41", "invalid URL escape \"%41\""),
            ("http://a b@c", "net/url: invalid userinfo"),
            ("/%z", "invalid URL escape \"%z\""),
            ("/%é", "invalid URL escape \"%é\""),
        ] {
            let error = Url::parse_request(text).unwrap_err();
            assert_eq!(error.strip_prefix(&format!("parse {}: ", quote(text))), Some(want), "{text:?}");
        }
        assert!(Url::parse("a:b/%%").is_ok() && Url::parse("1:b").is_err() && Url::parse("db://a:1,b:2").is_ok());
    }
}
