//! Time that planning the commands of an entry takes, by operation. The apply thread collects it and publishes it once
//! per entry.

use std::collections::BTreeMap;

use pintle_base::clock::{self, Instant};
use prometheus::HistogramVec;
use prometheus::local::LocalHistogram;

pub(crate) struct Applying {
    all: HistogramVec,
    known: BTreeMap<(&'static str, bool), LocalHistogram>,
    since: Instant,
}

impl Applying {
    pub(super) fn new(all: HistogramVec) -> Self {
        Self { all, known: BTreeMap::new(), since: clock::now() }
    }

    /// Begins an entry.
    pub fn begin(&mut self) {
        self.since = clock::now();
    }

    /// Records that its next command was planned.
    pub fn done(&mut self, operation: &'static str, succeeded: bool) {
        let now = clock::now();
        let took = now.saturating_duration_since(self.since).as_secs_f64();
        self.since = now;
        let labels = || ["v3", operation, if succeeded { "true" } else { "false" }];
        let histogram = self.known.entry((operation, succeeded));
        histogram.or_insert_with(|| self.all.with_label_values(&labels()).local()).observe(took);
    }

    /// Publishes the entry's measurements.
    pub fn flush(&self) {
        self.known.values().for_each(LocalHistogram::flush);
    }
}
