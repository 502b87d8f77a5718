//! The space quota and its NOSPACE alarm.

use std::sync::Arc;

use pintle_proto::etcdserverpb::AlarmType;
use pintle_proto::store_v1::{Alarm, SetAlarm};
use tokio_util::sync::CancellationToken;

use crate::command::Operation;
use crate::error::StoreError;
use crate::store::Store;

impl Store {
    /// Rejects a write that would exceed the space quota, by the last measured size. As in etcd, the first such write
    /// raises this member's alarm.
    pub(crate) async fn check_space(&self, cost: usize) -> Result<(), StoreError> {
        let Some(quota) = self.options().quota_bytes.filter(|_| cost > 0) else { return Ok(()) };
        let size = self.shared().cluster_info.size();
        if size.saturating_add(cost as u64) <= quota {
            return Ok(());
        }
        // The cost comes from a request that is not yet known to be valid, and a stranger must not raise the alarm.
        let may_raise = cost <= self.options().request_bytes && self.permitted(|_| Ok(())).is_ok();
        if may_raise && !self.has_space_alarm() {
            // Boxed, or the future of every write would have room for a second proposal.
            match Box::pin(self.set_space_alarm(true)).await {
                Ok(()) => tracing::warn!(size, quota, "space quota exceeded: writes are rejected until space is freed"),
                Err(error) => tracing::warn!(%error, size, quota, "failed to raise the NOSPACE alarm"),
            }
        }
        Err(StoreError::NoSpace)
    }

    /// Frees the space of compacted history now if writes are being rejected, so that they can resume when this returns.
    /// Otherwise that happens in the background.
    pub(crate) async fn defragment(&self) {
        let Some(quota) = self.options().quota_bytes else { return };
        if self.has_space_alarm() || self.measure_size() >= quota / 10 * 9 {
            let (mut scrubbed, compacted) = (self.shared().scrub.progress(), self.compact_revision());
            if scrubbed.wait_for(|through| *through >= compacted).await.is_ok() {
                self.reclaim(&self.group().token()).await;
                self.measure_size();
            }
        }
    }

    pub(crate) fn measure_size(&self) -> u64 {
        let (size, _) = self.shared().engine.current().size();
        self.shared().cluster_info.set_size(size);
        size
    }

    pub(crate) fn has_space_alarm(&self) -> bool {
        self.shared().cluster_info.alarms().contains(&self.space_alarm())
    }

    pub(crate) async fn set_space_alarm(&self, active: bool) -> Result<(), StoreError> {
        let set = Operation::SetAlarm(SetAlarm { alarm: Some(self.space_alarm()), active });
        Self::own(Arc::clone(self.shared())).propose(set, None).await.map(drop)
    }

    fn space_alarm(&self) -> Alarm {
        Alarm { member: self.options().member_id, kind: AlarmType::Nospace.into() }
    }

    /// Compacts the database's tables, until `stop`.
    pub(crate) async fn reclaim(&self, stop: &CancellationToken) {
        let (engine, stop) = (Arc::clone(&self.shared().engine), stop.clone());
        match tokio::task::spawn_blocking(move || engine.current().reclaim(&|| !stop.is_cancelled())).await {
            Ok(Ok(())) => (),
            Ok(Err(error)) => tracing::warn!(%error, "failed to reclaim disk space"),
            Err(error) => tracing::debug!(%error, "reclaiming disk space was interrupted"),
        }
    }
}
