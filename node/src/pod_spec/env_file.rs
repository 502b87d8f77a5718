//! Parses the files that `fileKeyRef` names: lines of `NAME='value'`, as the kubelet reads them. Pure.
//!
//! A value has no escapes and may span lines. Comments start with `#`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// Why a file is invalid. It never quotes the file, which may hold secrets.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not of the form NAME='value'")]
pub(crate) struct Malformed {
    line: usize,
}

/// Returns the first value of each of `keys` that the file has. The text after the last of them is not checked.
pub(crate) fn values<'a>(text: &[u8], mut keys: BTreeSet<&'a str>) -> Result<BTreeMap<&'a str, Bytes>, Malformed> {
    let mut found = BTreeMap::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() && !keys.is_empty() {
        if rest.starts_with(b"#") {
            rest = first_line(rest).1.trim_ascii_start();
            continue;
        }
        let Some(Assignment { name, value, after }) = assignment(rest) else {
            let before = &text[..text.len() - rest.len()];
            return Err(Malformed { line: before.split(|byte| *byte == b'\n').count() });
        };
        if let Some(key) = std::str::from_utf8(name).ok().and_then(|name| keys.take(name)) {
            found.insert(key, Bytes::copy_from_slice(value));
        }
        rest = after.trim_ascii_start();
    }
    Ok(found)
}

struct Assignment<'a> {
    name: &'a [u8],
    value: &'a [u8],
    /// The following lines.
    after: &'a [u8],
}

fn assignment(text: &[u8]) -> Option<Assignment<'_>> {
    let (name, rest) = split(text, b'=')?;
    if name.last().is_none_or(u8::is_ascii_whitespace) || name.contains(&b'\n') {
        return None;
    }
    // As in a shell, a space after `=` makes the value empty.
    if matches!(rest.first(), Some(b' ' | b'\t')) {
        return Some(Assignment { name, value: &[], after: first_line(rest).1 });
    }
    let (value, rest) = split(rest.strip_prefix(b"'")?, b'\'')?;
    let (comment, after) = first_line(rest);
    matches!(comment.trim_ascii_start().first(), None | Some(b'#')).then_some(Assignment { name, value, after })
}

fn first_line(text: &[u8]) -> (&[u8], &[u8]) {
    split(text, b'\n').unwrap_or((text, &[]))
}

fn split(text: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = text.iter().position(|byte| *byte == separator)?;
    Some((&text[..at], &text[at + 1..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_and_literal() {
        // (file, the value of A or the invalid line)
        let table = [
            ("A='1'", Ok(Some("1"))),
            ("# A='0'\n\n B='x' # note\r\n\tA='$B \\n'\nA='2'\nnonsense", Ok(Some("$B \\n"))),
            ("B='\nA=x\n'\nA='1\n2'\n", Ok(Some("1\n2"))),
            ("A= '1'", Ok(Some(""))),
            ("B='1'\n", Ok(None)),
            ("B='1'\nA=1", Err(2)),
            ("A ='1'", Err(1)),
            ("='1'", Err(1)),
            ("A='1' x", Err(1)),
            ("A='1", Err(1)),
            ("word\nA='1'", Err(1)),
        ];
        for (text, want) in table {
            let found = values(text.as_bytes(), ["A"].into()).map(|mut found| found.remove("A"));
            let want = want.map(|value: Option<&'static str>| value.map(Bytes::from));
            assert_eq!(found.map_err(|error| error.line), want, "{text:?}");
        }
    }
}
