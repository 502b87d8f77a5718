//! The samples that a user or a rule may read.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::ops::{ControlFlow, RangeInclusive};

use pintle_metrics::series::{Labels, Matcher, Millis, Sample, Source};

use crate::limits;

pub(crate) struct VisibleSeries<'a> {
    pub source: &'a dyn Source,
    /// The time from which a series is visible, if at all.
    pub since: &'a dyn Fn(&Labels) -> Option<Millis>,
}

impl Source for VisibleSeries<'_> {
    fn select(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels, &[Sample]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        self.source.select(matchers, time, &mut |labels, samples| {
            let Some(since) = (self.since)(labels) else { return ControlFlow::Continue(()) };
            let samples = &samples[samples.partition_point(|sample| sample.at < since)..];
            // The marker that ends a series of an earlier namespace can be written after the next was created.
            if samples.iter().all(Sample::is_stale) { ControlFlow::Continue(()) } else { each(labels, samples) }
        })
    }

    /// The index knows times only roughly, so near the start of a namespace the samples have to decide.
    fn series(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&Labels) -> ControlFlow<()>,
    ) -> io::Result<()> {
        let (start, end) = (*time.start(), *time.end());
        let certain_from = |since: Millis| since.saturating_add(limits::INDEX_PRECISION.as_millis() as Millis);

        let mut flow = ControlFlow::Continue(());
        let mut uncertain = BTreeSet::new();
        self.source.series(matchers, time, &mut |labels| {
            match (self.since)(labels) {
                Some(since) if since == Millis::MIN || certain_from(since) <= start => flow = each(labels),
                Some(since) if since <= end => drop(uncertain.insert((labels.get("namespace").to_owned(), since))),
                _ => (),
            }
            flow
        })?;

        for (namespace, since) in uncertain {
            if flow.is_break() {
                break;
            }
            let matchers = [matchers, &[Matcher::equals("namespace", &namespace)]].concat();
            let mut seen = HashSet::new();
            let mut once = |labels: &Labels| {
                if flow.is_continue() && (self.since)(labels) == Some(since) && seen.insert(labels.clone()) {
                    flow = each(labels);
                }
                flow
            };

            self.select(&matchers, start.max(since)..=end.min(certain_from(since)), &mut |labels, _| once(labels))?;
            if certain_from(since) < end {
                self.source.series(&matchers, certain_from(since)..=end, &mut once)?;
            }
        }
        Ok(())
    }
}
