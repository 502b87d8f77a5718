//! The CEL environment: the declared variables with their types, and optional extensions.

use std::sync::{Arc, LazyLock};

use indexmap::IndexMap;

use crate::check::check;
use crate::cost::estimate;
use crate::functions::Function;
use crate::issue::Issues;
use crate::plan::Planner;
use crate::program::Program;
use crate::schema::{Field, ObjectSchema, Schema};
use crate::syntax::{Options, parse};
use crate::types::{self, Type};

/// Compiles expressions. Every environment has the base libraries of Kubernetes 1.37. Cheap to build.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub(crate) variables: Vec<Arc<Variable>>,
    patches: bool,
    options: Options,
}

#[derive(Debug)]
pub(crate) struct Variable {
    pub name: String,
    pub schema: Schema,
    /// Whether expressions see `optional(T)`, which is `optional.none()` if no value is given.
    pub optional: bool,
}

/// Why an expression cannot be used. Prints upstream's text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CompileError {
    /// Syntax or type errors, each with its position.
    #[error("compilation failed: {0}")]
    Invalid(String),
    /// A literal that its function rejects, such as `int('a')`.
    #[error("program instantiation failed: {0}")]
    Literal(String),
}

impl Environment {
    pub fn new() -> Self {
        Self::default()
    }

    /// Declares a variable. A dotted name such as `authorizer.requestResource` takes precedence over a field of the
    /// same name.
    #[must_use]
    pub fn variable(self, name: &str, schema: Schema) -> Self {
        self.declare(name, schema, false)
    }

    /// Declares a variable of type `optional(T)`, such as `oldSelf` in rules with `optionalOldSelf`.
    #[must_use]
    pub fn optional_variable(self, name: &str, schema: Schema) -> Self {
        self.declare(name, schema, true)
    }

    fn declare(mut self, name: &str, schema: Schema, optional: bool) -> Self {
        self.variables.push(Arc::new(Variable { name: name.to_owned(), schema, optional }));
        self
    }

    /// Adds `Object{...}`, `JSONPatch{...}` and `jsonpatch.escapeKey`, for mutating policies.
    #[must_use]
    pub fn with_patches(mut self) -> Self {
        self.patches = true;
        self
    }

    /// Adds `cel.bind(name, value, expression)`, for DRA device selectors.
    #[must_use]
    pub fn with_bindings(mut self) -> Self {
        self.options.bindings = true;
        self
    }

    /// Parses, checks and plans `text`.
    pub fn compile(&self, text: &str) -> Result<Program, CompileError> {
        let mut issues = Issues::default();
        let parsed = parse(text, self.options, &mut issues);
        let Some((expr, ids)) = parsed.filter(|_| issues.is_empty()) else {
            return Err(CompileError::Invalid(issues.print(text)));
        };
        let checked = check(self, &expr, ids, &mut issues);
        if !issues.is_empty() {
            return Err(CompileError::Invalid(issues.print(text)));
        }
        let plan = Planner::plan(&expr, &checked).map_err(CompileError::Literal)?;
        let estimate = estimate(self, &expr, &checked);
        Ok(Program::new(self, plan, checked.of(&expr).clone(), estimate))
    }

    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.variables.iter().rposition(|variable| variable.name == name)
    }

    /// Whether the function is available in this environment.
    pub(crate) fn knows(&self, function: &Function) -> bool {
        self.patches || function.name != "jsonpatch.escapeKey"
    }

    /// The type that a name stands for in expressions.
    pub(crate) fn type_named(&self, name: &str) -> Option<Type> {
        let known = [
            Type::Bool,
            Type::Bytes,
            Type::Double,
            Type::Duration,
            Type::Int,
            Type::list(Type::Dyn),
            Type::map(Type::Dyn, Type::Dyn),
            Type::Null,
            Type::String,
            Type::Timestamp,
            Type::Type(Type::Dyn.into()),
            Type::Uint,
            Type::optional(Type::Dyn),
            Type::Opaque(types::IP),
            Type::Opaque(types::CIDR),
        ];
        let patch = name == "JSONPatch" || name == "Object" || name.starts_with("Object.");
        if self.patches && patch {
            return Some(patch_type(name));
        }
        known.into_iter().find(|one| one.runtime_name() == name)
    }
}

impl Variable {
    pub fn expression_type(&self) -> Type {
        let of = self.schema.expression_type();
        if self.optional { Type::optional(of) } else { of }
    }
}

/// The type of `Object{...}` and its nested types, which accept any field, or of `JSONPatch{...}`.
pub(crate) fn patch_type(name: &str) -> Type {
    static JSON_PATCH: LazyLock<Arc<ObjectSchema>> = LazyLock::new(|| {
        let field = |name: &str, schema| (name.to_owned(), Field { name: name.to_owned(), schema });
        let text = ["op", "path", "from"].map(|name| field(name, Schema::string(0)));
        let fields = text.into_iter().chain([field("value", Schema::any())]).collect();
        Arc::new(ObjectSchema { name: "JSONPatch".to_owned(), fields, open: false })
    });
    if name == "JSONPatch" {
        return Type::Object(JSON_PATCH.clone());
    }
    Type::Object(Arc::new(ObjectSchema { name: name.to_owned(), fields: IndexMap::new(), open: true }))
}
