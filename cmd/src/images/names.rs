//! Decides the names under which the images of an archive are imported. No I/O.
//!
//! containerd drops an image without a name, and stores an OCI name as it is, although pods find only fully qualified
//! ones. So the names are settled here, and written into the archive's listing.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use regex::Regex;
use serde_json::{Value, json};

const CONTAINERD_NAME: &str = "io.containerd.image.name";
/// Holds a whole name or only a tag, depending on the tool.
const OCI_NAME: &str = "org.opencontainers.image.ref.name";

/// An image name without its registry.
static REPOSITORY: LazyLock<Regex> = LazyLock::new(|| {
    let path = "[a-z0-9]+(([._/]|__|-+)[a-z0-9]+)*";
    let tag = "[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}";
    Regex::new(&format!("^{path}(:{tag})?(@[a-z0-9]+:[0-9a-f]{{32,}})?$")).expect("a valid expression")
});

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    Docker,
    Oci,
}

impl Format {
    pub fn file_name(self) -> &'static str {
        match self {
            Self::Docker => "manifest.json",
            Self::Oci => "index.json",
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Naming {
    /// The entries of the listing, by fully qualified name. Not empty.
    pub names: BTreeMap<String, Vec<Value>>,
    pub warnings: Vec<String>,
}

/// Names the images in `listing`. `tag` replaces the names of its only image. An image that has just a tag goes into the
/// repository `fallback`, as do all images if none has a name.
pub(super) fn assign(format: Format, listing: &mut Value, tag: Option<&str>, fallback: &str) -> Result<Naming> {
    let (pointer, id) = match format {
        Format::Docker => ("", "Config"),
        Format::Oci => ("/manifests", "digest"),
    };
    let images = listing.pointer_mut(pointer).and_then(Value::as_array_mut);
    let images = images.filter(|images| !images.is_empty() && images.iter().all(Value::is_object));
    let images = images.with_context(|| format!("its {} is not a list of images", format.file_name()))?;

    if let Some(tag) = tag {
        if !images.iter().all(is_for_another_cpu) {
            images.retain(|image| !is_for_another_cpu(image));
        }
        let is_single = images.iter().all(|image| image[id] == images[0][id]);
        ensure!(is_single, "it has several images, but --tag names one; save them separately");
        images.truncate(1);
        rename(format, &mut images[0], tag);
    }

    let mut naming = Naming::default();
    let mut unnamed = Vec::new();
    for image in images {
        let names = match format {
            Format::Docker => docker_names(image)?,
            Format::Oci => Vec::from_iter(name_oci_image(image, fallback, &mut naming.warnings)?),
        };
        for name in &names {
            naming.names.entry(name.clone()).or_default().push(image.clone());
        }
        if names.is_empty() {
            unnamed.push(image);
        }
    }

    // Next to named images, unnamed entries are usually signatures or attestations.
    let has_names = !naming.names.is_empty();
    for image in unnamed {
        if has_names || is_for_another_cpu(image) {
            naming.warnings.push(format!("skipping {}, which has no name", image[id]));
            continue;
        }
        let name = qualify(&format!("{fallback}:{}", short_id(image[id].as_str().unwrap_or_default())))?;
        naming.warnings.push(format!("an image has no name, so it becomes {name}; choose one with --tag NAME:TAG"));
        rename(format, image, &name);
        naming.names.entry(name).or_default().push(image.clone());
    }
    ensure!(!naming.names.is_empty(), "it has no image that is built for Linux on {}", std::env::consts::ARCH);
    Ok(naming)
}

fn rename(format: Format, image: &mut Value, name: &str) {
    match format {
        Format::Docker => image["RepoTags"] = json!([name]),
        Format::Oci => image["annotations"] = json!({ CONTAINERD_NAME: name }),
    }
}

fn is_for_another_cpu(image: &Value) -> bool {
    let own = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    image["platform"]["architecture"].as_str().is_some_and(|architecture| architecture != own)
}

/// Abbreviates a digest, or the path of a file that is named after one, as Docker does.
fn short_id(id: &str) -> String {
    let digest = id.rsplit(['/', ':']).next().unwrap_or_default().trim_end_matches(".json");
    digest.chars().filter(char::is_ascii_alphanumeric).take(12).collect()
}

fn docker_names(image: &Value) -> Result<Vec<String>> {
    image["RepoTags"].as_array().into_iter().flatten().filter_map(Value::as_str).map(qualify).collect()
}

fn name_oci_image(image: &mut Value, fallback: &str, warnings: &mut Vec<String>) -> Result<Option<String>> {
    let annotation = |key: &str| image["annotations"][key].as_str().filter(|value| !value.is_empty());
    let name = match (annotation(CONTAINERD_NAME), annotation(OCI_NAME)) {
        (Some(name), _) => qualify(name)?,
        (None, Some(name)) if name.contains(['/', ':', '@']) => qualify(name)?,
        (None, Some(tag)) => {
            warnings.push(format!("the image has only the tag {tag:?}; choose its name with --tag NAME:TAG"));
            qualify(&format!("{fallback}:{tag}"))?
        }
        (None, None) => return Ok(None),
    };
    image["annotations"][CONTAINERD_NAME] = json!(name);
    Ok(Some(name))
}

/// Completes a name as the runtime does for a pod's image: `app` becomes `docker.io/library/app:latest`.
pub(super) fn qualify(name: &str) -> Result<String> {
    let (registry, rest) = match name.split_once('/') {
        Some(("index.docker.io", rest)) => ("docker.io", rest),
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (host, rest),
        _ => ("docker.io", name),
    };
    let is_host = registry.chars().all(|c| c.is_ascii_alphanumeric() || ".-:[]".contains(c));
    ensure!(is_host && REPOSITORY.is_match(rest), "{name:?} is not an image name; give one such as --tag app:dev");

    let library = if registry == "docker.io" && !rest.contains('/') { "library/" } else { "" };
    // With a digest, the runtime ignores the tag.
    if let Some((tagged, digest)) = rest.split_once('@') {
        let repository = tagged.split_once(':').map_or(tagged, |(repository, _)| repository);
        return Ok(format!("{registry}/{library}{repository}@{digest}"));
    }
    let tag = if rest.contains(':') { "" } else { ":latest" };
    Ok(format!("{registry}/{library}{rest}{tag}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(format: Format, mut listing: Value, tag: Option<&str>, want: &str) {
        let found = match assign(format, &mut listing, tag, "import") {
            Ok(naming) => [naming.names.into_keys().collect(), naming.warnings].concat().join("; "),
            Err(error) => error.to_string(),
        };
        assert!(found.starts_with(want), "{found}");
    }

    #[test]
    fn names_are_qualified_like_those_of_pods() {
        assert_eq!(qualify("app").expect("valid"), "docker.io/library/app:latest");
        assert_eq!(qualify("team/app:V1").expect("valid"), "docker.io/team/app:V1");
        assert_eq!(qualify("localhost:5000/app").expect("valid"), "localhost:5000/app:latest");
        let digest = format!("@sha256:{}", "0".repeat(64));
        assert_eq!(qualify(&format!("a.test/b:1{digest}")).expect("valid"), format!("a.test/b{digest}"));
        for name in ["", "App", "app:", "a b.test/app", "https://a.test/app"] {
            assert!(qualify(name).is_err(), "{name}");
        }
    }

    #[test]
    fn docker_images_without_a_name_get_one() {
        let unnamed = json!({ "Config": "a", "RepoTags": null });
        let named = json!({ "Config": "b", "RepoTags": ["x.test/b:1"] });
        check(Format::Docker, json!([unnamed]), None, "docker.io/library/import:a; an image has no name");
        check(Format::Docker, json!([unnamed]), Some("x.test/a:1"), "x.test/a:1");
        check(Format::Docker, json!([unnamed, named]), None, "x.test/b:1; skipping \"a\"");
        check(Format::Docker, json!([unnamed, named]), Some("a"), "it has several images");
        check(Format::Docker, json!([1]), Some("a"), "its manifest.json is not a list");
    }

    #[test]
    fn unnamed_oci_images_are_named_after_their_digest() {
        let attestation = json!({ "digest": "sha256:ff", "platform": { "architecture": "unknown" } });
        let index = json!({ "manifests": [attestation, { "digest": "sha256:0123456789abcdef" }] });
        check(Format::Oci, index.clone(), Some("x.test/a:1"), "x.test/a:1");
        check(Format::Oci, index, None, "docker.io/library/import:0123456789ab; skipping");
    }

    #[test]
    fn oci_references_become_whole_names() {
        let index = |annotations: Value| json!({ "manifests": [{ "digest": "a", "annotations": annotations }] });
        check(Format::Oci, index(json!({ OCI_NAME: "app:dev" })), None, "docker.io/library/app:dev");
        check(Format::Oci, index(json!({ OCI_NAME: "v1" })), None, "docker.io/library/import:v1; the image has only");
        check(Format::Oci, index(json!({ OCI_NAME: "1", CONTAINERD_NAME: "x.test/a:1" })), None, "x.test/a:1");
        check(Format::Oci, index(json!(7)), Some("x.test/a:1"), "x.test/a:1");
    }
}
