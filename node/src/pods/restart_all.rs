//! The restart rule action `RestartAllContainers`: stops a pod's containers, and starts them again from the first init
//! container, in the same sandbox. No I/O.
//!
//! The runtime's records are the only state, so a restart continues after a restart of the agent. It is triggered by
//! the latest exit that matches such a rule, and supersedes every container from before the next start of the pod's
//! first container.

use k8s_openapi::api::core::v1::{Container, Pod};

use super::observed::{Observed, ObservedContainer};
use super::plan;
use crate::pod_spec::members::{self, Member, Role};

pub const ACTION: &str = "RestartAllContainers";
/// The key of the backoff between two restarts. No container can have this name.
pub const BACKOFF: &str = "*";
/// Stands in for the sandbox of a superseded container, which thus is not [`Observed::current`].
const SUPERSEDED: &str = "superseded";

/// The latest restart of all containers.
pub struct RestartAll<'a> {
    pub trigger: &'a ObservedContainer,
    /// The first container that was started after it.
    pub first: Option<&'a ObservedContainer>,
}

fn affected(pod: &Pod) -> impl Iterator<Item = Member<'_>> {
    members::init(pod).chain(members::apps(pod))
}

/// Whether a container of the pod has such a rule.
pub fn is_possible(pod: &Pod) -> bool {
    let has_rule =
        |container: &Container| container.restart_policy_rules.iter().flatten().any(|rule| rule.action == ACTION);
    affected(pod).any(|container| has_rule(&container))
}

pub fn is_superseded(container: &ObservedContainer) -> bool {
    container.sandbox_id == SUPERSEDED
}

impl<'a> RestartAll<'a> {
    pub fn of(pod: &Pod, observed: &'a Observed) -> Option<Self> {
        if !is_possible(pod) {
            return None;
        }
        let triggers = |exited: &&ObservedContainer| {
            affected(pod).find(|member| member.name == exited.name).is_some_and(|member| {
                plan::rule_action(&member, exited.exit_code) == Some(ACTION)
                    && !(member.role == Role::Sidecar && ended_with_pod(pod, observed, exited))
            })
        };
        let exited = observed.containers.iter().filter(|container| container.exited());
        let trigger = exited.filter(triggers).max_by_key(|container| container.finished_at)?;
        let first = affected(pod).next()?;
        let since =
            observed.containers.iter().filter(|one| one.name == first.name && one.created_at > trigger.finished_at);
        Some(Self { trigger, first: since.min_by_key(|container| container.created_at) })
    }

    pub fn supersedes(&self, pod: &Pod, container: &ObservedContainer) -> bool {
        self.first.is_none_or(|first| container.created_at < first.created_at)
            && affected(pod).any(|member| member.name == container.name)
    }

    /// Whether the record of `container` must be kept.
    pub fn needs(&self, container: &ObservedContainer) -> bool {
        [Some(self.trigger), self.first].into_iter().flatten().any(|needed| needed.id == container.id)
    }
}

/// Whether the sidecar was stopped because the pod had finished. Its exit must not start the pod again.
fn ended_with_pod(pod: &Pod, observed: &Observed, sidecar: &ObservedContainer) -> bool {
    let final_exit = |member: &Member<'_>| {
        let mut exits = observed.containers.iter().filter(|one| one.name == member.name && one.exited());
        let exit = exits.find(|one| (sidecar.created_at..=sidecar.finished_at).contains(&one.finished_at))?;
        (!plan::restarts(pod, member, exit.exit_code)).then_some(exit.exit_code)
    };
    let is_done = |app: Member<'_>| {
        let latest =
            observed.containers.iter().find(|one| one.name == app.name && one.created_at <= sidecar.finished_at);
        latest.is_some_and(|one| {
            one.exited() && one.finished_at <= sidecar.finished_at && !plan::restarts(pod, &app, one.exit_code)
        })
    };
    let completed = members::apps(pod).all(is_done) && members::apps(pod).any(|app| final_exit(&app).is_some());
    completed || members::init(pod).any(|init| final_exit(&init).is_some_and(|code| code != 0))
}

/// Marks the exited containers that a restart has superseded, so that they count as not yet started.
pub fn mark(pod: &Pod, observed: &mut Observed) {
    let Some(restart) = RestartAll::of(pod, observed) else { return };
    let superseded: Vec<bool> =
        observed.containers.iter().map(|one| one.exited() && restart.supersedes(pod, one)).collect();
    for (container, _) in observed.containers.iter_mut().zip(superseded).filter(|(_, is_superseded)| *is_superseded) {
        SUPERSEDED.clone_into(&mut container.sandbox_id);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::pods::observed::{ObservedSandbox, State};
    use crate::pods::plan::{Action, Memory};

    /// The next actions. A record is a name, the time of its creation, and the time and code of its exit.
    fn next(records: &[(&str, i64, Option<(i64, i32)>)]) -> String {
        let rules = json!([{"action": ACTION, "exitCodes": {"operator": "NotIn", "values": [0]}}]);
        let pod: Pod = serde_json::from_value(json!({"spec": {"restartPolicy": "Never",
            "initContainers": [{"name": "init"}, {"name": "side", "restartPolicy": "Always", "restartPolicyRules": rules}],
            "containers": [{"name": "a", "restartPolicy": "Never", "restartPolicyRules": rules}, {"name": "b"}]}}))
        .expect("a pod");
        let record = |(name, created_at, exit): &(&str, i64, Option<(i64, i32)>)| ObservedContainer {
            id: format!("{name}{created_at}"),
            name: (*name).to_owned(),
            sandbox_id: "s".to_owned(),
            state: if exit.is_some() { State::Exited } else { State::Running },
            created_at: *created_at,
            finished_at: exit.map_or(0, |exit| exit.0),
            exit_code: exit.map_or(0, |exit| exit.1),
            ..ObservedContainer::default()
        };
        let sandboxes = vec![ObservedSandbox { id: "s".to_owned(), ready: true, ..ObservedSandbox::default() }];
        let mut observed = Observed { sandboxes, containers: records.iter().rev().map(record).collect() };
        mark(&pod, &mut observed);
        let shown =
            plan::plan(&pod, &observed, &Memory::default(), 100).actions.into_iter().map(|action| match action {
                Action::Start { name, .. } => format!("start {name}"),
                Action::Stop { name, .. } => format!("stop {name}"),
                other => format!("{other:?}"),
            });
        shown.collect::<Vec<_>>().join(", ")
    }

    const INIT: (&str, i64, Option<(i64, i32)>) = ("init", 1, Some((2, 0)));

    #[test]
    fn all_containers_stop_and_start_again_in_order() {
        // `b` was created after `a` had exited, but before the agent saw that.
        assert_eq!(next(&[INIT, ("side", 3, None), ("a", 4, Some((5, 42))), ("b", 6, None)]), "stop b, stop side");
        let stopped = [INIT, ("side", 3, Some((8, 137))), ("a", 4, Some((5, 42))), ("b", 6, Some((7, 137)))];
        assert_eq!(next(&stopped), "start init");
        assert_eq!(next(&[&stopped[..], &[("init", 9, None)]].concat()), "");
        let initialized = [&stopped[..], &[("init", 9, Some((10, 0))), ("side", 11, None)]].concat();
        assert_eq!(next(&initialized), "start a");
        assert_eq!(next(&[&initialized[..], &[("a", 12, None)]].concat()), "start b");
        assert_eq!(next(&[&initialized[..], &[("a", 12, None), ("b", 13, None)]].concat()), "");
    }

    #[test]
    fn a_sidecar_restarts_the_pod_unless_the_pod_has_finished() {
        assert_eq!(
            next(&[INIT, ("side", 3, Some((6, 1))), ("a", 4, Some((5, 0))), ("b", 5, Some((7, 137)))]),
            "start init"
        );
        assert_eq!(
            next(&[INIT, ("side", 3, Some((8, 143))), ("a", 4, Some((6, 0))), ("b", 5, Some((7, 0)))]),
            "StopPod"
        );
    }
}
