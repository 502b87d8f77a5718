//! Released items of `pods::resources`.

use k8s_openapi::api::core::v1::{Container, Pod};

use crate::pod_spec::members;
use crate::pod_spec::resources::{Amounts, Qos};

impl Qos {
    /// Returns the container's `oom_score_adj`; 1000 is killed first.
    pub fn oom_score(self, container: &Container, node_memory: i64) -> i64 {
        self.oom_score_of(Amounts::requests(container).units("memory").unwrap_or(0), node_memory)
    }
}

impl Amounts {
    /// Returns the first resource whose amount is positive and greater than in `available`.
    #[doc(hidden)]
    pub fn exceeding(&self, available: &Self) -> Option<&str> {
        self.names().find(|name| self.milli(name).unwrap_or(0) > available.milli(name).unwrap_or(0).max(0))
    }
}

/// Returns true for the init containers of `pod`, including sidecars.
pub fn is_init(pod: &Pod, container: &Container) -> bool {
    members::init(pod).any(|member| member.name == container.name)
}

/// Returns true if `container`, which must be an init container, is a sidecar.
pub fn is_sidecar(container: &Container) -> bool {
    container.restart_policy.as_deref() == Some("Always")
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use crate::pods::resources::{Amounts, Qos, containers, is_init, is_sidecar};

    #[test]
    fn oom_score_follows_the_memory_request() {
        let container = json!({"name": "app", "resources": {"requests": {"memory": "1Gi"}}});
        let container = serde_json::from_value(container).expect("a container");
        assert_eq!(Qos::Burstable.oom_score(&container, 4 << 30), 750);
    }

    #[test]
    fn exceeding_names_the_first_insufficient_resource() {
        let available = Amounts::of([("cpu", "1"), ("memory", "1Gi")]);
        assert_eq!(Amounts::of([("cpu", "1"), ("gpu", "0")]).exceeding(&available), None);
        assert_eq!(Amounts::of([("cpu", "1"), ("memory", "2Gi")]).exceeding(&available), Some("memory"));
        assert_eq!(Amounts::of([("gpu", "1"), ("memory", "2Gi")]).exceeding(&available), Some("gpu"));
    }

    #[test]
    fn sidecars_are_init_containers() {
        let init = json!([{"name": "setup"}, {"name": "proxy", "restartPolicy": "Always"}]);
        let pod = json!({"metadata": {}, "spec": {"initContainers": init, "containers": [{"name": "app"}]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");

        let roles: Vec<_> = containers(&pod).map(|one| (is_init(&pod, one), is_sidecar(one))).collect();
        assert_eq!(roles, [(true, false), (true, true), (false, false)]);
    }
}
