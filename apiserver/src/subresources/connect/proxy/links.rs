//! Rewrites the links of a proxied page to point back through the proxy. URLs on the page's own host get the proxy's
//! path as a prefix, in the `Location` header and in HTML attributes.
//!
//! Everything else passes byte for byte. At most one tag is buffered, up to [`TAG_BYTES`].

use std::io::{self, Write};
use std::ops::Range;

use flate2::write::{GzDecoder, GzEncoder};

use crate::protocol::request::clean;

/// Longest tag whose links are rewritten. A longer one holds an inline image, not a link.
const TAG_BYTES: usize = 16 * 1024;
/// Bytes of gzip input decompressed per step, because one byte can expand to a thousand.
const PACKED_STEP: usize = 1024;

/// Attributes that hold a URL, by tag.
const ATTRIBUTES: &[(&str, &[&str])] = &[
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];
/// Elements whose content is text, whatever it looks like.
const RAW: [&str; 8] = ["script", "style", "textarea", "title", "iframe", "noembed", "noframes", "xmp"];

/// The hosts whose links are rewritten, and the prefix that they get.
#[derive(Clone, Debug)]
pub(super) struct Links {
    /// Path of the proxy, without a slash at its end.
    pub prefix: String,
    /// Host and port of the server behind the proxy.
    pub server: String,
    /// The host that the client addressed.
    pub client: String,
}

impl Links {
    /// Returns the rewritten URL, or `None` if it stays unchanged.
    pub fn rewrite(&self, url: &str) -> Option<String> {
        let end_of_host = |text: &str| text.find(['/', '?', '#']).unwrap_or(text.len());
        let behind_scheme = match url.split_once(':') {
            Some((scheme, rest)) if !scheme.contains(['/', '?', '#']) => rest,
            _ => url,
        };
        let (host, path) = match behind_scheme.strip_prefix("//") {
            Some(rest) => rest.split_at(end_of_host(rest)),
            None => ("", behind_scheme),
        };
        let is_own = host.is_empty() || host == self.server || host == self.client;
        if !is_own || !path.starts_with('/') {
            return None;
        }
        let origin = if !host.is_empty() && host == self.client { &url[..url.len() - path.len()] } else { "" };
        let (path, rest) = path.split_at(path.find(['?', '#']).unwrap_or(path.len()));
        let there = path.strip_prefix(&self.prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
        let path = if there { path.to_owned() } else { format!("{}{}", self.prefix, clean(path)) };
        Some(format!("{origin}{path}{rest}"))
    }
}

/// A streaming rewriter for one HTML page.
pub(super) struct Page {
    links: Links,
    held: Vec<u8>,
    /// Inside an element whose content is text.
    raw: Option<&'static str>,
    packed: Option<(GzDecoder<Vec<u8>>, GzEncoder<Vec<u8>>)>,
}

impl Page {
    pub fn new(links: Links, is_gzip: bool) -> Self {
        let packer = || (GzDecoder::new(Vec::new()), GzEncoder::new(Vec::new(), flate2::Compression::fast()));
        Self { links, held: Vec::new(), raw: None, packed: is_gzip.then(packer) }
    }

    /// Feeds in more of the page, and returns the output that is complete so far.
    ///
    /// # Errors
    /// If the page is not valid gzip although its header says so.
    pub fn push(&mut self, data: &[u8]) -> io::Result<Vec<u8>> {
        let Some((mut unpack, mut pack)) = self.packed.take() else {
            let ends_something = self.held.is_empty() || data.contains(&b'>');
            self.held.extend_from_slice(data);
            let is_ready = ends_something || self.held.len() > TAG_BYTES;
            return Ok(if is_ready { self.passed(false) } else { Vec::new() });
        };
        for part in data.chunks(PACKED_STEP) {
            unpack.write_all(part)?;
            self.held.append(unpack.get_mut());
            pack.write_all(&self.passed(false))?;
        }
        pack.flush()?;
        let out = std::mem::take(pack.get_mut());
        self.packed = Some((unpack, pack));
        Ok(out)
    }

    /// Returns the remaining buffered output.
    ///
    /// # Errors
    /// See [`Page::push`].
    pub fn finish(mut self) -> io::Result<Vec<u8>> {
        let Some((unpack, mut pack)) = self.packed.take() else { return Ok(self.passed(true)) };
        self.held.extend(unpack.finish()?);
        pack.write_all(&self.passed(true))?;
        pack.finish()
    }

    /// Takes the complete part of `held`, or all of it at the end of the page.
    fn passed(&mut self, is_end: bool) -> Vec<u8> {
        let held = std::mem::take(&mut self.held);
        let mut out = Vec::with_capacity(held.len() + self.links.prefix.len());
        let mut rest = held.as_slice();
        while let Some(text) = rest.iter().position(|byte| *byte == b'<') {
            out.extend_from_slice(&rest[..text]);
            rest = &rest[text..];
            let used = match self.markup(rest, &mut out) {
                Some(used) => used,
                None if is_end || rest.len() > TAG_BYTES => pass(rest, 1, &mut out),
                None => {
                    self.held = rest.to_vec();
                    return out;
                }
            };
            rest = &rest[used..];
        }
        out.extend_from_slice(rest);
        out
    }

    /// Writes the tag, comment or character at the start of `text` and returns its length; `None` if it is incomplete.
    fn markup(&mut self, text: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        if let Some(element) = self.raw {
            let end = format!("</{element}");
            let common = text.len().min(end.len());
            if !text[..common].eq_ignore_ascii_case(&end.as_bytes()[..common]) {
                return Some(pass(text, 1, out));
            }
            if common < end.len() {
                return None;
            }
            self.raw = None;
        }
        match text.get(1)? {
            b'!' if text.len() < 4 => None,
            b'!' if text.starts_with(b"<!--") => {
                let end = text.windows(3).skip(2).position(|window| window == b"-->")?;
                Some(pass(text, 2 + end + 3, out))
            }
            b'!' | b'?' | b'/' => Some(pass(text, text.iter().position(|byte| *byte == b'>')? + 1, out)),
            byte if byte.is_ascii_alphabetic() => self.tag(text, out),
            _ => Some(pass(text, 1, out)),
        }
    }

    fn tag(&mut self, text: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        let tag = Tag::read(text)?;
        let is = |name: &str| text[1..tag.name_end].eq_ignore_ascii_case(name.as_bytes());
        let with_urls = ATTRIBUTES.iter().find(|(name, _)| is(name)).map_or(&[][..], |(_, attributes)| *attributes);
        let mut written = 0;
        for (name, value) in &tag.attributes {
            let name = &text[name.clone()];
            if !with_urls.iter().any(|known| name.eq_ignore_ascii_case(known.as_bytes())) {
                continue;
            }
            let url = std::str::from_utf8(&text[value.clone()]).ok();
            if let Some(url) = url.and_then(|url| self.links.rewrite(url)) {
                out.extend_from_slice(&text[written..value.start]);
                out.extend_from_slice(url.as_bytes());
                written = value.end;
            }
        }
        out.extend_from_slice(&text[written..tag.length]);
        self.raw = RAW.into_iter().find(|name| is(name));
        Some(tag.length)
    }
}

fn pass(text: &[u8], length: usize, out: &mut Vec<u8>) -> usize {
    out.extend_from_slice(&text[..length]);
    length
}

/// Where the parts of a start tag are.
struct Tag {
    name_end: usize,
    attributes: Vec<(Range<usize>, Range<usize>)>,
    length: usize,
}

impl Tag {
    /// `None` if the tag does not end in `text`.
    fn read(text: &[u8]) -> Option<Self> {
        // Finds the first offset from `at` whose byte passes `test`.
        let find = |at: usize, test: fn(&u8) -> bool| Some(at + text.get(at..)?.iter().position(test)?);
        let ends_name = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b'/' | b'>');
        let name_end = find(1, ends_name)?;
        let mut attributes = Vec::new();
        let mut at = name_end;
        loop {
            at = find(at, |byte| !byte.is_ascii_whitespace() && *byte != b'/')?;
            if text[at] == b'>' {
                return Some(Self { name_end, attributes, length: at + 1 });
            }
            // A name may begin with `=`.
            let end = find(at + 1, |byte| byte.is_ascii_whitespace() || matches!(byte, b'/' | b'>' | b'='))?;
            let name = at..end;
            at = find(end, |byte| !byte.is_ascii_whitespace())?;
            if text[at] != b'=' {
                continue;
            }
            at = find(at + 1, |byte| !byte.is_ascii_whitespace())?;
            let value = match text[at] {
                b'"' => at + 1..find(at + 1, |byte| *byte == b'"')?,
                b'\'' => at + 1..find(at + 1, |byte| *byte == b'\'')?,
                _ => at..find(at, |byte| byte.is_ascii_whitespace() || *byte == b'>')?,
            };
            at = value.end + usize::from(matches!(text[value.end], b'"' | b'\''));
            attributes.push((name, value));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "/api/v1/namespaces/a/pods/web:80/proxy";

    fn links() -> Links {
        Links { prefix: PREFIX.into(), server: "10.1.0.5:80".into(), client: "localhost:8001".into() }
    }

    #[test]
    fn only_own_absolute_paths_are_rewritten() {
        let check = |url: &str, want: &str| {
            assert_eq!(links().rewrite(url).unwrap_or_else(|| url.to_owned()), want.replace('~', PREFIX), "{url}");
        };
        check("/x?a=/b#c", "~/x?a=/b#c");
        check("/", "~/");
        check("/x/../../y/", "~/y/");
        check("http://10.1.0.5:80/x", "~/x");
        check("//10.1.0.5:80/x", "~/x");
        check("http://localhost:8001/x", "http://localhost:8001~/x");
        check(&format!("{PREFIX}/x"), "~/x");
        for other in
            ["x/y", "?a", "#a", "", "http://example.com/x", "//example.com", "mailto:a@b", "data:text/html,<a>"]
        {
            check(other, other);
        }
    }

    /// The page, cut in pieces of every length, with the prefix written as `~`.
    #[track_caller]
    fn check(page: &str, want: &str) {
        for length in 1..=page.len() {
            let mut through = Page::new(links(), false);
            let mut out = Vec::new();
            for piece in page.as_bytes().chunks(length) {
                out.extend(through.push(piece).expect("text"));
            }
            out.extend(through.finish().expect("text"));
            assert_eq!(String::from_utf8_lossy(&out).replace(PREFIX, "~"), want, "in pieces of {length}");
        }
    }

    #[test]
    fn html_links_are_rewritten_to_proxy_path() {
        check(r#"<a href="/rewriteme">test</a>"#, r#"<a href="~/rewriteme">test</a>"#);
        check("<IMG alt='/a>b' SRC=/p.png><b>/x</b>", "<IMG alt='/a>b' SRC=~/p.png><b>/x</b>");
        check("<form action = '/f' method=post/><a href=x>", "<form action = '~/f' method=post/><a href=x>");
        check("<!-- <a href='/x'> --><a href='/x'>", "<!-- <a href='/x'> --><a href='~/x'>");
        check(
            "<script src=/s.js>'<a href=\"/x\">'</script><a href=/x>",
            "<script src=~/s.js>'<a href=\"/x\">'</script><a href=~/x>",
        );
    }

    #[test]
    fn non_html_content_is_unchanged() {
        for page in [
            "a < b",
            "<",
            "<a href=\"/x",
            "<a",
            "<!",
            "<!--",
            "< a href='/x'>",
            "<3 <a =/x>",
            "</",
            "\u{1F600}<\u{1F600}",
        ] {
            check(page, page);
        }
        let long = format!("<img src=\"data:{}\">", "x".repeat(2 * TAG_BYTES));
        let mut page = Page::new(links(), false);
        let mut out = page.push(long.as_bytes()).expect("text");
        out.extend(page.finish().expect("text"));
        assert_eq!(out, long.as_bytes());
    }

    #[test]
    fn compressed_pages_stay_compressed() {
        let mut packer = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        packer.write_all(b"<a href='/x'>").expect("packed");
        let packed = packer.finish().expect("packed");
        let mut page = Page::new(links(), true);
        let mut out = page.push(&packed).expect("gzip");
        out.extend(page.finish().expect("gzip"));
        let mut plain = GzDecoder::new(Vec::new());
        plain.write_all(&out).expect("gzip");
        assert_eq!(plain.finish().expect("gzip"), format!("<a href='{PREFIX}/x'>").as_bytes());
        assert!(Page::new(links(), true).push(b"this is no gzip, whatever it says").is_err());
    }
}
