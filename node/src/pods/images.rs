//! Pulls images according to their pull policy.

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use pintle_client::object::reference;
use pintle_proto::cri_v1 as api;

use super::Context;
use super::keyring::Keyring;
use super::pull_records::PullRecords;
use super::references::Loaded;
use super::security::ImageUser;
use crate::pod_spec::env::Sources;
use crate::pod_spec::members::Member;

/// An image that is present on the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PresentImage {
    /// The image reference to pass to CRI.
    pub reference: String,
    pub user: ImageUser,
}

/// Reason and message of a waiting container.
pub type WaitingReason = (&'static str, String);

/// An image that a container or an image volume needs.
pub struct ImageRequest<'a> {
    pub image: Option<&'a str>,
    pub policy: Option<&'a str>,
    /// The object that pull events refer to.
    pub about: ObjectReference,
}

/// Ensures that an image is present, and pulls it if the policy requires that.
///
/// # Errors
/// [`WaitingReason`] for the status of the container that needs it.
pub async fn ensure(
    context: &Context,
    pod: &Pod,
    wish: &ImageRequest<'_>,
    loaded: &Loaded,
) -> Result<PresentImage, WaitingReason> {
    let name = wish.image.unwrap_or_default();
    if is_malformed(name) {
        return Err((
            "InvalidImageName",
            format!("Failed to apply default image tag \"{name}\": couldn't parse image name"),
        ));
    }
    let policy = wish.policy.unwrap_or(default_policy(name));
    let unavailable = |error: String| ("ImageInspectError", format!("Failed to inspect image \"{name}\": {error}"));
    let mut present = context.runtime.image(name).await.map_err(|error| unavailable(error.to_string()))?;
    // As in the kubelet, a private image counts as absent for a pod that has not shown credentials for it.
    if let Some(image) = &present
        && !context.pull_records.allows(namespace_of(pod), name, image).await.map_err(unavailable)?
    {
        present = None;
    }
    match (policy, present) {
        ("Never", None) => {
            Err(("ErrImageNeverPull", format!("Container image \"{name}\" is not present with pull policy of Never")))
        }
        ("Never" | "IfNotPresent", Some(image)) => {
            let text = format!("Container image \"{name}\" already present on machine");
            context.recorder.normal(wish.about.clone(), "Pulled", text);
            Ok(here(name, &image))
        }
        _ => pull(context, pod, wish, name, loaded).await,
    }
}

async fn pull(
    context: &Context,
    pod: &Pod,
    wish: &ImageRequest<'_>,
    name: &str,
    loaded: &Loaded,
) -> Result<PresentImage, WaitingReason> {
    warn_of_missing_secrets(context, pod, loaded);
    let started = pintle_base::clock::now();
    context.recorder.normal(wish.about.clone(), "Pulling", format!("Pulling image \"{name}\""));
    let runtime = &context.runtime;
    let pulled = try_logins(
        &context.pull_records,
        namespace_of(pod),
        name,
        logins(pod, loaded).of(name),
        context.node_logins.of(name),
        async { runtime.images().await.map_err(|error| error.to_string()) },
        |login| async move { runtime.pull(name, login).await.map(drop).map_err(|error| error.to_string()) },
    );
    if let Err(error) = pulled.await {
        let text = format!("failed to pull image \"{name}\": {error}");
        context.recorder.warning(wish.about.clone(), "Failed", format!("Failed to pull image \"{name}\": {error}"));
        // A separate Event, because tools match the text of the kubelet's.
        if let Some(advice) = crate::images::unreachable::explain(name, &error) {
            context.recorder.warning(wish.about.clone(), "RegistryUnreachable", advice);
        }
        return Err(("ErrImagePull", text));
    }
    let text = format!("Successfully pulled image \"{name}\" in {:.3}s", started.elapsed().as_secs_f64());
    context.recorder.normal(wish.about.clone(), "Pulled", text);
    match context.runtime.image(name).await {
        Ok(Some(image)) => Ok(here(name, &image)),
        Ok(None) => Err(("ErrImagePull", format!("image \"{name}\" is absent after it was pulled"))),
        Err(error) => Err(("ImageInspectError", error.to_string())),
    }
}

/// Tries the credentials of the pod and then those of the node until a pull succeeds, and records who may use the image.
/// A pod without credentials pulls anonymously last, so an expired login of the node does not block public images.
async fn try_logins<F: Future<Output = Result<(), String>>>(
    records: &PullRecords,
    namespace: &str,
    name: &str,
    of_pod: Vec<api::AuthConfig>,
    of_node: impl Future<Output = Vec<Result<api::AuthConfig, String>>>,
    images: impl Future<Output = Result<Vec<api::Image>, String>>,
    pull: impl Fn(Option<api::AuthConfig>) -> F,
) -> Result<(), String> {
    let (mut errors, is_anonymous) = (Vec::new(), of_pod.is_empty());
    if !is_anonymous {
        let _pull = records.begin_pull(name, images).await?;
        for login in of_pod {
            match pull(Some(login)).await {
                Ok(()) => return records.grant(name, namespace).await,
                Err(error) => errors.push(error),
            }
        }
    }
    let mut shared: Vec<_> = of_node.await.into_iter().map(|login| login.map(Some)).collect();
    if is_anonymous {
        shared.push(Ok(None));
    }
    for login in shared {
        let pulled = match login {
            Ok(login) => pull(login).await,
            Err(error) => Err(error),
        };
        match pulled {
            Ok(()) => return records.make_public(name).await,
            Err(error) => errors.push(error),
        }
    }
    errors.dedup();
    Err(if errors.len() == 1 { errors.remove(0) } else { format!("[{}]", errors.join(", ")) })
}

fn namespace_of(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
}

fn warn_of_missing_secrets(context: &Context, pod: &Pod, loaded: &Loaded) {
    let secrets = pod.spec.iter().flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    let mut missing: Vec<&str> = secrets.map(|secret| secret.name.as_str()).collect();
    missing.retain(|name| !name.is_empty() && loaded.secret(name).is_none());
    if !missing.is_empty() {
        let text = format!(
            "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
            missing.join(", ")
        );
        context.recorder.warning(reference(pod), "FailedToRetrieveImagePullSecret", text);
    }
}

fn logins(pod: &Pod, loaded: &Loaded) -> Keyring {
    let mut logins = Keyring::default();
    let secrets = pod.spec.iter().flat_map(|spec| spec.image_pull_secrets.iter().flatten());
    secrets.filter_map(|secret| loaded.secret(&secret.name)).for_each(|secret| logins.add(secret));
    logins
}

/// The pod, with the container as the field an event is about.
pub fn about(pod: &Pod, container: &Member<'_>) -> k8s_openapi::api::core::v1::ObjectReference {
    let mut about = reference(pod);
    about.field_path = Some(format!("spec.{}{{{}}}", container.role.list(), container.name));
    about
}

fn here(name: &str, image: &api::Image) -> PresentImage {
    let user = match &image.uid {
        Some(uid) => ImageUser::Id(uid.value),
        None if image.username.is_empty() => ImageUser::Id(0),
        None => ImageUser::Name(image.username.clone()),
    };
    PresentImage { reference: if image.id.is_empty() { name.to_owned() } else { image.id.clone() }, user }
}

/// Recognizes the common mistakes in an image's name. The runtime refuses the others.
fn is_malformed(name: &str) -> bool {
    let path = name.split_once('/').map_or(name, |(_registry, path)| path);
    let repository = path.split([':', '@']).next().unwrap_or_default();
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-".contains(&byte);
    let is_valid = repository.split('/').all(|part| !part.is_empty() && part.bytes().all(is_allowed));
    !is_valid || name.len() > 1024 || name.contains(char::is_whitespace)
}

/// `Always` for the tag `latest`, as the API defaults it.
fn default_policy(name: &str) -> &'static str {
    let last = name.rsplit('/').next().unwrap_or_default();
    let tag = last.split_once('@').map_or_else(|| last.split_once(':').map_or("latest", |(_, tag)| tag), |_| "digest");
    if tag == "latest" { "Always" } else { "IfNotPresent" }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    /// Pulls for namespace `a` from a registry that accepts only the user `accepted`, who is empty for anonymous pulls.
    /// Returns whether namespace `b` may then use the image.
    async fn is_shared(of_pod: &[&str], of_node: &[&str], accepted: &str) -> Result<bool, String> {
        let dir = tempfile::tempdir().expect("directory");
        let (records, name) = (PullRecords::new(dir.path()), "r.example/app:1");
        let logins = |users: &[&str]| -> Vec<api::AuthConfig> {
            users.iter().map(|user| api::AuthConfig { username: (*user).to_owned(), ..Default::default() }).collect()
        };
        let pull = |login: Option<api::AuthConfig>| {
            let user = login.unwrap_or_default().username;
            ready(if user == accepted { Ok(()) } else { Err(format!("denied <{user}>")) })
        };
        let of_node = ready(logins(of_node).into_iter().map(Ok).collect::<Vec<_>>());
        try_logins(&records, "a", name, logins(of_pod), of_node, ready(Ok(Vec::new())), pull).await?;
        let image = api::Image { id: "sha256:1".into(), repo_tags: vec![name.into()], ..Default::default() };
        assert_eq!(records.allows("a", name, &image).await, Ok(true));
        records.allows("b", name, &image).await
    }

    #[tokio::test]
    async fn only_the_credentials_of_a_pod_make_an_image_private() {
        assert_eq!(is_shared(&["pod"], &["node"], "pod").await, Ok(false));
        assert_eq!(is_shared(&["pod"], &["node"], "node").await, Ok(true));
        assert_eq!(is_shared(&[], &["node"], "node").await, Ok(true));
        assert_eq!(is_shared(&[], &["node"], "").await, Ok(true));
        assert_eq!(is_shared(&["pod"], &["node"], "").await, Err("[denied <pod>, denied <node>]".to_owned()));
    }

    #[test]
    fn repository_must_be_lower_case() {
        assert_eq!(["", "r.test/UPPER:1", "https://r.test/a"].map(is_malformed), [true; 3]);
        assert_eq!(["a:V1", "R.test:5000/a/b_c@sha256:0", "[::1]:5000/a"].map(is_malformed), [false; 3]);
    }

    #[test]
    fn policies() {
        let table = [
            ("busybox", "Always"),
            ("busybox:latest", "Always"),
            ("r:5000/a", "Always"),
            ("r:5000/a:1", "IfNotPresent"),
            ("a@sha256:0", "IfNotPresent"),
        ];
        for (name, want) in table {
            assert_eq!(default_policy(name), want, "{name}");
        }
    }
}
