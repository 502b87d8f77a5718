//! The URL library. It accepts request URIs: absolute URLs and absolute paths.

use std::sync::Arc;

use indexmap::IndexMap;
use pintle_api::url;

use super::{Row, library_value, strings::string};
use crate::fault::{Fault, Outcome};
use crate::value::{Entries, Map, Special, Value};

pub(super) const TABLE: &[Row] = &[
    ("url", "string_to_url(string) URL", |_, args| match Url::parse(string(args, 0)?) {
        Ok(url) => Ok(Special::Url(url).into()),
        Err(reason) => Err(format!("URL parse error during conversion from string: {reason}").into()),
    }),
    ("isURL", "is_url_string(string) bool", |_, args| Ok(Value::Bool(Url::parse(string(args, 0)?).is_ok()))),
    ("getScheme", "URL.url_get_scheme() string", |_, args| part(args, |url| &url.scheme)),
    ("getHost", "URL.url_get_host() string", |_, args| part(args, |url| &url.host)),
    ("getHostname", "URL.url_get_hostname() string", |_, args| part(args, url::Url::host_name)),
    ("getPort", "URL.url_get_port() string", |_, args| part(args, url::Url::port)),
    ("getEscapedPath", "URL.url_get_escaped_path() string", |_, args| part(args, |url| &url.path)),
    ("getQuery", "URL.url_get_query() map<string, list<string>>", |_, args| {
        let mut found: IndexMap<String, Vec<Value<'_>>> = IndexMap::new();
        for (name, value) in of(args)?.parts.parameters() {
            found.entry(name).or_default().push(value.into());
        }
        let mut entries = Entries::default();
        for (name, values) in found {
            entries.insert(name.into(), values.into())?;
        }
        Ok(Value::Map(Map::Values(Arc::new(entries))))
    }),
];

#[derive(Clone, Debug)]
pub struct Url {
    pub text: String,
    pub parts: url::Url,
}

impl Url {
    pub fn parse(text: &str) -> Result<Self, String> {
        // Only the second parse splits off the fragment, which is allowed.
        url::Url::parse_request(text)?;
        Ok(Self { text: text.to_owned(), parts: url::Url::parse(text)? })
    }
}

fn of<'v>(args: &'v [Value<'_>]) -> Result<&'v Url, Fault> {
    match library_value(args, 0) {
        Some(Special::Url(url)) => Ok(url),
        _ => Err(Fault::no_such_overload()),
    }
}

fn part<'a>(args: &[Value<'a>], get: impl Fn(&url::Url) -> &str) -> Outcome<'a> {
    of(args).map(|url| get(&url.parts).to_owned().into())
}
