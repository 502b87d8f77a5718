//! The lease calls: grant, keep-alive and revoke go through the log. Every member tracks the deadlines
//! ([`crate::lease`]).

use pintle_base::rng;
use pintle_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseRevokeResponse,
    LeaseStatus, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use pintle_proto::store_v1::LeaseGrant;
use pintle_proto::store_v1::command::Operation;
use pintle_proto::store_v1::reply::Outcome;

use crate::calls::read::Extent;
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
        self.check_space(check::LEASE_COST)?;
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
        self.metrics().counters.leases_renewed.inc();
        let header = self.header(self.revision());
        let ttl = match self.propose(Operation::LeaseRenew(id), None).await {
            Ok((Outcome::LeaseTtlSeconds(ttl), _)) => ttl,
            Ok(_) => return Err(StoreError::Malformed),
            Err(StoreError::LeaseNotFound) => 0,
            Err(error) => return Err(error),
        };
        Ok(LeaseKeepAliveResponse { header, id, ttl })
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
        let Some((granted_ttl, ttl)) = self.shared().leases.time_to_live(id) else {
            return Ok(LeaseTimeToLiveResponse { header, id, ttl: -1, granted_ttl: 0, keys: Vec::new() });
        };
        let keys = match request.keys {
            true => self.read(Extent::Many, move |view| view.lease_keys(id).map_err(StoreError::storage)).await?,
            false => Vec::new(),
        };
        let mut named = keys.iter().map(|key| Interval::Key(key.clone()));
        self.permitted(|grant| named.try_for_each(|key| grant.read(&key)))?;
        Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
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
                }
                Ok(())
            };
            self.read(Extent::Many, all_readable).await?;
        }
        let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
        Ok(LeaseLeasesResponse { header: self.header(self.revision()), leases })
    }
}
