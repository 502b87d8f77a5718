//! Explains why a PVC is unbound, fails to resize, or is stuck in deletion.

use pintle_api::selector::Labels;
use serde_json::Value;

use crate::finding::{Cause, Finding};
use crate::inquiry::{Found, Inquiry, condition, is_terminating, items, joined, quoted, text};
use crate::kind::{Kind, Subject, encoded};
use crate::pod;

const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";

pub async fn explain(inquiry: &mut Inquiry<'_>, claim: &Value) -> Finding {
    let me = Subject::of(Kind::Claim, claim);
    let (phase, volume) = (text(claim, "/status/phase"), text(claim, "/spec/volumeName"));
    if is_terminating(claim) {
        inquiry.note(&me, "is being deleted");
        return terminating(inquiry, &me, claim).await;
    }
    inquiry.note(&me, format!("is {phase}"));
    match phase {
        "Bound" => {
            match ["ControllerResizeError", "NodeResizeError"].iter().find_map(|kind| condition(claim, kind, "True")) {
                Some(error) => Finding::broken(
                    Cause::Volume,
                    format!("Its volume does not grow: {}.", quoted(text(error, "/message"))),
                    "Ask for a smaller size, or look at the log of the storage driver.",
                ),
                None => Finding::fine(format!("It is bound to the volume {volume}.")),
            }
        }
        "Lost" => Finding::broken(
            Cause::Volume,
            format!("Its volume {volume} is gone."),
            "Recreate that volume, or delete the PVC and restore its data from a backup.",
        ),
        _ => pending(inquiry, &me, claim).await,
    }
}

async fn terminating(inquiry: &mut Inquiry<'_>, me: &Subject, claim: &Value) -> Finding {
    let pods = inquiry.pods(me, &Labels::everything()).await.unwrap_or_default();
    let uses = |pod: &&Value| {
        items(pod, "/spec/volumes").iter().any(|volume| text(volume, "/persistentVolumeClaim/claimName") == me.name)
    };
    match pods.iter().find(uses).map(|pod| Subject::of(Kind::Pod, pod)) {
        Some(user) => Finding::broken(
            Cause::Finalizer,
            format!("The PVC stays as long as {user} uses it."),
            format!("Remove that pod, or its controller: {}", me.kubectl(format_args!("delete {user}"))),
        ),
        None => pod::held(me, claim).unwrap_or_else(|| Finding::waiting("It is about to be deleted.")),
    }
}

async fn pending(inquiry: &mut Inquiry<'_>, me: &Subject, claim: &Value) -> Finding {
    let class = text(claim, "/spec/storageClassName");
    let found =
        if class.is_empty() { Found::Unreadable } else { inquiry.find(&format!("{CLASSES}/{}", encoded(class))).await };
    if matches!(found, Found::Missing) {
        let others = inquiry.list(CLASSES, &[]).await.unwrap_or_default();
        let others: Vec<Value> = others.iter().map(|other| other["metadata"]["name"].clone()).collect();
        let next = format!("Create that class, or recreate the PVC with an existing one: {}.", joined(&others));
        return Finding::broken(
            Cause::StorageClass,
            format!("The PVC {} asks for the StorageClass {class}, and there is none of that name.", me.name),
            next,
        );
    }
    let events = inquiry.events(claim).await;
    let unbound = |why: String, next: &str| {
        Finding::broken(Cause::Unbound, format!("The PVC {} gets no volume: {why}.", me.name), next)
    };
    match (
        events.last_warning(),
        events.last(&["ExternalProvisioning", "FailedBinding", "WaitForFirstConsumer", "WaitForPodScheduled"]),
    ) {
        (Some((_, message)), _) => unbound(
            quoted(message),
            "Recreate the PVC with a request that its class can satisfy, or use another class.",
        ),
        (_, Some(("ExternalProvisioning", _))) => {
            let provisioner = text(claim, "/metadata/annotations/volume.kubernetes.io~1storage-provisioner");
            unbound(
                format!("the provisioner {provisioner} has not made one"),
                "Check whether that provisioner is installed and runs, and read its log.",
            )
        }
        (_, Some(("FailedBinding", _))) => {
            let (size, modes) =
                (text(claim, "/spec/resources/requests/storage"), joined(items(claim, "/spec/accessModes")));
            unbound(
                format!("it has no class, and no free volume has {size} with {modes}"),
                "Create such a PersistentVolume, or recreate the PVC with a class.",
            )
        }
        (_, Some(_)) => Finding {
            next: "Start a pod that uses it, or ask why that pod waits.".to_owned(),
            ..Finding::waiting("Its volume is provisioned when a pod that uses it is scheduled.")
        },
        (_, None) => Finding::waiting("Its volume is being provisioned."),
    }
}
