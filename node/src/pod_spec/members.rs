//! The containers of a pod, each with its [`Role`].
//!
//! Invariant: the role is decided only here, starting from the list of the spec that holds the container. Its name or
//! restart policy alone says nothing: an app container may have `restartPolicy: Always`, too.

use std::borrow::Cow;
use std::ops::Deref;

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod};

/// The type of a container within its pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// An init container, which runs to completion before the next one starts.
    Init,
    /// A sidecar (restartable init container), which runs beside the app containers and stops after them.
    Sidecar,
    /// A regular container.
    App,
    /// An ephemeral container, added to a running pod (`kubectl debug`) and never restarted.
    Ephemeral,
}

impl Role {
    /// The list of the pod's spec that holds containers of this role.
    pub fn list(self) -> &'static str {
        match self {
            Self::Init | Self::Sidecar => "initContainers",
            Self::App => "containers",
            Self::Ephemeral => "ephemeralContainers",
        }
    }
}

/// The spec of a container, and its role.
#[derive(Clone, Debug)]
pub struct Member<'a> {
    pub role: Role,
    spec: Cow<'a, Container>,
}

impl Deref for Member<'_> {
    type Target = Container;

    fn deref(&self) -> &Container {
        &self.spec
    }
}

/// Returns the init containers and sidecars in start order.
pub fn init(pod: &Pod) -> impl Iterator<Item = Member<'_>> {
    let specs = pod.spec.iter().flat_map(|spec| spec.init_containers.iter().flatten());
    specs.map(|spec| {
        let stays = spec.restart_policy.as_deref() == Some("Always");
        Member { role: if stays { Role::Sidecar } else { Role::Init }, spec: Cow::Borrowed(spec) }
    })
}

pub fn apps(pod: &Pod) -> impl Iterator<Item = Member<'_>> {
    let specs = pod.spec.iter().flat_map(|spec| &spec.containers);
    specs.map(|spec| Member { role: Role::App, spec: Cow::Borrowed(spec) })
}

pub fn ephemeral(pod: &Pod) -> impl Iterator<Item = Member<'_>> {
    let specs = pod.spec.iter().flat_map(|spec| spec.ephemeral_containers.iter().flatten());
    specs.map(|spec| Member { role: Role::Ephemeral, spec: Cow::Owned(plain(spec.clone())) })
}

/// All containers of the pod, each name once.
pub fn all(pod: &Pod) -> impl Iterator<Item = Member<'_>> {
    init(pod).chain(apps(pod)).chain(ephemeral(pod))
}

pub fn find<'a>(pod: &'a Pod, name: &str) -> Option<Member<'a>> {
    all(pod).find(|member| member.name == name)
}

/// Converts an ephemeral container's spec, dropping the fields that only it has.
fn plain(spec: EphemeralContainer) -> Container {
    Container {
        args: spec.args,
        command: spec.command,
        env: spec.env,
        env_from: spec.env_from,
        image: spec.image,
        image_pull_policy: spec.image_pull_policy,
        lifecycle: spec.lifecycle,
        liveness_probe: spec.liveness_probe,
        name: spec.name,
        ports: spec.ports,
        readiness_probe: spec.readiness_probe,
        resize_policy: spec.resize_policy,
        resources: spec.resources,
        restart_policy: spec.restart_policy,
        restart_policy_rules: spec.restart_policy_rules,
        security_context: spec.security_context,
        startup_probe: spec.startup_probe,
        stdin: spec.stdin,
        stdin_once: spec.stdin_once,
        termination_message_path: spec.termination_message_path,
        termination_message_policy: spec.termination_message_policy,
        tty: spec.tty,
        volume_devices: spec.volume_devices,
        volume_mounts: spec.volume_mounts,
        working_dir: spec.working_dir,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_place_in_the_spec_decides() {
        let pod: Pod = serde_json::from_value(json!({ "spec": {
            "initContainers": [{ "name": "i" }, { "name": "s", "restartPolicy": "Always" }],
            "containers": [{ "name": "a" }, { "name": "b", "restartPolicy": "Always" }],
            "ephemeralContainers": [{ "name": "e", "image": "x", "targetContainerName": "a" }],
        } }))
        .expect("pod");
        let roles: Vec<_> = all(&pod).map(|member| (member.name.clone(), member.role)).collect();
        let want =
            [("i", Role::Init), ("s", Role::Sidecar), ("a", Role::App), ("b", Role::App), ("e", Role::Ephemeral)];
        assert_eq!(roles, want.map(|(name, role)| (name.to_owned(), role)));
        assert_eq!(find(&pod, "e").and_then(|member| member.image.clone()).as_deref(), Some("x"));
    }

    /// The code that starts containers sees only the converted spec.
    #[test]
    fn an_ephemeral_container_is_started_like_a_container_with_the_same_fields() {
        let spec = json!({
            "name": "e", "image": "x", "imagePullPolicy": "Never", "command": ["sh"], "args": ["-i"], "workingDir": "/w",
            "env": [{ "name": "A", "value": "1" }], "envFrom": [{ "secretRef": { "name": "s" } }],
            "volumeMounts": [{ "name": "v", "mountPath": "/v" }], "volumeDevices": [{ "name": "d", "devicePath": "/d" }],
            "terminationMessagePath": "/end", "terminationMessagePolicy": "File", "securityContext": { "runAsUser": 5 },
            "stdin": true, "stdinOnce": true, "tty": true,
        });
        let pod = json!({ "spec": { "containers": [], "ephemeralContainers": [spec] } });
        let pod: Pod = serde_json::from_value(pod).expect("pod");
        let member = find(&pod, "e").expect("there");
        assert_eq!(serde_json::to_value(&*member).expect("value"), spec);
    }
}
