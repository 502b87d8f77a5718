//! The two forms of a PVC's data source.

use serde_json::Value;

use crate::tree;

/// Fills in whichever of `dataSource` and `dataSourceRef` is missing, because provisioners read only one of them.
///
/// Upstream drops a `dataSource` that is neither a PVC nor a snapshot, and so provisions an empty volume. Here only one
/// that names nothing is dropped, as charts render it from an empty value.
pub(super) fn align_data_sources(claim: &mut Value) {
    let Some(spec) = claim.get_mut("spec") else { return };
    match (tree::at(spec, "/dataSource").cloned(), tree::at(spec, "/dataSourceRef").cloned()) {
        (Some(source), None) if tree::same(Some(&source), None) => drop(tree::remove(spec, "dataSource")),
        (Some(source), None) => tree::set(spec, "dataSourceRef", source),
        (None, Some(mut reference)) if tree::text(&reference, "/namespace").is_empty() => {
            tree::remove(&mut reference, "namespace");
            tree::set(spec, "dataSource", reference);
        }
        _ => {}
    }
}
