//! The status of a CRD: its accepted names and its conditions, such as `NamesAccepted` and `Established`.
//!
//! Names are accepted first come, first served within a group. [`status`] is a function of the CRD and of the names
//! that are taken. The server calls it whenever either changes, for one CRD at a time, and stores the result.

use std::collections::HashSet;

use jiff::Timestamp;
use pintle_api::meta::format_time;
use pintle_api::status::aggregate;
use pintle_api::tree;
use serde_json::{Map, Value, json};

use crate::approval::{self, Approval};
use crate::lazy_path::LazyPath;
use crate::schema::Schema;
use crate::validate::{is_certificate_bundle, structural_errors};

/// The names in use by the CRDs of one group: plural, singular and short names; kinds and list kinds.
#[derive(Clone, Debug, Default)]
pub struct Taken {
    resources: HashSet<String>,
    kinds: HashSet<String>,
}

impl Taken {
    /// Collects the accepted names of the CRDs in `group`.
    pub fn of<'a>(group: &str, crds: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut taken = Self::default();
        for crd in crds.into_iter().filter(|one| tree::text(one, "/spec/group") == group) {
            taken.add(tree::at(crd, "/status").unwrap_or(&Value::Null));
        }
        taken
    }

    /// Adds the accepted names from a CRD's status.
    pub fn add(&mut self, status: &Value) {
        let name = |key: &str| tree::text(status, &format!("/acceptedNames/{key}")).to_owned();
        let short = tree::list(status, "/acceptedNames/shortNames").iter().filter_map(Value::as_str);
        self.resources.extend([name("plural"), name("singular")]);
        self.resources.extend(short.map(str::to_owned));
        self.kinds.extend([name("kind"), name("listKind")]);
    }
}

/// Whether the condition of this type is `True`.
pub fn is_true(crd: &Value, ty: &str) -> bool {
    find(tree::list(crd, "/status/conditions"), ty).is_some_and(|found| tree::text(found, "/status") == "True")
}

fn find<'a>(conditions: &'a [Value], ty: &str) -> Option<&'a Value> {
    conditions.iter().find(|condition| tree::text(condition, "/type") == ty)
}

/// A condition without its transition time.
struct Condition {
    ty: &'static str,
    status: &'static str,
    reason: &'static str,
    message: String,
}

/// The new `status` of a CRD, or `None` if nothing changes. `taken` holds the names of all CRDs of its group, including
/// its own.
///
/// `served` means that the server already handles requests for the resource. Only then is the CRD `Established`, so a
/// client that waits for the condition is never too early.
pub fn status(crd: &Value, taken: &Taken, served: bool, now: Timestamp) -> Option<Value> {
    let old = crd.get("status").cloned().unwrap_or_else(|| json!({}));
    let mut conditions = tree::list(&old, "/conditions").to_vec();
    let spec = tree::at(crd, "/spec/names").cloned().unwrap_or_default();
    let accepted = tree::at(&old, "/acceptedNames").cloned().unwrap_or_default();
    let mut names = accepted.clone();
    if spec != accepted {
        let condition;
        (names, condition) = accept(&spec, &accepted, taken);
        set(&mut conditions, condition, now);
    }
    established(crd, &mut conditions, served, now);
    match not_structural(crd) {
        Some(condition) => set(&mut conditions, condition, now),
        None => conditions.retain(|condition| tree::text(condition, "/type") != "NonStructuralSchema"),
    }
    approval(crd).into_iter().for_each(|condition| set(&mut conditions, condition, now));
    let mut new = old.clone();
    tree::set(&mut new, "conditions", conditions);
    tree::set(&mut new, "acceptedNames", names);
    (new != old).then_some(new)
}

/// Computes the accepted names and the `NamesAccepted` condition. A name that conflicts with another CRD keeps its
/// previous value.
fn accept(spec: &Value, accepted: &Value, taken: &Taken) -> (Value, Condition) {
    let mut names = accepted.as_object().cloned().unwrap_or_else(Map::new);
    let mut conflict = None;
    let in_use = |name: &str, own: &str, used: &HashSet<String>| {
        (name != own && used.contains(name)).then(|| format!("{name:?} is already in use"))
    };
    let mut resolve =
        |key: &str, reason: &'static str, wrong: Option<String>, names: &mut Map<String, Value>| match wrong {
            Some(message) => conflict = Some((reason, message)),
            None => match spec.get(key) {
                Some(name) => drop(names.insert(key.to_owned(), name.clone())),
                None => drop(names.shift_remove(key)),
            },
        };
    let text = |names: &Value, key: &str| names.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
    for (key, reason) in [("plural", "PluralConflict"), ("singular", "SingularConflict")] {
        resolve(key, reason, in_use(&text(spec, key), &text(accepted, key), &taken.resources), &mut names);
    }
    let own: HashSet<&str> = tree::list(accepted, "/shortNames").iter().filter_map(Value::as_str).collect();
    let short = tree::list(spec, "/shortNames").iter().filter_map(Value::as_str);
    let mut wrong: Vec<String> =
        short.filter(|name| !own.contains(name)).filter_map(|name| in_use(name, "", &taken.resources)).collect();
    wrong.dedup();
    let wrong = match wrong.as_slice() {
        [] => None,
        [one] => Some(one.clone()),
        _ => Some(format!("[{}]", wrong.join(", "))),
    };
    resolve("shortNames", "ShortNamesConflict", wrong, &mut names);
    for (key, reason) in [("kind", "KindConflict"), ("listKind", "ListKindConflict")] {
        resolve(key, reason, in_use(&text(spec, key), &text(accepted, key), &taken.kinds), &mut names);
    }
    resolve("categories", "", None, &mut names);
    let (status, (reason, message)) = match conflict {
        Some(conflict) => ("False", conflict),
        None => ("True", ("NoConflicts", "no conflicts found".to_owned())),
    };
    (Value::Object(names), Condition { ty: "NamesAccepted", status, reason, message })
}

/// Sets the `Established` condition. Once true it stays true, even if names conflict later.
fn established(crd: &Value, conditions: &mut Vec<Value>, served: bool, now: Timestamp) {
    let is = |conditions: &[Value], ty: &str| {
        find(conditions, ty).is_some_and(|found| tree::text(found, "/status") == "True")
    };
    if is(conditions, "Established") {
        return;
    }
    let bundle = tree::text(crd, "/spec/conversion/webhook/clientConfig/caBundle");
    let (status, reason, message) = if !is(conditions, "NamesAccepted") {
        if find(conditions, "Established").is_some() {
            return;
        }
        ("False", "NotAccepted", "not all names are accepted")
    } else if !served {
        ("False", "Installing", "the initial names have been accepted")
    } else if !is_certificate_bundle(bundle) {
        ("False", "InvalidCABundle", "The conversion webhook CABundle is invalid")
    } else {
        ("True", "InitialNamesAccepted", "the initial names have been accepted")
    };
    set(conditions, Condition { ty: "Established", status, reason, message: message.to_owned() }, now);
}

/// The `NonStructuralSchema` condition: CRDs stored by older servers may have non-structural schemas.
fn not_structural(crd: &Value) -> Option<Condition> {
    let ty = "NonStructuralSchema";
    let mut errors = Vec::new();
    if tree::flag(crd, "/spec/preserveUnknownFields") {
        let path = LazyPath::Root("spec.preserveUnknownFields").path();
        errors.push(pintle_api::status::FieldError::invalid(&path, true, "must be false"));
    }
    let versions = LazyPath::Root("spec.versions");
    for (index, version) in tree::list(crd, "/spec/versions").iter().enumerate() {
        let Some(schema) = tree::at(version, "/schema/openAPIV3Schema") else { continue };
        if let Err(error) = Schema::compile(schema) {
            let name = tree::text(version, "/name");
            let message = format!("failed to check validation schema for version {name}: {error}");
            return Some(Condition { ty, status: "Unknown", reason: "StructuralError", message });
        }
        let at = versions.index(index);
        errors.extend(structural_errors(schema, &at.child("schema").child("openAPIV3Schema")));
    }
    let message = (!errors.is_empty()).then(|| aggregate(&errors))?;
    Some(Condition { ty, status: "True", reason: "Violations", message })
}

fn approval(crd: &Value) -> Option<Condition> {
    if !approval::is_protected(crd) {
        return None;
    }
    let (state, message) = approval::of(crd);
    let (status, reason) = match state {
        Approval::Invalid => ("False", "InvalidAnnotation"),
        Approval::Missing => ("False", "MissingAnnotation"),
        Approval::Approved => ("True", "ApprovedAnnotation"),
        Approval::Bypassed => ("False", "UnapprovedAnnotation"),
    };
    Some(Condition { ty: "KubernetesAPIApprovalPolicyConformant", status, reason, message })
}

/// Adds or replaces a condition. Its transition time changes only with its status.
fn set(conditions: &mut Vec<Value>, new: Condition, now: Timestamp) {
    let old = conditions.iter_mut().find(|condition| tree::text(condition, "/type") == new.ty);
    let same = old.as_deref().filter(|old| tree::text(old, "/status") == new.status);
    let time = same
        .and_then(|old| tree::some_text(old, "/lastTransitionTime"))
        .map_or_else(|| format_time(now), str::to_owned);
    let new = json!({
        "type": new.ty, "status": new.status, "lastTransitionTime": time, "reason": new.reason, "message": new.message,
    });
    match old {
        Some(old) => *old = new,
        None => conditions.push(new),
    }
}
