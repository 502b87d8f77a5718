//! The results of a run, as text, Markdown or JSON. Each value appears beside the other system's and their ratio.

use std::fmt::Write as _;

use serde_json::{Value, json};

use crate::stats::{COLUMNS, Column, Stats, ratio};

/// One result of one system. Both systems use the same labels.
pub enum Line {
    Requests {
        label: String,
        clients: usize,
        stats: Stats,
    },
    /// A single value, with its unit in the label.
    Single {
        label: String,
        value: f64,
    },
}

impl Line {
    pub fn single(label: String, value: f64) -> Self {
        eprintln!("    {label}: {value:.2}");
        Self::Single { label, value }
    }
}

/// The columns of requests that are measured here.
fn columns() -> impl Iterator<Item = &'static Column> {
    const ABSENT: [&str; 3] = ["p999_ms", "disk_mb", "fsyncs_per_second"];
    COLUMNS.iter().filter(|(_, name, ..)| !ABSENT.contains(name))
}

/// The results of both systems, pintle's first.
#[derive(Default)]
pub struct Report {
    pub title: String,
    heading: &'static str,
    names: [&'static str; 2],
    /// What the two values of a cell are.
    legend: &'static str,
    command: &'static str,
    requests: Vec<(String, usize, [Stats; 2])>,
    singles: Vec<(String, [f64; 2])>,
}

impl Report {
    pub fn new(version: &str) -> Self {
        Self {
            title: format!("pintle {} against {version}", pintle_base::build::version()),
            heading: "The API beside kube-apiserver",
            names: ["pintle", "upstream"],
            legend: "pintle / upstream, which is kube-apiserver, kube-controller-manager and etcd together. Neither \
                     audits or encrypts",
            command: "make bench-api",
            ..Self::default()
        }
    }

    pub fn of_defaults() -> Self {
        Self {
            title: format!("pintle {} with and without its security defaults", pintle_base::build::version()),
            heading: "The cost of the security defaults",
            names: ["defaults", "pintle"],
            legend: "with / without the audit log and encryption at rest",
            command: "make bench-api BENCH_API=--defaults",
            ..Self::default()
        }
    }

    /// A paragraph with the geometric means of the ratios, which vary far less than a single one.
    fn summary(&self) -> String {
        if self.requests.is_empty() {
            return String::new();
        }
        let mean = |value: fn(&Stats) -> f64| {
            let logarithms = self.requests.iter().map(|(_, _, [ours, theirs])| (value(ours) / value(theirs)).ln());
            (logarithms.sum::<f64>() / self.requests.len() as f64).exp()
        };
        let throughput = mean(|stats| stats.per_second);
        let cpu = mean(|stats| stats.cpu_us);
        format!("\nGeometric mean of the ratios: {throughput:.3} for req/s, {cpu:.3} for CPU per request.\n")
    }

    /// Adds the results of both systems, which must be in the same order.
    pub fn add(&mut self, ours: Vec<Line>, theirs: Vec<Line>) {
        for pair in ours.into_iter().zip(theirs) {
            match pair {
                (Line::Requests { label, clients, stats }, Line::Requests { stats: other, .. }) => {
                    self.requests.push((label, clients, [stats, other]));
                }
                (Line::Single { label, value }, Line::Single { value: other, .. }) => {
                    self.singles.push((label, [value, other]));
                }
                _ => {}
            }
        }
    }

    pub fn text(&self) -> String {
        let mut text = String::new();
        for (label, clients, [ours, theirs]) in &self.requests {
            let _ = writeln!(text, "{label}, {clients} clients");
            for (name, _, digits, value) in columns() {
                let (ours, theirs) = (value(ours), value(theirs));
                let _ =
                    writeln!(text, "    {name:<12} {ours:>10.digits$} {theirs:>10.digits$} {:>7}", part(ours, theirs));
            }
        }
        text += &self.summary();
        for (label, [ours, theirs]) in &self.singles {
            let _ = writeln!(text, "{label:<56} {ours:>10.2} {theirs:>10.2} {:>7}", part(*ours, *theirs));
        }
        text
    }

    pub fn markdown(&self) -> String {
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let Self { title, heading, names: [first, second], legend, command, .. } = self;
        let mut text =
            format!("# {heading}\n{title}, one server each and the clients on {cores} cores. `{command}`:\n");
        if !self.requests.is_empty() {
            let names: Vec<&str> = columns().map(|(name, ..)| *name).collect();
            let names = names.join(" | ");
            let _ = write!(
                text,
                "\nEach cell: {legend}. `client us` is the\n\
                 benchmark's own CPU, on the same cores.\n\n| request | clients | ratio of req/s | {names} |\n|---|---|---|{}\n",
                "---|".repeat(columns().count())
            );
        }
        for (label, clients, [ours, theirs]) in &self.requests {
            let ratio = part(ours.per_second, theirs.per_second);
            let cell = |(_, _, digits, value): &Column| {
                format!("{:.digits$} / {:.digits$}", value(ours), value(theirs), digits = *digits)
            };
            let cells: Vec<String> = columns().map(cell).collect();
            let _ = writeln!(text, "| {label} | {clients} | {ratio} | {} |", cells.join(" | "));
        }
        text += &self.summary();
        if !self.singles.is_empty() {
            text += &format!("\n| measure | {first} | {second} | ratio |\n|---|---|---|---|\n");
        }
        for (label, [ours, theirs]) in &self.singles {
            let _ = writeln!(text, "| {label} | {ours:.2} | {theirs:.2} | {} |", part(*ours, *theirs));
        }
        text
    }

    pub fn json(&self) -> Value {
        let [first, second] = self.names;
        let stats = |stats: &Stats| -> Value {
            columns().map(|(_, name, _, value)| ((*name).to_owned(), json!(value(stats)))).collect()
        };
        let requests: Vec<Value> = self
            .requests
            .iter()
            .map(|(label, clients, [ours, theirs])| {
                json!({"what": label, "clients": clients, first: stats(ours), second: stats(theirs)})
            })
            .collect();
        let single = |(label, [ours, theirs]): &(String, [f64; 2])| json!({"what": label, first: ours, second: theirs});
        json!({"title": self.title, "requests": requests, "singles": self.singles.iter().map(single).collect::<Vec<_>>()})
    }
}

fn part(ours: f64, theirs: f64) -> String {
    ratio(ours, theirs).map_or("-".to_owned(), |ratio| format!("{ratio:.2}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_stand_beside_the_other_systems() {
        let requests = |per_second| Line::Requests {
            label: "get pods".into(),
            clients: 32,
            stats: Stats { per_second, p99_ms: 1.5, ..Stats::default() },
        };
        let single = |value| Line::single("memory, MB".into(), value);
        let mut report = Report::new("Kubernetes v1.36.3");
        report.add(vec![requests(40.0), single(100.0)], vec![requests(10.0), single(400.0)]);
        let (text, markdown, json) = (report.text(), report.markdown(), report.json());
        assert!(text.contains("4.00") && text.contains("0.25"), "{text}");
        assert!(markdown.contains("| get pods | 32 | 4.00 | 40 / 10 | 0.00 / 0.00 | 1.50 / 1.50 |"), "{markdown}");
        assert!(markdown.contains("| memory, MB | 100.00 | 400.00 | 0.25 |"), "{markdown}");
        assert_eq!(
            (&json["requests"][0]["pintle"]["per_second"], &json["singles"][0]["upstream"]),
            (&json!(40.0), &json!(400.0))
        );
    }
}
