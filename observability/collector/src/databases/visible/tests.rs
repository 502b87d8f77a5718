use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pintle_logs::archive::{self, Archive};
use pintle_logs::batch::{Batch, Lines, Stream};
use pintle_logs::search::{Direction, Selection, Source as _};
use pintle_metrics::series::{Matcher, NAME, Source as _};
use pintle_metrics::tsdb::{self, Tsdb};

use super::*;

const AGE: Duration = Duration::from_hours(336);

#[test]
fn lines_before_the_start_are_in_no_result() {
    let directory = tempfile::tempdir().expect("directory");
    let archive = Archive::open(directory.path(), archive::Options { bytes: 8 << 20, age: AGE }).expect("an archive");
    let streams = [("ended", [1, 9]), ("spans", [9, 10]), ("whole", [2, 11])].map(|(pod, times)| {
        let mut lines = Lines::default();
        times.into_iter().for_each(|at| lines.push(at, b"line"));
        Stream { labels: Arc::new([("pod".to_owned(), pod.to_owned())].into()), lines }
    });
    archive.append("node", "", &mut std::iter::once(Batch { streams: streams.into() })).expect("stored");
    let visible =
        VisibleLines { source: &archive, since: &|labels| Some(if labels["pod"] == "whole" { 0 } else { 10 }) };
    let all = Selection { streams: &|_| true, time: 0..99, needles: &[], is_given_up: &|| false };

    // The second round reads a sealed segment.
    for now in [0, Duration::from_hours(2).as_nanos() as i64] {
        archive.maintain(now).expect("maintained");
        let streams = visible.streams(&all).expect("streams");
        assert_eq!(streams.iter().map(|labels| &labels["pod"]).collect::<Vec<_>>(), ["whole", "spans"]);

        let first = visible.first(&all, Direction::Forward, 2, &|_, _| true).expect("lines");
        assert_eq!(first.iter().map(|entry| entry.at).collect::<Vec<_>>(), [2, 10]);

        let times = Mutex::new(Vec::new());
        let scanned = visible.scan(&all, false, &|_, lines| {
            times.lock().extend(lines.map(|(at, _)| at));
            ControlFlow::Continue(())
        });
        scanned.expect("scanned");
        assert_eq!(times.into_inner(), [2, 11, 10]);
    }
}

#[test]
fn series_that_ended_before_the_start_are_not_listed() {
    let directory = tempfile::tempdir().expect("directory");
    let tsdb =
        Tsdb::open(directory.path(), tsdb::Options { bytes: 1 << 30, age: AGE, series: 99 }).expect("a database");
    let next_week = 7 * 86_400_000;
    for (at, pods) in [(1000, ["ended", "spans"]), (2000, ["early", "spans"]), (next_week, ["late", "spans"])] {
        let stored = tsdb.scrape("node", at, |scrape| {
            pods.into_iter().for_each(|pod| scrape.add(&[(NAME, "x"), ("namespace", "a"), ("pod", pod)], None, 1.0));
        });
        stored.expect("stored");
    }
    let visible = VisibleSeries { source: &tsdb, since: &|_| Some(2000) };
    let matchers = [Matcher::equals(NAME, "x")];

    let mut pods = Vec::new();
    let listed = visible.series(&matchers, 0..=next_week, &mut |labels| {
        pods.push(labels.get("pod").to_owned());
        ControlFlow::Continue(())
    });
    listed.expect("listed");
    pods.sort();
    assert_eq!(pods, ["early", "late", "spans"]);

    let mut times = Vec::new();
    let selected = visible.select(&matchers, 0..=2000, &mut |_, samples| {
        times.extend(samples.iter().map(|sample| sample.at));
        ControlFlow::Continue(())
    });
    selected.expect("selected");
    assert_eq!(times, [2000, 2000]);
}
