//! Pulls images according to their pull policy.

use k8s_openapi::api::core::v1::{ObjectReference, Pod};
use pintle_client::object::reference;
use pintle_proto::cri_v1 as api;

use super::Context;
use super::keyring::Keyring;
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
    if name.is_empty() || name.len() > 1024 || name.contains(char::is_whitespace) {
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
    let started = pintle_base::clock::now();
    context.recorder.normal(wish.about.clone(), "Pulling", format!("Pulling image \"{name}\""));
    if let Err(error) = try_logins(context, namespace_of(pod), name, logins(pod, loaded).of(name)).await {
        let text = format!("failed to pull image \"{name}\": {error}");
        context.recorder.warning(wish.about.clone(), "Failed", format!("Failed to pull image \"{name}\": {error}"));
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

/// Tries each credential in turn until a pull succeeds. Pulls anonymously if there is none.
async fn try_logins(
    context: &Context,
    namespace: &str,
    name: &str,
    logins: Vec<api::AuthConfig>,
) -> Result<(), String> {
    if logins.is_empty() {
        context.runtime.pull(name, None).await.map_err(|error| error.to_string())?;
        return context.pull_records.make_public(name).await;
    }
    let images = async { context.runtime.images().await.map_err(|error| error.to_string()) };
    let _pull = context.pull_records.begin_pull(name, images).await?;
    let mut errors = Vec::new();
    for login in logins {
        match context.runtime.pull(name, Some(login)).await {
            Ok(_) => return context.pull_records.grant(name, namespace).await,
            Err(error) => errors.push(error.to_string()),
        }
    }
    errors.dedup();
    Err(if errors.len() == 1 { errors.remove(0) } else { format!("[{}]", errors.join(", ")) })
}

fn namespace_of(pod: &Pod) -> &str {
    pod.metadata.namespace.as_deref().unwrap_or_default()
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

/// `Always` for the tag `latest`, as the API defaults it.
fn default_policy(name: &str) -> &'static str {
    let last = name.rsplit('/').next().unwrap_or_default();
    let tag = last.split_once('@').map_or_else(|| last.split_once(':').map_or("latest", |(_, tag)| tag), |_| "digest");
    if tag == "latest" { "Always" } else { "IfNotPresent" }
}

#[cfg(test)]
mod tests {
    use super::*;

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
