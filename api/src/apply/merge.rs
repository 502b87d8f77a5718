//! Merges an applied configuration into an object: the fields that it names are set, and all others stay.
//!
//! List elements that the configuration names take its order; the others stay near their old position.

use serde_json::Value;

use super::element::Element;
use super::types::{Invalid, Type, element_of};

/// Merges `config` into `live`; both are of type `ty`.
///
/// # Errors
/// [`Invalid`] if elements of an associative list cannot be told apart.
pub fn merge<T: Type>(ty: T, live: Value, config: &Value) -> Result<Value, Invalid> {
    match (live, config) {
        (Value::Object(mut live), Value::Object(config)) if ty.shape().has_members() => {
            for (name, wanted) in config {
                let Some(member) = ty.member(name) else { continue };
                match live.get_mut(name) {
                    Some(present) => *present = merge(member.ty, present.take(), wanted)?,
                    None => drop(live.insert(name.clone(), wanted.clone())),
                }
            }
            Ok(Value::Object(live))
        }
        (Value::Array(live), Value::Array(config)) if ty.shape().has_elements() => {
            elements(ty, live, config).map(Value::Array)
        }
        // Null clears a value, but not the contents of a granular map or list, which others may own.
        (Value::Object(live), Value::Null) if ty.shape().has_members() && !live.is_empty() => Ok(Value::Object(live)),
        (Value::Array(live), Value::Null) if ty.shape().has_elements() && !live.is_empty() => Ok(Value::Array(live)),
        (_, config) => Ok(config.clone()),
    }
}

/// The position of an element in the live list.
#[derive(Clone, Copy, PartialEq)]
enum Position {
    Nowhere,
    At(usize),
    /// Several elements have this key, so none of them is merged.
    Ambiguous,
}

fn elements<T: Type>(list: T, live: Vec<Value>, config: &[Value]) -> Result<Vec<Value>, Invalid> {
    let numbered = number(list, &live, config)?;
    let (old, new) = numbered.split_at(live.len());
    let mut positions = vec![Position::Nowhere; numbered.len()];
    for (at, number) in old.iter().enumerate() {
        positions[*number] =
            if positions[*number] == Position::Nowhere { Position::At(at) } else { Position::Ambiguous };
    }
    let mut named = vec![false; numbered.len()];
    new.iter().for_each(|number| named[*number] = true);
    let mut merged = vec![false; numbered.len()];
    let mut shared = new.iter().copied().filter(|number| positions[*number] != Position::Nowhere);
    let mut next = shared.next();

    let mut items: Vec<Option<Value>> = live.into_iter().map(Some).collect();
    let mut out = Vec::with_capacity(items.len().max(config.len()));
    let (mut left, mut right) = (0, 0);
    while left < old.len() || right < new.len() {
        if let Some(number) = old.get(left).copied() {
            let same = new.get(right) == Some(&number);
            if !same && named[number] && right < new.len() && next.is_some_and(|next| next != number) {
                // Named by the configuration, but not next in its order: it is emitted when its turn comes.
                left += 1;
                continue;
            }
            if !named[number] {
                out.extend(items[left].take());
                left += 1;
                continue;
            }
            if same || merged[number] {
                left += 1;
            }
        }
        let Some(number) = new.get(right).copied() else { continue };
        merged[number] = true;
        let present = match positions[number] {
            Position::At(at) => items[at].take(),
            Position::Nowhere | Position::Ambiguous => None,
        };
        out.push(match present {
            Some(present) => merge(list.element(), present, &config[right])?,
            None => config[right].clone(),
        });
        right += 1;
        if next == Some(number) {
            next = shared.next();
        }
    }
    Ok(out)
}

/// Numbers the elements of `live`, then of `config`. Elements with the same identity get the same number.
fn number<T: Type>(list: T, live: &[Value], config: &[Value]) -> Result<Vec<usize>, Invalid> {
    let mut found: Vec<(Element<'_>, usize)> = Vec::with_capacity(live.len() + config.len());
    for (at, item) in live.iter().chain(config).enumerate() {
        found.push((element_of(list, item)?, at));
    }
    found.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut numbers = vec![0; found.len()];
    let mut number = 0;
    for (index, (element, at)) in found.iter().enumerate() {
        if index > 0 && found[index - 1].0 != *element {
            number += 1;
        }
        numbers[*at] = number;
    }
    Ok(numbers)
}
