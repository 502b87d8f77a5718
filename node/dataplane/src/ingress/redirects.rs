//! Redirects and path rewrites of an Ingress, and the variables that they use. No I/O.

use std::borrow::Cow;
use std::net::IpAddr;

use http::StatusCode;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use pintle_api::ingress::settings::SslRedirect;
use pintle_api::ingress::template::{Template, Variable};

use super::body::{ProxyResponse, own};
use super::head::RequestHead;
use super::headers;
use super::paths::{interpretations, is_unambiguous, plain};
use super::table::Route;

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Where ACME clients such as cert-manager serve their challenges, before there is a certificate.
const ACME_PATH: &str = "/.well-known/acme-challenge/";

/// A request and the route that it matched.
pub struct Matched<'a> {
    pub head: &'a RequestHead<'a>,
    /// The `Host` header as the client sent it.
    pub authority: &'a str,
    pub client: IpAddr,
    pub route: &'a Route,
}

/// The result of `rewrite-target`.
#[derive(Debug, PartialEq, Eq)]
pub enum Rewrite {
    Unchanged,
    /// The path and query for the pod.
    Target(String),
    /// The target is a URL.
    Redirect(String),
    /// The client's path would leave the directory that the target names.
    Escapes,
}

impl Matched<'_> {
    pub fn expand(&self, template: &Template) -> String {
        let (head, path) = (self.head, plain(self.head.path));
        let pattern = self.route.pattern().filter(|_| template.literal().is_none());
        let captures = pattern.and_then(|pattern| pattern.captures(&path));
        template.expand(|variable| match variable {
            Variable::Capture(group) => {
                captures.as_ref().and_then(|all| all.get(group)).map_or("", |one| one.as_str()).into()
            }
            Variable::Scheme => head.scheme().into(),
            Variable::Host => head.host.into(),
            Variable::HttpHost => self.authority.into(),
            Variable::RequestUri => head.target().into(),
            Variable::EscapedRequestUri => utf8_percent_encode(&head.target(), ESCAPED).to_string().into(),
            Variable::Path => Cow::Borrowed(&*path),
            Variable::Query => head.query.into(),
            Variable::QueryMark => if head.query.is_empty() { "" } else { "?" }.into(),
            Variable::Method => head.method.as_str().into(),
            Variable::ClientAddress => self.client.to_canonical().to_string().into(),
        })
    }

    /// The redirect that precedes access control, if any. `has_tls` tells whether the host has TLS.
    pub fn redirect(&self, has_tls: impl FnOnce() -> bool) -> Option<ProxyResponse> {
        let (head, settings) = (self.head, self.route.ingress.settings());
        let wants_tls = !head.is_tls
            && match settings.ssl_redirect {
                SslRedirect::Never => false,
                SslRedirect::TlsHosts => has_tls(),
                SslRedirect::Always => true,
            };
        if wants_tls && !plain(head.path).starts_with(ACME_PATH) {
            return Some(redirect(StatusCode::PERMANENT_REDIRECT, &format!("https://{}{}", head.host, head.target())));
        }
        if let Some(root) = settings.app_root.as_ref().filter(|root| head.path == "/" && *root != "/") {
            return Some(redirect(StatusCode::FOUND, &format!("{}://{}{root}", head.scheme(), self.authority)));
        }
        let (status, location) = settings.redirect.as_ref()?;
        Some(redirect(StatusCode::from_u16(*status).ok()?, &self.expand(location)))
    }

    pub fn rewrite(&self) -> Rewrite {
        let template = self.route.ingress.settings().rewrite_of(&self.route.path);
        let Some(template) = template.filter(|_| !self.route.path.is_empty()) else { return Rewrite::Unchanged };
        let mut target = self.expand(template);
        // As in nginx, the client's query follows the target's own, unless the target ends with `?`.
        if target.ends_with('?') {
            target.pop();
        } else if !self.head.query.is_empty() {
            target = format!("{target}{}{}", if target.contains('?') { '&' } else { '?' }, self.head.query);
        }
        if template.is_url() {
            return Rewrite::Redirect(target);
        }
        if !target.starts_with('/') {
            target.insert(0, '/');
        }
        let path = target.split('?').next().unwrap_or_default();
        if has_parent_segment(path) { Rewrite::Escapes } else { Rewrite::Target(target) }
    }
}

/// Whether a path has a segment `..` in any way that a backend may read it.
fn has_parent_segment(path: &str) -> bool {
    if is_unambiguous(path) {
        return false;
    }
    let Some(all) = interpretations(path) else { return true };
    all.iter().any(|path| path.split('/').any(|segment| segment == ".."))
}

pub fn redirect(status: StatusCode, location: &str) -> ProxyResponse {
    let mut response = own(status, "");
    headers::set(response.headers_mut(), "location", location);
    response
}
