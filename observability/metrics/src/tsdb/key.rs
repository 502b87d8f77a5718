//! Keys: the labels of a series as one run of bytes. Blocks are sorted by them.
//!
//! A key is name, value, name, value and so on, sorted by name, each word followed by a byte that UTF-8 never has.

use super::limits;
use crate::series::{Labels, Matcher, NAME, Test};

pub const END: u8 = 0xff;

/// Appends the key of `labels`. Appends nothing and returns false if they lack a metric name or exceed the limits.
pub fn put(labels: &[(&str, &str)], out: &mut Vec<u8>) -> bool {
    let mut order = [0; limits::LABELS];
    let Some(order) = order.get_mut(..labels.len()) else { return false };
    order.iter_mut().zip(0u8..).for_each(|(slot, index)| *slot = index);
    order.sort_unstable_by_key(|&index| (labels[usize::from(index)].0, index));
    let (start, mut last, mut has_name) = (out.len(), None, false);
    for (name, value) in order.iter().map(|&index| labels[usize::from(index)]) {
        if last.replace(name) == Some(name) || value.is_empty() {
            continue;
        }
        if name.is_empty() || out.len() - start + name.len() + value.len() + 2 > limits::KEY_BYTES {
            out.truncate(start);
            return false;
        }
        has_name |= name == NAME;
        put_word(name, out);
        put_word(value, out);
    }
    if !has_name {
        out.truncate(start);
    }
    has_name
}

pub fn put_word(word: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(word.as_bytes());
    out.push(END);
}

/// Whether [`put`] can have written `key`.
pub fn is_valid(key: &[u8]) -> bool {
    let labels: Vec<_> = pairs(key).map(|(name, value)| (text(name), text(value))).collect();
    let mut again = Vec::with_capacity(key.len());
    put(&labels, &mut again) && again == key
}

/// Names and values in turn, each with its terminator.
pub fn words(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    key.split_inclusive(|&byte| byte == END)
}

/// Each name with its value, both with their terminators.
pub fn pairs(key: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let mut words = words(key);
    std::iter::from_fn(move || words.next().zip(words.next()))
}

/// A word without its terminator; empty if it is not UTF-8.
pub fn text(word: &[u8]) -> &str {
    str::from_utf8(bare(word)).unwrap_or("")
}

fn bare(word: &[u8]) -> &[u8] {
    word.strip_suffix(&[END]).unwrap_or(word)
}

pub fn labels(key: &[u8]) -> Labels {
    pairs(key).map(|(name, value)| (text(name), text(value))).collect()
}

pub fn is_accepted(key: &[u8], matchers: &[Matcher]) -> bool {
    matchers.iter().all(|matcher| {
        let value = pairs(key).find(|(name, _)| bare(name) == matcher.name.as_bytes());
        matcher.accepts(value.map_or("", |(_, value)| text(value)))
    })
}

/// The value that a series must have to be accepted, if there is just one.
pub fn required(matcher: &Matcher) -> Option<&str> {
    match &matcher.test {
        Test::Equals(value) if !matcher.is_negated && !value.is_empty() => Some(value),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_and_key_bytes_stop_exactly_at_their_limits() {
        for size in limits::LABELS - 1..=limits::LABELS + 1 {
            let names: Vec<String> = (1..size).map(|index| format!("l{index}")).collect();
            let labels: Vec<_> = names.iter().map(|name| (name.as_str(), "x")).chain([(NAME, "x")]).collect();
            assert_eq!(put(&labels, &mut Vec::new()), size <= limits::LABELS, "{size}");
        }

        for size in limits::KEY_BYTES - 1..=limits::KEY_BYTES + 1 {
            let mut key = Vec::new();
            let is_accepted = put(&[(NAME, &"x".repeat(size - NAME.len() - 2))], &mut key);
            assert_eq!((is_accepted, key.len()), if size <= limits::KEY_BYTES { (true, size) } else { (false, 0) });
        }
    }
}
