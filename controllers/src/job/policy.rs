//! Evaluates a Job's `podFailurePolicy` and `successPolicy`.

use k8s_openapi::api::batch::v1::{
    JobSpec, PodFailurePolicyOnExitCodesRequirement, PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
};
use pintle_rules::pod_view::{ContainerStatusView, PodView};

use super::indexes::Indexes;

/// The action that the pod failure policy takes for a failed pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FailureAction {
    /// It counts towards the limits.
    Count,
    Ignore,
    /// No more pods for its index.
    FailIndex,
    /// The whole job fails, for this reason.
    FailJob(String),
}

/// Returns the action of the first rule that matches the failed `pod`.
pub(super) fn evaluate(spec: &JobSpec, pod: &PodView) -> FailureAction {
    let rules = spec.pod_failure_policy.iter().flat_map(|policy| &policy.rules).enumerate();
    let evaluated = rules.into_iter().find_map(|(at, rule)| {
        let why = matches(rule, pod)?;
        match &*rule.action {
            "Ignore" => Some(FailureAction::Ignore),
            "FailIndex" => Some(FailureAction::FailIndex),
            "Count" => Some(FailureAction::Count),
            "FailJob" => Some(FailureAction::FailJob(format!("{why} matching FailJob rule at index {at}"))),
            _ => None,
        }
    });
    evaluated.unwrap_or(FailureAction::Count)
}

/// How the rule matches, if it does.
fn matches(rule: &PodFailurePolicyRule, pod: &PodView) -> Option<String> {
    let (namespace, name) = (pod.metadata.namespace.as_deref(), pod.metadata.name.as_deref());
    let name = format!("{}/{}", namespace.unwrap_or_default(), name.unwrap_or_default());
    if let Some(wanted) = &rule.on_exit_codes {
        let (container, code) = exit_code(wanted, pod)?;
        return Some(format!("Container {container} for pod {name} failed with exit code {code}"));
    }
    let condition = condition(rule.on_pod_conditions.as_deref()?, pod)?;
    Some(format!("Pod {name} has condition {condition}"))
}

fn exit_code<'a>(wanted: &PodFailurePolicyOnExitCodesRequirement, pod: &'a PodView) -> Option<(&'a str, i32)> {
    let status = pod.status.as_ref()?;
    let matching = |container: &'a ContainerStatusView| {
        let code = container.state.as_ref()?.terminated.as_ref()?.exit_code;
        let named = wanted.container_name.as_ref().is_none_or(|name| *name == container.name);
        let listed = wanted.values.contains(&code);
        let fits = match &*wanted.operator {
            "In" => listed,
            "NotIn" => !listed,
            _ => false,
        };
        (named && code != 0 && fits).then_some((&*container.name, code))
    };
    let containers = status.container_statuses.iter().flatten();
    containers.chain(status.init_container_statuses.iter().flatten()).find_map(matching)
}

fn condition<'a>(wanted: &[PodFailurePolicyOnPodConditionsPattern], pod: &'a PodView) -> Option<&'a str> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    let fits = |pattern: &PodFailurePolicyOnPodConditionsPattern, kind: &str, status: &str| {
        // The default of a pattern's status, for rules stored without it.
        let wanted = pattern.status.as_deref().filter(|wanted| !wanted.is_empty()).unwrap_or("True");
        pattern.type_ == kind && wanted == status
    };
    let found = conditions
        .iter()
        .find(|condition| wanted.iter().any(|pattern| fits(pattern, &condition.type_, &condition.status)));
    found.map(|condition| &*condition.type_)
}

/// Why `succeeded` indexes are enough, if they are.
pub(super) fn is_success(spec: &JobSpec, succeeded: &Indexes) -> Option<String> {
    let rules = &spec.success_policy.as_ref().filter(|_| !succeeded.is_empty())?.rules;
    let at = rules.iter().position(|rule| match &rule.succeeded_indexes {
        Some(indexes) => {
            let wanted = Indexes::parse(indexes, spec.completions.unwrap_or(0));
            let common = wanted.common(succeeded);
            !wanted.is_empty() && (common == wanted.len() || rule.succeeded_count.is_some_and(|count| common >= count))
        }
        None => rule.succeeded_count.is_some_and(|count| succeeded.len() >= count),
    })?;
    Some(format!("Matched rules at index {at}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn spec(fields: Value) -> JobSpec {
        let mut spec = json!({"template": {}, "completions": 10, "completionMode": "Indexed"});
        spec.as_object_mut().expect("object").extend(fields.as_object().cloned().expect("object"));
        serde_json::from_value(spec).expect("spec")
    }

    fn pod(code: i32, condition: &str) -> PodView {
        let ended = |name: &str, code: i32| {
            json!({"name": name, "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"terminated": {"exitCode": code}}})
        };
        let status = json!({"phase": "Failed", "containerStatuses": [ended("main", code)],
            "initContainerStatuses": [ended("init", 0)], "conditions": [{"type": condition, "status": "True"}]});
        let pod = json!({"metadata": {"namespace": "ns", "name": "p"}, "status": status});
        serde_json::from_value(pod).expect("pod")
    }

    #[test]
    fn first_matching_pod_failure_policy_rule_applies() {
        let codes = |action: &str, operator: &str, values: &[i32]| json!({"action": action, "onExitCodes": {"operator": operator, "values": values}});
        let rules = [
            codes("Ignore", "In", &[3, 4]),
            json!({"action": "Count", "onExitCodes": {"containerName": "other", "operator": "NotIn", "values": [0]}}),
            json!({"action": "FailIndex", "onPodConditions": [{"type": "Stuck", "status": "True"}]}),
            json!({"action": "FailJob", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}),
            codes("FailJob", "NotIn", &[7]),
        ];
        let spec = spec(json!({"podFailurePolicy": {"rules": rules}}));
        assert_eq!(evaluate(&spec, &pod(3, "Ready")), FailureAction::Ignore);
        assert_eq!(evaluate(&spec, &pod(7, "Stuck")), FailureAction::FailIndex);
        assert_eq!(evaluate(&spec, &pod(7, "Ready")), FailureAction::Count);
        assert_eq!(evaluate(&spec, &pod(0, "Ready")), FailureAction::Count);
        let disrupted = "Pod ns/p has condition DisruptionTarget matching FailJob rule at index 3";
        assert_eq!(evaluate(&spec, &pod(7, "DisruptionTarget")), FailureAction::FailJob(disrupted.into()));
        let failed = "Container main for pod ns/p failed with exit code 5 matching FailJob rule at index 4";
        assert_eq!(evaluate(&spec, &pod(5, "Ready")), FailureAction::FailJob(failed.into()));
    }

    #[test]
    fn success_policy_matches_succeeded_indexes_or_count() {
        let rules = json!([{"succeededIndexes": "0,5-6"}, {"succeededIndexes": "1-4", "succeededCount": 2}, {"succeededCount": 5}]);
        let spec = spec(json!({"successPolicy": {"rules": rules}}));
        let check = |succeeded: &str, want: Option<&str>| {
            assert_eq!(is_success(&spec, &Indexes::parse(succeeded, 10)).as_deref(), want, "{succeeded}");
        };
        check("", None);
        check("0,5", None);
        check("0,5,6", Some("Matched rules at index 0"));
        check("2,4", Some("Matched rules at index 1"));
        check("1,5-9", Some("Matched rules at index 2"));
    }
}
