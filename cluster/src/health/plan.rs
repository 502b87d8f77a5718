//! Judges the health of consensus: from the samples of one server, and from the reports of all.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::limits;

/// What a server says about itself. Its JSON crosses versions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Report {
    pub name: String,
    /// Whether it knows no leader.
    pub is_leaderless: bool,
    /// Whether it knows a leader, but could not serve a linearizable read in time.
    pub is_behind: bool,
    /// The duration of a recent log sync, or of the one in progress if that is longer.
    pub sync_millis: u64,
    pub recent_elections: usize,
    /// Why it cannot reach other servers, by their names.
    pub unreachable: BTreeMap<String, String>,
    pub files: FileHealth,
    /// Each component that does not work, such as the scheduler, with the cause.
    pub failing_components: Vec<String>,
}

/// The state of a server's data directory.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct FileHealth {
    /// The damage with which the server runs. It names the file.
    pub damage: Option<String>,
    /// The directories of damaged files that repairs have left.
    pub damaged_directories: usize,
    pub is_short_of_space: bool,
}

impl FileHealth {
    /// The damage in a few words, for an alert.
    pub fn damage_summary(&self) -> Option<String> {
        if self.damage.is_some() {
            return Some("not repaired".to_owned());
        }
        (self.damaged_directories > 0).then(|| "set aside in damaged-*".to_owned())
    }

    fn explain(&self, name: &str, found: &mut Findings) {
        if let Some(damage) = &self.damage {
            found.problems.push(format!("{name} runs on damaged files: {damage}; see docs/operate/corruption.md"));
        }
        if self.damaged_directories > 0 {
            found.warnings.push(format!(
                "{name} has set damaged files aside: check its disk, and remove damaged-* from its data directory"
            ));
        }
        if self.is_short_of_space {
            found.warnings.push(format!("the disk of {name} is nearly full: enlarge it, or remove other files"));
        }
    }
}

/// The outcome of a request for a [`Report`].
#[derive(Clone, Debug)]
pub(crate) enum Probe {
    Reported(Report),
    /// The server runs a release without reports.
    Unsupported,
    Failed(String),
}

/// Sentences for an operator. They may quote other servers, so escape them for a terminal.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// Servers that respond, but cannot do their part. The cluster is not healthy.
    pub problems: Vec<String>,
    /// Conditions under which a cluster can work, and the likely causes if it does not.
    pub warnings: Vec<String>,
}

/// Explains the probes of the voters, which are keyed by name.
pub(crate) fn findings(probes: &BTreeMap<String, Probe>) -> Findings {
    let mut found = Findings::default();
    let mut reports = Vec::new();
    for (name, probe) in probes {
        match probe {
            Probe::Reported(report) => reports.push(report),
            Probe::Unsupported => found.warnings.push(format!("{name} runs an older release; its disk is not checked")),
            Probe::Failed(cause) => found.warnings.push(format!("{name} does not report its health: {cause}")),
        }
    }

    let has_leader = reports.iter().any(|report| !report.is_leaderless);
    for report in &reports {
        let name = &report.name;
        report.files.explain(name, &mut found);
        found.problems.extend(problem(report, has_leader));
        if !report.failing_components.is_empty() {
            let failing = report.failing_components.join(", ");
            found.problems.push(format!("not working on {name}: {failing}; see that server's log"));
        }
        if (limits::SLOW_SYNC..limits::STALLED_SYNC).contains(&Duration::from_millis(report.sync_millis)) {
            found.warnings.push(format!("the disk of {name} is slow: a log sync takes {} ms", report.sync_millis));
        }
        for (peer, cause) in &report.unreachable {
            // A server that is down is named once, and not again by each of the others.
            if !matches!(probes.get(peer), Some(Probe::Failed(_))) {
                found.warnings.push(format!("{name} cannot reach {peer}: {cause}"));
            }
        }
    }

    let elections = reports.iter().map(|report| report.recent_elections).max().unwrap_or(0);
    if elections >= limits::FREQUENT_ELECTIONS {
        let minutes = limits::ELECTION_WINDOW.as_secs() / 60;
        found.warnings.push(format!(
            "at least {elections} elections within {minutes} minutes: check the servers' disks, CPU load and network"
        ));
    }
    found
}

/// The most specific reason why a server cannot do its part.
fn problem(report: &Report, cluster_has_leader: bool) -> Option<String> {
    let name = &report.name;
    let sync_time = Duration::from_millis(report.sync_millis);
    if sync_time >= limits::STALLED_SYNC {
        let seconds = sync_time.as_secs();
        Some(format!("the disk of {name} stalls: a log sync has taken {seconds} s; see the kernel's log there"))
    } else if report.is_leaderless && cluster_has_leader {
        Some(format!("{name} is cut off from the leader: check the network between the servers"))
    } else if report.is_behind {
        Some(format!("{name} cannot serve a consistent read in time: check its disk, CPU load and network"))
    } else {
        None
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub term: u64,
    pub sync_time: Duration,
}

/// A server's samples of the last [`limits::ELECTION_WINDOW`], newest first.
#[derive(Debug, Default)]
pub(crate) struct Samples(VecDeque<Sample>);

impl Samples {
    pub fn record(&mut self, sample: Sample) {
        self.0.push_front(sample);
        self.0.truncate(samples_in(limits::ELECTION_WINDOW) + 1);
    }

    /// Counts how often the term has risen, not by how much. A failover with split votes then counts once, and so does
    /// the jump of a server that was away.
    pub fn elections(&self) -> usize {
        let pairs = self.0.iter().zip(self.0.iter().skip(1));
        pairs.filter(|(newer, older)| older.term > 0 && newer.term > older.term).count()
    }

    /// Whether the disk stalls now, or was slow for most of the last [`limits::SLOW_SYNC_WINDOW`].
    pub fn has_slow_syncs(&self) -> bool {
        let window = samples_in(limits::SLOW_SYNC_WINDOW);
        let slow = self.0.iter().take(window).filter(|sample| sample.sync_time >= limits::SLOW_SYNC).count();
        slow > window / 2 || self.0.front().is_some_and(|sample| sample.sync_time >= limits::STALLED_SYNC)
    }
}

fn samples_in(window: Duration) -> usize {
    (window.as_secs() / limits::HEALTH_SAMPLE_INTERVAL.as_secs()) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy(name: &str) -> Report {
        Report { name: name.to_owned(), ..Report::default() }
    }

    fn check(a: Report, b: Probe) -> Findings {
        findings(&BTreeMap::from([("a".to_owned(), Probe::Reported(a)), ("b".to_owned(), b)]))
    }

    /// From terms and sync times in milliseconds, oldest first.
    fn samples(all: &[(u64, u64)]) -> Samples {
        let mut samples = Samples::default();
        for &(term, millis) in all {
            samples.record(Sample { term, sync_time: Duration::from_millis(millis) });
        }
        samples
    }

    #[test]
    fn server_that_responds_but_cannot_take_part_is_a_problem() {
        let problems = |a| check(a, Probe::Reported(healthy("b"))).problems.join("\n");
        let behind = Report { is_behind: true, ..healthy("a") };
        assert_eq!(problems(Report { sync_millis: 700, ..healthy("a") }), "");
        assert!(problems(Report { sync_millis: 36_000, ..behind.clone() }).starts_with("the disk of a stalls"));
        assert!(problems(behind).starts_with("a cannot serve a consistent read"));
        assert!(problems(Report { is_leaderless: true, ..healthy("a") }).starts_with("a is cut off"));
    }

    #[test]
    fn damage_is_a_problem_and_its_repair_leaves_a_warning() {
        let found = |files| check(Report { files, ..healthy("a") }, Probe::Reported(healthy("b")));
        let damaged = found(FileHealth { damage: Some("7.sst".to_owned()), ..FileHealth::default() });
        assert!(damaged.problems[0].starts_with("a runs on damaged files: 7.sst"));

        let repaired = found(FileHealth { damage: None, damaged_directories: 1, is_short_of_space: true });
        assert!(repaired.problems.is_empty(), "{repaired:?}");
        assert!(repaired.warnings[0].starts_with("a has set damaged files aside"));
        assert!(repaired.warnings[1].starts_with("the disk of a is nearly full"));
    }

    #[test]
    fn failing_component_is_a_problem() {
        let a = Report { failing_components: vec!["scheduler (stuck)".to_owned()], ..healthy("a") };
        assert!(check(a, Probe::Reported(healthy("b"))).problems[0].starts_with("not working on a: scheduler (stuck)"));
    }

    #[test]
    fn causes_are_named_without_a_leader() {
        let unreachable = BTreeMap::from([("b".to_owned(), "certificate expired".to_owned())]);
        let a = Report { is_leaderless: true, unreachable, ..healthy("a") };
        let b = Report { is_leaderless: true, sync_millis: 250, recent_elections: 9, ..healthy("b") };

        let found = check(a.clone(), Probe::Reported(b));
        assert!(found.problems.is_empty(), "{found:?}");
        assert_eq!(found.warnings[0], "a cannot reach b: certificate expired");
        assert_eq!(found.warnings[1], "the disk of b is slow: a log sync takes 250 ms");
        assert!(found.warnings[2].starts_with("at least 9 elections within 15 minutes"));

        assert_eq!(check(a, Probe::Failed("refused".to_owned())).warnings, ["b does not report its health: refused"]);
    }

    #[test]
    fn server_of_an_older_release_is_unknown_but_no_problem() {
        let found = check(healthy("a"), Probe::Unsupported);
        assert_eq!((found.problems.len(), found.warnings.len()), (0, 1));
    }

    #[test]
    fn jump_of_the_term_counts_once_and_is_forgotten() {
        let mut all = vec![(0, 1), (116, 1), (116, 1), (130, 1), (131, 1)];
        assert_eq!(samples(&all).elections(), 2);
        all.extend([(131, 1); 180]);
        assert_eq!(samples(&all).elections(), 0);
    }

    #[test]
    fn syncs_are_slow_only_if_that_lasts_or_the_disk_stalls() {
        assert!(!samples(&[(1, 900); 3]).has_slow_syncs());
        assert!(samples(&[(1, 120); 13]).has_slow_syncs());
        assert!(!samples(&[[(1, 120); 13], [(1, 2); 13]].concat()).has_slow_syncs());
        assert!(samples(&[(1, 2), (1, 6000)]).has_slow_syncs());
    }
}
