//! The stored form of an import (docs/internals/adr/0048): its record beside the data.

use std::io;

use pintle_proto::store_v1::ImportRecord;
use pintle_proto::store_v1::import_record::Phase;

use crate::engine::IMPORT_KEY;
use crate::mvcc::record::decode_checked;
use crate::mvcc::view::View;

pub(crate) const LOADING: &str = "the store is loading the snapshot of a migration; try again when it has been loaded";
pub(crate) const READ_ONLY: &str =
    "the store is read-only while it follows another one; open it with `pintle store migrate --switch-over`";

/// Whether the data belongs to the source, and only import steps may change it.
pub(crate) fn is_active(record: &ImportRecord) -> bool {
    matches!(record.phase(), Phase::Loading | Phase::Following)
}

impl View<'_> {
    pub(crate) fn import(&self) -> io::Result<ImportRecord> {
        self.meta(IMPORT_KEY)?.map_or_else(|| Ok(ImportRecord::default()), |raw| decode_checked(&raw, "import record"))
    }
}
