//! Alerting: every server polls the health of all servers and evaluates the [`rules`]. [`state`] tracks which alerts
//! fire and which need a notification, and [`groups`] does so for the alerts of PromQL rules.
//!
//! The leader writes conditions and Events on the Namespace `kube-system`, and notifies the webhook. Invariant:
//! evaluation and notification need neither a leader nor the store, so a lost quorum is reported too.

mod groups;
mod rules;
mod state;
mod webhook;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, NamespaceCondition, Node, NodeCondition, ObjectReference};
use kube::Api;
use kube::api::{Patch, PatchParams};
use pintle_base::clock;
use pintle_base::task::Outage;
use pintle_client::object::{reference, time_now};
use pintle_client::{Key, Recorder, failures};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::link::Location;
use crate::names::{HOME, RECORDS, SERVER_JOB};
use crate::protocol::Call;
use crate::state::Add;
use crate::storage::{Disk, now_millis};
use crate::{Cluster, Context, Member, Records, Server, Target, limits};
use groups::Groups;
pub use rules::Certificate;
use rules::{Facts, HealthReport, RULES};
use state::{Alert, AlertState};

/// The annotation with the time of the last snapshot of any server. Other backup tools may set it too.
const LAST_BACKUP: &str = "pintle.io/last-backup";

/// The result of the last evaluation, for the dashboard.
#[derive(Clone, Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    alerts: Vec<Alert>,
    servers: Vec<ServerReport>,
    /// Milliseconds since 1970.
    last_backup: Option<i64>,
}

#[derive(Clone, Debug, Serialize)]
struct ServerReport {
    name: String,
    disk: Option<Disk>,
    #[serde(skip)]
    records: Vec<(String, u64)>,
}

impl Report {
    /// Emits the report as metrics.
    pub fn each(&self, add: Add<'_>) {
        let job = ("job", SERVER_JOB);
        for alert in &self.alerts {
            add(
                "ALERTS",
                &[job, ("alertname", alert.name), ("alertstate", "firing"), ("severity", alert.severity)],
                1.0,
            );
        }
        for ServerReport { name, disk, records } in &self.servers {
            let instance = ("instance", name.as_str());
            if let Some(disk) = disk {
                add("pintle_server_disk_size_bytes", &[job, instance], disk.size as f64);
                add("pintle_server_disk_available_bytes", &[job, instance], disk.available as f64);
            }
            records
                .iter()
                .for_each(|(kind, bytes)| add("pintle_records_bytes", &[job, instance, ("kind", kind)], *bytes as f64));
        }
    }
}

/// What [`Server::standing`] returns. The collector reads the alarms and the certificates, and measures the rest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Health {
    /// Whether it cannot reach a leader.
    pub is_leaderless: bool,
    /// The store's alarms, by their etcd names.
    pub alarms: Vec<String>,
    /// The certificates that expire soon.
    pub certificates: Vec<Certificate>,
    pub disk: Option<Disk>,
    /// The disk usage of each kind of retained data, in bytes.
    pub records: Vec<(String, u64)>,
}

impl Records {
    /// Sends an alert that fires and is resolved at once to the webhook.
    ///
    /// # Errors
    /// Why the webhook may not have received it.
    pub async fn test_webhook(&self, server: &dyn Server) -> Result<(), String> {
        let message = "This is a test of the webhook.".to_owned();
        let alert = Alert { name: "Test", severity: "none", since: now_millis(), message, next: "Nothing is wrong." };
        for is_firing in [true, false] {
            let document = webhook::document(&[alert.notice(is_firing)], "", server.name(), now_millis());
            server.tell(document.to_string().into()).await?;
        }
        Ok(())
    }

    pub(crate) async fn health_report(&self, server: &dyn Server) -> HealthReport {
        let usage = async {
            match self.retains_anything() {
                true => self.link.get(Call::Usage).await.ok(),
                false => Some(Vec::new()),
            }
        };
        let (reaches_leader, usage) = tokio::join!(
            clock::timeout(limits::LEADER_TIMEOUT, server.reaches_leader()),
            clock::timeout(limits::LEADER_TIMEOUT, usage)
        );

        // A probe that timed out counts as failed.
        let is_leaderless = !reaches_leader.unwrap_or(false);
        let usage = usage.ok().flatten();
        let is_crashing = matches!(&self.link.location, Location::Child(supervisor) if supervisor.is_crashing());
        let describe = |(component, cause)| format!("{component} on {} ({cause})", server.name());
        let Health { alarms, certificates, .. } = server.standing();

        HealthReport {
            is_leaderless,
            alarms,
            certificates,
            disk: self.storage.disk(),
            is_collector_down: usage.is_none() || is_crashing,
            records: usage.unwrap_or_default(),
            exported: self.export.progress(),
            export_problems: self.export.problems(),
            failing_components: Outage::all().into_iter().map(describe).collect(),
            failing_objects: failures::current(),
            damage: server.damage(),
            failing_backup_jobs: server.failing_backup_jobs(),
            has_unverified_backups: server.has_unverified_backups(),
            has_slow_syncs: server.has_slow_syncs(),
            has_frequent_elections: server.has_frequent_elections(),
        }
    }
}

struct Evaluator {
    records: Arc<Records>,
    cluster: Cluster,
    recorder: Recorder,
    state: AlertState,
    groups: Groups,
    /// This and the next three fields track which Events have been recorded.
    has_started: bool,
    led_term: Option<u64>,
    silent: Vec<String>,
    backups: u64,
    is_webhook_failing: bool,
}

pub(crate) async fn run((records, cluster): Context) {
    let recorder = records.recorder.get().cloned().unwrap_or_else(Recorder::discarding);
    let period = (records.options.alert_after / 3).clamp(Duration::from_secs(1), Duration::from_secs(10));
    let (mut gate, mut ticker) = (cluster.gate.clone(), clock::ticker(period));
    let mut namespaces = cluster.reflectors.of::<Namespace>().changes();
    let mut evaluator = Evaluator {
        records,
        cluster,
        recorder,
        state: AlertState::default(),
        groups: Groups::default(),
        has_started: false,
        led_term: None,
        silent: Vec::new(),
        backups: 0,
        is_webhook_failing: false,
    };
    loop {
        let is_led = gate.current().leading || !evaluator.has_started;
        tokio::select! {
            _ = ticker.tick() => (),
            // A new leader records its election, and the missing servers, at once.
            Some(_) = gate.leading(), if !is_led => (),
            // The start is recorded as soon as its namespace is known.
            () = namespaces.changed(), if !evaluator.has_started => (),
        }
        evaluator.round().await;
    }
}

impl Evaluator {
    async fn round(&mut self) {
        let home = self.cluster.reflectors.of::<Namespace>().get(&Key::cluster(HOME));
        let facts = self.facts(home.as_deref()).await;
        let known = |name: &str| {
            let condition =
                conditions(home.as_deref()?).iter().find(|one| one.type_ == name && one.status == "True")?;
            Some(condition.last_transition_time.as_ref()?.0.as_second())
        };
        let firing = self.state.firing(&facts, self.records.options.alert_after.as_secs() as i64, known);
        let server = |(member, report): &(Member, Option<HealthReport>)| {
            let HealthReport { disk, records, .. } = report.clone().unwrap_or_default();
            ServerReport { name: member.name.clone(), disk, records }
        };
        *self.records.alerts.lock() = Report {
            alerts: firing.clone(),
            servers: facts.servers.iter().map(server).collect(),
            last_backup: facts.last_backup.map(|seconds| seconds * 1000),
        };
        if let Some(home) = &home {
            match clock::timeout(limits::HEALTH_TIMEOUT, self.write(home, &facts, &firing)).await {
                Ok(Ok(())) => (),
                Ok(Err(error)) => tracing::debug!(%error, "alerts are not written, will retry"),
                Err(_) => tracing::debug!("alerts are not written in time, will retry"),
            }
        }
        self.notify(&facts, &firing).await;
    }

    async fn facts(&self, home: Option<&Namespace>) -> Facts {
        let ask = async |member: Member| {
            if member.name == self.cluster.server.name() {
                return (member, Some(self.records.health_report(&*self.cluster.server).await));
            }
            let (target, path) = (Target::Server(member.name.clone()), format!("{RECORDS}/standing"));
            let report = match self.cluster.fetch(&target, &path, limits::HEALTH_BYTES, limits::HEALTH_TIMEOUT).await {
                Ok(response) => serde_json::from_slice(&response).ok(),
                // The server is a witness, or runs an earlier version during an upgrade.
                Err(status) if status.code == 404 => {
                    let damage = self.cluster.server.reported_damage(&member.name).await;
                    Some(HealthReport { damage, ..HealthReport::default() })
                }
                // A starting server responds, but does not take part yet.
                Err(status) if status.code == 429 => {
                    Some(HealthReport { is_leaderless: true, ..HealthReport::default() })
                }
                // Its API is overloaded, but Raft is not affected.
                Err(_) if self.takes_part(&member.name).await => Some(HealthReport::default()),
                Err(_) => None,
            };
            (member, report)
        };
        let servers = join_all(self.cluster.server.members().into_iter().map(ask)).await;
        for report in servers.iter().filter_map(|(_, report)| report.as_ref()) {
            self.records.export.advance(report.exported);
        }

        let nodes = self.cluster.reflectors.of::<Node>().list();
        let named = |kind: &str, is_true: bool| {
            let has = |node: &Node| {
                let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
                conditions.any(|one| one.type_ == kind && (one.status == "True") == is_true)
            };
            nodes.iter().filter(|node| has(node)).filter_map(|node| node.metadata.name.clone()).collect()
        };
        let unarmed = nodes.iter().filter(|node| current_condition(node, "FencingArmed", "False").is_some());
        let broken_paths: Vec<&NodeCondition> =
            nodes.iter().filter_map(|node| current_condition(node, "NetworkPathBroken", "True")).collect();
        let quote = |message: &String| message.chars().take(limits::ALERT_NODE_TEXT).collect::<String>();
        let reported = broken_paths.iter().filter_map(|path| Some(path.last_transition_time.as_ref()?.0.as_second()));
        let saved =
            home.and_then(|home| home.metadata.annotations.as_ref()?.get(LAST_BACKUP)?.parse::<Timestamp>().ok());
        Facts {
            now: clock::unix_seconds(),
            servers,
            key_conflicts: self.cluster.server.key_conflicts(),
            unreadable_keys: self.cluster.server.unreadable_keys(),
            unready_nodes: named("Ready", false),
            broken_paths: broken_paths.iter().filter_map(|path| path.message.as_ref()).map(quote).collect(),
            paths_broken_since: reported.min(),
            unarmed_nodes: unarmed.filter_map(|node| node.metadata.name.clone()).collect(),
            detection_paused: self.cluster.server.node_detection_paused_for(),
            nodes_short_of_disk: named("DiskPressure", true),
            restores: self.cluster.reflectors.of::<Namespace>().list().iter().filter_map(|it| restore(it)).collect(),
            founded: home.and_then(|home| Some(home.metadata.creation_timestamp.as_ref()?.0.as_second())),
            last_backup: saved.map(Timestamp::as_second),
            backup_age: self.records.options.backup_age,
        }
    }

    async fn takes_part(&self, server: &str) -> bool {
        clock::timeout(limits::HEALTH_TIMEOUT, self.cluster.server.takes_part(server)).await.unwrap_or(false)
    }

    /// Records Events about this server and, on the leader, the cluster's Events and conditions.
    async fn write(&mut self, home: &Namespace, facts: &Facts, firing: &[Alert]) -> kube::Result<()> {
        // Put the Events in that namespace, so that users who may read the conditions find them.
        let about = || ObjectReference { namespace: Some(HOME.to_owned()), ..reference(home) };
        let (cluster, name) = (&self.cluster, self.cluster.server.name());
        if !std::mem::replace(&mut self.has_started, true) {
            self.recorder.normal(about(), "ServerStarted", format!("{name} has started"));
        }
        let backups = cluster.server.backups();
        if backups > self.backups {
            let patch = Patch::Merge(json!({"metadata": {"annotations": {LAST_BACKUP: time_now()}}}));
            Api::<Namespace>::all(cluster.clients.unfenced()).patch(HOME, &PatchParams::default(), &patch).await?;
            self.recorder.normal(about(), "BackupSaved", format!("A snapshot of {name} was saved"));
            self.backups = backups;
        }
        let silent = facts.servers.iter().filter(|(_, standing)| standing.is_none());
        let before = std::mem::replace(&mut self.silent, silent.map(|(member, _)| member.name.clone()).collect());
        let leadership = cluster.gate.current();
        if !leadership.leading {
            return Ok(());
        }
        let is_new = self.led_term.replace(leadership.term) != Some(leadership.term);
        if is_new {
            self.recorder.normal(about(), "NewLeader", format!("{name} leads in term {}", leadership.term));
        }
        for other in self.silent.iter().filter(|other| is_new || !before.contains(other)) {
            self.recorder.warning(about(), "ServerSilent", format!("{other} does not answer"));
        }
        for other in
            before.iter().filter(|other| !self.silent.contains(other) && cluster.has(&Target::Server((*other).clone())))
        {
            self.recorder.normal(about(), "ServerBack", format!("{other} answers again"));
        }
        let changed = changes(conditions(home), firing);
        if changed.is_empty() {
            return Ok(());
        }
        // Include the resourceVersion, so that a stale cache does not record anything twice.
        let patch =
            json!({"metadata": {"resourceVersion": home.metadata.resource_version}, "status": {"conditions": changed}});
        let namespaces = Api::<Namespace>::all(cluster.clients.fenced(leadership.term));
        namespaces.patch_status(HOME, &PatchParams::default(), &Patch::Strategic(patch)).await?;
        for NamespaceCondition { type_, status, message, .. } in changed {
            let has_fired = conditions(home).iter().any(|one| one.type_ == type_ && one.status == "True");
            match status.as_str() {
                "True" => self.recorder.warning(about(), &type_, message.unwrap_or_default()),
                _ if has_fired => self.recorder.normal(about(), "AlertResolved", format!("{type_} is resolved")),
                _ => (),
            }
        }
        Ok(())
    }

    /// Notifies the webhook if this server is the leader or, without a leader, the first reachable server by name.
    async fn notify(&mut self, facts: &Facts, firing: &[Alert]) {
        let (server, mut answering) =
            (&self.cluster.server, facts.servers.iter().filter(|(_, standing)| standing.is_some()));
        let is_leaderless =
            answering.clone().all(|(_, standing)| standing.as_ref().is_some_and(|one| one.is_leaderless));
        let is_first = answering.all(|(member, _)| member.name.as_str() >= server.name());
        let of_rules = groups::firing(self.records.reports.lock().alerts());
        if !(self.cluster.gate.current().leading || (is_leaderless && is_first)) {
            self.groups.leave_to_others(of_rules);
            return self.state.note(firing, None);
        }
        let sent = self.send(facts, firing, &of_rules).await;
        if let (Err(error), false) = (&sent, self.is_webhook_failing) {
            tracing::error!(error, "alerts do not reach the webhook, will retry");
        }
        self.is_webhook_failing = sent.is_err();
    }

    async fn send(&mut self, facts: &Facts, firing: &[Alert], of_rules: &groups::Firing) -> Result<(), String> {
        let server = &self.cluster.server;
        if let Some(notification) = self.state.notification(firing, server.name(), facts.now) {
            server.tell(notification.to_string().into()).await?;
            self.state.note(firing, Some(facts.now));
        }
        let (now, gap) =
            (facts.now * 1000, (self.records.options.alert_after * limits::GROUP_INTERVALS).as_millis() as i64);
        for _ in 0..limits::ROUND_NOTIFICATIONS {
            let Some((namespace, notices)) = self.groups.next(of_rules, now, gap) else { break };
            let document = webhook::document(&notices, &namespace, server.name(), now);
            // Marked first, so that a notification which the webhook rejects does not hold up those of others.
            self.groups.attempted(&namespace, now);
            server.tell(document.to_string().into()).await?;
            self.groups.sent(of_rules, namespace, now);
        }
        Ok(())
    }
}

/// Returns a condition of a Ready node, if it has this status. The conditions of any other node are out of date.
fn current_condition<'a>(node: &'a Node, kind: &str, status: &str) -> Option<&'a NodeCondition> {
    let conditions = node.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|one| one.type_ == "Ready" && one.status == "True")?;
    conditions.iter().find(|one| one.type_ == kind && one.status == status)
}

/// The namespace's name, and since when its restore is unfinished.
fn restore(namespace: &Namespace) -> Option<(String, i64)> {
    let condition = conditions(namespace).iter().find(|one| one.type_ == "RestoreIncomplete")?;
    Some((namespace.metadata.name.clone()?, condition.last_transition_time.as_ref()?.0.as_second()))
}

fn conditions(namespace: &Namespace) -> &[NamespaceCondition] {
    namespace.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

/// Returns the conditions that must change to reflect `firing`.
fn changes(written: &[NamespaceCondition], firing: &[Alert]) -> Vec<NamespaceCondition> {
    let changed = RULES.iter().filter_map(|rule| {
        let (status, reason, message) = match firing.iter().find(|alert| alert.name == rule.name) {
            Some(alert) => ("True", "Firing", format!("{} {}", alert.message, alert.next)),
            None => ("False", "AsExpected", "All is well.".to_owned()),
        };
        let same = written.iter().find(|one| one.type_ == rule.name && one.status == status);
        same.is_none_or(|same| same.message.as_ref() != Some(&message)).then(|| NamespaceCondition {
            type_: rule.name.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: same.and_then(|same| same.last_transition_time.clone()).or_else(|| Some(time_now())),
        })
    });
    changed.collect()
}
