//! The next run of a schedule, by the wall clock of its zone.
//!
//! Invariant: time advances in real order, as in upstream's library. An hour that daylight saving time skips has no
//! runs, and one that it repeats has them twice.

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

use super::{Allowed, Schedule, Times};

/// A schedule with no run within this many years (31 February) never runs.
const YEARS: i16 = 5;

impl Schedule {
    /// The first run after `after`, in whole seconds.
    pub fn next(&self, after: Timestamp) -> Option<Timestamp> {
        match &self.times {
            Times::Every(seconds) => Timestamp::from_second(after.as_second().checked_add(*seconds)?).ok(),
            Times::Fields(fields) => next(fields, after, &self.zone),
        }
    }
}

fn next(fields: &[Allowed; 5], after: Timestamp, zone: &TimeZone) -> Option<Timestamp> {
    let [minutes, hours, _, months, _] = fields;
    let mut at = (after.as_second().div_euclid(60) + 1) * 60;
    let last_year = zone.to_datetime(after).year().saturating_add(YEARS);
    loop {
        let time = Timestamp::from_second(at).ok()?;
        let wall = zone.to_datetime(time);
        if wall.year() > last_year {
            return None;
        }
        let next_hour = at + 60 * (60 - i64::from(wall.minute()));
        let later = if !months.has(wall.month()) {
            midnight(wall.date().last_of_month().tomorrow().ok()?, zone)?
        } else if !is_day(fields, wall.date()) {
            midnight(wall.date().tomorrow().ok()?, zone)?
        } else if !hours.has(wall.hour()) {
            next_hour
        } else if minutes.has(wall.minute()) {
            return Some(time);
        } else {
            (wall.minute()..60)
                .find(|minute| minutes.has(*minute))
                .map_or(next_hour, |minute| at + 60 * i64::from(minute - wall.minute()))
        };
        // A repeated midnight resolves to its first occurrence, which may be in the past.
        at = later.max(at + 60);
    }
}

/// When `date` begins: a little later where clocks skip midnight.
fn midnight(date: Date, zone: &TimeZone) -> Option<i64> {
    zone.to_timestamp(date.at(0, 0, 0, 0)).ok().map(Timestamp::as_second)
}

/// If both fields of days are given, one of them is enough.
fn is_day([_, _, days, _, weekdays]: &[Allowed; 5], date: Date) -> bool {
    let (day, weekday) = (days.has(date.day()), weekdays.has(date.weekday().to_sunday_zero_offset()));
    if days.star || weekdays.star { day && weekday } else { day || weekday }
}

impl Allowed {
    fn has(self, number: i8) -> bool {
        (self.bits >> number) & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The runs after `after`, up to three, as seen in UTC.
    #[track_caller]
    fn check(schedule: &str, after: &str, want: &[&str]) {
        let schedule = Schedule::parse(schedule).expect("schedule");
        let after: Timestamp = after.parse().expect("time");
        let runs = std::iter::successors(schedule.next(after), |run| schedule.next(*run));
        let runs: Vec<String> = runs.take(want.len().max(1)).map(|run| run.to_string()).collect();
        assert_eq!(runs, want, "{schedule:?}");
    }

    #[test]
    fn fields_say_when() {
        check("*/20 * * * *", "2026-01-01T00:20:00Z", &["2026-01-01T00:40:00Z", "2026-01-01T01:00:00Z"]);
        check("* * * * *", "2026-01-01T00:20:59.5Z", &["2026-01-01T00:21:00Z"]);
        check("0 9-10 * * Mon", "2026-01-01T00:00:00Z", &["2026-01-05T09:00:00Z", "2026-01-05T10:00:00Z"]);
        check("0 0 31 * *", "2026-01-31T00:00:00Z", &["2026-03-31T00:00:00Z", "2026-05-31T00:00:00Z"]);
        check("0 0 29 2 *", "2026-01-01T00:00:00Z", &["2028-02-29T00:00:00Z"]);
        check("0 0 31 2 *", "2026-01-01T00:00:00Z", &[]);
        check(", * * * *", "2026-01-01T00:00:00Z", &[]);
        check("@hourly", "2026-12-31T23:00:00Z", &["2027-01-01T00:00:00Z"]);
        check("@every 90s", "2026-01-01T00:00:00.7Z", &["2026-01-01T00:01:30Z", "2026-01-01T00:03:00Z"]);
    }

    #[test]
    fn of_two_fields_of_days_one_is_enough_unless_one_is_a_star() {
        check("0 0 13 * 5", "2026-02-01T00:00:00Z", &["2026-02-06T00:00:00Z", "2026-02-13T00:00:00Z"]);
        check(
            "0 0 */2 * 5",
            "2026-02-01T00:00:00Z",
            &["2026-02-03T00:00:00Z", "2026-02-05T00:00:00Z", "2026-02-06T00:00:00Z"],
        );
        check("0 0 * * 5", "2026-02-01T00:00:00Z", &["2026-02-06T00:00:00Z", "2026-02-13T00:00:00Z"]);
    }

    #[test]
    fn clocks_that_are_changed_skip_a_run_or_repeat_it() {
        let daily = "TZ=Europe/Berlin 30 2 * * *";
        check(daily, "2026-03-28T12:00:00Z", &["2026-03-30T00:30:00Z"]);
        check(daily, "2026-10-24T12:00:00Z", &["2026-10-25T00:30:00Z", "2026-10-25T01:30:00Z", "2026-10-26T01:30:00Z"]);
        // In this zone's past, clocks went back at one past midnight.
        check("TZ=America/St_Johns 0 12 * * 0", "2006-10-29T02:45:00Z", &["2006-10-29T15:30:00Z"]);
        check("TZ=America/Sao_Paulo 0 1 * * *", "2018-11-03T12:00:00Z", &["2018-11-04T03:00:00Z"]);
    }
}
