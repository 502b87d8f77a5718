//! Normalises and compares request paths. No I/O.

use std::borrow::Cow;
use std::collections::BTreeSet;

use percent_encoding::{percent_decode_str, percent_encode_byte};

use crate::limits;

/// Strips `prefix` from `path` if it ends at a segment boundary. `prefix` has no trailing `/`.
pub fn below<'p>(path: &'p str, prefix: &str) -> Option<&'p str> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Normalises a path as the backend will: decodes percent-encoded unreserved characters, and resolves `.` and `..`.
/// Otherwise `/open/../closed` would pass as a path below `/open`.
pub fn plain(path: &str) -> Cow<'_, str> {
    if !path.contains('%') && !path.contains("/.") {
        return Cow::Borrowed(path);
    }
    Cow::Owned(resolve_dots(&decode_unreserved(path)))
}

/// Returns every path that a backend may take `path` for, itself first. `None` if there are too many to check.
///
/// Servers differ in which steps they apply and in what order, and a pod may have one server behind another. So this
/// applies the steps in every order, until none gives a new result.
pub fn interpretations(path: &str) -> Option<Vec<String>> {
    const STEPS: [fn(&str) -> String; 11] = [
        decode_dot_segments,
        decode_unreserved,
        decode,
        resolve_dots,
        merge_slashes,
        replace_backslashes,
        strip_authority,
        strip_parameters,
        // A second URL parser or a C string ends a decoded path early, but none knows all of these ends.
        |path| cut_at(path, '?'),
        |path| cut_at(path, '#'),
        |path| cut_at(path, '\0'),
    ];

    let mut found = vec![path.to_owned()];
    let mut next = 0;
    while next < found.len() {
        for step in STEPS {
            let result = step(&found[next]);
            if !found.contains(&result) {
                found.push(result);
            }
        }
        let bytes: usize = found.iter().map(String::len).sum();
        if found.len() > limits::PATH_INTERPRETATIONS || bytes > limits::PATH_INTERPRETATION_BYTES {
            return None;
        }
        next += 1;
    }
    Some(found)
}

/// Whether `path` is certain to have no other [`interpretations`].
pub fn is_unambiguous(path: &str) -> bool {
    !path.contains(['%', ';', '\\']) && !path.contains("//") && !path.contains("/.")
}

/// The bytes that `pattern` spells with percent-encoding, except the separator of segments.
pub fn encoded_bytes(pattern: &str) -> BTreeSet<u8> {
    let codes = pattern.split('%').skip(1).filter_map(|rest| u8::from_str_radix(rest.get(..2)?, 16).ok());
    codes.filter(|code| *code != b'/').collect()
}

/// Percent-encodes `bytes` in `path`, and all that are not ASCII.
pub fn encode(path: &str, bytes: &BTreeSet<u8>) -> String {
    let mut encoded = String::with_capacity(path.len());
    for byte in path.bytes() {
        if bytes.contains(&byte) || !byte.is_ascii() {
            encoded.push_str(percent_encode_byte(byte));
        } else {
            encoded.push(char::from(byte));
        }
    }
    encoded
}

pub fn decode(path: &str) -> String {
    percent_decode_str(path).decode_utf8_lossy().into_owned()
}

fn merge_slashes(path: &str) -> String {
    let mut merged = String::with_capacity(path.len());
    for character in path.chars() {
        if character != '/' || !merged.ends_with('/') {
            merged.push(character);
        }
    }
    merged
}

/// As WHATWG URL parsers do.
fn replace_backslashes(path: &str) -> String {
    path.replace('\\', "/")
}

/// Reads `//host/path` as a relative URL, as `new URL(request.url, base)` does in Node.js.
fn strip_authority(path: &str) -> String {
    if !path.starts_with("//") {
        return path.to_owned();
    }
    let (_, rest) = path.trim_start_matches('/').split_once('/').unwrap_or_default();
    format!("/{rest}")
}

/// Removes `;name=value` from each segment, as servlet containers do.
fn strip_parameters(path: &str) -> String {
    let segments: Vec<&str> = path.split('/').map(|segment| segment.split(';').next().unwrap_or_default()).collect();
    segments.join("/")
}

fn cut_at(path: &str, end: char) -> String {
    path.split(end).next().unwrap_or_default().to_owned()
}

/// Decodes only the segments that are `.` or `..`, as WHATWG URL parsers do.
fn decode_dot_segments(path: &str) -> String {
    let segments = path.split('/').map(|segment| {
        let mut dots = [".", ".."].into_iter();
        dots.find(|dots| percent_decode_str(segment).eq(dots.bytes())).unwrap_or(segment)
    });
    segments.collect::<Vec<_>>().join("/")
}

fn decode_unreserved(path: &str) -> String {
    let (mut text, mut rest) = (String::with_capacity(path.len()), path);
    while let Some(at) = rest.find('%') {
        text += &rest[..at];
        let code = rest.get(at + 1..at + 3).and_then(|digits| u8::from_str_radix(digits, 16).ok()).map(char::from);
        // Decoding reserved characters would change their meaning.
        match code.filter(|letter| letter.is_ascii_alphanumeric() || "-._~".contains(*letter)) {
            Some(letter) => {
                text.push(letter);
                rest = &rest[at + 3..];
            }
            None => {
                text.push('%');
                rest = &rest[at + 1..];
            }
        }
    }
    text + rest
}

fn resolve_dots(text: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    let is_directory = ["/", "/.", "/.."].iter().any(|end| text.ends_with(end));
    for part in text.split('/').skip(1) {
        match part {
            "." => (),
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    if is_directory && parts.last().is_some_and(|last| !last.is_empty()) {
        parts.push("");
    }
    format!("/{}", parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_made_plain() {
        for (path, expected) in [
            ("/a/b", "/a/b"),
            ("/a/./b/../c", "/a/c"),
            ("/../../a", "/a"),
            ("/a/..", "/"),
            ("/a/b/.", "/a/b/"),
            ("/%61%2Fb%zz%", "/a%2Fb%zz%"),
            ("/a%", "/a%"),
            ("/.hidden", "/.hidden"),
            ("/a//b/.", "/a//b/"),
            ("/é%c3", "/é%c3"),
        ] {
            assert_eq!(plain(path), expected, "{path}");
        }
    }

    #[test]
    fn interpretations_stop_exactly_at_their_limits() {
        for (excess, fits) in [(-1, true), (0, true), (1, false)] {
            // Each decoding removes one `25`.
            let count = limits::PATH_INTERPRETATIONS.saturating_add_signed(excess);
            let found = interpretations(&format!("/%{}", "25".repeat(count - 1)));
            assert_eq!(found.map(|paths| paths.len()), fits.then_some(count));

            let bytes = limits::PATH_INTERPRETATION_BYTES.saturating_add_signed(excess);
            assert_eq!(interpretations(&format!("/{}", "a".repeat(bytes - 1))).is_some(), fits);
        }
    }
}
