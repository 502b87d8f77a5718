//! Reads and validates a kubelet's `CredentialProviderConfig`: the plugins that give the node registry credentials.
//!
//! Invariant: the arguments and environment of a plugin may be secrets, so `Debug` shows neither.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io};

use pintle_api::codec::parse_duration;
use pintle_base::text;
use serde::Deserialize;
use serde_json::Value;

const CONFIG_VERSION: &str = "kubelet.config.k8s.io/v1";
const CONFIG_KIND: &str = "CredentialProviderConfig";
/// The version of the requests to plugins, and of their responses.
pub(crate) const PROTOCOL: &str = "credentialprovider.kubelet.k8s.io/v1";

/// The credential provider plugins of a node. The default has none.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct CredentialProviders(pub(crate) Vec<Provider>);

#[derive(Clone)]
pub(crate) struct Provider {
    pub name: String,
    pub program: PathBuf,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    pub match_images: Vec<String>,
    pub default_cache_duration: Duration,
}

impl fmt::Debug for Provider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Provider").field("program", &self.program).finish_non_exhaustive()
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Config {
    api_version: String,
    kind: String,
    providers: Vec<Entry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Entry {
    name: String,
    api_version: String,
    match_images: Vec<String>,
    default_cache_duration: String,
    args: Option<Vec<String>>,
    env: Option<Vec<Variable>>,
    token_attributes: Option<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Variable {
    name: String,
    #[serde(default)]
    value: String,
}

impl CredentialProviders {
    /// Reads `config`, which is a file or a directory of JSON and YAML files. The plugins are in `bin_dir`.
    ///
    /// # Errors
    /// What is unreadable, invalid or not supported, worded for the administrator.
    pub fn read(config: &Path, bin_dir: &Path) -> Result<Self, String> {
        // Otherwise a bare name could be looked up in `PATH`.
        let bin_dir = std::path::absolute(bin_dir).map_err(|error| format!("the plugins' directory: {error}"))?;
        let mut providers: Vec<Provider> = Vec::new();
        for file in files(config).map_err(|error| format!("{}: {error}", config.display()))? {
            let read = text::read(&file).map_err(|error| error.to_string()).and_then(|text| parse(&text, &bin_dir));
            providers.extend(read.map_err(|error| format!("{}: {error}", file.display()))?);
        }
        if providers.is_empty() {
            return Err(format!("{} has no providers", config.display()));
        }
        let mut names = BTreeSet::new();
        for Provider { name, program, .. } in &providers {
            if !names.insert(name.clone()) {
                return Err(format!("two providers have the name {name}"));
            }
            if !fs::metadata(program).is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0) {
                return Err(format!("provider {name}: {} is not an executable file", program.display()));
            }
        }
        Ok(Self(providers))
    }
}

fn files(config: &Path) -> io::Result<Vec<PathBuf>> {
    if !config.is_dir() {
        return Ok(vec![config.to_owned()]);
    }
    let mut files = fs::read_dir(config)?.map(|entry| entry.map(|it| it.path())).collect::<io::Result<Vec<_>>>()?;
    files.retain(|file| matches!(file.extension().and_then(|end| end.to_str()), Some("json" | "yaml" | "yml")));
    files.sort();
    Ok(files)
}

fn parse(text: &str, bin_dir: &Path) -> Result<Vec<Provider>, String> {
    let tree: Value = serde_saphyr::from_str(text).map_err(|error| error.without_snippet().to_string())?;
    let config: Config = serde_json::from_value(tree).map_err(|error| error.to_string())?;
    if config.api_version != CONFIG_VERSION || config.kind != CONFIG_KIND {
        return Err(format!("write apiVersion {CONFIG_VERSION} and kind {CONFIG_KIND}"));
    }
    let checked = config.providers.into_iter().map(|entry| {
        let name = entry.name.clone();
        provider(entry, bin_dir).map_err(|error| format!("provider {name:?}: {error}"))
    });
    checked.collect()
}

fn provider(entry: Entry, bin_dir: &Path) -> Result<Provider, String> {
    if matches!(entry.name.as_str(), "" | "." | "..") || entry.name.contains(['/', ' ']) {
        return Err("its name must be a file name without spaces".to_owned());
    }
    if entry.api_version != PROTOCOL {
        return Err(format!("apiVersion {} is not supported; write {PROTOCOL}", entry.api_version));
    }
    if entry.token_attributes.is_some() {
        return Err("tokenAttributes is not supported: plugins get no service account tokens".to_owned());
    }
    if entry.match_images.is_empty() {
        return Err("matchImages needs at least one pattern".to_owned());
    }
    if let Some(pattern) = entry.match_images.iter().find(|pattern| !is_pattern(pattern)) {
        return Err(format!("matchImages has {pattern:?}; write host[:port][/path], with * only in the host"));
    }
    let default_cache_duration =
        duration(&entry.default_cache_duration).ok_or("defaultCacheDuration must be a duration such as 10m or 0s")?;
    let env: Vec<_> = entry.env.into_iter().flatten().map(|variable| (variable.name, variable.value)).collect();
    if env.iter().any(|(name, _)| name.is_empty() || name.contains('=')) {
        return Err("a name in env is empty or contains =".to_owned());
    }
    Ok(Provider {
        program: bin_dir.join(&entry.name),
        name: entry.name,
        args: entry.args.unwrap_or_default(),
        env,
        match_images: entry.match_images,
        default_cache_duration,
    })
}

/// Whether `pattern` can match an image.
fn is_pattern(pattern: &str) -> bool {
    let (address, path) = pattern.split_once('/').unwrap_or((pattern, ""));
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "443"));
    !host.is_empty() && port.parse::<u16>().is_ok() && !path.contains('*') && !pattern.contains(char::is_whitespace)
}

/// Parses a Go duration. `None` if it is invalid or negative.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    u64::try_from(parse_duration(text).ok()?).ok().map(Duration::from_nanos)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A configuration with one provider, whose fields `changes` replaces.
    fn config(changes: &Value) -> String {
        let mut provider = json!({ "name": "sh", "apiVersion": PROTOCOL, "matchImages": ["*.example:5000/team"],
            "defaultCacheDuration": "1h30m", "env": [{ "name": "KEY", "value": "hidden" }] });
        for (key, value) in changes.as_object().expect("an object") {
            provider[key] = value.clone();
        }
        json!({ "apiVersion": CONFIG_VERSION, "kind": CONFIG_KIND, "providers": [provider] }).to_string()
    }

    fn read(files: &[(&str, String)]) -> Result<CredentialProviders, String> {
        let dir = tempfile::tempdir().expect("directory");
        for (name, text) in files {
            fs::write(dir.path().join(name), text).expect("written");
        }
        CredentialProviders::read(dir.path(), Path::new("/bin"))
    }

    #[test]
    fn the_files_of_a_directory_are_read_in_order() {
        let (sh, cat) = (config(&json!({})), config(&json!({ "name": "cat" })));
        let found = read(&[("b.yaml", sh.clone()), ("a.json", cat), ("README", "text".to_owned())]).expect("valid");
        let programs: Vec<_> = found.0.iter().map(|provider| provider.program.as_path()).collect();
        assert_eq!(programs, ["/bin/cat", "/bin/sh"].map(Path::new));
        assert_eq!(found.0[0].default_cache_duration, Duration::from_secs(5400));
        assert!(!format!("{found:?}").contains("hidden"));
        assert!(read(&[("a.yml", sh.clone()), ("b.yml", sh)]).expect_err("twice").contains("two providers"));
        assert!(read(&[]).expect_err("empty").contains("has no providers"));
    }

    #[test]
    fn what_would_have_no_effect_is_refused() {
        for (changes, want) in [
            (json!({ "tokenAttributes": { "cacheType": "Token" } }), "tokenAttributes is not supported"),
            (json!({ "matchImage": [] }), "unknown field `matchImage`"),
            (json!({ "apiVersion": "credentialprovider.kubelet.k8s.io/v1alpha1" }), "v1alpha1 is not supported"),
            (json!({ "name": "../bin/sh" }), "must be a file name"),
            (json!({ "name": "pintle-absent" }), "not an executable file"),
            (json!({ "matchImages": [] }), "at least one pattern"),
            (json!({ "matchImages": ["r.example/*"] }), "only in the host"),
            (json!({ "matchImages": ["https://r.example"] }), "only in the host"),
            (json!({ "defaultCacheDuration": "-1s" }), "must be a duration"),
            (json!({ "env": [{ "name": "A=B" }] }), "a name in env"),
        ] {
            let error = read(&[("a.json", config(&changes))]).expect_err(want);
            assert!(error.contains(want), "{error}");
        }
        let other = config(&json!({})).replace(CONFIG_KIND, "KubeletConfiguration");
        assert!(read(&[("a.json", other)]).expect_err("another kind").contains(CONFIG_KIND));
    }
}
