//! Bootstrap tokens, with which a new node authenticates to request its certificate and nothing else.
//!
//! `ID.SECRET` is stored in the Secret `kube-system/bootstrap-token-ID`. It is read only from the cache, so that
//! unauthenticated clients cannot put load on the store.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use pintle_api::tokens::bootstrap::{self, EXPIRATION, NAMESPACE, SECRET_TYPE};
use ring::hmac;
use serde_json::Value;
use subtle::ConstantTimeEq;

use super::{RefusedToken, authenticated, secret_data as data};
use crate::storage::lister::{Lister, SECRETS, is_terminating, name_of, text};
use crate::types::UserInfo;

pub(crate) const BOOTSTRAPPERS: &str = "system:bootstrappers";
const ID_LENGTH: usize = 6;
const SECRET_LENGTH: usize = 16;
/// Longest extra group accepted.
const GROUP_MAX: usize = 256;

/// Id and secret if this has the form of a bootstrap token.
pub(crate) fn split(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.split_once('.')?;
    let plain = |part: &str| part.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    (id.len() == ID_LENGTH && secret.len() == SECRET_LENGTH && plain(id) && plain(secret)).then_some((id, secret))
}

/// The namespace and name of a token's Secret.
pub(super) fn secret_of(id: &str) -> (&'static str, String) {
    (NAMESPACE, format!("{}{id}", bootstrap::NAME_PREFIX))
}

pub(crate) fn identify(lister: &dyn Lister, id: &str, secret: &str, now: i64) -> Result<UserInfo, RefusedToken> {
    let refuse = |why: &'static str| RefusedToken::Bootstrap { id: id.to_owned(), why };
    let (namespace, name) = secret_of(id);
    let object = lister.get(SECRETS, namespace, &name).ok_or_else(|| refuse("unknown"))?;
    if is_terminating(&object) || text(&object, "/type") != SECRET_TYPE {
        return Err(refuse("not a live bootstrap token secret"));
    }
    let same_secret = data(&object, "token-secret").ct_eq(secret.as_bytes());
    let same_id = data(&object, "token-id").ct_eq(id.as_bytes());
    if !bool::from(same_secret & same_id) {
        return Err(refuse("wrong secret"));
    }
    let now = Timestamp::from_second(now).unwrap_or(Timestamp::MAX);
    if bootstrap::life(&data(&object, EXPIRATION), now).is_over() {
        return Err(refuse("expired"));
    }
    if data(&object, "usage-bootstrap-authentication") != b"true" {
        return Err(refuse("not meant for authentication"));
    }
    let groups = extra_groups(&data(&object, "auth-extra-groups")).ok_or_else(|| refuse("names a group it may not"))?;
    let name = format!("system:bootstrap:{id}");
    let groups = std::iter::once(BOOTSTRAPPERS.to_owned()).chain(groups).collect();
    Ok(authenticated(UserInfo { name, groups, ..UserInfo::default() }))
}

/// Signs `content` with the token in a Secret, if that is valid and meant for signing. Returns the token's ID and a
/// detached JWS, with which a joining node that has the token verifies the cluster's CA.
pub(crate) fn sign(object: &Value, content: &str, now: Timestamp) -> Option<(String, String)> {
    let token = String::from_utf8([data(object, "token-id"), data(object, "token-secret")].join(&b'.')).ok()?;
    let (id, secret) = split(&token)?;
    let may_sign = !is_terminating(object)
        && text(object, "/type") == SECRET_TYPE
        && name_of(object).strip_prefix("bootstrap-token-") == Some(id)
        && data(object, "usage-bootstrap-signing") == b"true"
        && !bootstrap::life(&data(object, EXPIRATION), now).is_over();
    may_sign.then(|| {
        let header = URL_SAFE_NO_PAD.encode(format!(r#"{{"alg":"HS256","kid":"{id}"}}"#));
        let signed = format!("{header}.{}", URL_SAFE_NO_PAD.encode(content));
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), signed.as_bytes());
        (id.to_owned(), format!("{header}..{}", URL_SAFE_NO_PAD.encode(signature)))
    })
}

/// `None` if any of them is not below `system:bootstrappers:`.
fn extra_groups(list: &[u8]) -> Option<Vec<String>> {
    let list = std::str::from_utf8(list).ok()?;
    let names = list.split(',').map(str::trim).filter(|group| !group.is_empty());
    names.map(|group| is_bootstrap_group(group).then(|| group.to_owned())).collect()
}

fn is_bootstrap_group(group: &str) -> bool {
    let Some(rest) = group.strip_prefix("system:bootstrappers:") else { return false };
    let plain = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    group.len() <= GROUP_MAX
        && rest.bytes().last().is_some_and(plain)
        && rest.bytes().all(|b| plain(b) || b == b':' || b == b'-')
}

#[cfg(test)]
pub(super) mod tests {
    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;

    use super::*;
    use crate::storage::lister::tests::FakeLister;

    const NOW: i64 = 1_800_000_000;

    pub(crate) fn lister(changes: &[(&str, &str)]) -> FakeLister {
        let mut fields = vec![
            ("token-id", "abcdef"),
            ("token-secret", "0123456789abcdef"),
            ("usage-bootstrap-authentication", "true"),
            ("auth-extra-groups", "system:bootstrappers:pintle"),
        ];
        fields.retain(|(key, _)| changes.iter().all(|(changed, _)| changed != key));
        fields.extend(changes);
        let data: serde_json::Map<String, Value> =
            fields.into_iter().map(|(key, value)| (key.to_owned(), STANDARD.encode(value).into())).collect();
        FakeLister::default().with(
            SECRETS,
            json!({"metadata": {"namespace": NAMESPACE, "name": "bootstrap-token-abcdef"}, "type": SECRET_TYPE, "data": data}),
        )
    }

    #[test]
    fn only_unexpired_signing_token_signs() {
        let signed = |changes: &[(&str, &str)]| {
            let secret = lister(changes).get(SECRETS, NAMESPACE, "bootstrap-token-abcdef").expect("stored");
            sign(&secret, "content", Timestamp::from_second(NOW).expect("a time"))
        };
        let signs = ("usage-bootstrap-signing", "true");
        // Computed with Python's `hmac`.
        assert_eq!(
            signed(&[signs]),
            Some((
                "abcdef".into(),
                "eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9..psz1NayrXM3IaFzKZGsb5n_mBl7MjtlsZ1xE8MRmF_4".into()
            ))
        );
        assert_eq!(signed(&[]), None);
        assert_eq!(signed(&[signs, ("expiration", "2020-01-01T00:00:00Z")]), None);
        assert_eq!(signed(&[signs, ("token-id", "ghijkl")]), None);
    }

    #[test]
    fn valid_token_authenticates_as_bootstrapper() {
        let user = identify(&lister(&[]), "abcdef", "0123456789abcdef", NOW).expect("accepted");
        assert_eq!(user.name, "system:bootstrap:abcdef");
        assert_eq!(user.groups, ["system:bootstrappers", "system:bootstrappers:pintle", "system:authenticated"]);
        assert!(
            identify(&lister(&[("expiration", "2027-01-15T08:00:01Z")]), "abcdef", "0123456789abcdef", NOW).is_ok()
        );
    }

    #[test]
    fn invalid_tokens_are_rejected() {
        let secret = "0123456789abcdef";
        assert!(identify(&lister(&[]), "abcdef", "0123456789abcdeg", NOW).is_err());
        assert!(identify(&lister(&[]), "zzzzzz", secret, NOW).is_err());
        for change in [
            ("expiration", "2027-01-15T08:00:00Z"),
            ("expiration", "never"),
            ("usage-bootstrap-authentication", "false"),
            ("auth-extra-groups", "system:masters"),
            ("auth-extra-groups", "system:bootstrappers:"),
            ("token-id", "ghijkl"),
        ] {
            assert!(identify(&lister(&[change]), "abcdef", secret, NOW).is_err(), "{change:?}");
        }
    }

    #[test]
    fn token_format_is_checked_before_lookup() {
        assert_eq!(split("abcdef.0123456789abcdef"), Some(("abcdef", "0123456789abcdef")));
        for bad in ["abcdef", "abcde.0123456789abcdef", "ABCDEF.0123456789abcdef", "abcdef.0123456789abcde/", ""] {
            assert_eq!(split(bad), None, "{bad}");
        }
    }
}
