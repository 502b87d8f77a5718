//! Why consensus stopped. The first reason wins and stays.

use std::sync::Arc;

use tokio::sync::watch;

/// Internal. Why this member's Raft has stopped. Except after [`StopReason::Shutdown`] the process must end: what is in
/// memory cannot be trusted, a restart reads what is on disk.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StopReason {
    /// Requested by [`crate::Handle::shutdown`].
    #[error("raft was shut down")]
    Shutdown,
    #[error("write the raft log: {0}")]
    Log(String),
    #[error("apply to the state machine: {0}")]
    Machine(String),
    #[error("raft core: {0}")]
    Core(String),
    /// Nothing has failed, but the member must not go on. The text tells the operator what to do.
    #[error("{0}")]
    Refused(String),
}

/// Holds the first reason to stop, and wakes the tasks that wait for it. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct FatalCell(Arc<watch::Sender<Option<StopReason>>>);

impl FatalCell {
    pub fn new() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }

    /// Records `reason` unless there is one.
    pub fn report(&self, reason: StopReason) {
        if self.record(reason.clone()) && reason != StopReason::Shutdown {
            tracing::error!(error = %reason, "raft failed, the process must end");
        }
    }

    /// Stops a member in which nothing has failed, but which must not go on. `advice` is for the operator.
    pub fn refuse(&self, advice: String) {
        if self.record(StopReason::Refused(advice.clone())) {
            tracing::error!(reason = advice, "this member must not go on");
        }
    }

    fn record(&self, reason: StopReason) -> bool {
        self.0.send_if_modified(|current| {
            let is_first = current.is_none();
            current.get_or_insert(reason);
            is_first
        })
    }

    /// The reason, if there is one by now.
    pub fn get(&self) -> Option<StopReason> {
        self.0.borrow().clone()
    }

    /// Waits for the reason.
    pub async fn wait(&self) -> StopReason {
        let mut receiver = self.0.subscribe();
        match receiver.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or(StopReason::Shutdown),
            Err(_) => StopReason::Shutdown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_is_reported_as_its_advice_alone() {
        let cell = FatalCell::new();
        cell.refuse("start it empty".to_owned());
        cell.report(StopReason::Core("ended".to_owned()));
        assert_eq!(cell.get().expect("a reason").to_string(), "start it empty");
    }
}
