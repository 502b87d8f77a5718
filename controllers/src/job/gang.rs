//! Computes the gang that a Job requests, and the Workload and PodGroup that express it. Pure.
//!
//! Flow: [`desired`] → [`super::groups`] updates the stored group → [`join`] puts new pods into the group.
//!
//! Invariants: a gang is never larger than the number of pods that the Job will have at once, so that it can start. The
//! names depend only on the Job's name and uid.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{Pod, PodSchedulingGroup};
use k8s_openapi::api::scheduling::v1alpha2::{
    GangSchedulingPolicy, PodGroup, PodGroupSchedulingPolicy, PodGroupSpec, PodGroupTemplate,
    PodGroupTemplateReference, TypedLocalObjectReference, Workload, WorkloadPodGroupTemplateReference, WorkloadSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::Resource;
use pintle_api::names::encode_hash;
use pintle_client::object::controller_reference;
use pintle_rules::pod_view::PodView;

use super::facts::{is_suspended, uid};
use super::indexes::Indexes;
use super::plan::{Observation, number};

/// The annotation of a job whose pods start together: `true` for all that run at once, or how many.
pub(super) const GANG: &str = "pintle.io/gang";
/// Longest name of an object, and of a template in a Workload.
const NAME_MAX: usize = 253;
const TEMPLATE_NAME_MAX: usize = 63;

/// The annotation [`GANG`] is neither a truth value nor a positive number.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct BadAnnotation;

/// The desired state of a Job's PodGroup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DesiredGroup {
    /// A group that has started, or else one of this size.
    Size(i32),
    /// No group, so that the pods of the next run start together again.
    Dissolved,
}

/// The size that the annotation asks for at most. `None` also if the template names a group of its own.
pub(super) fn requested_size(job: &Job, spec: &JobSpec) -> Result<Option<i32>, BadAnnotation> {
    let Some(text) = job.metadata.annotations.as_ref().and_then(|all| all.get(GANG)) else { return Ok(None) };
    match text.as_str() {
        _ if spec.template.spec.as_ref().is_some_and(|pod| pod.scheduling_group.is_some()) => Ok(None),
        "true" => Ok(Some(i32::MAX)),
        "false" => Ok(None),
        _ => text.parse().ok().filter(|size| *size > 0).map(Some).ok_or(BadAnnotation),
    }
}

/// Returns the desired group, or `None` if the Job needs no change of a group now.
pub(super) fn desired(
    job: &Job,
    spec: &JobSpec,
    observed: &Observation,
    requested: Option<i32>,
) -> Option<DesiredGroup> {
    let is_plain = requested.is_none() && observed.active.iter().all(|pod| group_of(pod).is_none());
    if is_plain || observed.verdict.is_some() || job.metadata.deletion_timestamp.is_some() {
        return None;
    }
    let name = group_name(job);
    let members = number(observed.active.iter().filter(|pod| group_of(pod) == Some(&name)));
    // Pods cannot leave a group. When the annotation is removed, a gang of one lets them start.
    let requested = requested.or((members > 0).then_some(1))?;
    if is_suspended(spec) {
        return Some(DesiredGroup::Dissolved);
    }
    let (active, parallelism) = (number(observed.active.iter()), spec.parallelism.unwrap_or(1));
    let over = observed.succeeded.saturating_add(observed.failed_indexes.as_ref().map_or(0, Indexes::len));
    let at_once = match spec.completions {
        None if observed.succeeded > 0 => active,
        None => parallelism,
        Some(completions) => completions.saturating_sub(over).min(parallelism),
    };
    let size = at_once.saturating_sub(active - members).min(requested);
    (size > 0).then_some(DesiredGroup::Size(size))
}

impl DesiredGroup {
    pub fn is_met_by(self, group: Option<&PodGroup>) -> bool {
        match (self, group.filter(|group| group.metadata.deletion_timestamp.is_none())) {
            (Self::Size(size), Some(group)) => has_started(group) || group.spec.scheduling_policy == policy(size),
            (Self::Dissolved, None) => true,
            _ => false,
        }
    }
}

/// The scheduler places the later pods of such a group one by one, so its size does not matter any more.
fn has_started(group: &PodGroup) -> bool {
    let mut conditions = group.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "PodGroupScheduled" && condition.status == "True")
}

fn group_of(pod: &PodView) -> Option<&String> {
    pod.spec.as_ref()?.scheduling_group.as_ref()?.pod_group_name.as_ref()
}

pub(super) fn workload(job: &Job, size: i32) -> Workload {
    let controller = TypedLocalObjectReference {
        api_group: Some("batch".to_owned()),
        kind: "Job".to_owned(),
        name: name(job).to_owned(),
    };
    let template =
        PodGroupTemplate { name: template_name(job), scheduling_policy: policy(size), ..PodGroupTemplate::default() };
    Workload {
        metadata: metadata(workload_name(job), vec![controller_reference(job)]),
        spec: WorkloadSpec { controller_ref: Some(controller), pod_group_templates: vec![template] },
    }
}

/// Builds the PodGroup from the template of the stored `workload`.
pub(super) fn group(job: &Job, workload: &Workload, size: i32) -> PodGroup {
    let template = WorkloadPodGroupTemplateReference {
        workload_name: workload_name(job),
        pod_group_template_name: template_name(job),
    };
    PodGroup {
        metadata: metadata(group_name(job), vec![controller_reference(job), owner(workload)]),
        spec: PodGroupSpec {
            pod_group_template_ref: Some(PodGroupTemplateReference { workload: Some(template) }),
            scheduling_policy: policy(size),
            ..PodGroupSpec::default()
        },
        status: None,
    }
}

/// Makes a new pod a member of `group`, which is stored.
pub(super) fn join(pod: &mut Pod, group: &PodGroup) {
    pod.metadata.owner_references.get_or_insert_default().push(owner(group));
    if let Some(spec) = &mut pod.spec {
        spec.scheduling_group = Some(PodSchedulingGroup { pod_group_name: group.metadata.name.clone() });
    }
}

fn policy(size: i32) -> PodGroupSchedulingPolicy {
    PodGroupSchedulingPolicy { basic: None, gang: Some(GangSchedulingPolicy { min_count: size }) }
}

fn metadata(name: String, owners: Vec<OwnerReference>) -> ObjectMeta {
    ObjectMeta { name: Some(name), owner_references: Some(owners), ..ObjectMeta::default() }
}

/// An owner that does not control, and whose deletion waits for nothing.
fn owner<K: Resource<DynamicType = ()>>(object: &K) -> OwnerReference {
    OwnerReference { controller: None, block_owner_deletion: None, ..controller_reference(object) }
}

pub(super) fn group_name(job: &Job) -> String {
    let (workload, template) = (workload_name(job), template_name(job));
    ending_in(&workload, &format!("-{template}-{}", hash(&format!("{workload}{template}"))), NAME_MAX)
}

fn workload_name(job: &Job) -> String {
    // Upstream hashes the uid as Go prints it, with its type.
    ending_in(name(job), &format!("-{}", hash(&format!("(types.UID){}", uid(&job.metadata)))), NAME_MAX)
}

/// The name of a template has no dots, which that of a job may have.
fn template_name(job: &Job) -> String {
    ending_in(&name(job).replace('.', "-"), "-pgt-0", TEMPLATE_NAME_MAX)
}

fn name(job: &Job) -> &str {
    job.metadata.name.as_deref().unwrap_or_default()
}

/// Cuts `start` so that the whole is at most `max` long. No part of a name may begin with the dash of `end`.
fn ending_in(start: &str, end: &str, max: usize) -> String {
    let start: String = start.chars().take(max.saturating_sub(end.len())).collect();
    format!("{}{end}", start.trim_end_matches('.'))
}

/// FNV-1a, in the letters of generated names.
fn hash(text: &str) -> String {
    encode_hash(text.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)))
}
