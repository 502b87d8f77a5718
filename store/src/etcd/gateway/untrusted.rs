//! Parses a client's JSON within serde_json's depth limit.

use std::io;

use serde_json::{Deserializer, Error, Value};

/// serde_json parses the string under this key as JSON with a new depth count, so nested ones overflow the stack.
const RESERVED_KEY: &str = "$serde_json::private::RawValue";
/// The key in quotes, with a six-byte escape for each character.
const LONGEST_SPELLING: usize = 6 * RESERVED_KEY.len() + 2;

pub(super) fn parse(text: &[u8]) -> Result<Value, Error> {
    // Keys and values are base64, so nearly no request has either byte, and searching for one is fast.
    let may_have_key = text.contains(&b'$') || text.contains(&b'\\');
    if may_have_key && (0..text.len()).any(|at| text[at] == b'"' && starts_with_reserved_key(&text[at..])) {
        return Err(Error::io(io::Error::other(format!("the string {RESERVED_KEY:?} is reserved"))));
    }
    serde_json::from_slice(text)
}

fn starts_with_reserved_key(text: &[u8]) -> bool {
    if !text.starts_with(b"\"$") && !text.starts_with(b"\"\\u0024") {
        return false;
    }
    let head = &text[..text.len().min(LONGEST_SPELLING)];
    let string = Deserializer::from_slice(head).into_iter::<String>().next();
    matches!(string, Some(Ok(string)) if string == RESERVED_KEY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_key_is_rejected_in_any_spelling() {
        let escapes: Vec<String> = RESERVED_KEY.bytes().map(|byte| format!("\\u{byte:04x}")).collect();
        for key in [RESERVED_KEY.to_owned(), escapes.concat()] {
            assert!(parse(format!(r#"{{"{key}": "1"}}"#).as_bytes()).is_err(), "{key}");
        }
        assert!(parse(br#"{"password": "$secret"}"#).is_ok());
    }
}
