//! Admits writes by the space quota and the free disk space, and changes the NOSPACE alarm.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pintle_base::clock;
use pintle_proto::etcdserverpb::AlarmType;
use pintle_proto::store_v1::{Alarm, SetAlarm};
use tokio_util::sync::CancellationToken;

use crate::command::Operation;
use crate::error::StoreError;
use crate::limits;
use crate::store::Store;

impl Store {
    /// Rejects a write that would exceed the space quota, by the last measured size. As in etcd, the first such write
    /// raises this member's alarm.
    pub(crate) async fn check_space(&self, cost: usize) -> Result<(), StoreError> {
        if cost == 0 {
            return Ok(());
        }

        // Applying would reject the write, too, but only after it was logged on the disk that is full.
        if self.is_another_member_full() {
            // The alarm may just have been disarmed through another member.
            Box::pin(self.barrier()).await?;
            if self.is_another_member_full() {
                return Err(StoreError::NoSpace);
            }
        }

        let disk = &self.shared().disk;
        if disk.is_full() || !disk.spend(cost as u64) {
            Box::pin(self.wait_for_allowance(cost as u64)).await?;
        }

        let Some(quota) = self.options().quota_bytes else { return Ok(()) };
        let size = self.shared().cluster_info.size();
        if size.saturating_add(cost as u64) <= quota {
            return Ok(());
        }
        // The cost comes from a request that is not yet known to be valid, and a stranger must not raise the alarm.
        let may_raise = cost <= self.request_bytes() && self.permitted(|_| Ok(())).is_ok();
        if may_raise && !self.has_space_alarm() {
            // Boxed, or the future of every write would have room for a second proposal.
            match Box::pin(self.set_space_alarm(true)).await {
                Ok(()) => tracing::warn!(size, quota, "space quota exceeded: writes are rejected until space is freed"),
                Err(error) => tracing::warn!(%error, size, quota, "failed to raise the NOSPACE alarm"),
            }
        }
        Err(StoreError::NoSpace)
    }

    /// Delays a write until the disk was measured again, so that a burst cannot use up the reserve unnoticed.
    async fn wait_for_allowance(&self, cost: u64) -> Result<(), StoreError> {
        let disk = &self.shared().disk;
        let deadline = clock::now() + self.options().request_timeout;
        while !disk.is_full() {
            if disk.spend(cost) {
                return Ok(());
            }
            if clock::now() >= deadline {
                return Err(StoreError::Overloaded);
            }
            clock::sleep(limits::DISK_TICK).await;
        }
        Err(StoreError::NoSpace)
    }

    /// Frees the space of compacted history now if writes are being rejected, so that they can resume when this returns.
    /// Otherwise that happens in the background.
    pub(crate) async fn defragment(&self) {
        // On a full disk that is under way already, but there may be nothing to free.
        let deadline = clock::now() + self.options().request_timeout / 2;
        while self.shared().disk.is_full() && clock::now() < deadline {
            clock::sleep(limits::DISK_TICK).await;
        }

        let is_near = |quota: u64| self.has_space_alarm() || self.measure_size() >= quota / 10 * 9;
        // etcd's alert about fragmentation tells the operator to defragment, so that must resolve it.
        let (size, in_use) = self.shared().engine.current().size();
        let is_fragmented = in_use > limits::FRAGMENTATION_ALERT_BYTES && in_use < size / 2;
        if is_fragmented || self.options().quota_bytes.is_some_and(is_near) {
            let (mut scrubbed, compacted) = (self.shared().scrub.progress(), self.compact_revision());
            if scrubbed.wait_for(|through| *through >= compacted).await.is_ok() {
                self.reclaim(&self.group().token()).await;
                self.measure_size();
            }
        }
    }

    pub(crate) fn measure_size(&self) -> u64 {
        let (size, in_use) = self.shared().engine.current().size();
        let info = &self.shared().cluster_info;
        info.set_size(size);
        // The status shows the effect of a defragmentation at once.
        if info.reported_sizes().is_some() {
            info.set_reported_sizes((size, in_use));
        }
        size
    }

    /// Whether another member has raised NOSPACE. False during CORRUPT, whose error comes first.
    fn is_another_member_full(&self) -> bool {
        let alarms = self.shared().cluster_info.alarms();
        let own = self.space_alarm();
        alarms.iter().all(|alarm| alarm.kind == own.kind) && alarms.iter().any(|alarm| alarm.member != own.member)
    }

    pub(crate) fn has_space_alarm(&self) -> bool {
        self.shared().cluster_info.alarms().contains(&self.space_alarm())
    }

    pub(crate) async fn set_space_alarm(&self, active: bool) -> Result<(), StoreError> {
        let set = Operation::SetAlarm(SetAlarm { alarm: Some(self.space_alarm()), active });
        Self::own(Arc::clone(self.shared())).propose(set, None).await.map(drop)
    }

    /// Logs an entry that changes nothing and that no alarm rejects, and waits until this member has applied it.
    pub(crate) async fn apply_empty_entry(&self) -> Result<(), StoreError> {
        self.propose(Operation::SetAlarm(SetAlarm { alarm: Some(Alarm::default()), active: false }), None).await?;
        self.barrier().await
    }

    fn space_alarm(&self) -> Alarm {
        Alarm { member: self.options().member_id, kind: AlarmType::Nospace.into() }
    }

    /// Compacts the database's tables, until `stop` or until the disk has no room for that. Returns false if it had no
    /// room to begin.
    pub(crate) async fn reclaim(&self, stop: &CancellationToken) -> bool {
        let (shared, stop) = (Arc::clone(self.shared()), stop.clone());
        let reclaim = move || {
            let is_exhausted = || shared.disk.is_exhausted.load(Ordering::Relaxed);
            if is_exhausted() || !shared.has_room_to_flush() {
                return false;
            }
            let going = || !stop.is_cancelled() && !is_exhausted();
            if let Err(error) = shared.engine.current().reclaim(&going) {
                tracing::warn!(%error, "failed to reclaim disk space");
            }
            true
        };
        tokio::task::spawn_blocking(reclaim).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "reclaiming disk space was interrupted");
            true
        })
    }
}
