//! Tests of the storage through its interface. This file has what they share.

mod damage;
mod keeping;
mod model;
mod scraping;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use pintle_base::rng;
use tempfile::TempDir;

use super::*;
use crate::series::NAME;

const SECOND: Millis = 1000;
const ROUND: Millis = 30 * SECOND;
const MINUTE: Millis = 60 * SECOND;
const HOUR: Millis = 60 * MINUTE;
const DAY: Millis = 24 * HOUR;
/// A midnight in 2024.
const START: Millis = 20_000 * DAY;

const OPTIONS: Options = Options { bytes: 1 << 30, age: Duration::from_hours(14 * 24), series: 100_000 };

/// Times and bits of values, so that NaNs compare.
type Found = BTreeMap<Labels, Vec<(Millis, u64)>>;

struct Store {
    tsdb: Tsdb,
    options: Options,
    directory: TempDir,
}

impl Store {
    fn new(options: Options) -> Self {
        // Thousands of syncs are quick only in memory.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("directory");
        Self { tsdb: Tsdb::open(directory.path(), options).expect("opened"), options, directory }
    }

    fn restart(&mut self) {
        self.tsdb = Tsdb::open(self.directory.path(), self.options).expect("opened again");
    }

    fn scrape(&self, target: &str, at: Millis, samples: &[(&str, f64)]) -> ScrapeCounts {
        let fill = |scrape: &mut Scrape<'_>| {
            samples.iter().for_each(|&(name, value)| scrape.add(&[(NAME, name)], None, value))
        };
        self.tsdb.scrape(target, at, fill).expect("scraped")
    }

    /// Scrapes `series` series of random values at each of `times`, with upkeep after each.
    fn run(&self, times: Range<Millis>, step: Millis, series: usize) {
        for at in times.step_by(step as usize) {
            self.fill(at, series);
            self.tsdb.maintain(at).expect("maintained");
        }
    }

    fn fill(&self, at: Millis, series: usize) -> ScrapeCounts {
        let fill = |scrape: &mut Scrape<'_>| {
            for pod in 0..series {
                scrape.add(&[(NAME, "m"), ("pod", &pod.to_string())], None, f64::from_bits(rng::u64() >> 2));
            }
        };
        self.tsdb.scrape("t", at, fill).expect("scraped")
    }

    fn cut(&self) {
        self.tsdb.cut(&mut self.tsdb.intake.lock(), false).expect("cut");
    }

    fn select(&self, matchers: &[Matcher], time: RangeInclusive<Millis>) -> Found {
        let mut found = Found::new();
        let mut each = |labels: &Labels, samples: &[Sample]| {
            let samples = samples.iter().map(|sample| (sample.at, sample.value.to_bits())).collect();
            assert!(found.insert(labels.clone(), samples).is_none(), "{labels} came twice");
            ControlFlow::Continue(())
        };
        self.tsdb.select(matchers, time, &mut each).expect("selected");
        found
    }

    fn all(&self) -> Found {
        self.select(&[], Millis::MIN..=Millis::MAX)
    }

    fn samples(&self) -> usize {
        self.all().values().map(Vec::len).sum()
    }

    /// Each series as its name and its samples, with milliseconds since [`START`].
    fn show(&self) -> String {
        let sample = |&(at, bits): &(Millis, u64)| match f64::from_bits(bits) {
            _ if bits == Sample::STALE.to_bits() => format!(" stale@{}", at - START),
            value => format!(" {value}@{}", at - START),
        };
        let all = self.all();
        let lines =
            all.iter().map(|(labels, all)| labels.get(NAME).to_owned() + &all.iter().map(sample).collect::<String>());
        lines.collect::<Vec<_>>().join("; ")
    }

    fn gaps(&self, now: Millis) -> Vec<(Millis, Millis)> {
        self.tsdb.gaps(now).into_iter().map(|gap| (gap.start, gap.end)).collect()
    }

    fn files(&self, ending: &str) -> Vec<PathBuf> {
        let paths = fs::read_dir(self.directory.path()).expect("listed").map(|entry| entry.expect("entry").path());
        let mut paths: Vec<_> = paths.filter(|path| path.to_string_lossy().ends_with(ending)).collect();
        paths.sort();
        paths
    }

    fn bytes(&self) -> u64 {
        self.files("").iter().map(|path| fs::metadata(path).expect("size").len()).sum()
    }

    /// Imports all that `other` has of `time`, and returns the number of exports.
    fn import_from(&self, other: &Self, mut time: Range<Millis>) -> usize {
        let mut exports = 0;
        while !time.is_empty() {
            let Export { block, until } = other.tsdb.export(time.clone()).expect("exported");
            self.tsdb.import(time.start..until, &block).expect("imported");
            (time.start, exports) = (until, exports + 1);
        }
        exports
    }
}
