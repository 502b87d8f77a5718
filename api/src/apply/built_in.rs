//! Kinds as [`Type`]s and [`Versions`], over the schema table.

use std::sync::Arc;

use serde_json::Value;

use super::types::{ListType, Member, Scalar, Shape, Type};
use super::update::Writer;
use super::versions::{Reset, Versions};
use crate::codec;
use crate::kinds::{self, Kind};
use crate::schema::{self, Cardinality, Field, Message, Omit, Shape as Form, Type as FieldType};

/// A position in the schema table, as the [`Type`] of a value.
#[derive(Clone, Copy)]
pub enum TableCursor {
    Object(&'static Message),
    /// The value of a field.
    Field(&'static Field),
    /// An element of the field's list or map.
    Item(&'static Field),
    /// `kind` or `apiVersion`.
    Word,
    /// A custom resource: everything but its metadata is unknown.
    Custom,
    /// Inside a value that the table does not describe.
    Unknown,
}

impl TableCursor {
    /// The type of one value of a field, looking through wrapper types that only rename a list.
    fn single(field: &'static Field, one: Self) -> Self {
        match field.message() {
            Some(message) if message.shape == Form::Wrapper => message.wrapped().map_or(Self::Unknown, Self::of),
            _ => one,
        }
    }

    fn of(field: &'static Field) -> Self {
        match field.cardinality {
            Cardinality::List | Cardinality::Map => Self::Field(field),
            Cardinality::One | Cardinality::Optional => Self::single(field, Self::Field(field)),
        }
    }

    fn message(self) -> Option<&'static Message> {
        match self {
            Self::Object(message) => Some(message),
            Self::Field(field) if matches!(field.cardinality, Cardinality::List | Cardinality::Map) => None,
            Self::Field(field) | Self::Item(field) => field.message(),
            Self::Word | Self::Custom | Self::Unknown => None,
        }
    }
}

impl Type for TableCursor {
    fn shape(self) -> Shape {
        let field = match self {
            Self::Object(_) | Self::Custom => return Shape::Map { whole: false },
            Self::Word => return Shape::Scalar(Scalar::Text),
            Self::Unknown => return Shape::Unknown,
            Self::Field(field) => match field.cardinality {
                Cardinality::List => return Shape::List(list_type(field)),
                Cardinality::Map => return Shape::Map { whole: field.atomic },
                Cardinality::One | Cardinality::Optional => field,
            },
            Self::Item(field) => field,
        };
        let of_field = matches!(self, Self::Field(_));
        match field.ty {
            FieldType::String | FieldType::Bytes => Shape::Scalar(Scalar::Text),
            FieldType::Int32 | FieldType::Int64 | FieldType::Double => Shape::Scalar(Scalar::Number),
            FieldType::Bool => Shape::Scalar(Scalar::Flag),
            FieldType::Message(id) => {
                let message = schema::get(id);
                match message.shape {
                    Form::Struct => Shape::Map {
                        whole: (message.atomic && !(of_field && field.granular)) || (of_field && field.atomic),
                    },
                    Form::Time | Form::MicroTime | Form::Quantity | Form::IntOrString => Shape::Scalar(Scalar::Any),
                    Form::Duration => Shape::Scalar(Scalar::Text),
                    Form::RawExtension => Shape::Opaque,
                    _ => Shape::Unknown,
                }
            }
        }
    }

    fn member(self, name: &str) -> Option<Member<Self>> {
        let plain = |ty| Some(Member { ty, declared: false, nil: false });
        match self {
            Self::Field(field) if field.cardinality == Cardinality::Map => {
                return plain(Self::single(field, Self::Item(field)));
            }
            Self::Unknown => return plain(Self::Unknown),
            Self::Custom => {
                let ty = match name {
                    "kind" | "apiVersion" => Self::Word,
                    "metadata" => schema::message("meta.v1.ObjectMeta").map_or(Self::Unknown, Self::Object),
                    _ => return plain(Self::Unknown),
                };
                return Some(Member { ty, declared: true, nil: false });
            }
            _ => (),
        }
        let Some(message) = self.message().filter(|message| message.shape == Form::Struct) else {
            return plain(Self::Unknown);
        };
        if let Some(field) = message.field(name) {
            return Some(Member { ty: Self::of(field), declared: true, nil: is_nil(field) });
        }
        let word = message.type_meta && matches!(name, "kind" | "apiVersion");
        word.then_some(Member { ty: Self::Word, declared: true, nil: false })
    }

    fn element(self) -> Self {
        match self {
            Self::Field(field) if field.cardinality == Cardinality::List => Self::single(field, Self::Item(field)),
            _ => Self::Unknown,
        }
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        let keys = match self {
            Self::Field(field) if field.list_keys.is_empty() => field.merge_key,
            Self::Field(field) => field.list_keys,
            _ => "",
        };
        keys.split(',').filter(|key| !key.is_empty())
    }

    fn nils(&self) -> impl Iterator<Item = &str> {
        let message = self.message().filter(|message| message.shape == Form::Struct);
        message.into_iter().flat_map(|message| message.flat()).filter(|field| is_nil(field)).map(|field| field.json)
    }

    fn default(self, member: &str) -> Option<Value> {
        let field = self.message()?.field(member)?;
        serde_json::from_str(field.default).ok().or_else(|| {
            // A field that is never omitted defaults to the zero value of its type.
            let always = field.cardinality == Cardinality::One && field.omit == Omit::Never;
            match field.ty {
                FieldType::String if always => Some("".into()),
                FieldType::Int32 | FieldType::Int64 if always => Some(0.into()),
                _ => None,
            }
        })
    }
}

/// The list type that is marked, or else the one that strategic merge patch implies.
fn list_type(field: &Field) -> ListType {
    match field.list_type {
        Some(marked) => marked,
        None if !field.patch.merge => ListType::Atomic,
        None if field.merge_key.is_empty() => ListType::Set,
        None => ListType::Map,
    }
}

/// True if Go writes `null` where the field is empty.
fn is_nil(field: &Field) -> bool {
    match (field.cardinality, field.message().map(|message| message.shape)) {
        (Cardinality::List | Cardinality::Map | Cardinality::Optional, _) => field.omit == Omit::Never,
        (Cardinality::One, None) => field.omit == Omit::Never && field.ty == FieldType::Bytes,
        (Cardinality::One, Some(Form::Wrapper)) => field.omit == Omit::Never,
        (Cardinality::One, Some(Form::Struct | Form::Quantity | Form::IntOrString | Form::Duration)) => false,
        (Cardinality::One, Some(_)) => field.omit != Omit::Zero,
    }
}

/// A kind, or one of its subresources, in all its versions. For custom resources only the metadata is typed here; their
/// other types come from the CRD's schema.
#[derive(Clone, Copy)]
pub struct KindVersions<'k> {
    kind: &'k Kind,
    /// Empty for the object itself.
    subresource: &'k str,
}

impl<'k> KindVersions<'k> {
    /// `kind` as `writer` writes it.
    pub fn of(kind: &'k Kind, writer: &Writer<'k>) -> Self {
        Self { kind, subresource: writer.subresource }
    }

    /// `kind` without a subresource.
    pub fn of_object(kind: &'k Kind) -> Self {
        Self { kind, subresource: "" }
    }

    /// The same kind in another version. Core Events and `events.k8s.io` Events count as one kind.
    fn at(&self, api_version: &str) -> Option<&'static Arc<Kind>> {
        let (group, version) = kinds::split_api_version(api_version)?;
        let kind = kinds::by_gvk(group, version, self.kind.kind())?;
        let own = kinds::by_gvk(self.kind.group(), self.kind.version(), self.kind.kind())?;
        (codec::storage_kind(kind) == codec::storage_kind(own)).then_some(kind)
    }
}

impl Versions for KindVersions<'_> {
    type Type = TableCursor;

    fn root(&self, api_version: &str) -> Option<TableCursor> {
        if self.kind.rules().is_some() {
            return Some(TableCursor::Custom);
        }
        self.at(api_version)?.schema().map(TableCursor::Object)
    }

    fn convert(&self, object: &Value, from: &str, to: &str) -> Option<Value> {
        if self.kind.rules().is_some() {
            let mut object = object.clone();
            crate::tree::set(&mut object, "apiVersion", to);
            return Some(object);
        }
        let (from, to) = (self.at(from)?, self.at(to)?);
        Some(codec::from_storage(to, codec::to_storage(from, object.clone())))
    }

    fn blank(&self) -> Value {
        codec::blank(self.kind)
    }

    fn reset(&self) -> Reset {
        super::reset::of(self.kind, self.subresource)
    }
}
