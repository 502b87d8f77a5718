//! The figure of a run: request rate, latency, leadership and replication lag over time.

use super::chart::{Band, Chart, LANE};
use crate::check::Violation;
use crate::describe;
use crate::history::{FaultState, Status};
use crate::summary::{SLOT, Slot, Summary};

const HEIGHT: f64 = 110.0;
const MEMBER_COLOURS: [&str; 7] = ["blue", "amber", "green", "purple", "teal", "red", "grey"];

pub(super) fn figure<'a>(summary: &Summary, violations: impl Iterator<Item = &'a Violation>) -> String {
    let confirmed = summary.faults.values().filter(|fault| fault.state == FaultState::Confirmed);
    let bands = confirmed.map(|fault| {
        let name = match fault.members[..] {
            [_] => format!("{} {}", fault.kind, describe::members(&fault.members)),
            _ => fault.kind.clone(),
        };
        Band { name, from: fault.from, to: fault.to.unwrap_or(summary.end) }
    });
    let marks = violations.map(|violation| (violation.at, violation.rule.name())).collect();
    let mut chart = Chart::new(summary.end, bands.collect(), marks);
    rates(&mut chart, summary);
    latencies(&mut chart, summary);
    members(&mut chart, summary);
    lags(&mut chart, summary);
    chart.finish("Request rate, latency, leadership and lag during the faults")
}

fn rates(chart: &mut Chart, summary: &Summary) {
    let most = summary.slots.iter().map(|slot| slot.done + slot.refused + slot.unknown).max().unwrap_or(1).max(1);
    chart.panel(
        "Requests per second",
        &[("blue", "succeeded"), ("grey", "refused"), ("red", "outcome unknown")],
        HEIGHT,
    );
    chart.scale(1.0, &most.to_string());
    chart.scale(0.0, "0");
    for (slot, number) in summary.slots.iter().zip(0_u64..) {
        let mut low = 0.0;
        for (colour, count) in [("blue", slot.done), ("grey", slot.refused), ("red", slot.unknown)] {
            let high = low + f64::from(count) / f64::from(most);
            if count > 0 {
                chart.column(colour, (number * SLOT, (number + 1) * SLOT), (low, high));
            }
            low = high;
        }
    }
}

fn latencies(chart: &mut Chart, summary: &Summary) {
    chart.panel("Latency of successful requests", &[("blue", "p50"), ("amber", "p99")], HEIGHT);
    // From 0.1 ms to 10 s, logarithmic.
    let value = |micros: u64| (micros as f64 / 100.0).log10() / 5.0;
    for (label, power) in ["0.1 ms", "1 ms", "10 ms", "100 ms", "1 s", "10 s"].into_iter().zip(2..) {
        chart.scale(value(10_u64.pow(power)), label);
    }
    for (quantile, colour) in [(0.5, "blue"), (0.99, "amber")] {
        let point = |(slot, number): (&Slot, u64)| Some((number * SLOT + SLOT / 2, value(slot.latency(quantile)?)));
        let points: Vec<_> = summary.slots.iter().zip(0_u64..).map(point).collect();
        // The line is broken where no request succeeded.
        for part in points.split(Option::is_none).filter(|part| !part.is_empty()) {
            chart.curve(colour, part.iter().flatten().copied());
        }
    }
}

fn members(chart: &mut Chart, summary: &Summary) {
    let legend = [("green", "leader, with its term"), ("pale", "follower"), ("red", "no response")];
    chart.panel("Members", &legend, LANE * summary.statuses.len() as f64);
    for (lane, (member, statuses)) in summary.statuses.iter().enumerate() {
        chart.lane(lane, &format!("m{member}"));
        // Members report their revision repeatedly. The lane shows only the other changes.
        let same = |(_, one): &(u64, Status), (_, other): &(u64, Status)| {
            (one.up, one.leads, one.term) == (other.up, other.leads, other.term)
        };
        let parts: Vec<&(u64, Status)> = statuses.chunk_by(same).map(|part| &part[0]).collect();
        for (at, (from, status)) in parts.iter().enumerate() {
            let span = (*from, parts.get(at + 1).map_or(summary.end, |(to, _)| *to));
            match status {
                Status { up: false, .. } => chart.bar(lane, "red", span, ""),
                Status { leads: true, term, .. } => chart.bar(lane, "green", span, &term.to_string()),
                Status { .. } => chart.bar(lane, "pale", span, ""),
            }
        }
    }
}

fn lags(chart: &mut Chart, summary: &Summary) {
    let newest = |at: u64| {
        let known = summary.statuses.values().filter_map(|statuses| {
            statuses[..statuses.partition_point(|(time, _)| *time <= at)].last().map(|(_, status)| status.revision)
        });
        known.max().unwrap_or(0)
    };
    let lag = |statuses: &Vec<(u64, Status)>| -> Vec<(u64, i64)> {
        let up = statuses.iter().filter(|(_, status)| status.up);
        up.map(|(at, status)| (*at, newest(*at).saturating_sub(status.revision))).collect()
    };
    let lags: Vec<_> = summary.statuses.values().map(lag).collect();
    let most = lags.iter().flatten().map(|(_, lag)| *lag).max().unwrap_or(1).max(1);
    let names: Vec<String> = summary.statuses.keys().map(|member| format!("m{member}")).collect();
    let legend: Vec<_> = MEMBER_COLOURS.into_iter().cycle().zip(names.iter().map(String::as_str)).collect();
    chart.panel("Revisions behind the newest member", &legend, HEIGHT);
    chart.scale(1.0, &most.to_string());
    chart.scale(0.0, "0");
    for (lag, (colour, _)) in lags.iter().zip(&legend) {
        chart.curve(colour, lag.iter().map(|(at, lag)| (*at, *lag as f64 / most as f64)));
    }
}
