//! The registry keyring: matches the credentials in a pod's `imagePullSecrets` to an image, most specific first. No
//! I/O.
//!
//! A credential has a key such as `https://index.docker.io/v1/`, `*.example:5000` or `ghcr.io/team`: a host whose
//! labels may be globs, and a path prefix.

use base64::Engine;
use bytes::Bytes;
use pintle_proto::cri_v1 as api;
use serde_json::{Map, Value};

/// The key of Docker Hub, the registry of images without a host.
const DEFAULT_REGISTRY: &str = "index.docker.io";

/// All registry credentials in a pod's pull secrets.
#[derive(Default)]
pub struct Keyring(Vec<(String, api::AuthConfig)>);

impl Keyring {
    /// Adds the credentials of one Secret, and skips invalid entries.
    pub fn add(&mut self, secret: &std::collections::BTreeMap<String, Bytes>) {
        let object = |key: &str| match pintle_api::codec::parse_untrusted(secret.get(key)?) {
            Ok(Value::Object(fields)) => Some(fields),
            _ => None,
        };
        // `.dockerconfigjson` nests the entries under `auths`.
        let newer = object(".dockerconfigjson").map(|mut fields| match fields.remove("auths") {
            Some(Value::Object(logins)) => logins,
            _ => Map::new(),
        });
        for (key, login) in newer.or_else(|| object(".dockercfg")).unwrap_or_default() {
            if let Some(login) = login_of(&login) {
                self.0.push((plain(&key), login));
            }
        }
    }

    /// Returns the credentials to try for `image`, in order.
    pub fn of(&self, image: &str) -> Vec<api::AuthConfig> {
        let repository = repository(image);
        let mut found: Vec<_> = self.0.iter().filter(|(key, _)| matches(key, &repository)).collect();
        if found.is_empty() && repository.starts_with("docker.io/") {
            found = self.0.iter().filter(|(key, _)| key == DEFAULT_REGISTRY).collect();
        }
        found.sort_by(|(one, _), (other, _)| other.cmp(one));
        found.into_iter().map(|(_, login)| login.clone()).collect()
    }
}

/// Leaves the server address empty, because runtimes drop a credential whose address differs from the one they contact.
fn login_of(entry: &Value) -> Option<api::AuthConfig> {
    let text = |field: &str| entry.get(field).and_then(Value::as_str).unwrap_or_default().to_owned();
    let (mut username, mut password) = (text("username"), text("password"));
    let joined = text("auth");
    if !joined.is_empty() {
        let unpadded = joined.trim().trim_end_matches('=');
        let bytes = base64::engine::general_purpose::STANDARD_NO_PAD.decode(unpadded).ok()?;
        let decoded = String::from_utf8(bytes).ok()?;
        let (name, word) = decoded.split_once(':')?;
        (username, password) = (name.to_owned(), word.to_owned());
    }
    Some(api::AuthConfig { username, password, identity_token: text("identitytoken"), ..Default::default() })
}

/// A key without its scheme, and without the version of the registry's protocol.
fn plain(key: &str) -> String {
    let key = key.strip_prefix("https://").or_else(|| key.strip_prefix("http://")).unwrap_or(key);
    let (host, path) = key.split_once('/').unwrap_or((key, ""));
    let path = path.strip_prefix("v1/").or_else(|| path.strip_prefix("v2/")).unwrap_or(path);
    if path.is_empty() { host.to_owned() } else { format!("{host}/{path}") }
}

/// `host/path` of an image, without tag and digest.
pub(super) fn repository(image: &str) -> String {
    let name = image.split('@').next().unwrap_or_default();
    let name = match name.rsplit_once(':') {
        Some((name, tag)) if !tag.contains('/') => name,
        _ => name,
    };
    match name.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => {
            format!("{}/{path}", if host == DEFAULT_REGISTRY { "docker.io" } else { host })
        }
        Some(_) => format!("docker.io/{name}"),
        None => format!("docker.io/library/{name}"),
    }
}

fn matches(key: &str, repository: &str) -> bool {
    let split = |name: &str| {
        let (host, path) = name.split_once('/').unwrap_or((name, ""));
        let (host, port) = host.rsplit_once(':').unwrap_or((host, ""));
        (host.split('.').map(str::to_owned).collect::<Vec<_>>(), port.to_owned(), path.to_owned())
    };
    let ((patterns, port, begin), (parts, other, path)) = (split(key), split(repository));
    port == other
        && patterns.len() == parts.len()
        && path.starts_with(&begin)
        && patterns.iter().zip(&parts).all(|(pattern, part)| is_like(pattern.as_bytes(), part.as_bytes()))
}

/// Matches a glob: `*` stands for any characters, `?` for one.
fn is_like(pattern: &[u8], text: &[u8]) -> bool {
    let (mut at, mut index) = (0, 0);
    // The position of the last star, and the end of the text that it has matched.
    let mut star: Option<(usize, usize)> = None;
    while index < text.len() {
        match pattern.get(at) {
            Some(b'*') => {
                star = Some((at, index));
                at += 1;
            }
            Some(letter) if *letter == b'?' || *letter == text[index] => (at, index) = (at + 1, index + 1),
            _ => {
                let Some((seen, taken)) = star else { return false };
                star = Some((seen, taken + 1));
                (at, index) = (seen + 1, taken + 1);
            }
        }
    }
    pattern[at..].iter().all(|letter| *letter == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// A keyring in which each user name equals its key.
    fn logins(field: &'static str, keys: &[&str]) -> Keyring {
        let entries: Map<String, Value> =
            keys.iter().map(|key| ((*key).to_owned(), json!({ "username": key, "password": "p" }))).collect();
        let value = if field == ".dockercfg" { Value::Object(entries) } else { json!({ "auths": entries }) };
        let mut logins = Keyring::default();
        logins.add(&[(field.to_owned(), Bytes::from(value.to_string()))].into());
        logins
    }

    #[test]
    fn logins_match_by_host_port_path_and_pattern() {
        // (keys, image, users to try)
        let table: [(&[&str], &str, &[&str]); 14] = [
            (&["https://index.docker.io/v1/"], "nginx:1", &["https://index.docker.io/v1/"]),
            (&["https://index.docker.io/v1/"], "docker.io/team/app@sha256:0", &["https://index.docker.io/v1/"]),
            (&["docker.io", "index.docker.io"], "team/app", &["docker.io"]),
            (&["ghcr.io"], "ghcr.io/team/app:1", &["ghcr.io"]),
            (&["ghcr.io"], "quay.io/team/app", &[]),
            (&["host:5000"], "host:5000/app:1", &["host:5000"]),
            (&["host"], "host:5000/app:1", &[]),
            (&["ghcr.io", "ghcr.io/team", "ghcr.io/other"], "ghcr.io/team/app", &["ghcr.io/team", "ghcr.io"]),
            (&["*.example"], "r.example/app", &["*.example"]),
            (&["*.example"], "a.r.example/app", &[]),
            (&["reg-??.*.example:1"], "reg-eu.x.example:1/app", &["reg-??.*.example:1"]),
            (&["http://r.example/v2/"], "r.example/app", &["http://r.example/v2/"]),
            (&["r.example/v1/team/"], "r.example/team/app", &["r.example/v1/team/"]),
            (&[""], "nginx", &[]),
        ];
        for (keys, image, want) in table {
            for field in [".dockerconfigjson", ".dockercfg"] {
                let found = logins(field, keys).of(image);
                let users: Vec<_> = found.iter().map(|login| login.username.as_str()).collect();
                assert_eq!(users, want, "{image} with {keys:?} in {field}");
                assert!(found.iter().all(|login| login.server_address.is_empty()));
            }
        }
    }

    #[test]
    fn user_and_password_may_be_one_word() {
        // (word, user and password)
        let table = [("dTpwOng=", Some(("u", "p:x"))), ("dTpwOng", Some(("u", "p:x"))), ("dQ==", None), ("%", None)];
        for (word, want) in table {
            let made = login_of(&json!({ "auth": word }));
            assert_eq!(made.as_ref().map(|made| (made.username.as_str(), made.password.as_str())), want, "{word}");
        }
    }

    #[test]
    fn what_is_no_login_is_skipped() {
        let mut logins = Keyring::default();
        for text in ["[", "{}", "[]", "{\"auths\":[]}", "{\"auths\":{\"x\":1}}"] {
            logins.add(&[(".dockerconfigjson".to_owned(), Bytes::from(text))].into());
        }
        assert!(logins.of("x/y").is_empty());
    }
}
