//! The password hashes of htpasswd files. No I/O.
//!
//! Invariant: no hash and no password appears in a message.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest, Md5};
use ring::digest;
use subtle::ConstantTimeEq;

use crate::limits;

#[derive(Clone)]
pub enum PasswordHash {
    Bcrypt(String),
    /// Apache's `$apr1$`, the default of `htpasswd`, or `$1$`.
    Md5Crypt {
        magic: &'static str,
        salt: String,
        digest: String,
    },
    /// `{SHA}`, or `{SSHA}` with the salt after the digest.
    Sha1(Vec<u8>),
    Plain(String),
}

impl PasswordHash {
    /// `None` for an unsupported scheme, or a bcrypt cost above the limit.
    pub fn parse(text: &str) -> Option<Self> {
        if text.starts_with("$2") {
            let cost = text.parse::<bcrypt::HashParts>().ok()?.get_cost();
            return (cost <= limits::BCRYPT_COST).then(|| Self::Bcrypt(text.to_owned()));
        }
        if let Some(magic) = ["$apr1$", "$1$"].into_iter().find(|magic| text.starts_with(magic)) {
            let (salt, digest) = text[magic.len()..].split_once('$').filter(|(salt, _)| salt.len() <= 8)?;
            return Some(Self::Md5Crypt { magic, salt: salt.to_owned(), digest: digest.to_owned() });
        }
        if let Some(encoded) = text.strip_prefix("{SHA}").or_else(|| text.strip_prefix("{SSHA}")) {
            return STANDARD
                .decode(encoded)
                .ok()
                .filter(|bytes| bytes.len() >= digest::SHA1_OUTPUT_LEN)
                .map(Self::Sha1);
        }
        text.strip_prefix("{PLAIN}").map(|password| Self::Plain(password.to_owned()))
    }

    /// May take a second of CPU time.
    pub fn matches(&self, password: &[u8]) -> bool {
        match self {
            Self::Bcrypt(hash) => matches!(bcrypt::verify(password, hash), Ok(true)),
            Self::Md5Crypt { magic, salt, digest } => md5_crypt(magic, salt, password).ct_eq(digest.as_bytes()).into(),
            Self::Sha1(stored) => {
                let (expected, salt) = stored.split_at(digest::SHA1_OUTPUT_LEN);
                let actual = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat());
                actual.as_ref().ct_eq(expected).into()
            }
            Self::Plain(expected) => password.ct_eq(expected.as_bytes()).into(),
        }
    }
}

/// Returns the user and hash of each line of an htpasswd file. A third field is a comment.
pub fn entries(file: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = file.trim_start_matches('\u{feff}').split(['\n', '\r']).filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| {
        let mut fields = line.trim().split(':');
        fields.next().zip(fields.next())
    })
}

/// Computes the encoded digest of MD5-crypt.
fn md5_crypt(magic: &str, salt: &str, password: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const BYTE_ORDER: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let salt = salt.as_bytes();
    let mixed = Md5::digest([password, salt, password].concat());
    let mut first = [password, magic.as_bytes(), salt].concat();
    first.extend(mixed.iter().cycle().take(password.len()));
    let bits = (0..usize::BITS - password.len().leading_zeros()).map(|bit| password.len() >> bit & 1);
    first.extend(bits.map(|bit| if bit == 1 { 0 } else { password[0] }));
    let digest = (0..1000).fold(Md5::digest(first), |previous, round| {
        let (start, end) = if round % 2 == 1 { (password, &previous[..]) } else { (&previous[..], password) };
        let (salt, password) = (if round % 3 == 0 { &[] } else { salt }, if round % 7 == 0 { &[] } else { password });
        Md5::digest([start, salt, password, end].concat())
    });
    let encode = |group: &[usize]| {
        let value = group.iter().fold(0, |value, at| value << 8 | usize::from(digest[*at]));
        (0..=group.len()).map(move |place| ALPHABET[value >> (6 * place) & 63])
    };
    BYTE_ORDER.into_iter().flat_map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes are from Apache's `htpasswd` and from `openssl passwd`.
    #[test]
    fn hashes_of_other_tools_match_only_their_password() {
        for (password, hash) in [
            ("secret", "$apr1$m/OMtF9C$Y6TFf.7AkXoVYd2JQFPDL."),
            ("a pass phrase: with more than 16 bytes, é", "$apr1$IBToWe1J$p/JQJX2A3uHKDl2d4RcbH1"),
            ("secret", "$2y$05$IrJyV0T67tY3.Y4aVGjrb.0gYnT.IhNp.kRM9J7m/C/yrRKu0jGJ6"),
            ("secret", "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ="),
            ("", "$apr1$W.LKmM.3$g0KiN/y4Gnf5fKpJvYayh0"),
            ("secret", "$1$ab$dslkcXxVH.x8LwW1W/oAB/"),
        ] {
            let parsed = PasswordHash::parse(hash).unwrap_or_else(|| panic!("{hash}"));
            assert!(parsed.matches(password.as_bytes()), "{hash}");
            assert!(!parsed.matches(b"other") && !parsed.matches(hash.as_bytes()), "{hash}");
        }
    }

    #[test]
    fn unsupported_and_too_expensive_hashes_are_rejected() {
        let expensive = format!("$2y$31${}", "a".repeat(53));
        for hash in
            ["", "secret", "rqXexS6ZhobKA", "$6$salt$x", "$2y$", "$2é", "{SHA}AAAA", "$apr1$nodigest", &expensive]
        {
            assert!(PasswordHash::parse(hash).is_none(), "{hash}");
        }
    }

    #[test]
    fn files_may_have_comments_and_any_line_ends() {
        let file = "\u{feff}a:1\r\n# b:2\n\nc:3:Carol\rbroken\n d:4 ";
        assert_eq!(entries(file).collect::<Vec<_>>(), [("a", "1"), ("c", "3"), ("d", "4")]);
    }

    #[test]
    fn bcrypt_cost_stops_exactly_at_its_limit() {
        let digest = "IrJyV0T67tY3.Y4aVGjrb.0gYnT.IhNp.kRM9J7m/C/yrRKu0jGJ6";
        let fits = |cost: u32| PasswordHash::parse(&format!("$2y${cost}${digest}")).is_some();
        let limit = limits::BCRYPT_COST;
        assert_eq!([limit - 1, limit, limit + 1].map(fits), [true, true, false]);
    }
}
