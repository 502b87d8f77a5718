//! The history tag that a member sends with each call, and the rules for accepting a peer's tag. Pure.

use std::fmt;

use pintle_base::rng;
use serde::{Deserialize, Serialize};

/// The gRPC metadata that carries a [`Tag`].
pub(crate) const METADATA_KEY: &str = "pintle-history";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Tag {
    pub id: u64,
    /// Digest of the restored state that the history starts from; 0 if it starts empty.
    pub origin: u64,
    /// False until the first entry is committed. Until then, each member has an id of its own, and the leader's wins.
    pub settled: bool,
}

impl Tag {
    /// The history of a cluster that was founded by a release without history ids.
    pub const LEGACY: Self = Self { id: 0, origin: 0, settled: true };

    pub fn random(origin: u64) -> Self {
        Self { id: rng::u64().max(1), origin, settled: false }
    }

    /// Whether this member acts on a message of `sender`. `is_empty` tells whether its log has no entry.
    pub fn accepts(self, sender: Self, is_empty: impl FnOnce() -> bool) -> bool {
        if self.settled { self.id == sender.id } else { self.origin == sender.origin || is_empty() }
    }

    /// Whether a member with this tag can still become part of the history of `other`. It may probe `other` then.
    pub fn may_join(self, other: Self) -> bool {
        !self.settled && (self.origin == 0 || self.origin == other.origin)
    }

    /// The inverse of `to_string`.
    pub fn parse(text: &str) -> Option<Self> {
        let (id, rest) = text.split_once('.')?;
        let (origin, phase) = rest.split_once('.')?;
        let settled = match phase {
            "settled" => true,
            "tentative" => false,
            _ => return None,
        };
        Some(Self { id: u64::from_str_radix(id, 16).ok()?, origin: u64::from_str_radix(origin, 16).ok()?, settled })
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{:x}.{}", self.id, self.origin, if self.settled { "settled" } else { "tentative" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tag(text: &str) -> Tag {
        Tag::parse(text).expect("a tag")
    }

    #[test]
    fn member_with_entries_accepts_only_compatible_history() {
        for (own, sender, is_empty, accepted) in [
            ("a.0.settled", "a.0.tentative", false, true),
            ("a.0.settled", "b.0.settled", false, false),
            ("a.0.settled", "b.0.tentative", false, false),
            ("a.0.settled", "0.0.settled", true, false),
            ("0.0.settled", "0.0.settled", false, true),
            ("a.0.tentative", "b.0.tentative", false, true),
            ("a.7.tentative", "b.7.settled", false, true),
            ("a.7.tentative", "b.8.tentative", false, false),
            ("a.7.tentative", "0.0.settled", false, false),
            ("a.0.tentative", "b.7.settled", false, false),
            ("a.0.tentative", "b.7.settled", true, true),
        ] {
            assert_eq!(tag(own).accepts(tag(sender), || is_empty), accepted, "{own} of {sender}");
        }
    }

    #[test]
    fn tag_round_trips_and_invalid_text_is_rejected() {
        for tag in [Tag::LEGACY, Tag::random(u64::MAX)] {
            assert_eq!(Tag::parse(&tag.to_string()), Some(tag));
        }
        for text in ["", "a", "a.0", "a.0.", "a.0.settled.x", "g.0.settled", "10000000000000000.0.settled"] {
            assert_eq!(Tag::parse(text), None, "{text:?}");
        }
    }
}
