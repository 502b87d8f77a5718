//! Reports lasting network problems that leave the node usable, as Events and in the log.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ObjectReference;
use pintle_base::clock::{self, Instant};
use pintle_client::Recorder;

use super::limits;

pub(crate) struct Warnings {
    recorder: Recorder,
    reason: &'static str,
    /// When each recent problem was reported, by the object's uid and the message.
    reported: BTreeMap<(Option<String>, String), Instant>,
}

impl Warnings {
    pub(crate) fn new(recorder: Recorder, reason: &'static str) -> Self {
        Self { recorder, reason, reported: BTreeMap::new() }
    }

    /// Takes the current problems, and reports those that were not reported recently.
    pub(crate) fn report(&mut self, problems: impl IntoIterator<Item = (ObjectReference, String)>) {
        self.reported.retain(|_, at| at.elapsed() < limits::WARNING_REPEAT);
        for (object, problem) in problems {
            self.reported.entry((object.uid.clone(), problem.clone())).or_insert_with(|| {
                tracing::warn!(
                    kind = object.kind,
                    namespace = object.namespace,
                    name = object.name,
                    problem,
                    "network problem"
                );
                self.recorder.warning(object, self.reason, problem);
                clock::now()
            });
        }
    }
}
