//! Finds what a JSON decoder would reject in valid JSON, without recursion and without building a tree.

use super::RESERVED_KEY;

/// Internal. The measures of compact JSON that decoders limit.
#[doc(hidden)]
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Outline {
    /// The deepest nesting of lists and objects.
    pub depth: usize,
    /// The members and elements at all levels, and the document itself.
    pub values: usize,
    /// Whether a member is named [`RESERVED_KEY`], spelled as serde_json writes it.
    pub has_reserved_key: bool,
}

impl Outline {
    pub fn of(json: &[u8]) -> Self {
        let mut outline = Self { values: 1, ..Self::default() };
        let mut depth = 0_usize;
        let mut at = 0;

        while let Some(byte) = json.get(at) {
            match byte {
                b'"' => {
                    let start = at + 1;
                    at = end_of_string(json, start);
                    let is_key = json.get(at + 1) == Some(&b':');
                    outline.has_reserved_key |= is_key && &json[start..at] == RESERVED_KEY.as_bytes();
                }
                b'{' | b'[' => {
                    depth += 1;
                    outline.depth = outline.depth.max(depth);
                    // Each value but the first follows a comma.
                    outline.values += usize::from(!matches!(json.get(at + 1), Some(b'}' | b']')));
                }
                b',' => outline.values += 1,
                b'}' | b']' => depth = depth.saturating_sub(1),
                _ => (),
            }
            at += 1;
        }
        outline
    }
}

/// The offset of the closing quote, or one past the text if there is none.
fn end_of_string(json: &[u8], mut at: usize) -> usize {
    loop {
        match json.get(at) {
            Some(b'"') | None => return at,
            Some(b'\\') => at += 2,
            Some(_) => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(json: &str, depth: usize, has_reserved_key: bool) {
        let outline = Outline::of(json.as_bytes());
        assert_eq!((outline.depth, outline.has_reserved_key), (depth, has_reserved_key));
    }

    #[test]
    fn values_are_counted_at_all_levels() {
        assert_eq!(Outline::of(b"{}").values, 1);
        assert_eq!(Outline::of(br#"{"a":[1,[],{}],"b":",,"}"#).values, 6);
    }

    #[test]
    fn string_content_is_ignored() {
        check(r#"{"a":[{}],"b":[]}"#, 3, false);
        check(r#"{"a":"\"[[[\\","b":[]}"#, 2, false);
        check(r#"{"a":"\"#, 1, false);
        check(&format!(r#"{{"a":"{RESERVED_KEY}"}}"#), 1, false);
        check(&format!(r#"{{"{RESERVED_KEY}":"1"}}"#), 1, true);
    }
}
