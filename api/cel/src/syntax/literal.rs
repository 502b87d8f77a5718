//! The values of literals: quotes, escapes, numbers.

/// The content of a string or bytes literal. `text` includes prefix and quotes. The lexer has checked the form of
/// escapes.
pub(super) fn unquote(text: &str, is_bytes: bool) -> Result<Vec<u8>, &'static str> {
    let text = if is_bytes { &text[1..] } else { text };
    let plain = text.strip_prefix(['r', 'R']);
    let quoted = plain.unwrap_or(text);
    let quotes = if quoted.len() >= 6 && (quoted.starts_with("\"\"\"") || quoted.starts_with("'''")) { 3 } else { 1 };
    let inside = &quoted[quotes..quoted.len() - quotes];
    // Line endings within a literal are normalized to `\n`.
    let inside =
        if inside.contains('\r') { inside.replace("\r\n", "\n").replace('\r', "\n") } else { inside.to_owned() };
    if plain.is_some() || !inside.contains('\\') {
        return Ok(inside.into_bytes());
    }
    unescape(&inside, is_bytes)
}

fn unescape(text: &str, is_bytes: bool) -> Result<Vec<u8>, &'static str> {
    let mut out = Vec::with_capacity(text.len());
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            continue;
        }
        let kind = characters.next().ok_or("unable to unescape string, found '\\' as last character")?;
        let (start, base, count) = match kind {
            'x' | 'X' => (0, 16, 2),
            'u' | 'U' if is_bytes => return Err("unable to unescape string"),
            'u' => (0, 16, 4),
            'U' => (0, 16, 8),
            '0'..='3' => (kind as u32 - '0' as u32, 8, 2),
            _ => {
                out.push(simple(kind).ok_or("unable to unescape string")?);
                continue;
            }
        };
        let mut code = start;
        for _ in 0..count {
            let digit = characters.next().and_then(|digit| digit.to_digit(base)).ok_or("unable to unescape string")?;
            code = code.wrapping_mul(base) + digit;
        }
        if is_bytes {
            out.push(code as u8);
        } else {
            let character = char::from_u32(code).ok_or("invalid unicode code point")?;
            out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
    Ok(out)
}

fn simple(kind: char) -> Option<u8> {
    Some(match kind {
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' | '\'' | '"' | '`' | '?' => kind as u8,
        _ => return None,
    })
}

/// `text` has an optional minus, and the suffix of unsigned literals is gone.
pub(super) fn int(text: &str) -> Option<i64> {
    let (sign, digits) = text.strip_prefix('-').map_or(("", text), |digits| ("-", digits));
    match digits.strip_prefix("0x") {
        Some(digits) => i64::from_str_radix(&format!("{sign}{digits}"), 16).ok(),
        None => text.parse().ok(),
    }
}

pub(super) fn uint(text: &str) -> Option<u64> {
    match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}
