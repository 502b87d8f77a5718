//! The identity of a StatefulSet's pod: name, ordinal, hostname and volumes. Pure.

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaimVolumeSource, Pod, PodTemplateSpec, Volume};
use pintle_client::object::controller_reference;
use pintle_rules::pod_view::PodView;

use super::claims;
use crate::runtime::pods;

const POD_NAME: &str = "statefulset.kubernetes.io/pod-name";
const POD_INDEX: &str = "apps.kubernetes.io/pod-index";
/// Holds the name of the revision that a pod was made from.
const REVISION: &str = "controller-revision-hash";

/// The ordinal of `pod`, if it has a name that the set named `set` gives.
pub(super) fn ordinal(set: &str, pod: &PodView) -> Option<i64> {
    let digits = pod.metadata.name.as_deref()?.strip_prefix(set)?.strip_prefix('-')?;
    let ordinal: u32 = digits.parse().ok()?;
    (ordinal.to_string() == digits).then_some(i64::from(ordinal))
}

/// The name of the revision that `pod` was made from.
pub(super) fn revision(pod: &PodView) -> &str {
    pod.metadata.labels.as_ref().and_then(|labels| labels.get(REVISION)).map_or("", String::as_str)
}

/// The pod with `ordinal`, made from `template` of the revision named `revision`.
pub(super) fn new_pod(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    template: &PodTemplateSpec,
    revision: &str,
    ordinal: i64,
) -> Pod {
    let mut pod = pods::from_template(template, controller_reference(set));
    let name = format!("{}-{ordinal}", set.metadata.name.as_deref().unwrap_or_default());
    pod.metadata.name = Some(name.clone());
    pod.metadata.namespace.clone_from(&set.metadata.namespace);
    pod.metadata.labels.get_or_insert_default().insert(REVISION.to_owned(), revision.to_owned());
    mark(&mut pod, ordinal);
    let inner = pod.spec.get_or_insert_default();
    inner.hostname = Some(name);
    inner.subdomain.clone_from(&spec.service_name);
    mount(&mut pod, set, spec, ordinal);
    pod
}

/// Labels the pod with its name and ordinal, so that Services and users can select a single pod.
fn mark(pod: &mut Pod, ordinal: i64) {
    let name = pod.metadata.name.clone().unwrap_or_default();
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(POD_NAME.to_owned(), name);
    labels.insert(POD_INDEX.to_owned(), ordinal.to_string());
}

/// Adds a volume for each of the pod's PVCs. They take precedence over the template's volumes of the same name.
fn mount(pod: &mut Pod, set: &StatefulSet, spec: &StatefulSetSpec, ordinal: i64) {
    let templates = spec.volume_claim_templates.iter().flatten();
    let mut volumes: Vec<Volume> = templates
        .map(|template| Volume {
            name: template.metadata.name.clone().unwrap_or_default(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: claims::name(template, set, ordinal),
                read_only: None,
            }),
            ..Volume::default()
        })
        .collect();
    let inner = pod.spec.get_or_insert_default();
    let others = inner.volumes.take().unwrap_or_default();
    let others = others.into_iter().filter(|other| volumes.iter().all(|volume| volume.name != other.name));
    let others: Vec<Volume> = others.collect();
    volumes.extend(others);
    inner.volumes = Some(volumes).filter(|volumes| !volumes.is_empty());
}

/// An adopted pod may lack its label or its volumes.
pub(super) fn is_intact(pod: &PodView, set: &StatefulSet, spec: &StatefulSetSpec, ordinal: i64) -> bool {
    has_name_label(pod) && has_claims(pod, set, spec, ordinal)
}

/// Returns the pod with its identity restored.
pub(super) fn repaired(pod: &Pod, set: &StatefulSet, spec: &StatefulSetSpec, ordinal: i64) -> Pod {
    let view = PodView::from(pod);
    let mut pod = pod.clone();
    if !has_name_label(&view) {
        mark(&mut pod, ordinal);
    }
    if !has_claims(&view, set, spec, ordinal) {
        mount(&mut pod, set, spec, ordinal);
    }
    pod
}

fn has_name_label(pod: &PodView) -> bool {
    pod.metadata.labels.as_ref().and_then(|labels| labels.get(POD_NAME)) == pod.metadata.name.as_ref()
}

fn has_claims(pod: &PodView, set: &StatefulSet, spec: &StatefulSetSpec, ordinal: i64) -> bool {
    let volumes = pod.volumes();
    spec.volume_claim_templates.iter().flatten().all(|template| {
        let volume = volumes.iter().find(|volume| Some(&volume.name) == template.metadata.name.as_ref());
        let source = volume.and_then(|volume| volume.persistent_volume_claim.as_ref());
        source.is_some_and(|source| source.claim_name == claims::name(template, set, ordinal))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[track_caller]
    fn check(pod: &str, want: Option<i64>) {
        let pod: PodView = serde_json::from_value(json!({"metadata": {"name": pod}})).expect("pod");
        assert_eq!(ordinal("web", &pod), want);
    }

    #[test]
    fn only_statefulset_pod_names_have_an_ordinal() {
        check("web-0", Some(0));
        check("web-12", Some(12));
        check("web-01", None);
        check("web--1", None);
        check("web-+1", None);
        check("web-1-0", None);
        check("web", None);
        check("web-99999999999", None);
        check("db-0", None);
    }

    #[test]
    fn pod_has_its_name_as_hostname_and_its_own_pvcs() {
        let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [],
            "volumes": [{"name": "data", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}]}});
        let set = json!({"metadata": {"name": "web", "namespace": "ns", "uid": "1"}, "spec": {"selector": {},
            "serviceName": "nginx", "template": template, "volumeClaimTemplates": [{"metadata": {"name": "data"}}]}});
        let set: StatefulSet = serde_json::from_value(set).expect("set");
        let spec = set.spec.as_ref().expect("spec");
        let mut pod = new_pod(&set, spec, &spec.template, "web-abc", 3);
        assert!(is_intact(&PodView::from(&pod), &set, spec, 3));
        let shown = serde_json::to_value(&pod).expect("json");
        assert_eq!(shown["spec"]["hostname"], "web-3");
        assert_eq!(shown["spec"]["subdomain"], "nginx");
        assert_eq!(shown["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"], "data-web-3");
        assert_eq!(shown["spec"]["volumes"][1]["name"], "tmp");
        let labels = json!({"app": "web", POD_NAME: "web-3", POD_INDEX: "3", REVISION: "web-abc"});
        assert_eq!(shown["metadata"]["labels"], labels);
        let whole = pod.clone();
        pod.metadata.labels.as_mut().expect("labels").remove(POD_NAME);
        assert!(!is_intact(&PodView::from(&pod), &set, spec, 3));
        assert_eq!(repaired(&pod, &set, spec, 3), whole);
    }
}
