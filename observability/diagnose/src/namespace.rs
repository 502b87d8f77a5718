//! Explains why a namespace is stuck terminating, or which of its workloads, pods and PVCs do not work.

use pintle_api::selector::Labels;
use serde_json::Value;

use crate::finding::{Cause, Finding, Verdict};
use crate::inquiry::{Inquiry, condition, is_terminating, quoted, text};
use crate::kind::{Kind, Subject};
use crate::pod;
use crate::workload::Counts;

/// The number of objects that are diagnosed before a namespace is reported as waiting. Each takes a few requests.
const FOLLOWED: usize = 5;

/// The conditions that block a namespace's deletion, with the next step.
const STAYS: [(&str, &str); 3] = [
    ("NamespaceDeletionDiscoveryFailure", "Bring that API back, or remove its APIService: kubectl get apiservices"),
    (
        "NamespaceFinalizersRemaining",
        "Bring back the controllers of these finalizers, or remove the finalizers from the objects.",
    ),
    ("NamespaceDeletionContentFailure", "Check whether a webhook refuses the deletion."),
];

pub async fn explain(inquiry: &mut Inquiry<'_>, namespace: &Value) -> Finding {
    let me = Subject::of(Kind::Namespace, namespace);
    if is_terminating(namespace) {
        inquiry.note(&me, "is being deleted");
        if let Some(left) = condition(namespace, "NamespaceContentRemaining", "True") {
            inquiry.note(&me, quoted(text(left, "/message")));
        }
        let stays = STAYS.iter().find_map(|(kind, next)| Some((condition(namespace, kind, "True")?, *next)));
        let stays = stays
            .map(|(why, next)| Finding::broken(Cause::Finalizer, format!("{}.", quoted(text(why, "/message"))), next));
        return stays
            .or_else(|| pod::held(&me, namespace))
            .unwrap_or_else(|| Finding::waiting("Its content is being deleted."));
    }
    let unhealthy = unhealthy(inquiry, &me.name).await;
    let names: Vec<String> =
        unhealthy.iter().take(FOLLOWED).map(|(kind, object)| Subject::of(*kind, object).to_string()).collect();
    let more =
        if unhealthy.len() > FOLLOWED { format!(" and {} more", unhealthy.len() - FOLLOWED) } else { String::new() };
    if !unhealthy.is_empty() {
        inquiry.note(&me, format!("not ready: {}{more}", names.join(", ")));
    }
    let mut worst = Finding::fine("Its workloads and pods are ready, and its PVCs are bound.");
    for (kind, object) in unhealthy.iter().take(FOLLOWED) {
        let finding = crate::follow(inquiry, *kind, object).await;
        if finding.verdict > worst.verdict {
            worst = finding;
        }
        if worst.verdict == Verdict::Broken {
            break;
        }
    }
    worst
}

/// Lists the workloads that lack pods, then the worst pod, then the unbound PVCs.
async fn unhealthy(inquiry: &mut Inquiry<'_>, namespace: &str) -> Vec<(Kind, Value)> {
    let mut found = Vec::new();
    for kind in [Kind::Deployment, Kind::StatefulSet, Kind::DaemonSet] {
        let all = inquiry.list(&kind.list(namespace), &[]).await.unwrap_or_default();
        found
            .extend(all.into_iter().filter(|object| !Counts::of(kind, object).are_full()).map(|object| (kind, object)));
    }
    let within = Subject { kind: Kind::Pod, namespace: namespace.to_owned(), name: String::new() };
    let pods = inquiry.pods(&within, &Labels::everything()).await.unwrap_or_default();
    found.extend(pod::worst(&pods).map(|pod| (Kind::Pod, pod.clone())));
    let claims = inquiry.list(&Kind::Claim.list(namespace), &[]).await.unwrap_or_default();
    found.extend(
        claims.into_iter().filter(|claim| text(claim, "/status/phase") != "Bound").map(|claim| (Kind::Claim, claim)),
    );
    found
}
