//! Kubeconfig files: generates the administrator's kubeconfig and merges it into the user's own.
//!
//! Invariants: merging touches only the entries of this cluster's context, and removing takes out exactly what merging
//! put in; all other entries and their order stay. Under sudo the file belongs to the user, and no symbolic link of
//! theirs makes root read or write another file.

use std::fs::{self, File};
use std::io::Read;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use pintle_base::text;
use rustls_pki_types::CertificateDer;
use serde_json::{Value, json};

use crate::config::MemberConfig;
use crate::pki::{self, Leaf, write_private_for};
use crate::yaml;

/// Internal. The kubeconfig that `pintle init` writes beside the key directory.
#[doc(hidden)]
pub const ADMIN_KUBECONFIG: &str = "admin.kubeconfig";

/// The address and credentials with which one user reaches a cluster.
pub struct Access<'a> {
    /// Name of context, cluster and user: `pintle-<cluster>`.
    pub context: &'a str,
    pub server: &'a str,
    pub authority: &'a str,
    pub leaf: &'a Leaf,
}

impl Access<'_> {
    fn cluster(&self) -> Value {
        json!({"name": self.context, "cluster": {
            "certificate-authority-data": BASE64.encode(self.authority), "server": self.server}})
    }

    fn user(&self) -> Value {
        json!({"name": self.context, "user": {
            "client-certificate-data": BASE64.encode(&self.leaf.certificate),
            "client-key-data": BASE64.encode(&self.leaf.key)}})
    }

    fn entry(&self) -> Value {
        json!({"name": self.context, "context": {"cluster": self.context, "user": self.context}})
    }

    /// A complete kubeconfig with this one context.
    pub fn document(&self) -> Value {
        json!({"apiVersion": "v1", "kind": "Config", "preferences": {}, "clusters": [self.cluster()],
            "users": [self.user()], "contexts": [self.entry()], "current-context": self.context})
    }

    /// [`Self::document`], and a context `CONTEXT-NAME` for each of several servers, to use when the first is down.
    pub fn document_with_servers(&self, members: &[MemberConfig]) -> Result<Value> {
        let mut document = self.document();
        self.replace_servers(&mut document, members)?;
        Ok(document)
    }

    /// Replaces the contexts of single servers. Entries that only have such a name are the user's, and stay.
    fn replace_servers(&self, document: &mut Value, members: &[MemberConfig]) -> Result<()> {
        let prefix = format!("{}-", self.context);
        let is_of_server = |entry: &&Value| {
            let context = json!({"cluster": entry["name"], "user": self.context});
            entry["name"].as_str().is_some_and(|name| name.starts_with(&prefix))
                && ["cluster", "user"].iter().all(|key| entry["context"][key] == context[key])
        };
        let contexts = document["contexts"].as_array().into_iter().flatten();
        let own: Vec<Value> = contexts.filter(is_of_server).map(|entry| entry["name"].clone()).collect();
        for list in ["clusters", "contexts"] {
            if let Some(entries) = document[list].as_array_mut() {
                entries.retain(|entry| !own.contains(&entry["name"]));
            }
        }

        let has_choice = members.iter().any(|member| self.server.strip_prefix("https://") != Some(&member.api));
        for member in members.iter().filter(|member| has_choice && !member.witness) {
            let (name, server) = (format!("{}-{}", self.context, member.name), format!("https://{}", member.api));
            let has = |list: &str| document[list].as_array().into_iter().flatten().any(|entry| entry["name"] == name);
            if has("clusters") || has("contexts") {
                continue;
            }
            upsert(document, "clusters", Access { context: &name, server: &server, ..*self }.cluster())?;
            upsert(document, "contexts", json!({"name": name, "context": {"cluster": name, "user": self.context}}))?;
        }
        Ok(())
    }
}

/// The file kubectl would write to: the first of `$KUBECONFIG`, else `~/.kube/config`.
pub fn default_path() -> Result<PathBuf> {
    if let Some(list) = std::env::var_os("KUBECONFIG")
        && let Some(first) = std::env::split_paths(&list).find(|path| !path.as_os_str().is_empty())
    {
        return Ok(first);
    }
    let home = std::env::var_os("HOME").context("neither KUBECONFIG nor HOME is set")?;
    Ok(Path::new(&home).join(".kube/config"))
}

/// Adds the context to the file at `path` and makes it current. Returns the context that was current before.
pub fn merge(path: &Path, access: &Access<'_>) -> Result<Option<String>> {
    merge_with_servers(path, access, &[])
}

/// Internal. [`merge`], with the contexts of [`Access::document_with_servers`]. Those of former servers are removed.
#[doc(hidden)]
pub fn merge_with_servers(path: &Path, access: &Access<'_>, members: &[MemberConfig]) -> Result<Option<String>> {
    let file = KubeconfigFile::of(path, sudo_user())?;
    let mut document = file.read()?.unwrap_or_else(|| json!({"apiVersion": "v1", "kind": "Config", "preferences": {}}));
    upsert(&mut document, "clusters", access.cluster())?;
    upsert(&mut document, "users", access.user())?;
    upsert(&mut document, "contexts", access.entry())?;
    if !members.is_empty() {
        access.replace_servers(&mut document, members)?;
    }
    let before = document["current-context"].as_str().filter(|name| !name.is_empty()).map(str::to_owned);
    document["current-context"] = json!(access.context);
    file.write(&document)?;
    Ok(before.filter(|name| name != access.context))
}

/// Removes the context from the file at `path`. If it was current, `before` becomes current again, provided that it
/// still exists.
pub fn remove(path: &Path, context: &str, before: Option<&str>) -> Result<()> {
    if !path.exists() {
        return Ok(());
    }
    let file = KubeconfigFile::of(path, sudo_user())?;
    let Some(mut document) = file.read()? else { return Ok(()) };
    for list in ["clusters", "users", "contexts"] {
        if let Some(entries) = document[list].as_array_mut() {
            entries.retain(|entry| entry["name"] != context);
        }
    }
    if document["current-context"] == context {
        let exists = |name: &&str| {
            document["contexts"].as_array().is_some_and(|list| list.iter().any(|entry| entry["name"] == **name))
        };
        let restored = before.filter(exists).unwrap_or("").to_owned();
        document["current-context"] = json!(restored);
    }
    let empty =
        ["clusters", "users", "contexts"].iter().all(|list| document[*list].as_array().is_none_or(Vec::is_empty));
    if empty {
        return fs::remove_file(&file.real).with_context(|| format!("remove {}", path.display()));
    }
    file.write(&document)
}

/// Updates a kubeconfig after a CA rotation. Clusters that trust a CA in `bundle` get `new_ca`, and users get the
/// certificate that `renew` returns for their old one. Only embedded data changes, and the file keeps its owner.
pub fn replace_credentials(
    path: &Path,
    bundle: &str,
    new_ca: &str,
    renew: impl Fn(&CertificateDer<'_>) -> Result<Option<Leaf>>,
) -> Result<()> {
    let Ok(metadata) = fs::metadata(path) else { return Ok(()) };
    let is_foreign = metadata.uid() != nix::unistd::geteuid().as_raw();
    let owner = is_foreign.then(|| (metadata.uid(), metadata.gid()));
    // The caller's own file may be a symbolic link, which is preserved.
    let real = if is_foreign { path.to_owned() } else { path.canonicalize()? };
    let file = KubeconfigFile::of(&real, owner)?;
    let Some(old) = file.read()? else { return Ok(()) };
    let mut document = old.clone();
    for entry in document.get_mut("clusters").and_then(Value::as_array_mut).into_iter().flatten() {
        let Some(data) = entry.pointer_mut("/cluster/certificate-authority-data") else { continue };
        if decoded(data).is_some_and(|trusted| pki::share_key(&trusted, bundle).unwrap_or(false)) {
            *data = BASE64.encode(new_ca).into();
        }
    }
    for entry in document.get_mut("users").and_then(Value::as_array_mut).into_iter().flatten() {
        let Some(certificate) = client_certificate(entry) else { continue };
        if let (Some(leaf), Some(user)) = (renew(&certificate)?, entry["user"].as_object_mut()) {
            user.insert("client-certificate-data".to_owned(), BASE64.encode(leaf.certificate).into());
            user.insert("client-key-data".to_owned(), BASE64.encode(leaf.key).into());
            user.remove("client-key");
        }
    }
    if document == old { Ok(()) } else { file.write(&document) }
}

/// The embedded certificates of the users in the file at `path`; none if it cannot be read.
pub fn client_certificates(path: &Path) -> Vec<CertificateDer<'static>> {
    let document = text::read(path).ok().and_then(|text| yaml::document(&text).ok()).unwrap_or_default();
    document["users"].as_array().into_iter().flatten().filter_map(client_certificate).collect()
}

fn client_certificate(entry: &Value) -> Option<CertificateDer<'static>> {
    pki::certificates(&decoded(&entry["user"]["client-certificate-data"])?).ok()?.into_iter().next()
}

fn decoded(data: &Value) -> Option<String> {
    String::from_utf8(BASE64.decode(data.as_str()?.trim()).ok()?).ok()
}

fn upsert(document: &mut Value, list: &str, entry: Value) -> Result<()> {
    if document[list].is_null() {
        document[list] = json!([]);
    }
    let Some(entries) = document[list].as_array_mut() else { bail!("kubeconfig: {list} is not a list") };
    match entries.iter_mut().find(|old| old["name"] == entry["name"]) {
        Some(old) => *old = entry,
        None => entries.push(entry),
    }
    Ok(())
}

/// Writes the file with mode 0600, and gives it to the user behind sudo.
pub fn write(path: &Path, document: &Value) -> Result<()> {
    KubeconfigFile::of(path, sudo_user())?.write(document)
}

/// Returns the uid and gid of the user who invoked sudo.
fn sudo_user() -> Option<(u32, u32)> {
    let id = |name: &str| std::env::var(name).ok()?.parse::<u32>().ok();
    Some((id("SUDO_UID")?, id("SUDO_GID")?))
}

/// The location of a kubeconfig. For another user's file the directory is held open, so that it cannot be swapped for a
/// symbolic link.
struct KubeconfigFile<'a> {
    shown: &'a Path,
    real: PathBuf,
    owner: Option<(u32, u32)>,
    _directory: Option<File>,
}

impl<'a> KubeconfigFile<'a> {
    fn of(path: &'a Path, owner: Option<(u32, u32)>) -> Result<Self> {
        let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let is_new = !parent.exists();
        fs::create_dir_all(parent).with_context(|| format!("create {}", parent.display()))?;
        let Some((user, group)) = owner else {
            return Ok(Self { shown: path, real: path.to_owned(), owner, _directory: None });
        };
        let name = path.file_name().with_context(|| format!("{} names no file", path.display()))?;
        let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW;
        let directory = fs::OpenOptions::new().read(true).custom_flags(flags).open(parent);
        let directory = directory.with_context(|| format!("open {} without following links", parent.display()))?;
        if is_new {
            fchown(&directory, Some(user), Some(group)).context("give the directory to the user behind sudo")?;
        }
        let real = PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name);
        Ok(Self { shown: path, real, owner, _directory: Some(directory) })
    }

    fn read(&self) -> Result<Option<Value>> {
        let flags = if self.owner.is_some() { libc::O_NOFOLLOW } else { 0 };
        let mut bytes = Vec::new();
        let opened = fs::OpenOptions::new().read(true).custom_flags(flags).open(&self.real);
        let read = opened.and_then(|file| file.take(text::MOST_BYTES).read_to_end(&mut bytes));
        match read.and_then(|_| text::decode(bytes).map_err(std::io::Error::from)) {
            Ok(text) if text.trim().is_empty() => Ok(None),
            Ok(text) => {
                let document =
                    yaml::document(&text).with_context(|| format!("read kubeconfig {}", self.shown.display()))?;
                if !document.is_object() {
                    bail!("{} is not a kubeconfig", self.shown.display());
                }
                Ok(Some(document))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.raw_os_error() == Some(libc::ELOOP) => {
                bail!(
                    "{} is a symbolic link; under sudo it is not followed: set KUBECONFIG to the file",
                    self.shown.display()
                )
            }
            Err(error) => Err(error).with_context(|| format!("read kubeconfig {}", self.shown.display())),
        }
    }

    fn write(&self, document: &Value) -> Result<()> {
        let text = serde_saphyr::to_string(document).context("write kubeconfig as YAML")?;
        write_private_for(&self.real, &text, self.owner).with_context(|| format!("write {}", self.shown.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn access<'a>(leaf: &'a Leaf, context: &'a str) -> Access<'a> {
        Access { context, server: "https://127.0.0.1:6443", authority: "CA", leaf }
    }

    #[test]
    fn removing_restores_the_file_as_it_was() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("config");
        let leaf = Leaf { certificate: "C".into(), key: "K".into() };
        merge(&path, &access(&leaf, "mine")).expect("merge");
        let read = || KubeconfigFile::of(&path, None).and_then(|file| file.read()).expect("read");
        let original = read();
        let before = merge(&path, &access(&leaf, "pintle-test")).expect("merge");
        assert_eq!(before.as_deref(), Some("mine"));
        assert_eq!(merge(&path, &access(&leaf, "pintle-test")).expect("again"), None);
        remove(&path, "pintle-test", before.as_deref()).expect("remove");
        assert_eq!(read(), original);
    }

    #[test]
    fn merged_contexts_follow_the_servers_and_spare_other_clusters() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("config");
        let leaf = Leaf { certificate: "C".into(), key: "K".into() };
        let merged = |names: &[&str]| {
            let member =
                |name: &&str| MemberConfig { name: (*name).into(), api: format!("{name}:6443"), ..Default::default() };
            let members: Vec<_> = names.iter().map(member).collect();
            merge_with_servers(&path, &access(&leaf, "pintle"), &members).expect("merge");

            let document = KubeconfigFile::of(&path, None).and_then(|file| file.read()).expect("read").expect("a file");
            let describe = |entry: &Value| format!("{}={}", entry["name"], entry["context"]["user"]).replace('"', "");
            assert_eq!(document["clusters"].as_array().map(Vec::len), document["contexts"].as_array().map(Vec::len));
            document["contexts"].as_array().into_iter().flatten().map(describe).collect::<Vec<_>>().join(" ")
        };

        merge(&path, &access(&leaf, "pintle-dev")).expect("a local cluster");
        assert_eq!(merged(&["a", "b"]), "pintle-dev=pintle-dev pintle=pintle pintle-a=pintle pintle-b=pintle");
        assert_eq!(merged(&["b", "dev"]), "pintle-dev=pintle-dev pintle=pintle pintle-b=pintle");
    }

    #[test]
    fn removing_the_last_context_removes_the_file() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("config");
        let leaf = Leaf { certificate: "C".into(), key: "K".into() };
        merge(&path, &access(&leaf, "pintle-test")).expect("merge");
        remove(&path, "pintle-test", None).expect("remove");
        assert!(!path.exists());
    }

    #[test]
    fn a_file_that_is_no_kubeconfig_is_refused_and_kept() {
        let directory = tempfile::tempdir().expect("tempdir");
        let path = directory.path().join("config");
        fs::write(&path, "- a list\n").expect("write");
        let leaf = Leaf { certificate: "C".into(), key: "K".into() };
        assert!(merge(&path, &access(&leaf, "x")).is_err());
        assert_eq!(fs::read_to_string(&path).expect("read"), "- a list\n");
    }
    #[test]
    fn under_sudo_no_link_of_the_user_is_followed() {
        let home = tempfile::tempdir().expect("tempdir");
        let (secret, kube) = (home.path().join("secret"), home.path().join(".kube"));
        fs::write(&secret, "clusters: []\n").expect("write");
        let user = Some((nix::unistd::getuid().as_raw(), nix::unistd::getgid().as_raw()));
        let document = json!({"kind": "Config"});
        let path = kube.join("config");
        KubeconfigFile::of(&path, user).expect("made").write(&document).expect("written");
        assert_eq!(KubeconfigFile::of(&path, user).expect("there").read().expect("read"), Some(document.clone()));

        fs::remove_file(&path).expect("remove");
        std::os::unix::fs::symlink(&secret, &path).expect("link");
        assert!(KubeconfigFile::of(&path, user).expect("there").read().is_err(), "it would end in the user's file");
        fs::rename(&kube, home.path().join("real")).expect("rename");
        std::os::unix::fs::symlink(home.path().join("real"), &kube).expect("link");
        assert!(KubeconfigFile::of(&path, user).is_err(), "the directory is a link");
        assert_eq!(fs::read_to_string(&secret).expect("read"), "clusters: []\n");
    }
}
