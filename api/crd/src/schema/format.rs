//! The enforced values of `format:` and their checks.
//!
//! A format that is unknown, or does not fit the value's type, is ignored. Names may be written with or without dashes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{LazyLock, Mutex, PoisonError};

use pintle_api::url::Url;
use pintle_api::{codec, names};
use regex::Regex;

/// A format as a schema names it.
#[derive(Debug)]
pub(crate) struct Format {
    pub name: Box<str>,
    /// `None` for the formats of numbers, which bound their range.
    pub check: Option<fn(&str) -> bool>,
}

/// The format `name` at a value of type `ty`, if it is enforced there.
pub(super) fn of(ty: &str, name: &str) -> Option<Format> {
    let check = match (ty, name) {
        (_, "") => return None,
        ("" | "string", _) => Some(text(name)?),
        ("integer", "int32" | "int64") | ("number", "float" | "double") => None,
        _ => return None,
    };
    Some(Format { name: name.into(), check })
}

fn text(name: &str) -> Option<fn(&str) -> bool> {
    let plain = name.replace('-', "");
    TEXTS.iter().find(|(own, _)| *own == plain).map(|(_, check)| *check)
}

type Row = (&'static str, fn(&str) -> bool);

static TEXTS: &[Row] = &[
    ("bsonobjectid", |text| text.len() == 24 && text.bytes().all(|b| b.is_ascii_hexdigit())),
    ("uri", |text| Url::parse_request(text).is_ok()),
    ("email", is_email),
    ("hostname", is_hostname),
    ("ipv4", |text| address(text).is_some() && text.contains('.')),
    ("ipv6", |text| text.parse::<IpAddr>().is_ok() && text.contains(':')),
    ("cidr", is_cidr),
    ("mac", is_mac),
    ("uuid", |text| matches(r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{12}$", text)),
    ("uuid3", |text| matches(r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?3[0-9a-f]{3}-?[0-9a-f]{4}-?[0-9a-f]{12}$", text)),
    ("uuid4", |text| matches(r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?4[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$", text)),
    ("uuid5", |text| matches(r"(?i)^[0-9a-f]{8}-?[0-9a-f]{4}-?5[0-9a-f]{3}-?[89ab][0-9a-f]{3}-?[0-9a-f]{12}$", text)),
    ("isbn", |text| is_isbn10(text) || is_isbn13(text)),
    ("isbn10", is_isbn10),
    ("isbn13", is_isbn13),
    ("creditcard", is_credit_card),
    ("ssn", |text| text.len() == 11 && matches(r"^[0-9]{3}[- ]?[0-9]{2}[- ]?[0-9]{4}$", text)),
    ("hexcolor", |text| matches(r"^#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})$", text)),
    ("rgbcolor", is_rgb_color),
    ("byte", is_base64),
    ("password", |_| true),
    ("date", is_date),
    ("duration", is_duration),
    ("datetime", is_date_time),
    ("k8sshortname", |text| names::dns_label(text).is_empty()),
    ("k8slongname", |text| names::dns_subdomain(text).is_empty()),
];

/// Matches one of the patterns of this file; each is compiled when first needed.
fn matches(pattern: &'static str, text: &str) -> bool {
    static COMPILED: Mutex<BTreeMap<&'static str, Option<Regex>>> = Mutex::new(BTreeMap::new());
    let mut compiled = COMPILED.lock().unwrap_or_else(PoisonError::into_inner);
    let regex = compiled.entry(pattern).or_insert_with(|| Regex::new(pattern).ok()).clone();
    drop(compiled);
    regex.is_some_and(|regex| regex.is_match(text))
}

/// Parses an IP address. IPv4 with leading zeros is accepted for compatibility.
fn address(text: &str) -> Option<IpAddr> {
    let part = |part: &str| match part.trim_start_matches('0') {
        "" if !part.is_empty() => "0".to_owned(),
        rest => rest.to_owned(),
    };
    match text.parse() {
        Ok(address) => Some(address),
        Err(_) if text.contains(':') => None,
        Err(_) => text.split('.').map(part).collect::<Vec<_>>().join(".").parse().ok(),
    }
}

fn is_cidr(text: &str) -> bool {
    let Some((network, length)) = text.split_once('/') else { return false };
    let bits = match address(network) {
        Some(IpAddr::V4(_)) => 32,
        Some(IpAddr::V6(_)) => 128,
        None => return false,
    };
    !length.is_empty()
        && length.bytes().all(|b| b.is_ascii_digit())
        && length.parse::<u32>().is_ok_and(|length| length <= bits)
}

/// 6, 8 or 20 bytes as `01:23:..`, `01-23-..`, `0123.45..` or `012345..`.
fn is_mac(text: &str) -> bool {
    let bytes = text.as_bytes();
    let (separator, digits) = match (bytes.get(2), bytes.get(4)) {
        (Some(b':'), _) => (':', 2),
        (Some(b'-'), _) => ('-', 2),
        (_, Some(b'.')) => ('.', 4),
        _ => ('.', bytes.len()),
    };
    let groups: Vec<&str> = text.split(separator).collect();
    let hex = |group: &&str| group.len() == digits && group.bytes().all(|b| b.is_ascii_hexdigit());
    groups.iter().all(hex) && matches!(groups.len() * digits / 2, 6 | 8 | 20)
}

/// `local@domain`, or that in angle brackets after a name.
fn is_email(text: &str) -> bool {
    let text = text.trim();
    let address = match text.strip_suffix('>') {
        Some(rest) => match rest.rsplit_once('<') {
            Some((_, address)) => address,
            None => return false,
        },
        None => text,
    };
    let Some((local, domain)) = address.rsplit_once('@') else { return false };
    let atom = |part: &str| {
        let special = |c: char| c.is_whitespace() || c.is_control() || "()<>[]:;@\\,\"".contains(c);
        !part.is_empty() && !part.contains(special)
    };
    let dotted = |text: &str| text.split('.').all(atom);
    let quoted =
        local.len() > 2 && local.starts_with('"') && local.ends_with('"') && !local[1..local.len() - 1].contains('"');
    (dotted(local) || quoted) && (dotted(domain) || domain.starts_with('[') && domain.ends_with(']'))
}

/// One label without a dot, or several of which the last has letters only.
fn is_hostname(text: &str) -> bool {
    let word = |text: &str| text.is_empty() || matches(WORD, text);
    let label = |label: &str| label.len() <= 63 && !label.is_empty();
    if text.len() > 255 || !text.split('.').all(label) {
        return false;
    }
    let Some((names, top)) = text.rsplit_once('.') else {
        // A dash may stand after the first character only.
        let mut letters = text.chars();
        let first = letters.next().map(String::from).unwrap_or_default();
        return word(&first) && word(letters.as_str().strip_prefix('-').unwrap_or(letters.as_str()));
    };
    let inner = |name: &str| !name.starts_with('-') && !name.ends_with('-') && word(&name.replace('-', ""));
    names.split('.').all(inner) && top.chars().count() >= 2 && matches(r"^\p{L}+$", top)
}

const WORD: &str = r"^[a-zA-Z0-9\p{S}\p{L}]+$";

fn is_isbn10(text: &str) -> bool {
    let digits = plain_digits(text);
    let Some((last, first)) = digits.as_bytes().split_last().filter(|(_, first)| first.len() == 9) else {
        return false;
    };
    let last = if *last == b'X' { 10 } else { u32::from(last.wrapping_sub(b'0')) };
    let sum = first.iter().zip(1..).map(|(digit, factor)| factor * u32::from(digit.wrapping_sub(b'0'))).sum::<u32>();
    first.iter().all(u8::is_ascii_digit) && last <= 10 && (sum + 10 * last) % 11 == 0
}

fn is_isbn13(text: &str) -> bool {
    let digits = plain_digits(text);
    let factors = [1, 3].iter().cycle();
    digits.len() == 13
        && digits.bytes().all(|b| b.is_ascii_digit())
        && digits.bytes().zip(factors).map(|(digit, factor)| u32::from(digit - b'0') * factor).sum::<u32>() % 10 == 0
}

fn plain_digits(text: &str) -> String {
    text.chars().filter(|c| !c.is_ascii_whitespace() && *c != '-').collect()
}

fn is_credit_card(text: &str) -> bool {
    let digits: String = text.chars().filter(char::is_ascii_digit).collect();
    let luhn = digits.bytes().rev().enumerate().map(|(at, digit)| {
        let value = u32::from(digit - b'0') * if at % 2 == 1 { 2 } else { 1 };
        value / 10 + value % 10
    });
    matches(CARD, &digits) && luhn.sum::<u32>() % 10 == 0
}

const CARD: &str = "^(?:4[0-9]{12}(?:[0-9]{3})?|5[1-5][0-9]{14}|6(?:011|5[0-9][0-9])[0-9]{12}|3[47][0-9]{13}|3(?:0[0-5]|[68][0-9])[0-9]{11}|(?:2131|1800|35[0-9]{3})[0-9]{11})$";

fn is_rgb_color(text: &str) -> bool {
    let inner = text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')'));
    let part = |part: &str| {
        let part = part.trim_matches([' ', '\t', '\n', '\r', '\u{c}']);
        part.parse::<u8>().is_ok()
            && part.bytes().all(|b| b.is_ascii_digit())
            && (part == "0" || !part.starts_with('0'))
    };
    inner.is_some_and(|inner| inner.split(',').count() == 3 && inner.split(',').all(part))
}

/// Standard base64 with padding. The empty string is invalid.
fn is_base64(text: &str) -> bool {
    let data = text.strip_suffix("==").or_else(|| text.strip_suffix('=')).unwrap_or(text);
    !text.is_empty()
        && text.len().is_multiple_of(4)
        && !data.is_empty()
        && data.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'/'))
}

pub(super) fn is_date(text: &str) -> bool {
    matches(r"^[0-9]{4}-[0-9]{2}-[0-9]{2}$", text) && text.parse::<jiff::civil::Date>().is_ok()
}

fn is_date_time(text: &str) -> bool {
    let lower = text.to_lowercase();
    let mut parts = lower.split('t');
    let (Some(date), Some(time)) = (parts.next(), parts.next()) else { return false };
    let in_day = |time: &str| time[..2] <= *"23" && time[3..5] <= *"59" && time[6..8] <= *"59";
    is_date(date) && matches(TIME, time) && in_day(time)
}

const TIME: &str = r"^[0-9]{2}:[0-9]{2}:[0-9]{2}(.[0-9]+)?(z|([+-][0-9]{2}:[0-9]{2}))$";

/// Go's durations (`1h30m`), or numbers with the unit in words (`2 days`) anywhere in the text.
fn is_duration(text: &str) -> bool {
    const UNITS: [&str; 7] = ["nano", "micro", "milli", "sec", "min", "hour", "day"];
    const SHORT: [&str; 13] = ["ns", "us", "µs", "ms", "s", "m", "h", "hr", "d", "w", "wk", "week", "weeks"];
    static WORDS: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(r"([0-9]+)\s*([A-Za-zµ]+)").ok());
    if codec::parse_duration(text).is_ok() {
        return true;
    }
    let Some(words) = WORDS.as_ref() else { return false };
    let mut found = false;
    for (_, [number, unit]) in words.captures_iter(text).map(|captures| captures.extract()) {
        if number.parse::<i64>().is_err() {
            return false;
        }
        let unit = unit.to_lowercase();
        found |= SHORT.contains(&unit.as_str()) || UNITS.iter().any(|word| unit.starts_with(word));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A format, valid strings, and invalid strings.
    const ROWS: &[(&str, &[&str], &[&str])] = &[
        ("bsonobjectid", &["507f1f77bcf86cd799439011"], &["507f", ""]),
        ("uri", &["http://a.b/c?d", "/x", "mailto:a"], &["", "a b", "x/y", "http://%zz"]),
        ("email", &["a@b.c", "A B <a@b.c>"], &["a", "a@", "a b@c", "@b"]),
        ("hostname", &["a.example.com", "host", "a-b"], &["-a", "a..b", "a.b1", "", "a-b-c"]),
        ("ipv4", &["1.2.3.4", "01.02.03.04"], &["1.2.3", "::1"]),
        ("ipv6", &["::1"], &["1.2.3.4", ":"]),
        ("cidr", &["10.0.0.0/8", "::/0"], &["10.0.0.0/33", "10.0.0.0"]),
        ("mac", &["01:23:45:67:89:ab", "0123.4567.89ab", "0123456789ab"], &["01:23", "01:23:45:67:89:zz", "0123", ""]),
        ("uuid", &["7B4AAE70-5E32-4C2C-8E0F-8F2C0B1F6B6B"], &["7b4a"]),
        ("uuid3", &["bcd02e22-68f0-3046-a512-327cca9def8f"], &["bcd02e22-68f0-4046-a512-327cca9def8f"]),
        ("uuid4", &["025b0d74-00a2-4048-bf57-227c5111bb34"], &["025b0d74-00a2-4048-cf57-227c5111bb34"]),
        ("uuid5", &["886313e1-3b8a-5372-9b90-0c9aee199e5d"], &["886313e1-3b8a-4372-9b90-0c9aee199e5d"]),
        ("isbn", &["0321751043", "978-0321751041"], &["836217463"]),
        ("isbn10", &["0321751043", "156881111X"], &["0321751042", "X"]),
        ("isbn13", &["978-0321751041"], &["978-0321751042"]),
        ("creditcard", &["4111-1111-1111-1111"], &["4111-1111-1111-1112", "9999-9999-9999-999"]),
        ("ssn", &["111-11-1111"], &["999 99 999", "111111111"]),
        ("hexcolor", &["#FFF", "ffffff"], &["#ffffffz"]),
        ("rgbcolor", &["rgb(0, 10,255)"], &["rgb(300,0,0)", "rgb(1,2)", "rgb(01,0,0)"]),
        ("byte", &["ZWxpemFiZXRocG9zZXk=", "YWI=", "YQ=="], &["", "ZWxpemFiZXRocG9zZXk", "===="]),
        ("password", &["", "x"], &[]),
        ("date", &["2026-02-28"], &["2026-02-30", "2026-2-3", "20260203"]),
        ("duration", &["22 ns", "1h30m", "2 days", "1 Hour"], &["", "x", "3"]),
        (
            "date-time",
            &["2011-08-18T19:03:37.000Z", "2011-08-18t19:03:37+01:00"],
            &["2011-08-18T25:03:37Z", "2011-08-18"],
        ),
        ("k8s-short-name", &["a-1"], &["A", "a.b", "-a"]),
        ("k8s-long-name", &["a.b"], &["A", "a..b"]),
    ];

    #[test]
    fn formats_take_and_refuse() {
        assert_eq!(ROWS.len(), TEXTS.len(), "each format has a row");
        for (name, good, bad) in ROWS {
            let check =
                of("string", name).and_then(|format| format.check).unwrap_or_else(|| panic!("no format {name}"));
            good.iter().for_each(|text| assert!(check(text), "{name} takes {text:?}"));
            bad.iter().for_each(|text| assert!(!check(text), "{name} refuses {text:?}"));
        }
    }

    #[test]
    fn formats_that_do_not_fit_are_ignored() {
        for (ty, name) in [("string", "int32"), ("integer", "date"), ("object", "date"), ("string", "made-up")] {
            assert!(of(ty, name).is_none(), "{ty} {name}");
        }
        assert!(of("integer", "int32").is_some() && of("", "date-time").is_some());
    }
}
