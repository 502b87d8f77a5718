//! The calls of an import (docs/internals/adr/0048).

use pintle_proto::store_v1::import_record::Phase;
use pintle_proto::store_v1::import_step::Step;
use pintle_proto::store_v1::{ImportStatus, ImportStep};
use prost::Message;

use crate::audit::Description;
use crate::auth::{Grant, token};
use crate::command::Operation;
use crate::error::StoreError;
use crate::import;
use crate::store::Store;

impl Store {
    /// Whether this member holds only a part of a migration's snapshot, and so serves no data.
    pub fn is_loading(&self) -> bool {
        self.shared().import.load().phase() == Phase::Loading
    }

    pub(crate) fn is_importing(&self) -> bool {
        import::is_active(&self.shared().import.load())
    }

    /// Call it after a read, because a load may begin during it.
    pub(crate) fn check_loaded(&self) -> Result<(), StoreError> {
        if self.is_loading() { Err(StoreError::Refused { reason: import::LOADING.to_owned() }) } else { Ok(()) }
    }

    pub(crate) async fn import_status(&self) -> Result<ImportStatus, StoreError> {
        self.barrier().await?;
        self.permitted(Grant::administer)?;
        let generation = self.shared().engine.current();
        let view = generation.view().map_err(StoreError::storage)?;
        Ok(ImportStatus {
            record: Some(view.import().map_err(StoreError::storage)?),
            cluster_id: self.options().cluster_id,
            revision: view.state.revision,
            compact_revision: view.state.compact_revision,
        })
    }

    pub(crate) async fn import(&self, step: ImportStep) -> Result<ImportStatus, StoreError> {
        let line = self.audit(|| Some(Description::of_call("Import")));
        let status = self.propose_import(step).await;
        match (line, &status) {
            (Some(mut line), Ok(status)) => line.done(status.revision, None),
            (Some(mut line), Err(error)) => line.failed(error),
            (None, _) => (),
        }
        status
    }

    async fn propose_import(&self, mut step: ImportStep) -> Result<ImportStatus, StoreError> {
        if self.shared().consensus()?.admits_legacy_releases() {
            let reason = "an older release founded the target; start its members on new data directories".to_owned();
            return Err(StoreError::Refused { reason });
        }
        match &mut step.step {
            Some(Step::Auth(auth)) => auth.token_key = token::new_key()?.into(),
            Some(Step::Changes(changes)) => self.check_space(changes.encoded_len()).await?,
            _ => (),
        }

        let (status, _): (ImportStatus, _) = self.write(Operation::Import(Box::new(step)), None).await?;
        Ok(ImportStatus { cluster_id: self.options().cluster_id, ..status })
    }
}
