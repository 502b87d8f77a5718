//! Runs a credential provider plugin with the kubelet's exec protocol, and caches its responses.
//!
//! Invariant: no error quotes the plugin's standard output, which holds passwords.

use std::collections::BTreeMap;
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_proto::cri_v1::AuthConfig;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::keyring::{Keyring, repository};
use crate::credential_providers::{PROTOCOL, Provider, duration};
use crate::limits;

pub(super) struct Plugin {
    provider: Provider,
    /// The patterns of `matchImages`, which match as the keys of credentials do.
    patterns: Keyring,
    timeout: Duration,
    /// The credentials, and when they expire.
    cache: Mutex<BTreeMap<(Scope, String), (Arc<Keyring>, Instant)>>,
    /// Held while the plugin runs, so that pods that start together share one response.
    running: tokio::sync::Mutex<()>,
}

/// The `cacheKeyType`: the images that a response is for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
enum Scope {
    Image,
    Registry,
    Global,
}

impl Scope {
    fn key(self, repository: &str) -> (Self, String) {
        let name = match self {
            Self::Image => repository,
            Self::Registry => repository.split_once('/').map_or(repository, |(registry, _)| registry),
            Self::Global => "",
        };
        (self, name.to_owned())
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Response {
    api_version: String,
    kind: String,
    cache_key_type: Scope,
    cache_duration: Option<String>,
    auth: Option<Map<String, Value>>,
}

impl Plugin {
    pub fn new(provider: Provider) -> Self {
        let patterns = keyring(provider.match_images.iter().map(|pattern| (pattern.clone(), json!({}))).collect());
        let (cache, running) = Default::default();
        Self { provider, patterns, timeout: limits::CREDENTIAL_PLUGIN_TIMEOUT, cache, running }
    }

    pub fn name(&self) -> &str {
        &self.provider.name
    }

    /// Returns the credentials to try for `image`, most specific first. Failures are not cached.
    pub async fn logins(&self, image: &str) -> Result<Vec<AuthConfig>, String> {
        if self.patterns.of(image).is_empty() {
            return Ok(Vec::new());
        }
        let repository = repository(image);
        if let Some(cached) = self.cached(&repository) {
            return Ok(cached.of(image));
        }
        // Includes the wait for other runs, so a plugin that hangs delays no pod for longer.
        let fetched = clock::timeout(self.timeout, self.fetch(&repository)).await;
        Ok(fetched.map_err(|_| format!("no response within {:?}", self.timeout))??.of(image))
    }

    fn cached(&self, repository: &str) -> Option<Arc<Keyring>> {
        let mut cache = self.cache.lock();
        let now = clock::now();
        cache.retain(|_, (_, expiry)| *expiry > now);
        let scopes = [Scope::Image, Scope::Registry, Scope::Global];
        scopes.into_iter().find_map(|scope| cache.get(&scope.key(repository)).map(|(found, _)| Arc::clone(found)))
    }

    async fn fetch(&self, repository: &str) -> Result<Arc<Keyring>, String> {
        let _alone = self.running.lock().await;
        if let Some(cached) = self.cached(repository) {
            return Ok(cached);
        }
        let request = json!({ "apiVersion": PROTOCOL, "kind": "CredentialProviderRequest", "image": repository });
        let response = parse(&run(&self.provider, format!("{request}\n")).await?)?;
        let lifetime = match &response.cache_duration {
            Some(text) => duration(text).ok_or("the cacheDuration of its response is invalid")?,
            None => self.provider.default_cache_duration,
        };
        let logins = Arc::new(keyring(response.auth.unwrap_or_default()));
        let mut cache = self.cache.lock();
        if let Some(expiry) = clock::now().checked_add(lifetime)
            && cache.len() < limits::CREDENTIAL_CACHE_ENTRIES
        {
            cache.insert(response.cache_key_type.key(repository), (Arc::clone(&logins), expiry));
        }
        Ok(logins)
    }
}

/// The keyring of credentials by registry pattern, which is the format of a `.dockercfg`.
pub(super) fn keyring(logins: Map<String, Value>) -> Keyring {
    let mut keyring = Keyring::default();
    keyring.add(&[(".dockercfg".to_owned(), Bytes::from(Value::Object(logins).to_string()))].into());
    keyring
}

fn parse(output: &[u8]) -> Result<Response, String> {
    // The messages of serde quote values.
    let response: Response = serde_json::from_slice(output)
        .map_err(|error| format!("its response is invalid at line {}, column {}", error.line(), error.column()))?;
    if response.api_version != PROTOCOL || response.kind != "CredentialProviderResponse" {
        return Err(format!("its response is not a CredentialProviderResponse of {PROTOCOL}"));
    }
    Ok(response)
}

/// Returns the standard output. The plugin is killed if the future is dropped or the output is too long.
async fn run(provider: &Provider, request: String) -> Result<Vec<u8>, String> {
    let mut child = Command::new(&provider.program)
        .args(&provider.args)
        .env_remove("NOTIFY_SOCKET")
        .envs(provider.env.clone())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| format!("cannot start {}: {error}", provider.program.display()))?;
    let (stdin, stdout, stderr) = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let feed = async move {
        let Some(mut pipe) = stdin else { return Ok(()) };
        match pipe.write_all(request.as_bytes()).await {
            // A plugin with fixed credentials need not read the request.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => written,
        }
    };
    let ((), output, errors, status) =
        tokio::try_join!(feed, read(stdout), read(stderr), child.wait()).map_err(|error| error.to_string())?;
    if status.success() {
        return Ok(output);
    }
    let errors = String::from_utf8_lossy(&errors);
    let reason = errors.trim().lines().next_back().unwrap_or_default();
    Err(format!("{status}: {}", reason.chars().take(limits::CREDENTIAL_PLUGIN_REASON).collect::<String>()))
}

async fn read(pipe: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let (mut bytes, limit) = (Vec::new(), limits::CREDENTIAL_PLUGIN_OUTPUT);
    if let Some(pipe) = pipe {
        pipe.take(limit + 1).read_to_end(&mut bytes).await?;
    }
    if bytes.len() as u64 > limit {
        return Err(io::Error::other(format!("it printed more than {limit} bytes")));
    }
    Ok(bytes)
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    /// Appends its request to the file `$1`, and prints `$RESPONSE`.
    pub const SCRIPT: &str = "cat >> \"$1\"\nprintf '%s' \"$RESPONSE\"\n";

    /// A provider for `*.example` that runs `script`. The shell reads the file: executing it could fail with `ETXTBSY`
    /// while another test forks.
    pub fn provider(dir: &Path, script: &str, changes: &Value) -> Provider {
        let mut response = json!({ "apiVersion": PROTOCOL, "kind": "CredentialProviderResponse",
            "cacheKeyType": "Image", "auth": { "*.example": { "username": "plugin", "password": "hidden" } } });
        for (key, value) in changes.as_object().expect("an object") {
            response[key] = value.clone();
        }
        fs::write(dir.join("script"), script).expect("written");
        Provider {
            name: "test".into(),
            program: "/bin/sh".into(),
            args: ["script", "requests"].map(|name| dir.join(name).display().to_string()).into(),
            env: vec![("RESPONSE".into(), response.to_string())],
            match_images: vec!["*.example".into()],
            default_cache_duration: Duration::from_secs(3600),
        }
    }

    fn requests(dir: &Path) -> Vec<Value> {
        let text = fs::read_to_string(dir.join("requests")).unwrap_or_default();
        text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    }

    #[tokio::test]
    async fn a_plugin_is_asked_once_and_only_about_its_images() {
        let dir = tempfile::tempdir().expect("directory");
        let plugin = Plugin::new(provider(dir.path(), SCRIPT, &json!({})));
        assert_eq!(plugin.logins("r.other/app:1").await, Ok(Vec::new()));
        let login = AuthConfig { username: "plugin".into(), password: "hidden".into(), ..AuthConfig::default() };
        let both = tokio::join!(plugin.logins("r.example/app:1"), plugin.logins("r.example/app:2"));
        assert_eq!(both, (Ok(vec![login.clone()]), Ok(vec![login])));
        let want = json!({ "apiVersion": PROTOCOL, "kind": "CredentialProviderRequest", "image": "r.example/app" });
        assert_eq!(requests(dir.path()), [want]);
    }

    #[tokio::test]
    async fn responses_are_cached_as_they_ask() {
        for (changes, runs) in [
            (json!({ "cacheKeyType": "Image" }), 3),
            (json!({ "cacheKeyType": "Registry" }), 2),
            (json!({ "cacheKeyType": "Global" }), 1),
            (json!({ "cacheKeyType": "Global", "cacheDuration": "0s" }), 4),
        ] {
            let dir = tempfile::tempdir().expect("directory");
            let plugin = Plugin::new(provider(dir.path(), SCRIPT, &changes));
            for image in ["a.example/x:1", "a.example/x:2", "a.example/y:1", "b.example/x:1"] {
                assert_eq!(plugin.logins(image).await.map(|logins| logins.len()), Ok(1), "{changes}");
            }
            assert_eq!(requests(dir.path()).len(), runs, "{changes}");
        }
    }

    #[tokio::test]
    async fn cached_credentials_expire() {
        let dir = tempfile::tempdir().expect("directory");
        let plugin = Plugin::new(provider(dir.path(), SCRIPT, &json!({})));
        plugin.logins("r.example/app").await.expect("credentials");
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(3000)).await;
        assert!(plugin.cached("r.example/app").is_some());
        tokio::time::advance(Duration::from_secs(601)).await;
        assert!(plugin.cached("r.example/app").is_none());
    }

    #[tokio::test]
    async fn failures_are_explained_without_the_output() {
        for (script, changes, want) in [
            ("echo \"$RESPONSE\"; echo no role >&2; exit 3", json!({}), "exit status: 3: no role"),
            ("exec yes hidden", json!({}), "printed more than"),
            (SCRIPT, json!({ "cacheKeyType": "hidden" }), "response is invalid at line 1"),
            (SCRIPT, json!({ "apiVersion": "v1" }), "not a CredentialProviderResponse"),
            (SCRIPT, json!({ "cacheDuration": "soon" }), "cacheDuration"),
        ] {
            let dir = tempfile::tempdir().expect("directory");
            let plugin = Plugin::new(provider(dir.path(), script, &changes));
            let error = plugin.logins("r.example/app").await.expect_err(want);
            assert!(error.contains(want) && !error.contains("hidden"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_plugin_that_hangs_times_out() {
        let dir = tempfile::tempdir().expect("directory");
        let mut plugin = Plugin::new(provider(dir.path(), "exec sleep 60", &json!({})));
        plugin.timeout = Duration::from_millis(20);
        assert_eq!(plugin.logins("r.example/app").await, Err("no response within 20ms".to_owned()));
    }
}
