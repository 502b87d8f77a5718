//! Parses request parameters. An empty one counts as missing; an invalid one is an error that names it.

use std::ops::RangeInclusive;

use jiff::Timestamp;

use super::{Failure, Request, invalid, limits};
use crate::promql::{self, limits::DURATION, limits::TIME};
use crate::series::Millis;

/// The minimum and maximum timestamps that the Prometheus Go client sends.
const ENDS_OF_TIME: [(&str, Millis); 2] =
    [("-292273086-05-16T16:47:06Z", -TIME), ("292277025-08-18T07:12:54.999999999Z", TIME)];

impl Request<'_> {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let found = self.parameters.iter().find(|(other, _)| other == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Parses a timestamp: Unix seconds, or RFC 3339.
    pub(super) fn time(&self, name: &str) -> Result<Option<Millis>, Failure> {
        self.read(name, "a valid timestamp", |text| {
            let named = || ENDS_OF_TIME.iter().find(|(other, _)| *other == text).map(|(_, time)| *time);
            let written = || text.parse().ok().map(Timestamp::as_millisecond);
            millis(text).map(|time| time.clamp(-TIME, TIME)).or_else(written).or_else(named)
        })
    }

    /// Parses seconds, or a duration such as `1m30s`.
    pub(super) fn duration(&self, name: &str) -> Result<Option<Millis>, Failure> {
        self.read(name, "a valid duration", |text| {
            millis(text).filter(|millis| (-DURATION..=DURATION).contains(millis)).or_else(|| promql::duration(text))
        })
    }

    /// The range from `start` to `end`; unbounded where they are missing.
    pub(super) fn period(&self) -> Result<RangeInclusive<Millis>, Failure> {
        match (self.time("start")?.unwrap_or(-TIME), self.time("end")?.unwrap_or(TIME)) {
            (start, end) if end < start => Err(invalid("end", "end timestamp must not be before start time")),
            (start, end) => Ok(start..=end),
        }
    }

    /// Parses `limit`, where 0 means unlimited.
    pub(super) fn limit(&self) -> Result<usize, Failure> {
        let limit = self.read("limit", "a number that is not negative", |text| text.parse().ok())?;
        Ok(limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX))
    }

    pub(super) fn selectors(&self) -> Result<Vec<&str>, Failure> {
        let all = self.parameters.iter().filter(|(name, _)| name == "match[]");
        let selectors: Vec<&str> = all.map(|(_, value)| value.as_str()).collect();
        if selectors.len() > limits::SELECTORS {
            return Err(invalid("match[]", &format!("more than {} are given", limits::SELECTORS)));
        }
        Ok(selectors)
    }

    fn read<T>(&self, name: &str, wanted: &str, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, Failure> {
        let read = |text| parse(text).ok_or_else(|| invalid(name, &format!("cannot parse {text:?} to {wanted}")));
        self.get(name).map(read).transpose()
    }
}

fn millis(seconds: &str) -> Option<Millis> {
    seconds
        .parse::<f64>()
        .ok()
        .filter(|seconds| seconds.is_finite())
        .map(|seconds| (seconds * 1000.0).round() as Millis)
}

/// Unescapes a label name in a path. Clients write `a.b` as `U__a_2e_b`, and double each underscore in such a name.
pub(super) fn label_name(text: &str) -> String {
    let unescape = |mut rest: &str| {
        let mut name = String::new();
        while let Some((plain, escaped)) = rest.split_once('_') {
            let (code, after) = escaped.split_once('_')?;
            name.push_str(plain);
            name.push(if code.is_empty() { '_' } else { char::from_u32(u32::from_str_radix(code, 16).ok()?)? });
            rest = after;
        }
        Some(name + rest)
    };
    text.strip_prefix("U__").and_then(unescape).unwrap_or_else(|| text.to_owned())
}
