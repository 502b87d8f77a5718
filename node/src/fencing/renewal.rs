//! Arms, renews and disarms the node's record.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use pintle_base::clock;
use pintle_base::error::Chain;
use pintle_client::object::resource_version;
use pintle_rules::fencing::{Holder, Intent, NAMESPACE, PodList, RENEW_INTERVAL, Record, State};
use tokio::sync::{Notify, watch};

use super::Fencing;
use super::exempt::Exempt;
use super::files::{self, Handover};
use crate::fencing_gate::{FencingGate, uptime};
use crate::{blocking, limits};

pub(super) struct Renewal<'a> {
    agent: &'a Fencing,
    gate: &'a FencingGate,
    leases: Api<Lease>,
    exempt: watch::Receiver<Option<Exempt>>,
    /// The Lease as last read or written; without a name if there is none. `None` if it is unknown.
    stored: Option<Lease>,
    /// The leader's request at the last pod list. Revisions of different histories cannot be compared.
    listed_for: Option<String>,
    /// When the next renewal is due.
    due: Duration,
    handover: Option<Handover>,
    /// Since when the node has been disarmed, with no released pod in its cache.
    settled_since: Option<Duration>,
}

impl<'a> Renewal<'a> {
    pub(super) fn new(agent: &'a Fencing, exempt: watch::Receiver<Option<Exempt>>) -> Self {
        Self {
            agent,
            gate: &agent.options.fencing,
            leases: Api::namespaced(agent.client.clone(), NAMESPACE),
            exempt,
            stored: None,
            listed_for: None,
            due: Duration::ZERO,
            handover: None,
            settled_since: None,
        }
    }

    /// Runs until dropped.
    pub(super) async fn run(mut self) {
        let mut failures = 0_u32;
        loop {
            let result = self.step().await;
            match result.and(self.save_handover().await) {
                Ok(()) => failures = 0,
                Err(error) => {
                    self.stored = None;
                    failures = failures.saturating_add(1);
                    // A single failure is usually a conflict with the leader's write.
                    if failures > 1 && failures.is_power_of_two() {
                        tracing::warn!(error, failures, "fencing record not written, will retry");
                    }
                }
            }
            self.turn_off_when_settled();
            clock::sleep(limits::FENCING_TICK * (failures / 4).clamp(1, 4)).await;
        }
    }

    async fn step(&mut self) -> Result<(), String> {
        let request = self.agent.request();
        let Some(intent) = self.intent(request.clone()) else { return Ok(()) };
        if matches!(intent, Intent::Arm { .. }) && uptime() < self.due {
            return Ok(());
        }

        let lease = match self.stored.clone() {
            Some(lease) if self.listed_for == request => lease,
            _ => self.read(request).await?,
        };
        let stored = Record::of(&lease);
        let was_armed = self.gate.lock().holder.is_armed();
        let sent = uptime();
        let intent = recovery(&self.gate.lock().holder, &stored, sent).unwrap_or(intent);
        let proposed = self.gate.lock().holder.propose(&stored, &intent, sent);
        let Some(next) = proposed else { return Ok(()) };

        if next.state == State::Disarmed {
            // Nobody can fence a record that does not exist, and no delayed write can arm it.
            let is_missing = lease.metadata.name.is_none();
            if is_missing || (!was_armed && stored.state == State::Disarmed && stored.reason == next.reason) {
                self.gate.lock().holder.committed(&next, &intent, sent);
                return Ok(());
            }
        }

        self.save_handover().await?;
        let patch = Patch::Merge(next.patch(&lease.metadata));
        let written =
            self.call(self.leases.patch(&self.agent.options.node_name, &PatchParams::default(), &patch)).await?;
        let had_lapsed = self.gate.lock().holder.must_stop(uptime()).is_some();
        self.gate.lock().holder.committed(&next, &intent, sent);
        self.stored = Some(written);
        self.due = sent + RENEW_INTERVAL - limits::FENCING_TICK;

        if next.state == State::Disarmed {
            tracing::warn!(reason = next.reason, "fencing is not armed");
        } else if stored.state != State::Armed || had_lapsed {
            tracing::info!(before = ?stored.state, wait_seconds = next.wait_seconds, "fencing is armed");
        }
        Ok(())
    }

    /// `None` until the pods are classified.
    fn intent(&self, request: Option<String>) -> Option<Intent> {
        let disarm = |reason: &str| Some(Intent::Disarm { reason: reason.to_owned() });
        let Some(history) = request else { return disarm("fencing is off") };

        let shared = self.gate.lock();
        match &shared.refusal {
            _ if shared.is_exiting => disarm("its agent was stopped"),
            Some((reason, at)) if uptime() < *at + limits::FENCING_RETRY => disarm(reason),
            _ => Some(Intent::Arm { history, exempt: self.exempt.borrow().clone()? }),
        }
    }

    /// Reads the record, and after it the pods. A released pod is thus named by the one, or absent from the other.
    async fn read(&mut self, request: Option<String>) -> Result<Lease, String> {
        let name = &self.agent.options.node_name;
        let lease = match self.call(self.leases.get_opt(name)).await? {
            Some(lease) => lease,
            None if request.is_none() => Lease::default(),
            None => {
                let metadata = ObjectMeta { name: Some(name.clone()), ..ObjectMeta::default() };
                self.call(self.leases.create(&PostParams::default(), &Lease { metadata, spec: None })).await?
            }
        };

        let record = Record::of(&lease);
        let needs_pods = self.listed_for != request || self.gate.lock().holder.needs_pods(&record);
        let pods = if needs_pods { Some(self.list_pods().await?) } else { None };
        self.gate.lock().holder.observe(&record, pods);
        self.listed_for = request;
        self.stored = Some(lease.clone());
        Ok(lease)
    }

    async fn list_pods(&self) -> Result<PodList, String> {
        let pods: Api<Pod> = Api::all(self.agent.client.clone());
        let here = ListParams::default().fields(&format!("spec.nodeName={}", self.agent.options.node_name));
        let list = self.call(pods.list_metadata(&here)).await?;

        let revision = list.metadata.resource_version.and_then(|version| version.parse().ok());
        let present = list.items.into_iter().filter(|pod| !is_deleted(&pod.metadata));
        Ok(PodList {
            revision: revision.ok_or("the pod list has no resource version")?,
            uids: present.filter_map(|pod| pod.metadata.uid).collect(),
        })
    }

    async fn call<T>(&self, request: impl Future<Output = Result<T, kube::Error>>) -> Result<T, String> {
        await_response(request, self.agent.connection.current(), &self.agent.is_late).await
    }

    /// Fails only if an outdated handover stays.
    async fn save_handover(&mut self) -> Result<(), String> {
        let handover = Handover::of(&self.gate.lock().holder);
        if self.handover == Some(handover) {
            return Ok(());
        }

        let options = Arc::clone(&self.agent.options);
        let written = blocking::run(move || files::write_handover(&options, handover)).await;
        self.gate.lock().is_disarmed_in_handover = handover.is_disarmed && written.is_ok();
        if let Err(error) = written {
            tracing::warn!(%error, "fencing lease not saved; a crash of the agent would restart protected pods");
            let options = Arc::clone(&self.agent.options);
            let removed = blocking::run(move || files::remove_handover(&options)).await;
            removed.map_err(|error| format!("remove the outdated fencing handover: {error}"))?;
        }
        self.handover = Some(handover);
        Ok(())
    }

    fn turn_off_when_settled(&mut self) {
        let is_disarmed = self.gate.lock().holder.ledger().is_some_and(|ledger| !ledger.is_armed);
        let is_current = |pod: &Arc<Pod>| {
            let uid = pod.metadata.uid.as_deref().unwrap_or_default();
            is_deleted(&pod.metadata) || self.gate.lock().holder.is_current(uid, resource_version(&pod.metadata))
        };
        if !is_disarmed || !self.agent.pods.is_ready() || !self.agent.pods.list().iter().all(is_current) {
            self.settled_since = None;
            return;
        }

        let now = uptime();
        if now >= *self.settled_since.get_or_insert(now) + limits::FENCING_OFF_DELAY {
            self.gate.lock().holder.turn_off();
        }
    }
}

/// Gives a late request up when the agent leaves its `server`, where it could use up the rest of the lease.
async fn await_response<T, S>(
    request: impl Future<Output = Result<T, kube::Error>>,
    mut server: watch::Receiver<Option<S>>,
    is_late: &Notify,
) -> Result<T, String> {
    let is_connected = server.borrow_and_update().is_some();
    let mut request = Box::pin(clock::timeout(limits::FENCING_REQUEST, request));
    let response = match clock::timeout(RENEW_INTERVAL / 2, &mut request).await {
        Ok(response) => response,
        Err(_) => {
            is_late.notify_one();
            tokio::select! {
                response = request => response,
                Ok(()) = server.changed(), if is_connected => return Err("the agent left the server".to_owned()),
            }
        }
    };
    response.map_err(|_| "no response from the server")?.map_err(|error| Chain(&error).to_string())
}

/// An agent may inherit an armed ledger although its predecessor disarmed and stopped the watchdog. With a disk
/// mounted, it could neither open the watchdog nor arm, and no reset would end that. So it disarms first.
fn recovery(holder: &Holder, stored: &Record, now: Duration) -> Option<Intent> {
    let is_stuck = stored.state == State::Disarmed && !holder.may_feed(now);
    is_stuck.then(|| Intent::Disarm { reason: "its agent is about to arm again".to_owned() })
}

/// Whether only finalizers keep the pod.
fn is_deleted(pod: &ObjectMeta) -> bool {
    pod.deletion_grace_period_seconds == Some(0)
}

#[cfg(test)]
mod tests {
    use pintle_rules::fencing::Ledger;

    use super::*;

    #[test]
    fn armed_ledger_with_a_disarmed_record_recovers_without_a_proof() {
        let mut holder = Holder::resume(Some(Ledger { is_armed: true, ..Ledger::default() }), None);
        let now = Duration::from_secs(60);
        for state in [State::Armed, State::Fenced] {
            assert_eq!(recovery(&holder, &Record { state, ..Record::default() }, now), None);
        }

        let stored = Record::default();
        let intent = recovery(&holder, &stored, now).expect("an intent");
        let next = holder.propose(&stored, &intent, now).expect("a record");
        holder.committed(&next, &intent, now);
        assert_eq!(holder.must_stop(now), None);
        assert_eq!(recovery(&holder, &next, now), None);
    }

    #[tokio::test(start_paused = true)]
    async fn late_request_ends_when_the_agent_leaves_its_server() {
        for (before, want) in [(Some("s1"), "the agent left the server"), (None, "no response from the server")] {
            let (sender, server) = watch::channel(before);
            let request = async {
                sender.send_replace(Some("s2"));
                std::future::pending::<Result<(), kube::Error>>().await
            };
            assert_eq!(await_response(request, server, &Notify::new()).await, Err(want.to_owned()));
        }
    }
}
