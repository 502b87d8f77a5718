//! Estimates what a regular expression costs to parse, without parsing it.
//!
//! The `regex` crate expands and case-folds every class before its size limit applies, and cannot be interrupted.
//! The estimate looks at characters only, so no syntax (nested classes, comments) can hide a class from it.

/// Character classes in the regular expressions of a query. Each can take kilobytes before any size limit applies.
const PATTERN_WEIGHT: usize = 4096;

/// The weight of a class that may span all of Unicode under `(?i)`. Folding its case takes up to 10 ms.
const PATTERN_FOLD_WEIGHT: usize = 128;

/// The number of classes in `pattern`. Those that may be case-folded over all of Unicode count [`PATTERN_FOLD_WEIGHT`].
pub(crate) fn weight(pattern: &str) -> usize {
    let (mut properties, mut shorthands, mut sets) = (0, 0, 0);
    // A class can be large only by a negation, an escape or a range beyond ASCII.
    let mut may_be_large = !pattern.is_ascii() || pattern.contains('^');
    let mut bytes = pattern.bytes().peekable();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => {
                let escaped = bytes.next().unwrap_or_default();
                properties += usize::from(b"pP".contains(&escaped));
                shorthands += usize::from(b"dDsSwW".contains(&escaped));
                may_be_large |= b"pPDSWwxuU".contains(&escaped);
            }
            b'[' => sets += 1,
            // An operator within brackets folds its operands.
            b'&' | b'-' | b'~' if sets > 0 && bytes.next_if_eq(&byte).is_some() => sets += 1,
            _ => (),
        }
    }
    let each = if may_be_large && ignores_case(pattern) { PATTERN_FOLD_WEIGHT } else { 1 };
    shorthands + (properties + sets) * each
}

/// Checks the [`weight`] of one pattern, or the sum for a query.
pub(crate) fn check_weight(weight: usize) -> Result<(), String> {
    if weight <= PATTERN_WEIGHT {
        return Ok(());
    }
    let folded = PATTERN_WEIGHT / PATTERN_FOLD_WEIGHT;
    Err(format!("more than {PATTERN_WEIGHT} character classes, or {folded} with (?i); use fewer, or a repetition"))
}

fn ignores_case(pattern: &str) -> bool {
    pattern.split('?').skip(1).any(|rest| {
        let after = rest.trim_start_matches(['i', 'm', 's', 'u', 'x', 'R', 'U', '-']);
        after.starts_with([':', ')']) && rest[..rest.len() - after.len()].contains('i')
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::series::Test;

    #[test]
    fn classes_are_counted_however_they_are_written() {
        for (pattern, expected) in [
            (r"web--1|db\.2|\[a\]|\\w", 0),
            (r"[a-z]+-\d+\pL", 3),
            (r"(?i)[a-z]+-[0-9]+\d", 3),
            (r"(?i)\p{Any}", PATTERN_FOLD_WEIGHT),
            (r"(?si:[a[b\S]])", 2 * PATTERN_FOLD_WEIGHT + 1),
            (r"(?x)( ?i)[a--\x00-\x{10FFFF}]", 2 * PATTERN_FOLD_WEIGHT),
        ] {
            assert_eq!(weight(pattern), expected, "{pattern}");
            assert!(Test::pattern(pattern).is_ok(), "{pattern}");
        }
        let error = Test::pattern(&r"\w".repeat(PATTERN_WEIGHT + 1)).expect_err("too many");
        assert!(error.to_string().contains("character classes"), "{error}");
    }
}
