//! The encoding of keys in RocksDB, and the intervals of etcd's requests.
//!
//! `kv`: the user's key escaped (00 becomes 00 FF), the terminator 00 01, and the modification revision inverted. So
//! keys keep their order, no key is a prefix of another, and the newest version comes first. `rev`: revision and
//! sub-revision, both big-endian.

use std::ops::Bound;

use bytes::Bytes;

const TERMINATOR: [u8; 2] = [0, 1];
pub(crate) const ETCD_TOMBSTONE: u8 = b't';
const ESCAPED_ZERO: [u8; 2] = [0, 0xff];

/// The prefix of all versions of `key`, and of no other key.
pub(crate) fn prefix(key: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 12);
    for &byte in key {
        if byte == 0 {
            out.extend_from_slice(&ESCAPED_ZERO);
        } else {
            out.push(byte);
        }
    }
    out.extend_from_slice(&TERMINATOR);
    out
}

/// The stored key of the version written at `modified`. A seek to it finds the newest version that is not newer.
pub(crate) fn version(key: &[u8], modified: i64) -> Vec<u8> {
    let mut out = prefix(key);
    push_revision(&mut out, modified);
    out
}

/// Appends the inverted revision to a [`prefix`].
pub(crate) fn push_revision(prefix: &mut Vec<u8>, modified: i64) {
    prefix.extend_from_slice(&(!modified.cast_unsigned()).to_be_bytes());
}

/// Decodes a stored key: writes the user's key into `key` and returns the revision; `None` if it is malformed.
pub(crate) fn parse_version(raw: &[u8], key: &mut Vec<u8>) -> Option<i64> {
    let (head, revision) = raw.split_last_chunk::<8>()?;
    let escaped = head.strip_suffix(&TERMINATOR)?;
    key.clear();
    let plain = escaped.iter().position(|&byte| byte == 0).unwrap_or(escaped.len());
    key.extend_from_slice(&escaped[..plain]);
    let mut rest = &escaped[plain..];
    while let Some((&byte, tail)) = rest.split_first() {
        key.push(byte);
        rest = if byte == 0 { tail.strip_prefix(&[0xff])? } else { tail };
    }
    Some((!u64::from_be_bytes(*revision)).cast_signed())
}

/// The prefix of a stored key, without its revision.
pub(crate) fn prefix_of(raw: &[u8]) -> &[u8] {
    &raw[..raw.len().saturating_sub(8)]
}

/// The stored key of a change in `rev`.
pub(crate) fn revision(main: i64, sub: i64) -> [u8; 16] {
    let mut out = [0; 16];
    out[..8].copy_from_slice(&main.cast_unsigned().to_be_bytes());
    out[8..].copy_from_slice(&sub.cast_unsigned().to_be_bytes());
    out
}

/// etcd's key for a change, which its hashes and snapshots contain. A deletion ends in `t`.
pub(crate) fn etcd_revision(main: i64, sub: i64, deleted: bool) -> Vec<u8> {
    let mut out = Vec::with_capacity(18);
    out.extend_from_slice(&main.to_be_bytes());
    out.push(b'_');
    out.extend_from_slice(&sub.to_be_bytes());
    if deleted {
        out.push(ETCD_TOMBSTONE);
    }
    out
}

pub(crate) fn parse_revision(raw: &[u8]) -> Option<(i64, i64)> {
    let raw: &[u8; 16] = raw.try_into().ok()?;
    let (main, sub) = raw.split_at(8);
    let number = |part: &[u8]| part.try_into().ok().map(|b| u64::from_be_bytes(b).cast_signed());
    Some((number(main)?, number(sub)?))
}

/// The keys that a request addresses. An open end is a variant of its own, never an empty string.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Interval {
    Key(Bytes),
    /// The half-open range `[start, end)`; `end` is greater than `start`.
    Range(Bytes, Bytes),
    From(Bytes),
    Empty,
}

impl Interval {
    /// Reads etcd's pair: without an end it is one key; an end of one zero byte means all keys from `key` on.
    pub fn new(key: &Bytes, range_end: &Bytes) -> Self {
        match range_end.as_ref() {
            [] => Self::Key(key.clone()),
            [0] => Self::From(key.clone()),
            end if end <= key.as_ref() => Self::Empty,
            _ => Self::Range(key.clone(), range_end.clone()),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(one) => one.as_ref() == key,
            Self::Range(start, end) => start.as_ref() <= key && key < end.as_ref(),
            Self::From(start) => start.as_ref() <= key,
            Self::Empty => false,
        }
    }

    /// Whether some key can lie in both.
    pub fn intersects(&self, other: &Self) -> bool {
        let (Some(first), Some(second)) = (self.start(), other.start()) else { return false };
        let before = |start: &Bytes, interval: &Self| match interval {
            Self::Key(key) => start <= key,
            Self::Range(_, end) => start < end,
            Self::From(_) => true,
            Self::Empty => false,
        };
        before(first, other) && before(second, self)
    }

    /// The part of the interval after `key`, which lies in it.
    pub(crate) fn after(&self, key: &[u8]) -> Self {
        let start = successor(key);
        match self {
            Self::Range(_, end) if start < *end => Self::Range(start, end.clone()),
            Self::From(_) => Self::From(start),
            Self::Key(_) | Self::Range(..) | Self::Empty => Self::Empty,
        }
    }

    pub(crate) fn start(&self) -> Option<&Bytes> {
        match self {
            Self::Key(key) | Self::Range(key, _) | Self::From(key) => Some(key),
            Self::Empty => None,
        }
    }

    /// The bounds of the interval for an ordered map; an empty range for [`Interval::Empty`].
    pub(crate) fn bounds(&self) -> (Bound<&[u8]>, Bound<&[u8]>) {
        match self {
            Self::Key(key) => (Bound::Included(key), Bound::Included(key)),
            Self::Range(start, end) => (Bound::Included(start), Bound::Excluded(end)),
            Self::From(start) => (Bound::Included(start), Bound::Unbounded),
            Self::Empty => (Bound::Included(&[]), Bound::Excluded(&[])),
        }
    }
}

/// The half-open range `[from, to)`; unbounded if `to` is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub from: Bytes,
    pub to: Option<Bytes>,
}

impl Span {
    pub fn of(interval: &Interval) -> Option<Self> {
        match interval {
            Interval::Range(from, to) => Some(Self { from: from.clone(), to: Some(to.clone()) }),
            Interval::From(from) => Some(Self { from: from.clone(), to: None }),
            Interval::Key(_) | Interval::Empty => None,
        }
    }

    pub fn interval(&self) -> Interval {
        match &self.to {
            Some(to) => Interval::Range(self.from.clone(), to.clone()),
            None => Interval::From(self.from.clone()),
        }
    }

    pub fn has(&self, key: &[u8]) -> bool {
        key >= &self.from[..] && self.to.as_ref().is_none_or(|to| key < &to[..])
    }

    pub fn contains(&self, other: &Self) -> bool {
        let ends = match (&self.to, &other.to) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(to), Some(other)) => other <= to,
        };
        self.from <= other.from && ends
    }

    pub fn intersection(&self, other: &Self) -> Self {
        let to = match (&self.to, &other.to) {
            (Some(one), Some(other)) => Some(one.min(other).clone()),
            (one, other) => one.clone().or_else(|| other.clone()),
        };
        Self { from: (&self.from).max(&other.from).clone(), to }
    }
}

/// The first key after `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The end of the range that holds exactly the keys with `prefix`; one zero byte if the range has no end.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let kept = prefix.iter().rposition(|&byte| byte < 0xff);
    match kept {
        Some(at) => {
            let mut end = prefix[..=at].to_vec();
            end[at] += 1;
            Bytes::from(end)
        }
        None => Bytes::from_static(&[0]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_keys_preserve_key_order_with_newest_version_first() {
        let keys: [&[u8]; 7] = [b"", b"\0", b"\0\0", b"\0\xff", b"a", b"a\0b", b"ab"];
        let mut sorted: Vec<Vec<u8>> =
            keys.iter().flat_map(|key| [9, 7, i64::MAX, 0].map(|rev| version(key, rev))).collect();
        sorted.sort();
        let mut key = Vec::new();
        let read: Vec<(Vec<u8>, i64)> = sorted
            .iter()
            .map(|raw| {
                let rev = parse_version(raw, &mut key).unwrap();
                (key.clone(), rev)
            })
            .collect();
        let want: Vec<(Vec<u8>, i64)> =
            keys.iter().flat_map(|key| [i64::MAX, 9, 7, 0].map(|rev| (key.to_vec(), rev))).collect();
        assert_eq!(read, want);
    }

    #[test]
    fn corrupt_keys_are_rejected() {
        let mut key = Vec::new();
        for raw in [&b""[..], b"1234567", b"a\0\x02........", b"a\0b\0\x01........"] {
            assert_eq!(parse_version(raw, &mut key), None, "{raw:?}");
        }
    }

    #[test]
    fn intervals_follow_etcd_range_end_convention() {
        let of =
            |key: &'static [u8], end: &'static [u8]| Interval::new(&Bytes::from_static(key), &Bytes::from_static(end));
        assert!(of(b"a", b"").contains(b"a") && !of(b"a", b"").contains(b"ab"));
        assert!(of(b"a", b"c").contains(b"b") && !of(b"a", b"c").contains(b"c"));
        assert!(of(b"\0", b"\0").contains(b"\xff\xff"));
        assert_eq!(of(b"b", b"a"), Interval::Empty);
        assert!(of(b"a", b"c").intersects(&of(b"b", b"")));
        assert!(!of(b"a", b"c").intersects(&of(b"c", b"\0")));
        assert!(of(b"x", b"\0").intersects(&of(b"a", b"\0")));
        assert_eq!(prefix_end(b"a\xff").as_ref(), b"b");
        assert_eq!(prefix_end(b"\xff").as_ref(), b"\0");
    }
}
