//! Parses the CRI log format: `<RFC 3339 time> stdout|stderr F|P <text>`. Pure.
//!
//! Every line of every container passes through here. Always holds: nothing is allocated, and the date is converted
//! only when the minute changes.

use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::batch::Nanos;

/// The values of the label `stream`. An index into this table names a stream.
pub(super) const STREAM_NAMES: [&str; 2] = ["stdout", "stderr"];

/// The factor that turns a fraction with this many digits into nanoseconds.
const SCALES: [i64; 10] = [0, 100_000_000, 10_000_000, 1_000_000, 100_000, 10_000, 1000, 100, 10, 1];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    pub at: Nanos,
    pub stream: usize,
    /// The line continues in the next record of this stream.
    pub is_partial: bool,
    pub text: &'a [u8],
}

pub(super) struct Parser {
    /// The last minute seen, as text and in seconds since 1970.
    minute: ([u8; 16], i64),
}

impl Default for Parser {
    fn default() -> Self {
        Self { minute: (*b"1970-01-01T00:00", 0) }
    }
}

impl Parser {
    /// Parses a line without its line feed; `None` if it is not a CRI record.
    pub fn record<'a>(&mut self, line: &'a [u8]) -> Option<Record<'a>> {
        let (at, rest) = self.time(line)?;
        let (stream, rest) = match rest.split_first_chunk()? {
            (b" stdout ", rest) => (0, rest),
            (b" stderr ", rest) => (1, rest),
            _ => return None,
        };
        let [tag @ (b'F' | b'P'), rest @ ..] = rest else { return None };
        let text = match rest {
            [] => rest,
            [b' ', text @ ..] => text,
            // Further tags may follow after colons.
            [b':', ..] => rest.splitn(2, |byte| *byte == b' ').nth(1).unwrap_or_default(),
            _ => return None,
        };
        Some(Record { at, stream, is_partial: *tag == b'P', text })
    }

    fn time<'a>(&mut self, line: &'a [u8]) -> Option<(Nanos, &'a [u8])> {
        let (minute, rest) = line.split_first_chunk()?;
        if *minute != self.minute.0 {
            self.minute = (*minute, seconds_at(minute)?);
        }
        let [b':', tens, ones, rest @ ..] = rest else { return None };
        let second = two_digits(*tens, *ones).filter(|second| *second <= 60)?;
        let (nanos, rest) = fraction(rest)?;
        let (ahead, rest) = zone(rest)?;
        let seconds = self.minute.1 + i64::from(second) - ahead;
        Some((seconds.checked_mul(1_000_000_000)?.checked_add(nanos)?, rest))
    }
}

#[cold]
fn seconds_at(minute: &[u8; 16]) -> Option<i64> {
    if [minute[4], minute[7], minute[10], minute[13]] != *b"--T:" {
        return None;
    }
    let pair = |at: usize| two_digits(minute[at], minute[at + 1]);
    let year = i16::from(pair(0)?) * 100 + i16::from(pair(2)?);
    let civil = DateTime::new(year, pair(5)?, pair(8)?, pair(11)?, pair(14)?, 0, 0).ok()?;
    Some(Offset::UTC.to_timestamp(civil).ok()?.as_second())
}

/// Parses a fraction of a second into nanoseconds. Go omits trailing zeros, and the point if all are zeros.
fn fraction(text: &[u8]) -> Option<(i64, &[u8])> {
    let [b'.', digits @ ..] = text else { return Some((0, text)) };
    let (mut value, mut count) = (0, 0);
    for digit in digits.iter().take(9).take_while(|digit| digit.is_ascii_digit()) {
        (value, count) = (value * 10 + i64::from(digit - b'0'), count + 1);
    }
    (count > 0).then(|| (value * SCALES[count], &digits[count..]))
}

/// Parses the UTC offset into seconds. containerd writes the node's local time.
fn zone(text: &[u8]) -> Option<(i64, &[u8])> {
    match text {
        [b'Z', rest @ ..] => Some((0, rest)),
        [sign @ (b'+' | b'-'), a, b, b':', c, d, rest @ ..] => {
            let seconds = i64::from(two_digits(*a, *b)?) * 3600 + i64::from(two_digits(*c, *d)?) * 60;
            Some((if *sign == b'+' { seconds } else { -seconds }, rest))
        }
        _ => None,
    }
}

fn two_digits(tens: u8, ones: u8) -> Option<i8> {
    (tens.is_ascii_digit() && ones.is_ascii_digit()).then(|| ((tens - b'0') * 10 + (ones - b'0')) as i8)
}

#[cfg(test)]
mod tests {
    use pintle_base::rng;

    use super::*;

    #[test]
    fn times_are_those_of_the_calendar() {
        rng::seed(1);
        let (mut parser, mut at) = (Parser::default(), 0);
        for _ in 0..20_000 {
            let unit = 10u64.pow(rng::below(10) as u32);
            at = if rng::below(4) == 0 { rng::below(1 << 62) } else { at + rng::below(1 << 34) } / unit * unit;
            let time = jiff::Timestamp::from_nanosecond(at.into()).expect("a time");
            let offset = Offset::from_seconds((rng::below(97) as i32 - 48) * 900).expect("an offset");
            for text in [time.to_string(), time.display_with_offset(offset).to_string()] {
                let line = format!("{text} stdout F x");
                assert_eq!(parser.record(line.as_bytes()).map(|record| record.at), Some(at as i64), "{line}");
            }
        }
    }

    #[test]
    fn only_whole_heads_make_records() {
        for (line, want) in [
            ("2026-01-02T03:04:05Z stdout F  a b ", Some((0, false, " a b "))),
            ("2026-01-02T03:04:05Z stderr P:x:y a", Some((1, true, "a"))),
            ("2026-01-02T03:04:05Z stderr F", Some((1, false, ""))),
            ("2026-01-02T03:04:05Z stdout Fa", None),
            ("2026-01-02T03:04:05Z stdin F a", None),
            ("2026-01-02T03:04:05.Z stdout F a", None),
            ("2026-01-02T03:04:05 stdout F a", None),
            ("2026-02-30T03:04:05Z stdout F a", None),
            ("9000-01-02T03:04:05Z stdout F a", None),
            ("2026-01-02T03:04:05Z stdout ", None),
            ("", None),
        ] {
            let got = Parser::default().record(line.as_bytes()).map(|one| (one.stream, one.is_partial, one.text));
            assert_eq!(got, want.map(|(stream, is_partial, text)| (stream, is_partial, text.as_bytes())), "{line}");
        }
    }
}
