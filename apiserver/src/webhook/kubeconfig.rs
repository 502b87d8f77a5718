//! Webhook targets from kubeconfig files, as used for audit, authentication and authorization.
//!
//! Unlike targets from API objects, they may use plain HTTP and receive credentials. Options that weaken the server's
//! identity or run commands (`insecure-skip-tls-verify`, credential plugins) are rejected, and so are
//! impersonation and unknown keys: a misspelt CA or credential must not be skipped.

use std::fmt;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pintle_base::text;
use serde_json::Value;

use super::target::Target;
use crate::config_file::{FileError, Text};

/// How a key of the file is handled.
#[derive(Clone, Copy)]
enum Key {
    Text,
    Mapping(Keys),
    List(Keys),
    /// An error in the cluster and user of the current context.
    Unsupported,
    /// Means nothing to a webhook's client. It is logged.
    Ignored,
}

type Keys = &'static [(&'static str, Key)];

const FILE: Keys = &[
    ("apiVersion", Key::Text),
    ("kind", Key::Text),
    ("current-context", Key::Text),
    ("clusters", Key::List(&[("name", Key::Text), ("cluster", Key::Mapping(CLUSTER))])),
    ("users", Key::List(&[("name", Key::Text), ("user", Key::Mapping(USER))])),
    ("contexts", Key::List(&[("name", Key::Text), ("context", Key::Mapping(CONTEXT))])),
    ("preferences", Key::Mapping(&[("colors", Key::Ignored), ("extensions", Key::Ignored)])),
    ("extensions", Key::Ignored),
];

const CLUSTER: Keys = &[
    ("server", Key::Text),
    ("certificate-authority", Key::Text),
    ("certificate-authority-data", Key::Text),
    ("insecure-skip-tls-verify", Key::Unsupported),
    ("tls-server-name", Key::Unsupported),
    ("proxy-url", Key::Unsupported),
    ("disable-compression", Key::Ignored),
    ("extensions", Key::Ignored),
];

const USER: Keys = &[
    ("client-certificate", Key::Text),
    ("client-certificate-data", Key::Text),
    ("client-key", Key::Text),
    ("client-key-data", Key::Text),
    ("token", Key::Text),
    ("tokenFile", Key::Text),
    ("username", Key::Text),
    ("password", Key::Text),
    ("exec", Key::Unsupported),
    ("auth-provider", Key::Unsupported),
    ("as", Key::Unsupported),
    ("as-uid", Key::Unsupported),
    ("as-groups", Key::Unsupported),
    ("as-user-extra", Key::Unsupported),
    ("extensions", Key::Ignored),
];

const CONTEXT: Keys =
    &[("cluster", Key::Text), ("user", Key::Text), ("namespace", Key::Ignored), ("extensions", Key::Ignored)];

/// Client credentials. Targets with equal credentials may share connections.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub(crate) struct Credentials {
    /// The value of the Authorization header.
    pub authorization: Option<String>,
    /// Certificate and key, PEM.
    pub certificate: Option<(Vec<u8>, Vec<u8>)>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credentials")
    }
}

impl Target {
    /// The server of the file's current context.
    ///
    /// # Errors
    /// [`FileError`] if the file, or one that it names, cannot be used.
    pub(crate) fn of_kubeconfig(path: &Path) -> Result<Self, FileError> {
        let text = Text::read(path)?;
        let config = text.value()?;
        for key in check_keys(&config, FILE, "").map_err(|why| text.refuse(why))? {
            tracing::warn!(file = %path.display(), key, "a key of a webhook's kubeconfig has no effect");
        }
        let directory = path.parent().unwrap_or(Path::new("."));
        target(&config, directory).map_err(|why| text.refuse(why))
    }
}

/// Checks the keys of the mapping at `at` and of those below it. Returns the paths of the ignored ones.
fn check_keys(mapping: &Value, keys: Keys, at: &str) -> Result<Vec<String>, String> {
    let members = mapping.as_object().ok_or_else(|| format!("{at}: must be a mapping"))?;
    let mut ignored = Vec::new();
    for (name, value) in members {
        let at = format!("{at}.{name}");
        match keys.iter().find(|(known, _)| *known == name.as_str()).map(|(_, key)| *key) {
            None => return Err(format!("{at}: unknown field")),
            Some(Key::Text) if !value.is_string() => return Err(format!("{at}: must be a string")),
            Some(Key::Text | Key::Unsupported) => (),
            Some(Key::Ignored) => ignored.push(at),
            Some(Key::Mapping(keys)) => ignored.extend(check_keys(value, keys, &at)?),
            Some(Key::List(keys)) => {
                let items = value.as_array().ok_or_else(|| format!("{at}: must be a list"))?;
                for (index, item) in items.iter().enumerate() {
                    ignored.extend(check_keys(item, keys, &format!("{at}[{index}]"))?);
                }
            }
        }
    }
    Ok(ignored)
}

fn target(config: &Value, directory: &Path) -> Result<Target, String> {
    let context = named(config, "contexts", "context", word(config, "current-context"))?;
    let cluster = named(config, "clusters", "cluster", word(context, "cluster"))?;
    let user = match word(context, "user") {
        "" => &Value::Null,
        name => named(config, "users", "user", name)?,
    };
    for (part, keys) in [(cluster, CLUSTER), (user, USER)] {
        let is_set = |name: &str| part.get(name).is_some_and(|value| *value != false);
        if let Some((name, _)) = keys.iter().find(|(name, key)| matches!(key, Key::Unsupported) && is_set(name)) {
            return Err(format!("{name} is not supported"));
        }
    }
    let bundle = bytes(cluster, "certificate-authority", directory)?.unwrap_or_default();
    let certificate = match (bytes(user, "client-certificate", directory)?, bytes(user, "client-key", directory)?) {
        (Some(chain), Some(key)) => Some((chain, key)),
        (None, None) => None,
        _ => return Err("client-certificate and client-key must be given together".into()),
    };
    let token = match (word(user, "token"), word(user, "tokenFile")) {
        ("", "") => None,
        ("", file) => Some(text::read(&directory.join(file)).map_err(|error| format!("tokenFile: {error}"))?),
        (token, _) => Some(token.to_owned()),
    };
    let authorization = match (token, word(user, "username")) {
        (Some(token), _) => Some(format!("Bearer {}", token.trim())),
        (None, "") if user.get("password").is_some_and(|password| *password != "") => {
            return Err("password needs a username".into());
        }
        (None, "") => None,
        (None, name) => Some(format!("Basic {}", STANDARD.encode(format!("{name}:{}", word(user, "password"))))),
    };
    let shown = Credentials { authorization, certificate };
    let target = Target::of_administrator(word(cluster, "server"), bundle, shown)?;
    Ok(target)
}

fn word<'a>(value: &'a Value, field: &str) -> &'a str {
    value.get(field).and_then(Value::as_str).unwrap_or("")
}

fn named<'a>(config: &'a Value, list: &str, part: &str, name: &str) -> Result<&'a Value, String> {
    let entries = config.get(list).and_then(Value::as_array).into_iter().flatten();
    let found = entries.filter(|entry| word(entry, "name") == name).find_map(|entry| entry.get(part));
    found.ok_or_else(|| format!("{part} {name:?} does not exist"))
}

/// Returns the base64 data in `NAME-data`, or the content of the file in `NAME`.
fn bytes(part: &Value, field: &str, directory: &Path) -> Result<Option<Vec<u8>>, String> {
    match (word(part, &format!("{field}-data")), word(part, field)) {
        ("", "") => Ok(None),
        ("", file) => {
            let read = text::read(&directory.join(file));
            read.map(|text| Some(text.into_bytes())).map_err(|error| format!("{field}: {error}"))
        }
        (data, _) => STANDARD.decode(data).map(Some).map_err(|_| format!("{field}-data is not valid base64")),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A file that names a server, and perhaps a user.
    pub(crate) fn file(server: &str, bundle: &str, user: &str) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().expect("file");
        let text = format!(
            "apiVersion: v1\nkind: Config\ncurrent-context: c\ncontexts: [{{name: c, context: {{cluster: s, user: u}}}}]
clusters: [{{name: s, cluster: {{server: '{server}', certificate-authority-data: '{bundle}'}}}}]
users: [{{name: u, user: {{{user}}}}}]\n"
        );
        std::fs::write(file.path(), text).expect("written");
        file
    }

    #[test]
    fn kubeconfig_provides_server_and_credentials() {
        let read = |server: &str, user: &str| match Target::of_kubeconfig(file(server, "", user).path()) {
            Ok(target) => format!("{}:{} {:?}", target.host, target.port, target.shown.authorization),
            Err(error) => error.to_string().rsplit(": ").next().unwrap_or_default().to_owned(),
        };
        assert_eq!(read("https://hooks.example/x", "token: abc"), "hooks.example:443 Some(\"Bearer abc\")");
        assert_eq!(read("http://127.0.0.1:8080", "username: a, password: b"), "127.0.0.1:8080 Some(\"Basic YTpi\")");
        assert_eq!(read("https://hooks.example", ""), "hooks.example:443 None");
        assert_eq!(read("https://hooks.example", "exec: {command: x}"), "exec is not supported");
        for (user, want) in [
            ("as: ann", "as is not supported"),
            ("client-key-data: YQ==", "client-certificate and client-key must be given together"),
            ("password: b", "password needs a username"),
            ("token: 123", "must be a string"),
        ] {
            assert_eq!(read("https://hooks.example", user), want);
        }
        assert_eq!(read("ftp://hooks.example", ""), "the server's URL must begin with https:// or http://");
    }

    #[test]
    fn unknown_key_is_rejected_at_every_level() {
        let example = "apiVersion: v1
kind: Config
preferences: {}
current-context: c
contexts: [{name: c, context: {cluster: s, user: u, namespace: default}}]
clusters: [{name: s, cluster: {server: 'https://hooks.example', disable-compression: true}}]
users: [{name: u, user: {token: abc}}]";
        let file = tempfile::NamedTempFile::new().expect("file");
        crate::config_file::tests::check_unknown_keys(example, |text| {
            std::fs::write(file.path(), text).expect("written");
            Target::of_kubeconfig(file.path()).map(drop).map_err(|error| error.to_string())
        });
    }

    #[test]
    fn ignored_keys_are_reported() {
        let config = serde_json::json!({"contexts": [{"name": "c", "context": {"namespace": "a"}}]});
        assert_eq!(check_keys(&config, FILE, ""), Ok(vec![".contexts[0].context.namespace".to_owned()]));
    }
}
