//! The fencing state that the process, the pod workers and the tasks of [`crate::fencing`] share (ADR 71).

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use nix::time::{ClockId, clock_gettime};
use parking_lot::{Mutex, MutexGuard};
use pintle_base::clock;
use pintle_client::object::resource_version;
use pintle_rules::fencing::Holder;

use crate::limits;

/// The message for the status of a pod that gets no [`Permit`].
pub(crate) const NO_PERMIT: &str = "fencing: waiting for a server to confirm that the pod may still run on this node";

/// Internal. Decides whether a pod may start. Cheap to clone; clones share the state. Open unless fencing is on.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct FencingGate(Arc<Mutex<Shared>>);

/// Never locked during I/O, because the watchdog's thread needs it.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub holder: Holder,
    /// The pod's UID for each [`Permit`].
    pub starting: Vec<String>,
    /// Why the watchdog was last found unusable, and when.
    pub refusal: Option<(String, Duration)>,
    pub is_exiting: bool,
    pub is_watchdog_running: bool,
    pub is_armed_on_disk: bool,
    pub is_disarmed_in_handover: bool,
}

/// Held during a start or a mount. Until it is dropped, the pod does not count as stopped. Its holder must not
/// wait for a server, or an outage of the servers would reset the machine.
pub(crate) struct Permit {
    gate: FencingGate,
    uid: String,
}

impl FencingGate {
    /// Disarms the node before the agent exits. Without a server, waits until the protected pods are stopped instead.
    pub async fn disarm(&self) {
        self.lock().is_exiting = true;
        if clock::timeout(limits::FENCING_EXIT_WAIT, self.until(Shared::may_exit)).await.is_err() {
            tracing::error!("exiting before fencing is disarmed; the watchdog may reset this machine");
            return;
        }

        let saving = self.until(|shared| shared.holder.is_armed() || !shared.is_armed_on_disk);
        if clock::timeout(4 * limits::FENCING_TICK, saving).await.is_err() {
            tracing::warn!("exiting before the fencing state is saved; check the disk of the data directory");
        }
    }

    /// Waits until the pod would get a [`Permit`].
    pub(crate) async fn until_open(&self, pod: &Pod) {
        while self.permit(pod).is_err() {
            clock::sleep(limits::FENCING_TICK).await;
        }
    }

    async fn until(&self, condition: fn(&Shared) -> bool) {
        while !condition(&self.lock()) {
            clock::sleep(limits::FENCING_TICK / 5).await;
        }
    }

    /// The error is [`NO_PERMIT`].
    pub(crate) fn permit(&self, pod: &Pod) -> Result<Permit, String> {
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let mut shared = self.lock();
        if !shared.holder.may_start(&uid, resource_version(&pod.metadata), uptime()) {
            return Err(NO_PERMIT.to_owned());
        }
        shared.starting.push(uid.clone());
        Ok(Permit { gate: self.clone(), uid })
    }

    /// Limits the ping interval of an armed agent. With that of a large cluster, a change of server outlasts the lease.
    pub(crate) fn ping_interval(&self, usual: Duration) -> Duration {
        if self.lock().holder.is_armed() { limits::SESSION_BEAT } else { usual }
    }

    pub(crate) fn protects(&self, pod: &Pod) -> bool {
        let shared = self.lock();
        shared.holder.is_armed() && shared.holder.protects(pod.metadata.uid.as_deref().unwrap_or_default())
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Shared> {
        self.0.lock()
    }
}

impl Shared {
    fn may_exit(&self) -> bool {
        let is_disarming_saved = self.is_disarmed_in_handover || !self.is_armed_on_disk;
        let is_safe = if self.holder.is_armed() { self.holder.is_stopped() } else { is_disarming_saved };
        is_safe && !self.is_watchdog_running
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut shared = self.gate.lock();
        if let Some(index) = shared.starting.iter().position(|uid| *uid == self.uid) {
            shared.starting.swap_remove(index);
        }
    }
}

/// The time since boot. Unlike `Instant`, it counts a suspend, and means the same to the next agent.
pub(crate) fn uptime() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).expect("Linux has CLOCK_BOOTTIME").into()
}

#[cfg(test)]
mod tests {
    use pintle_rules::fencing::Ledger;

    use super::*;

    #[test]
    fn armed_agent_keeps_fast_pings_in_a_large_cluster() {
        let gate = FencingGate::default();
        let slow = Duration::from_secs(5);
        assert_eq!(gate.ping_interval(slow), slow);

        gate.lock().holder = Holder::resume(Some(Ledger { is_armed: true, ..Ledger::default() }), None);
        assert_eq!(gate.ping_interval(slow), limits::SESSION_BEAT);
    }

    #[test]
    fn disarmed_agent_exits_without_its_disk() {
        let mut shared = Shared { is_armed_on_disk: true, ..Shared::default() };
        assert!(!shared.may_exit());
        shared.is_disarmed_in_handover = true;
        assert!(shared.may_exit());
    }
}
