//! Bootstrap tokens: their Secrets and their expiration.
//!
//! The API server, which rejects expired tokens, and the token cleaner, which deletes them, share this parser of the
//! expiration.

use std::time::Duration;

use jiff::Timestamp;

pub const NAMESPACE: &str = "kube-system";
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// The Secret data key of the token's expiration time, in RFC 3339.
pub const EXPIRATION: &str = "expiration";
/// The data key that is `true` if only one node may join with the token.
pub const SINGLE_USE: &str = "single-use";
/// The data key that names the node that joined with a single-use token.
pub const USED_BY: &str = "used-by";
/// The prefix before the token's id in its user name.
pub const USER_PREFIX: &str = "system:bootstrap:";
/// The prefix before the token's id in the name of its Secret.
pub const NAME_PREFIX: &str = "bootstrap-token-";

/// The remaining lifetime of a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Life {
    /// The token has no expiration.
    Endless,
    /// Never zero.
    Left(Duration),
    Over,
    /// The expiration cannot be parsed. As upstream, the token counts as expired.
    Unreadable,
}

impl Life {
    pub fn is_over(self) -> bool {
        matches!(self, Self::Over | Self::Unreadable)
    }
}

/// The lifetime left at `now` for a token with this `expiration`, which is empty if it has none.
pub fn life(expiration: &[u8], now: Timestamp) -> Life {
    if expiration.is_empty() {
        return Life::Endless;
    }
    let at = std::str::from_utf8(expiration).ok().and_then(|text| text.trim().parse::<Timestamp>().ok());
    let Some(at) = at else { return Life::Unreadable };
    match Duration::try_from(at.duration_since(now)) {
        Ok(left) if !left.is_zero() => Life::Left(left),
        _ => Life::Over,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_lives_until_the_second_it_names() {
        let now = Timestamp::from_millisecond(1_800_000_000_500).expect("time"); // 2027-01-15T08:00:00.5Z
        let table = [
            ("", Life::Endless),
            ("2027-01-15T08:00:01Z", Life::Left(Duration::from_millis(500))),
            ("2027-01-15T10:00:01+02:00", Life::Left(Duration::from_millis(500))),
            ("2027-01-15T08:00:00.5Z", Life::Over),
            ("2027-01-15T08:00:00Z", Life::Over),
            ("never", Life::Unreadable),
            ("2027-01-15", Life::Unreadable),
            ("\u{0}", Life::Unreadable),
        ];
        for (expiration, want) in table {
            assert_eq!(life(expiration.as_bytes(), now), want, "{expiration}");
        }
        assert_eq!(life(b"\xff", now), Life::Unreadable);
    }
}
