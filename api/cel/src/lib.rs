//! The Common Expression Language (CEL) as Kubernetes uses it: CRD validation rules, match conditions, admission
//! policies and DRA device selectors.
//!
//! Flow: text → [`Environment::compile`] (syntax → check → plan and estimated cost) → [`Program::evaluate`] over
//! borrowed JSON. Accepted expressions, results, costs and error messages match upstream. Compiling and evaluating take
//! bounded time and memory for any expression and data ([`limits`]). Layer 1: pure; imports `api` only.
//!
//! ```
//! use pintle_cel::{Budget, Environment, Schema, Variables, limits::OBJECT_COST_MAX};
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let schema = serde_json::json!({"type": "object", "properties": {"replicas": {"type": "integer"}}});
//! let schema = Schema::from_openapi(&schema, "selfType", false).expect("expressions can see objects");
//! let environment = Environment::new().variable("self", schema.clone()).variable("oldSelf", schema);
//! let rule = environment.compile("self.replicas <= 5")?;
//!
//! let object = serde_json::json!({"replicas": 3});
//! let valid = rule.evaluate(&Variables::new().json("self", &object), &mut Budget::new(OBJECT_COST_MAX))?;
//! assert_eq!(valid.as_bool(), Some(true));
//! # Ok(()) }
//! ```

mod admission;
mod authorizer;
mod check;
mod compat;
mod cost;
mod devices;
mod effort;
mod environment;
mod escape;
mod evaluate;
mod fault;
mod functions;
#[cfg(any(test, debug_assertions))]
pub mod fuzzing;
mod issue;
pub mod limits;
mod plan;
mod program;
mod regexes;
mod schema;
mod syntax;
mod types;
mod value;

pub use admission::AdmissionVariables;
pub use authorizer::{Access, AccessCheck, Authorizer, Decision};
#[doc(hidden)]
pub use compat::*;
pub use cost::Estimate;
pub use devices::compile_device_selector;
pub use environment::{CompileError, Environment};
pub use escape::escape;
pub use program::{Budget, EvaluationError, Program, Variables};
pub use schema::{Field, ListOrder, ListSchema, MapSchema, ObjectSchema, Schema, Shape};
pub use types::Type;
pub use value::{Entries, List, Map, Object, Special, Text, Timestamp, Value};

#[cfg(test)]
mod tests;
