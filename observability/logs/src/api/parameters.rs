//! Parses request parameters, in Loki's formats and with its defaults. Pure.
//!
//! Always holds: an empty parameter counts as missing, and the first occurrence of a repeated one wins.

use std::ops::Range;

use super::Request;
use crate::batch::Nanos;
use crate::logql::limits::LINES;
use crate::logql::{self, QueryError, SECOND, refuse, scaled};
use crate::search::Direction;

const DEFAULT_LINES: usize = 100;
/// Approximate number of steps of a range query without `step`.
const DEFAULT_STEPS: i64 = 250;
/// An integer timestamp with more digits than this is in nanoseconds.
const DIGITS_OF_SECONDS: usize = 10;

impl Request<'_> {
    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let named = self.parameters.iter().filter(move |(given, value)| given == name && !value.is_empty());
        named.map(|(_, value)| value.as_str())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    fn read<T>(&self, name: &str, wanted: &str, read: impl Fn(&str) -> Option<T>) -> Result<Option<T>, QueryError> {
        let refusal =
            |text| QueryError::Refused(format!("could not parse '{name}' parameter: '{text:.100}' is not {wanted}"));
        self.get(name).map(|text| read(text).ok_or_else(|| refusal(text))).transpose()
    }

    /// Parses a timestamp: nanoseconds, seconds with or without a fraction, or RFC 3339.
    pub(super) fn time(&self, name: &str) -> Result<Option<Nanos>, QueryError> {
        self.read(name, "a time between the years 1678 and 2261", |text| match text.parse::<i64>() {
            Ok(seconds) if text.len() <= DIGITS_OF_SECONDS => seconds.checked_mul(SECOND),
            Ok(nanos) => Some(nanos),
            Err(_) => {
                scaled(text, SECOND).or_else(|| text.parse::<jiff::Timestamp>().ok()?.as_nanosecond().try_into().ok())
            }
        })
    }

    /// Parses a duration, with units or in seconds.
    pub(super) fn duration(&self, name: &str) -> Result<Option<Nanos>, QueryError> {
        self.read(name, "a duration", |text| scaled(text, SECOND).or_else(|| logql::duration(text)))
    }

    pub(super) fn time_range(&self, default_since: Nanos) -> Result<Range<Nanos>, QueryError> {
        let end = self.time("end")?.unwrap_or(self.now);
        let since = self.duration("since")?.unwrap_or(default_since);
        let start = self.time("start")?.unwrap_or(end.min(self.now).saturating_sub(since));
        if end < start { refuse("end timestamp must not be before start time") } else { Ok(start..end) }
    }

    pub(super) fn step(&self, time: &Range<Nanos>) -> Result<Nanos, QueryError> {
        match self.duration("step")? {
            Some(0) => refuse("zero or negative query resolution step widths are not accepted"),
            Some(step) => Ok(step),
            None => Ok((time.end.saturating_sub(time.start) / DEFAULT_STEPS / SECOND).max(1) * SECOND),
        }
    }

    pub(super) fn limit(&self) -> Result<usize, QueryError> {
        match self.read("limit", "a number above zero", |text| text.parse().ok().filter(|limit| *limit > 0))? {
            Some(limit) if limit > LINES => {
                refuse(format!("max entries limit per query exceeded, limit > max_entries_limit ({limit} > {LINES})"))
            }
            limit => Ok(limit.unwrap_or(DEFAULT_LINES)),
        }
    }

    pub(super) fn direction(&self) -> Result<Direction, QueryError> {
        let known = [("forward", Direction::Forward), ("backward", Direction::Backward)];
        let read = |text: &str| known.iter().find(|(name, _)| name.eq_ignore_ascii_case(text)).map(|found| found.1);
        Ok(self.read("direction", "forward or backward", read)?.unwrap_or(Direction::Backward))
    }
}
