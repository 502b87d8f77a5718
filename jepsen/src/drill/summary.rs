//! What clients noticed, in words and tables for the terminal and the report. Pure.

use std::collections::BTreeSet;

use super::impact::{Impact, Measurement, PATHS, SINGLE_PODS};
use super::record::{Effects, Record};
use crate::page::duration;

const NOT_MEASURED: &str = "not measured";

/// A figure of one occurrence of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Figure {
    pub value: u64,
    /// The drill healed the fault before the cluster had worked around it.
    pub is_lower_bound: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Metric<'a> {
    Failed(&'a str),
    FailedInHealing(&'a str),
    LastFailure(&'a str),
    ServesAgain(&'a str),
    TwoAtOnce,
    Restarted,
    Moved,
    /// Shows that not every failure is due to the fault.
    FailedBefore,
}

impl<'a> Metric<'a> {
    /// The time that matters on `path`.
    pub fn time_of(path: &'a str) -> Self {
        if SINGLE_PODS.contains(&path) { Self::ServesAgain(path) } else { Self::LastFailure(path) }
    }

    /// The median over the occurrences of `fault`.
    pub fn median(self, record: &Record, fault: &str) -> Option<Figure> {
        let figures = self.figures(record, fault);
        figures.get(figures.len() / 2).copied()
    }

    pub fn format(self, Figure { value, is_lower_bound }: Figure) -> String {
        let text = match self {
            Self::LastFailure(_) | Self::ServesAgain(_) => duration(value),
            _ => value.to_string(),
        };
        if is_lower_bound { format!("≥ {text}") } else { text }
    }

    fn name(self) -> String {
        match self {
            Self::Failed(path) => format!("{path}: failed requests"),
            Self::FailedInHealing(path) => format!("{path}: of these, in healing"),
            Self::LastFailure(path) => format!("{path}: last failure after"),
            Self::ServesAgain(path) => format!("{path}: serves again after"),
            Self::TwoAtOnce => "stateful-set: two pods at once".to_owned(),
            Self::Restarted => "restarted containers".to_owned(),
            Self::Moved => "moved pods".to_owned(),
            Self::FailedBefore => "failed requests before the fault".to_owned(),
        }
    }

    /// The figures of those occurrences of `fault` that were measured, ascending.
    fn figures(self, record: &Record, fault: &str) -> Vec<Figure> {
        let occurrences = record.confirmed().filter(|injection| injection.fault == fault);
        let mut figures: Vec<Figure> = occurrences.filter_map(|injection| self.of(&injection.effects)).collect();
        figures.sort_unstable();
        figures
    }

    fn of(self, effects: &Effects) -> Option<Figure> {
        let exact = |value: u64| Figure { value, is_lower_bound: false };
        let on_path = |path: &str, read: fn(&Impact) -> Option<u64>| {
            let impact = effects.paths.get(path)?.impact()?;
            Some(Figure { value: read(impact).unwrap_or_default(), is_lower_bound: impact.until_healed })
        };
        match self {
            Self::Failed(path) => on_path(path, |impact| Some(impact.failed)),
            Self::FailedInHealing(path) => Some(exact(effects.paths.get(path)?.impact()?.failed_in_healing)),
            Self::LastFailure(path) => on_path(path, |impact| impact.last_failure_us),
            Self::ServesAgain(path) => {
                on_path(
                    path,
                    |impact| if impact.until_healed { impact.last_failure_us } else { impact.serves_again_us },
                )
            }
            Self::FailedBefore if effects.paths.is_empty() => None,
            Self::FailedBefore => Some(exact(effects.failed_before)),
            Self::TwoAtOnce => effects.two_at_once.map(|seen| exact(seen.into())),
            Self::Restarted => effects.restarted_containers.as_ref().map(|names| exact(names.len() as u64)),
            Self::Moved => effects.moved_pods.as_ref().map(|names| exact(names.len() as u64)),
        }
    }

    fn cell(self, record: &Record, fault: &str) -> String {
        let figures = self.figures(record, fault);
        let (Some(median), Some(worst)) = (figures.get(figures.len() / 2), figures.last()) else {
            return NOT_MEASURED.to_owned();
        };

        let mut text = match self {
            Self::TwoAtOnce if worst.value == 0 => "never".to_owned(),
            Self::TwoAtOnce => "yes".to_owned(),
            _ if median == worst => self.format(*median),
            _ => format!("{} (worst {})", self.format(*median), self.format(*worst)),
        };
        let occurrences = record.confirmed().filter(|injection| injection.fault == fault).count();
        if figures.len() < occurrences {
            text.push_str(&format!("; {} of {occurrences} {NOT_MEASURED}", occurrences - figures.len()));
        }
        text
    }

    fn ratio(self, first: &Record, second: &Record, fault: &str) -> Option<String> {
        let (first, second) = (self.median(first, fault)?, self.median(second, fault)?);
        if first.value == 0 || first.is_lower_bound {
            return None;
        }
        let prefix = if second.is_lower_bound { "≥ " } else { "" };
        Some(format!("{prefix}{:.1}", second.value as f64 / first.value as f64))
    }
}

pub(super) fn faults(records: &[Record]) -> BTreeSet<&str> {
    records.iter().flat_map(Record::confirmed).map(|injection| injection.fault.as_str()).collect()
}

/// The paths of `records`: the built-in ones, the user's URLs, and the single pods.
pub(super) fn paths(records: &[Record]) -> Vec<&str> {
    let all = records.iter().flat_map(Record::confirmed).flat_map(|injection| injection.effects.paths.keys());
    let mut paths: Vec<&str> = all.map(String::as_str).collect::<BTreeSet<_>>().into_iter().collect();
    paths.sort_by_key(|path| {
        (SINGLE_PODS.contains(path), PATHS.iter().position(|one| one == path).unwrap_or(PATHS.len()))
    });
    paths
}

/// The table of one fault. A row has a metric's name, a cell for each record, and for two records their ratio.
pub(super) fn rows(records: &[Record], fault: &str) -> Vec<Vec<String>> {
    let occurs =
        |metric: Metric<'_>| records.iter().flat_map(|one| metric.figures(one, fault)).any(|one| one.value > 0);
    let paths = paths(records);
    let mut metrics: Vec<Metric<'_>> = Vec::new();
    for &path in &paths {
        let is_single_pod = SINGLE_PODS.contains(&path);
        let has_failures = occurs(Metric::Failed(path));
        let has_healing_failures = occurs(Metric::FailedInHealing(path));
        metrics.extend((!is_single_pod || has_healing_failures).then_some(Metric::Failed(path)));
        metrics.extend(has_healing_failures.then_some(Metric::FailedInHealing(path)));
        metrics.extend((is_single_pod || has_failures).then_some(Metric::time_of(path)));
    }
    metrics.extend(paths.iter().any(|path| SINGLE_PODS.contains(path)).then_some(Metric::TwoAtOnce));
    metrics.extend([Metric::Restarted, Metric::Moved]);
    metrics.extend(occurs(Metric::FailedBefore).then_some(Metric::FailedBefore));

    let row = |metric: Metric<'_>| {
        let mut row = vec![metric.name()];
        row.extend(records.iter().map(|record| metric.cell(record, fault)));
        if let [first, second] = records {
            row.push(metric.ratio(first, second, fault).unwrap_or_else(|| "-".to_owned()));
        }
        row
    };
    metrics.into_iter().map(row).collect()
}

/// The tables of all faults as lines for a terminal. Empty if no record has a path.
pub(super) fn lines(records: &[Record]) -> Vec<String> {
    if paths(records).is_empty() {
        return Vec::new();
    }

    let mut table: Vec<Vec<String>> = Vec::new();
    for fault in faults(records) {
        let columns: &[&str] = if records.len() > 1 { &["first", "second", "second / first"] } else { &["median"] };
        table.push(Vec::new());
        table.push([fault].iter().chain(columns).map(ToString::to_string).collect());
        table.extend(rows(records, fault));
    }
    table.push(Vec::new());

    let width = |column: usize| table.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let pad = |(column, cell): (usize, &String)| format!("{cell:<0$}", width(column).unwrap_or_default());
    table
        .iter()
        .map(|row| row.iter().enumerate().map(pad).collect::<Vec<_>>().join("   ").trim_end().to_owned())
        .collect()
}

/// Everything about one occurrence of a fault, as pairs of a subject and a text.
pub(super) fn details(effects: &Effects) -> Vec<(&str, String)> {
    let mut details = Vec::new();
    let mut unaffected = Vec::new();
    for (path, measurement) in &effects.paths {
        match measurement {
            Measurement::Missing { not_measured } => {
                details.push((path.as_str(), format!("{NOT_MEASURED}: {not_measured}")))
            }
            Measurement::Measured(impact) if impact.failed == 0 => unaffected.push(path.as_str()),
            Measurement::Measured(impact) => details.push((path.as_str(), describe(impact))),
        }
    }
    details.push(("no failed request", unaffected.join(", ")));

    details.extend(effects.two_at_once.map(|seen| ("two at once", if seen { "yes" } else { "no" }.to_owned())));
    details.extend(effects.restarted_containers.as_deref().map(|names| ("restarted", abbreviate(names))));
    details.extend(effects.moved_pods.as_deref().map(|names| ("moved", abbreviate(names))));
    if effects.failed_before > 0 {
        details.push(("before the fault", format!("{} failed requests", effects.failed_before)));
    }
    details.extend(effects.remarks.iter().map(|remark| ("note", remark.clone())));
    details.retain(|(_, text)| !text.is_empty());
    details
}

fn describe(impact: &Impact) -> String {
    let mut parts = vec![format!("{} of {} failed", impact.failed, impact.sent)];
    if let Some((first, last)) = impact.first_failure_us.zip(impact.last_failure_us) {
        let end = if impact.until_healed { "the healing at " } else { "" };
        parts.push(format!("from {} to {end}{}", duration(first), duration(last)));
    }
    if let Some(last) = impact.last_healing_failure_us {
        parts.push(format!("{} of them up to {} into the healing", impact.failed_in_healing, duration(last)));
    }
    parts.extend(impact.errors.iter().max_by_key(|(_, count)| **count).map(|(error, _)| format!("mostly: {error}")));
    parts.join(", ")
}

fn abbreviate(names: &[String]) -> String {
    match names {
        [first, second, rest @ ..] if !rest.is_empty() => format!("{first}, {second} and {} more", rest.len()),
        _ => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::drill::record::Injection;

    fn record(measurements: &[Measurement]) -> Record {
        let injection = |measurement: &Measurement| {
            let effects = Effects { paths: [("dns".to_owned(), measurement.clone())].into(), ..Effects::default() };
            Injection { fault: "cut".to_owned(), is_confirmed: true, effects, ..Injection::default() }
        };
        let record = Record { injections: measurements.iter().map(injection).collect(), ..Record::default() };
        serde_json::from_value(serde_json::to_value(record).expect("JSON")).expect("a record")
    }

    fn failed(failed: u64, until_healed: bool) -> Measurement {
        Measurement::Measured(Impact { failed, until_healed, ..Impact::default() })
    }

    #[test]
    fn comparison_shows_lower_bounds_and_missing_measurements() {
        let first = record(&[failed(1, false), failed(2, false), failed(9, false), Measurement::missing("paused")]);
        let rows = rows(&[first, record(&[failed(50, true)])], "cut");
        assert_eq!(rows[0], ["dns: failed requests", "2 (worst 9); 1 of 4 not measured", "≥ 50", "≥ 25.0"]);
    }

    #[test]
    fn record_without_clients_is_not_measured() {
        let old = r#"{"round":1,"fault":"cut","server":"a:1","from":1,"healed_at":2,"to":3,"is_confirmed":true}"#;
        let old = Record { injections: vec![serde_json::from_str(old).expect("an injection")], ..Record::default() };
        assert!(rows(&[record(&[failed(0, false)]), old], "cut").iter().all(|row| row[2] == NOT_MEASURED));
    }

    #[test]
    fn failures_before_a_fault_have_a_row() {
        let mut record = record(&[failed(0, false)]);
        record.injections[0].effects.failed_before = 7;
        assert_eq!(rows(&[record], "cut").pop().expect("a row"), ["failed requests before the fault", "7"]);
    }
}
