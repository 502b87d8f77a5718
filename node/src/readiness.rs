//! Reasons why this node is NotReady. Each component reports its own; the heartbeat publishes them in the Ready
//! condition.

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;

/// Internal: asks a server whether it can serve requests. Failing controllers are no reason for a client to leave it,
/// and probably fail on all servers.
pub const API_READY_PATH: &str = "/readyz?exclude=pintle-informers&exclude=pintle-controllers\
    &exclude=pintle-scheduler&exclude=pintle-apiserver-controllers";

/// The problem of an agent from its start until it has set up the pod network, or has failed to.
pub(crate) const NO_POD_CIDR: &str = "container runtime network not ready: waiting for the node's pod range";

/// The current problems of the node, at most one for each component. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Readiness {
    problems: watch::Sender<BTreeMap<&'static str, String>>,
    starting: watch::Sender<BTreeSet<&'static str>>,
}

impl Readiness {
    /// Makes the node NotReady until [`Self::clear`] is called for `component`.
    ///
    /// Operators read `problem` in `kubectl describe node`: it names the cause, and the command that fixes it.
    pub(crate) fn fail(&self, component: &'static str, problem: impl Into<String>) {
        let problem = problem.into();
        self.problems
            .send_if_modified(|problems| problems.insert(component, problem.clone()).as_ref() != Some(&problem));
    }

    /// Withdraws the problem of `component`, if it has one.
    pub(crate) fn clear(&self, component: &'static str) {
        self.problems.send_if_modified(|problems| problems.remove(component).is_some());
    }

    /// Records that `component` has yet to configure the kernel. That does not make the node NotReady, because an
    /// earlier agent may have done so.
    pub(crate) fn mark_starting(&self, component: &'static str) {
        self.starting.send_if_modified(|starting| starting.insert(component));
    }

    /// Records that `component` has made its first attempt with current data. Call [`Self::fail`] first if that failed.
    pub(crate) fn mark_started(&self, component: &'static str) {
        self.starting.send_if_modified(|starting| starting.remove(component));
    }

    /// The components between [`Self::mark_starting`] and [`Self::mark_started`].
    pub(crate) fn starting(&self) -> watch::Receiver<BTreeSet<&'static str>> {
        self.starting.subscribe()
    }

    /// The problems, in a stable order.
    pub(crate) fn problems(&self) -> Vec<String> {
        self.problems.borrow().values().cloned().collect()
    }

    /// A receiver that is woken when a problem appears, changes or ends.
    pub(crate) fn changes(&self) -> watch::Receiver<BTreeMap<&'static str, String>> {
        self.problems.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_component_replaces_and_clears_only_its_own_problem() {
        let readiness = Readiness::default();
        readiness.fail("b", "first");
        readiness.fail("a", "other");
        readiness.fail("b", "second");
        assert_eq!(readiness.problems(), ["other", "second"]);
        readiness.clear("a");
        assert_eq!(readiness.problems(), ["second"]);
    }

    #[test]
    fn repeating_a_report_wakes_nobody() {
        let readiness = Readiness::default();
        readiness.fail("a", "problem");
        let changes = readiness.changes();
        readiness.fail("a", "problem");
        readiness.clear("b");
        assert!(!changes.has_changed().expect("open"));
        readiness.clear("a");
        assert!(changes.has_changed().expect("open"));
    }
}
