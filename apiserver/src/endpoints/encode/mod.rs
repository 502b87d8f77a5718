//! Encodes objects, lists, tables and watch events in the negotiated format.
//!
//! This module does no I/O. In the common case, a stored object as JSON, it copies shared bytes. Protobuf encodings are
//! made once per object version and shared.

mod text_list;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use pintle_api::kinds::{self, Kind};
use pintle_api::table::Include;
use pintle_api::{codec, table};
use serde_json::{Map, Value, json};

use crate::protocol::negotiate::{Accepted, Format, View};
use crate::registry::{Page, is_stored_form};
use crate::storage::watch_cache::Object;
use text_list::TextList;

/// All parameters that determine how one response is encoded.
#[derive(Clone, Debug)]
pub struct Form {
    pub kind: Arc<Kind>,
    pub accepted: Accepted,
    pub include: Include,
    pub now: Timestamp,
}

impl Form {
    /// Returns the object converted to the served version.
    fn tree(&self, object: &Object) -> Value {
        let tree = if self.accepted.managed { object.managed_tree() } else { Arc::unwrap_or_clone(object.tree()) };
        codec::from_storage(&self.kind, tree)
    }

    /// An element of a list. As upstream, only custom resources keep `kind` and `apiVersion` there.
    fn item(&self, object: &Object) -> Value {
        let mut tree = self.tree(object);
        if let Some(members) = tree.as_object_mut().filter(|_| !object.is_custom()) {
            members.shift_remove("kind");
            members.shift_remove("apiVersion");
        }
        tree
    }

    /// Returns the decoded object, shared with other readers if it needs no conversion. Tables omit `managedFields`,
    /// which no column shows.
    fn shared(&self, object: &Object) -> Arc<Value> {
        let bare = self.accepted.view == View::Table || !self.accepted.managed || !object.has_managers();
        if bare && is_stored_form(&self.kind) { object.tree() } else { Arc::new(self.tree(object)) }
    }

    /// Encodes one object as a response body.
    pub fn object(&self, object: &Object) -> Bytes {
        match (self.accepted.view, self.accepted.format) {
            (View::Full, Format::Json) if !self.accepted.pretty && is_stored_form(&self.kind) => {
                object.text(self.accepted.managed)
            }
            (View::Full, Format::Protobuf) if object.shares_protobuf() => {
                codec::seal_protobuf(&self.kind, &self.message(object))
            }
            (View::Full, Format::Protobuf) => codec::encode_protobuf(&self.kind, &self.tree(object)),
            (View::Full, _) => self.text(&self.tree(object)),
            (View::Partial, Format::Json) if !self.accepted.pretty => {
                let mut out = Vec::new();
                self.write_partial(object, &mut out);
                line(out)
            }
            (View::Partial, _) => self.partial(&self.shared(object)),
            (View::Table, _) => {
                let tree = self.shared(object);
                let metadata = json!({ "resourceVersion": object.revision.to_string() });
                self.text(&self.table(metadata, [&*tree], true))
            }
        }
    }

    /// Encodes any value, such as a subresource or virtual resource, as a response body.
    pub fn value(&self, value: &Value) -> Bytes {
        match self.accepted.format {
            Format::Protobuf => protobuf_of(value),
            _ => self.text(value),
        }
    }

    fn text(&self, value: &Value) -> Bytes {
        match (self.accepted.format, self.accepted.pretty) {
            (Format::Yaml, _) => codec::encode_yaml(value),
            (_, true) => codec::encode_json_pretty(value),
            (_, false) => line(serde_json::to_vec(value).unwrap_or_default()),
        }
    }

    fn partial_tree(&self, tree: &Value) -> Value {
        json!({
            "kind": "PartialObjectMetadata",
            "apiVersion": format!("meta.k8s.io/{}", self.accepted.meta_version),
            "metadata": tree.get("metadata").cloned().unwrap_or_else(|| json!({})),
        })
    }

    /// Appends the object's metadata as JSON, without decoding the object if possible.
    fn write_partial(&self, object: &Object, out: &mut Vec<u8>) {
        if !is_stored_form(&self.kind) {
            let partial = self.partial_tree(&self.shared(object));
            return out.extend_from_slice(&serde_json::to_vec(&partial).unwrap_or_default());
        }
        out.extend_from_slice(b"{\"kind\":\"PartialObjectMetadata\",\"apiVersion\":\"meta.k8s.io/");
        out.extend_from_slice(self.accepted.meta_version.as_bytes());
        out.extend_from_slice(b"\",\"metadata\":");
        object.write_metadata(self.accepted.managed, out);
        out.push(b'}');
    }

    fn partial(&self, tree: &Value) -> Bytes {
        let partial = self.partial_tree(tree);
        match self.accepted.format {
            Format::Protobuf => protobuf_of(&partial),
            _ => self.text(&partial),
        }
    }

    /// The protobuf message of an object, without envelope.
    fn message(&self, object: &Object) -> Bytes {
        // The cache would keep the spare capacity.
        let bare = |tree: &Value| codec::encode_bare(&self.kind, tree).into_boxed_slice().into();
        if is_stored_form(&self.kind) && self.accepted.managed {
            object.protobuf(bare)
        } else {
            bare(&self.tree(object))
        }
    }

    /// Encodes one page of a list as a response body.
    pub fn list(&self, page: &Page) -> Bytes {
        match (self.accepted.view, self.accepted.format) {
            _ if self.lists_in_pieces() => self.list_piece(page, 0..page.objects.len()),
            (View::Full, Format::Protobuf) => {
                let items: Vec<Bytes> = page.objects.iter().map(|object| self.message(object)).collect();
                codec::list_protobuf(&self.kind, &list_meta(page), items.iter().map(|item| &**item))
            }
            (View::Full, _) => {
                let empty = empty_list(&self.kind.api_version(), self.kind.list_kind(), page);
                self.text_list(&empty, "items", page, |object| self.item(object))
            }
            (View::Partial, Format::Protobuf) => {
                let kind = kinds::by_gvk("meta.k8s.io", "v1", "PartialObjectMetadata").expect("a built-in kind");
                let encode = |object: &Arc<Object>| codec::encode_bare(kind, &self.partial_tree(&self.shared(object)));
                let items: Vec<Vec<u8>> = page.objects.iter().map(encode).collect();
                codec::list_protobuf(kind, &list_meta(page), items.iter().map(Vec::as_slice))
            }
            (View::Partial, _) => {
                let version = format!("meta.k8s.io/{}", self.accepted.meta_version);
                let empty = empty_list(&version, "PartialObjectMetadataList", page);
                self.text_list(&empty, "items", page, |object| self.partial_tree(&self.shared(object)))
            }
            (View::Table, _) => {
                let row = |object: &Object| self.table(Value::Null, [&*self.shared(object)], false)["rows"][0].take();
                self.text_list(&self.table(list_meta(page), [], true), "rows", page, row)
            }
        }
    }

    /// Encodes `empty`, with an item for each object of the page in `field`.
    fn text_list(&self, empty: &Value, field: &'static str, page: &Page, item: impl Fn(&Object) -> Value) -> Bytes {
        if page.objects.is_empty() {
            return self.text(empty);
        }

        let list = TextList::new(empty, field);
        let items = page.objects.iter().map(|object| item(object));
        match (self.accepted.format, self.accepted.pretty) {
            (Format::Yaml, _) => list.yaml(items),
            (_, true) => list.pretty_json(items),
            (_, false) => list.json(items),
        }
    }

    /// Returns true for compact JSON of objects or their metadata. Such a list can be streamed while it is encoded.
    pub fn lists_in_pieces(&self) -> bool {
        self.accepted.view != View::Table && self.accepted.format == Format::Json && !self.accepted.pretty
    }

    /// Estimates the size in bytes of a streamed list of `objects`.
    pub fn list_size(&self, objects: &[Arc<Object>]) -> usize {
        let whole = self.accepted.view == View::Full;
        256 + objects.iter().map(|object| if whole { object.size() + 1 } else { 512 }).sum::<usize>()
    }

    /// Encodes the items at `indices` of a streamed list. The first chunk includes the list's header, and the last one
    /// its end.
    pub fn list_piece(&self, page: &Page, indices: Range<usize>) -> Bytes {
        let (whole, objects) = (self.accepted.view == View::Full, &page.objects[indices.clone()]);
        let mut out = Vec::with_capacity(self.list_size(objects));
        if indices.start == 0 {
            let (kind, api_version) = match whole {
                true => (self.kind.list_kind(), self.kind.api_version()),
                false => ("PartialObjectMetadataList", format!("meta.k8s.io/{}", self.accepted.meta_version)),
            };
            let meta = list_meta(page);
            let head = format!(r#"{{"kind":"{kind}","apiVersion":"{api_version}","metadata":{meta},"items":["#);
            out.extend_from_slice(head.as_bytes());
        }
        for (index, object) in indices.clone().zip(objects) {
            if index > 0 {
                out.push(b',');
            }
            if !whole {
                self.write_partial(object, &mut out);
            } else if object.is_custom() && is_stored_form(&self.kind) {
                out.extend_from_slice(&object.text(self.accepted.managed));
            } else if !is_stored_form(&self.kind) || !object.write_untyped(self.accepted.managed, &mut out) {
                out.extend_from_slice(&serde_json::to_vec(&self.item(object)).unwrap_or_default());
            }
        }
        if indices.end == page.objects.len() {
            out.extend_from_slice(b"]}\n");
        }
        out.into()
    }

    fn table<'a>(&self, metadata: Value, trees: impl IntoIterator<Item = &'a Value>, with_columns: bool) -> Value {
        let mut table = table::table(&self.kind, trees, self.include, metadata, with_columns, self.now);
        if self.accepted.meta_version != "v1" {
            table["apiVersion"] = json!(format!("meta.k8s.io/{}", self.accepted.meta_version));
        }
        table
    }

    /// Appends one framed watch event.
    pub fn event(&self, change: &str, object: &Object, first: bool, out: &mut Vec<u8>) {
        match (self.accepted.view, self.accepted.format) {
            (View::Table, _) => {
                let tree = self.shared(object);
                let metadata = json!({ "resourceVersion": object.revision.to_string() });
                let table = self.table(metadata, [&*tree], first);
                frame_json(change, &serde_json::to_vec(&table).unwrap_or_default(), out);
            }
            (View::Full, Format::Protobuf) | (View::Partial, Format::Protobuf) => {
                frame_protobuf(change, &self.object(object), out);
            }
            (View::Full, _) if is_stored_form(&self.kind) => {
                frame_json(change, &object.text(self.accepted.managed), out)
            }
            (View::Full, _) => {
                frame_json(change, &serde_json::to_vec(&self.tree(object)).unwrap_or_default(), out);
            }
            (View::Partial, _) => {
                let mut partial = Vec::new();
                self.write_partial(object, &mut partial);
                frame_json(change, &partial, out);
            }
        }
    }

    /// Appends a BOOKMARK event: an empty object of the kind that carries only a revision.
    pub fn bookmark(&self, revision: i64, initial_end: bool, out: &mut Vec<u8>) {
        let mut metadata = json!({ "resourceVersion": revision.to_string(), "creationTimestamp": null });
        if initial_end {
            metadata["annotations"] = json!({ "k8s.io/initial-events-end": "true" });
        }
        let (kind, api_version) = match self.accepted.view {
            View::Partial => ("PartialObjectMetadata", format!("meta.k8s.io/{}", self.accepted.meta_version)),
            _ => (self.kind.kind(), self.kind.api_version()),
        };
        let object = match self.accepted.view {
            View::Table => {
                let object =
                    json!({ "kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": metadata });
                let cells: Vec<Value> = table::columns(&self.kind).iter().map(|_| Value::Null).collect();
                let mut table = self.table(json!({ "resourceVersion": revision.to_string() }), [], false);
                table["rows"] = json!([{ "cells": cells, "object": object }]);
                table
            }
            _ => json!({ "kind": kind, "apiVersion": api_version, "metadata": metadata }),
        };
        match (self.accepted.format, self.accepted.view) {
            (Format::Protobuf, View::Full) => {
                frame_protobuf("BOOKMARK", &codec::encode_protobuf(&self.kind, &object), out)
            }
            (Format::Protobuf, _) => frame_protobuf("BOOKMARK", &protobuf_of(&object), out),
            _ => frame_json("BOOKMARK", &serde_json::to_vec(&object).unwrap_or_default(), out),
        }
    }

    /// Appends the ERROR event that ends a failed watch.
    pub fn error(&self, status: &pintle_api::status::Status, out: &mut Vec<u8>) {
        let value = status.to_value();
        match self.accepted.format {
            Format::Protobuf => frame_protobuf("ERROR", &protobuf_of(&value), out),
            _ => frame_json("ERROR", &serde_json::to_vec(&value).unwrap_or_default(), out),
        }
    }

    /// Media type of a watch stream in this form.
    pub fn stream_media_type(&self) -> &'static str {
        match self.accepted.format {
            Format::Protobuf => "application/vnd.kubernetes.protobuf;stream=watch",
            _ => "application/json",
        }
    }
}

fn line(mut text: Vec<u8>) -> Bytes {
    text.push(b'\n');
    text.into()
}

fn empty_list(api_version: &str, kind: &str, page: &Page) -> Value {
    json!({ "kind": kind, "apiVersion": api_version, "metadata": list_meta(page), "items": [] })
}

fn list_meta(page: &Page) -> Value {
    let mut meta = Map::new();
    meta.insert("resourceVersion".to_owned(), json!(page.revision.to_string()));
    if !page.continue_token.is_empty() {
        meta.insert("continue".to_owned(), json!(page.continue_token));
    }
    if let Some(remaining) = page.remaining.filter(|remaining| *remaining > 0) {
        meta.insert("remainingItemCount".to_owned(), json!(remaining));
    }
    Value::Object(meta)
}

/// Encodes a value that has `apiVersion` and `kind` as protobuf. The result is empty if the kind has no protobuf
/// encoding.
pub fn protobuf_of(value: &Value) -> Bytes {
    codec::encode_any_protobuf(value).unwrap_or_default()
}

fn frame_json(change: &str, object: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(b"{\"type\":\"");
    out.extend_from_slice(change.as_bytes());
    out.extend_from_slice(b"\",\"object\":");
    out.extend_from_slice(object.trim_ascii_end());
    out.extend_from_slice(b"}\n");
}

fn frame_protobuf(change: &str, object: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&codec::watch_frame_protobuf(change, object));
}
