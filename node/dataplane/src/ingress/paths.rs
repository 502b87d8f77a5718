//! Normalises and compares request paths. No I/O.

use std::borrow::Cow;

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
    text += rest;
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
    Cow::Owned(format!("/{}", parts.join("/")))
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
}
