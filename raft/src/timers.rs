//! Stops openraft's ticker while it has nothing to find, so that an idle member rarely wakes.
//!
//! The ticker fires five times per heartbeat, to send a leader's heartbeats and to check a follower's election timeout.
//! Here a leader has one timer for its heartbeats instead, and a follower has one that each heartbeat resets.
//!
//! Invariant: no election is delayed. The ticker is off only on a leader, or for `election_min` after an accepted
//! heartbeat, and no election timeout is shorter.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use pintle_base::clock;
use tokio::sync::Notify;

use crate::node::Node;

/// Runs until the node stops.
pub(crate) async fn run(node: Arc<Node>, heartbeat: Duration, election_min: Duration) {
    let set_ticker = |is_on| node.raft.runtime_config().tick(is_on);
    let roles = async {
        loop {
            tokio::select! {
                biased;
                () = has_role(&node, true) => (),
                () = follow(&node.heartbeats.accepted, election_min, set_ticker) => (),
            }
            set_ticker(false);
            tokio::select! {
                biased;
                () = has_role(&node, false) => (),
                () = lead(&node, heartbeat) => return,
            }
        }
    };
    node.stop.run_until_cancelled(roles).await;
}

/// Waits until openraft's state is `Leader`, or until it is not. The published status lags behind that.
async fn has_role(node: &Node, leads: bool) {
    let mut metrics = node.raft.server_metrics();
    while metrics.borrow_watched().state.is_leader() != leads {
        if metrics.changed().await.is_err() {
            return std::future::pending().await; // `run_status` stops the node
        }
    }
}

/// Sends heartbeats until openraft's core has ended.
async fn lead(node: &Node, heartbeat: Duration) {
    let mut ticker = clock::ticker(heartbeat);
    loop {
        ticker.tick().await;
        node.heartbeats.sent.notify_one();
        if node.raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

/// Keeps the ticker on, except for `quiet` after each heartbeat. Never returns.
async fn follow(accepted: &Notify, quiet: Duration, set_ticker: impl Fn(bool)) {
    loop {
        set_ticker(true);
        accepted.notified().await;
        set_ticker(false);
        while clock::timeout(quiet, accepted.notified()).await.is_ok() {}
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn follower_ticks_only_while_heartbeats_are_missing() {
        let (accepted, began, switches) = (Notify::new(), clock::now(), RefCell::new(Vec::new()));
        let set_ticker = |is_on| switches.borrow_mut().push((began.elapsed().as_millis(), is_on));
        let leader = async {
            for millis in (100..=1000).step_by(50).chain([2000]) {
                clock::sleep_until(began + Duration::from_millis(millis)).await;
                accepted.notify_one();
            }
            clock::sleep(Duration::from_secs(1)).await;
        };
        tokio::select! {
            () = follow(&accepted, Duration::from_millis(160), set_ticker) => (),
            () = leader => (),
        }
        assert_eq!(*switches.borrow(), [(0, true), (100, false), (1160, true), (2000, false), (2160, true)]);
    }
}
