//! Starts the resyncs of a new leader one after another.
//!
//! Several controllers scan all pods for their keys. In a large cluster, doing so at once would occupy every thread just
//! when clients and nodes wait for the new leader.

use std::time::Duration;

use pintle_base::clock;
use tokio::sync::oneshot;

use crate::limits;

/// A shorter pause would be rounded up, and add up in a small cluster.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct Turns {
    last: Option<oneshot::Receiver<()>>,
}

/// Dropping a turn starts the next.
pub(super) struct Turn {
    previous: Option<oneshot::Receiver<()>>,
    _next: oneshot::Sender<()>,
}

impl Turns {
    pub fn take(&mut self) -> Turn {
        let (next, ended) = oneshot::channel();
        Turn { previous: self.last.replace(ended), _next: next }
    }
}

impl Turn {
    /// Runs `scan` after the previous turn, and then leaves the CPU to others for a multiple of its duration.
    pub async fn run(mut self, scan: impl FnOnce()) {
        if let Some(previous) = self.previous.take() {
            // Nothing is ever sent.
            let _ = clock::timeout(limits::RESYNC_TURN_TIMEOUT, previous).await;
        }
        let began = clock::now();
        scan();
        let pause = began.elapsed() * limits::RESYNC_PAUSE_FACTOR;
        if pause >= TIMER_RESOLUTION {
            clock::sleep(pause.min(limits::RESYNC_PAUSE_MAX)).await;
        }
    }
}
