//! Applies the manifests in a directory of this server, at its start and whenever a file changes.
//!
//! Every server applies its own directory, so a file takes effect whichever server it is put on. Nothing is deleted
//! when a file or an object in it goes away: an unmounted disk must not remove an application.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use k8s_openapi::api::core::v1::ObjectReference;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use pintle_base::clock::{self, Instant};
use pintle_client::Recorder;
use serde_json::Value;

use crate::manifests::{self, Manifest, text};

const SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// A file that failed is applied again after a delay that doubles up to this.
const RETRY_MAX: Duration = Duration::from_secs(300);
const FIELD_MANAGER: &str = "pintle-manifests";

/// Runs until dropped.
pub(super) async fn run(directory: PathBuf, client: kube::Client, recorder: Recorder) {
    let (mut files, mut scan_error) = (Files::default(), None);
    loop {
        clock::sleep(SCAN_INTERVAL).await;
        let scanned = directory.clone();
        let found = match blocking(move || scan(&scanned)).await {
            Ok(found) => found,
            Err(error) => {
                let message = format!("cannot read manifests-dir {}: {error:#}", directory.display());
                if scan_error.replace(message.clone()).as_ref() != Some(&message) {
                    report(&recorder, message);
                }
                continue;
            }
        };
        scan_error = None;
        for path in files.due(found, clock::now()) {
            let result = apply_file(&client, &path).await;
            files.finished(&path, result.is_ok(), clock::now());
            match result {
                Ok(objects) => {
                    tracing::info!(file = %path.display(), objects, "applied manifest");
                    recorder.normal(subject(), "ManifestApplied", format!("applied {}", path.display()));
                }
                Err(error) => report(&recorder, format!("{}: {error:#}", path.display())),
            }
        }
    }
}

fn report(recorder: &Recorder, message: String) {
    tracing::warn!(error = message, "manifest not applied, will retry");
    recorder.warning(subject(), "ManifestFailed", message);
}

/// Files are not API objects, so their Events refer to the namespace `kube-system`.
fn subject() -> ObjectReference {
    let name = Some("kube-system".to_owned());
    let (api_version, kind) = (Some("v1".to_owned()), Some("Namespace".to_owned()));
    ObjectReference { api_version, kind, namespace: name.clone(), name, ..ObjectReference::default() }
}

/// Keeps a slow disk and the parsing of a large file off the threads that serve requests.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    tokio::task::spawn_blocking(work).await?
}

/// Changes with a file's content: inode, size, and the time of the last change in nanoseconds.
type Version = (u64, u64, i64, i64);

fn scan(directory: &Path) -> Result<BTreeMap<PathBuf, Version>> {
    std::fs::read_dir(directory)?; // a missing directory is an error, not a file of that name
    // Editors and rsync write hidden files beside the real one.
    let is_hidden = |path: &Path| {
        let below = path.strip_prefix(directory).unwrap_or(path);
        below.iter().any(|part| part.as_encoded_bytes().starts_with(b"."))
    };
    let files = manifests::files(directory, true)?.into_iter().filter(|path| !is_hidden(path));
    let versioned = |path: PathBuf| {
        let metadata = path.metadata().ok()?;
        Some((path, (metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec())))
    };
    Ok(files.filter_map(versioned).collect())
}

/// Decides when each file is applied.
#[derive(Default)]
struct Files(BTreeMap<PathBuf, File>);

struct File {
    version: Version,
    /// `None` once this version is applied.
    due: Option<Instant>,
    retry_delay: Duration,
}

impl Files {
    /// The files to apply now, by name. A new version waits for the next scan, because it may be half written.
    fn due(&mut self, found: BTreeMap<PathBuf, Version>, now: Instant) -> Vec<PathBuf> {
        self.0.retain(|path, file| found.get(path) == Some(&file.version));
        let due = self.0.iter().filter(|(_, file)| file.due.is_some_and(|due| due <= now));
        let due = due.map(|(path, _)| path.clone()).collect();
        for (path, version) in found {
            self.0.entry(path).or_insert(File { version, due: Some(now), retry_delay: SCAN_INTERVAL });
        }
        due
    }

    fn finished(&mut self, path: &Path, is_applied: bool, now: Instant) {
        if let Some(file) = self.0.get_mut(path) {
            file.due = (!is_applied).then(|| now + file.retry_delay);
            file.retry_delay = (file.retry_delay * 2).min(RETRY_MAX);
        }
    }
}

/// Tries every object, so that one can come before the namespace or CRD it needs and succeed in the next attempt.
async fn apply_file(client: &kube::Client, path: &Path) -> Result<usize> {
    let file = path.to_owned();
    // Only the outermost cause: a parser's message can quote the file, which may hold Secrets.
    let objects = blocking(move || manifests::read_file(&file)).await;
    let objects = objects.map_err(|error| anyhow!("not readable ({error}); `pintle plan -f FILE` shows why"))?;
    let mut first_error = None;
    for object in &objects {
        let applied = apply(client, object).await.with_context(|| format!("{} {}", object.kind, object.name));
        first_error = first_error.or(applied.err());
    }
    first_error.map_or(Ok(objects.len()), Err)
}

async fn apply(client: &kube::Client, manifest: &Manifest) -> Result<()> {
    anyhow::ensure!(!manifest.name.is_empty(), "generateName cannot be applied; write metadata.name");
    let unknown = || format!("the cluster has no such kind in {}; install its CRD", manifest.version);
    let discovery = client.request_text(http::Request::get(manifest.root()).body(Vec::new())?).await;
    let discovery: Value = match discovery {
        Err(kube::Error::Api(status)) if status.code == 404 => anyhow::bail!(unknown()),
        discovery => serde_json::from_str(&discovery?)?,
    };
    let mut resources = discovery["resources"].as_array().into_iter().flatten();
    let resource = resources.find(|it| it["kind"] == manifest.kind && !text(it, "/name").contains('/'));
    let request = http::Request::patch(object_path(manifest, resource.with_context(unknown)?))
        .header(http::header::CONTENT_TYPE, "application/apply-patch+yaml")
        .body(serde_json::to_vec(&manifest.object)?)?;
    match client.request_text(request).await {
        Ok(_) => Ok(()),
        // Validation errors quote the values that they reject.
        Err(kube::Error::Api(status)) if manifest.kind == "Secret" && status.code != 404 => {
            Err(anyhow!("HTTP {} {}; `pintle plan -f FILE` shows why", status.code, status.reason))
        }
        Err(kube::Error::Api(status)) => Err(anyhow!("{}", status.message)),
        Err(error) => Err(error.into()),
    }
}

/// `resource` is the kind's entry in the API's discovery.
fn object_path(manifest: &Manifest, resource: &Value) -> String {
    let escaped = |name: &str| utf8_percent_encode(name, NON_ALPHANUMERIC).to_string();
    let scope = match text(&manifest.object, "/metadata/namespace") {
        _ if resource["namespaced"] != true => String::new(),
        "" => "/namespaces/default".to_owned(),
        namespace => format!("/namespaces/{}", escaped(namespace)),
    };
    let (root, plural, name) = (manifest.root(), text(resource, "/name"), escaped(&manifest.name));
    format!("{root}{scope}/{plural}/{name}?fieldManager={FIELD_MANAGER}&force=true&fieldValidation=Strict")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(size: u64) -> BTreeMap<PathBuf, Version> {
        BTreeMap::from([("a.yaml".into(), (1, size, 0, 0))])
    }

    #[test]
    fn a_file_is_applied_once_when_it_has_stopped_changing() {
        let (mut files, now) = (Files::default(), clock::now());
        assert!(files.due(found(1), now).is_empty());
        assert!(files.due(found(2), now).is_empty(), "still being written");
        assert_eq!(files.due(found(2), now).len(), 1);
        files.finished(Path::new("a.yaml"), true, now);
        assert!(files.due(found(2), now + RETRY_MAX).is_empty());
    }

    #[test]
    fn a_failed_file_backs_off_until_it_changes() {
        let (mut files, now) = (Files::default(), clock::now());
        files.due(found(1), now);
        (0..20).for_each(|_| files.finished(Path::new("a.yaml"), false, now));
        assert!(files.due(found(1), now + RETRY_MAX / 2).is_empty());
        assert_eq!(files.due(found(1), now + RETRY_MAX).len(), 1);
        files.due(found(2), now);
        assert_eq!(files.due(found(2), now).len(), 1);
    }

    #[test]
    fn hidden_and_foreign_files_are_not_manifests() {
        let directory = tempfile::tempdir().expect("tempdir");
        for name in ["a.yaml", "sub/b.json", ".a.yaml", ".git/c.yaml", "a.yaml~", "README.md"] {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().expect("parent")).expect("mkdir");
            std::fs::write(path, "").expect("write");
        }
        let names: Vec<_> = scan(directory.path()).expect("scan").into_keys().collect();
        assert_eq!(names, ["a.yaml", "sub/b.json"].map(|name| directory.path().join(name)));
        assert!(scan(&directory.path().join("missing")).is_err());
    }
}
