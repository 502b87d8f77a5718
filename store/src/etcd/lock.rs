//! `v3lockpb.Lock`: the owner of the oldest key below a name holds the lock.
//!
//! Always holds: a caller that goes away while it waits leaves no key behind that others would wait for.

use std::future::Future;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use pintle_base::task;
use pintle_proto::etcdserverpb::{DeleteRangeRequest, ResponseHeader};
use pintle_proto::v3lockpb::lock_server::Lock as LockService;
use pintle_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tokio::sync::oneshot;
use tonic::{Request, Response, Status};

use super::{acting, leader, require_voter};
use crate::error::StoreError;
use crate::recipe::{Contender, RecipeError};
use crate::store::Store;

pub(super) struct Lock {
    store: Store,
}

impl Lock {
    pub fn new(store: Store) -> Self {
        Self { store }
    }
}

#[tonic::async_trait]
impl LockService for Lock {
    async fn lock(&self, request: Request<LockRequest>) -> Result<Response<LockResponse>, Status> {
        leader::require(&self.store, request.metadata())?;
        require_voter(&self.store)?;
        let store = acting(&self.store, &request);
        let LockRequest { name, lease } = request.into_inner();
        let entering = async move { Contender::enter(&store, &name, lease, Bytes::new()).await };
        let (header, key) = contend(self.store.group(), entering, |contender| {
            async { Ok((contender.win().await?, contender.key.clone())) }.boxed()
        })
        .await?;
        Ok(Response::new(LockResponse { header, key }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Result<Response<UnlockResponse>, Status> {
        leader::require(&self.store, request.metadata())?;
        require_voter(&self.store)?;
        let store = acting(&self.store, &request);
        let delete = DeleteRangeRequest { key: request.into_inner().key, ..DeleteRangeRequest::default() };
        let reply = store.delete_range(delete).await.map_err(|error| status(error.into()))?;
        Ok(Response::new(UnlockResponse { header: reply.header }))
    }
}

/// Waits for a lock or an election in a separate task, which deletes the caller's key if the caller goes away or fails.
pub(super) async fn contend<T>(
    group: &task::Group,
    entering: impl Future<Output = Result<Contender, StoreError>> + Send + 'static,
    winning: impl for<'a> FnOnce(&'a Contender) -> BoxFuture<'a, Result<T, RecipeError>> + Send + 'static,
) -> Result<T, Status>
where
    T: Send + 'static,
{
    let (mut reply, receiver) = oneshot::channel();
    group.spawn_until_stopped("etcd-contender", async move {
        let contender = match entering.await {
            Ok(contender) => contender,
            Err(error) => return drop(reply.send(Err(RecipeError::from(error)))),
        };
        let won = tokio::select! {
            biased;
            () = reply.closed() => return contender.withdraw().await,
            won = winning(&contender) => won,
        };
        let is_held = won.is_ok();
        if reply.send(won).is_err() || !is_held {
            contender.withdraw().await;
        }
    });
    receiver.await.unwrap_or(Err(RecipeError::Store(StoreError::Stopped))).map_err(status)
}

/// The status of a failed lock or election. As in etcd's recipes, errors of the store get the code `Unknown`, except
/// those that clients may retry.
pub(super) fn status(error: RecipeError) -> Status {
    match error {
        RecipeError::Store(error) if error.code() == tonic::Code::Unavailable => error.into(),
        error => Status::unknown(error.to_string()),
    }
}

pub(super) type Header = Option<ResponseHeader>;
