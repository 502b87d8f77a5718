//! The lease calls. Grants and revocations go through the log; most renewals only reach the leader
//! ([`super::renewal`]).

use futures::{StreamExt, TryStreamExt, stream};
use pintle_base::{clock, rng};
use pintle_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use pintle_proto::store_v1::LeaseGrant;

use crate::auth::Actor;
use crate::calls::lessor::DEFERRED;
use crate::calls::read::Extent;
use crate::command::Operation;
use crate::error::StoreError;
use crate::mvcc::key::Interval;
use crate::mvcc::view::Source;
use crate::readers::Reading;
use crate::store::Store;
use crate::{check, limits};

impl Store {
    /// Grants a lease; id 0 lets the store choose one.
    pub async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, StoreError> {
        if request.ttl > limits::LEASE_TTL_MAX {
            return Err(StoreError::LeaseTtlTooLarge);
        }
        self.check_space(check::LEASE_COST).await?;
        let ttl_seconds = request.ttl.max(self.shared().options.lease_ttl_min);
        loop {
            // The id is chosen here, because applying has no randomness (I4).
            let id = if request.id == 0 { (rng::u64() >> 1).cast_signed().max(1) } else { request.id };
            let granted = self.write(Operation::LeaseGrant(LeaseGrant { id, ttl_seconds }), None).await;
            let (mut response, revision): (LeaseGrantResponse, _) = match granted {
                Err(StoreError::LeaseExists) if request.id == 0 => continue,
                other => other?,
            };
            response.header = self.header(revision);
            return Ok(response);
        }
    }

    /// Ends a lease and deletes its keys, in one revision.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, StoreError> {
        let (mut response, revision): (LeaseRevokeResponse, _) = self.write(Operation::LeaseRevoke(id), None).await?;
        response.header = self.header(revision);
        Ok(response)
    }

    /// Renews a lease to its full time. A TTL of 0 says that there is no such lease.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, StoreError> {
        self.lease_keep_alive_batch(vec![id]).await.next().unwrap_or(Err(StoreError::Malformed))
    }

    /// Renews leases together. The responses are in the order of `ids`, as etcd's are: clients may match them by position.
    /// Only the last one can be an error.
    pub(crate) async fn lease_keep_alive_batch(
        &self,
        ids: Vec<i64>,
    ) -> impl Iterator<Item = Result<LeaseKeepAliveResponse, StoreError>> + use<> {
        self.metrics().counters.leases_renewed.inc_by(ids.len() as u64);
        let header = self.header(self.revision());
        let deadline = clock::now() + self.options().request_timeout;

        // The leader paces the attempts, by waiting before it defers a renewal. Each covers the whole batch, so that the
        // leases whose responses wait are renewed meanwhile.
        let mut ttls = Vec::new();
        let error = loop {
            ttls.clear();
            let error = Box::pin(self.renew(&ids, &mut ttls)).await.err();
            let Some(deferred) = ttls.iter().position(|ttl| *ttl == DEFERRED) else { break error };
            if clock::now() >= deadline {
                ttls.truncate(deferred);
                break Some(StoreError::Unknown);
            }
        };

        let responses = ids.into_iter().zip(ttls).map(move |(id, ttl)| Ok(LeaseKeepAliveResponse { header, id, ttl }));
        responses.chain(error.map(Err))
    }

    /// Appends the TTL of each lease to `ttls`, until a renewal fails.
    async fn renew(&self, ids: &[i64], ttls: &mut Vec<i64>) -> Result<(), StoreError> {
        // Every rejection is left to the log, because this member's users and keys may be stale.
        if ids.is_empty() || self.is_importing() || !self.may_renew(ids).await {
            return self.log_renewals(ids, ttls).await;
        }
        // The member's own leases open no window, so that they do not outlast a dead leader.
        if !matches!(self.actor(), Actor::Member)
            && let Some(mut renewed) = self.extend_during(ids, self.renew_at_leader(ids.to_vec())).await?
        {
            ttls.append(&mut renewed);
            return Ok(());
        }
        self.extend_during(ids, self.log_renewals(ids, ttls)).await
    }

    async fn log_renewals(&self, ids: &[i64], ttls: &mut Vec<i64>) -> Result<(), StoreError> {
        let logged = stream::iter(ids.to_vec()).map(|id| self.log_renewal(id, None));
        let mut logged = logged.buffered(limits::LEASE_RENEWALS_LOGGED);
        while let Some(ttl) = logged.try_next().await? {
            ttls.push(ttl);
        }
        Ok(())
    }

    /// Whether the handle's identity may write all keys of these leases, by this member's state.
    pub(super) async fn may_renew(&self, ids: &[i64]) -> bool {
        let mut restricted = None;
        let is_known = self.permitted(|grant| {
            restricted = Some(grant.clone()).filter(|grant| grant.administer().is_err());
            Ok(())
        });
        let Some(grant) = restricted else { return is_known.is_ok() };
        let ids = ids.to_vec();
        let may_write_keys = move |view: &Reading<'_>| {
            for id in &ids {
                let keys = view.lease_keys(*id).map_err(StoreError::storage)?;
                keys.into_iter().try_for_each(|key| grant.write(&Interval::Key(key)))?;
                if view.spend(0).is_break() {
                    break;
                }
            }
            Ok(())
        };
        Box::pin(self.read(Extent::Unknown, may_write_keys)).await.is_ok()
    }

    /// The remaining TTL of a lease, and its keys if requested. A TTL of -1 means that there is no such lease.
    pub async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, StoreError> {
        self.barrier().await?;
        self.permitted(|_| Ok(()))?;
        let id = request.id;
        let header = self.header(self.revision());
        let Some((granted_ttl, ttl)) = self.time_to_live(id).await? else {
            return Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, granted_ttl: 0, keys: Vec::new() });
        };
        let keys = match request.keys {
            true => self.read(Extent::Unknown, move |view| view.lease_keys(id).map_err(StoreError::storage)).await?,
            false => Vec::new(),
        };
        let mut named = keys.iter().map(|key| Interval::Key(key.clone()));
        self.permitted(|grant| named.try_for_each(|key| grant.read(&key)))?;
        Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
    }

    /// The granted and the remaining TTL in seconds.
    async fn time_to_live(&self, id: i64) -> Result<Option<(i64, i64)>, StoreError> {
        let leases = &self.shared().leases;
        let Some((granted, left)) = leases.time_to_live(id) else { return Ok(None) };
        let at_leader = match leases.may_differ_at_leader(id) {
            true => self.time_to_live_at_leader(id).await?,
            false => None,
        };
        Ok(Some((granted, at_leader.unwrap_or(left))).filter(|(_, left)| *left >= 0))
    }

    /// All leases that this member knows. Rejected to users who may not read every key attached to them.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse, StoreError> {
        self.barrier().await?;
        let mut last_request = None;
        self.permitted(|grant| {
            last_request = Some(grant.clone()).filter(|grant| grant.administer().is_err());
            Ok(())
        })?;
        let ids = self.shared().leases.ids();
        if let Some(grant) = last_request {
            let ids = ids.clone();
            let all_readable = move |view: &Reading<'_>| {
                for id in &ids {
                    for key in view.lease_keys(*id).map_err(StoreError::storage)? {
                        grant.read(&Interval::Key(key))?;
                    }
                    if view.spend(0).is_break() {
                        break;
                    }
                }
                Ok(())
            };
            self.read(Extent::Unknown, all_readable).await?;
        }
        let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
        Ok(LeaseLeasesResponse { header: self.header(self.revision()), leases })
    }
}
