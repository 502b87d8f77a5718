//! `pintle.store.v1.Operations`: calls that etcd does not have.

use pintle_proto::store_v1::operations_server::Operations as OperationsService;
use pintle_proto::store_v1::{
    Quota, QuotaListRequest, QuotaListResponse, QuotaRemoveRequest, QuotaRemoveResponse, QuotaSetRequest,
    QuotaSetResponse, TopRequest, TopResponse, quota,
};
use tonic::{Request, Response, Status};

use super::{acting, leader, require_voter};
use crate::limits::QUOTA_PREFIX_BYTES;
use crate::store::Store;

pub(super) struct Operations {
    store: Store,
}

impl Operations {
    pub fn new(store: Store) -> Self {
        Self { store }
    }

    /// The store with the caller's permissions, and the request.
    fn admit<T>(&self, request: Request<T>) -> Result<(Store, T), Status> {
        leader::require(&self.store, request.metadata())?;
        require_voter(&self.store)?;
        Ok((acting(&self.store, &request), request.into_inner()))
    }
}

#[tonic::async_trait]
impl OperationsService for Operations {
    async fn quota_set(&self, request: Request<QuotaSetRequest>) -> Result<Response<QuotaSetResponse>, Status> {
        let (store, QuotaSetRequest { quota }) = self.admit(request)?;
        let quota = quota.unwrap_or_default();
        check_size(&quota)?;
        let revision = store.set_quota(quota).await?;
        Ok(Response::new(QuotaSetResponse { revision }))
    }

    async fn quota_remove(
        &self,
        request: Request<QuotaRemoveRequest>,
    ) -> Result<Response<QuotaRemoveResponse>, Status> {
        let (store, QuotaRemoveRequest { name }) = self.admit(request)?;
        let revision = store.remove_quota(name.unwrap_or_default()).await?;
        Ok(Response::new(QuotaRemoveResponse { revision }))
    }

    async fn quota_list(&self, request: Request<QuotaListRequest>) -> Result<Response<QuotaListResponse>, Status> {
        let (store, QuotaListRequest {}) = self.admit(request)?;
        Ok(Response::new(store.quotas().await?))
    }

    async fn top(&self, request: Request<TopRequest>) -> Result<Response<TopResponse>, Status> {
        // Learners serve this, too: the numbers are this member's own.
        let (store, request) = (acting(&self.store, &request), request.into_inner());
        Ok(Response::new(store.top(request).await?))
    }
}

/// Applying would refuse such a quota too, but without saying why.
fn check_size(quota: &Quota) -> Result<(), Status> {
    let (what, bytes) = match &quota.of {
        Some(quota::Of::Prefix(quota)) => ("prefix", quota.prefix.len()),
        Some(quota::Of::User(quota)) => ("user name", quota.user.len()),
        None => return Ok(()),
    };
    if bytes <= QUOTA_PREFIX_BYTES {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "the {what} has {bytes} bytes, and a quota allows {QUOTA_PREFIX_BYTES}; use a shorter one"
    )))
}
