//! The pods a job makes.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod};
use pintle_client::object::controller_reference;
use pintle_rules::pod_view::PodView;

use super::facts::{FAILURES, IGNORED_FAILURES, INDEX, TRACKED, failures, ignored_failures};
use super::policy::{self, FailureAction};
use crate::runtime::pods;

/// The environment variable that holds a pod's completion index.
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";
/// Longest prefix to which the server appends five characters.
const PREFIX_MAX: usize = 58;

/// A pod of `job`, for the completion index if it has such. `before` is the failed pod that it replaces.
pub(super) fn pod(job: &Job, spec: &JobSpec, index: Option<i32>, before: Option<&PodView>) -> Pod {
    let mut pod = pods::from_template(&spec.template, controller_reference(job));
    let finalizers = pod.metadata.finalizers.get_or_insert_default();
    if !finalizers.iter().any(|finalizer| finalizer == TRACKED) {
        finalizers.push(TRACKED.to_owned());
    }
    let Some(index) = index else { return pod };
    let name = job.metadata.name.as_deref().unwrap_or_default();
    pod.metadata.generate_name = Some(prefix(name, index));
    pod.metadata.labels.get_or_insert_default().insert(INDEX.to_owned(), index.to_string());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(INDEX.to_owned(), index.to_string());
    if spec.backoff_limit_per_index.is_some() {
        let (failures, ignored) = before.map_or((0, 0), |before| inherited(spec, before));
        annotations.insert(FAILURES.to_owned(), failures.to_string());
        if ignored > 0 {
            annotations.insert(IGNORED_FAILURES.to_owned(), ignored.to_string());
        }
    }
    if let Some(pod) = &mut pod.spec {
        pod.hostname = Some(format!("{name}-{index}"));
        pod.init_containers.iter_mut().flatten().chain(&mut pod.containers).for_each(add_index_variable);
    }
    pod
}

/// The failures of an index after `before` failed too: those that count, and those that were ignored.
fn inherited(spec: &JobSpec, before: &PodView) -> (i32, i32) {
    let (failures, ignored) = (failures(before), ignored_failures(before));
    match policy::evaluate(spec, before) {
        FailureAction::Ignore => (failures, ignored.saturating_add(1)),
        _ => (failures.saturating_add(1), ignored),
    }
}

/// Builds `generateName`. A long Job name is truncated, never the index.
fn prefix(name: &str, index: i32) -> String {
    let end = format!("-{index}-");
    let start: String = name.chars().take(PREFIX_MAX - end.len()).collect();
    start + &end
}

fn add_index_variable(container: &mut Container) {
    let variables = container.env.get_or_insert_default();
    if variables.iter().any(|variable| variable.name == INDEX_VARIABLE) {
        return;
    }
    let field = ObjectFieldSelector { field_path: format!("metadata.labels['{INDEX}']"), api_version: None };
    let source = EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() };
    variables.push(EnvVar { name: INDEX_VARIABLE.to_owned(), value_from: Some(source), value: None });
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn job(name: &str, fields: Value) -> Job {
        let pod = json!({"containers": [{"name": "c"}], "initContainers": [{"name": "i", "env": [{"name": "JOB_COMPLETION_INDEX"}]}]});
        let template = json!({"metadata": {"labels": {"a": "b"}, "finalizers": ["x/y"]}, "spec": pod});
        let mut spec = json!({"completionMode": "Indexed", "completions": 3, "template": template});
        spec.as_object_mut().expect("object").extend(fields.as_object().cloned().expect("object"));
        serde_json::from_value(json!({"metadata": {"name": name, "uid": "u"}, "spec": spec})).expect("job")
    }

    fn made(job: &Job, index: Option<i32>, before: Option<&PodView>) -> Value {
        serde_json::to_value(pod(job, job.spec.as_ref().expect("spec"), index, before)).expect("json")
    }

    #[test]
    fn pod_has_tracking_finalizer_and_completion_index() {
        let job = job("j", json!({}));
        let plain = made(&job, None, None);
        assert_eq!(plain["metadata"]["generateName"], "j-");
        assert_eq!(plain["metadata"]["finalizers"], json!(["x/y", TRACKED]));
        assert_eq!(plain["metadata"]["ownerReferences"][0]["kind"], "Job");
        let second = made(&job, Some(1), None);
        assert_eq!(second["metadata"]["generateName"], "j-1-");
        assert_eq!(second["metadata"]["labels"], json!({"a": "b", INDEX: "1"}));
        assert_eq!(second["metadata"]["annotations"], json!({INDEX: "1"}));
        assert_eq!(second["spec"]["hostname"], "j-1");
        let field = &second["spec"]["containers"][0]["env"][0]["valueFrom"]["fieldRef"]["fieldPath"];
        assert_eq!(field, "metadata.labels['batch.kubernetes.io/job-completion-index']");
        assert_eq!(second["spec"]["initContainers"][0]["env"], json!([{"name": "JOB_COMPLETION_INDEX"}]));
        let long = made(&super::tests::job(&"n".repeat(63), json!({})), Some(12), None);
        assert_eq!(long["metadata"]["generateName"], format!("{}-12-", "n".repeat(54)));
    }

    #[test]
    fn pod_inherits_failure_count_of_its_index() {
        let rules = json!([{"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]}]);
        let job = job("j", json!({"backoffLimitPerIndex": 3, "podFailurePolicy": {"rules": rules}}));
        let failed = |condition: &str| -> PodView {
            let annotations = json!({FAILURES: "2", IGNORED_FAILURES: "1"});
            let status = json!({"phase": "Failed", "conditions": [{"type": condition, "status": "True"}]});
            serde_json::from_value(json!({"metadata": {"annotations": annotations}, "status": status})).expect("pod")
        };
        let counts = |before: Option<&PodView>| {
            let annotations = made(&job, Some(0), before)["metadata"]["annotations"].take();
            (annotations[FAILURES].clone(), annotations[IGNORED_FAILURES].clone())
        };
        assert_eq!(counts(None), (json!("0"), Value::Null));
        assert_eq!(counts(Some(&failed("Ready"))), (json!("3"), json!("1")));
        assert_eq!(counts(Some(&failed("DisruptionTarget"))), (json!("2"), json!("2")));
    }
}
