//! `pintle.store.v1.Import`: the target's side of a live migration.

use pintle_proto::store_v1::import_server::Import as ImportService;
use pintle_proto::store_v1::{ImportStatus, ImportStatusRequest, ImportStep};
use tonic::{Request, Response, Status};

use super::{acting, require_voter};
use crate::store::Store;

pub(super) struct Import(pub Store);

#[tonic::async_trait]
impl ImportService for Import {
    async fn status(&self, request: Request<ImportStatusRequest>) -> Result<Response<ImportStatus>, Status> {
        require_voter(&self.0)?;
        Ok(Response::new(acting(&self.0, &request).import_status().await?))
    }

    async fn apply(&self, request: Request<ImportStep>) -> Result<Response<ImportStatus>, Status> {
        require_voter(&self.0)?;
        Ok(Response::new(acting(&self.0, &request).import(request.into_inner()).await?))
    }
}
