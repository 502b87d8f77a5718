//! Tracks a connection's in-flight requests for the idle timeout.
//!
//! A request is in flight until the last byte of its response is handed over or its stream is dropped. A connection
//! with a request in flight is never idle, however quiet it is (watches, followed logs).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock::{self, Instant};
use tokio::sync::Notify;

use crate::protocol::response_body;
use crate::types::Response;

pub(super) struct Activity {
    state: Mutex<State>,
    /// Notified when the last request ends.
    rested: Notify,
    /// Notified when the first request begins.
    begun: Notify,
}

struct State {
    in_flight: usize,
    begun: bool,
    /// When the connection became idle.
    since: Instant,
}

/// Counts one request as in flight until dropped.
pub(super) struct InFlight(Arc<Activity>);

impl Activity {
    pub fn new() -> Self {
        Self {
            state: Mutex::new(State { in_flight: 0, begun: false, since: clock::now() }),
            rested: Notify::new(),
            begun: Notify::new(),
        }
    }

    pub fn begin(self: &Arc<Self>) -> InFlight {
        let mut state = self.state.lock();
        state.in_flight += 1;
        if !std::mem::replace(&mut state.begun, true) {
            self.begun.notify_one();
        }
        InFlight(Arc::clone(self))
    }

    /// Waits until the first request has begun.
    pub async fn first_request(&self) {
        while !self.state.lock().begun {
            self.begun.notified().await;
        }
    }

    /// Restarts the idle timer.
    pub fn rest(&self) {
        self.state.lock().since = clock::now();
    }

    /// Waits until the connection has been idle for `first` before its first request, or for `idle` after it.
    pub async fn silent_for(&self, first: Duration, idle: Duration) {
        loop {
            let until = {
                let state = self.state.lock();
                (state.in_flight == 0).then_some(state.since + if state.begun { idle } else { first })
            };
            match until {
                None => self.rested.notified().await,
                Some(until) if until <= clock::now() => return,
                Some(until) => tokio::select! {
                    () = self.rested.notified() => (),
                    () = clock::sleep_until(until) => (),
                },
            }
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.in_flight -= 1;
        if state.in_flight == 0 {
            state.since = clock::now();
            self.0.rested.notify_one();
        }
    }
}

impl InFlight {
    /// Counts the request as in flight until the body of `response` ends or is dropped.
    pub fn until_end_of(self, response: Response) -> Response {
        response_body::until_end_of(response, self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Duration = Duration::from_secs(300);
    const LIMIT: Duration = Duration::from_secs(90);

    #[tokio::test(start_paused = true)]
    async fn idle_timeout_starts_when_last_request_ends() {
        let activity = Arc::new(Activity::new());
        let (first, second) = (activity.begin(), activity.begin());
        assert!(clock::timeout(LIMIT * 10, activity.silent_for(FIRST, LIMIT)).await.is_err(), "requests are in work");
        drop(first);
        assert!(clock::timeout(LIMIT * 10, activity.silent_for(FIRST, LIMIT)).await.is_err(), "one is left");
        drop(second);
        let start = clock::now();
        activity.silent_for(FIRST, LIMIT).await;
        assert_eq!(start.elapsed().as_secs(), LIMIT.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn first_request_has_separate_timeout() {
        let (start, activity) = (clock::now(), Arc::new(Activity::new()));
        activity.silent_for(FIRST, LIMIT).await;
        assert_eq!(start.elapsed().as_secs(), FIRST.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn new_request_resets_idle_timeout() {
        let activity = Arc::new(Activity::new());
        let start = clock::now();
        let silent = activity.silent_for(FIRST, LIMIT);
        let busy = async {
            clock::sleep(LIMIT / 2).await;
            let request = activity.begin();
            clock::sleep(LIMIT).await;
            drop(request);
        };
        tokio::join!(silent, busy);
        assert_eq!(start.elapsed().as_secs(), (LIMIT / 2 + LIMIT + LIMIT).as_secs());
    }
}
