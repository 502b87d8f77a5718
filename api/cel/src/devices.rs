//! DRA device selectors: expressions over the variable `device`.

use std::sync::LazyLock;

use crate::environment::Environment;
use crate::program::Program;
use crate::schema::Schema;
use crate::types::Type;

static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| {
    let by_domain = |of| Schema::map(Schema::string(63), Schema::map(Schema::string(32), Schema::of(of), 32), 32);
    let fields = [
        ("driver", Schema::string(63)),
        ("allowMultipleAllocations", Schema::bool()),
        ("attributes", by_domain(Type::Any)),
        ("capacity", by_domain(Type::Named("kubernetes.Quantity"))),
    ];
    let device = Schema::object("kubernetes.DRADevice", fields.map(|(name, schema)| (name.to_owned(), schema)));
    Environment::new().with_bindings().variable("device", device)
});

/// # Errors
/// The expression does not compile, or is not a condition.
pub fn compile_device_selector(text: &str) -> Result<Program, String> {
    let program = ENVIRONMENT.compile(text).map_err(|error| error.to_string())?;
    match program.result_type() {
        Type::Bool | Type::Any => Ok(program),
        other => Err(format!("must evaluate to bool or the unknown type, not {other}")),
    }
}
