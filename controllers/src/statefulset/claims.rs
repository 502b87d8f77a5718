//! The PVCs of a StatefulSet's pods: their names, their creation and their owners. Pure.
//!
//! Invariant: a PVC outlives its pod unless `persistentVolumeClaimRetentionPolicy` says otherwise. Then the garbage
//! collector deletes it together with the owner that the policy names.

use std::sync::Arc;

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use pintle_client::object::controller_reference;
use pintle_rules::pod_view::PodView;

/// Finds a PVC in the set's namespace by name.
pub(super) type Lookup<'a> = &'a (dyn Fn(&str) -> Option<Arc<PersistentVolumeClaim>> + Sync);

/// An action on a PVC that precedes the action on its pod.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Write {
    /// It still lacks the labels of [`with_selector_labels`].
    Create(Box<PersistentVolumeClaim>),
    /// Its owners changed.
    Update { old: Arc<PersistentVolumeClaim>, new: Box<PersistentVolumeClaim> },
    /// The PVC with this name is being deleted, so the pod must wait for a new one.
    Wait(String),
    /// Another controller owns the PVC with this name, so the retention policy has no effect.
    Warn(String),
}

/// The name of the PVC that `template` gives the pod with `ordinal`.
pub(super) fn name(template: &PersistentVolumeClaim, set: &StatefulSet, ordinal: i64) -> String {
    let part = |name: &Option<String>| name.clone().unwrap_or_default();
    format!("{}-{}-{ordinal}", part(&template.metadata.name), part(&set.metadata.name))
}

/// Completes a new PVC just before it is written. In the plan, each of a pod's PVCs would hold a copy of the selector.
pub(super) fn with_selector_labels(claim: &PersistentVolumeClaim, set: &StatefulSet) -> PersistentVolumeClaim {
    let selected = set.spec.as_ref().and_then(|spec| spec.selector.match_labels.clone()).unwrap_or_default();
    let mut claim = claim.clone();
    claim.metadata.labels.get_or_insert_default().extend(selected);
    claim
}

/// A pod with its set and ordinal.
#[derive(Clone, Copy)]
pub(super) struct Holder<'a> {
    pub set: &'a StatefulSet,
    pub spec: &'a StatefulSetSpec,
    pub pod: &'a PodView,
    pub ordinal: i64,
    /// The pod's ordinal is outside the set's range, after a scale-down.
    pub condemned: bool,
}

impl Holder<'_> {
    /// Plans the writes for this pod's PVCs. Missing PVCs are created only if `create` is set.
    pub fn writes(self, create: bool, claims: Lookup<'_>) -> Vec<Write> {
        let mut writes = Vec::new();
        for template in self.spec.volume_claim_templates.iter().flatten() {
            let name = name(template, self.set, self.ordinal);
            let Some(claim) = claims(&name) else {
                if create {
                    writes.push(Write::Create(Box::new(self.new_claim(template, name))));
                }
                continue;
            };
            if create && claim.metadata.deletion_timestamp.is_some() {
                writes.push(Write::Wait(name));
                continue;
            }
            let refs = claim.metadata.owner_references.as_deref().unwrap_or_default();
            let others = self.is_controlled_by_others(refs);
            if others && create {
                writes.push(Write::Warn(name));
            }
            if !self.is_settled(refs, others) {
                let mut changed = (*claim).clone();
                changed.metadata.owner_references = Some(self.owners(refs, others));
                writes.push(Write::Update { old: claim, new: Box::new(changed) });
            }
        }
        writes
    }

    /// True if a PVC is still owned by an earlier pod of this name and will be deleted with it. The pod may be created
    /// only after that.
    pub fn is_stale(self, claims: Lookup<'_>) -> bool {
        self.deletes_when_scaled()
            && self.spec.volume_claim_templates.iter().flatten().any(|template| {
                let claim = claims(&name(template, self.set, self.ordinal));
                let refs = claim.as_ref().and_then(|claim| claim.metadata.owner_references.as_deref());
                refs.unwrap_or_default().iter().any(|owner| is_former(owner, &self.of_pod()))
            })
    }

    fn new_claim(self, template: &PersistentVolumeClaim, name: String) -> PersistentVolumeClaim {
        let mut claim = PersistentVolumeClaim { status: None, ..template.clone() };
        claim.metadata.name = Some(name);
        claim.metadata.namespace.clone_from(&self.set.metadata.namespace);
        let refs = template.metadata.owner_references.as_deref().unwrap_or_default();
        let others = self.is_controlled_by_others(refs);
        claim.metadata.owner_references = Some(self.owners(refs, others)).filter(|owners| !owners.is_empty());
        claim
    }

    fn policy(self, of: impl Fn(&str, &str) -> bool) -> bool {
        let policy = self.spec.persistent_volume_claim_retention_policy.as_ref();
        let word = |word: Option<&String>| word.map_or("Retain", String::as_str).to_owned();
        let (scaled, deleted) =
            (policy.and_then(|p| p.when_scaled.as_ref()), policy.and_then(|p| p.when_deleted.as_ref()));
        of(&word(scaled), &word(deleted))
    }

    fn deletes_when_scaled(self) -> bool {
        self.policy(|scaled, _| scaled == "Delete")
    }

    /// Whether the set, and whether the pod, should own the PVCs.
    fn wanted(self) -> (bool, bool) {
        let with_set = self.policy(|_, deleted| deleted == "Delete");
        let with_pod = self.deletes_when_scaled() && self.condemned;
        (with_set && !with_pod, with_pod)
    }

    fn of_set(self) -> OwnerReference {
        controller_reference(self.set)
    }

    fn of_pod(self) -> OwnerReference {
        controller_reference(self.pod)
    }

    fn is_controlled_by_others(self, refs: &[OwnerReference]) -> bool {
        let (set, pod) = (self.of_set(), self.of_pod());
        self.policy(|scaled, deleted| (scaled, deleted) != ("Retain", "Retain"))
            && refs.iter().any(|owner| {
                let ours = is_named(owner, &set) || is_named(owner, &pod);
                if ours { is_former(owner, &set) || is_former(owner, &pod) } else { owner.controller == Some(true) }
            })
    }

    /// True if `refs` match the policy or must be left alone.
    fn is_settled(self, refs: &[OwnerReference], others: bool) -> bool {
        let (set, pod) = (self.of_set(), self.of_pod());
        // Left behind by an earlier set or pod: the garbage collector deals with it.
        if refs.iter().any(|owner| is_former(owner, &set) || is_former(owner, &pod)) {
            return true;
        }
        let owns = |by: &OwnerReference| refs.iter().find(|owner| owner.uid == by.uid);
        let (by_set, by_pod) = (owns(&set), owns(&pod));
        if others {
            return by_set.is_none() && by_pod.is_none();
        }
        let controls = |owner: Option<&OwnerReference>| owner.is_none_or(|owner| owner.controller == Some(true));
        controls(by_set) && controls(by_pod) && (by_set.is_some(), by_pod.is_some()) == self.wanted()
    }

    /// The owner references that should replace `refs`.
    fn owners(self, refs: &[OwnerReference], others: bool) -> Vec<OwnerReference> {
        let (set, pod) = (self.of_set(), self.of_pod());
        let strangers = refs.iter().filter(|owner| !is_named(owner, &set) && !is_named(owner, &pod));
        let mut owners: Vec<OwnerReference> = strangers.cloned().collect();
        let (by_set, by_pod) = self.wanted();
        owners.extend(
            [(by_set, set), (by_pod, pod)].into_iter().filter(|(is, _)| *is && !others).map(|(_, owner)| owner),
        );
        owners
    }
}

/// True if both references name an object of the same kind and name.
fn is_named(owner: &OwnerReference, by: &OwnerReference) -> bool {
    (&owner.api_version, &owner.kind, &owner.name) == (&by.api_version, &by.kind, &by.name)
}

/// True if `owner` names an earlier object that had the kind and name of `by`.
fn is_former(owner: &OwnerReference, by: &OwnerReference) -> bool {
    is_named(owner, by) && owner.uid != by.uid
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn set(scaled: &str, deleted: &str) -> StatefulSet {
        let claim = json!({"metadata": {"name": "data", "labels": {"disk": "fast"}}, "spec": {}, "status": {}});
        let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": {}, "volumeClaimTemplates": [claim],
            "persistentVolumeClaimRetentionPolicy": {"whenScaled": scaled, "whenDeleted": deleted}});
        let metadata = json!({"name": "web", "namespace": "ns", "uid": "set"});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("set")
    }

    /// The writes to a PVC with `owners`, as words: `s`et, `p`od or `o`ther, with `!` if it is another one of that
    /// name and `-` if it does not control.
    fn run(policy: (&str, &str), condemned: bool, owners: Option<&str>) -> String {
        let set = set(policy.0, policy.1);
        let spec = set.spec.as_ref().expect("spec");
        let pod: PodView = serde_json::from_value(json!({"metadata": {"name": "web-0", "uid": "pod"}})).expect("pod");
        let refs = |words: &str| -> Vec<Value> {
            let words = words.split_whitespace().map(|word| {
                let (api, kind, name, uid) = match word.chars().next() {
                    Some('s') => ("apps/v1", "StatefulSet", "web", "set"),
                    Some('p') => ("v1", "Pod", "web-0", "pod"),
                    _ => ("v1", "Other", "x", "x"),
                };
                let uid = if word.contains('!') { "former" } else { uid };
                json!({"apiVersion": api, "kind": kind, "name": name, "uid": uid, "controller": !word.contains('-')})
            });
            words.collect()
        };
        let claim = owners.map(|words| {
            let metadata = json!({"name": "data-web-0", "ownerReferences": refs(words)});
            Arc::new(serde_json::from_value(json!({"metadata": metadata})).expect("claim"))
        });
        let holder = Holder { set: &set, spec, pod: &pod, ordinal: 0, condemned };
        let writes = holder.writes(!condemned, &|name| claim.clone().filter(|_| name == "data-web-0"));
        let show = |claim: &PersistentVolumeClaim| {
            let owners = claim.metadata.owner_references.iter().flatten();
            owners.map(|owner| owner.kind.as_str()).collect::<Vec<_>>().join("+")
        };
        let words = writes.iter().map(|write| match write {
            Write::Create(claim) => format!("create {}", show(claim)),
            Write::Update { new: claim, .. } => format!("update {}", show(claim)),
            Write::Wait(_) => "wait".to_owned(),
            Write::Warn(_) => "warn".to_owned(),
        });
        words.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn pvc_owner_references_follow_retention_policy() {
        let check =
            |policy, condemned, owners, want| assert_eq!(run(policy, condemned, Some(owners)), want, "{owners}");
        let (keep, both) = (("Retain", "Retain"), ("Delete", "Delete"));
        check(keep, false, "", "");
        check(keep, false, "s", "update ");
        check(("Retain", "Delete"), false, "", "update StatefulSet");
        check(("Retain", "Delete"), false, "s", "");
        check(("Retain", "Delete"), false, "s-", "update StatefulSet");
        check(("Delete", "Retain"), false, "", "");
        check(("Delete", "Retain"), true, "", "update Pod");
        check(both, false, "p", "update StatefulSet");
        check(both, true, "s", "update Pod");
        check(both, true, "p", "");
        check(both, false, "s!", "warn");
        check(both, false, "o", "warn");
        check(both, false, "o s", "warn, update Other");
    }

    #[test]
    fn missing_pvc_is_created_with_statefulset_labels() {
        assert_eq!(run(("Retain", "Retain"), false, None), "create ");
        assert_eq!(run(("Retain", "Delete"), false, None), "create StatefulSet");
        assert_eq!(run(("Delete", "Delete"), true, None), "");
        let set = set("Retain", "Retain");
        let spec = set.spec.as_ref().expect("spec");
        let holder = Holder { set: &set, spec, pod: &PodView::default(), ordinal: 4, condemned: false };
        let Some(Write::Create(claim)) = holder.writes(true, &|_| None).pop() else { panic!("nothing is made") };
        assert_eq!(claim.metadata.labels, Some([("disk".to_owned(), "fast".to_owned())].into()));

        let claim = with_selector_labels(&claim, &set);
        let want = json!({"name": "data-web-4", "namespace": "ns", "labels": {"app": "web", "disk": "fast"}});
        assert_eq!(serde_json::to_value(&claim.metadata).expect("json"), want);
        assert_eq!(claim.status, None);
    }

    #[test]
    fn new_pvc_keeps_the_owner_references_of_its_template() {
        let set = set("Retain", "Delete");
        let spec = set.spec.as_ref().expect("spec");
        let holder = Holder { set: &set, spec, pod: &PodView::default(), ordinal: 0, condemned: false };

        for (controller, want) in [(false, "x set"), (true, "x")] {
            let owner = OwnerReference { uid: "x".to_owned(), controller: Some(controller), ..Default::default() };
            let mut template = PersistentVolumeClaim::default();
            template.metadata.owner_references = Some(vec![owner]);
            let owners = holder.new_claim(&template, String::new()).metadata.owner_references.expect("owners");
            assert_eq!(owners.into_iter().map(|owner| owner.uid).collect::<Vec<_>>().join(" "), want);
        }
    }
}
