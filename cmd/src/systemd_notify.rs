//! systemd notifications (`Type=notify`) for readiness and shutdown. Without a service manager they do nothing.
//!
//! A server is ready once a linearizable read succeeds: it knows a leader and has caught up with it. Running
//! `systemctl restart` on one server after another therefore never stops the second before the first is back.

use std::time::Duration;

use pintle_base::clock;
use pintle_raft::Handle;
use sd_notify::NotifyState;

/// The pause after a failed read.
const PAUSE: Duration = Duration::from_millis(200);

/// Reports readiness as soon as the server can serve requests.
pub async fn ready(handle: Handle) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    notify(&[NotifyState::Status("waits for a majority of the servers")]);
    loop {
        if let Ok(index) = handle.read_index().await
            && handle.status().applied >= index
        {
            return notify(&[NotifyState::Ready, NotifyState::Status("serves")]);
        }
        clock::sleep(PAUSE).await;
    }
}

/// Reports that the server is stopping, which takes up to ten seconds.
pub fn stopping() {
    // systemd would wait for an exit, and kill the restarted server after its stop timeout.
    if crate::restart::is_planned() {
        return;
    }
    notify(&[NotifyState::Stopping, NotifyState::Status("ends open requests")]);
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}
