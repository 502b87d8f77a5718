//! A compiled expression, its input variables and its cost budget.

use std::sync::{Arc, OnceLock};

use serde_json::Value as Json;

use crate::cost::Estimate;
use crate::effort::Effort;
use crate::environment::{Environment, Variable};
use crate::evaluate::{Binding, Evaluator};
use crate::fault::{Fault, Outcome};
use crate::limits::{CACHED_VARIABLE_BYTES_MAX, EXPRESSION_COST_MAX, PLAN_DEPTH_MAX};
use crate::plan::Plan;
use crate::types::Type;
use crate::value::{Value, from_json};

/// A compiled expression. Can be evaluated repeatedly and from any thread.
#[derive(Debug)]
pub struct Program {
    plan: Plan,
    /// The variables that the plan uses, in the plan's order.
    variables: Vec<Arc<Variable>>,
    result: Type,
    estimate: Estimate,
}

/// Values for the variables of an environment. Unused variables may be set too.
#[derive(Clone, Debug, Default)]
pub struct Variables<'a>(Vec<(&'a str, Input<'a>)>);

#[derive(Clone, Debug)]
enum Input<'a> {
    Json(&'a Json),
    Value(Value<'a>),
    Failed(Arc<str>),
    Defined(Arc<Defined<'a>>),
}

/// A lazy variable, computed by another expression from the variables before it.
#[derive(Debug)]
pub(crate) struct Defined<'a> {
    name: &'a str,
    program: &'a Program,
    given: Variables<'a>,
    /// The value, cached after the first use.
    found: OnceLock<Outcome<'a>>,
    /// The depth of the expression plus that of the lazy variables it needs.
    depth: usize,
}

/// The stack that a nested evaluation uses, in levels of an expression.
const EVALUATION_LEVELS: usize = 3;

/// The remaining cost budget of a series of evaluations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    pub left: u64,
    /// The cost limit of each evaluation.
    pub each: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// The expression fails for these variables.
    #[error("{0}")]
    Failed(String),
    /// This evaluation exceeded the cost limit of one evaluation.
    #[error("operation cancelled: actual cost limit exceeded")]
    TooCostly,
    /// The budget of the series is exhausted.
    #[error("out of budget")]
    OutOfBudget,
}

impl<'a> Variables<'a> {
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a variable to JSON, which is read as the type that the environment declares.
    #[must_use]
    pub fn json(mut self, name: &'a str, json: &'a Json) -> Self {
        self.0.push((name, Input::Json(json)));
        self
    }

    #[must_use]
    pub fn value(mut self, name: &'a str, value: Value<'a>) -> Self {
        self.0.push((name, Input::Value(value)));
        self
    }

    /// Makes every use of the variable fail, because the expression that defines it failed.
    #[must_use]
    pub fn failed(mut self, name: &'a str, reason: impl Into<Arc<str>>) -> Self {
        self.0.push((name, Input::Failed(reason.into())));
        self
    }

    /// Defines a lazy variable as the result of `program` over the variables set so far. It is evaluated when an
    /// expression first needs it, and charged to that expression's budget. Clones of these variables share the cached
    /// value.
    #[must_use]
    pub fn defined(mut self, name: &'a str, program: &'a Program) -> Self {
        let used = |variable: &'a Arc<Variable>| Some((variable.name.as_str(), self.find(&variable.name)?.clone()));
        let given = Self(program.variables.iter().filter_map(used).collect());
        let below = given.0.iter().map(|(_, input)| if let Input::Defined(one) = input { one.depth } else { 0 });
        let depth = EVALUATION_LEVELS + program.plan.depth + below.max().unwrap_or(0);
        self.0.push((name, Input::Defined(Arc::new(Defined { name, program, given, found: OnceLock::new(), depth }))));
        self
    }

    fn find(&self, name: &str) -> Option<&Input<'a>> {
        self.0.iter().rev().find(|(known, _)| *known == name).map(|(_, input)| input)
    }

    /// The binding of a variable for an expression of `depth` levels.
    fn get(&self, variable: &'a Variable, depth: usize) -> Binding<'a> {
        Binding::Known(match self.find(&variable.name) {
            Some(Input::Json(json)) => {
                let value = from_json(json, &variable.schema);
                if variable.optional { value.map(Value::some) } else { value }
            }
            Some(Input::Value(value)) => Ok(value.clone()),
            Some(Input::Failed(reason)) => Err(Fault::Failed(Arc::clone(reason))),
            Some(Input::Defined(one)) if one.depth + depth <= PLAN_DEPTH_MAX => return Binding::Lazy(Arc::clone(one)),
            Some(Input::Defined(_)) => Err("variable references are nested too deeply".into()),
            None if variable.optional => Ok(Value::Optional(None)),
            None => Err(format!("no such attribute(s): {}", variable.name).into()),
        })
    }
}

impl<'a> Defined<'a> {
    /// Returns the value, evaluating it if needed. The cost is deducted from `left` and the work is added to the
    /// caller's `effort`. Fails if the budget runs out.
    pub fn value(&self, left: &mut u64, effort: &mut Effort) -> Outcome<'a> {
        if let Some(found) = self.found.get() {
            return found.clone();
        }
        let mut budget = Budget::new(*left);
        let (found, own) = self.program.run(&self.given, &mut budget);
        *left = budget.left;
        effort.join(&own)?;
        let found = match found {
            Err(EvaluationError::OutOfBudget) => return Err(Fault::Budget),
            found => found.map_err(|error| {
                let name = self.name.strip_prefix("variables.").unwrap_or(self.name);
                Fault::failed(format!("composited variable {name:?} fails to evaluate: {error}"))
            }),
        };
        if own.built() > CACHED_VARIABLE_BYTES_MAX { found } else { self.found.get_or_init(|| found).clone() }
    }
}

impl Budget {
    /// A budget for a series of evaluations, each of which may cost [`EXPRESSION_COST_MAX`].
    pub fn new(left: u64) -> Self {
        Self { left, each: EXPRESSION_COST_MAX }
    }
}

impl Program {
    pub(crate) fn new(environment: &Environment, plan: Plan, result: Type, estimate: Estimate) -> Self {
        let variables = plan.variables.iter().map(|slot| environment.variables[*slot].clone()).collect();
        Self { plan, variables, result, estimate }
    }

    /// The static type of the result.
    pub fn result_type(&self) -> &Type {
        &self.result
    }

    /// Upstream's estimate of the lowest and highest cost of an evaluation, based on the size limits in the schemas.
    pub fn estimate(&self) -> Estimate {
        self.estimate
    }

    /// An estimate of the program's memory, for caches. A short expression can take megabytes.
    pub fn bytes(&self) -> usize {
        self.plan.bytes
    }

    /// Whether the expression names the variable.
    pub fn uses(&self, variable: &str) -> bool {
        self.variables.iter().any(|used| used.name == variable)
    }

    /// Evaluates the expression. The cost is deducted from the budget even if the evaluation fails.
    pub fn evaluate<'a>(
        &'a self,
        variables: &Variables<'a>,
        budget: &mut Budget,
    ) -> Result<Value<'a>, EvaluationError> {
        self.run(variables, budget).0
    }

    /// Like [`Self::evaluate`], but also returns the work that the cost does not count.
    fn run<'a>(
        &'a self,
        variables: &Variables<'a>,
        budget: &mut Budget,
    ) -> (Result<Value<'a>, EvaluationError>, Effort) {
        let depth = self.plan.depth;
        let given = self.variables.iter().map(|variable| variables.get(variable, depth)).collect();
        let mut evaluator = Evaluator::new(given, &self.plan.patterns, budget.each.min(budget.left));
        evaluator.left = budget.left;
        let outcome = evaluator.eval(&self.plan.root);
        let (cost, left, effort) = (evaluator.cost, evaluator.left, evaluator.effort);
        budget.left = left.saturating_sub(cost);
        let outcome = outcome.map_err(|fault| match fault {
            Fault::Failed(message) => EvaluationError::Failed(message.to_string()),
            Fault::Budget => EvaluationError::OutOfBudget,
            Fault::Cost | Fault::Effort => EvaluationError::TooCostly,
        });
        (if cost > left { Err(EvaluationError::OutOfBudget) } else { outcome }, effort)
    }
}
