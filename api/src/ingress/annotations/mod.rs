//! Reads the annotations of an Ingress. The API server, the controller and the agents all decide with the result.
//!
//! Invariant: an annotation of a widespread controller takes effect, closes the Ingress, or is reported as ignored. One
//! that restricts access is never ignored, whatever is wrong with its value.

use std::collections::BTreeMap;

use regex::Regex;

use super::access::{self, Restrictions};
use super::budget;
use super::settings::{
    BasicAuth, Canary, CookieAffinity, Cors, ExternalAuth, Settings, SourceRanges, SslRedirect, Timeouts,
};
use super::template::Template;
use super::values::{self, Parsed};
use crate::limits::{INGRESS_ANNOTATION_BYTES_MAX, INGRESS_PATTERN_BYTES_MAX, INGRESS_PATTERNS_MAX};
use crate::pattern;

const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// Annotations that ask for what the agents do anyway. An empty value stands for any.
const ALREADY_SO: [(&str, &str); 7] = [
    ("affinity-mode", "persistent"),
    ("affinity-canary-behavior", "sticky"),
    ("enable-global-auth", "false"),
    ("proxy-buffering", "off"),
    ("proxy-request-buffering", "off"),
    ("proxy-buffer-size", ""),
    ("proxy-http-version", "1.1"),
];

/// The defaults of ingress-nginx.
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str =
    "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE: u64 = 1_728_000;

/// Most ignored annotations that are reported for one Ingress.
const IGNORED_MAX: usize = 10;

/// What the annotations of an Ingress ask for.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Annotations {
    pub settings: Settings,
    /// The paths that need a regular expression, compiled. Other [patterns](Settings::is_pattern) are plain prefixes.
    pub patterns: BTreeMap<String, Regex>,
    /// If set, the Ingress must not be served.
    pub restrictions: Option<Restrictions>,
    /// One message for each annotation or path that has no effect.
    pub ignored: Vec<String>,
}

impl Annotations {
    /// Reads the annotations of an Ingress in `namespace` whose rules have these `paths`.
    pub fn read<'a>(
        namespace: &str,
        annotations: impl IntoIterator<Item = (&'a str, &'a str)>,
        paths: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let known = annotations.into_iter().filter(|(key, _)| access::controller_annotation(key).is_some());
        let unread = known.map(|(key, value)| (key, value.trim())).filter(|(_, value)| !value.is_empty()).collect();
        let mut reader = Reader { namespace, unread, restrictions: Restrictions::default(), ignored: Vec::new() };
        let settings = reader.settings();
        let patterns = reader.patterns(&settings, paths);
        reader.report_unread(&settings);
        let Reader { restrictions, mut ignored, .. } = reader;
        if ignored.len() > IGNORED_MAX {
            let more = ignored.drain(IGNORED_MAX..).len();
            ignored.push(format!("{more} more annotations or paths have no effect"));
        }
        Self { settings, patterns, restrictions: (!restrictions.is_empty()).then_some(restrictions), ignored }
    }
}

/// The name of the Secret with the users of an Ingress in `namespace`. `annotation` looks up a value.
pub fn auth_secret<'a>(namespace: &str, annotation: impl Fn(&str) -> Option<&'a str>) -> Option<&'a str> {
    annotation("nginx.ingress.kubernetes.io/auth-type").filter(|kind| kind.trim().eq_ignore_ascii_case("basic"))?;
    values::own_secret(namespace, annotation("nginx.ingress.kubernetes.io/auth-secret")?.trim()).ok()
}

/// Whether an Ingress is a canary. `annotation` looks up a value.
pub fn is_canary<'a>(annotation: impl Fn(&str) -> Option<&'a str>) -> bool {
    annotation("nginx.ingress.kubernetes.io/canary").is_some_and(|value| values::boolean(value.trim()) == Ok(true))
}

struct Reader<'r, 'a> {
    namespace: &'r str,
    /// By full key. What is still here at the end has had no effect.
    unread: BTreeMap<&'a str, &'a str>,
    restrictions: Restrictions,
    ignored: Vec<String>,
}

impl<'a> Reader<'_, 'a> {
    fn settings(&mut self) -> Settings {
        if self.optional("canary", values::boolean) == Some(true) {
            // A canary takes all other settings from the main Ingress.
            return Settings { canary: Some(self.canary()), ..Settings::default() };
        }
        Settings {
            ssl_redirect: self.ssl_redirect(),
            redirect: self.redirect(),
            app_root: self.optional("app-root", values::absolute_path),
            sources: self.sources(),
            basic_auth: self.basic_auth(),
            external_auth: self.external_auth(),
            use_regex: self.optional("use-regex", values::boolean) == Some(true),
            rewrite_target: self.optional("rewrite-target", Template::parse),
            forwarded_prefix: self.optional("x-forwarded-prefix", Template::parse),
            upstream_host: self.optional("upstream-vhost", values::word),
            backend_protocol: self.optional("backend-protocol", values::backend_protocol),
            body_size: self.optional("proxy-body-size", values::size).filter(|bytes| *bytes > 0),
            timeouts: Timeouts {
                connect: self.optional("proxy-connect-timeout", values::timeout),
                send: self.optional("proxy-send-timeout", values::timeout),
                read: self.optional("proxy-read-timeout", values::timeout),
            },
            cors: self.cors(),
            affinity: self.affinity(),
            canary: None,
        }
    }

    fn ssl_redirect(&mut self) -> SslRedirect {
        match (self.optional("force-ssl-redirect", values::boolean), self.optional("ssl-redirect", values::boolean)) {
            (Some(true), _) => SslRedirect::Always,
            (_, Some(true)) => SslRedirect::TlsHosts,
            _ => SslRedirect::Never,
        }
    }

    fn redirect(&mut self) -> Option<(u16, Template)> {
        [("temporal-redirect", 302), ("permanent-redirect", 301)].into_iter().find_map(|(name, default)| {
            let location = self.optional(name, Template::parse)?;
            Some((self.optional(&format!("{name}-code"), values::redirect_status).unwrap_or(default), location))
        })
    }

    fn sources(&mut self) -> SourceRanges {
        let allow_list = |text: &str| Ok((!access::allows_everybody(text)).then_some(values::ranges(text)?));
        let old = self.protective("whitelist-source-range", allow_list);
        let new = self.protective("allowlist-source-range", allow_list);
        let denied = self.protective("denylist-source-range", values::ranges).unwrap_or_default();
        SourceRanges { allowed: new.flatten().or(old.flatten()), denied }
    }

    fn basic_auth(&mut self) -> Option<BasicAuth> {
        self.protective("auth-type", values::one_of(&["basic"]))?;
        let namespace = self.namespace;
        let Some(secret) = self.protective("auth-secret", |text| values::own_secret(namespace, text)) else {
            self.restrictions.add_invalid(&format!("{NGINX}auth-type"), "needs a valid auth-secret");
            return None;
        };
        Some(BasicAuth {
            secret: secret.to_owned(),
            is_map: self.protective("auth-secret-type", values::one_of(&["auth-file", "auth-map"])) == Some("auth-map"),
            realm: self.optional("auth-realm", values::header_text).unwrap_or_default(),
        })
    }

    fn external_auth(&mut self) -> Option<ExternalAuth> {
        let (server, path) = self.protective("auth-url", values::auth_url)?;
        // These can tell the service what to require, such as a group.
        for name in ["auth-snippet", "auth-proxy-set-headers"] {
            self.protective(name, |_| Err::<(), _>("not supported".to_owned()));
        }
        let parameter = self.optional("auth-signin-redirect-param", values::token);
        Some(ExternalAuth {
            server,
            path,
            method: self.protective("auth-method", values::token).unwrap_or_else(|| "GET".to_owned()),
            signin: self.optional("auth-signin", |url| values::signin_url(url, parameter.as_deref().unwrap_or("rd"))),
            request_redirect: self.optional("auth-request-redirect", Template::parse),
            // If this list were ignored, clients could send these headers themselves.
            response_headers: self.protective("auth-response-headers", values::tokens).unwrap_or_default(),
        })
    }

    fn cors(&mut self) -> Option<Cors> {
        self.optional("enable-cors", values::boolean).filter(|is_on| *is_on)?;
        // The defaults allow the most, so an invalid value must not fall back to them.
        let (has_origins, has_credentials) = (self.has("cors-allow-origin"), self.has("cors-allow-credentials"));
        let origins = self.optional("cors-allow-origin", values::origins);
        let mut names = |name: &str| self.optional(name, values::tokens).map(|names| names.join(", "));
        Some(Cors {
            origins: if has_origins { origins.unwrap_or_default() } else { vec!["*".to_owned()] },
            methods: names("cors-allow-methods").unwrap_or_else(|| CORS_METHODS.to_owned()),
            headers: names("cors-allow-headers").unwrap_or_else(|| CORS_HEADERS.to_owned()),
            expose_headers: names("cors-expose-headers"),
            credentials: self.optional("cors-allow-credentials", values::boolean).unwrap_or(!has_credentials),
            max_age: self.optional("cors-max-age", values::seconds).unwrap_or(CORS_MAX_AGE),
        })
    }

    fn affinity(&mut self) -> Option<CookieAffinity> {
        self.optional("affinity", values::one_of(&["cookie"]))?;
        let expires = self.optional("session-cookie-expires", values::seconds);
        let same_site = self.optional("session-cookie-samesite", values::one_of(&["None", "Lax", "Strict"]));
        Some(CookieAffinity {
            name: self.optional("session-cookie-name", values::token).unwrap_or_else(|| "INGRESSCOOKIE".to_owned()),
            path: self.optional("session-cookie-path", values::absolute_path),
            domain: self.optional("session-cookie-domain", values::word),
            same_site: same_site.map(str::to_owned),
            secure: self.optional("session-cookie-secure", values::boolean) == Some(true),
            max_age: self.optional("session-cookie-max-age", values::seconds).or(expires),
        })
    }

    fn canary(&mut self) -> Canary {
        // Without its pattern, the header would select the canary by the value `always`.
        let has_pattern = self.has("canary-by-header-pattern") && !self.has("canary-by-header-value");
        let header = if has_pattern { None } else { self.optional("canary-by-header", values::token) };
        Canary {
            header_value: header.as_ref().and_then(|_| self.optional("canary-by-header-value", values::header_text)),
            header,
            cookie: self.optional("canary-by-cookie", values::token),
            weight: self.optional("canary-weight", values::number).unwrap_or(0),
            weight_total: self.optional("canary-weight-total", values::number).filter(|all| *all > 0).unwrap_or(100),
        }
    }

    fn patterns(&mut self, settings: &Settings, paths: impl IntoIterator<Item = &'a str>) -> BTreeMap<String, Regex> {
        let mut paths: Vec<&str> = paths.into_iter().filter(|path| needs_regex(settings, path)).collect();
        paths.sort_unstable();
        paths.dedup();
        let (mut patterns, mut weight) = (BTreeMap::new(), 0);
        for (index, path) in paths.into_iter().enumerate() {
            let reason = match compile(path, index, &mut weight) {
                Ok(regex) => {
                    patterns.insert(path.to_owned(), regex);
                    continue;
                }
                Err(reason) => format!("path {:?}: {reason:.200}", values::shortened(path)),
            };
            // Its requests would fall through to a broader rule, without the restriction.
            match settings.restricts_access() {
                true => self.restrictions.add_invalid(&format!("{NGINX}use-regex"), &reason),
                false => self.ignored.push(format!("no request is routed by {reason}")),
            }
        }
        patterns
    }

    fn report_unread(&mut self, settings: &Settings) {
        for (key, value) in std::mem::take(&mut self.unread) {
            let name = key.strip_prefix(NGINX);
            let is_so = |(known, so): &(&str, &str)| name == Some(known) && (so.is_empty() || *so == value);
            if ALREADY_SO.iter().any(is_so) {
                continue;
            }
            // Canaries are often copies of their main Ingress, whose settings they have in ingress-nginx too.
            let is_inherited = settings.canary.is_some() && name.is_some_and(|name| !name.starts_with("canary"));
            if is_inherited {
                self.ignored
                    .push(format!("annotation {key} has no effect: a canary has the settings of its main Ingress"));
            } else if !self.restrictions.detect(key, value) {
                self.ignored.push(format!("annotation {key} has no effect: it is not supported, or needs another one"));
            }
        }
    }

    fn has(&self, name: &str) -> bool {
        self.unread.contains_key(format!("{NGINX}{name}").as_str())
    }

    /// Reads an annotation that is reported and ignored if its value is invalid.
    fn optional<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Parsed<T>) -> Option<T> {
        let (key, value) = self.take(name)?;
        let report = |reason| self.ignored.push(format!("annotation {key} has no effect: {reason}"));
        bounded(value).and_then(parse).map_err(report).ok()
    }

    /// Reads an annotation that closes the Ingress if its value is invalid.
    fn protective<T>(&mut self, name: &str, parse: impl FnOnce(&'a str) -> Parsed<T>) -> Option<T> {
        let (key, value) = self.take(name).filter(|(_, value)| !access::is_off(value))?;
        bounded(value).and_then(parse).map_err(|reason| self.restrictions.add_invalid(key, &reason)).ok()
    }

    fn take(&mut self, name: &str) -> Option<(&'a str, &'a str)> {
        if self.unread.is_empty() {
            return None;
        }
        self.unread.remove_entry(format!("{NGINX}{name}").as_str())
    }
}

fn bounded(value: &str) -> Parsed<&str> {
    match value.len() <= INGRESS_ANNOTATION_BYTES_MAX {
        true => Ok(value),
        false => Err(format!("must have at most {INGRESS_ANNOTATION_BYTES_MAX} bytes")),
    }
}

/// Whether a path is a pattern with operators.
pub(super) fn needs_regex(settings: &Settings, path: &str) -> bool {
    settings.is_pattern(path) && path.contains(|c: char| r"()[]{}*+?|^$\".contains(c))
}

pub(super) fn anchored(path: &str) -> String {
    format!("(?i)^(?:{path})")
}

/// Compiles the `index`th pattern of an Ingress. `weight` sums the cost of compiling all of them.
fn compile(path: &str, index: usize, weight: &mut usize) -> Parsed<Regex> {
    if index >= INGRESS_PATTERNS_MAX {
        return Err(format!("an Ingress may have at most {INGRESS_PATTERNS_MAX} regular expressions"));
    }
    let anchored = anchored(bounded(path)?);
    *weight += pattern::weight(&anchored);

    // Requests fill the cache, so it is in proportion to what the namespace is charged.
    let cache = 2 * budget::pattern_size(path);
    let compiled = pattern::check_weight(*weight)
        .and_then(|()| pattern::compile_with_cache(&anchored, INGRESS_PATTERN_BYTES_MAX, cache));
    compiled.map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
