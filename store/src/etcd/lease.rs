//! `etcdserverpb.Lease`.

use std::pin::Pin;

use futures::{Stream, StreamExt, TryStreamExt};
use pintle_proto::etcdserverpb::lease_server::Lease as LeaseService;
use pintle_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use prost::Message;
use tonic::{Request, Response, Status, Streaming};

use super::{account, acting, leader, require_voter, responses};
use crate::store::Store;

pub(super) struct Lease {
    store: Store,
}

impl Lease {
    pub fn new(store: Store) -> Self {
        Self { store }
    }

    fn admit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        leader::require(&self.store, request.metadata())?;
        require_voter(&self.store)
    }
}

#[tonic::async_trait]
impl LeaseService for Lease {
    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        self.admit(&request)?;
        Ok(Response::new(acting(&self.store, &request).lease_grant(request.into_inner()).await?))
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        self.admit(&request)?;
        Ok(Response::new(acting(&self.store, &request).lease_revoke(request.into_inner().id).await?))
    }

    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    /// Sends one response per request, in order. Renewals do not wait for each other: a client may have thousands.
    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        self.admit(&request)?;
        let (store, lost) = (acting(&self.store, &request), leader::lost(&self.store, request.metadata()));
        let charge = account(&request).map(|account| account.charge(0));
        let ids = request.into_inner().map_ok(|request| request.id);
        let member = self.store.clone();
        let ids = ids.inspect_err(move |status: &Status| member.metrics().stream_broke("lease-keepalive", status));
        let responses = store.lease_keep_alive_stream(ids.boxed(), charge);
        Ok(Response::new(Box::pin(leader::until_lost(responses, lost))))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        self.admit(&request)?;
        let (store, client) = (acting(&self.store, &request), request.extensions().get().cloned());
        let request = request.into_inner();
        let make = || store.lease_time_to_live(request);
        Ok(responses::respond(&self.store, client, Message::encoded_len, make).await?)
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.admit(&request)?;
        let store = acting(&self.store, &request);
        let client = request.extensions().get().cloned();
        Ok(responses::respond(&store, client, Message::encoded_len, || store.lease_leases()).await?)
    }
}
