//! Graceful node shutdown: terminates pods, critical ones last, so that they can save their state.
//!
//! Flow: the process learns that the machine is shutting down → [`Shutdown::prepare`] → the agent evicts its pods, as
//! under memory pressure (`pods::shutdown`) → the process exits.
//!
//! Invariant: it takes no longer than the configured grace period and [`limits::SHUTDOWN_STATUS_WAIT`]. Without a
//! grace period, pods stop with the machine.

use std::sync::Arc;
use std::time::Duration;

use pintle_base::clock;
use tokio::sync::watch;

use crate::limits;

/// The shutdown grace periods.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Periods {
    pub all: Duration,
    /// The part of `all` reserved for critical pods, which terminate last.
    pub critical: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    Up,
    Asked,
    /// All pods have stopped, or the grace period is over.
    Ready,
}

/// Coordinates node shutdown between the process and its agent. Cheap to clone; clones share the state.
#[derive(Clone, Debug)]
pub struct Shutdown {
    pub(crate) stage: Arc<watch::Sender<Stage>>,
    pub periods: Periods,
}

impl Shutdown {
    pub fn new(periods: Periods) -> Self {
        Self { stage: Arc::new(watch::Sender::new(Stage::Up)), periods }
    }

    /// Requests the termination of all pods, and returns when they have stopped or the grace period is over.
    pub async fn prepare(&self) {
        self.stage.send_replace(Stage::Asked);
        let mut stage = self.stage.subscribe();
        let _ =
            clock::timeout(self.periods.all + limits::SHUTDOWN_STATUS_WAIT, stage.wait_for(|at| *at == Stage::Ready))
                .await;
    }

    pub fn has_begun(&self) -> bool {
        *self.stage.borrow() != Stage::Up
    }
}
