//! Reference backends: how kinds of web servers resolve a request path to a resource.
//!
//! Invariant: this shares no code with the proxy, so a mistake in its normalisation is not repeated here.

/// Maps the path that a server receives to the one that it serves.
pub(super) type Server = fn(&[u8]) -> Vec<u8>;

pub(super) const SERVERS: [(&str, Server); 8] = [
    ("router on the raw path", <[u8]>::to_vec),
    ("router on the decoded path", unescape),
    ("file server", |path| walk(&unescape(path), EmptySegments::Skip)),
    ("file server in C", |path| walk(before(&unescape(path), b"\0"), EmptySegments::Skip)),
    ("file server on Windows", |path| walk(&forward_slashes(&unescape(path)), EmptySegments::Skip)),
    ("servlet container", servlet),
    ("WHATWG URL parser", whatwg),
    ("WHATWG URL parser that decodes", |path| unescape(&whatwg(path))),
];

#[derive(Clone, Copy, PartialEq)]
enum EmptySegments {
    Keep,
    Skip,
}

fn servlet(path: &[u8]) -> Vec<u8> {
    let segments: Vec<&[u8]> = path.split(|byte| *byte == b'/').map(|segment| before(segment, b";")).collect();
    walk(&unescape(&segments.join(&b'/')), EmptySegments::Skip)
}

/// `new URL(path, base).pathname`.
fn whatwg(path: &[u8]) -> Vec<u8> {
    let mut path = forward_slashes(before(path, b"?#"));
    if path.starts_with(b"//") {
        path = path.into_iter().skip_while(|byte| *byte == b'/').skip_while(|byte| *byte != b'/').collect();
    }

    let mut segments = Vec::new();
    for segment in path.split(|byte| *byte == b'/') {
        let decoded = unescape(segment);
        segments.push(if decoded == b"." || decoded == b".." { decoded } else { segment.to_vec() });
    }
    walk(&segments.join(&b'/'), EmptySegments::Keep)
}

/// Follows the segments from the root, as through directories.
fn walk(path: &[u8], empty: EmptySegments) -> Vec<u8> {
    let mut resolved = Vec::new();
    let mut ends_in_directory = true;
    for segment in path.split(|byte| *byte == b'/').skip(1) {
        ends_in_directory = true;
        match segment {
            b"." => (),
            b"" if empty == EmptySegments::Skip => (),
            b".." => resolved.truncate(resolved.iter().rposition(|byte| *byte == b'/').unwrap_or(0)),
            name => {
                resolved.push(b'/');
                resolved.extend_from_slice(name);
                ends_in_directory = false;
            }
        }
    }
    if ends_in_directory {
        resolved.push(b'/');
    }
    resolved
}

fn unescape(path: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::new();
    let mut at = 0;
    while at < path.len() {
        let mut byte = [0];
        let digits = path.get(at + 1..at + 3).unwrap_or_default();
        if path[at] == b'%' && hex::decode_to_slice(digits, &mut byte).is_ok() {
            decoded.push(byte[0]);
            at += 3;
        } else {
            decoded.push(path[at]);
            at += 1;
        }
    }
    decoded
}

fn forward_slashes(path: &[u8]) -> Vec<u8> {
    path.iter().map(|byte| if *byte == b'\\' { b'/' } else { *byte }).collect()
}

fn before<'a>(text: &'a [u8], ends: &[u8]) -> &'a [u8] {
    text.split(|byte| ends.contains(byte)).next().unwrap_or_default()
}
