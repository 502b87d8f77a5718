//! The alert rules: pure functions of the servers' health reports.
//!
//! Invariant: a message changes only when the problem does, since each change is written to the store and sent as a
//! notification.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::export::Progress;
use crate::storage::Disk;
use crate::{Member, limits};

/// What a server tells the others about itself. Its JSON crosses versions.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct HealthReport {
    /// Whether it cannot reach a leader.
    pub is_leaderless: bool,
    /// The store's alarms, by their etcd names.
    pub alarms: Vec<String>,
    /// The certificates that expire soon.
    pub certificates: Vec<Certificate>,
    pub disk: Option<Disk>,
    /// The disk usage of each kind of retained data, in bytes.
    pub records: Vec<(String, u64)>,
    /// Whether its metrics and logs are unavailable.
    pub is_collector_down: bool,
    pub exported: Progress,
    pub export_problems: Vec<String>,
    pub failing_components: Vec<String>,
    pub failing_objects: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_slow_syncs: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_frequent_elections: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damage: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing_backup_jobs: Vec<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unverified_backups: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Certificate {
    /// The expiry, in Unix seconds.
    pub ends: i64,
    /// The subject, such as `the user "ann"`.
    pub of: String,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// The current time. All times are Unix seconds.
    pub now: i64,
    /// Each server with its report; `None` if it does not respond.
    pub servers: Vec<(Member, Option<HealthReport>)>,
    pub key_conflicts: Vec<String>,
    pub unreadable_keys: Vec<String>,
    pub unready_nodes: Vec<String>,
    /// What Ready nodes report about their paths to other nodes.
    pub broken_paths: Vec<String>,
    /// When the first of these paths failed, by its node's clock.
    pub paths_broken_since: Option<i64>,
    /// Ready nodes on which fencing is on, but not armed.
    pub unarmed_nodes: Vec<String>,
    /// For how long overload has paused the detection of node failures.
    pub detection_paused: Duration,
    pub nodes_short_of_disk: Vec<String>,
    /// The namespaces whose restore has not finished, each with the time when it began.
    pub restores: Vec<(String, i64)>,
    pub founded: Option<i64>,
    pub last_backup: Option<i64>,
    pub backup_age: Duration,
}

pub(super) struct Rule {
    pub name: &'static str,
    pub severity: &'static str,
    /// Returns the alert's message if the rule holds.
    pub check: fn(&Facts) -> Option<String>,
    pub next: &'static str,
}

pub(super) static RULES: [Rule; 22] = [
    Rule {
        name: "QuorumAtRisk",
        severity: "critical",
        check: quorum,
        next: "Start the servers that are down, or replace them; if none is down, add one. Do not stop another server \
               until then.",
    },
    Rule {
        name: "StoreAlarm",
        severity: "critical",
        check: alarms,
        next: "See `pintle store alarm list`, and the log of that server.",
    },
    Rule {
        name: "KeysDiffer",
        severity: "critical",
        check: keys,
        next: "Give all servers the same sa.key and encryption configuration, and restart them.",
    },
    Rule {
        name: "ObjectsUnreadable",
        severity: "critical",
        check: unreadable,
        next: "The server's log has the cause. Remove an object that cannot be decoded with `kubectl delete`. For one \
               that cannot be decrypted, add its key, or see docs/operate/security.md#a-server-that-lacks-a-key.",
    },
    Rule {
        name: "ComponentFailing",
        severity: "critical",
        check: components,
        next: "That server's log has the cause. See docs/operate/alerts.md#failing-objects-and-components.",
    },
    Rule {
        name: "ObjectsFailing",
        severity: "warning",
        check: objects,
        next: "See the object's Events with `kubectl describe`, and undo its last change.",
    },
    Rule {
        name: "ServerDown",
        severity: "warning",
        check: down,
        next: "Check the machine, and run `pintle status` on it. If it is gone for good, see \
               docs/operate/members.md#replacing-a-server.",
    },
    Rule {
        name: "FrequentElections",
        severity: "warning",
        check: elections,
        next: "`pintle status` names slow disks and unreachable servers. Also check the servers' CPU load and restarts.",
    },
    Rule {
        name: "DataDamaged",
        severity: "warning",
        check: damage,
        next: "That server's log names the file. Check its disk, and see docs/operate/corruption.md.",
    },
    Rule {
        name: "DiskSlow",
        severity: "warning",
        check: syncs,
        next: "`pintle status` shows the sync times. Move other load off that disk, or use a faster one.",
    },
    Rule {
        name: "DiskFilling",
        severity: "warning",
        check: disks,
        next: "Free or add space. On a server, `records` in its configuration sets the retention.",
    },
    Rule {
        name: "CertificateExpiring",
        severity: "warning",
        check: certificates,
        next: "Renew it: docs/operate/keys.md. `pintle renew --for 0` on a server writes a new admin.kubeconfig.",
    },
    Rule {
        name: "BackupFailing",
        severity: "warning",
        check: backup_jobs,
        next: "`pintle status` has the cause. Until it is fixed, a restore may lack the latest changes.",
    },
    Rule {
        name: "BackupUnverified",
        severity: "warning",
        check: verification,
        next: "`pintle status` has the cause. See docs/operate/backup-verification.md.",
    },
    Rule {
        name: "BackupTooOld",
        severity: "warning",
        check: backup,
        next: "Run `pintle backup save`; `pintle status` says why scheduled backups fail.",
    },
    Rule {
        name: "RestoreUnfinished",
        severity: "warning",
        check: restores,
        next: "`kubectl describe namespace NAME` has the command that continues it.",
    },
    Rule { name: "NodeNotReady", severity: "warning", check: nodes, next: "Run `pintle why node/NAME`." },
    Rule {
        name: "NetworkPathBroken",
        severity: "warning",
        check: paths,
        next: "Check the network and the firewalls between these nodes: docs/operate/network-paths.md.",
    },
    Rule {
        name: "FencingNotArmed",
        severity: "warning",
        check: fencing,
        next: "`pintle status` has the reason. See docs/operate/fencing.md.",
    },
    Rule {
        name: "NodeMonitoringPaused",
        severity: "warning",
        check: detection,
        next: "The servers are overloaded. Give them more CPU or faster disks: docs/operate/sizing.md.",
    },
    Rule {
        name: "CollectorDown",
        severity: "warning",
        check: collectors,
        next: "That server's log has the cause. If it is the memory limit, raise `records: memory-limit`.",
    },
    Rule {
        name: "ExportFailing",
        severity: "warning",
        check: exports,
        next: "Check the receiver, and `export` in the servers' configuration. The leader's log has the response.",
    },
];

impl Facts {
    /// When the problem of `rule` began, if it is seen now for the first time.
    pub fn start_of(&self, rule: &Rule) -> i64 {
        match (rule.name, self.paths_broken_since) {
            ("NetworkPathBroken", Some(since)) => since.min(self.now),
            _ => self.now,
        }
    }

    /// Returns the servers that are unreachable, or cut off from a leader that the others have.
    fn missing(&self) -> impl Iterator<Item = &Member> {
        let has_leader = self.reports().any(|(_, report)| !report.is_leaderless);
        let is_missing =
            move |report: &Option<HealthReport>| report.as_ref().is_none_or(|one| has_leader && one.is_leaderless);
        self.servers.iter().filter(move |(_, report)| is_missing(report)).map(|(member, _)| member)
    }

    fn reports(&self) -> impl Iterator<Item = (&str, &HealthReport)> {
        self.servers.iter().filter_map(|(member, report)| Some((member.name.as_str(), report.as_ref()?)))
    }
}

fn quorum(facts: &Facts) -> Option<String> {
    let voters = facts.servers.iter().filter(|(member, _)| member.is_voter).count();
    let missing = facts.missing().filter(|member| member.is_voter).count();
    let left = format!("{} of {voters} servers are available", voters - missing);
    if facts.reports().all(|(_, report)| report.is_leaderless) {
        return Some(format!("{left}, and there is no leader: writes fail."));
    }
    // Two voters tolerate no failure either, and are twice as likely to have one as a single server.
    ((missing > 0 || voters == 2) && voters - missing <= voters / 2 + 1)
        .then(|| format!("{left}: one more failure loses the quorum."))
}

fn down(facts: &Facts) -> Option<String> {
    listed("Unreachable or cut off from the leader", facts.missing().map(|member| member.name.clone()))
}

fn elections(facts: &Facts) -> Option<String> {
    let are_frequent = facts.reports().any(|(_, report)| report.has_frequent_elections);
    are_frequent.then(|| "Leader elections are frequent, and writes pause during each.".to_owned())
}

fn syncs(facts: &Facts) -> Option<String> {
    let slow = facts.reports().filter(|(_, report)| report.has_slow_syncs);
    listed("Syncs of the Raft log are slow or have stalled", slow.map(|(name, _)| name.to_owned()))
}

fn damage(facts: &Facts) -> Option<String> {
    let all = facts.reports().filter_map(|(name, report)| Some(format!("{name} ({})", report.damage.as_ref()?)));
    listed("Damaged files were found", all)
}

fn alarms(facts: &Facts) -> Option<String> {
    listed("Active store alarms", facts.reports().flat_map(|(_, report)| report.alarms.clone()))
}

fn keys(facts: &Facts) -> Option<String> {
    listed("The servers have different keys", facts.key_conflicts.iter().cloned())
}

fn unreadable(facts: &Facts) -> Option<String> {
    listed("Stored objects cannot be decoded or decrypted", facts.unreadable_keys.iter().map(|key| format!("{key:?}")))
}

fn components(facts: &Facts) -> Option<String> {
    listed("Not working", facts.reports().flat_map(|(_, report)| report.failing_components.clone()))
}

fn objects(facts: &Facts) -> Option<String> {
    listed("Objects cannot be processed", facts.reports().flat_map(|(_, report)| report.failing_objects.clone()))
}

fn disks(facts: &Facts) -> Option<String> {
    // Cap the threshold, because a tenth of a large disk lasts for years.
    let is_short = |disk: Disk| disk.available < (disk.size / 10).clamp(2 * limits::RESERVE_BYTES, 20 << 30);
    let servers = facts.reports().filter(|(_, report)| report.disk.is_some_and(is_short));
    let nodes = facts.nodes_short_of_disk.iter().map(|name| format!("node {name}"));
    listed("Low disk space", servers.map(|(name, _)| format!("server {name}")).chain(nodes))
}

fn certificates(facts: &Facts) -> Option<String> {
    let all = facts.reports().flat_map(|(_, report)| &report.certificates);
    listed("Certificates expire soon", all.map(|one| format!("on {} for {}", day(one.ends), one.of)))
}

fn backup_jobs(facts: &Facts) -> Option<String> {
    let mut failing = Vec::new();
    for (name, report) in facts.reports() {
        failing.extend(report.failing_backup_jobs.iter().map(|job| format!("{job} on {name}")));
    }
    listed("Backups fail", failing.into_iter())
}

fn verification(facts: &Facts) -> Option<String> {
    let unverified = facts.reports().filter(|(_, report)| report.has_unverified_backups);
    listed("The test restore has failed or is overdue", unverified.map(|(name, _)| name.to_owned()))
}

fn restores(facts: &Facts) -> Option<String> {
    let is_overdue = |since: i64| facts.now.saturating_sub(since) > limits::RESTORE_OVERDUE.as_secs() as i64;
    let overdue = facts.restores.iter().filter(|(_, since)| is_overdue(*since));
    listed("The restore of these namespaces has not finished", overdue.map(|(name, _)| name.clone()))
}

fn backup(facts: &Facts) -> Option<String> {
    let age = facts.now.saturating_sub(facts.last_backup.or(facts.founded)?);
    (!facts.backup_age.is_zero() && age > facts.backup_age.as_secs() as i64).then(|| match facts.last_backup {
        Some(saved) => format!("The last backup was saved on {}.", day(saved)),
        None => "No backup of this cluster is known.".to_owned(),
    })
}

fn nodes(facts: &Facts) -> Option<String> {
    listed("Not ready", facts.unready_nodes.iter().cloned())
}

fn paths(facts: &Facts) -> Option<String> {
    listed("Broken network paths", facts.broken_paths.iter().cloned())
}

fn fencing(facts: &Facts) -> Option<String> {
    listed("Fencing is not armed", facts.unarmed_nodes.iter().cloned())
}

fn detection(facts: &Facts) -> Option<String> {
    (facts.detection_paused >= limits::DETECTION_PAUSE)
        .then(|| "Node failure detection is paused: a failed node stays Ready, and keeps its pods.".to_owned())
}

fn collectors(facts: &Facts) -> Option<String> {
    let down = facts.reports().filter(|(_, report)| report.is_collector_down);
    listed("Metrics and logs are unavailable, or their process keeps exiting", down.map(|(name, _)| name.to_owned()))
}

fn exports(facts: &Facts) -> Option<String> {
    listed("Not exported", facts.reports().flat_map(|(_, report)| report.export_problems.clone()))
}

fn day(seconds: i64) -> String {
    Timestamp::from_second(seconds).unwrap_or_default().strftime("%Y-%m-%d").to_string()
}

/// A sentence with the first of `all`; `None` if there are none.
fn listed(begin: &str, all: impl Iterator<Item = String>) -> Option<String> {
    let mut all: Vec<String> = all.collect();
    all.sort();
    all.dedup();
    let more = all.len().saturating_sub(limits::ALERT_NAMES);
    all.truncate(limits::ALERT_NAMES);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    (!all.is_empty()).then(|| format!("{begin}: {}{more}.", all.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A letter for each server: `u`p, `d`own, or without a `l`eader.
    fn servers(states: &str) -> Facts {
        let server = |(index, state)| {
            let report = HealthReport { is_leaderless: state == 'l', ..HealthReport::default() };
            (Member { name: format!("s{index}"), is_voter: true }, (state != 'd').then_some(report))
        };
        Facts { servers: states.chars().enumerate().map(server).collect(), ..Facts::default() }
    }

    fn firing(facts: &Facts) -> String {
        let all = RULES.iter().filter_map(|rule| Some(format!("{}: {}", rule.name, (rule.check)(facts)?)));
        all.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn the_quorum_is_at_risk_when_no_further_server_may_fail() {
        for (states, want) in [
            ("u", ""),
            ("uuu", ""),
            ("uu", "QuorumAtRisk: 2 of 2 servers are available: one more failure loses the quorum."),
            ("uuuud", "ServerDown: Unreachable or cut off from the leader: s4."),
            (
                "uul",
                "QuorumAtRisk: 2 of 3 servers are available: one more failure loses the quorum. \
                 ServerDown: Unreachable or cut off from the leader: s2.",
            ),
            (
                "uuudd",
                "QuorumAtRisk: 3 of 5 servers are available: one more failure loses the quorum. \
                 ServerDown: Unreachable or cut off from the leader: s3, s4.",
            ),
            (
                "ldd",
                "QuorumAtRisk: 1 of 3 servers are available, and there is no leader: writes fail. \
                 ServerDown: Unreachable or cut off from the leader: s1, s2.",
            ),
        ] {
            assert_eq!(firing(&servers(states)), want, "{states}");
        }
    }

    #[test]
    fn slow_syncs_and_frequent_elections_of_any_server_are_alerts() {
        let mut facts = servers("uuu");
        facts.servers[1].1 = Some(HealthReport { has_slow_syncs: true, ..HealthReport::default() });
        facts.servers[2].1 = Some(HealthReport { has_frequent_elections: true, ..HealthReport::default() });
        assert_eq!(
            firing(&facts),
            "FrequentElections: Leader elections are frequent, and writes pause during each. \
             DiskSlow: Syncs of the Raft log are slow or have stalled: s1."
        );
    }

    #[test]
    fn damage_on_any_server_is_an_alert() {
        let mut facts = servers("uuu");
        facts.servers[1].1 = Some(HealthReport { damage: Some("not repaired".to_owned()), ..HealthReport::default() });
        assert_eq!(firing(&facts), "DataDamaged: Damaged files were found: s1 (not repaired).");
    }

    #[test]
    fn a_backup_is_due_some_time_after_the_last_one_or_the_founding() {
        let check = |last_backup, days: u64| {
            let backup_age = Duration::from_secs(days * 86_400);
            firing(&Facts { now: 3 * 86_400, founded: Some(0), last_backup, backup_age, ..servers("u") })
        };
        assert_eq!(check(None, 2), "BackupTooOld: No backup of this cluster is known.");
        assert_eq!(check(Some(9), 2), "BackupTooOld: The last backup was saved on 1970-01-01.");
        assert_eq!([check(Some(2 * 86_400), 2), check(None, 4), check(None, 0)], ["", "", ""]);
    }

    #[test]
    fn failing_backup_jobs_and_verifications_are_alerts_of_their_own() {
        let mut facts = servers("uuu");
        facts.servers[1].1 =
            Some(HealthReport { failing_backup_jobs: vec!["upload".into()], ..HealthReport::default() });
        facts.servers[2].1 = Some(HealthReport { has_unverified_backups: true, ..HealthReport::default() });
        assert_eq!(
            firing(&facts),
            "BackupFailing: Backups fail: upload on s1. \
             BackupUnverified: The test restore has failed or is overdue: s2."
        );
    }

    #[test]
    fn restore_is_an_alert_only_when_it_is_overdue() {
        let restores = vec![("shop".to_owned(), 1000), ("blog".to_owned(), 4900)];
        let facts = Facts { now: 5000, restores, ..servers("u") };
        assert_eq!(firing(&facts), "RestoreUnfinished: The restore of these namespaces has not finished: shop.");
    }

    #[test]
    fn broken_path_is_named() {
        let facts = Facts { broken_paths: vec!["w1 cannot reach w2 (no reply)".into()], ..servers("u") };
        assert_eq!(firing(&facts), "NetworkPathBroken: Broken network paths: w1 cannot reach w2 (no reply).");
    }

    #[test]
    fn only_a_lasting_pause_of_failure_detection_is_an_alert() {
        let check = |seconds| firing(&Facts { detection_paused: Duration::from_secs(seconds), ..servers("u") });
        assert_eq!(check(200), "");
        assert!(check(300).starts_with("NodeMonitoringPaused: "));
    }

    #[test]
    fn disks_certificates_and_many_nodes_are_named() {
        let mut facts = Facts { unready_nodes: (1..=7).map(|number| format!("w{number}")).collect(), ..servers("uuu") };
        for (index, (size, available)) in [(100, 9), (100, 11), (4000, 100)].into_iter().enumerate() {
            let disk = Some(Disk { size: size << 30, available: available << 30 });
            let certificates = vec![Certificate { ends: 86_400, of: "the cluster's authority".into() }];
            facts.servers[index].1 = Some(HealthReport { disk, certificates, ..HealthReport::default() });
        }
        assert_eq!(
            firing(&facts),
            "DiskFilling: Low disk space: server s0. \
             CertificateExpiring: Certificates expire soon: on 1970-01-02 for the cluster's authority. \
             NodeNotReady: Not ready: w1, w2, w3, w4, w5 and 2 more."
        );
    }

    #[test]
    fn health_report_keeps_the_json_of_earlier_releases() {
        let released = serde_json::json!({
            "isLeaderless": false, "alarms": ["NOSPACE on s0"], "certificates": [{"ends": 1, "of": "the server s0"}],
            "disk": null, "records": [["logs", 7]], "isCollectorDown": true, "exported": {"metrics": 1, "logs": 2},
            "exportProblems": ["logs"], "failingComponents": ["scheduler"], "failingObjects": ["Pod a/b"],
        });
        let report: HealthReport = serde_json::from_value(released.clone()).expect("a report");
        assert_eq!(serde_json::json!(report), released);

        let oldest: HealthReport = serde_json::from_str(r#"{"isLeaderless": true}"#).expect("a report");
        assert!(oldest.is_leaderless && !oldest.is_collector_down);
    }

    #[test]
    fn failing_components_and_objects_are_named_once() {
        let mut facts = servers("uuu");
        for report in facts.servers.iter_mut().filter_map(|(_, report)| report.as_mut()) {
            report.failing_components = vec!["controllers on s0 (the task acme panicked)".to_owned()];
            report.failing_objects = vec!["Service shop/web (informer)".to_owned()];
        }
        assert_eq!(
            firing(&facts),
            "ComponentFailing: Not working: controllers on s0 (the task acme panicked). \
             ObjectsFailing: Objects cannot be processed: Service shop/web (informer)."
        );
    }
}
