//! Webhook targets from kubeconfig files, as used for audit, authentication and authorization.
//!
//! Unlike targets from API objects, they may use plain HTTP and receive credentials. Options that weaken the server's
//! identity or run commands (`insecure-skip-tls-verify`, credential plugins) are rejected.

use std::fmt;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pintle_base::text;
use serde_json::Value;

use super::target::Target;
use crate::config_file::{FileError, Text};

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
        let directory = path.parent().unwrap_or(Path::new("."));
        target(&config, directory).map_err(|why| text.refuse(why))
    }
}

fn target(config: &Value, directory: &Path) -> Result<Target, String> {
    let context = named(config, "contexts", "context", word(config, "current-context"))?;
    let cluster = named(config, "clusters", "cluster", word(context, "cluster"))?;
    let user = match word(context, "user") {
        "" => &Value::Null,
        name => named(config, "users", "user", name)?,
    };
    for (part, fields) in [
        (cluster, &["insecure-skip-tls-verify", "tls-server-name", "proxy-url"][..]),
        (user, &["exec", "auth-provider"][..]),
    ] {
        if let Some(field) = fields.iter().find(|field| part.get(field).is_some_and(|value| *value != false)) {
            return Err(format!("{field} is not supported"));
        }
    }
    let bundle = bytes(cluster, "certificate-authority", directory)?.unwrap_or_default();
    let certificate = bytes(user, "client-certificate", directory)?.zip(bytes(user, "client-key", directory)?);
    let token = match (word(user, "token"), word(user, "tokenFile")) {
        ("", "") => None,
        ("", file) => Some(text::read(&directory.join(file)).map_err(|error| format!("tokenFile: {error}"))?),
        (token, _) => Some(token.to_owned()),
    };
    let authorization = match (token, word(user, "username")) {
        (Some(token), _) => Some(format!("Bearer {}", token.trim())),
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
    fn a_file_names_a_server_and_what_it_is_shown() {
        let read = |server: &str, user: &str| match Target::of_kubeconfig(file(server, "", user).path()) {
            Ok(target) => format!("{}:{} {:?}", target.host, target.port, target.shown.authorization),
            Err(error) => error.to_string().rsplit(": ").next().unwrap_or_default().to_owned(),
        };
        assert_eq!(read("https://hooks.example/x", "token: abc"), "hooks.example:443 Some(\"Bearer abc\")");
        assert_eq!(read("http://127.0.0.1:8080", "username: a, password: b"), "127.0.0.1:8080 Some(\"Basic YTpi\")");
        assert_eq!(read("https://hooks.example", ""), "hooks.example:443 None");
        assert_eq!(read("https://hooks.example", "exec: {command: x}"), "exec is not supported");
        assert_eq!(read("ftp://hooks.example", ""), "the server's URL must begin with https:// or http://");
    }
}
