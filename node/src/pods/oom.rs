//! Recognizes OOM kills that the runtime missed. No I/O.
//!
//! systemd removes a container's scope as soon as it is empty, often before containerd has read its OOM event. The
//! pod's slice still counts the kill.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Pod;

use super::observed::Observed;

const REASON: &str = "OOMKilled";
/// The exit code after SIGKILL.
const KILLED: i32 = 137;

/// The OOM kills of one pod.
#[derive(Debug, Default)]
pub(super) struct OomKills {
    /// The pod's counter when a container last exited, or when the agent first saw the pod.
    count: Option<u64>,
    /// Whether each exited container was OOM-killed, by id.
    exited: BTreeMap<String, bool>,
}

impl OomKills {
    /// Whether [`Self::correct`] needs the kernel's counter of OOM kills in the pod.
    pub(super) fn needs_count(&self, observed: &Observed) -> bool {
        let has_new_exit = observed.containers.iter().any(|one| one.exited() && !self.exited.contains_key(&one.id));
        has_new_exit || self.count.is_none()
    }

    /// Corrects the reasons in `observed`.
    pub(super) fn correct(&mut self, pod: &Pod, observed: &mut Observed, count: Option<u64>) {
        self.exited.retain(|id, _| observed.containers.iter().any(|container| container.id == *id));
        let mut has_risen = false;
        if let Some(now) = count {
            has_risen = self.count.replace(now).is_some_and(|before| now > before);
        }
        for container in observed.containers.iter_mut().filter(|container| container.exited()) {
            let decide = || container.exit_code == KILLED && (has_risen || was_reported(pod, &container.id));
            if *self.exited.entry(container.id.clone()).or_insert_with(decide) {
                REASON.clone_into(&mut container.reason);
            }
        }
    }
}

/// Whether an earlier agent reported this container as OOM-killed.
fn was_reported(pod: &Pod, id: &str) -> bool {
    let lists = pod.status.iter().flat_map(|status| [&status.container_statuses, &status.init_container_statuses]);
    let states = lists.flatten().flatten().flat_map(|status| [&status.state, &status.last_state]);
    states.filter_map(|state| state.as_ref()?.terminated.as_ref()).any(|ended| {
        ended.reason.as_deref() == Some(REASON) && ended.container_id.as_deref().is_some_and(|full| full.ends_with(id))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::observed::{ObservedContainer, State};
    use super::*;

    fn reasons(kills: &mut OomKills, pod: &Pod, exits: &[(&str, i32)], count: u64) -> String {
        let exited = |(id, exit_code): &(&str, i32)| ObservedContainer {
            id: (*id).to_owned(),
            state: State::Exited,
            exit_code: *exit_code,
            reason: "Error".to_owned(),
            ..ObservedContainer::default()
        };
        let mut observed = Observed { containers: exits.iter().map(exited).collect(), ..Observed::default() };
        let count = kills.needs_count(&observed).then_some(count);
        kills.correct(pod, &mut observed, count);
        observed.containers.into_iter().map(|container| container.reason).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_sigkill_is_an_oom_kill_if_the_pods_counter_has_risen() {
        let (mut kills, pod) = (OomKills::default(), Pod::default());
        reasons(&mut kills, &pod, &[], 0);
        reasons(&mut kills, &pod, &[], 2); // killed, but the runtime does not show the exit yet
        assert_eq!(reasons(&mut kills, &pod, &[("a", 137), ("b", 1)], 2), "OOMKilled Error");
        assert_eq!(reasons(&mut kills, &pod, &[("a", 137), ("c", 137)], 2), "OOMKilled Error");
    }

    #[test]
    fn a_new_agent_keeps_what_was_reported_and_blames_no_other_container() {
        let ended = json!({ "terminated": { "exitCode": 137, "reason": REASON, "containerID": "containerd://a" } });
        let pod = json!({ "status": { "containerStatuses": [{ "name": "c", "lastState": ended }] } });
        let pod = serde_json::from_value(pod).expect("pod");
        assert_eq!(reasons(&mut OomKills::default(), &pod, &[("a", 137), ("b", 137)], 5), "OOMKilled Error");
    }
}
