//! An in-memory source, for the tests of queries and of the API.

use std::cell::Cell;
use std::io;
use std::ops::{ControlFlow, RangeInclusive};

use super::{parser, syntax};
use crate::series::{Labels, Matcher, Millis, Sample, Source};

pub(crate) struct Memory {
    series: Vec<(Labels, Vec<Sample>)>,
    /// Number of series that `select` has returned.
    pub given: Cell<usize>,
    is_in_call: Cell<bool>,
}

impl Memory {
    /// Each line is a selector, ` = `, and the values at 0 s, 30 s and so on: a number, `stale`, or `_` for none.
    pub fn new(lines: &str) -> Self {
        let series = lines.lines().filter_map(|line| line.split_once(" = ")).map(|(selector, values)| {
            let matchers = parser::parse_selector(selector).unwrap().matchers;
            let labels = matchers.iter().map(|matcher| (&*matcher.name, syntax::wanted(matcher).unwrap())).collect();
            let values = values.split_whitespace().zip((0..).step_by(30_000)).filter(|(value, _)| *value != "_");
            let value = |text: &str| if text == "stale" { Sample::STALE } else { text.parse().unwrap() };
            (labels, values.map(|(text, at)| Sample { at, value: value(text) }).collect())
        });
        Self { series: series.collect(), given: Cell::new(0), is_in_call: Cell::new(false) }
    }
}

impl Source for Memory {
    fn select(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels, &[Sample]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        assert!(!self.is_in_call.replace(true), "a call of the source began inside another");
        // Backwards, since a source promises no order.
        for (labels, samples) in self.series.iter().rev() {
            let samples: Vec<Sample> = samples.iter().filter(|sample| time.contains(&sample.at)).copied().collect();
            if !samples.is_empty() && matchers.iter().all(|matcher| matcher.accepts(labels.get(&matcher.name))) {
                self.given.set(self.given.get() + 1);
                if each(labels, &samples).is_break() {
                    break;
                }
            }
        }
        self.is_in_call.set(false);
        Ok(())
    }

    fn series(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels) -> ControlFlow<()>,
    ) -> io::Result<()> {
        self.select(matchers, time, &mut |labels, _| each(labels))
    }
}
