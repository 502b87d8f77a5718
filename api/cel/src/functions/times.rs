//! Accessors of timestamps and durations.

use super::Row;
use crate::evaluate::Evaluator;
use crate::fault::{Fault, Outcome};
use crate::value::time::{Civil, SECOND};
use crate::value::{Timestamp, Value};

macro_rules! parts {
    ($id:literal) => {
        concat!("timestamp.timestamp_to_", $id, "() int; timestamp.timestamp_to_", $id, "_with_tz(string) int")
    };
    ($id:literal, duration) => {
        concat!(parts!($id), "; duration.duration_to_", $id, "() int")
    };
}

pub(super) const TABLE: &[Row] = &[
    ("getFullYear", parts!("year"), |_, args| part(args, None, |time| time.year)),
    ("getMonth", parts!("month"), |_, args| part(args, None, |time| time.month - 1)),
    ("getDayOfYear", parts!("day_of_year"), |_, args| part(args, None, |time| time.day_of_year)),
    ("getDayOfMonth", parts!("day_of_month"), |_, args| part(args, None, |time| time.day - 1)),
    ("getDate", parts!("day_of_month_1_based"), |_, args| part(args, None, |time| time.day)),
    ("getDayOfWeek", parts!("day_of_week"), |_, args| part(args, None, |time| time.weekday)),
    ("getHours", parts!("hours", duration), |_, args| {
        part(args, Some(3600 * SECOND), |time| time.second_of_day / 3600)
    }),
    ("getMinutes", parts!("minutes", duration), |_, args| {
        part(args, Some(60 * SECOND), |time| time.second_of_day / 60 % 60)
    }),
    ("getSeconds", parts!("seconds", duration), |_, args| part(args, Some(SECOND), |time| time.second_of_day % 60)),
    ("getMilliseconds", parts!("milliseconds", duration), milliseconds),
];

/// A component of a timestamp, or the number of whole `unit`s in a duration.
fn part<'a>(args: &[Value<'a>], unit: Option<i64>, of: impl Fn(&Civil) -> i64) -> Outcome<'a> {
    match (&args[0], unit) {
        (Value::Duration(nanos), Some(unit)) => Ok(Value::Int(nanos / unit)),
        (Value::Timestamp(time), _) => Ok(Value::Int(of(&time.civil(offset(*time, args)?)))),
        _ => Err(Fault::no_such_overload()),
    }
}

fn offset(time: Timestamp, args: &[Value<'_>]) -> Result<i32, Fault> {
    match args.get(1) {
        None => Ok(0),
        Some(zone) => time.offset_in(zone.as_str().ok_or_else(Fault::no_such_overload)?),
    }
}

fn milliseconds<'a>(_: &mut Evaluator<'a>, args: &[Value<'a>]) -> Outcome<'a> {
    match &args[0] {
        Value::Timestamp(time) => offset(*time, args).map(|_| Value::Int(i64::from(time.nanos) / 1_000_000)),
        Value::Duration(nanos) => Ok(Value::Int(nanos / 1_000_000)),
        _ => Err(Fault::no_such_overload()),
    }
}
