//! Turns the state of the container runtime into reasons why the node is NotReady.

use std::collections::BTreeSet;

use pintle_base::error::Chain;
use pintle_proto::cri_v1::RuntimeCondition;

use crate::runtime::RuntimeError;

/// The conditions that CRI requires of a runtime. Others, such as containerd's deprecation warnings, are advice.
const REQUIRED: [&str; 2] = ["RuntimeReady", "NetworkReady"];
/// The agent does not restore the file while it runs, because a plugin such as Cilium renames it on purpose.
const NETWORK_FIX: &str = "; if this lasts, check the pods of your CNI plugin, or with the built-in pod network, run \
    `systemctl restart pintle-agent`, which restores a missing 10-pintle.conflist in `cni-conf-dir`";

/// Evaluates the runtime's conditions, and logs each advisory one once while it lasts.
#[derive(Default)]
pub(super) struct Conditions {
    logged: BTreeSet<String>,
}

impl Conditions {
    pub(super) fn problems(&mut self, conditions: &[RuntimeCondition]) -> Vec<String> {
        let (mut problems, mut advisory) = (Vec::new(), BTreeSet::new());
        for RuntimeCondition { r#type: kind, reason, message, .. } in conditions.iter().filter(|one| !one.status) {
            if REQUIRED.contains(&kind.as_str()) {
                let fix = if kind == "NetworkReady" { NETWORK_FIX } else { "" };
                problems.push(format!("container runtime: {kind} is false: {reason} {message}{fix}"));
            } else if advisory.insert(kind.clone()) && !self.logged.contains(kind) {
                tracing::warn!(condition = kind, reason, detail = message, "the container runtime reports a warning");
            }
        }
        self.logged = advisory;
        problems
    }
}

/// The problem of a runtime that does not respond at `socket`, with the fix.
pub(super) fn down(socket: &str, error: &RuntimeError) -> String {
    let error = Chain(error).to_string();
    let service = match socket.strip_prefix("/var").unwrap_or(socket) {
        "/run/containerd/containerd.sock" => Some("containerd"),
        "/run/crio/crio.sock" => Some("crio"),
        _ => None,
    };
    let fix = match service {
        // Docker's package of containerd ships with CRI disabled.
        _ if error.contains("unknown service runtime.v1") => "enable CRI: remove \"cri\" from disabled_plugins in \
            /etc/containerd/config.toml and run `systemctl restart containerd`"
            .to_owned(),
        Some(service) => format!("run `systemctl restart {service}`, and if that fails, `journalctl -u {service}`"),
        None => format!(
            "start the runtime that listens at {socket} (in a local cluster: `pintle cluster start NODE`), or correct \
             `runtime-endpoint`"
        ),
    };
    format!("container runtime is down: {error}; {fix}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_required_conditions_make_the_node_not_ready() {
        let condition = |kind: &str, status| RuntimeCondition { r#type: kind.into(), status, ..Default::default() };
        let warning = condition("ContainerdHasNoDeprecationWarnings", false);
        let mut conditions = Conditions::default();
        assert!(conditions.problems(&[condition("RuntimeReady", true), warning.clone()]).is_empty());
        assert!(conditions.logged.contains(&warning.r#type));
        let problems = conditions.problems(&[condition("NetworkReady", false), warning]);
        assert!(matches!(&problems[..], [only] if only.contains("NetworkReady is false")), "{problems:?}");
    }

    #[test]
    fn network_that_is_not_ready_comes_with_its_fix() {
        for (kind, want) in [("NetworkReady", true), ("RuntimeReady", false)] {
            let condition = RuntimeCondition { r#type: kind.into(), ..Default::default() };
            let problems = Conditions::default().problems(&[condition]);
            assert_eq!(problems.concat().contains("10-pintle.conflist"), want, "{problems:?}");
        }
    }

    #[test]
    fn a_runtime_that_is_down_comes_with_its_fix() {
        let problem =
            |socket, message: &str| down(socket, &RuntimeError::Refused { call: "", message: message.into() });
        let containerd = "/run/containerd/containerd.sock";
        assert!(problem(containerd, "refused").contains("`systemctl restart containerd`"));
        assert!(problem("/var/run/crio/crio.sock", "refused").contains("`systemctl restart crio`"));
        assert!(problem(containerd, "unknown service runtime.v1.RuntimeService").contains("disabled_plugins"));
        assert!(problem("/tmp/own.sock", "refused").contains("listens at /tmp/own.sock"));
    }
}
