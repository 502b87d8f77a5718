//! Texts with nginx variables, such as `https://$host/login?rd=$escaped_request_uri`.

use std::borrow::Cow;

use crate::limits::INGRESS_VARIABLES_MAX;

/// A value of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable {
    /// A group of the rule's regular expression, from 1 to 9.
    Capture(usize),
    Scheme,
    /// In lower case, without a port.
    Host,
    /// As the client sent it.
    HttpHost,
    /// Path and query.
    RequestUri,
    /// Path and query, escaped for use in a query.
    EscapedRequestUri,
    Path,
    Query,
    /// `?` if there is a query.
    QueryMark,
    Method,
    ClientAddress,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    Variable(Variable),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template(Vec<Part>);

impl Template {
    /// Parses a URL or a part of one.
    pub(super) fn parse(mut text: &str) -> Result<Self, String> {
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("must be a URL or path, with spaces and other characters percent-encoded".to_owned());
        }
        if text.matches('$').count() > INGRESS_VARIABLES_MAX {
            return Err(format!("must have at most {INGRESS_VARIABLES_MAX} variables"));
        }
        let mut parts = Vec::new();
        while let Some((before, after)) = text.split_once('$') {
            let (name, rest) = split_name(after);
            parts.extend([Part::Text(before.to_owned()), Part::Variable(variable(name)?)]);
            text = rest;
        }
        parts.push(Part::Text(text.to_owned()));
        Ok(Self(parts))
    }

    /// The text, if it has no variables.
    pub fn literal(&self) -> Option<&str> {
        if let [Part::Text(text)] = &self.0[..] { Some(text) } else { None }
    }

    /// Whether it names a scheme. A variable's value never makes it do so, because clients choose those values.
    pub fn is_url(&self) -> bool {
        match &self.0[..] {
            [Part::Text(start), Part::Variable(Variable::Scheme), ..] if start.is_empty() => true,
            [Part::Text(start), ..] => start.starts_with("http://") || start.starts_with("https://"),
            _ => false,
        }
    }

    /// Replaces each variable with its `value`.
    pub fn expand<'v>(&self, value: impl Fn(Variable) -> Cow<'v, str>) -> String {
        let mut text = String::new();
        for part in &self.0 {
            match part {
                Part::Text(literal) => text += literal,
                Part::Variable(variable) => text += &value(*variable),
            }
        }
        text
    }
}

/// Splits the text after a `$` into the variable's name and the rest.
fn split_name(text: &str) -> (&str, &str) {
    if let Some(braced) = text.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
        return braced;
    }
    let end = match text.starts_with(|c: char| c.is_ascii_digit()) {
        true => 1,
        false => text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()),
    };
    text.split_at(end)
}

fn variable(name: &str) -> Result<Variable, String> {
    Ok(match name {
        "scheme" | "pass_access_scheme" => Variable::Scheme,
        "host" | "server_name" => Variable::Host,
        "http_host" | "best_http_host" => Variable::HttpHost,
        "request_uri" => Variable::RequestUri,
        "escaped_request_uri" => Variable::EscapedRequestUri,
        "uri" => Variable::Path,
        "args" | "query_string" => Variable::Query,
        "is_args" => Variable::QueryMark,
        "request_method" => Variable::Method,
        "remote_addr" => Variable::ClientAddress,
        _ => match name.parse() {
            Ok(group @ 1..=9) => Variable::Capture(group),
            _ => return Err(format!("the variable ${name:.40} is not supported")),
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, String> {
        Ok(Template::parse(text)?.expand(|variable| format!("<{variable:?}>").into()))
    }

    #[test]
    fn variables_end_where_nginx_ends_them() {
        assert_eq!(expanded("/a").as_deref(), Ok("/a"));
        assert_eq!(expanded("/$12").as_deref(), Ok("/<Capture(1)>2"));
        assert_eq!(expanded("$scheme://${host}x$uri").as_deref(), Ok("<Scheme>://<Host>x<Path>"));
    }

    #[test]
    fn unknown_variables_and_unescaped_characters_are_errors() {
        for text in ["/$", "/$0", "/$hostx", "/${host", "/$http_cookie", "/a b", "/é", "/a\r\nb", &"$1".repeat(17)] {
            assert!(expanded(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_the_template_decides_whether_it_is_a_url() {
        let is_url = |text| Template::parse(text).expect("a template").is_url();
        assert_eq!(["https://a/$1", "$scheme://a", "$1", "/http://a"].map(is_url), [true, true, false, false]);
    }
}
