//! A webhook's `matchConditions`: CEL expressions on `request`, the `spec` of a SubjectAccessReview in `v1`.

use std::sync::LazyLock;

use pintle_cel::limits::MATCH_CONDITIONS_COST_MAX;
use pintle_cel::{Budget, Environment, Program, Schema, Value as CelValue, Variables};
use serde_json::Value;

use super::limits;

static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| Environment::new().variable("request", spec_schema()));

#[derive(Default)]
pub(super) struct Conditions(Vec<Program>);

impl Conditions {
    pub fn compile(expressions: &[&str]) -> Result<Self, String> {
        if expressions.len() > limits::MATCH_CONDITIONS {
            return Err(format!("matchConditions: must have at most {} items", limits::MATCH_CONDITIONS));
        }

        let mut programs = Vec::new();
        for (index, expression) in expressions.iter().enumerate() {
            let at = format!("matchConditions[{index}].expression");
            let program = ENVIRONMENT.compile(expression).map_err(|error| format!("{at}: {error}"))?;
            if program.result_type().declared_name() != "bool" {
                return Err(format!("{at}: must evaluate to bool"));
            }
            programs.push(program);
        }
        Ok(Self(programs))
    }

    /// Whether all conditions hold. A false one outweighs the errors of others.
    pub fn hold(&self, spec: &Value) -> Result<bool, String> {
        let variables = Variables::new().json("request", spec);
        let mut budget = Budget::new(MATCH_CONDITIONS_COST_MAX);
        let mut result = Ok(true);
        for (index, program) in self.0.iter().enumerate() {
            match program.evaluate(&variables, &mut budget) {
                Ok(CelValue::Bool(false)) => return Ok(false),
                Ok(_) => (),
                Err(error) => result = Err(format!("matchConditions[{index}]: {error}")),
            }
        }
        result
    }
}

fn spec_schema() -> Schema {
    let strings = || Schema::list(Schema::string(0), -1);
    let selector = |name: &str| {
        let requirement = object("SelectorRequirement", &["key", "operator"], vec![("values", strings())]);
        object(name, &["rawSelector"], vec![("requirements", Schema::list(requirement, -1))])
    };
    let resource = object(
        "ResourceAttributes",
        &["namespace", "verb", "group", "version", "resource", "subresource", "name"],
        vec![
            ("fieldSelector", selector("FieldSelectorAttributes")),
            ("labelSelector", selector("LabelSelectorAttributes")),
        ],
    );
    let fields = vec![
        ("resourceAttributes", resource),
        ("nonResourceAttributes", object("NonResourceAttributes", &["path", "verb"], Vec::new())),
        ("groups", strings()),
        ("extra", Schema::map(Schema::string(0), strings(), -1)),
    ];
    object("SubjectAccessReviewSpec", &["user", "uid"], fields)
}

fn object(name: &str, string_fields: &[&str], other_fields: Vec<(&str, Schema)>) -> Schema {
    let fields = string_fields.iter().map(|field| (*field, Schema::string(0))).chain(other_fields);
    Schema::object(&format!("kubernetes.{name}"), fields.map(|(field, schema)| (field.to_owned(), schema)))
}
