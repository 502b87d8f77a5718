//! The report of a drill, or of two side by side: HTML, JSON and JUnit.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};

use super::faults::STOP_ALL;
use super::impact::{Measurement, SINGLE_PODS};
use super::record::{FORMAT, Injection, Probe, Record};
use super::summary::{self, Metric};
use crate::evaluation::{Evaluation, Outcome};
use crate::page::chart::{Band, Chart, LANE};
use crate::page::{self, duration, escape};
use crate::results::{save, verdict_case};

/// Gaps of at least this many microseconds are drawn as outages. Shorter ones come from the probes' period.
const VISIBLE_GAP: u64 = 400_000;
/// Characters that fit beside a lane of a chart.
const LANE_NAME_MAX: usize = 18;
/// For the first record, and for the one beside it.
const COLOURS: [&str; 2] = ["blue", "amber"];

/// Writes `report.html`, `verdict.json` and `junit.xml` beside the record at `path`, and returns its verdict. The page
/// also compares it with the record `beside`. Prints what clients noticed.
///
/// # Errors
/// If a record cannot be read, or a file cannot be written.
pub fn write_report(path: &Path, beside: Option<&Path>) -> Result<Evaluation> {
    let records = std::iter::once(path).chain(beside).map(read).collect::<Result<Vec<_>>>()?;
    let (dir, evaluation) = (path.parent().unwrap_or(Path::new("")), records[0].evaluate());
    save(dir, "report.html", &html(&records))?;
    save(dir, "verdict.json", &serde_json::to_string_pretty(&records.iter().map(verdict).collect::<Vec<_>>())?)?;
    save(dir, "junit.xml", &junit(&records[0].system, &evaluation))?;
    summary::lines(&records).iter().for_each(|line| println!("{line}"));
    Ok(evaluation)
}

fn read(path: &Path) -> Result<Record> {
    let text = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    let invalid = || format!("{} is not the record of a drill", path.display());
    let record: Value = serde_json::from_slice(&text).with_context(invalid)?;
    let format = record["pintle-jepsen-drill"].as_u64().with_context(invalid)?;
    if format != u64::from(FORMAT) {
        bail!(
            "{} has format {format}, this program reads format {FORMAT}: use the version that wrote it",
            path.display()
        );
    }
    serde_json::from_value(record).with_context(invalid)
}

fn html(records: &[Record]) -> String {
    let mut body = if records.len() > 1 { clients(records) + &outages(records) } else { String::new() };
    for record in records {
        if records.len() > 1 {
            body.push_str(&format!("<h2>{}</h2>\n", escape(&record.system)));
        }
        body.push_str(&page::verdict(&record.evaluate()));
        let notes = escape(&format!("Started {}. {}", page::start_time(&record.begun), record.notes.join(" ")));
        let command = escape(&record.command);
        body.push_str(&format!("<p class=\"note\">{notes}</p>\n<p class=\"note\">Again: <code>{command}</code></p>\n"));
        if records.len() == 1 {
            body.push_str(&clients(records));
            body.push_str(&outages(records));
        }
        body.push_str(&figure(record));
        body.push_str(&injections(record));
        body.push_str(&details(record));
    }
    let systems: Vec<&str> = records.iter().map(|record| record.system.as_str()).collect();
    page::document(&format!("Failover drill: {}", systems.join(" beside ")), &body)
}

/// What clients noticed of each fault, with one column for each record.
fn clients(records: &[Record]) -> String {
    let paths = summary::paths(records);
    if paths.is_empty() {
        return String::new();
    }

    let mut html = "<h3>What clients noticed</h3>\n<p class=\"note\">Medians over all occurrences of a fault. Failed \
        requests include those of the healing. The last failure counts from the start of the fault's command to the \
        sending of the last failed request before the healing; its client knows up to one timeout later. ≥ means that \
        requests still failed when the drill healed the fault. Requests from a machine that was taken away, and to \
        its own address, do not count.</p>\n"
        .to_owned();
    let (single_pods, shared): (Vec<&str>, Vec<&str>) = paths.into_iter().partition(|path| SINGLE_PODS.contains(path));
    html.push_str(&client_bars(records, &shared, "time to the last failed request"));
    html.push_str(&client_bars(records, &single_pods, "time until the pod serves again"));

    for fault in summary::faults(records) {
        let head = match records {
            [first, second] => vec!["figure", first.system.as_str(), second.system.as_str(), "second / first"],
            _ => vec!["figure", "median"],
        };
        html.push_str(&format!("<h4>{}</h4>\n", escape(fault)));
        html.push_str(&page::table(&head, &[1, 2, 3], summary::rows(records, fault).into_iter()));
    }
    html
}

/// The median times: a panel for each fault that clients noticed, and a bar for each path and record.
fn client_bars(records: &[Record], paths: &[&str], title: &str) -> String {
    let lanes = || paths.iter().flat_map(|path| records.iter().enumerate().map(move |(at, one)| (*path, at, one)));
    let longest = |fault: &str| {
        let medians = lanes().filter_map(|(path, _, record)| Metric::time_of(path).median(record, fault));
        medians.map(|figure| figure.value).max().unwrap_or_default()
    };
    let mut faults = summary::faults(records);
    faults.retain(|fault| longest(fault) > 0);
    let Some(end) = faults.iter().copied().map(longest).max() else { return String::new() };

    let mut chart = Chart::new(end.max(1_000_000), Vec::new(), Vec::new());
    let legend: Vec<_> = COLOURS.into_iter().zip(records.iter().map(|record| record.system.as_str())).collect();
    for fault in faults {
        chart.panel(fault, &legend, LANE * lanes().count() as f64);
        for (lane, (path, at, record)) in lanes().enumerate() {
            if at == 0 {
                chart.lane(lane, &lane_name(path));
            }
            let metric = Metric::time_of(path);
            match metric.median(record, fault) {
                Some(figure) => chart.span(lane, COLOURS[at], figure.value, &metric.format(figure)),
                None => chart.span(lane, "pale", 0, "not measured"),
            }
        }
    }
    format!("<h4>Median {title}</h4>\n{}", chart.finish(&format!("Median {title}, by fault")))
}

fn lane_name(path: &str) -> String {
    path.split_once("://").map_or(path, |(_, rest)| rest).chars().take(LANE_NAME_MAX).collect()
}

/// The outages by fault and probe, with one column for each record.
fn outages(records: &[Record]) -> String {
    let mut faults = summary::faults(records);
    // Its outage is as long as the user asked for.
    faults.remove(STOP_ALL);
    let probes: BTreeSet<Probe> = records.iter().flat_map(Record::probes).collect();
    let row = |(fault, probe): (&str, Probe)| {
        let all: Vec<Vec<u64>> = records.iter().map(|record| record.outages_by_round(probe, fault)).collect();
        let mut row = vec![fault.to_owned(), probe.name().to_owned()];
        row.extend(all.iter().map(|outages| match outages[..] {
            [] => "-".to_owned(),
            [only] => duration(only),
            [.., longest] => format!("{} (longest {})", duration(outages[outages.len() / 2]), duration(longest)),
        }));
        if let [first, second] = &all[..] {
            let ratio = median(second).zip(median(first)).map(|(second, first)| second as f64 / first.max(1) as f64);
            row.push(ratio.map_or("-".to_owned(), |ratio| format!("{ratio:.1}")));
        }
        row
    };
    let mut head = vec!["fault", "part"];
    match records {
        [first, second] => head.extend([first.system.as_str(), second.system.as_str(), "second / first"]),
        _ => head.push("outage"),
    }
    let rows = faults.iter().flat_map(|fault| probes.iter().map(move |probe| (*fault, *probe))).map(row);
    let note = "<h3>Outages</h3>\n<p class=\"note\">In a round, a fault hits each server once, and the longest outage \
        counts. These are the medians of the rounds. Probes run every 0.1 s, so 0.1 to 0.3 s means no outage.</p>\n";
    note.to_owned() + &outage_bars(records, &faults) + &page::table(&head, &[2, 3, 4], rows)
}

fn median(sorted: &[u64]) -> Option<u64> {
    sorted.get(sorted.len() / 2).copied()
}

/// The median outages of the control plane: a panel for each part, and a bar for each fault and record.
fn outage_bars(records: &[Record], faults: &BTreeSet<&str>) -> String {
    let lanes = || faults.iter().flat_map(|fault| records.iter().enumerate().map(move |(at, one)| (*fault, at, one)));
    let outage = |probe, (fault, _, record): (&str, usize, &Record)| median(&record.outages_by_round(probe, fault));
    let all = Probe::CONTROL_PLANE.into_iter().flat_map(|probe| lanes().filter_map(move |lane| outage(probe, lane)));
    let Some(longest) = all.max() else { return String::new() };
    let mut chart = Chart::new(longest.max(1_000_000), Vec::new(), Vec::new());
    let legend: Vec<_> = COLOURS.into_iter().zip(records.iter().map(|record| record.system.as_str())).collect();
    for probe in Probe::CONTROL_PLANE {
        chart.panel(probe.name(), &legend, LANE * lanes().count() as f64);
        for (lane, (fault, at, record)) in lanes().enumerate() {
            if at == 0 {
                chart.lane(lane, fault);
            }
            if let Some(outage) = outage(probe, (fault, at, record)) {
                chart.span(lane, COLOURS[at], outage, &duration(outage));
            }
        }
    }
    chart.finish("Median outage of each part of the control plane, by fault")
}

fn figure(record: &Record) -> String {
    let band = |one: &Injection| Band { name: one.fault.clone(), from: one.from, to: one.healed_at };
    let mut chart = Chart::new(record.end, record.confirmed().map(band).collect(), Vec::new());
    draw_requests(&mut chart, record);
    let probes = record.probes();
    chart.panel("Availability", &[("green", "works"), ("red", "outage")], LANE * probes.len() as f64);
    for (lane, (probe, successes)) in record.successes.iter().filter(|(probe, _)| probes.contains(probe)).enumerate() {
        chart.lane(lane, probe.name());
        chart.bar(lane, "green", (successes.first().copied().unwrap_or(record.end), record.end), "");
        for (from, to) in record.gaps(*probe).filter(|(from, to)| to.saturating_sub(*from) >= VISIBLE_GAP) {
            chart.bar(lane, "red", (from, to), &format!("{:.1} s", (to - from) as f64 / 1e6));
        }
    }
    let servers: BTreeSet<&str> = record.confirmed().map(|injection| injection.server.as_str()).collect();
    chart.panel("Targets", &[("amber", "under the fault"), ("pale", "recovering")], LANE * servers.len() as f64);
    for (lane, server) in servers.into_iter().enumerate() {
        chart.lane(lane, server);
        for injection in record.confirmed().filter(|injection| injection.server == server) {
            chart.bar(lane, "amber", (injection.from, injection.healed_at), "");
            chart.bar(lane, "pale", (injection.healed_at, injection.to), "");
        }
    }
    chart.finish("Availability of each part of the cluster during the faults")
}

fn draw_requests(chart: &mut Chart, record: &Record) {
    let paths = summary::paths(std::slice::from_ref(record));
    if paths.is_empty() {
        return;
    }

    let legend = [("green", "all succeed"), ("red", "some fail"), ("pale", "not measured")];
    chart.panel("Requests", &legend, LANE * paths.len() as f64);
    for (lane, path) in paths.into_iter().enumerate() {
        chart.lane(lane, &lane_name(path));
        for injection in record.confirmed() {
            let impact = injection.effects.paths.get(path).and_then(Measurement::impact);
            chart.bar(lane, if impact.is_some() { "green" } else { "pale" }, (injection.from, injection.to), "");
            for &(from, to) in impact.into_iter().flat_map(|impact| &impact.outages) {
                chart.bar(lane, "red", (from, to), &duration(to.saturating_sub(from)));
            }
        }
    }
}

fn details(record: &Record) -> String {
    let mut rows = Vec::new();
    for one in record.confirmed() {
        let mut head = [duration(one.from), one.fault.clone(), one.server.clone()];
        for (subject, text) in summary::details(&one.effects) {
            rows.push(std::mem::take(&mut head).into_iter().chain([subject.to_owned(), text]).collect());
        }
    }
    if rows.is_empty() {
        return String::new();
    }
    let table = page::table(&["start", "fault", "target", "subject", "observation"], &[0], rows.into_iter());
    format!("<h3>Clients and pods in each fault</h3>\n{table}")
}

fn injections(record: &Record) -> String {
    let mut head = vec!["start", "round", "fault", "target"];
    head.extend(record.probes().iter().map(|probe| probe.name()));
    let rows = record.injections.iter().map(|one| {
        let fault = if one.is_confirmed { one.fault.clone() } else { format!("{}, not confirmed", one.fault) };
        let mut row = vec![duration(one.from), one.round.to_string(), fault, one.server.clone()];
        row.extend(record.probes().iter().map(|probe| record.outage(*probe, one).map(duration).unwrap_or_default()));
        row
    });
    "<h3>Faults</h3>\n".to_owned() + &page::table(&head, &[0, 1, 4, 5, 6, 7, 8], rows)
}

fn verdict(record: &Record) -> Value {
    let fault = |one: &Injection| {
        let outages = record.successes.keys().map(|probe| (*probe, record.outage(*probe, one)));
        let outages: BTreeMap<_, _> = outages.collect();
        let effects = &one.effects;
        json!({
            "round": one.round, "kind": one.fault, "server": one.server, "confirmed": one.is_confirmed,
            "outages_us": outages, "held_us": one.healed_at.saturating_sub(one.from),
            "paths": effects.paths, "failed_before": effects.failed_before, "two_at_once": effects.two_at_once,
            "restarted_containers": effects.restarted_containers, "moved_pods": effects.moved_pods,
            "remarks": effects.remarks, "unverified": effects.is_unverified,
        })
    };
    let Evaluation { outcome, sentence, reasons } = record.evaluate();
    json!({
        "system": record.system, "outcome": outcome, "sentence": sentence, "reasons": reasons, "notes": record.notes,
        "acknowledged_writes": record.acknowledged_writes,
        "faults": record.injections.iter().map(fault).collect::<Vec<_>>(),
    })
}

fn junit(system: &str, Evaluation { outcome, sentence, .. }: &Evaluation) -> String {
    let (failures, skipped) = (u8::from(*outcome == Outcome::Violated), u8::from(*outcome == Outcome::Unknown));
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuites>\n\
         <testsuite name=\"{}\" tests=\"1\" failures=\"{failures}\" skipped=\"{skipped}\">\n{}</testsuite>\n</testsuites>\n",
        escape(system),
        verdict_case(*outcome, sentence),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_of_a_fault_has_a_heading() {
        let mut injection = Injection { fault: "cut".to_owned(), is_confirmed: true, ..Injection::default() };
        injection.effects.paths.insert("dns".to_owned(), Measurement::missing("paused"));
        assert!(clients(&[Record { injections: vec![injection], ..Record::default() }]).contains("<h4>cut</h4>"));
    }
}
