//! Server-side apply for custom resources. The CRD's schema decides which fields are owned separately, as `api`'s
//! tables do for built-in kinds.

use std::sync::Arc;

use pintle_api::apply::{KindVersions, ListType, Member, Reset, Scalar, Shape, Type, Versions, Writer};
use pintle_api::kinds::Kind;
use serde_json::Value;

use crate::schema::{self, Additional, Node, Schema};

type BuiltIn = <KindVersions<'static> as Versions>::Type;

/// A position in a CRD's schema, as the type of a value for server-side apply.
#[derive(Clone, Copy)]
pub(crate) struct SchemaCursor<'a>(At<'a>);

#[derive(Clone, Copy)]
enum At<'a> {
    /// `is_resource`: the value is an object with type and metadata. `preserves_unknown`: this schema or one above it
    /// preserves unknown fields.
    Node { node: &'a Node, is_resource: bool, preserves_unknown: bool },
    /// `metadata`, `kind`, `apiVersion`: the same in all objects.
    BuiltIn(BuiltIn),
    /// A value that the schema does not describe.
    Unknown,
}

impl<'a> SchemaCursor<'a> {
    fn below(node: &'a Node, preserves_unknown: bool) -> Self {
        Self(At::Node { node, is_resource: node.embedded, preserves_unknown: preserves_unknown || node.preserve })
    }
}

impl Type for SchemaCursor<'_> {
    fn shape(self) -> Shape {
        let node = match self.0 {
            At::Node { node, .. } => node,
            At::BuiltIn(cursor) => return cursor.shape(),
            At::Unknown => return Shape::Unknown,
        };
        match node.ty {
            _ if node.int_or_string => Shape::Unknown,
            schema::Type::Any => Shape::Unknown,
            schema::Type::Object => Shape::Map { whole: node.atomic_map },
            schema::Type::Array => Shape::List(match node.list {
                schema::ListType::Atomic => ListType::Atomic,
                schema::ListType::Set => ListType::Set,
                schema::ListType::Map => ListType::Map,
            }),
            schema::Type::String if node.format().is_none_or(|format| format == "byte") => Shape::Scalar(Scalar::Text),
            schema::Type::String => Shape::Scalar(Scalar::Any),
            schema::Type::Integer | schema::Type::Number => Shape::Scalar(Scalar::Number),
            schema::Type::Boolean => Shape::Scalar(Scalar::Flag),
        }
    }

    fn member(self, name: &str) -> Option<Member<Self>> {
        let unknown = Some(Member { ty: Self(At::Unknown), declared: false, nil: false });
        let (node, is_resource, preserves_unknown) = match self.0 {
            At::Node { node, is_resource, preserves_unknown } => (node, is_resource, preserves_unknown),
            At::BuiltIn(cursor) => {
                let Member { ty, declared, nil } = cursor.member(name)?;
                return Some(Member { ty: Self(At::BuiltIn(ty)), declared, nil });
            }
            At::Unknown => return unknown,
        };
        if is_resource && matches!(name, "metadata" | "kind" | "apiVersion") {
            let Member { ty, declared, nil } = BuiltIn::Custom.member(name)?;
            return Some(Member { ty: Self(At::BuiltIn(ty)), declared, nil });
        }
        if let Some(node) = node.property(name) {
            return Some(Member { ty: Self::below(node, preserves_unknown), declared: true, nil: false });
        }
        match &node.additional {
            Additional::Schema(node) => {
                Some(Member { ty: Self::below(node, preserves_unknown), declared: false, nil: false })
            }
            Additional::Any(true) => unknown,
            Additional::Any(false) => None,
            Additional::Unset if preserves_unknown || node.properties.is_empty() => unknown,
            Additional::Unset => None,
        }
    }

    fn element(self) -> Self {
        match self.0 {
            At::Node { node, preserves_unknown, .. } => {
                node.items.as_deref().map_or(Self(At::Unknown), |node| Self::below(node, preserves_unknown))
            }
            At::BuiltIn(cursor) => Self(At::BuiltIn(cursor.element())),
            At::Unknown => self,
        }
    }

    fn keys(&self) -> impl Iterator<Item = &str> {
        let (own, built_in) = match &self.0 {
            At::Node { node, .. } => (node.keys(), None),
            At::BuiltIn(cursor) => (&[][..], Some(cursor.keys())),
            At::Unknown => (&[][..], None),
        };
        own.iter().map(|key| &**key).chain(built_in.into_iter().flatten())
    }

    fn default(self, member: &str) -> Option<Value> {
        match self.0 {
            At::Node { node, .. } => node.property(member)?.default_value().cloned(),
            At::BuiltIn(cursor) => cursor.default(member),
            At::Unknown => None,
        }
    }

    fn nils(&self) -> impl Iterator<Item = &str> {
        let built_in = match &self.0 {
            At::BuiltIn(cursor) => Some(cursor.nils()),
            At::Node { .. } | At::Unknown => None,
        };
        built_in.into_iter().flatten()
    }
}

/// A custom resource, or one of its subresources, in all its versions.
#[derive(Clone, Copy)]
pub(crate) struct CustomVersions<'a> {
    served: &'a [(String, Arc<Schema>)],
    any: KindVersions<'a>,
}

impl<'a> CustomVersions<'a> {
    /// `kind` as `writer` writes it.
    pub fn of(served: &'a [(String, Arc<Schema>)], kind: &'a Kind, writer: &Writer<'a>) -> Self {
        Self { served, any: KindVersions::of(kind, writer) }
    }

    /// `kind` without a subresource.
    pub fn of_object(served: &'a [(String, Arc<Schema>)], kind: &'a Kind) -> Self {
        Self { served, any: KindVersions::of_object(kind) }
    }
}

impl<'a> Versions for CustomVersions<'a> {
    type Type = SchemaCursor<'a>;

    fn root(&self, api_version: &str) -> Option<SchemaCursor<'a>> {
        let (_, schema) = self.served.iter().find(|(own, _)| own == api_version)?;
        let node = schema.root();
        Some(SchemaCursor(At::Node { node, is_resource: true, preserves_unknown: node.preserve }))
    }

    /// Only the version's name changes. For a CRD with a conversion webhook, see [`crate::ownership`].
    fn convert(&self, object: &Value, from: &str, to: &str) -> Option<Value> {
        self.any.convert(object, from, to)
    }

    fn blank(&self) -> Value {
        self.any.blank()
    }

    fn reset(&self) -> Reset {
        self.any.reset()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::Definition;

    fn definition() -> Definition {
        let item = json!({"type": "object", "required": ["port"], "properties": {
            "port": {"type": "integer"}, "protocol": {"type": "string", "default": "TCP"}, "name": {"type": "string"}}});
        let spec = json!({"type": "object", "properties": {
            "ports": {"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port", "protocol"], "items": item},
            "tags": {"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}},
            "words": {"type": "array", "items": {"type": "string"}},
            "whole": {"type": "object", "x-kubernetes-map-type": "atomic", "additionalProperties": {"type": "string"}}}});
        let names = json!({"plural": "foos", "singular": "foo", "kind": "Foo", "listKind": "FooList"});
        let definition = json!({
            "metadata": {"name": "foos.example.com"}, "status": {"acceptedNames": names},
            "spec": {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [{"name": "v1", "served": true,
                "storage": true, "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}}]},
        });
        Definition::parse(&definition).expect("a definition")
    }

    #[test]
    fn owners_have_what_the_schema_tells_apart() {
        let definition = definition();
        let kind = definition.kinds().remove(0);
        let mut live: Option<Value> = None;
        let mut managed = String::new();
        let rules = kind.rules().expect("rules");
        let mut write = |manager: &str, spec: Value| {
            let writer =
                Writer { manager, api_version: "example.com/v1", subresource: "", now: "2026-01-01T00:00:00Z" };
            let config =
                json!({"apiVersion": "example.com/v1", "kind": "Foo", "metadata": {"name": "n"}, "spec": spec});
            let applied = rules.apply(&kind, live.as_ref(), &config, &managed, &writer, false);
            let applied = applied.map_err(|error| error.message)?;
            live = applied.object.or_else(|| live.take());
            managed = applied.managed;
            Ok::<_, String>(live.as_ref().map(|live| live["spec"].clone()).unwrap_or_default())
        };
        let one = json!({"ports": [{"port": 1, "name": "a"}], "tags": ["x"], "words": ["a"], "whole": {"a": "b"}});
        assert_eq!(write("one", one.clone()), Ok(one));
        let both = write("two", json!({"ports": [{"port": 2}], "tags": ["y"]})).expect("no conflict");
        assert_eq!((&both["ports"][1]["port"], &both["tags"]), (&json!(2), &json!(["x", "y"])));
        for (field, value) in [("words", json!(["b"])), ("whole", json!({"c": "d"}))] {
            let refused =
                write("two", json!({"ports": [{"port": 2}], "tags": ["y"], field: value})).expect_err("a conflict");
            assert!(refused.contains(&format!(".spec.{field}")), "{refused}");
        }
        assert_eq!(write("one", json!({"tags": ["x"]})), Ok(json!({"ports": [{"port": 2}], "tags": ["x", "y"]})));
    }
}
