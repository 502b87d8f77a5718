//! Lists of completion indexes: `0-3,5,7`.

/// The first and last index of one part of a list.
///
/// # Errors
/// Upstream's message if the part is invalid for a Job with this many completions.
fn interval(part: &str, completions: i64) -> Result<(i64, i64), String> {
    let index = |text: &str| match text.parse::<i64>() {
        Err(_) => Err(format!("cannot convert string to integer for index: {text:?}")),
        Ok(index) if index >= completions => Err(format!("too large index: {text:?}")),
        Ok(index) => Ok(index),
    };
    match part.split('-').collect::<Vec<_>>()[..] {
        [only] => index(only).map(|only| (only, only)),
        [first, last] => {
            let (first, last) = (index(first)?, index(last)?);
            let text = || format!("non-increasing order, previous: {first}, current: {last}");
            if first < last { Ok((first, last)) } else { Err(text()) }
        }
        _ => Err(format!(
            "the fragment {part:?} violates the requirement that an index interval can have at most two parts separated by '-'"
        )),
    }
}

/// The number of indexes in `list`.
///
/// # Errors
/// The list is invalid.
pub(super) fn count(list: &str, completions: i64) -> Result<i64, String> {
    let (mut count, mut previous) = (0, None);
    for part in list.split(',').filter(|_| !list.is_empty()) {
        let (first, last) = interval(part, completions)?;
        if let Some(previous) = previous.filter(|previous| *previous >= first) {
            return Err(format!("non-increasing order, previous: {previous}, current: {first}"));
        }
        count += last - first + 1;
        previous = Some(last);
    }
    Ok(count)
}

/// The first index that is in both lists. Invalid parts are skipped.
pub(super) fn common(a: &str, b: &str, completions: i64) -> Option<i64> {
    let intervals = |list: &str| -> Vec<(i64, i64)> {
        list.split(',').filter_map(|part| interval(part, completions).ok()).collect()
    };
    let (a, b) = (intervals(a), intervals(b));
    let (mut at, mut other) = (0, 0);
    while let (Some(a), Some(b)) = (a.get(at), b.get(other)) {
        if a.0 <= b.1 && b.0 <= a.1 {
            return Some(a.0.max(b.0));
        }
        if a.0 <= b.0 { at += 1 } else { other += 1 }
    }
    None
}
