//! Migration from client-side to server-side apply. kubectl's last-applied annotation shows which fields are kubectl's,
//! although another manager name owns them.

use serde_json::Value;

use super::check::check;
use super::compare::compare;
use super::configuration::Applied;
use super::conflict::Conflict;
use super::fields::fields;
use super::types::Type;
use super::update::Writer;
use crate::codec::parse_untrusted;
use crate::limits;
use crate::meta::{Meta, MetaMut};
use crate::tree;

pub const ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The only manager that takes over its client-side fields. Users opt out by naming another field manager.
const KUBECTL: &str = "kubectl";

/// The conflicts that remain for `writer`; `None` if all are about fields that its last client-side apply set and that
/// have not changed since.
pub fn ignore_client_side<'a, T: Type>(
    ty: T,
    live: &Value,
    writer: &Writer<'_>,
    mut conflicts: Vec<Conflict<'a>>,
) -> Option<Vec<Conflict<'a>>> {
    let last = Meta::of(live).annotation(ANNOTATION).filter(|text| writer.manager == KUBECTL && !text.is_empty());
    let Some(last) = last.and_then(|text| parse_untrusted(text.as_bytes()).ok()) else { return Some(conflicts) };
    if tree::text(&last, "/apiVersion") != writer.api_version || check(ty, &last).is_err() {
        return Some(conflicts);
    }
    let (Ok(mut own), Ok(changes)) = (fields(ty, &last), compare(ty, &last, live)) else { return Some(conflicts) };
    for changed in [&changes.modified, &changes.added, &changes.removed] {
        own.subtract(changed);
    }
    for conflict in &mut conflicts {
        conflict.fields.subtract(&own);
    }
    conflicts.retain(|conflict| !conflict.fields.is_empty());
    (!conflicts.is_empty()).then_some(conflicts)
}

/// Updates the annotation if the object has one, so that client-side apply still works later.
pub fn renew(applied: &mut Applied, live: &Value, config: &Value, writer: &Writer<'_>) {
    let object = applied.object.as_ref().unwrap_or(live);
    let has = Meta::of(object).annotation(ANNOTATION).is_some_and(|text| !text.is_empty());
    if writer.manager != KUBECTL || !has {
        return;
    }
    let mut config = config.clone();
    if let Some(annotations) = config.pointer_mut("/metadata/annotations") {
        tree::remove(annotations, ANNOTATION);
    }
    config.sort_all_objects();
    let text = escaped(&config.to_string());
    let mut object = object.clone();
    MetaMut::of(&mut object).set_annotation(ANNOTATION, &text);
    let sizes = tree::entries(&object, "/metadata/annotations").map(|(k, v)| k.len() + v.as_str().map_or(0, str::len));
    if sizes.sum::<usize>() > limits::ANNOTATIONS_BYTES
        && let Some(annotations) = object.pointer_mut("/metadata/annotations")
    {
        tree::remove(annotations, ANNOTATION);
    }
    if object != *live {
        applied.object = Some(object);
    }
}

/// JSON text as Go's encoder writes it: safe inside HTML, one line.
fn escaped(json: &str) -> String {
    let mut out = String::with_capacity(json.len() + 1);
    for character in json.chars() {
        match character {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => out.push_str(&format!("\\u{:04x}", u32::from(character))),
            other => out.push(other),
        }
    }
    out.push('\n');
    out
}
