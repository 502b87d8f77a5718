//! Reads manifest files as `kubectl apply -f` does: multi-document YAML, JSON and Lists.

use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use pintle_api::codec::{self, Encoding};
use pintle_api::names;
use serde_json::Value;

/// The size limit of one file. Charts with all their CRDs take a few megabytes.
const FILE_BYTES: u64 = 64 << 20;

pub struct Manifest {
    pub version: String,
    pub kind: String,
    /// Empty if the API server is to generate the name.
    pub name: String,
    pub object: Value,
}

impl Manifest {
    /// Returns the URL path of the manifest's API group and version.
    pub fn root(&self) -> String {
        format!("{}/{}", if self.version.contains('/') { "/apis" } else { "/api" }, self.version)
    }
}

pub fn text<'v>(object: &'v Value, pointer: &str) -> &'v str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

pub fn has(manifests: &[Manifest], kind: &str, name: &str) -> bool {
    manifests.iter().any(|manifest| manifest.kind == kind && manifest.name == name)
}

pub fn read(paths: &[PathBuf], is_recursive: bool) -> Result<Vec<Manifest>> {
    let mut all = Vec::new();
    for path in paths {
        for file in files(path, is_recursive).with_context(|| format!("read {}", path.display()))? {
            all.extend(read_file(&file).with_context(|| format!("read {}", file.display()))?);
        }
    }
    if all.is_empty() {
        bail!("the files hold no objects; directories within directories are read with -R");
    }
    Ok(all)
}

pub(crate) fn read_file(file: &Path) -> Result<Vec<Manifest>> {
    parse(&content(file)?)
}

/// The YAML and JSON files of a directory, by name; `path` itself if it is no directory.
pub(crate) fn files(path: &Path, is_recursive: bool) -> Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut found = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let entry = entry?;
        let path = entry.path();
        // Symbolic links to directories are not followed, because they may form a cycle.
        if entry.file_type()?.is_dir() {
            found.extend(if is_recursive { files(&path, true)? } else { Vec::new() });
        } else if path.is_file()
            && path.extension().is_some_and(|end| ["yaml", "yml", "json"].iter().any(|known| end == *known))
        {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

fn content(path: &Path) -> Result<String> {
    let source: Box<dyn Read> =
        if path == Path::new("-") { Box::new(std::io::stdin()) } else { Box::new(std::fs::File::open(path)?) };
    let mut bytes = Vec::new();
    if source.take(FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES {
        bail!("it has more than {} MiB; split it", FILE_BYTES >> 20);
    }
    Ok(pintle_base::text::decode(bytes)?)
}

fn parse(text: &str) -> Result<Vec<Manifest>> {
    // Each document is paired with the number of its first line.
    let mut documents = vec![(1, String::new())];
    for (line, number) in text.replace("\r\n", "\n").split_terminator(['\n', '\r']).zip(1..) {
        match (
            line.strip_prefix("---").filter(|rest| rest.trim().is_empty() || rest.trim().starts_with('#')),
            documents.last_mut(),
        ) {
            (None, Some((_, document))) => document.extend([line, "\n"]),
            _ => documents.push((number + 1, String::new())),
        }
    }
    let says_something =
        |document: &str| document.lines().map(str::trim).any(|line| !line.is_empty() && !line.starts_with('#'));
    let mut all = Vec::new();
    for (line, document) in documents.iter().filter(|(_, document)| says_something(document)) {
        let objects = || -> Result<Vec<Manifest>> {
            let object = codec::parse(Encoding::Yaml, document.as_bytes()).map_err(|status| {
                pintle_common::yaml::pasting_mistake(document).unwrap_or_else(|| anyhow!("{}", status.message))
            })?;
            match object["items"].as_array().filter(|_| self::text(&object, "/kind").ends_with("List")) {
                Some(items) => items.iter().cloned().map(manifest).collect(),
                None => Ok(vec![manifest(object)?]),
            }
        };
        all.extend(objects().with_context(|| format!("the document that begins in line {line}"))?);
    }
    Ok(all)
}

fn manifest(object: Value) -> Result<Manifest> {
    let [version, kind, name] =
        ["/apiVersion", "/kind", "/metadata/name"].map(|pointer| text(&object, pointer).to_owned());
    if kind.is_empty() || version.splitn(2, '/').any(|part| !names::dns_subdomain(part).is_empty()) {
        bail!("it is not a Kubernetes object; write its apiVersion and kind");
    }
    if version.starts_with("kustomize.config.k8s.io/") {
        bail!("it is for kustomize; run: kubectl kustomize DIRECTORY | pintle plan -f -");
    }
    if name.is_empty() && text(&object, "/metadata/generateName").is_empty() {
        bail!("the {kind} has no name; write metadata.name");
    }
    Ok(Manifest { version, kind, name, object })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_and_lists_are_read_and_others_refused_with_their_line() {
        let one = "apiVersion: v1\r\nkind: Pod\r\nmetadata: {name: a}\r\n";
        let list = r#"{"kind": "List", "items": [{"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "b"}}]}"#;
        let read = parse(&format!("---\n# nothing\n--- # first\n{one}---\n{list}\n---\n")).expect("manifests");
        assert_eq!(
            read.iter().map(|one| format!("{} {}", one.root(), one.name)).collect::<Vec<_>>(),
            ["/api/v1 a", "/apis/apps/v1 b"]
        );
        for wrong in [
            "a: [",
            "just words",
            "kind: Pod",
            "{apiVersion: ../x, kind: Pod, metadata: {name: a}}",
            "{apiVersion: v1, kind: Pod, metadata: 1}",
        ] {
            let error = format!("{:#}", parse(&format!("{one}---\n{wrong}")).err().expect(wrong));
            assert!(error.contains("begins in line 5"), "{error}");
        }
    }

    #[test]
    fn mistakes_from_pasting_are_named() {
        for (text, cause) in [
            ("apiVersion: v1\nkind:\u{a0}Pod\nmetadata: {name: a}\n", "line 2, column 6: a no-break space"),
            ("```yaml\napiVersion: v1\nkind: Pod\n```\n", "the frame that Markdown has around code"),
        ] {
            let error = format!("{:#}", parse(text).map(drop).expect_err(cause));
            assert!(error.contains(cause), "{error}");
        }
    }
}
