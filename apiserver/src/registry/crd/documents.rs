//! OpenAPI documents of CRDs: one v3 document per group version, and a single v2 document for all. They are built on
//! first request and cached compressed until their CRDs change.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use pintle_api::kinds::Kind;
use pintle_api::openapi::{self, Document, Grammar};
use pintle_crd::openapi::describe;
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::{CRDS, ServedCrds};
use crate::storage::watch_cache::Cache;

/// The kinds to describe, with their CRDs.
pub(crate) type Parts = Vec<(Arc<Value>, Arc<Kind>)>;

/// The documents built so far, each with the tag it was built for.
#[derive(Default)]
pub(crate) struct Documents {
    v3: Mutex<BTreeMap<String, Document>>,
    v2: Mutex<Option<[Document; 2]>>,
}

/// The part of a path below `/openapi/v3/`.
fn path_of(group: &str, version: &str) -> String {
    format!("apis/{group}/{version}")
}

impl ServedCrds {
    /// Returns an ETag that changes with the CRDs in `group`, or with all CRDs if that is empty; `None` if there are
    /// none.
    pub fn tag(&self, group: &str) -> Option<String> {
        let concerned = self.known.iter().filter(|(_, known)| {
            known.definition.as_ref().is_some_and(|one| one.established && (group.is_empty() || one.group == group))
        });
        let mut marks: Vec<_> = concerned.map(|(name, known)| (name, &known.marks)).collect();
        marks.sort_unstable();
        let tag = || hex::encode_upper(Sha256::digest(format!("{} {marks:?}", pintle_base::build::version())));
        (!marks.is_empty()).then(tag)
    }

    /// The tag of the document of custom kinds in this group and version.
    pub fn v3_tag(&self, group: &str, version: &str) -> Option<String> {
        self.kinds.custom().find(|kind| (kind.group(), kind.version()) == (group, version))?;
        self.tag(group)
    }

    /// Entries of `/openapi/v3`.
    pub fn v3_entries(&self) -> Map<String, Value> {
        let mut group_versions: Vec<_> = self.kinds.custom().map(|kind| (kind.group(), kind.version())).collect();
        group_versions.dedup();
        let entry = |(group, version): (&str, &str)| {
            let path = path_of(group, version);
            let url = format!("/openapi/v3/{path}?hash={}", self.tag(group)?);
            Some((path, json!({ "serverRelativeURL": url })))
        };
        group_versions.into_iter().filter_map(entry).collect()
    }

    /// Returns the custom kinds that `wanted` selects, with their CRDs.
    pub fn parts(&self, cache: &Cache, wanted: impl Fn(&Kind) -> bool) -> Parts {
        let Some(of) = CRDS.kind() else { return Parts::new() };
        let kinds = self.kinds.custom().filter(|kind| wanted(kind));
        let definition = |kind: &Kind| cache.get(of, "", &format!("{}.{}", kind.resource(), kind.group()));
        kinds.filter_map(|kind| Some((definition(kind)?.tree(), Arc::clone(kind)))).collect()
    }
}

fn described(parts: &Parts, grammar: Grammar) -> [Map<String, Value>; 2] {
    let mut all = [Map::new(), Map::new()];
    for description in parts.iter().filter_map(|(definition, kind)| describe(definition, kind, grammar)) {
        all[0].extend(description.paths);
        all[1].extend(description.schemas);
    }
    all
}

impl Documents {
    /// Returns the OpenAPI v3 document of one group version. This may be slow, so call it on a blocking thread.
    pub fn v3(&self, group: &str, version: &str, tag: String, parts: &Parts) -> Document {
        let path = path_of(group, version);
        let known = self.v3.lock().get(&path).filter(|document| document.hash == tag).cloned();
        known.unwrap_or_else(|| {
            let [paths, schemas] = described(parts, Grammar::V3);
            let document = Document { hash: tag, ..openapi::v3_custom(paths, schemas) };
            self.v3.lock().insert(path, document.clone());
            document
        })
    }

    /// Returns the OpenAPI v2 document as JSON and as protobuf, including the built-in kinds and `others`. This may be
    /// slow too.
    pub fn v2(&self, tag: &str, parts: &Parts, others: impl Iterator<Item = Value>) -> [Document; 2] {
        let mut built = self.v2.lock();
        if let Some(documents) = built.as_ref().filter(|documents| documents[0].hash == tag) {
            return documents.clone();
        }
        let [paths, definitions] = described(parts, Grammar::V2);
        let [json, protobuf] = openapi::v2_with(paths, definitions, others);
        let documents = [Document { hash: tag.to_owned(), ..json }, Document { hash: format!("{tag}P"), ..protobuf }];
        *built = Some(documents.clone());
        documents
    }

    /// Forgets documents of groups and versions that are not served any more.
    pub fn retain(&self, served: &ServedCrds) {
        let entries = served.v3_entries();
        self.v3.lock().retain(|path, _| entries.contains_key(path));
    }

    /// Drops the cached OpenAPI v2 document, once only the built-in kinds remain.
    pub fn forget_v2(&self) {
        *self.v2.lock() = None;
    }
}
