//! Internal. The objects that a component of this process cannot handle, because they cause a panic or a stall, or do
//! not decode.
//!
//! Flow: the component holds a [`Failure`] for as long as the problem lasts → log line, Event, metric and alert.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use k8s_openapi::api::core::v1::ObjectReference;
use parking_lot::Mutex;
use pintle_base::clock;
use pintle_base::task::Panic;
use prometheus::{IntGaugeVec, register_int_gauge_vec};
use tokio::sync::Notify;

use crate::events::Recorder;
use crate::limits;
use crate::object::Key;

static CURRENT: Mutex<BTreeMap<Id, Entry>> = Mutex::new(BTreeMap::new());
static ADDED: Notify = Notify::const_new();

static GAUGE: LazyLock<IntGaugeVec> = LazyLock::new(|| {
    let labels = &["component", "kind", "namespace", "name", "reason"];
    register_int_gauge_vec!("pintle_object_failing", "Objects that a component cannot process.", labels)
        .expect("the name is valid and unique")
});

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Id {
    kind: String,
    key: Key,
    component: &'static str,
    reason: &'static str,
}

impl Id {
    fn labels(&self) -> [&str; 5] {
        [self.component, &self.kind, &self.key.namespace, &self.key.name, self.reason]
    }
}

struct Entry {
    /// The number of live [`Failure`]s.
    holders: usize,
    about: ObjectReference,
    message: String,
    has_event: bool,
}

/// Reports an object as failing until it is dropped.
#[must_use]
pub struct Failure(Id);

impl Failure {
    /// `component` panicked while it worked on the object.
    pub fn panicked(component: &'static str, about: ObjectReference, panic: &Panic) -> Self {
        // The panic's text may quote other objects, which readers of the Event must not see.
        let message = format!(
            "pintle ({component}) panicked while processing this object. Undo the object's last change or delete it, \
             and report this bug with the log."
        );
        let failure = Self::register(component, "InternalError", about, message);
        tracing::error!(component, kind = failure.0.kind, object = %failure.0.key, %panic, "object caused a panic");
        failure
    }

    /// The work of `component` on the object makes no progress.
    pub fn stuck(component: &'static str, about: ObjectReference) -> Self {
        let message = format!(
            "pintle ({component}) got stuck while processing this object. Undo the object's last change or delete it, \
             and report this bug with the log."
        );
        let failure = Self::register(component, "ReconcileStuck", about, message);
        tracing::error!(component, kind = failure.0.kind, object = %failure.0.key, "reconcile makes no progress");
        failure
    }

    /// `ignored` names what has no effect, such as "its changes".
    pub(crate) fn undecodable(about: ObjectReference, ignored: &str, error: &str) -> Self {
        let message = format!("pintle cannot decode this object, and ignores {ignored}. Correct or delete it: {error}");
        let failure = Self::register("informer", "FailedDecode", about, message);
        tracing::error!(kind = failure.0.kind, object = %failure.0.key, error, "cannot decode object");
        failure
    }

    fn register(component: &'static str, reason: &'static str, about: ObjectReference, message: String) -> Self {
        let kind = about.kind.clone().unwrap_or_else(|| "object".to_owned());
        let key = Key::new(about.namespace.clone().unwrap_or_default(), about.name.clone().unwrap_or_default());
        let id = Id { kind, key, component, reason };

        let mut current = CURRENT.lock();
        current.entry(id.clone()).or_insert(Entry { holders: 0, about, message, has_event: false }).holders += 1;
        export(&current);
        ADDED.notify_one();
        Self(id)
    }
}

impl Drop for Failure {
    fn drop(&mut self) {
        let mut current = CURRENT.lock();
        let Some(entry) = current.get_mut(&self.0) else { return };
        entry.holders -= 1;
        if entry.holders == 0 {
            current.remove(&self.0);
            export(&current);
        }
    }
}

fn export(current: &BTreeMap<Id, Entry>) {
    GAUGE.reset();
    for id in current.keys().take(limits::FAILURES_NAMED) {
        GAUGE.with_label_values(&id.labels()).set(1);
    }
}

/// Names the first failing objects, such as `Job shop/report (job-controller)`.
pub fn current() -> Vec<String> {
    let describe = |id: &Id| format!("{} {} ({})", id.kind, id.key, id.component);
    CURRENT.lock().keys().take(limits::FAILURES_NAMED).map(describe).collect()
}

/// Records an Event for each new failure, and repeats it while the failure lasts. Does not return.
pub async fn record_events(recorder: Recorder) {
    let mut repeat = clock::ticker(limits::FAILURE_EVENT_PERIOD);
    loop {
        let is_repeat = tokio::select! {
            biased;
            _ = repeat.tick() => true,
            () = ADDED.notified() => false,
        };
        for (id, entry) in CURRENT.lock().iter_mut() {
            if is_repeat || !entry.has_event {
                recorder.warning(entry.about.clone(), id.reason, entry.message.clone());
                entry.has_event = true;
            }
        }
    }
}
