//! Orders a merged list: the patch's order comes first, and the server's applies to elements that the patch does not
//! mention.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

/// The identity of a list element: the text of its merge key, or of the scalar itself.
pub(super) fn identity(item: &Value, merge_key: &str) -> Option<String> {
    let value = if merge_key.is_empty() { item } else { item.get(merge_key)? };
    Some(value.to_string())
}

/// Positions of elements by identity; the first of equal ones counts.
pub(super) fn positions(items: &[Value], merge_key: &str) -> HashMap<String, usize> {
    let mut positions = HashMap::with_capacity(items.len());
    for (index, item) in items.iter().enumerate() {
        if let Some(identity) = identity(item, merge_key) {
            positions.entry(identity).or_insert(index);
        }
    }
    positions
}

/// Orders `merged`. Elements in `patch_order` take that order, the others keep the order of `server`, and the two
/// sequences are interleaved by their positions in `server`.
pub(super) fn normalize(merged: Vec<Value>, patch_order: &[Value], server: &[Value], merge_key: &str) -> Vec<Value> {
    let patch_positions = positions(patch_order, merge_key);
    let server_positions = positions(server, merge_key);
    let position = |item: &Value, by_identity: &HashMap<String, usize>| {
        identity(item, merge_key).and_then(|identity| by_identity.get(&identity).copied())
    };
    let (mut named, mut others): (Vec<Value>, Vec<Value>) =
        merged.into_iter().partition(|item| position(item, &patch_positions).is_some());
    named.sort_by_cached_key(|item| position(item, &patch_positions));
    // Elements unknown to the server's order (there are none unless the patch added them) stay behind.
    others.sort_by_cached_key(|item| position(item, &server_positions).unwrap_or(usize::MAX));
    let with_position =
        |items: Vec<Value>| items.into_iter().map(|item| (position(&item, &server_positions), item)).collect();
    interleave(with_position(others), with_position(named))
}

/// Interleaves two sequences of elements with positions. An element of `left` comes first only if both heads have a
/// position and its own is smaller.
fn interleave(left: Vec<(Option<usize>, Value)>, right: Vec<(Option<usize>, Value)>) -> Vec<Value> {
    let mut interleaved = Vec::with_capacity(left.len() + right.len());
    let mut left = left.into_iter().peekable();
    let mut right = right.into_iter().peekable();
    loop {
        let take_left = match (left.peek(), right.peek()) {
            (None, None) => return interleaved,
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (Some((l, _)), Some((r, _))) => matches!((l, r), (Some(l), Some(r)) if l < r),
        };
        interleaved.extend(if take_left { left.next() } else { right.next() }.map(|(_, item)| item));
    }
}

/// Whether the elements of `patch` that are not directives appear in `patch_order` in the same relative order.
pub(super) fn agrees(patch: &[Value], patch_order: &[Value], merge_key: &str) -> bool {
    let mut patch_order = patch_order.iter().map(|item| identity(item, merge_key));
    patch.iter().map(|item| identity(item, merge_key)).all(|wanted| patch_order.any(|item| item == wanted))
}

/// Each scalar once, the first occurrence kept.
pub(super) fn deduplicate(items: Vec<Value>) -> Vec<Value> {
    let mut seen = HashSet::new();
    items.into_iter().filter(|item| seen.insert(item.to_string())).collect()
}
