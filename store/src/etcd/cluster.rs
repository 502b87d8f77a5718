//! `etcdserverpb.Cluster`: the members and their changes.

use pintle_proto::etcdserverpb::cluster_server::Cluster as ClusterService;
use pintle_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use tonic::{Request, Response, Status};

use super::{acting, leader, require_voter};
use crate::error::StoreError;
use crate::store::Store;

pub(super) struct Cluster {
    store: Store,
}

impl Cluster {
    pub fn new(store: Store) -> Self {
        Self { store }
    }

    fn admit<T>(&self, request: &Request<T>) -> Result<Store, Status> {
        leader::require(&self.store, request.metadata())?;
        require_voter(&self.store)?;
        Ok(acting(&self.store, request))
    }

    fn members(&self) -> Vec<Member> {
        let scheme = self.store.options().scheme;
        self.store.members().into_iter().map(|found| member(found, scheme)).collect()
    }
}

#[tonic::async_trait]
impl ClusterService for Cluster {
    async fn member_list(&self, request: Request<MemberListRequest>) -> Result<Response<MemberListResponse>, Status> {
        leader::require(&self.store, request.metadata())?;
        if request.get_ref().linearizable {
            require_voter(&self.store)?;
            self.store.read_barrier().await?;
        }
        let members = self.members();
        // Like etcd, the header has ids and the term, but no revision.
        Ok(Response::new(MemberListResponse { header: self.store.header(0), members }))
    }

    /// A new voting member is shown as a learner until it has caught up.
    async fn member_add(&self, request: Request<MemberAddRequest>) -> Result<Response<MemberAddResponse>, Status> {
        let store = self.admit(&request)?;
        let request = request.into_inner();
        check_scheme(&store, &request.peer_ur_ls)?;
        let added = store.add_member(&request.peer_ur_ls, request.is_learner).await?;
        let member = Some(member(added, store.options().scheme));
        Ok(Response::new(MemberAddResponse { header: store.header(0), member, members: self.members() }))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        self.admit(&request)?.remove_member(request.into_inner().id).await?;
        Ok(Response::new(MemberRemoveResponse { header: self.store.header(0), members: self.members() }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let store = self.admit(&request)?;
        let request = request.into_inner();
        // A sole member has nobody to be cut off from, and takes the new scheme from its flags when it restarts.
        if store.members().len() > 1 {
            check_scheme(&store, &request.peer_ur_ls)?;
        }
        store.update_member(request.id, &request.peer_ur_ls).await?;
        Ok(Response::new(MemberUpdateResponse { header: store.header(0), members: self.members() }))
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let promoted = self.admit(&request)?.promote(request.into_inner().id).await;
        promoted.inspect_err(|error| self.store.metrics().not_promoted(error))?;
        Ok(Response::new(MemberPromoteResponse { header: self.store.header(0), members: self.members() }))
    }
}

/// Refuses peer URLs with the scheme that the cluster does not use: the others could not reach a member there.
fn check_scheme(store: &Store, urls: &[String]) -> Result<(), StoreError> {
    let scheme = store.options().scheme;
    let other = if scheme == "https" { "http" } else { "https" };
    let prefix = format!("{other}://");
    // The servers of a Kubernetes cluster use TLS whatever the URL says.
    if !store.options().members_by_url || !urls.iter().any(|url| url.starts_with(&prefix)) {
        return Ok(());
    }
    let reason = format!(
        "the members use {scheme} between each other, and would not reach one that uses {other}. To change the scheme, \
         restart all members together with {other} in --listen-peer-urls, --initial-advertise-peer-urls and \
         --initial-cluster; `member update` is not needed"
    );
    Err(StoreError::Refused { reason })
}

fn member(member: crate::consensus::Member, scheme: &str) -> Member {
    let urls = |addresses: &str| {
        let addresses = addresses.split(',').filter(|address| !address.is_empty());
        addresses.map(|address| format!("{scheme}://{address}")).collect()
    };
    Member {
        id: member.id,
        name: member.name,
        peer_ur_ls: urls(&member.peer_addr),
        client_ur_ls: if member.client_urls.is_empty() { urls(&member.client_addr) } else { member.client_urls },
        is_learner: member.learner,
    }
}
