//! The parts of a request that routing reads.

use http::{HeaderMap, Method};

pub struct RequestHead<'r> {
    /// In lower case, without a port.
    pub host: &'r str,
    /// The SNI host name.
    pub server_name: Option<&'r str>,
    pub is_tls: bool,
    pub path: &'r str,
    pub query: &'r str,
    pub method: &'r Method,
    pub headers: &'r HeaderMap,
}

impl RequestHead<'_> {
    pub fn scheme(&self) -> &'static str {
        if self.is_tls { "https" } else { "http" }
    }

    /// Path and query.
    pub fn target(&self) -> String {
        if self.query.is_empty() { self.path.to_owned() } else { format!("{}?{}", self.path, self.query) }
    }

    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// The value of the first cookie with this name. Other cookies may hold any bytes.
    pub fn cookie(&self, name: &str) -> Option<&str> {
        let lines = self.headers.get_all(http::header::COOKIE).into_iter();
        let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        let value = pairs.find_map(|pair| pair.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))?;
        str::from_utf8(value).ok()
    }
}
