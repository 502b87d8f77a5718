//! Splits the text of an expression into tokens, with the error texts of upstream's lexer.

use crate::issue::Issues;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// Operators and brackets, and the words `in`, `true`, `false`, `null`.
    Symbol(&'static str),
    Identifier,
    /// `` `a-b` ``
    Escaped,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    End,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Lexeme<'a> {
    pub token: Token,
    pub text: &'a str,
    pub at: u32,
}

/// Longest first.
const SYMBOLS: &[&str] = &[
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "[", "]", "{", "}", "(", ")", ".", ",", "-", "!", "?", ":", "+", "*",
    "/", "%",
];
const WORDS: &[&str] = &["in", "true", "false", "null"];

/// The tokens of `text`, ending with [`Token::End`]. Unrecognized input is reported and skipped.
pub(crate) fn tokens<'a>(text: &'a str, issues: &mut Issues) -> Vec<Lexeme<'a>> {
    let mut lexemes = Vec::new();
    let mut at = 0;
    while at < text.len() {
        let rest = &text[at..];
        let skipped = blank(rest);
        if skipped > 0 {
            at += skipped;
            continue;
        }
        match next(rest) {
            Ok((token, length)) => {
                lexemes.push(Lexeme { token, text: &rest[..length], at: at as u32 });
                at += length;
            }
            Err(length) => {
                let shown = rest[..length].replace('\n', "\\n").replace('\t', "\\t").replace('\r', "\\r");
                issues.push(at as u32, format!("Syntax error: token recognition error at: '{shown}'"));
                at += length;
            }
        }
    }
    lexemes.push(Lexeme { token: Token::End, text: "<EOF>", at: text.len() as u32 });
    lexemes
}

/// Length of the white space or comment at the start.
fn blank(rest: &str) -> usize {
    if rest.starts_with("//") {
        return rest.find('\n').unwrap_or(rest.len());
    }
    rest.bytes().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | 0x0c)).count()
}

/// The token at the start and its length, or the length of the unrecognized input.
fn next(rest: &str) -> Result<(Token, usize), usize> {
    let bytes = rest.as_bytes();
    if let Some(found) = quoted(rest) {
        return found;
    }
    let first = bytes[0];
    if first.is_ascii_digit() || (first == b'.' && bytes.get(1).is_some_and(u8::is_ascii_digit)) {
        return Ok(number(bytes));
    }
    if first.is_ascii_alphabetic() || first == b'_' {
        let length = bytes.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
        let word = WORDS.iter().find(|word| **word == &rest[..length]);
        return Ok((word.map_or(Token::Identifier, |word| Token::Symbol(word)), length));
    }
    if first == b'`' {
        let inside = |byte: &u8| byte.is_ascii_alphanumeric() || b"_.-/ ".contains(byte);
        let length = bytes[1..].iter().take_while(|byte| inside(byte)).count();
        if length > 0 && bytes.get(length + 1) == Some(&b'`') {
            return Ok((Token::Escaped, length + 2));
        }
        return Err(length + 1);
    }
    match SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol)) {
        Some(symbol) => Ok((Token::Symbol(symbol), symbol.len())),
        // Upstream's lexer has consumed one more character by the time it rejects a lone `=`.
        None => Err(character_end(rest, if b"=&|".contains(&first) { 2 } else { 1 })),
    }
}

fn digits(bytes: &[u8]) -> usize {
    bytes.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

fn number(bytes: &[u8]) -> (Token, usize) {
    let unsigned = |length: usize| match bytes.get(length) {
        Some(b'u' | b'U') => (Token::Uint, length + 1),
        _ => (Token::Int, length),
    };
    if bytes.starts_with(b"0x") {
        let length = bytes[2..].iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
        if length > 0 {
            return unsigned(length + 2);
        }
    }
    let whole = digits(bytes);
    let mut length = whole;
    if bytes.get(length) == Some(&b'.') {
        let fraction = digits(&bytes[length + 1..]);
        if fraction > 0 {
            length += 1 + fraction;
        }
    }
    if let Some(b'e' | b'E') = bytes.get(length) {
        let sign = usize::from(matches!(bytes.get(length + 1), Some(b'+' | b'-')));
        let exponent = bytes.get(length + 1 + sign..).map_or(0, digits);
        if exponent > 0 {
            return (Token::Double, length + 1 + sign + exponent);
        }
    }
    if length > whole { (Token::Double, length) } else { unsigned(whole) }
}

/// A string or bytes at the start, with its prefix and quotes. None if there is no quote.
fn quoted(rest: &str) -> Option<Result<(Token, usize), usize>> {
    let bytes = rest.as_bytes();
    let is_bytes = matches!(bytes[0], b'b' | b'B');
    let mut start = usize::from(is_bytes);
    let raw = matches!(bytes.get(start), Some(b'r' | b'R'));
    start += usize::from(raw);
    let quote = *bytes.get(start).filter(|byte| matches!(byte, b'"' | b'\''))?;
    let token = if is_bytes { Token::Bytes } else { Token::String };
    let triple = bytes[start..].starts_with(&[quote; 3]);
    let mut at = start + if triple { 3 } else { 1 };
    while let Some(&byte) = bytes.get(at) {
        match byte {
            b'\\' if !raw => match escape(&bytes[at..]) {
                Ok(length) => at += length,
                Err(wrong) => return Some(Err(character_end(rest, at + wrong + 1))),
            },
            b'\n' | b'\r' if !triple => return Some(Err(at + 1)),
            _ if byte == quote && !triple => return Some(Ok((token, at + 1))),
            _ if byte == quote && bytes[at..].starts_with(&[quote; 3]) => return Some(Ok((token, at + 3))),
            _ => at += 1,
        }
    }
    Some(Err(rest.len()))
}

/// The end of the character that `at` falls into.
fn character_end(text: &str, at: usize) -> usize {
    (at.min(text.len())..=text.len()).find(|end| text.is_char_boundary(*end)).unwrap_or(text.len())
}

/// The length of the escape sequence at the start (a backslash), or the offset of its first invalid byte.
fn escape(bytes: &[u8]) -> Result<usize, usize> {
    let (start, count, allowed): (usize, usize, fn(&u8) -> bool) = match bytes.get(1) {
        Some(b'a' | b'b' | b'f' | b'n' | b'r' | b't' | b'v' | b'"' | b'\'' | b'\\' | b'?' | b'`') => return Ok(2),
        Some(b'x' | b'X') => (2, 2, u8::is_ascii_hexdigit),
        Some(b'u') => (2, 4, u8::is_ascii_hexdigit),
        Some(b'U') => (2, 8, u8::is_ascii_hexdigit),
        Some(b'0'..=b'3') => (2, 2, |byte| (b'0'..=b'7').contains(byte)),
        _ => return Err(1),
    };
    match (start..start + count).find(|at| !bytes.get(*at).is_some_and(allowed)) {
        Some(wrong) => Err(wrong),
        None => Ok(start + count),
    }
}
