//! Go's durations, such as `1h30m`, which Kubernetes objects, CEL and etcd's flags use.

use std::time::Duration;

const MICROSECOND: u64 = 1_000;
const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1_000_000_000;
const MINUTE: u64 = 60 * SECOND;
/// Further digits of a fraction are below a nanosecond in every unit.
const FRACTION_DIGITS: usize = 18;

/// Go's `time.ParseDuration`, in nanoseconds.
pub fn parse(text: &str) -> Option<i64> {
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    match rest {
        "" => return None,
        "0" => return Some(0),
        _ => (),
    }
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let mut total: i64 = 0;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|character| !is_numeric(character))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        total = i64::try_from(i128::from(total) + sign * nanoseconds(number, unit)?).ok()?;
        rest = tail;
    }
    Some(total)
}

/// Like [`parse`], but refuses negative durations.
pub fn parse_unsigned(text: &str) -> Option<Duration> {
    u64::try_from(parse(text)?).ok().map(Duration::from_nanos)
}

fn nanoseconds(number: &str, unit: &str) -> Option<i128> {
    let unit = i128::from(match unit {
        "ns" => 1,
        // The micro sign and the Greek letter.
        "us" | "\u{b5}s" | "\u{3bc}s" => MICROSECOND,
        "ms" => MILLISECOND,
        "s" => SECOND,
        "m" => MINUTE,
        "h" => 60 * MINUTE,
        _ => return None,
    });
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let value = |digits: &str| if digits.is_empty() { Some(0) } else { digits.parse::<u64>().ok().map(i128::from) };
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS)];
    Some(value(whole)? * unit + value(fraction)? * unit / 10_i128.pow(fraction.len() as u32))
}

/// Go's `Duration.String`.
pub fn format(nanoseconds: i64) -> String {
    let (sign, size) = (if nanoseconds < 0 { "-" } else { "" }, nanoseconds.unsigned_abs());
    let decimal = |value: u64, unit: u64| {
        let text = format!("{}.{:02$}", value / unit, value % unit, unit.ilog10() as usize);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    match size {
        0 => "0s".to_owned(),
        1..MICROSECOND => format!("{sign}{size}ns"),
        MICROSECOND..MILLISECOND => format!("{sign}{}µs", decimal(size, MICROSECOND)),
        MILLISECOND..SECOND => format!("{sign}{}ms", decimal(size, MILLISECOND)),
        _ => {
            let (minutes, seconds) = (size / MINUTE, decimal(size % MINUTE, SECOND));
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{sign}{seconds}s"),
                (0, minutes) => format!("{sign}{minutes}m{seconds}s"),
                (hours, minutes) => format!("{sign}{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_printed_as_in_go() {
        for (text, printed) in [
            ("90s", "1m30s"),
            ("1.5h", "1h30m0s"),
            ("+100ms", "100ms"),
            ("-0", "0s"),
            ("-1\u{3bc}s", "-1µs"),
            ("10.s", "10s"),
            ("1m.5s", "1m0.5s"),
            ("0.3333333333333333333333h", "19m59.999999999s"),
            ("00000000000000000000001ns", "1ns"),
            ("9223372036854775807ns", "2562047h47m16.854775807s"),
            ("-9223372036854775808ns", "-2562047h47m16.854775808s"),
        ] {
            assert_eq!(parse(text).map(format).as_deref(), Some(printed), "{text}");
        }
    }

    #[test]
    fn invalid_and_overflowing_durations_are_refused() {
        for text in ["", "-", "1", "s", "1x", "1d", ".s", "1..2s", "--1s", "1h-1m", "1e3s", " 1s", "é", "1é"] {
            assert_eq!(parse(text), None, "{text}");
        }
        for text in ["9223372036854775808ns", "2562047h48m", "99999999999999999999h"] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert_eq!(parse_unsigned("-1s"), None);
    }
}
