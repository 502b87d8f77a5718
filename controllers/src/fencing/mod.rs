//! The leader's side of fencing (ADR 71): asks agents to arm, fences those that stop renewing, and [`release`]s their
//! pods.
//!
//! Invariant: a pod is released only if a committed record names it. A stale cache fences nobody, because the fence is a
//! compare-and-swap of the version that was waited for, or of the [`TestWrite`] that replaced it.

mod plan;
mod release;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Namespace, Node};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, ResourceExt};
use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use pintle_client::json::Lenient;
use pintle_client::object::{reference, resource_version, time_now};
use pintle_client::{Key, Recorder, SharedReflector};
use pintle_rules::fencing::{CONDITION, Countdown, NAMESPACE, Record, State};
use serde_json::json;

use self::plan::Mode;
pub use self::plan::Servers;
use self::release::Releaser;
use crate::limits;
use crate::runtime::{
    Context, Controller, Intake, Lead, Outcome, ReconcileError, api, is_already_exists, is_not_found,
};

/// Internal. The setting `fencing`: `None` if it is off, or else a function that describes the servers.
#[doc(hidden)]
pub type Setting = Option<Arc<dyn Fn() -> Servers + Send + Sync>>;

/// The leader's rewrite of an armed record, shortly before its wait ends. It shows that the agent could renew too.
struct TestWrite {
    version: u64,
    /// When this version may be fenced. Never before the version that it replaced.
    due: Duration,
}

/// Has one key per node. It also runs with the setting off, to withdraw requests and to finish releases.
pub(crate) struct Fencing {
    setting: Setting,
    nodes: SharedReflector<Node>,
    leases: SharedReflector<Lease>,
    namespaces: SharedReflector<Namespace>,
    releaser: Releaser,
    countdowns: Arc<Mutex<BTreeMap<String, Countdown>>>,
    test_writes: Mutex<BTreeMap<String, TestWrite>>,
    /// The origin of the countdowns' clock.
    started: Instant,
    recorder: Recorder,
}

impl Controller for Fencing {
    const NAME: &'static str = "fencing-controller";
    const RETRY_LONGEST: Duration = limits::FENCING_RETRY;

    fn watch(&self, intake: &Intake) {
        // Unlike a reconcile, this also runs on followers.
        let (countdowns, started) = (Arc::clone(&self.countdowns), self.started);
        self.leases.on_event(move |event| {
            let lease = event.object();
            if lease.metadata.namespace.as_deref() != Some(NAMESPACE) {
                return;
            }
            let mut countdowns = countdowns.lock();
            if event.is_deleted() {
                countdowns.remove(&lease.name_any());
            } else {
                let countdown = countdowns.entry(lease.name_any()).or_default();
                countdown.observe(resource_version(&lease.metadata), started.elapsed());
            }
        });

        intake.every(&self.nodes);
        intake.mapped(&self.leases, |lease| {
            (lease.metadata.namespace.as_deref() == Some(NAMESPACE)).then(|| Key::cluster(lease.name_any()))
        });
    }

    fn all(&self) -> Vec<Key> {
        let records = self.leases.in_namespace(NAMESPACE);
        records.iter().map(|lease| Key::cluster(lease.name_any())).chain(self.nodes.keys()).collect()
    }

    fn begin(&self) {
        let now = self.started.elapsed();
        self.countdowns.lock().values_mut().for_each(|countdown| countdown.begin_term(now));
        self.test_writes.lock().clear();
    }

    async fn reconcile(&self, key: &Key, lead: &Lead) -> Result<Outcome, ReconcileError> {
        let mode = Mode::of(self.setting.as_ref().map(|servers| servers()), self.nodes.len());
        let node = self.nodes.get(key);
        let mut lease = self.leases.get(&Key::new(NAMESPACE, &key.name));

        let remaining = self.remaining(&key.name, lease.as_deref(), &mode);
        if remaining == Some(Duration::ZERO)
            && let Some(expired) = &lease
        {
            if self.due_after_test(expired).is_none() {
                return self.test_write(expired, lead).await.map(|()| Outcome::After(limits::FENCING_GRACE));
            }
            // If the fence fails, the store may be refusing renewals again.
            self.test_writes.lock().remove(&key.name);
            lease = Some(Arc::new(self.fence(expired, node.as_deref(), lead).await?));
        }

        // A Node that cannot be written must not hold up its pods.
        let record = lease.as_deref().map(Record::of);
        let mut result = Ok(());
        if let Some(node) = &node {
            result = self.write_node(node, &mode, record.as_ref(), lead).await;
            result = result.and(write_condition(node, &mode, record.as_ref(), lead).await);
        }
        if let (Some(lease), Some(record)) = (&lease, &record) {
            if !record.releasing.is_empty() {
                self.releaser.release(&key.name, &record.releasing, lead).await?;
                swap(lease, &Record { releasing: Default::default(), ..record.clone() }, lead).await?;
            } else if node.is_none() && remaining.is_none() {
                delete_if_orphaned(lease, lead).await?;
            } else if record.state == State::Fenced {
                self.releaser.explain_remaining(&key.name, lead).await?;
            }
        }
        result?;

        // A change of the servers has no event.
        let recheck = (mode != Mode::Off && node.is_some()).then_some(limits::FENCING_RECHECK);
        let next = remaining.filter(|left| !left.is_zero()).into_iter().chain(recheck).min();
        Ok(next.map_or(Outcome::Done, Outcome::After))
    }
}

impl Fencing {
    pub(crate) fn new(context: &Context, setting: Setting) -> Self {
        let recorder = context.recorder(Self::NAME);
        Self {
            setting,
            nodes: context.reflectors.of(),
            leases: context.reflectors.of(),
            namespaces: context.reflectors.of(),
            releaser: Releaser::new(context, recorder.clone()),
            countdowns: Arc::default(),
            test_writes: Mutex::default(),
            started: clock::now(),
            recorder,
        }
    }

    /// The time until the test write, or after that until the fence. `None` unless the node is armed.
    fn remaining(&self, node: &str, lease: Option<&Lease>, mode: &Mode) -> Option<Duration> {
        let mut countdowns = self.countdowns.lock();
        let (Some(lease), Some(history)) = (lease, mode.history()) else {
            countdowns.remove(node);
            self.test_writes.lock().remove(node);
            return None;
        };

        let now = self.started.elapsed();
        let countdown = countdowns.entry(node.to_owned()).or_default();
        let wait = countdown.remaining(&Record::of(lease), resource_version(&lease.metadata), history, now)?;
        Some(match self.due_after_test(lease) {
            Some(due) => due.saturating_sub(now),
            None => wait.saturating_sub(limits::FENCING_GRACE),
        })
    }

    /// When this version may be fenced, if it is a test write of this term.
    fn due_after_test(&self, lease: &Lease) -> Option<Duration> {
        let test_writes = self.test_writes.lock();
        let test = test_writes.get(&lease.name_any())?;
        (test.version == resource_version(&lease.metadata)).then_some(test.due)
    }

    /// Stores the same promise in a new version. At most [`limits::FENCING_GRACE`] may be left of the wait.
    async fn test_write(&self, lease: &Lease, lead: &Lead) -> Result<(), ReconcileError> {
        let is_overdue = self.is_overdue(lease);
        let mut record = Record::of(lease);
        record.sequence = record.sequence.wrapping_add(1);
        let written = swap(lease, &record, lead).await?;

        if is_overdue {
            // Machines have reset meanwhile, and get a whole wait to come back.
            tracing::warn!(node = lease.name_any(), "the fence is long overdue; waiting again for a renewal");
            return Ok(());
        }
        let version = resource_version(&written.metadata);
        let due = self.started.elapsed() + limits::FENCING_GRACE;
        self.test_writes.lock().insert(lease.name_any(), TestWrite { version, due });
        Ok(())
    }

    fn is_overdue(&self, lease: &Lease) -> bool {
        let countdowns = self.countdowns.lock();
        let countdown = countdowns.get(&lease.name_any());
        countdown.is_some_and(|countdown| countdown.is_overdue(&Record::of(lease), self.started.elapsed()))
    }

    async fn fence(&self, lease: &Lease, node: Option<&Node>, lead: &Lead) -> Result<Lease, ReconcileError> {
        let name = lease.name_any();
        let fenced = Record::of(lease).fenced(self.releaser.movable(&name, lead).await?);
        let written = swap(lease, &fenced, lead).await?;

        let pods = fenced.releasing.len();
        tracing::warn!(node = name, pods, "node is fenced; releasing its protected pods");
        if let Some(node) = node {
            let text = format!("No renewal for {} s; releasing {pods} protected pod(s)", fenced.wait_seconds);
            self.recorder.warning(reference(node), "Fenced", text);
        }
        Ok(written)
    }

    async fn write_node(
        &self,
        node: &Node,
        mode: &Mode,
        record: Option<&Record>,
        lead: &Lead,
    ) -> Result<(), ReconcileError> {
        let request = mode.history();
        if request.is_some() && self.namespaces.get(&Key::cluster(NAMESPACE)).is_none() {
            create_namespace(lead).await?;
        }

        let is_fenced = request.is_some() && record.is_some_and(|record| record.state == State::Fenced);
        let Some(patch) = plan::node_patch(node, request, is_fenced) else { return Ok(()) };
        let nodes: Api<Lenient<Node>> = Api::all(lead.client.clone());
        let written = nodes.patch(&node.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await;
        written.map_err(api("update the fencing request and taint of a node"))?;

        if request.is_none() {
            let text = match mode {
                Mode::Refused(why) => why.as_str(),
                _ => "the leader does not have the setting `fencing`; it must be the same on all servers",
            };
            self.recorder.warning(reference(node), "FencingTurnedOff", text);
        }
        Ok(())
    }
}

async fn write_condition(node: &Node, mode: &Mode, record: Option<&Record>, lead: &Lead) -> Result<(), ReconcileError> {
    let condition = match (plan::stored_condition(node), plan::condition(mode, record)) {
        (None, None) => return Ok(()),
        (Some(stored), Some((_, message))) if stored.message.as_ref() == Some(&message) => return Ok(()),
        (Some(_), None) => json!({"type": CONDITION, "$patch": "delete"}),
        (_, Some((reason, message))) => {
            let status = if reason == "Armed" { "True" } else { "False" };
            json!({"type": CONDITION, "status": status, "reason": reason, "message": message,
                "lastTransitionTime": time_now()})
        }
    };

    let patch = Patch::Strategic(json!({"status": {"conditions": [condition]}}));
    let nodes: Api<Lenient<Node>> = Api::all(lead.client.clone());
    let written = nodes.patch_status(&node.name_any(), &PatchParams::default(), &patch).await;
    written.map(drop).map_err(api("update the fencing condition of a node"))
}

async fn create_namespace(lead: &Lead) -> Result<(), ReconcileError> {
    let metadata = ObjectMeta { name: Some(NAMESPACE.to_owned()), ..ObjectMeta::default() };
    let namespaces: Api<Namespace> = Api::all(lead.client.clone());
    match namespaces.create(&PostParams::default(), &Namespace { metadata, ..Namespace::default() }).await {
        Err(error) if !is_already_exists(&error) => Err(api(format!("create the namespace {NAMESPACE}"))(error)),
        _ => Ok(()),
    }
}

/// Stores `record`, unless the Lease has changed.
async fn swap(lease: &Lease, record: &Record, lead: &Lead) -> Result<Lease, ReconcileError> {
    let leases: Api<Lease> = Api::namespaced(lead.client.clone(), NAMESPACE);
    let patch = Patch::Merge(record.patch(&lease.metadata));
    leases.patch(&lease.name_any(), &PatchParams::default(), &patch).await.map_err(api("write a fencing record"))
}

/// Deletes this version of the record if the API confirms that its Node is gone.
async fn delete_if_orphaned(lease: &Lease, lead: &Lead) -> Result<(), ReconcileError> {
    let name = lease.name_any();
    let nodes: Api<Node> = Api::all(lead.client.clone());
    if nodes.get_metadata_opt(&name).await.map_err(api("read a node"))?.is_some() {
        return Ok(());
    }

    let same = Preconditions { uid: lease.uid(), resource_version: lease.resource_version() };
    let leases: Api<Lease> = Api::namespaced(lead.client.clone(), NAMESPACE);
    match leases.delete(&name, &DeleteParams { preconditions: Some(same), ..DeleteParams::default() }).await {
        Err(error) if !is_not_found(&error) => Err(api("delete the fencing record of a deleted node")(error)),
        _ => Ok(()),
    }
}
