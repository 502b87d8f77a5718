//! Removes the fields that an applier no longer names and nobody else owns.

use std::borrow::Cow;

use serde_json::Value;

use super::fields::{fields, with_parents, without};
use super::managers::Managers;
use super::set::Set;
use super::types::Invalid;
use super::versions::{Versions, view};

/// Prunes `merged`, an object in `version`. Removes the fields in `last`, the applier's previous set in `last_version`,
/// unless one of `managers` owns them. `managers` includes the applier's new fields.
///
/// # Errors
/// [`Invalid`] if the object is not of its type.
pub fn prune<V: Versions>(
    versions: &V,
    merged: Value,
    version: &str,
    (last, last_version): (&Set<'_>, &str),
    managers: &Managers<'_>,
) -> Result<Value, Invalid> {
    let Some(ty) = versions.root(last_version) else { return Ok(merged) };
    let Some(then) = view(versions, &merged, version, last_version) else { return Ok(merged) };
    let last = with_parents(Some(ty), last);
    let pruned = without(ty, &then, &last)?;
    let (pruned, at) = add_back(versions, &then, pruned, last_version, managers)?;
    let Some(pruned) = view(versions, &pruned, &at, last_version) else { return Ok(merged) };
    // Only fields that the applier owned may be removed; the rest belongs to updaters or to nobody.
    let mut gone = with_parents(Some(ty), &fields(ty, &then)?);
    gone.subtract(&with_parents(Some(ty), &fields(ty, &pruned)?));
    let done = without(ty, &then, &gone.common(&last))?;
    Ok(view(versions, &done, last_version, version).map_or(Value::Null, Cow::into_owned))
}

/// Restores the fields that managers own, one version at a time, starting with `from`. Returns the result and its
/// version.
fn add_back<V: Versions>(
    versions: &V,
    merged: &Value,
    mut pruned: Value,
    from: &str,
    managers: &Managers<'_>,
) -> Result<(Value, String), Invalid> {
    let mut order = vec![from.to_owned()];
    for manager in &managers.list {
        if !order.iter().any(|version| *version == manager.identity.api_version) {
            order.push(manager.identity.api_version.clone().into_owned());
        }
    }
    let mut at = from.to_owned();
    for version in order {
        let Some(ty) = versions.root(&version) else { continue };
        let kept = {
            let (whole, left) = (view(versions, merged, from, &version), view(versions, &pruned, &at, &version));
            let Some((whole, left)) = whole.zip(left) else { continue };
            let at_version = managers.list.iter().filter(|manager| manager.identity.api_version == version);
            let owned = at_version.fold(Set::default(), |all, manager| all.union(manager.fields()));
            let mut gone = with_parents(Some(ty), &fields(ty, &whole)?);
            gone.subtract(&with_parents(Some(ty), &fields(ty, &left)?));
            gone.subtract(&with_parents(Some(ty), &owned));
            without(ty, &whole, &gone)?
        };
        (pruned, at) = (kept, version);
    }
    Ok((pruned, at))
}
