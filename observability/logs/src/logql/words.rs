//! Parses and quotes LogQL literals: strings, durations and byte sizes. Pure.

use crate::batch::Nanos;

pub(crate) const SECOND: Nanos = 1_000_000_000;
const DAY: Nanos = 86_400 * SECOND;
const TIME_UNITS: [(&str, Nanos); 11] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", SECOND),
    ("m", 60 * SECOND),
    ("h", 3_600 * SECOND),
    ("d", DAY),
    ("w", 7 * DAY),
    ("y", 365 * DAY),
];
/// Escape sequences: the character after the backslash, and the byte it stands for.
const ESCAPES: [(char, u8); 9] =
    [('"', b'"'), ('\\', b'\\'), ('n', 10), ('r', 13), ('t', 9), ('a', 7), ('b', 8), ('f', 12), ('v', 11)];

/// Quotes `text` as a LogQL string.
pub fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for letter in text.chars() {
        match ESCAPES.iter().find(|(_, byte)| char::from(*byte) == letter) {
            Some((escape, _)) => quoted.extend(['\\', *escape]),
            None if letter.is_control() => quoted += &format!("\\u{:04x}", u32::from(letter)),
            None => quoted.push(letter),
        }
    }
    quoted + "\""
}

/// Parses the string that `text` begins with, in quotes with Go's escapes or in backticks, and returns it with the rest
/// of `text`.
pub(super) fn unquote(text: &str) -> Option<(String, &str)> {
    if let Some(raw) = text.strip_prefix('`') {
        return raw.split_once('`').map(|(string, rest)| (string.to_owned(), rest));
    }
    let (mut rest, mut bytes) = (text.strip_prefix('"')?, Vec::new());
    loop {
        let (plain, special) = rest.split_at(rest.find(['"', '\\'])?);
        bytes.extend_from_slice(plain.as_bytes());
        rest = &special[1..];
        if special.starts_with('"') {
            return Some((String::from_utf8(bytes).ok()?, rest));
        }
        let escape = rest.chars().next()?;
        let (digits, radix) = match escape {
            'x' => (1..3, 16),
            'u' => (1..5, 16),
            'U' => (1..9, 16),
            '0'..='7' => (0..3, 8),
            _ => {
                bytes.push(ESCAPES.iter().find(|(letter, _)| *letter == escape)?.1);
                rest = &rest[1..];
                continue;
            }
        };
        let code =
            rest.get(digits.clone())?.chars().try_fold(0, |code, digit| Some(code * radix + digit.to_digit(radix)?))?;
        match escape {
            'u' | 'U' => bytes.extend_from_slice(char::from_u32(code)?.encode_utf8(&mut [0; 4]).as_bytes()),
            _ => bytes.push(u8::try_from(code).ok()?),
        }
        rest = &rest[digits.end..];
    }
}

/// Reads a duration such as `90s`, `1h30m`, `1.5h` or `7d`. It has no sign, and only `0` needs no unit.
pub fn duration(text: &str) -> Option<Nanos> {
    if text == "0" {
        return Some(0);
    }
    let (mut rest, mut sum) = (text, 0i64);
    loop {
        let (number, after) = split_where(rest, |letter| !is_of_number(letter));
        let (unit, after) = split_where(after, is_of_number);
        sum = sum.checked_add(scaled(number, TIME_UNITS.iter().find(|(name, _)| *name == unit)?.1)?)?;
        rest = after;
        if rest.is_empty() {
            return Some(sum);
        }
    }
}

/// An unsigned decimal number times `unit`, in integers: a float would lose the nanoseconds of a timestamp.
pub(crate) fn scaled(number: &str, unit: Nanos) -> Option<Nanos> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = || whole.bytes().chain(fraction.bytes());
    if digits().next().is_none() || !digits().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let whole = if whole.is_empty() { 0 } else { whole.parse::<i64>().ok()? };
    let part = fraction.bytes().rev().fold(0, |part, digit| (part + i64::from(digit - b'0') * unit) / 10);
    whole.checked_mul(unit)?.checked_add(part)
}

/// Converts the value of a label to a number.
pub(super) type Conversion = fn(&str) -> Option<f64>;

pub(super) fn number(text: &str) -> Option<f64> {
    text.parse().ok()
}

/// A duration that may be negative, in seconds.
pub(super) fn seconds(text: &str) -> Option<f64> {
    let (sign, text) = text.strip_prefix('-').map_or((1.0, text), |text| (-1.0, text));
    Some(sign * duration(text)? as f64 / SECOND as f64)
}

/// A size such as `512`, `20kB` or `1.5 MiB`, in bytes.
pub(super) fn size(text: &str) -> Option<f64> {
    let (count, unit) = split_where(text, |letter| !is_of_number(letter));
    let unit = unit.trim().to_ascii_lowercase();
    let unit = unit.strip_suffix('b').unwrap_or(&unit);
    let (prefix, base) = unit.strip_suffix('i').map_or((unit, 1000f64), |prefix| (prefix, 1024.0));
    let power = ["", "k", "m", "g", "t", "p", "e"].iter().position(|known| *known == prefix)?;
    Some(number(count)? * base.powi(power as i32))
}

fn is_of_number(letter: char) -> bool {
    letter.is_ascii_digit() || letter == '.'
}

/// Splits before the first letter that `is_end` accepts, or at the end.
pub(super) fn split_where(text: &str, is_end: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(is_end).unwrap_or(text.len()))
}

/// Splits off the name of a label that `text` begins with. The name is empty if there is none.
pub(super) fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|letter: char| letter.is_ascii_digit()) {
        return ("", text);
    }
    split_where(text, |letter| !letter.is_ascii_alphanumeric() && letter != '_')
}
