//! The types that the checker gives to expressions, and their names in error texts.

use std::fmt;
use std::sync::Arc;

use crate::schema::ObjectSchema;

/// The type of an expression. `PartialEq` is exact: `dyn` equals only `dyn`.
#[derive(Clone, Debug)]
pub enum Type {
    /// The type of an expression that failed the check. It matches every type, so one mistake is reported once.
    Error,
    /// Known only when evaluated.
    Dyn,
    /// A value of any scalar type, for DRA device attributes.
    Any,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Duration,
    Timestamp,
    List(Arc<Type>),
    /// Keys and values.
    Map(Arc<(Type, Type)>),
    Optional(Arc<Type>),
    /// The type of a type, as `type(1)` has it.
    Type(Arc<Type>),
    /// An object with declared fields.
    Object(Arc<ObjectSchema>),
    /// Kubernetes' own types: `kubernetes.Quantity` and the like, by name.
    Named(&'static str),
    /// As [`Type::Named`], but of the kind upstream calls opaque: `net.IP`, `net.CIDR`.
    Opaque(&'static str),
    /// A type variable that the checker has not resolved yet. None remains in a checked expression.
    Variable(u32),
}

pub(crate) const QUANTITY: &str = "kubernetes.Quantity";
pub(crate) const URL: &str = "kubernetes.URL";
pub(crate) const SEMVER: &str = "kubernetes.Semver";
pub(crate) const FORMAT: &str = "kubernetes.NamedFormat";
pub(crate) const IP: &str = "net.IP";
pub(crate) const CIDR: &str = "net.CIDR";
pub(crate) const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";
pub(crate) const PATH_CHECK: &str = "kubernetes.authorization.PathCheck";
pub(crate) const GROUP_CHECK: &str = "kubernetes.authorization.GroupCheck";
pub(crate) const RESOURCE_CHECK: &str = "kubernetes.authorization.ResourceCheck";
pub(crate) const DECISION: &str = "kubernetes.authorization.Decision";

impl Type {
    pub fn list(of: Self) -> Self {
        Self::List(Arc::new(of))
    }

    pub fn map(keys: Self, values: Self) -> Self {
        Self::Map(Arc::new((keys, values)))
    }

    pub fn optional(of: Self) -> Self {
        Self::Optional(Arc::new(of))
    }

    /// The type of the variable `authorizer`.
    pub fn authorizer() -> Self {
        Self::Named(AUTHORIZER)
    }

    /// The type of the variable `authorizer.requestResource`.
    pub fn resource_check() -> Self {
        Self::Named(RESOURCE_CHECK)
    }

    pub fn quantity() -> Self {
        Self::Named(QUANTITY)
    }

    pub fn semver() -> Self {
        Self::Named(SEMVER)
    }

    pub(crate) fn is_dyn(&self) -> bool {
        matches!(self, Self::Dyn | Self::Any)
    }

    pub(crate) fn is_dyn_or_error(&self) -> bool {
        self.is_dyn() || matches!(self, Self::Error)
    }

    /// The `T` of `optional_type(T)` or else the type itself, and whether it was optional.
    pub(crate) fn unwrap_optional(&self) -> (&Self, bool) {
        match self {
            Self::Optional(of) => (of, true),
            _ => (self, false),
        }
    }

    /// The name of the type at runtime, as `type(x)` and conversion errors print it.
    pub fn runtime_name(&self) -> &str {
        match self {
            Self::Error => "error",
            Self::Dyn | Self::Variable(_) => "dyn",
            Self::Any => "google.protobuf.Any",
            Self::Null => "null_type",
            Self::Bool => "bool",
            Self::Int => "int",
            Self::Uint => "uint",
            Self::Double => "double",
            Self::String => "string",
            Self::Bytes => "bytes",
            Self::Duration => "google.protobuf.Duration",
            Self::Timestamp => "google.protobuf.Timestamp",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Optional(_) => "optional_type",
            Self::Type(_) => "type",
            Self::Object(schema) => &schema.name,
            Self::Named(name) | Self::Opaque(name) => name,
        }
    }

    /// The type as upstream's admission names it: "must evaluate to bool but got google.protobuf.Timestamp".
    pub fn declared_name(&self) -> String {
        match self {
            Self::List(of) => format!("list({})", of.declared_name()),
            Self::Map(of) => format!("map({}, {})", of.0.declared_name(), of.1.declared_name()),
            Self::Optional(of) => format!("optional_type({})", of.declared_name()),
            Self::Type(of) => format!("type({})", of.declared_name()),
            _ => self.runtime_name().to_owned(),
        }
    }
}

impl PartialEq for Type {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::List(a), Self::List(b)) | (Self::Optional(a), Self::Optional(b)) => a == b,
            (Self::Map(a), Self::Map(b)) => a == b,
            (Self::Type(a), Self::Type(b)) => a == b,
            (Self::Object(a), Self::Object(b)) => Arc::ptr_eq(a, b) || a.name == b.name,
            (Self::Named(a), Self::Named(b)) | (Self::Opaque(a), Self::Opaque(b)) => a == b,
            (Self::Variable(a), Self::Variable(b)) => a == b,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }
}

/// Formats the type as in the checker's errors.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error => f.write_str("!error!"),
            Self::Any => f.write_str("any"),
            Self::Null => f.write_str("null"),
            Self::Duration => f.write_str("duration"),
            Self::Timestamp => f.write_str("timestamp"),
            Self::List(of) => write!(f, "list({of})"),
            Self::Map(of) => write!(f, "map({}, {})", of.0, of.1),
            Self::Optional(of) => write!(f, "optional_type({of})"),
            Self::Type(of) => write!(f, "type({of})"),
            Self::Variable(number) => write!(f, "_var{number}"),
            _ => f.write_str(self.runtime_name()),
        }
    }
}
