//! The PromQL lexer. Keywords stay plain words, since most of them can also name a metric.

use super::{Error, Result, limits};
use crate::series::Millis;

/// Operators and punctuation, longer ones before their prefixes.
const SIGNS: [&str; 24] = [
    "==", "!=", "<=", ">=", "=~", "!~", "=", "<", ">", "+", "-", "*", "/", "%", "^", "(", ")", "{", "}", "[", "]", ",",
    ":", "@",
];

/// Duration units, in the order in which a duration must list them.
const UNITS: [(&str, Millis); 7] = [
    ("y", 31_536_000_000),
    ("w", 604_800_000),
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1000),
    ("ms", 1),
];

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Token<'a> {
    Word(&'a str),
    /// A number, or a duration in seconds.
    Number(f64),
    Text(String),
    Sign(&'static str),
    End,
}

/// The tokens, each with the offset of its first byte. The last is [`Token::End`].
pub(super) fn tokens(query: &str) -> Result<Vec<(usize, Token<'_>)>> {
    if query.len() > limits::QUERY_BYTES {
        return Err(error(query, 0, format!("query is longer than {} bytes", limits::QUERY_BYTES)));
    }
    let (mut tokens, mut rest, mut is_in_brackets) = (Vec::new(), query, false);
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\n', '\r']);
        let at = query.len() - rest.len();
        if rest.starts_with('#') {
            rest = rest.trim_start_matches(|c| c != '\n' && c != '\r');
            continue;
        }
        if tokens.len() > limits::TOKENS {
            return Err(error(query, at, format!("query has more than {} tokens", limits::TOKENS)));
        }
        let (token, length) = token(rest, is_in_brackets).map_err(|what| error(query, at, what))?;
        match token {
            Token::Sign(sign @ ("[" | "]")) => is_in_brackets = sign == "[",
            Token::End => {
                tokens.push((at, token));
                return Ok(tokens);
            }
            _ => (),
        }
        tokens.push((at, token));
        rest = &rest[length..];
    }
}

pub(super) fn error(query: &str, at: usize, what: String) -> Error {
    let before = &query[..at];
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    Error::Parse { line: before.matches('\n').count() + 1, column, what }
}

/// Reads one token. A colon is part of a name, except between brackets, where it precedes the step of a subquery.
fn token(rest: &str, is_in_brackets: bool) -> Result<(Token<'_>, usize), String> {
    let Some(first) = rest.chars().next() else { return Ok((Token::End, 0)) };
    let begins_word = |c: char| c.is_alphabetic() || c == '_' || (c == ':' && !is_in_brackets);
    if begins_word(first) {
        let length = rest.find(|c: char| !begins_word(c) && !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        Ok((Token::Word(&rest[..length]), length))
    } else if first.is_ascii_digit() || first == '.' {
        let text = &rest[..number_length(rest.as_bytes())];
        let value = number(text).ok_or_else(|| format!("bad number or duration syntax: {text:?}"))?;
        Ok((Token::Number(value), text.len()))
    } else if matches!(first, '"' | '\'' | '`') {
        quoted(rest.as_bytes()).map(|(text, length)| (Token::Text(text), length)).map_err(str::to_owned)
    } else {
        let sign = SIGNS.iter().find(|sign| rest.starts_with(**sign));
        sign.map(|sign| (Token::Sign(sign), sign.len())).ok_or_else(|| format!("unexpected character {first:?}"))
    }
}

fn number_length(bytes: &[u8]) -> usize {
    let is_hex = matches!(bytes, [b'0', b'x' | b'X', ..]);
    let belongs = |index: usize| match bytes[index] {
        b'+' | b'-' => !is_hex && matches!(bytes[index - 1], b'e' | b'E'),
        byte => byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_'),
    };
    (1..bytes.len()).find(|index| !belongs(*index)).unwrap_or(bytes.len())
}

fn number(text: &str) -> Option<f64> {
    if let Some(millis) = duration(text) {
        return Some(millis as f64 / 1000.0);
    }
    if text.ends_with('_') || ["__", "_.", "._"].iter().any(|pair| text.contains(pair)) {
        return None;
    }
    let digits = text.replace('_', "").to_ascii_lowercase();
    if let Some(hex) = digits.strip_prefix("0x") {
        return i64::from_str_radix(hex, 16).ok().map(|value| value as f64);
    }
    let octal = digits.strip_prefix('0').and_then(|octal| i64::from_str_radix(octal, 8).ok());
    octal.map(|value| value as f64).or_else(|| digits.parse().ok().filter(|value: &f64| value.is_finite()))
}

/// Reads a duration such as `1h30m`.
pub(crate) fn duration(text: &str) -> Option<Millis> {
    let (mut rest, mut units, mut sum) = (text, UNITS.iter(), 0_i64);
    loop {
        let (count, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let (unit, after) = after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        let (_, millis) = units.find(|(name, _)| *name == unit)?;
        sum = sum.checked_add(count.parse::<i64>().ok()?.checked_mul(*millis)?)?;
        if after.is_empty() {
            return (sum <= limits::DURATION).then_some(sum);
        }
        rest = after;
    }
}

/// A string with the escapes of Go, and its length with the quotes.
fn quoted(bytes: &[u8]) -> Result<(String, usize), &'static str> {
    let (quote, mut text, mut index) = (bytes[0], Vec::new(), 1);
    loop {
        let byte = bytes.get(index).filter(|byte| **byte != b'\n' || quote == b'`');
        index += 1;
        match *byte.ok_or("unterminated quoted string")? {
            byte if byte == quote => return Ok((String::from_utf8(text).map_err(|_| "string is not UTF-8")?, index)),
            b'\\' if quote != b'`' => {
                index += escape(&bytes[index..], quote, &mut text).ok_or("unknown escape sequence in string")?;
            }
            byte => text.push(byte),
        }
    }
}

/// Appends the value of the escape sequence after a backslash, and returns its length.
fn escape(bytes: &[u8], quote: u8, text: &mut Vec<u8>) -> Option<usize> {
    let first = *bytes.first()?;
    let (digits, radix) = match first {
        b'0'..=b'7' => (0..3, 8),
        b'x' => (1..3, 16),
        b'u' => (1..5, 16),
        b'U' => (1..9, 16),
        _ => {
            let named = b"abfnrtv\\".iter().position(|name| *name == first).map(|at| b"\x07\x08\x0c\n\r\t\x0b\\"[at]);
            text.push(named.or((first == quote).then_some(quote))?);
            return Some(1);
        }
    };
    let mut values = bytes.get(digits.clone())?.iter().map(|digit| char::from(*digit).to_digit(radix));
    let code = values.try_fold(0, |code, digit| Some(code * radix + digit?))?;
    match first {
        b'u' | b'U' => text.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes()),
        _ => text.push(u8::try_from(code).ok()?),
    }
    Some(digits.end)
}
