//! Explains why a Deployment, StatefulSet, DaemonSet, ReplicaSet or Job lacks pods: either it cannot create them, or
//! one of them shows the cause.

use pintle_api::selector::Labels;
use serde_json::Value;

use crate::finding::{Cause, Finding, Verdict};
use crate::inquiry::{Inquiry, condition, is_terminating, items, number, quoted, text};
use crate::kind::{Kind, ObjectRef};
use crate::pod;

/// Fragments of the API server's rejection of a pod, with the cause and next step. `{}` is kubectl in the workload's
/// namespace.
const REFUSALS: [(&str, Cause, &str); 9] = [
    ("PriorityClass", Cause::MissingReference, "Create the PriorityClass, or correct priorityClassName."),
    ("RuntimeClass", Cause::MissingReference, "Create the RuntimeClass, or correct runtimeClassName."),
    ("exceeded quota", Cause::Quota, "Ask for less, or have the quota raised: {} describe resourcequota"),
    ("failed quota", Cause::Quota, "Give every container the requests and limits that the quota counts."),
    (
        "PodSecurity",
        Cause::Refused,
        "Set the securityContext that the refusal names, or have the namespace's level changed.",
    ),
    ("serviceaccount", Cause::MissingReference, "Correct serviceAccountName, or: {} create serviceaccount NAME"),
    (" usage per ", Cause::Refused, "Keep within the namespace's limits: {} describe limitrange"),
    (
        "failed calling webhook",
        Cause::Refused,
        "Bring that webhook back, or remove it: kubectl get validatingwebhookconfigurations,mutatingwebhookconfigurations",
    ),
    ("", Cause::Refused, "Change the template of the pods accordingly."),
];

/// A workload's desired, ready and up-to-date replicas.
pub struct Counts {
    wanted: i64,
    ready: i64,
    current: i64,
}

impl Counts {
    pub fn of(kind: Kind, object: &Value) -> Self {
        let [wanted, ready, current] = match kind {
            Kind::DaemonSet => {
                ["/status/desiredNumberScheduled", "/status/numberReady", "/status/updatedNumberScheduled"]
            }
            Kind::Deployment => ["/spec/replicas", "/status/readyReplicas", "/status/updatedReplicas"],
            Kind::Job => ["/spec/completions", "/status/succeeded", "/spec/completions"],
            // A StatefulSet may keep old pods on purpose.
            _ => ["/spec/replicas", "/status/readyReplicas", "/spec/replicas"],
        }
        .map(|pointer| number(object, pointer));
        Self { wanted, ready, current }
    }

    pub fn are_full(&self) -> bool {
        self.ready >= self.wanted && self.current >= self.wanted
    }
}

pub async fn explain(inquiry: &mut Inquiry<'_>, kind: Kind, object: &Value) -> Finding {
    let (me, counts) = (ObjectRef::of(kind, object), Counts::of(kind, object));
    let Counts { wanted, ready, current } = counts;
    let new =
        if current < wanted && ready > 0 { format!(", {current} of the present template") } else { String::new() };
    inquiry
        .note(&me, format!("has {ready} of {wanted} pods {}{new}", if kind == Kind::Job { "done" } else { "ready" }));
    if let Some(finding) = pod::held(&me, object).filter(|_| is_terminating(object)).or_else(|| of_job(&me, object)) {
        return finding;
    }
    let labels = Labels::from_selector(object.pointer("/spec/selector")).unwrap_or_else(|_| Labels::nothing());
    let owners = match kind {
        Kind::Deployment => owned(
            inquiry.list(&Kind::ReplicaSet.list(&me.namespace), &[("labelSelector", &labels.to_string())]).await,
            &[object],
        ),
        _ => vec![object.clone()],
    };
    let mut pods = owned(inquiry.pods(&me, &labels).await, &owners.iter().collect::<Vec<_>>());
    // Evicted pods stay for inspection, even after they have been replaced.
    if counts.are_full() && kind != Kind::Job {
        pods.retain(|pod| !is_terminating(pod) && text(pod, "/status/phase") != "Failed");
    }
    let is_failed = condition(object, "Failed", "True").is_some();
    let living = pods
        .iter()
        .filter(|pod| !is_terminating(pod) && !matches!(text(pod, "/status/phase"), "Failed" | "Succeeded"))
        .count();
    let lacks_pods = if kind == Kind::Job {
        living == 0 && !is_failed
    } else {
        i64::try_from(living).is_ok_and(|living| living < wanted)
    };
    if let Some(finding) = refusal(inquiry, &me, object, lacks_pods).await {
        return finding;
    }
    if let Some(worst) = pod::worst(&pods) {
        let finding = crate::follow(inquiry, Kind::Pod, worst).await;
        return outdated(&me, object, worst).filter(|_| finding.verdict == Verdict::Broken).unwrap_or(finding);
    }
    let finding = of_counts(&me, object, &counts);
    match pods.iter().find(|pod| pod::is_ready(pod)) {
        Some(ready) => finding.or_worse(crate::follow(inquiry, Kind::Pod, ready).await),
        None => finding,
    }
}

/// A StatefulSet replaces a pod only once it is ready, and with `OnDelete` no workload does.
fn outdated(me: &ObjectRef, workload: &Value, pod: &Value) -> Option<Finding> {
    let (current, own) =
        (workload["status"]["updateRevision"].as_str()?, text(pod, "/metadata/labels/controller-revision-hash"));
    let is_held_back = number(workload, "/spec/updateStrategy/rollingUpdate/partition") > 0;
    if me.kind != Kind::StatefulSet || own == current || is_held_back {
        return None;
    }

    let name = text(pod, "/metadata/name");
    let sentence = format!(
        "The template has been changed, but the failing pod {name} has the old revision, and a StatefulSet does not replace a pod that is not ready."
    );
    Some(Finding::broken(
        Cause::Paused,
        sentence,
        format!("Delete the pod: {}", me.kubectl(format_args!("delete pod/{name}"))),
    ))
}

/// The finding about a workload none of whose pods shows a problem.
fn of_counts(me: &ObjectRef, object: &Value, counts: &Counts) -> Finding {
    let (wanted, is_failed) = (counts.wanted, condition(object, "Failed", "True").is_some());
    let strategy = &object["spec"]["updateStrategy"];
    let has_old_pods =
        counts.current < wanted || object["status"]["currentRevision"] != object["status"]["updateRevision"];
    if has_old_pods
        && counts.ready >= wanted
        && (strategy["type"] == "OnDelete" || number(strategy, "/rollingUpdate/partition") > 0)
    {
        let sentence = "Its pods are ready, but some have an old template, because its updateStrategy is OnDelete or has a partition.";
        return Finding::doubt(sentence, "Delete those pods, or lower the partition.");
    }
    match (me.kind, counts.are_full()) {
        (Kind::Job, _) if is_failed => Finding::broken(
            Cause::Unknown,
            "It has reached its backoffLimit, and its pods are deleted, as they are with restartPolicy OnFailure.",
            format!("Read their retained logs: pintle logs -n {} {me}", me.namespace),
        ),
        (Kind::Job, _) if number(object, "/status/active") == 0 => Finding::waiting("It has no active pod."),
        (Kind::Job, _) => Finding::waiting("Its pods are running."),
        (Kind::DaemonSet, true) if wanted == 0 => Finding::broken(
            Cause::NodeSelector,
            "No node fits its nodeSelector, affinity and tolerations.",
            "Compare with: kubectl get nodes --show-labels",
        ),
        (_, true) if wanted == 0 => Finding::fine("It is scaled to no pods."),
        (_, true) => Finding::fine("All its pods are ready."),
        _ if object["spec"]["paused"] == true => {
            Finding::broken(Cause::Paused, "Its rollout is paused.", me.kubectl(format_args!("rollout resume {me}")))
        }
        _ => Finding::waiting("Its pods are being created."),
    }
}

/// Returns the `objects` that one of `owners` owns.
pub fn owned(objects: Option<Vec<Value>>, owners: &[&Value]) -> Vec<Value> {
    let is_owner = |reference: &Value| owners.iter().any(|owner| owner["metadata"]["uid"] == reference["uid"]);
    objects
        .into_iter()
        .flatten()
        .filter(|object| items(object, "/metadata/ownerReferences").iter().any(is_owner))
        .collect()
}

/// Returns the finding about a Job whose own state explains it.
fn of_job(me: &ObjectRef, job: &Value) -> Option<Finding> {
    if condition(job, "Complete", "True").is_some() {
        return Some(Finding::fine("It is complete."));
    }
    if job["spec"]["parallelism"] == 0 {
        return Some(Finding::broken(
            Cause::Paused,
            "Its parallelism is 0, so it starts no pod.",
            "Raise parallelism.",
        ));
    }
    if job["spec"]["suspend"] == true {
        return Some(Finding::broken(
            Cause::Paused,
            "It is suspended.",
            me.kubectl(format_args!("patch {me} -p '{{\"spec\":{{\"suspend\":false}}}}'")),
        ));
    }
    condition(job, "Failed", "True").filter(|failed| failed["reason"] == "DeadlineExceeded")?;
    let sentence =
        format!("It was ended after its activeDeadlineSeconds of {} s.", number(job, "/spec/activeDeadlineSeconds"));
    Some(Finding::broken(Cause::Deadline, sentence, "Recreate it with a longer activeDeadlineSeconds."))
}

/// Returns a finding if the API server rejects the workload's pods. Events outlast their cause, so they count only
/// while pods are missing.
async fn refusal(inquiry: &mut Inquiry<'_>, me: &ObjectRef, object: &Value, lacks_pods: bool) -> Option<Finding> {
    let message = match condition(object, "ReplicaFailure", "True") {
        Some(failure) => text(failure, "/message").to_owned(),
        None if lacks_pods && me.kind != Kind::Deployment => {
            let events = inquiry.events(object).await;
            events
                .last(&["FailedCreate", "SuccessfulCreate"])
                .filter(|(reason, _)| *reason == "FailedCreate")?
                .1
                .to_owned()
        }
        None => return None,
    };
    let (_, cause, next) = REFUSALS.iter().find(|(words, ..)| message.contains(words))?;
    let why = message.split_once("is forbidden: ").map_or(message.as_str(), |(_, why)| why);
    Some(Finding::broken(
        *cause,
        format!("The API refuses its pods: {}.", quoted(why)),
        next.replace("{}", me.kubectl("").trim_end()),
    ))
}
