//! Estimates what a regular expression costs to parse, without parsing it.
//!
//! The `regex` crate expands and case-folds every class before its size limit applies, and cannot be interrupted.
//! The estimate looks at characters only, so no syntax (nested classes, comments) can hide a class from it.

use crate::limits::{PATTERN_FOLD_WEIGHT, PATTERN_WEIGHT};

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

    #[test]
    fn patterns_stop_exactly_at_their_limits() {
        let is_accepted = |pattern: String| Test::pattern(&pattern).is_ok();
        let around = |limit: usize| [limit - 1, limit, limit + 1];

        let plain = around(PATTERN_WEIGHT).map(|classes| is_accepted("[ab]".repeat(classes)));
        assert_eq!(plain, [true, true, false]);
        let folded = around(PATTERN_WEIGHT / PATTERN_FOLD_WEIGHT);
        assert_eq!(folded.map(|classes| is_accepted(format!("(?i){}", "[äb]".repeat(classes)))), [true, true, false]);

        // The size of a compiled pattern cannot be chosen to the byte.
        assert!(is_accepted("(a{100}){100}".to_owned()));
        assert!(is_accepted(r"\pL{1,63}-0|\pL{1,63}-1".to_owned()), "the common prefix counts once");
        let error = Test::pattern("(a{1000}){1000}").expect_err("too large");
        assert!(matches!(error, regex::Error::CompiledTooBig(crate::limits::PATTERN_BYTES)), "{error}");
    }
}
